//! Troubles that members log in so many words: slow disks and requests, alarms, clocks, strangers.

use std::collections::{BTreeMap, BTreeSet};

use super::absences::Away;
use super::trouble::LAG;
use super::{Cause, Gravity, Trouble, details, measured, names};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Event, Id, Kind, Micros, SECOND};
use crate::member::{Proof, Standing};
use crate::words::{count, span};

/// Warnings with a longer pause between them belong to two troubles.
pub const PAUSE: Micros = 40 * SECOND;

/// The like for troubles that last until an operator acts, and that may be logged seldom.
pub const LONG_PAUSE: Micros = 3600 * SECOND;

/// So many warnings of one kind that nothing explains are an incident.
pub const FLOOD: u64 = 20;

pub type Lines<'a> = [(Proof, &'a Event)];

pub fn find(logs: &ClusterLogs, away: &Away) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    let mut add =
        |mut lines: Vec<(Proof, &Event)>, pause: Micros, judge: &dyn Fn(&ClusterLogs, &Lines<'_>) -> Trouble| {
            lines.sort_by_key(|(_, event)| event.at);
            let runs = lines.chunk_by(|(_, one), (_, next)| next.at - one.until <= pause);
            troubles.extend(runs.map(|lines| judge(logs, lines)));
        };
    let of_all =
        |kinds: &[Kind]| logs.lines().filter(|(_, event)| kinds.contains(&event.fact.kind)).collect::<Vec<_>>();
    for member in 0..logs.members.len() {
        // A member that stood still takes that time for a slow disk, or for a difference of the clocks.
        let own = |kinds: &[Kind]| {
            let lines = logs.lines_of(member).filter(|(_, event)| kinds.contains(&event.fact.kind));
            lines.filter(|(_, event)| !away.has(member, event.at, 2 * SECOND)).collect::<Vec<_>>()
        };
        let measures = logs.members[member].measures;
        add(own(if measures { &[] } else { &[Kind::SlowSync] }), PAUSE, &slow_disk);
        add(own(&[Kind::LateHeartbeat, Kind::SlowRequest, Kind::TimedOut]), PAUSE, &|logs, lines| {
            overload(logs, away, lines)
        });
        add(own(&[Kind::SlowRequest]).into_iter().filter(is_large).collect(), 10 * PAUSE, &large_reads);
        add(own(&[Kind::DiskFull]), LONG_PAUSE, &disk_full);
        add(own(&[Kind::TlsRefused]), LONG_PAUSE, &refused_certificates);
        add(own(&[Kind::Unresolved]), LONG_PAUSE, &unresolved);
        add(own(&[Kind::FileLimit]), LONG_PAUSE, &file_limit);
        // The others miss a member that waits for its data, so these lines count while it is away too.
        let waits = logs.lines_of(member).filter(|(_, event)| event.fact.kind == Kind::Locked);
        add(waits.collect(), LONG_PAUSE, &blocked_start);
    }
    let mut drifts = of_all(&[Kind::ClockAhead]);
    drifts.retain(|(proof, event)| {
        let has_stalled = |member: usize| logs.members[member].has_log() && away.has(member, event.at, PAUSE);
        let is_stall = has_stalled(proof.member) || logs.index_of(event.fact.peer).is_some_and(has_stalled);
        event.fact.value > 60 * SECOND || !is_stall
    });
    add(drifts, Micros::MAX, &clock_drift);
    add(of_all(&[Kind::Mismatch]), LONG_PAUSE, &foreign_cluster);
    add(of_all(&[Kind::Diverged]), Micros::MAX, &diverged);
    // Quorate raises the same alarm for a disk that is nearly full.
    if of_all(&[Kind::DiskFull]).is_empty() || !of_all(&[Kind::OverQuota]).is_empty() {
        add(of_all(&[Kind::OverQuota, Kind::NoSpace]), 6 * LONG_PAUSE, &quota_full);
    }
    let mut callers = of_all(&[Kind::RemovedCalls]);
    callers.retain(|(_, event)| {
        let left = logs.index_of(event.fact.peer).and_then(|peer| logs.members[peer].left);
        left.is_none_or(|left| event.until > left.saturating_add(LAG))
    });
    add(callers, Micros::MAX, &removed_calls);
    troubles.extend((0..logs.members.len()).flat_map(|member| measured::disks(logs, member)));
    troubles
}

/// False while a member is missing, and just after: requests are slow then, and queues are full.
fn is_calm(logs: &ClusterLogs, away: &Away, at: Micros) -> bool {
    !logs.members.iter().enumerate().any(|(member, own)| {
        own.down_near(at, SECOND, LAG).is_some_and(|down| down.until.is_some() || at < down.from + 2 * LAG)
            || (own.has_log() && away.has(member, at, LAG))
    })
}

/// Many warnings that are not understood, at a time at which no trouble and no restart explains them.
pub fn floods(logs: &ClusterLogs, away: &Away, troubles: &[Trouble]) -> Vec<Trouble> {
    let faults: Vec<_> = troubles.iter().filter(|trouble| trouble.gravity >= Gravity::Fault).collect();
    let is_changing = |at: Micros| {
        logs.members.iter().enumerate().any(|(member, own)| {
            let has_changed = [own.left, own.joined].into_iter().flatten().any(|it| it.abs_diff(at) < LAG as u64);
            has_changed || own.down_near(at, SECOND, LAG).is_some() || away.has(member, at, LAG)
        })
    };
    let mut floods = Vec::new();
    for member in 0..logs.members.len() {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for line in logs.lines_of(member).filter(|(_, it)| it.fact.kind == Kind::Warning && !is_changing(it.at)) {
            topics.entry(line.1.fact.topic).or_default().push(line);
        }
        let runs = topics.values().flat_map(|lines| lines.chunk_by(|one, next| next.1.at - one.1.until <= 10 * PAUSE));
        for lines in runs.filter(|lines| total(lines) >= FLOOD || fill_the_logs(logs, lines)) {
            let (from, until) = times(lines);
            if faults.iter().rev().take(256).any(|fault| fault.from - PAUSE <= from && until <= fault.until + PAUSE) {
                continue;
            }
            let (name, warnings) = (logs.name(member), count(total(lines), "warning"));
            let what = format!("{name} logged {warnings} like this, which explain does not know.");
            let trouble = Trouble::new(Cause::Unknown, vec![member], (from, until), Gravity::Warning, what);
            let trouble = trouble.shown_by([lines[0].0]).advising("Begin with the text of this warning.");
            floods.push(Trouble { amount: total(lines) as Micros, ..trouble });
        }
    }
    floods
}

pub fn times(lines: &Lines<'_>) -> (Micros, Micros) {
    (lines[0].1.at, lines.iter().map(|(_, event)| event.until).max().unwrap_or(0))
}

/// The time in which `lines` follow each other closely. A few lines in an hour are no hour of harm.
pub fn dense_time(lines: &Lines<'_>) -> Micros {
    lines.chunk_by(|(_, one), (_, next)| next.at - one.until < LAG).map(times).map(|(from, until)| until - from).sum()
}

pub fn total(lines: &Lines<'_>) -> u64 {
    lines.iter().map(|(_, event)| u64::from(event.count)).sum()
}

/// The line of this kind with the largest value; of equal ones the first.
fn worst<'a>(lines: &Lines<'a>, kind: Kind) -> Option<(Proof, &'a Event)> {
    lines.iter().rev().filter(|(_, event)| event.fact.kind == kind).max_by_key(|(_, event)| event.fact.value).copied()
}

/// True if `lines` are a large part of all logs, as in an excerpt that was made for them.
pub fn fill_the_logs(logs: &ClusterLogs, lines: &Lines<'_>) -> bool {
    4 * total(lines) >= logs.files.iter().map(|file| file.lines - file.unplaced).sum()
}

fn slow_disk(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let (member, (from, until)) = (lines[0].0.member, times(lines));
    let (proof, longest) = worst(lines, Kind::SlowSync).unwrap_or(lines[0]);
    let took = longest.fact.value;
    let (name, syncs) = (logs.name(member), count(total(lines), "WAL fsync"));
    let what = format!("{syncs} of {name} took more than 1 s, up to {}.", span(took));
    if may_lack_cpu(logs, lines) {
        let trouble = Trouble::new(Cause::Overload, vec![member], (from, until), Gravity::Normal, what);
        return trouble.shown_by([proof]);
    }
    let is_much = lines.len() >= 2 || took > 5 * SECOND || fill_the_logs(logs, lines);
    let gravity = if is_much { Gravity::Warning } else { Gravity::Slight };
    let trouble = Trouble::new(Cause::SlowDisk, vec![member], (from - lines[0].1.fact.value, until), gravity, what);
    Trouble {
        amount: lines.iter().map(|(_, event)| event.fact.value).sum::<Micros>() / lines.len() as Micros,
        ..trouble.shown_by([proof, lines[0].0]).doubting(match lines.len() {
            1 => "Whether the disk was slow, or the whole process was frozen during this fsync.",
            _ => "Whether the disk itself is slow, or other programs keep it busy.",
        })
    }
}

/// True if these slow syncs of a member may be a lack of CPU time. Then it is as late between them, or
/// handles only at their ends the timers and messages that do not wait for a disk.
fn may_lack_cpu(logs: &ClusterLogs, syncs: &Lines<'_>) -> bool {
    let (own, (from, until)) = (&logs.members[syncs[0].0.member], times(syncs));
    let mut took = Vec::from_iter(syncs.iter().map(|(_, sync)| sync.fact.value));
    // A pause that is far longer than all these syncs together has another reason.
    let explained = 2 * took.iter().zip(syncs).map(|(took, (_, sync))| took * Micros::from(sync.count)).sum::<Micros>();
    let is_longer = |(_, late): (usize, &Event)| late.fact.kind == Kind::LateHeartbeat && late.fact.value > explained;
    if own.between(from, until + SECOND).any(is_longer) {
        return true;
    }
    took.sort_unstable();
    let usual = took[took.len() / 2];
    let is_apart = |(_, late): &(usize, &Event)| {
        let began = late.at - late.fact.value;
        let later = syncs[syncs.partition_point(|(_, sync)| sync.at <= began)..].iter().take(64);
        let in_syncs = later.map(|(_, sync)| (sync.at.min(late.at) - began.max(sync.at - sync.fact.value)).max(0));
        matches!(late.fact.kind, Kind::LateHeartbeat | Kind::SlowRequest)
            && 3 * (late.fact.value - in_syncs.sum::<Micros>()) >= 2 * usual
    };
    let apart = own.between(from - usual - LAG, until + LAG).filter(is_apart).map(|(_, late)| late.at / SECOND);
    let apart = BTreeSet::from_iter(apart).len();
    let wakes = |(_, sync): &&(Proof, &Event)| {
        let mut during = own.between(sync.at - sync.fact.value + SECOND / 10, sync.at + SECOND / 10);
        let first = during.find(|(_, event)| matches!(event.fact.kind, Kind::Asked | Kind::Voted | Kind::TimedOut));
        first.is_some_and(|(_, event)| event.at >= sync.at - SECOND / 10)
    };
    let signs = syncs.iter().filter(wakes).count() + if apart >= 2 { apart } else { 0 };
    4 * signs >= syncs.len()
}

fn overload(logs: &ClusterLogs, away: &Away, lines: &Lines<'_>) -> Trouble {
    let (member, (from, until)) = (lines[0].0.member, times(lines));
    let mut parts = Vec::new();
    let kinds = [
        (Kind::LateHeartbeat, "late heartbeat"),
        (Kind::SlowRequest, "slow-request warning"),
        (Kind::TimedOut, "timeout"),
    ];
    for (kind, noun) in kinds {
        let Some((_, event)) = worst(lines, kind) else { continue };
        let number: u64 =
            lines.iter().filter(|(_, event)| event.fact.kind == kind).map(|(_, event)| u64::from(event.count)).sum();
        let most = if event.fact.value > 0 { format!(" (up to {})", span(event.fact.value)) } else { String::new() };
        parts.push(count(number, noun) + &most);
    }
    let amount = lines.iter().map(|(_, event)| event.fact.value).max().unwrap_or(0);
    let calm = Vec::from_iter(lines.iter().copied().filter(|(_, event)| is_calm(logs, away, event.until)));
    let is_much = (calm.len() >= 5 && calm.iter().any(|(_, event)| event.fact.is_long_wait()))
        || calm.len() >= 30
        || calm.iter().any(|(_, event)| event.fact.kind == Kind::TimedOut && u64::from(event.count) >= FLOOD)
        || total(&calm) >= 5 * FLOOD
        || fill_the_logs(logs, &calm)
        || (logs.elections.is_empty() && logs.end - until < PAUSE);
    let what = format!("{} logged {}.", logs.name(member), crate::words::list(parts));
    let gravity = if is_much { Gravity::Warning } else { Gravity::Slight };
    let times = (from - lines[0].1.fact.value.min(PAUSE), until);
    // A request times out without a leader too, however idle the member is.
    if lines.iter().all(|(_, event)| event.fact.kind == Kind::TimedOut) {
        let trouble = Trouble::new(Cause::Unknown, vec![member], times, gravity, what).shown_by([lines[0].0]);
        return trouble.doubting("Whether it had no leader, was partitioned, or was slow.");
    }
    let trouble = Trouble::new(Cause::Overload, vec![member], times, gravity, what);
    let proofs = kinds.into_iter().filter_map(|(kind, _)| worst(lines, kind)).map(|(proof, _)| proof);
    Trouble { amount, ..trouble.shown_by(proofs).doubting("Whether its CPU, its disk, the network or another member was slow: an fsync is logged only if it takes more than 1 s.") }
}

/// The prefix that weighs most in `lines`, and the line of it with the largest size.
fn heaviest<'a>(lines: &Lines<'a>) -> Option<(&'a str, Proof)> {
    let mut weights = BTreeMap::<_, (i64, (i64, Proof))>::new();
    for (proof, event) in lines {
        let Some(prefix) = event.fact.prefix() else { continue };
        let (sum, largest) = weights.entry(prefix).or_insert((0, (0, *proof)));
        *sum = sum.saturating_add(event.fact.size.max(1).saturating_mul(event.count.into()));
        *largest = (event.fact.size, *proof).max(*largest);
    }
    weights.into_iter().max_by_key(|(_, weight)| *weight).map(|(prefix, (_, (_, proof)))| (prefix, proof))
}

fn is_large((_, event): &(Proof, &Event)) -> bool {
    event.fact.size > 0
}

fn large_reads(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let ((slowest, _), (from, until)) = (worst(lines, Kind::SlowRequest).unwrap_or(lines[0]), times(lines));
    let largest = lines.iter().map(|(_, event)| event.fact.size).max().unwrap_or(0) / 1_000_000;
    let prefix = heaviest(lines).map_or(String::new(), |(prefix, _)| format!(" The heaviest prefix is {prefix}"));
    let (name, warnings) = (logs.name(slowest.member), count(total(lines), "warning"));
    let what = format!("{name} logged {warnings} about reads of up to {largest} MB.{prefix}");
    let times = (from - lines[0].1.fact.value, until);
    // A large read is slow by its nature. It counts only once it has been given a stall, slowness or an election.
    let trouble = Trouble::new(Cause::LargeReads, vec![slowest.member], times, Gravity::Slight, what);
    let proof = heaviest(lines).map_or(lines[0].0, |(_, proof)| proof);
    trouble.shown_by([proof]).doubting("Which client sent them, and whether the disk or the CPU was short too.")
}

fn unresolved(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let ((proof, last), (from, until)) = (lines[lines.len() - 1], times(lines));
    let own = &logs.members[proof.member];
    // The name of a pod appears some seconds after its start.
    let is_over = own.logged(Kind::Leader, until, Micros::MAX) || own.log_end().is_some_and(|end| end > until + PAUSE);
    let gravity = match is_over {
        false => Gravity::Fault,
        true if until - from > PAUSE || fill_the_logs(logs, lines) => Gravity::Warning,
        true => Gravity::Slight,
    };
    let what = format!("{} logged {}.", own.name, count(total(lines), "failed DNS lookup"));
    let trouble = Trouble::new(Cause::UnresolvedName, vec![proof.member], (from, until), gravity, what);
    Trouble { is_over, ..trouble.detailed(details::name(&last.text)).shown_by([proof]) }
}

fn blocked_start(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let ((proof, _), (from, until)) = (lines[lines.len() - 1], times(lines));
    let own = &logs.members[proof.member];
    let is_over = own.logged(Kind::Leader, until, Micros::MAX);
    let gravity = if is_over { Gravity::Warning } else { Gravity::Fault };
    let what = format!("{} could not open its data: another process holds their lock, or they open slowly.", own.name);
    let trouble = Trouble::new(Cause::BlockedStart, vec![proof.member], (from, until), gravity, what);
    Trouble { is_over, ..trouble.shown_by([proof]).doubting("Which process, if any, has the directory.") }
}

fn file_limit(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let reached = lines.iter().find(|(_, event)| event.text.contains("too many open files"));
    let (gravity, how) =
        if reached.is_some() { (Gravity::Fault, "had reached") } else { (Gravity::Warning, "was near") };
    let (proof, _) = reached.unwrap_or(&lines[0]);
    let what = format!("{} {how} its limit of open files.", logs.name(proof.member));
    let trouble = Trouble::new(Cause::FileLimit, vec![proof.member], times(lines), gravity, what).shown_by([*proof]);
    Trouble { is_over: logs.end - trouble.until > PAUSE, ..trouble }
}

fn disk_full(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let member = lines[0].0.member;
    let what = format!("The disk of {} ran out of space.", logs.name(member));
    let trouble = Trouble::new(Cause::DiskFull, vec![member], times(lines), Gravity::Fault, what);
    until_disarmed(logs, trouble.shown_by([lines[0].0]))
}

fn refused_certificates(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let member = lines[0].0.member;
    let (from, until) = times(lines);
    let during = if until - from >= SECOND { format!(" in {}", span(until - from)) } else { String::new() };
    let what = format!("{} logged {}{during}.", logs.name(member), count(total(lines), "failed TLS handshake"));
    let has_ended = lines.iter().any(|(_, event)| event.text.contains("expired"));
    let is_much = fill_the_logs(logs, lines) || total(lines) >= FLOOD;
    let gravity = if is_much || (has_ended && total(lines) > 1) { Gravity::Warning } else { Gravity::Slight };
    let stated =
        lines.iter().rev().take(1000).find_map(|(proof, event)| Some((*proof, details::certificate(&event.text)?)));
    let trouble =
        Trouble::new(Cause::TlsFailure, vec![member], (from, if is_much { until } else { from }), gravity, what)
            .shown_by([stated.as_ref().map_or(lines[0].0, |(proof, _)| *proof)])
            .detailed(stated.map(|(_, detail)| detail));
    trouble.doubting("Which clients or members those were: look up their addresses.")
}

fn clock_drift(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let (proof, largest) = worst(lines, Kind::ClockAhead).unwrap_or(lines[0]);
    // Only the member that is ahead warns. The wrong clock is that of the member in most pairs.
    let pairs: BTreeSet<(usize, Option<usize>)> =
        lines.iter().map(|(proof, event)| (proof.member, logs.index_of(event.fact.peer))).collect();
    let in_pairs =
        |member: usize| pairs.iter().filter(|(ahead, behind)| *ahead == member || *behind == Some(member)).count();
    let behind = logs.index_of(largest.fact.peer);
    let is_off = |member: usize| (in_pairs(member), logs.members[member].clock_offset != 0);
    let (odd, amount, relation, other) = match behind.filter(|behind| is_off(*behind) > is_off(proof.member)) {
        Some(behind) => (behind, -largest.fact.value, "behind", logs.name(proof.member)),
        None => (proof.member, largest.fact.value, "ahead of", behind.map_or("a peer", |behind| logs.name(behind))),
    };
    let what = format!(
        "The clock of {} is {} {relation} that of {other}. That causes no election.",
        logs.name(odd),
        span(amount)
    );
    let trouble = Trouble::new(Cause::ClockDrift, vec![odd], times(lines), Gravity::Warning, what).shown_by([proof]);
    Trouble { amount, is_over: false, ..trouble.doubting("Which clock has the true time.") }
}

fn foreign_cluster(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let nameless = Vec::from_iter(lines.iter().copied().filter(|(_, event)| event.fact.value == 1));
    let are_most = 2 * total(&nameless) > total(lines);
    if let Some((proof, _)) = worst(lines, Kind::Mismatch).filter(|(_, event)| are_most && event.fact.value == 1) {
        let what = "Members refuse each other's cluster ID, but no line names another cluster.".to_owned();
        let trouble = Trouble::new(Cause::Unknown, vec![proof.member], times(lines), Gravity::Fault, what);
        let trouble = trouble.advising("Check whether a proxy between the members drops the header X-Etcd-Cluster-ID.");
        return Trouble { is_over: logs.end - trouble.until > PAUSE, ..trouble.shown_by([proof]) };
    }
    let is_ours = |member: usize| {
        let own = &logs.members[member];
        own.standing != Standing::Foreign && own.clusters().last().is_none_or(|cluster| Some(cluster) == logs.cluster)
    };
    let (ours, theirs): (Vec<_>, Vec<_>) = lines.iter().partition(|(proof, _)| is_ours(proof.member));
    let peers: BTreeSet<Id> = ours.iter().map(|(_, event)| event.fact.peer).filter(|peer| *peer != 0).collect();
    let is_replaced = |member: &usize| logs.members[*member].standing == Standing::Member;
    let replaced: Vec<usize> = peers.iter().filter_map(|peer| logs.index_of(*peer)).filter(is_replaced).collect();
    let strangers = Vec::from_iter(theirs.iter().map(|(proof, _)| proof.member).collect::<BTreeSet<_>>());
    let asks = |event: &Event| event.text.contains("request sent") || event.text.contains("dial");
    let first = logs.name(lines[0].0.member);
    let (members, gravity, what) = if !replaced.is_empty() {
        let what = format!("A member of another cluster responds at the peer URL of {}.", names(logs, &replaced));
        (replaced, Gravity::Fault, what)
    } else if !strangers.is_empty() {
        let what =
            format!("{} belongs to another cluster, and has the peer URLs of this one.", names(logs, &strangers));
        let gravity = if strangers.iter().any(is_replaced) { Gravity::Fault } else { Gravity::Warning };
        (strangers, gravity, what)
    } else if ours.iter().any(|(_, event)| asks(event)) {
        (Vec::new(), Gravity::Fault, format!("The peers of {first} are in another cluster than it is."))
    } else {
        (Vec::new(), Gravity::Warning, format!("A member of another cluster calls {first}, and is refused."))
    };
    let asking = ours.iter().find(|(_, event)| asks(event));
    let proofs = [asking, ours.first(), theirs.first()].into_iter().flatten().map(|(proof, _)| *proof);
    let trouble = Trouble::new(Cause::ForeignCluster, members, times(lines), gravity, what).shown_by(proofs);
    Trouble {
        is_over: logs.end - trouble.until > PAUSE,
        ..trouble.doubting("Which of the two clusters has the data that you want.")
    }
}

fn diverged(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let (voters, quorum) = logs.voters_and_quorum(lines[0].1.at);
    let mut differs = BTreeMap::<usize, BTreeSet<usize>>::new();
    for (proof, event) in lines.iter().filter(|(_, event)| !event.text.contains("raised")) {
        differs.entry(proof.member).or_default().extend(logs.index_of(event.fact.peer));
    }
    // A member compares the others with itself. If a majority differs from it, its own data are the odd ones.
    let odd = differs.iter().find(|(_, peers)| peers.len() >= quorum).map(|(member, _)| vec![*member]);
    // Otherwise the accused are odd only if enough other members ran to agree with it.
    let accused = BTreeSet::from_iter(lines.iter().filter_map(|(_, event)| logs.index_of(event.fact.peer)));
    let down =
        logs.members.iter().filter(|own| own.votes_at(lines[0].1.at) && own.down_near(lines[0].1.at, 0, 0).is_some());
    let is_outvoted = voters.saturating_sub(accused.len() + down.count()) >= quorum;
    let members = odd.unwrap_or_else(|| Vec::from_iter(accused.into_iter().filter(|_| is_outvoted)));
    let what = match members.is_empty() {
        true => "The data of the members differ. No line shows whose are right: compare `endpoint hashkv --cluster`."
            .to_owned(),
        false => format!("The data of {} differ from those of the others.", names(logs, &members)),
    };
    let trouble = Trouble::new(Cause::CorruptData, members, times(lines), Gravity::Grave, what);
    let trouble = trouble.shown_by(lines.iter().map(|(proof, _)| *proof).take(2));
    until_disarmed(logs, trouble.doubting("Since when they differ, and in which keys."))
}

fn quota_full(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let over = worst(lines, Kind::OverQuota);
    let whose = over.map_or(String::new(), |(proof, _)| format!(" of {}", logs.name(proof.member)));
    let what = format!("The database{whose} reached its quota. The alarm NOSPACE refused all writes.");
    let members = Vec::from_iter(over.map(|(proof, _)| proof.member));
    let proofs = [over, worst(lines, Kind::NoSpace)].into_iter().flatten().map(|(proof, _)| proof);
    let trouble = Trouble::new(Cause::QuotaFull, members, times(lines), Gravity::Fault, what).shown_by(proofs);
    let doubt = "Whether keys or their history fill it: compare dbSize and dbSizeInUse after a compaction.";
    until_disarmed(logs, trouble.doubting(doubt))
}

/// Makes `trouble` last until its alarm is taken back.
fn until_disarmed(logs: &ClusterLogs, trouble: Trouble) -> Trouble {
    let disarmed =
        logs.lines().filter(|(_, event)| event.fact.kind == Kind::Disarmed && event.at >= trouble.until - SECOND);
    let end = disarmed.map(|(_, event)| event.at).min();
    // A release that does not log the raising of an alarm does not log its end, but it logs each refused write.
    let is_raised = |at: &Proof| ["raised", "nearly full"].iter().any(|word| logs.event(*at).text.contains(word));
    let tells_its_end = trouble.cause == Cause::CorruptData || trouble.proofs.iter().any(is_raised);
    let end = end.or((!tells_its_end && logs.end - trouble.until > LONG_PAUSE).then_some(trouble.until));
    let until = end.unwrap_or(logs.end).max(trouble.from);
    let is_alarm = trouble.cause != Cause::DiskFull || logs.lines().any(|(_, event)| event.fact.kind == Kind::NoSpace);
    Trouble { until, is_alarm, is_over: end.is_some(), ..trouble }
}

fn removed_calls(logs: &ClusterLogs, lines: &Lines<'_>) -> Trouble {
    let (id, member) = (lines[0].1.fact.peer, logs.index_of(lines[0].1.fact.peer));
    let name = member.map_or_else(|| format!("{id:x}"), |member| logs.name(member).to_owned());
    let what = format!("{name} was removed from the cluster, and still calls it.");
    Trouble::new(Cause::RemovedMember, Vec::from_iter(member), times(lines), Gravity::Warning, what)
        .shown_by([lines[0].0])
}
