//! Looks in a [`Journal`] for the evidence that a run needs to pass: the incident has hit the program, and all that was hit
//! has worked again.
//!
//! The tap cannot tell a program's clients apart. So it counts: if two leases, or two watches of the same keys, end together,
//! two must later be held together.

use std::collections::BTreeMap;
use std::time::Duration;

use super::journal::{Call, End, Journal, Keys};
use super::mistakes::PATIENCE;

/// A call that takes this long has waited for the cluster.
const DELAY: Duration = Duration::from_secs(1);

/// The time in which the program has held a lease or a watch.
struct Hold {
    from: Duration,
    until: Duration,
    /// True if the incident has ended it.
    is_hit: bool,
}

/// How many of these were hit together, and how many were held together afterwards.
fn lost_and_regained(holds: &[Hold]) -> (usize, usize) {
    let Some(first) = holds.iter().filter(|hold| hold.is_hit).map(|hold| hold.until).min() else { return (0, 0) };
    let lost = holds.iter().filter(|hold| hold.is_hit && hold.from <= first).count();
    let later = holds.iter().filter(|hold| !hold.is_hit && hold.until > first);
    let mut changes = Vec::from_iter(later.flat_map(|hold| [(hold.from, 1), (hold.until, -1)]));
    changes.sort_unstable();
    let held = changes.iter().scan(0, |held: &mut isize, (_, change)| {
        *held += change;
        Some(*held)
    });
    // Those that were spared make up for no other.
    let spared = holds.iter().filter(|hold| !hold.is_hit && (hold.from..hold.until).contains(&first)).count();
    (lost, held.max().unwrap_or(0).cast_unsigned().saturating_sub(spared))
}

/// Why the run does not show that the program survives the incident, which `began` then. `None` if it does.
pub fn lacking(journal: &Journal, began: Duration) -> Option<String> {
    let all = [leases(journal, began), watches(journal, began), calls(journal, began)];
    match all.into_iter().collect::<Result<Vec<_>, _>>() {
        Err(why) => Some(why),
        Ok(hits) if hits.contains(&true) => None,
        Ok(_) => Some("The incident did not hit it: no call failed or waited, and no watch or lease ended.".to_owned()),
    }
}

/// True if something was hit. The error says what has not worked again.
type Recovery = Result<bool, String>;

/// Judges the leases that the program renews. It may let any other one end.
fn leases(journal: &Journal, began: Duration) -> Recovery {
    let mut by_lease = BTreeMap::<_, Vec<_>>::new();
    journal
        .calls
        .iter()
        .filter(|call| call.lease != 0)
        .for_each(|call| by_lease.entry(call.lease).or_default().push(call));
    let hold = |(lease, calls): (&i64, &Vec<&Call>)| {
        let renewal = calls.iter().rfind(|call| call.method == "LeaseKeepAlive")?;
        let good = calls.iter().rfind(|call| call.ttl > 0)?;
        let expiry = good.ended_at + Duration::from_secs(good.ttl.cast_unsigned());
        let given_up =
            calls.iter().find(|call| call.method == "LeaseRevoke").map_or(expiry, |call| call.at.min(expiry));
        let failed = (renewal.at > good.at && renewal.end != End::Open).then_some(renewal.at.min(expiry));
        let revoked = journal.revoked.get(lease).copied();
        let hit_at = revoked.or(failed).filter(|at| (began..=given_up).contains(at));
        Some(Hold { from: calls[0].at, until: hit_at.unwrap_or(given_up), is_hit: hit_at.is_some() })
    };
    match lost_and_regained(&Vec::from_iter(by_lease.iter().filter_map(hold))) {
        (lost, regained) if regained >= lost => Ok(lost > 0),
        (lost, regained) => Err(format!(
            "It lost {lost} of the leases that it renews, and then held only {regained} new ones at a time. A client may \
             have gone on without its lease."
        )),
    }
}

fn watches(journal: &Journal, began: Duration) -> Recovery {
    let mut by_keys = BTreeMap::<_, Vec<_>>::new();
    for (watch, keys) in journal.watches().filter(|(watch, _)| watch.told_revision > 0) {
        let until = if watch.end == End::Open { journal.ended_at } else { watch.ended_at };
        let is_cut_off = |&(member, from, to): &(_, _, _)| member == watch.member && (from..=to).contains(&until);
        let is_hit = until >= began && (matches!(watch.end, End::Failed(_)) || journal.cut_off.iter().any(is_cut_off));
        by_keys.entry(keys).or_default().push(Hold { from: watch.at, until, is_hit });
    }
    if let Some((saved_at, restored_at)) = journal.saved_at.zip(journal.restored_at) {
        let saw_lost = |watch: &Call| watch.at < restored_at && watch.event_at.is_some_and(|at| at > saved_at);
        let mut misled = journal.watches().filter(|(watch, _)| saw_lost(watch)).peekable();
        misled.peek().ok_or("None of its watches saw a change that the restore took back.")?;
        if let Some((_, keys)) = misled.find(|(_, keys)| journal.reads_since(restored_at, keys).next().is_none()) {
            return Err(format!(
                "It saw a change of {keys} that the restore took back, and did not read the keys again."
            ));
        }
    }
    by_keys.into_iter().try_fold(false, |is_any_hit, (keys, holds)| {
        let (lost, regained) = lost_and_regained(&holds);
        let last = holds.iter().filter(|hold| hold.is_hit).map(|hold| hold.until).max().unwrap_or_default();
        // One client may go on in another way.
        let goes_on = || {
            let is_other = |(watch, its): (&Call, &Keys)| watch.at >= last && its != keys && its.overlap(keys);
            regained == 0 && (journal.reads_since(last, keys).next().is_some() || journal.watches().any(is_other))
        };
        if regained >= lost || (lost == 1 && goes_on()) {
            return Ok(is_any_hit || lost > 0);
        }
        Err(format!("It lost {lost} of its watches of {keys}, and then held only {regained} new ones at a time."))
    })
}

/// Demands a later answer for each kind of call that has failed. A key that the program writes again and again is a kind, as is
/// the folder of any other key.
fn calls(journal: &Journal, began: Duration) -> Recovery {
    fn written(call: &Call) -> Option<&Keys> {
        call.effect.puts.first().or(call.otherwise.puts.first()).map(|put| &put.key)
    }
    let mut times = BTreeMap::<_, usize>::new();
    let earlier = journal.calls.iter().filter(|call| call.at < began && call.end == End::Answered);
    earlier.filter_map(written).for_each(|key| *times.entry(key).or_default() += 1);
    let (mut failed, mut is_hit) = (BTreeMap::new(), false);
    for call in journal.calls.iter().filter(|call| call.watched.is_none()) {
        let kind = written(call).map(|key| if times.get(key) > Some(&2) { &key.key[..] } else { key.folder() });
        // These wait for other clients, for any time.
        let queues = ["Lock", "Campaign", "Observe"].contains(&&*call.method);
        let is_during = call.at <= journal.healed_at && (call.end == End::Open || call.ended_at >= began);
        match call.end {
            End::Open if !queues && call.at + PATIENCE > journal.ended_at => {}
            End::Answered | End::Open if queues || call.end == End::Answered => {
                is_hit |= failed.remove(&kind).is_some() | failed.remove(&None).is_some();
                is_hit |= is_during && !queues && call.ended_at >= call.at + DELAY;
            }
            _ if is_during => drop(failed.insert(kind, call)),
            _ => {}
        }
    }
    let Some(call) = failed.into_values().next() else { return Ok(is_hit) };
    let key = written(call).map(|key| format!(" of {key}")).unwrap_or_default();
    Err(format!("Its {}{key} failed, and no later call of that kind was answered.", call.method.escape_debug()))
}

#[cfg(test)]
mod tests {
    use super::super::journal::{Effect, Put};
    use super::*;

    const BEGAN: Duration = Duration::from_secs(10);

    fn call(method: &str, (at, ended_at): (u64, u64), end: End) -> Call {
        let [at, ended_at] = [at, ended_at].map(Duration::from_secs);
        Call { method: method.to_owned(), at, ended_at, end, told_revision: 1, ..Call::default() }
    }

    fn of(mut calls: Vec<Call>) -> Journal {
        calls.sort_by_key(|call| call.at);
        Journal { calls, healed_at: 2 * BEGAN, ended_at: 4 * BEGAN, ..Journal::default() }
    }

    fn broke() -> End {
        End::Failed("the connection broke".to_owned())
    }

    #[test]
    fn a_program_that_nothing_hits_does_not_pass() {
        let idle = of(vec![call("Range", (1, 1), End::Answered)]);
        assert!(lacking(&idle, BEGAN).unwrap().contains("did not hit"));
    }

    #[test]
    fn each_lost_lease_needs_a_successor_of_its_own() {
        let of_lease = |method, lease, at| Call { lease, ttl: 60, ..call(method, (at, at), End::Answered) };
        let with = |later: &[Call]| {
            let held = [of_lease("LeaseKeepAlive", 1, 1), of_lease("LeaseKeepAlive", 2, 1)];
            let revoked = [(1, BEGAN), (2, BEGAN)].into();
            lacking(&Journal { revoked, ..of([&held, later].concat()) }, BEGAN)
        };
        let [third, fourth] = [(3, 12), (4, 15)].map(|(lease, at)| of_lease("LeaseKeepAlive", lease, at));
        assert_eq!(with(&[third.clone(), fourth.clone()]), None);
        let in_turn = with(&[third, Call { ttl: 0, ..of_lease("LeaseRevoke", 3, 14) }, fourth]);
        assert!(in_turn.unwrap().contains("lost 2 of the leases that it renews, and then held only 1"));
    }

    #[test]
    fn each_lost_watch_needs_a_successor_and_a_restore_a_lost_change() {
        let watch = |times, end| Call { watched: Some(Keys::of(b"a", b"b")), ..call("Watch", times, end) };
        let (cut, new) = (watch((1, 11), broke()), watch((12, 0), End::Open));
        assert_eq!(lacking(&of(vec![cut.clone(), new.clone()]), BEGAN), None);
        assert!(lacking(&of(vec![cut.clone(), cut.clone(), new.clone()]), BEGAN).unwrap().contains("lost 2"));
        assert!(lacking(&of(vec![cut.clone(), watch((1, 0), End::Open)]), BEGAN).unwrap().contains("lost 1"));
        let restored = Journal { saved_at: Some(BEGAN), restored_at: Some(cut.ended_at), ..of(vec![cut, new]) };
        assert!(lacking(&restored, BEGAN).unwrap().contains("None of its watches"));
    }

    #[test]
    fn one_writer_does_not_recover_for_another() {
        let put = |key: &str, at, end| {
            let puts = vec![Put { key: Keys::of(key.as_bytes(), b""), value: 0, lease: 0 }];
            Call { effect: Effect { puts, ..Effect::default() }, ..call("Put", (at, at), end) }
        };
        let life = |key| [1, 2, 3].map(|at| put(key, at, End::Answered)).into_iter().chain([put(key, 11, broke())]);
        let mut calls = Vec::from_iter(life("/w/a").chain(life("/w/b")).chain([put("/w/a", 21, End::Answered)]));
        assert!(lacking(&of(calls.clone()), BEGAN).unwrap().contains("/w/b"));
        calls.push(put("/w/b", 22, End::Answered));
        assert_eq!(lacking(&of(calls), BEGAN), None);
    }
}
