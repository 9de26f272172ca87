//! Names the usual mistakes of etcd's clients in a [`Journal`].
//!
//! A false accusation is worse than a missed one. So each rule needs a pattern that a correct program has no reason for,
//! and "never" is said only of a program that has had [`PATIENCE`] with a healthy cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_sim_oracle::history::shown::cut;
use quorate_sim_world::net::machine_name;

use super::journal::{COMPACTED, Call, End, Journal, Keys};

/// The time in which a program must recover.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// A hopeless request is a mistake once it was made this many times.
const REPEATS_MIN: usize = 3;

/// A program makes no pause if this many of a hundred failures in a row are repeated within `NO_PAUSE`. etcd's Go client
/// tries a majority of the endpoints at once, and then pauses for 25 ms.
const HASTY_PERCENT: usize = 85;
const NO_PAUSE: Duration = Duration::from_millis(20);

/// One mistake of the program.
pub struct Mistake {
    /// Its name, such as `dead-lease`.
    pub kind: &'static str,
    /// When it began.
    pub at: Duration,
    /// What the program did.
    pub what: String,
    /// What it should do.
    pub advice: &'static str,
}

type Rule = fn(&Journal) -> Option<(Duration, String)>;

const RULES: [(&str, Rule, &str); 11] = [
    (
        "compacted-revision",
        compacted_revision,
        "After this error, read the keys again and go on from the revision of that response.",
    ),
    (
        "never-watched-again",
        never_watched_again,
        "A watch can end at any time. Then read the keys, and watch from the revision after that response.",
    ),
    (
        "skipped-changes",
        skipped_changes,
        "Watch from the revision after the last event. If that is compacted, read the keys again first.",
    ),
    (
        "future-revision",
        future_revision,
        "Read the keys again when the revision in a response goes back, or always restore with --bump-revision and --mark-compacted.",
    ),
    (
        "stale-watch",
        stale_watch,
        "Let the watch require a leader (WithRequireLeader, or the metadata hasleader=true), and open it again when it fails.",
    ),
    (
        "stale-read",
        stale_read,
        "Read linearizably, or ignore a response whose revision is older than one that you have seen.",
    ),
    (
        "dead-lease",
        dead_lease,
        "When a renewal gets TTL 0, or none is served in time, get a new lease and put the keys again.",
    ),
    (
        "written-twice",
        written_twice,
        "A write that fails may have taken effect. Repeat it with the same key, or look for it before you repeat it.",
    ),
    (
        "waits-for-itself",
        waits_for_itself,
        "A write that fails may have taken effect. When the comparison fails, read the key and see whether it is yours.",
    ),
    (
        "gave-up",
        gave_up,
        "Give each call a deadline, and try again after a pause. If the program cannot go on, let it end.",
    ),
    ("no-pause", no_pause, "Pause before the next attempt, and longer each time."),
];

/// The first instance of each kind of mistake, in the order of time.
pub fn find(journal: &Journal) -> Vec<Mistake> {
    // Most rules say that a call is missing.
    if journal.gap.is_some() {
        return Vec::new();
    }
    let apply = |(kind, rule, advice): (_, Rule, _)| rule(journal).map(|(at, what)| Mistake { kind, at, what, advice });
    let mut found: Vec<_> = RULES.into_iter().filter_map(apply).collect();
    found.sort_by_key(|mistake| mistake.at);
    found
}

impl Journal {
    /// True if the program has had enough time to react to something that happened `at` this time.
    pub fn had_time_after(&self, at: Duration) -> bool {
        at.max(self.healed_at) + PATIENCE <= self.ended_at
    }

    fn since(&self, at: Duration) -> &[Call] {
        &self.calls[self.calls.partition_point(|call| call.at < at)..]
    }

    pub(super) fn watches(&self) -> impl DoubleEndedIterator<Item = (&Call, &Keys)> {
        self.calls.iter().filter_map(|call| Some((call, call.watched.as_ref()?)))
    }

    /// The served calls from this time on that read some of `keys`.
    pub(super) fn reads_since(&self, at: Duration, keys: &Keys) -> impl Iterator<Item = &Call> {
        let reads = |call: &&Call| call.end == End::Served && call.effect.reads.iter().any(|read| read.overlap(keys));
        self.calls.iter().filter(move |call| call.ended_at >= at).filter(reads)
    }

    /// The last watch of each range of keys that the member or the network has ended.
    fn last_cut_watches(&self) -> impl Iterator<Item = (&Call, &Keys)> {
        let cut = self.watches().filter(|(watch, _)| matches!(watch.end, End::Failed(_)));
        cut.map(|(watch, keys)| (keys, watch))
            .collect::<BTreeMap<_, _>>()
            .into_iter()
            .map(|(keys, watch)| (watch, keys))
    }

    /// The watches of some of `keys` that began after `watch`, or that have outlived it.
    fn successors<'a>(&'a self, watch: &'a Call, keys: &'a Keys) -> impl Iterator<Item = &'a Call> {
        let goes_on = |other: &Call| other.at > watch.at || other.end == End::Open || other.ended_at > watch.ended_at;
        self.watches().filter(move |(other, its)| goes_on(other) && its.overlap(keys)).map(|(other, _)| other)
    }
}

fn seconds(time: Duration) -> String {
    format!("{:.0} s", time.as_secs_f64())
}

fn why(call: &Call) -> String {
    match &call.end {
        End::Failed(error) => cut(&error.escape_debug().to_string(), 120),
        _ => "no response".to_owned(),
    }
}

/// The largest group of calls with the same key.
fn most<'a, K: Ord>(calls: impl Iterator<Item = &'a Call>, key: impl Fn(&'a Call) -> K) -> Vec<&'a Call> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    calls.for_each(|call| groups.entry(key(call)).or_default().push(call));
    groups.into_values().max_by_key(Vec::len).unwrap_or_default()
}

fn compacted_revision(journal: &Journal) -> Option<(Duration, String)> {
    fn keys(call: &Call) -> Option<&Keys> {
        call.watched.as_ref().or(call.effect.reads.first())
    }
    let refused = journal.calls.iter().filter(|call| call.has_failed_with(COMPACTED));
    let refused = most(refused, |call| (keys(call), call.asked_revision));
    let (first, last) = (refused.first()?, refused.last()?);
    // Many watchers of the same keys are all refused at once.
    (refused.len() >= REPEATS_MIN && last.at > first.ended_at + Duration::from_secs(1)).then_some(())?;
    let (revision, times) = (first.asked_revision, refused.len());
    Some((first.at, format!("It asked for the compacted revision {revision} of {} {times} times.", keys(first)?)))
}

fn never_watched_again(journal: &Journal) -> Option<(Duration, String)> {
    journal.last_cut_watches().find_map(|(watch, keys)| {
        // One read may show that a single key needs no watch any more. With more reads the program polls.
        let reads_min = if keys.end.is_empty() { 1 } else { 2 };
        let goes_on = journal.successors(watch, keys).next().is_some()
            || journal.reads_since(watch.ended_at, keys).count() >= reads_min;
        let was_to_last = watch.deadline.is_none_or(|deadline| deadline > journal.ended_at);
        // This client tells no deadline of a watch. If it does not resume one, the program has ended it meanwhile.
        let was_to_last = was_to_last && !(watch.resumes && watch.has_failed_with(super::journal::BROKE));
        // A program that is still refused has tried, and `compacted_revision` says so.
        (!goes_on && was_to_last && journal.had_time_after(watch.ended_at)).then(|| {
            let (why, time) = (why(watch), seconds(journal.ended_at - watch.ended_at));
            (watch.ended_at, format!("Its watch of {keys} ended ({why}), and it never watched again in {time}."))
        })
    })
}

fn skipped_changes(journal: &Journal) -> Option<(Duration, String)> {
    gap_in_a_watch(journal).filter(|(at, _)| journal.had_time_after(*at))
}

/// A watch that the program has resumed with a gap, and whose keys it has not read yet.
pub(super) fn gap_in_a_watch(journal: &Journal) -> Option<(Duration, String)> {
    journal.last_cut_watches().find_map(|(watch, keys)| {
        let next = journal.successors(watch, keys).next().filter(|next| next.at >= watch.ended_at)?;
        let is_compacted = watch.has_failed_with(COMPACTED);
        let skips = next.asked_revision == 0 || (is_compacted && next.asked_revision > watch.asked_revision);
        let has_read = journal.reads_since(watch.at.max(watch.ended_at.saturating_sub(PATIENCE / 10)), keys).next();
        (skips && next.told_revision > 0 && has_read.is_none()).then(|| {
            let what =
                "It watched again from a later revision and did not read the keys, so it misses changes in between.";
            (next.at, format!("Its watch of {keys} ended ({}). {what}", why(watch)))
        })
    })
}

fn future_revision(journal: &Journal) -> Option<(Duration, String)> {
    let restored_at = journal.restored_at?;
    journal.watches().find_map(|(watch, keys)| {
        let (asked, told) = (watch.asked_revision, watch.told_revision);
        let is_ahead = watch.at >= restored_at && told > 0 && asked > told + 1 && watch.end == End::Open;
        (is_ahead && journal.had_time_after(watch.at) && journal.reads_since(restored_at, keys).next().is_none()).then(
            || {
                let what = format!(
                    "After the restore the cluster was at revision {told}. It watched {keys} from revision {asked}"
                );
                (watch.at, what + " and never read the keys again, so it keeps data that the cluster has lost.")
            },
        )
    })
}

fn stale_watch(journal: &Journal) -> Option<(Duration, String)> {
    // If other watches require a leader, this one does without on purpose, as that of kube-apiserver's compactor.
    if journal.watches().any(|(watch, _)| watch.requires_leader) {
        return None;
    }
    journal.cut_off.iter().filter(|(_, from, to)| *from + PATIENCE <= *to).find_map(|&(member, from, to)| {
        let stays = |watch: &Call| watch.at <= from && (watch.end == End::Open || watch.ended_at >= to);
        let looks = |keys: &Keys| {
            let is_about = |call: &Call| call.effect.reads.iter().chain(&call.watched).any(|its| its.overlap(keys));
            journal.since(from).iter().any(|call| call.at < to && !call.is_serializable && is_about(call))
        };
        let mut silent = journal.watches().filter(|(watch, _)| watch.member == member);
        let (_, keys) = silent.find(|(watch, keys)| stays(watch) && !looks(keys))?;
        let (member, time) = (machine_name(member), seconds(to - from));
        Some((
            from,
            format!("It watched {keys} for {time} at {member}, which was cut off and could tell it no change."),
        ))
    })
}

fn stale_read(journal: &Journal) -> Option<(Duration, String)> {
    journal.cut_off.iter().find_map(|&(member, from, to)| {
        let mut newest = (0, Duration::ZERO);
        for call in journal.calls.iter().filter(|call| call.at < to && journal.restored_at.is_none()) {
            let is_there = call.is_serializable && call.member == member && call.at > from.max(newest.1);
            if is_there && call.end == End::Served && call.told_revision < newest.0 {
                let (keys, name, told, seen) =
                    (call.effect.reads.first()?, machine_name(member), call.told_revision, newest.0);
                let what = format!(
                    "It read {keys} at {name}, which was cut off, and got revision {told} after it had seen {seen}."
                );
                return Some((call.at, what));
            }
            if call.told_revision > newest.0 {
                newest = (call.told_revision, call.ended_at);
            }
        }
        None
    })
}

fn dead_lease(journal: &Journal) -> Option<(Duration, String)> {
    let served = || journal.calls.iter().filter(|call| matches!(call.end, End::Served | End::ResponseLost));
    let renewals = || journal.calls.iter().filter(|call| call.method == "LeaseKeepAlive" && call.lease != 0);
    renewals().map(|call| call.lease).collect::<BTreeSet<_>>().into_iter().find_map(|lease| {
        let puts = served().flat_map(|call| &call.effect.puts);
        let keys = Vec::from_iter(puts.filter(|put| put.lease == lease).map(|put| &put.key));
        let key = *keys.first()?;
        let good = served().rfind(|call| call.lease == lease && call.ttl > 0)?;
        let expiry = good.ended_at + Duration::from_secs(good.ttl as u64);
        let later: Vec<_> = renewals().filter(|call| call.lease == lease && call.at > good.at).collect();
        let refused: Vec<_> = later.iter().filter(|call| call.end == End::Served).collect();
        // A program may let its lease run out on purpose.
        let was_hindered = !later.is_empty() || journal.disconnections.iter().any(|at| (good.at..expiry).contains(at));
        let died = refused.first().map_or(expiry, |call| call.ended_at.min(expiry));
        // A new registration may have a new key. One that continues that of another lease does not replace this one.
        let earlier = served().filter(|call| call.at <= good.ended_at).flat_map(|call| &call.effect.puts);
        let others = BTreeSet::from_iter(earlier.filter(|put| ![0, lease].contains(&put.lease)).map(|put| &put.key));
        let is_anothers = |new: &Keys| {
            let is_beside = |old: &&Keys| old.folder() == new.folder();
            others.contains(new) || (others.iter().any(is_beside) && !keys.iter().any(is_beside))
        };
        let registers = |call: &Call| {
            let mut puts = call.effect.puts.iter().filter(|put| put.lease != lease);
            puts.any(|put| keys.contains(&&put.key) || (put.lease != 0 && !is_anothers(&put.key)))
        };
        let is_revoked =
            journal.calls.iter().any(|call| call.method == "LeaseRevoke" && call.lease == lease && call.at < died);
        // A program that waits for a lock has no response yet.
        let goes_on = journal
            .since(good.at)
            .iter()
            .any(|call| registers(call) || (call.comparison_failed && call.tries_to_write()));
        (was_hindered && !is_revoked && !goes_on && journal.had_time_after(died)).then(|| {
            let then = match refused.len() {
                0 | 1 => "It stopped renewing".to_owned(),
                times => format!("It renewed the dead lease {times} times"),
            };
            (died, format!("Its lease {lease:x} ended, and {key} with it. {then}, and never registered anew."))
        })
    })
}

fn written_twice(journal: &Journal) -> Option<(Duration, String)> {
    journal.calls.iter().filter(|call| call.end == End::ResponseLost).find_map(|lost| {
        let first = lost.effect.puts.first()?;
        let done = journal.calls.iter().filter(|call| call.end == End::Served);
        let folder = first.key.folder();
        let puts = || {
            let all = done.clone().flat_map(|call| call.effect.puts.iter().map(move |put| (call, put)));
            all.filter(|(_, put)| put.key.key.starts_with(folder))
        };
        let [(again, second)] = puts().filter(|(_, put)| put.value == first.value).collect::<Vec<_>>()[..] else {
            return None;
        };
        // Only a program whose values in this folder are otherwise unique has written the same thing twice.
        let values: BTreeSet<_> = puts().map(|(_, put)| put.value).collect();
        let is_unique = values.len() == puts().count() && values.len() > 1;
        // A key with a lease goes away by itself.
        (is_unique && again.at > lost.at && second.key != first.key && first.lease == 0).then(|| {
            let what = format!("Its write of {} took effect, and the response was lost.", first.key);
            (again.at, format!("{what} It wrote the same value again as {}, so it is there twice.", second.key))
        })
    })
}

fn waits_for_itself(journal: &Journal) -> Option<(Duration, String)> {
    journal.calls.iter().filter(|call| call.end == End::ResponseLost).find_map(|lost| {
        let key = &lost.effect.puts.first()?.key;
        let repeats = journal.since(lost.ended_at).iter().filter(|call| call.request == lost.request);
        let repeats: Vec<_> = repeats.filter(|call| call.end == End::Served).collect();
        let is_stuck = repeats.len() >= REPEATS_MIN && repeats.iter().all(|call| call.comparison_failed);
        (is_stuck && journal.reads_since(lost.ended_at, key).next().is_none()).then(|| {
            let what = format!(
                "Its transaction on {key} took effect, and the response was lost. It tried {} times more",
                repeats.len()
            );
            (lost.ended_at, what + ", failed on its own write each time, and never read the key.")
        })
    })
}

fn gave_up(journal: &Journal) -> Option<(Duration, String)> {
    let mut folders = BTreeMap::<_, Vec<_>>::new();
    // These two wait for other clients, for any time.
    for call in journal.calls.iter().filter(|call| !["Lock", "Campaign"].contains(&&*call.method)) {
        if let Some(key) = call.written() {
            folders.entry(key.folder()).or_default().push((call, key));
        }
    }
    folders.values().find_map(|writes| {
        let good = writes.iter().rposition(|(call, _)| call.end == End::Served)?;
        let ((failed, key), (last, _)) = (writes.get(good + 1)?, writes.last()?);
        // Only a program that wrote regularly is expected to go on.
        let pause = writes[..=good + 1].windows(2).map(|pair| pair[1].0.at - pair[0].0.at).max()?;
        let is_regular = good >= 2 && failed.at - writes[0].0.at >= (2 * pause).max(Duration::from_secs(2));
        let silence = journal.ended_at.saturating_sub(last.at);
        (is_regular && silence > 5 * pause && journal.had_time_after(last.at)).then(|| {
            let what = format!("It wrote regularly until the write of {key} failed ({}).", why(failed));
            (failed.at, format!("{what} Then it ran on, and tried no such write in the last {}.", seconds(silence)))
        })
    })
}

fn no_pause(journal: &Journal) -> Option<(Duration, String)> {
    let failed = journal.calls.iter().filter(|call| matches!(call.end, End::Failed(_)));
    let failed = most(failed, |call| {
        (&call.method, call.effect.puts.first().map(|put| &put.key), &call.effect.reads, &call.watched)
    });
    let is_hasty = |pair: &&[&Call]| (pair[0].ended_at..pair[0].ended_at + NO_PAUSE).contains(&pair[1].at);
    // A call that takes long to fail is a pause itself.
    let is_busy = |calls: &&[&Call]| {
        calls[100].at - calls[0].at < PATIENCE && calls.windows(2).filter(is_hasty).count() >= HASTY_PERCENT
    };
    let first = failed.windows(101).find(is_busy)?[0];
    let (method, why, times) = (first.method.escape_debug(), why(first), failed.len());
    Some((first.at, format!("It repeated a failing {method} ({why}) {times} times, without a pause.")))
}
