//! The checkers: each judges one property that must hold for every run. [`ALL`] lists them, and [`judge`] runs all of
//! them.
//!
//! A checker gets a [`Case`]: the [`Evidence`] of the run (what clients asked and were told, and what the harness did
//! and saw), and the history that follows from it. If the property does not hold, the checker returns one paragraph
//! that names the operations involved. The tests of a checker use falsified histories, which prove that it can fail.

mod alarms;
mod audit_log;
pub mod auto_compaction;
mod backups;
mod case;
mod clients;
mod connections;
mod liveness;
mod member_health;
mod members;
mod monotonic;
mod operators;
pub mod prefix_limits;
mod replay;
mod replicas;
mod secrets;
mod tools;
mod turns;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::witness::{self, StateReport, V2Applied};

pub use self::audit_log::AuditEvidence;
pub use self::backups::archive::{ArchiveEvidence, ArchivedState, Pruning, Restore};
pub use self::backups::archive_claims::{ArchiveClaims, LagClaim};
pub use self::case::Case;
pub use self::connections::Departure;
pub use self::replicas::equal_tellings::Telling;
use crate::history::access::{Access, Caller};
use crate::history::alarm::{AlarmCall, MemberDisarm};
use crate::history::auth::AuthCall;
use crate::history::compaction::{self, MemberCompaction, PossibleCompaction};
use crate::history::election::{ElectionCall, Observation};
use crate::history::holdings::Comparison;
use crate::history::lease::{self, LeaseCall, LeaseRequest};
use crate::history::lock::LockCall;
use crate::history::operator::OperatorCall;
use crate::history::tools::DatedClaim;
use crate::history::v2::V2Call;
use crate::history::watch::{WatchHistory, event_revision};
use crate::history::{CallSpan, Operation, Outcome, RevisionDiff, revision_of};
use quorate_sim_world::clock::{ClockErrors, ClockGain, SimTime};
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::mishap::LogLoss;
use quorate_sim_world::net::MachineId;
use quorate_sim_world::net::conduct::Conduct;
use quorate_sim_world::release::{Decision, Installed};

/// The checker name of the violation that is reported if a line of a scenario fails.
pub const EXPECT: &str = "expect";

/// The checker name of the violation that is reported if the run panics, usually in an assertion of the product.
pub const NO_PANIC: &str = "no_panic";

/// The checker name of the violation that is reported if the simulated time stands still.
pub const PROGRESS: &str = "progress";

/// The checker name of the violation that is reported if a scripted test fails.
pub const SCRIPTED: &str = "exam";

/// The checker name of the violation that is reported if the audit finds a fault.
pub const AUDIT: &str = "audit";

/// The checker name of the violation that is reported if a healthy quorum does not serve.
pub const QUORUM_SERVES: &str = "quorum_serves";

/// The client of the writes that are known only from the log.
const OTHER_WRITER: u64 = u64::MAX;

/// Counts a case of a condition that has an exception, and returns `$is_judged`. A soak prints the share of the cases that
/// were judged, and fails if it is low.
#[macro_export]
macro_rules! judges {
    ($what:literal, $is_judged:expr) => {{
        let is_judged: bool = $is_judged;
        quorate_runtime::mark::fired(if is_judged { concat!("+", $what) } else { concat!("-", $what) });
        is_judged
    }};
}
pub use judges;

/// Everything that a run leaves for the checkers.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// All calls of the KV service, in the order in which they began.
    pub operations: Vec<Operation>,
    /// The times in which members may have had to give up their ids.
    pub log_losses: Vec<LogLoss>,
    /// The times in which clocks of members have gained.
    pub clock_gains: Vec<ClockGain>,
    /// The times in which they ran too slow.
    pub clock_losses: Vec<ClockGain>,
    /// The peer URL and id of each member that stopped as removed, with the time. Empty unless all removals are recorded.
    pub stops_as_removed: Vec<(String, u64, SimTime)>,
    /// True if learners become voters without a recorded call.
    pub learners_promote_themselves: bool,
    /// True if each revision that no response claims is taken from [`Self::committed`].
    pub is_untapped: bool,
    /// True if the revisions cannot be replayed, because some were skipped.
    pub lacks_revisions: bool,
    /// The newest revision that the tap had no time to read. Unread revisions up to it come from the committed entries.
    pub untapped_until: i64,
    /// The machines whose volume has gone back, each with the time.
    pub rollbacks: Vec<(MachineId, SimTime)>,
    /// All watches, in the order in which they were asked for.
    pub watches: Vec<WatchHistory>,
    /// All calls of the lease service, in the order in which they began.
    pub leases: Vec<LeaseCall>,
    /// All calls of the lock service, in the order in which they began.
    pub locks: Vec<LockCall>,
    /// All calls of the election service, in the order in which they began.
    pub elections: Vec<ElectionCall>,
    /// All observations of elections, in the order in which they began.
    pub observations: Vec<Observation>,
    /// All calls about alarms, in the order in which they began.
    pub alarms: Vec<AlarmCall>,
    /// All calls of operators, in the order in which they began.
    pub operators: Vec<OperatorCall>,
    /// All calls of the Auth service, in the order in which they began.
    pub auth: Vec<AuthCall>,
    /// All calls about v2 keys, in the order in which they began.
    pub v2: Vec<V2Call>,
    /// The machine to which each of these went, and whether its member was up to date; by its client and its start.
    pub v2_called: BTreeMap<(u64, SimTime), (MachineId, bool)>,
    /// All requests about v2 keys that members have applied, by the index of their log entry.
    pub v2_applied: BTreeMap<u64, V2Applied>,
    /// The number of indexes that the history of v2 keys covers, if it differs from production.
    pub v2_history_indexes: Option<u64>,
    /// All calls that were recorded with their users, in the order in which they ended.
    pub accesses: Vec<Access>,
    /// What the tools of operators have done and said.
    pub claims: Vec<DatedClaim>,
    /// The machines that had a file with a password at the end.
    pub machines_with_passwords: Vec<MachineId>,
    /// The objects of the archive at the end.
    pub archived_objects: Vec<bytes::Bytes>,
    /// True if tokens are JSON Web Tokens.
    pub are_tokens_signed: bool,
    /// The user of each watch stream that had one.
    pub watchers: BTreeMap<u64, Caller>,
    /// The leader of each term since the last declared loss.
    pub leaders: BTreeMap<u64, u64>,
    /// Each start of a member's process with its release, and each time that a machine lost its member, in order.
    pub installed: Vec<Installed>,
    /// Each decision of a leader about the version that the cluster speaks, in order.
    pub decisions: Vec<Decision>,
    /// For each machine, the times at which the removal of a member on it was first applied.
    pub removals: BTreeMap<MachineId, Vec<SimTime>>,
    /// For each machine, the times at which the addition of a member on it was first applied.
    pub additions: BTreeMap<MachineId, Vec<SimTime>>,
    /// Describes the problem if the healed cluster did not reach the version of its oldest member.
    pub version_unsettled: Option<String>,
    /// True if no member takes an alarm back by itself in this run.
    pub leaves_alarms_to_clients: bool,
    /// When each member may have had an alarm for its disk. For a member that is missing, that is any time.
    pub disk_limits: BTreeMap<u64, std::ops::Range<SimTime>>,
    /// True if clients can use up the quota.
    pub has_small_quota: bool,
    /// The quota of the members, if they have one.
    pub quota_bytes: Option<u64>,
    /// Each time that a member began to take a NOSPACE alarm back by itself.
    pub disarms: Vec<MemberDisarm>,
    /// The audit log, if the members have one and all calls pass it.
    pub audit: Option<AuditEvidence>,
    /// The peer URLs of the machines that run a standby.
    pub standbys: Vec<String>,
    /// The election timeout of the members, in milliseconds.
    pub election_timeout_ms: u64,
    /// The largest clock errors of all members.
    pub clocks: ClockErrors,
    /// The changes of revisions that no served write claims, as they were read from the store.
    pub taps: BTreeMap<i64, RevisionDiff>,
    /// The encoded request that made each revision, as members reported it when they applied it.
    pub committed: BTreeMap<i64, Vec<u8>>,
    /// How much of the history members keep when they compact by themselves. `None` if they do not.
    pub kept: Option<quorate_types::AutoCompaction>,
    /// True if members compact when history fills a quota.
    pub compacts_when_full: bool,
    /// Each compaction that a member began by itself.
    pub auto_compactions: Vec<MemberCompaction>,
    /// The cluster was restored from a backup that was compacted up to this revision. Zero for a new cluster.
    pub compacted_before: i64,
    /// The declared losses, in order.
    pub losses: Vec<DeclaredLoss>,
    /// For each loss that Quorate has survived: the highest revision in a response before it.
    pub told_before_losses: Vec<i64>,
    /// Calls that ended before this time rest only on entries that no loss has taken back. `None` if it is not known.
    pub kept_until: Option<SimTime>,
    /// How members treated their clients' connections.
    pub conduct: Conduct,
    /// The times in which members ended streams, and sent their clients away.
    pub departures: Vec<Departure>,
    /// When members were killed, in order.
    pub crashes: Vec<SimTime>,
    /// The times in which a cut link has held messages back.
    pub cuts: Vec<std::ops::Range<SimTime>>,
    /// When all faults had ended.
    pub healed_at: SimTime,
    /// The healed cluster must serve every client within this many nanoseconds.
    pub recovery_limit_ns: u64,
    /// The numbers of the clients that the healed cluster must serve.
    pub clients: Vec<u64>,
    /// The clients that could not open a watch that requires a leader on the healed cluster.
    pub unwatched: Vec<u64>,
    /// Failed starts and unrequested stops, unless an injected fault excuses them.
    pub complaints: Vec<String>,
    /// What the files of members held before and after the tools worked on them.
    pub comparisons: Vec<Comparison>,
    /// What the archive restores, if the members have one.
    pub archive: ArchiveEvidence,
    /// Contradictions between members about Raft's history: see `quorate_runtime::witness`.
    pub contradictions: Vec<String>,
    /// The hash of each running member at the end, all at one revision.
    pub hashes: Vec<MemberHash>,
    /// What members reported of their state after certain entries: see `quorate_runtime::witness`.
    pub states: Vec<StateReport>,
    /// What each member tells clients about the cluster at the end, and in some runs again after all members were
    /// restarted.
    pub tellings: Vec<Telling>,
    /// True if a member of the healed cluster did not catch up with the others in time.
    pub straggling: bool,
    /// Each member with its revision when the wait for them has ended. `None` if it did not respond.
    pub revisions: Vec<(String, Option<i64>)>,
    /// True if the healed cluster could not reach a membership in which all members vote and run.
    pub unsettled: bool,
}

impl Evidence {
    /// Every compaction that may have happened, including the one of a restored backup.
    fn compactions(&self) -> impl Iterator<Item = PossibleCompaction<'_>> {
        let before = PossibleCompaction { revision: self.compacted_before, start: SimTime::default(), asked: None };
        let raises = self.losses.iter().filter_map(|loss| loss.raised_to);
        let raises = raises.map(move |revision| PossibleCompaction { revision, ..before });
        compaction::all(&self.operations, &self.auto_compactions)
            .chain((before.revision > 0).then_some(before))
            .chain(raises)
    }

    /// The revisions before and after each raise that no later loss has taken back.
    fn raises(&self) -> BTreeMap<i64, i64> {
        let mut raises = BTreeMap::new();
        for loss in &self.losses {
            raises.retain(|_, to| *to <= loss.revision);
            raises.extend(loss.raised_to.map(|to| (loss.revision, to)));
        }
        raises
    }

    /// True if `call` may have seen an entry that a declared loss has taken back.
    fn meets_a_loss<Q, A>(&self, call: &Operation<Q, A>) -> bool {
        self.kept_until.is_none_or(|until| until <= call.end) && self.losses.iter().any(|loss| call.start < loss.at)
    }

    /// The longest time that members can have counted between `from` and `to`.
    fn counted(&self, from: SimTime, to: SimTime) -> std::time::Duration {
        ClockGain::counted(&self.clock_gains, from, to)
    }

    /// Adds a call with an unknown outcome for each committed write that no recorded call explains, and a grant and a
    /// revocation for each unknown lease that these writes use. Without `adopts_all`, only the writes of tools are added.
    pub fn adopt_other_writes(&mut self, adopts_all: bool) {
        fn unknown<R, A>(request: R) -> Operation<R, A> {
            let start = SimTime::default();
            Operation { client: OTHER_WRITER, start, end: start, request, outcome: Outcome::Unknown }
        }
        let claimed: BTreeSet<i64> = self.operations.iter().filter_map(Operation::written_revision).collect();
        let others = self.committed.iter().filter(|(revision, _)| !claimed.contains(revision));
        let requests = others.filter_map(|(_, entry)| replay::write_of(InternalRaftRequest::decode(&entry[..]).ok()?));
        let requests =
            Vec::from_iter(requests.filter(|write| adopts_all || !tools::orders_for(&self.claims, write).is_empty()));
        for id in &BTreeSet::from_iter(requests.iter().flat_map(lease::attached_to)) - &lease::granted(&self.leases) {
            self.leases.push(unknown(LeaseRequest::Grant(LeaseGrantRequest { id, ttl: i64::MAX >> 32 })));
            self.leases.push(unknown(LeaseRequest::Revoke(LeaseRevokeRequest { id })));
        }
        self.operations.splice(0..0, requests.into_iter().map(unknown));
    }

    /// Each revision that a client saw in a response, an observation or an event, with the time at which it saw it.
    fn sightings(&self) -> impl Iterator<Item = (i64, SimTime)> {
        let responses = self.operations.iter().filter_map(|call| Some((call.response()?.revision(), call.end)));
        let locks = self.locks.iter().filter_map(|call| Some((call.response()?.revision(), call.end)));
        let elections = self.elections.iter().filter_map(|call| Some((call.response()?.revision(), call.end)));
        let observed = self.observations.iter().flat_map(|observation| &observation.told);
        let observed = observed.map(|(at, response)| (revision_of(response.header.as_ref()), *at));
        let events = self.watches.iter().flat_map(WatchHistory::events);
        let watched = events.filter_map(|(at, event)| Some((event_revision(event)?, at)));
        responses.chain(locks).chain(elections).chain(observed).chain(watched)
    }

    /// The times of all calls of all services.
    pub fn calls(&self) -> impl Iterator<Item = CallSpan> {
        let operations = self.operations.iter().map(CallSpan::from);
        let leases = self.leases.iter().map(CallSpan::from);
        let locks = self.locks.iter().map(CallSpan::from);
        let elections = self.elections.iter().map(CallSpan::from);
        let (alarms, operators) = (self.alarms.iter().map(CallSpan::from), self.operators.iter().map(CallSpan::from));
        let (auth, v2) = (self.auth.iter().map(CallSpan::from), self.v2.iter().map(CallSpan::from));
        let watches = self.watches.iter().map(|watch| CallSpan {
            client: watch.client,
            start: watch.start,
            end: watch.end,
            is_served: !watch.responses.is_empty(),
        });
        let calls = operations.chain(leases).chain(locks).chain(elections).chain(alarms);
        calls.chain(operators).chain(auth).chain(v2).chain(watches)
    }
}

/// The hash over all rows of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberHash {
    /// The name of the member.
    pub member: String,
    /// The hash covers rows up to this revision.
    pub revision: i64,
    /// The member has compacted up to this revision. Hashes with different compactions cannot be compared.
    pub compact_revision: i64,
    /// The hash, computed as etcd does.
    pub hash: u32,
}

/// A property that does not hold in a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker that found it.
    pub checker: &'static str,
    /// What is wrong, with the operations that show it.
    pub what: String,
}

/// Checks one property that must hold for every run. The error says what is wrong.
pub type Check = fn(&Case) -> Result<(), String>;

/// All checkers, by the names that reports, scenarios and the list of bugs use. Reports name the violations in this order.
pub const ALL: &[(&str, Check)] = &[
    ("raft_safety", replicas::raft_safety::check),
    ("member_health", member_health::check),
    ("carried_over", backups::carried_over::check),
    ("durable_acks", clients::durable_acks::check),
    ("whole_txns", clients::whole_txns::check),
    ("revisions", clients::revisions::check),
    ("linearizable", clients::linearizable::check),
    ("append_cycles", clients::append_cycles::check),
    ("watch", clients::watch::check),
    ("leases", clients::leases::check),
    ("locks", clients::locks::check),
    ("elections", clients::elections::check),
    ("alarms", alarms::check),
    ("prefix_limits", prefix_limits::check),
    ("operators", operators::check),
    ("tools", tools::check),
    ("members", members::check),
    ("rights", clients::rights::check),
    ("secrets", secrets::check),
    ("audit_log", audit_log::check),
    ("v2", clients::v2::check),
    ("versions", versions::check),
    ("auto_compaction", auto_compaction::check),
    ("connections", connections::check),
    ("turns", turns::check),
    ("liveness", liveness::check),
    ("equal_hashes", replicas::equal_hashes::check),
    ("equal_states", replicas::equal_states::check),
    ("equal_tellings", replicas::equal_tellings::check),
    ("archive", backups::archive::check),
    ("archive_claims", backups::archive_claims::check),
];

/// The violations that all checkers find.
pub fn judge(evidence: &Evidence) -> Vec<Violation> {
    // A call with an unknown outcome may have done anything that it asked for.
    macro_rules! count_calls {
        ($($what:literal $calls:ident),+) => {
            $(evidence.$calls.iter().for_each(|call| _ = judges!($what, !matches!(call.outcome, Outcome::Unknown)));)+
        };
    }
    count_calls!("linearizable: calls" operations, "leases: calls" leases, "locks: calls" locks, "v2: calls" v2);
    count_calls!("elections: calls" elections, "alarms: calls" alarms, "operators: calls" operators, "rights: calls" auth);
    count_calls!("revisions: calls" operations);
    // These checkers excuse no case.
    macro_rules! count {
        ($($what:literal $cases:expr),+) => { $((0..$cases).for_each(|_| _ = judges!($what, true));)+ };
    }
    count!("carried_over: chores" evidence.comparisons.len(), "equal_states: states" evidence.states.len());
    count!("equal_tellings: members" evidence.tellings.len(), "liveness: clients" evidence.clients.len(), "turns: runs" 1);
    evidence.conduct.judged_ends.iter().for_each(|is_judged| _ = judges!("connections: ends", *is_judged));
    judge_by(ALL, evidence)
}

/// The violations in what members have reported to `quorate_runtime::witness`, which then forgets these reports.
pub fn judge_reports() -> Vec<Violation> {
    let reported = Evidence { states: witness::held(), contradictions: witness::take(), ..Evidence::default() };
    judge_by(
        &[("raft_safety", replicas::raft_safety::check), ("equal_states", replicas::equal_states::check)],
        &reported,
    )
}

fn judge_by(checkers: &[(&'static str, Check)], evidence: &Evidence) -> Vec<Violation> {
    let case = Case::of(evidence);
    let judged = checkers.iter().map(|(name, check)| (*name, check(&case)));
    judged.filter_map(|(checker, verdict)| verdict.err().map(|what| Violation { checker, what })).collect()
}

/// Decodes a row of a response or of an event.
fn decode_row(row: &Bytes) -> Result<KeyValue, String> {
    KeyValue::decode(row.clone()).map_err(|error| format!("a row does not decode: {error}"))
}

#[cfg(test)]
pub(crate) mod doctored;
