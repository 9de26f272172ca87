//! Looks in a [`Journal`] for the evidence that a run needs to pass: the incident has hit the program, and all that was hit
//! has worked again.
//!
//! The tap cannot tell a program's clients apart. So it counts: if two leases, or two watches of the same keys, end together,
//! two must be held together at the end. And each read or write that the program made regularly must be made again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::journal::{COMPACTED, Call, End, Journal, Keys};
use super::mistakes::{PATIENCE, gap_in_a_watch};

/// A call that takes this long has waited for the cluster.
const DELAY: Duration = Duration::from_secs(1);

/// A call is regular if it was made this often, and for this long.
const REGULAR_TIMES: usize = 3;
const REGULAR_FOR: Duration = Duration::from_secs(2);

/// Words of the errors that any fault can cause. A program can cause other errors by itself.
const FAULT_WORDS: [&str; 9] =
    ["time", "deadline", "cancel", "leader", "connection", "stopped", "space", "too many requests", COMPACTED];

/// The time in which the program has held a lease or a watch.
struct Hold {
    from: Duration,
    until: Duration,
    /// True if the incident has ended it.
    is_hit: bool,
}

/// True if what went on until then has lasted. A client that works for a moment and then falls silent has not recovered.
fn lasts(journal: &Journal, until: Duration) -> bool {
    until + PATIENCE >= journal.ended_at
}

/// How many of these were hit together, and how many were held together towards the end.
fn lost_and_regained(journal: &Journal, holds: &[Hold]) -> (usize, usize) {
    let Some(first) = holds.iter().filter(|hold| hold.is_hit).map(|hold| hold.until).min() else { return (0, 0) };
    let lost = holds.iter().filter(|hold| hold.is_hit && hold.from <= first).count();
    let later = holds.iter().filter(|hold| !hold.is_hit && hold.until > first && lasts(journal, hold.until));
    let mut changes = Vec::from_iter(later.clone().flat_map(|hold| [(hold.from, 1), (hold.until, -1)]));
    changes.sort_unstable();
    let held = changes.iter().scan(0, |held: &mut isize, (_, change)| {
        *held += change;
        Some(*held)
    });
    // Those that were spared make up for no other.
    let spared = later.filter(|hold| hold.from <= first).count();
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
    match lost_and_regained(journal, &Vec::from_iter(by_lease.iter().filter_map(hold))) {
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
    if let Some((_, what)) = gap_in_a_watch(journal) {
        return Err(format!("{what} It may still have read them later: raise --grace."));
    }
    by_keys.into_iter().try_fold(false, |is_any_hit, (keys, holds)| {
        let (lost, regained) = lost_and_regained(journal, &holds);
        let last = holds.iter().filter(|hold| hold.is_hit).map(|hold| hold.until).max().unwrap_or_default();
        // One client may go on in another way. What went on beside its watch belongs to another client.
        let goes_on = || {
            let is_other = |(watch, its): (&Call, &Keys)| {
                watch.at >= last && watch.end == End::Open && its != keys && its.overlap(keys)
            };
            let mut reads = journal.reads_since(holds[0].from, keys).filter(|read| read.at > holds[0].from);
            let polls = reads.next().is_some_and(|read| read.ended_at >= last)
                && reads.last().is_some_and(|read| lasts(journal, read.at));
            regained == 0 && (polls || journal.watches().any(is_other))
        };
        if regained >= lost || (lost == 1 && goes_on()) {
            return Ok(is_any_hit || lost > 0);
        }
        Err(format!("It lost {lost} of its watches of {keys}, and then held only {regained} new ones at a time."))
    })
}

/// What the calls of one loop of the program have in common: the method, and the key, its stem or its folder.
type Activity<'a> = (&'a str, &'a [u8]);

fn key_of(call: &Call) -> Option<&Keys> {
    call.written().or(call.effect.reads.first())
}

fn described(call: &Call) -> String {
    format!("{}{}", call.method.escape_debug(), key_of(call).map(|key| format!(" of {key}")).unwrap_or_default())
}

/// The calls of the v3 API other than watches, by their activity. A key or a stem that is used again and again has its own.
fn activities(journal: &Journal, began: Duration) -> BTreeMap<Activity<'_>, Vec<&Call>> {
    let is_judged = |call: &&Call| call.watched.is_none() && !call.method.contains(['/', ' ']);
    let mut times = BTreeMap::<_, usize>::new();
    for call in journal.calls.iter().filter(|call| call.at < began && call.end == End::Served) {
        for place in key_of(call).into_iter().flat_map(|key| BTreeSet::from([&key.key[..], key.stem()])) {
            *times.entry((&*call.method, place)).or_default() += 1;
        }
    }
    let mut activities = BTreeMap::<_, Vec<_>>::new();
    for call in journal.calls.iter().filter(is_judged) {
        let is_repeated = |place: &&[u8]| times.get(&(&*call.method, *place)) >= Some(&REGULAR_TIMES);
        let place =
            key_of(call).map(|key| [&key.key[..], key.stem()].into_iter().find(is_repeated).unwrap_or(key.folder()));
        activities.entry((&*call.method, place.unwrap_or_default())).or_default().push(call);
    }
    activities
}

/// True if these calls were served regularly until the incident, and not after it. Their failure need not show: a
/// client that cannot connect makes no call.
fn has_stopped(journal: &Journal, began: Duration, calls: &[&Call]) -> bool {
    let served = Vec::from_iter(calls.iter().filter(|call| call.end == End::Served));
    let [first, .., last] = served[..] else { return false };
    let pause = served.windows(2).map(|pair| pair[1].at - pair[0].at).max().unwrap_or_default();
    let is_regular = served.len() >= REGULAR_TIMES && last.at - first.at >= REGULAR_FOR.max(pause * 3 / 2);
    let was_due = (began..journal.ended_at).contains(&(last.at + 2 * pause));
    is_regular && was_due && first.at < began && served.iter().all(|call| call.ended_at < journal.healed_at)
}

/// Judges all other calls. Each activity that was regular must go on, and each failure needs a later response.
fn calls(journal: &Journal, began: Duration) -> Recovery {
    // These wait for other clients, for any time.
    let queues = |call: &Call| ["Lock", "Campaign", "Observe"].contains(&&*call.method);
    let works = |call: &Call| call.end == End::Served || (call.end == End::Open && queues(call));
    let is_troubled = |call: &&Call| match call.end {
        End::Served => !queues(call) && call.ended_at >= call.at + DELAY,
        End::Open => !queues(call) && call.at + PATIENCE <= journal.ended_at,
        _ => true,
    };
    let may_be_fault = |call: &Call| {
        !matches!(call.end, End::Failed(_))
            || FAULT_WORDS.iter().any(|words| call.has_failed_with(words))
            || (call.has_failed_with("lease not found") && !journal.revoked.is_empty())
            || (call.has_failed_with("future revision") && journal.restored_at.is_some())
    };
    let is_before = |call: &&Call| call.end != End::Open && call.ended_at < began;
    let (activities, mut is_hit) = (activities(journal, began), false);
    for ((_, place), calls) in &activities {
        if has_stopped(journal, began, calls) {
            return Err(format!("It made its {} regularly until the incident, and not after it.", described(calls[0])));
        }
        let (before, later): (Vec<_>, Vec<_>) = calls.iter().copied().filter(is_troubled).partition(is_before);
        // What went wrong in the same way without a fault is no sign of one.
        let usual = BTreeSet::from_iter(before.iter().map(|call| &call.end));
        let mut hit = later.into_iter().filter(|call| call.at <= journal.healed_at && !usual.contains(&call.end));
        is_hit |= hit.clone().any(may_be_fault);
        let Some(failed) = hit.rfind(|call| call.end != End::Served) else { continue };
        // A single read or other call need not be repeated, but a write must be.
        let makes_up = |call: &Call| match failed.written() {
            Some(key) => call.written().is_some_and(|its| its == key || [its.stem(), its.folder()].contains(place)),
            None if failed.effect.deletes || failed.method == "LeaseGrant" => call.method == failed.method,
            None => failed.effect.reads.is_empty() || key_of(call).is_some(),
        };
        if !activities.values().flatten().any(|call| call.at > failed.at && works(call) && makes_up(call)) {
            return Err(format!("Its {} failed, and no later call of that kind was served.", described(failed)));
        }
    }
    Ok(is_hit)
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
        let idle = of(vec![call("Range", (1, 1), End::Served)]);
        assert!(lacking(&idle, BEGAN).unwrap().contains("did not hit"));
    }

    #[test]
    fn each_lost_lease_needs_a_successor_of_its_own() {
        let of_lease = |method, lease, at| Call { lease, ttl: 60, ..call(method, (at, at), End::Served) };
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
        let (cut, new) = (watch((1, 11), broke()), Call { asked_revision: 2, ..watch((12, 0), End::Open) });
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
        let life = |key| [1, 2, 3].map(|at| put(key, at, End::Served)).into_iter().chain([put(key, 11, broke())]);
        let mut calls = Vec::from_iter(life("/w/a").chain(life("/w/b")).chain([put("/w/a", 21, End::Served)]));
        assert!(lacking(&of(calls.clone()), BEGAN).unwrap().contains("/w/b"));
        calls.push(put("/w/b", 22, End::Served));
        assert_eq!(lacking(&of(calls), BEGAN), None);

        let counting = |stem, until| (1..until).map(move |at| put(&format!("{stem}{at}"), at, End::Served));
        let calls = counting("/w/a", 11).chain([put("/w/a11", 11, broke())]).chain(counting("/w/b", 40));
        assert!(lacking(&of(calls.collect()), BEGAN).unwrap().contains("/w/a"));
    }

    fn get(key: &str, at: u64, end: End) -> Call {
        let effect = Effect { reads: vec![Keys::of(key.as_bytes(), b"")], ..Effect::default() };
        Call { effect, ..call("Range", (at, at), end) }
    }

    #[test]
    fn a_client_that_falls_silent_is_missed_and_an_error_of_the_program_is_no_hit() {
        let polls = |key, until| (1..until).map(move |at| get(key, at, End::Served));
        let with = |more: Vec<Call>| lacking(&of(polls("a", 40).chain(more).collect()), BEGAN);
        assert_eq!(with(polls("b", 5).chain([get("a", 11, broke())]).collect()), None);
        assert!(with(polls("b", 11).chain([get("a", 11, broke())]).collect()).unwrap().contains("\"b\" regularly"));
        assert!(with(vec![get("a", 5, broke()), get("a", 11, broke())]).unwrap().contains("did not hit"));
        let own = End::Failed("mvcc: required revision is a future revision".to_owned());
        assert!(with(vec![get("a", 11, own)]).unwrap().contains("did not hit"));
    }

    #[test]
    fn a_watch_is_not_replaced_by_another_client_that_polls_or_by_a_watch_with_a_gap() {
        let watch = |times, end| Call { watched: Some(Keys::of(b"a", b"")), ..call("Watch", times, end) };
        let with = |more: &[Call]| lacking(&of([&[watch((1, 11), broke())], more].concat()), BEGAN);
        assert_eq!(with(&[get("a", 12, End::Served), get("a", 35, End::Served)]), None);
        assert!(with(&[get("a", 12, End::Served)]).unwrap().contains("lost 1"));
        assert!(with(&[get("a", 12, End::Served), watch((13, 14), End::Abandoned)]).unwrap().contains("lost 1"));
        assert!(with(&[get("a", 5, End::Served), get("a", 12, End::Served)]).unwrap().contains("lost 1"));
        assert!(with(&[watch((35, 0), End::Open)]).unwrap().contains("did not read the keys"));
    }

    #[test]
    fn a_watch_that_was_to_end_soon_is_not_accused() {
        let cut = Call { watched: Some(Keys::of(b"a", b"")), ..call("Watch", (1, 11), broke()) };
        let mistakes = |deadline| super::super::mistakes::find(&of(vec![Call { deadline, ..cut.clone() }])).len();
        assert_eq!([mistakes(None), mistakes(Some(2 * BEGAN))], [1, 0]);
        let resumable =
            Call { resumes: true, end: End::Failed(super::super::journal::BROKE.to_owned()), ..cut.clone() };
        assert_eq!(super::super::mistakes::find(&of(vec![resumable])).len(), 0);
    }
}
