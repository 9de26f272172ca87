//! The events that must occur in a sweep of many runs (a soak). Finding no violation is not enough. A simulation in
//! which little happens finds little, so `quorate-sim` fails a sweep with unmet demands.
//!
//! Each demand applies only from a minimum number of runs, because a smaller sweep may miss the event by chance.

use prost::Message;
use prost_types::FileDescriptorSet;
use quorate_runtime::mark;

use super::Kind;
use super::soak::Tally;
use crate::cluster::Depth;
use crate::faults::versions;

/// A sweep of at least this many runs must have crashes that lose unsynced bytes, and a torn tail of the log.
pub const RUNS_FOR_CRASHES: u64 = 20;

/// A sweep of at least this many runs is judged by the mean number of kinds of faults in a run.
const RUNS_FOR_KINDS: u64 = 100;

/// A sweep of at least this many runs must have responded to every call of the API, applied every kind of entry, varied
/// every setting, and completed a downgrade. The soak of each night is larger.
pub const RUNS_FOR_CALLS: u64 = 500;

/// Such a sweep must also have this percentage of the marks, of the conditions, and of the pairs of a fault and a workload.
const MOST_PERCENT: usize = 85;

/// A sweep of at least this many runs must have reached every mark, and combined every fault with every workload.
pub const RUNS_FOR_ALL: u64 = 10_000;

/// One short run may have few served calls, but a sweep must have this many for each run.
const ACKED_MEAN_MIN: u64 = 150;

/// Exceptions may leave no less than this percentage of the cases of a condition to be judged.
const JUDGED_PERCENT_MIN: u64 = 50;

/// The conditions of which a large sweep must have a case, by the names that they give to `judges!`.
const CONDITIONS: &[&str] = &[
    "alarms: of the quota",
    "append_cycles: appends",
    "archive: prunings",
    "archive_claims: runs",
    "audit: compacted secrets",
    "audit: idle clusters",
    "audit: leaders by priority",
    "audit: secrets at new members",
    "audit_log: calls",
    "audit_log: transfers",
    "auto_compaction: compactions",
    "carried_over: chores",
    "connections: ends",
    "durable_acks: keys",
    "durable_acks: rollbacks",
    "elections: calls",
    "equal_hashes: members",
    "equal_states: states",
    "equal_tellings: members",
    "leases: expiries",
    "linearizable: calls",
    "liveness: clients",
    "locks: calls",
    "member_health: processes",
    "members: entries",
    "operators: leaders",
    "operators: statuses",
    "prefix_limits: refusals",
    "quorum_serves: runs",
    "quorum_serves: watches",
    "raft_safety: forced starts",
    "replay: unclaimed revisions",
    "revisions: calls",
    "rights: calls without a revision",
    "rights: dates of revisions",
    "rights: keys of leases",
    "rights: writes",
    "secrets: tokens",
    "tools: claims",
    "tools: erasures",
    "tools: snapshots of cut-off members",
    "tools: writes",
    "turns: runs",
    "v2: ages of keys",
    "v2: expiries",
    "versions: members",
    "watch: revisions",
    "whole_txns: revisions",
    "whole_txns: rows",
];

/// The packages of the API whose calls clients make.
const PACKAGES: [&str; 3] = ["etcdserverpb", "v3lockpb", "v3electionpb"];

/// Fields of an entry that are not requests, and requests that members no longer propose.
const NO_ENTRIES: [&str; 4] = ["header", "ID", "range", "downgrade_version_test"];

/// Returns the path of each call of the v3 API. A member marks this path when it responds to the call.
fn calls(descriptors: &FileDescriptorSet) -> Vec<String> {
    let files = descriptors.file.iter().filter(|file| PACKAGES.contains(&file.package()));
    let services = files.flat_map(|file| file.service.iter().map(|service| (file.package(), service)));
    let paths = services.flat_map(|(package, service)| {
        service.method.iter().map(move |method| format!("/{package}.{}/{}", service.name(), method.name()))
    });
    paths.collect()
}

/// Returns the name of each kind of entry. A member marks this name when it applies such an entry.
fn entries(descriptors: &FileDescriptorSet) -> Vec<String> {
    let messages = descriptors.file.iter().flat_map(|file| &file.message_type);
    let fields = messages.filter(|message| message.name() == "InternalRaftRequest").flat_map(|request| &request.field);
    let kinds = fields.map(|field| field.name()).filter(|name| !NO_ENTRIES.contains(name));
    let in_words = |name: &str| -> String {
        let word = |word: &str| word[..1].to_uppercase() + &word[1..];
        name.split('_').map(word).collect()
    };
    let enums = descriptors.file.iter().flat_map(|file| &file.enum_type);
    let changes = enums.filter(|kinds| kinds.name() == "ConfChangeType").flat_map(|kinds| &kinds.value);
    kinds.map(in_words).chain(changes.map(|change| change.name().to_owned())).collect()
}

/// Returns the demands that the sweep has not met, as one sentence each.
pub fn unmet(tally: &Tally) -> Vec<String> {
    let mut unmet = Vec::new();
    if tally.runs >= RUNS_FOR_CRASHES {
        if tally.lossy_percent() < 30.0 {
            unmet.push(format!(
                "only {:.0} % of the crashes lost or tore unsynced bytes; 30 % must",
                tally.lossy_percent()
            ));
        }
        if tally.cut_tails == 0 {
            unmet.push("no recovery cut a torn tail off the log".to_owned());
        }
    }
    if tally.runs >= RUNS_FOR_KINDS && tally.kinds_mean() < 4.0 {
        unmet.push(format!("a run met {:.1} kinds of faults in the mean; 4 must", tally.kinds_mean()));
    }
    if tally.runs >= RUNS_FOR_KINDS && tally.acked < ACKED_MEAN_MIN * tally.runs {
        unmet.push(format!("a run had {} served calls in the mean; {ACKED_MEAN_MIN} must", tally.acked / tally.runs));
    }
    if tally.runs >= RUNS_FOR_CALLS {
        let descriptors = FileDescriptorSet::decode(quorate_proto::DESCRIPTORS).expect("the crate has made it itself");
        let is_missing = |name: &String| !tally.marks.contains_key(name.as_str());
        // In core depth most calls bypass gRPC and mark no path. So calls are demanded only if the sweep has runs in
        // full depth.
        let calls = calls(&descriptors).into_iter().filter(|_| tally.by_depth.contains_key(Depth::Full.name()));
        unmet.extend(calls.filter(is_missing).map(|path| format!("no call of {path} was served")));
        let entries = entries(&descriptors).into_iter().filter(is_missing);
        unmet.extend(entries.map(|kind| format!("no entry {kind} was applied")));
        let fields = tally.missing_fields().filter(|_| tally.by_depth.contains_key(Depth::Full.name()));
        unmet.extend(fields.map(|field| format!("no request has set {field}")));
        // Only a soak that leaves all choices to its seeds has every kind of run.
        let unvaried = tally.unvaried_settings().filter(|_| tally.by_kind.contains_key(Kind::Scripted.name()));
        unmet.extend(unvaried.map(|field| format!("the setting {field} never varied")));
        let rare = tally.shares().into_iter().filter(|(_, (judged, all))| 100 * judged < JUDGED_PERCENT_MIN * all);
        unmet.extend(rare.map(|(what, (judged, all))| format!("only {judged} of {all} were judged by {what}")));
        // A downgrade may begin and never finish, so the sweep must contain a finished one.
        let downgrades = [versions::MEMBER_DOWNGRADED, versions::CLUSTER_DOWNGRADED];
        let missing = downgrades.into_iter().filter(|strike| !tally.strikes.contains_key(strike));
        unmet.extend(missing.map(|strike| format!("there was no {strike}")));
    }
    let pairs = tally.missing_pairs().map(|(fault, workload)| format!("{fault} never met {workload}"));
    let unseen = CONDITIONS.iter().filter(|what| !tally.shares().contains_key(*what));
    let marks = mark::declared().into_iter().filter(|mark| !tally.marks.contains_key(mark));
    for (missing, all) in [
        (Vec::from_iter(pairs), tally.pairs.len() + tally.missing_pairs().count()),
        (unseen.map(|what| format!("there was no case for {what}")).collect(), CONDITIONS.len()),
        (marks.map(|mark| format!("the mark {mark} was never reached")).collect(), mark::declared().len()),
    ] {
        let lacks_many = tally.runs >= RUNS_FOR_CALLS && 100 * (all - missing.len()) < MOST_PERCENT * all;
        if lacks_many || tally.runs >= RUNS_FOR_ALL {
            unmet.extend(missing);
        }
    }
    unmet
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_checker_counts_its_cases() {
        for name in quorate_sim_oracle::checkers::ALL.iter().map(|(name, _)| *name) {
            assert!(CONDITIONS.iter().any(|what| what.split(':').next() == Some(name)), "{name}");
        }
    }
}
