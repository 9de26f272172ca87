//! The order of all writes, and what each revision changed. Responses contain revisions, so the history is replayed
//! instead of searched. Most checkers compare with this replay, which they get from `Case::truth`.
//!
//! 1. A served write names its revision, which is its place in the order.
//! 2. If no served write claims a revision, it was made by a write with an unknown outcome. Its changes were read
//!    from the store ([`Evidence::taps`]). If it was compacted too early for that, they are derived from the committed
//!    request (`hidden`). A write that got no response and has exactly this effect becomes its *maker*: the write that
//!    made it. Values are unique, but deletions are not, so a bipartite matching gives each such revision a different
//!    maker. All other such writes never happened.
//! 3. The model executes the writes in this order. It must give the same responses, byte for byte.
//!
//! Some revisions have no KV request. The end of a lease deletes all its keys and nothing else, once for each time that
//! the lease was granted. The lock service and the election service write for their callers: a Lock puts a key, and
//! deletes it again if it fails. After a declared loss the revision is raised, and the revisions between do not exist.

mod existence;
mod hidden;
mod order;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use prost::{DecodeError, Message};
use quorate_proto::mvccpb::KeyValue;

pub(super) use self::existence::RevisionTimes;
pub(super) use self::hidden::write_of;
use self::order::ChangeOrder;
use super::{Evidence, judges};
use crate::history::election::ElectionCall;
use crate::history::lock::LockCall;
use crate::history::{KvRequest, KvResponse, Operation, Outcome, RevisionDiff, lease};
use crate::model::{KeyChanges, Model};
use quorate_sim_world::clock::SimTime;

/// The first revision that a write can have.
pub(super) const FIRST_WRITE: i64 = 2;

/// All writes in their order.
pub(super) struct Replay<'a> {
    /// The model after the last write. It can respond at any revision.
    pub(super) model: Model,
    /// The revisions from [`FIRST_WRITE`] on.
    pub(super) made: Vec<MadeRevision<'a>>,
    /// The number of each revision in `made`.
    numbers: Vec<i64>,
}

/// One revision of the replayed history, with its maker and its changes.
pub(super) struct MadeRevision<'a> {
    /// The call or the end of a lease that made the revision.
    pub(super) by: RevisionMaker<'a>,
    /// The revision was not made before this time. If there are several possible makers, this is the earliest of their
    /// starts.
    pub(super) start: SimTime,
    /// The changes of the revision.
    pub(super) changes: KeyChanges,
    /// True if the changes are in the order in which they were made. Otherwise they are in the order of keys, and each
    /// key occurs once.
    pub(super) is_in_order: bool,
}

/// What made a revision.
#[derive(Clone, Copy)]
pub(super) enum RevisionMaker<'a> {
    /// A write whose response claims the revision.
    Served(&'a Operation),
    /// A write with an unknown outcome. Another write with the same effect may be the true maker.
    Unknown(&'a Operation),
    /// A call of the lock service or the election service.
    Service(ServiceCall<'a>),
    /// The end of this lease. If `certain` is true, no call could have had the same effect.
    LeaseEnd { lease: i64, certain: bool },
    /// The survivor of a loss has raised the revision.
    Raise,
}

/// A call of a service that writes for its callers.
#[derive(Clone, Copy)]
pub(super) enum ServiceCall<'a> {
    Lock(&'a LockCall),
    Election(&'a ElectionCall),
}

impl ServiceCall<'_> {
    fn start(self) -> SimTime {
        match self {
            ServiceCall::Lock(call) => call.start,
            ServiceCall::Election(call) => call.start,
        }
    }

    fn writes(self) -> Vec<KvRequest> {
        match self {
            ServiceCall::Lock(call) => call.writes(),
            ServiceCall::Election(call) => call.writes(),
        }
    }

    fn describe(self) -> String {
        match self {
            ServiceCall::Lock(call) => call.describe(),
            ServiceCall::Election(call) => call.describe(),
        }
    }
}

impl MadeRevision<'_> {
    /// The time by which the revision certainly existed: when its maker was served, or else `SimTime::NEVER`.
    pub(super) fn effective_end(&self) -> SimTime {
        match self.by {
            RevisionMaker::Served(operation) => operation.end,
            RevisionMaker::Unknown(_)
            | RevisionMaker::Service(_)
            | RevisionMaker::LeaseEnd { .. }
            | RevisionMaker::Raise => SimTime::NEVER,
        }
    }

    /// A description for a report.
    pub(super) fn describe(&self) -> String {
        match self.by {
            RevisionMaker::Served(operation) | RevisionMaker::Unknown(operation) => operation.describe(),
            RevisionMaker::Service(call) => call.describe(),
            RevisionMaker::LeaseEnd { lease, .. } => format!("the end of lease {lease}"),
            RevisionMaker::Raise => "the raise after a loss".to_owned(),
        }
    }
}

impl<'a> Replay<'a> {
    /// Replays the history. The error names the first write that is impossible.
    pub(super) fn new(evidence: &'a Evidence) -> Result<Self, String> {
        let operations = &evidence.operations;
        let mut claimed: BTreeMap<i64, &Operation> = BTreeMap::new();
        for operation in operations {
            if let Some(revision) = operation.written_revision()
                && let Some(other) = claimed.insert(revision, operation)
            {
                return Err(format!("two writes at one revision: {} and {}", other.describe(), operation.describe()));
            }
        }
        let last_logged = evidence.committed.keys().next_back().filter(|_| evidence.is_untapped);
        let last_tapped = evidence.taps.keys().next_back().max(last_logged).copied().unwrap_or(0);
        let raises = evidence.raises();
        let last = claimed.keys().chain(raises.values()).copied().fold(last_tapped, i64::max);
        let mut model = Model::with_leases(lease::granted(&evidence.leases));
        let mut claims: Vec<(i64, Option<MadeRevision>)> = Vec::new();
        let mut gaps = UnclaimedRevisions::new(evidence, last);
        while model.revision() < last {
            let revision = model.revision() + 1;
            if let Some(&to) = raises.get(&model.revision()) {
                if let Some((skipped, write)) = claimed.range(revision..=to).next() {
                    return Err(format!("revision {skipped} was skipped, but is claimed by {}", write.describe()));
                }
                model.skip_to(to);
                let (by, start) = (RevisionMaker::Raise, SimTime::default());
                claims.push((to, Some(MadeRevision { by, start, changes: Vec::new(), is_in_order: true })));
                continue;
            }
            let claimed_by = claimed.get(&revision).copied();
            if claimed_by.is_none() && !evidence.is_untapped {
                judges!("replay: unclaimed revisions", evidence.taps.contains_key(&revision));
            }
            let claim = match (claimed_by, evidence.taps.get(&revision)) {
                (Some(write), diff) => {
                    let changes = replay_claimed(&mut model, revision, write)?;
                    if let Some(diff) = diff {
                        check_tap(&model, revision, &changes, diff)?;
                    }
                    Some(MadeRevision {
                        by: RevisionMaker::Served(write),
                        start: write.start,
                        changes,
                        is_in_order: true,
                    })
                }
                (None, Some(diff)) => {
                    gaps.note(&model, revision, diff)?;
                    model.apply_diff(diff).map_err(|error| format!("revision {revision} does not decode: {error}"))?;
                    None
                }
                (None, None) => {
                    let diff = hidden::diff(&model, revision, evidence)?;
                    gaps.note(&model, revision, &diff)?;
                    model.apply_diff(&diff).map_err(|error| format!("revision {revision} does not decode: {error}"))?;
                    None
                }
            };
            claims.push((revision, claim));
        }
        let mut makers = gaps.match_all(evidence)?;
        let mut gaps = gaps.gaps.into_iter();
        let numbers = claims.iter().map(|(revision, _)| *revision).collect();
        let made = claims.into_iter().map(|(revision, claim)| {
            if let Some(made) = claim {
                return made;
            }
            let gap = gaps.next().expect("each revision is claimed or a gap");
            let ChangeOrder { changes, is_known } = order::choose(gap.orders, &evidence.watches, revision);
            let (by, start) = makers.remove(&revision).expect("each gap was matched");
            MadeRevision { by, start, changes, is_in_order: is_known }
        });
        Ok(Self { made: made.collect(), numbers, model })
    }

    /// The revision number `revision`, if there is one.
    pub(super) fn at(&self, revision: i64) -> Option<&MadeRevision<'a>> {
        Some(&self.made[self.numbers.binary_search(&revision).ok()?])
    }

    /// The newest revision.
    pub(super) fn last(&self) -> i64 {
        self.model.revision()
    }

    /// All revisions from `first` on, with their numbers.
    pub(super) fn from(&self, first: i64) -> impl Iterator<Item = (i64, &MadeRevision<'a>)> {
        self.numbers.iter().copied().zip(&self.made).skip(self.numbers.partition_point(|number| *number < first))
    }

    /// The revisions in `range` that exist.
    pub(super) fn among(&self, range: RangeInclusive<i64>) -> impl Iterator<Item = i64> {
        let empty_store = range.contains(&(FIRST_WRITE - 1)).then_some(FIRST_WRITE - 1);
        let made = self.from(*range.start()).map(|(revision, _)| revision);
        empty_store.into_iter().chain(made.take_while(move |revision| revision <= range.end()))
    }
}

/// The response without the parts that depend on the member.
pub(super) fn bare(response: &KvResponse) -> KvResponse {
    let mut response = response.clone();
    if let Some(header) = response.header_mut() {
        (header.cluster_id, header.member_id, header.raft_term) = (0, 0, 0);
    }
    response
}

/// Executes a served write on the model. Fails unless the model gives the same revision and the same response.
fn replay_claimed(model: &mut Model, revision: i64, write: &Operation) -> Result<KeyChanges, String> {
    let (expected, changes) = model.execute_and_tell(&write.request);
    if model.revision() != revision {
        return Err(format!(
            "revision {revision} cannot have been made by {}\n  the model says {expected:?}",
            write.describe()
        ));
    }
    match (&expected, write.response()) {
        (Ok(expected), Some(response)) if *expected != bare(response) => Err(wrong_response(write, expected)),
        _ => Ok(changes),
    }
}

/// The revisions that no served write claims, and their possible makers.
struct UnclaimedRevisions<'a> {
    unknown: Vec<&'a Operation>,
    /// The writes that services may have made for their callers. Each happened at most once.
    service_writes: Vec<(ServiceCall<'a>, KvRequest)>,
    /// Maps a key to the writes in `service_writes` that change it.
    service_writes_of: BTreeMap<Bytes, Vec<usize>>,
    /// How often each lease may have been granted.
    grants: BTreeMap<i64, usize>,
    /// For each revision that a client saw: when one first saw it or a later one. Its maker had begun by then.
    seen: BTreeMap<i64, SimTime>,
    gaps: Vec<UnclaimedRevision>,
}

struct UnclaimedRevision {
    revision: i64,
    /// The possible makers.
    candidates: Vec<MakerCandidate>,
    /// The possible orders of the changes.
    orders: Vec<ChangeOrder>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MakerCandidate {
    /// An index into `unknown`.
    Operation(usize),
    /// An index into `service_writes`.
    Service(usize),
    /// The end of a lease, and which of its grants this was.
    LeaseEnd(i64, usize),
}

impl<'a> UnclaimedRevisions<'a> {
    fn new(evidence: &'a Evidence, last: i64) -> Self {
        let operations = &evidence.operations;
        let mut grants: BTreeMap<i64, usize> = BTreeMap::new();
        lease::grants(&evidence.leases).for_each(|lease| *grants.entry(lease).or_default() += 1);
        let unknown = operations.iter().filter(|operation| operation.outcome == Outcome::Unknown).collect();
        let mut seen = BTreeMap::new();
        for (revision, at) in evidence.sightings().filter(|(revision, _)| *revision <= last) {
            seen.entry(revision).and_modify(|earliest| *earliest = at.min(*earliest)).or_insert(at);
        }
        seen.values_mut().rev().fold(SimTime::NEVER, |later, at| {
            *at = later.min(*at);
            *at
        });
        let locks = evidence.locks.iter().map(ServiceCall::Lock);
        let calls = locks.chain(evidence.elections.iter().map(ServiceCall::Election));
        let service_writes: Vec<(ServiceCall, KvRequest)> =
            calls.flat_map(|call| call.writes().into_iter().map(move |write| (call, write))).collect();
        let mut service_writes_of: BTreeMap<Bytes, Vec<usize>> = BTreeMap::new();
        for (index, (_, write)) in service_writes.iter().enumerate() {
            if let Some(key) = written_key(write) {
                service_writes_of.entry(key.clone()).or_default().push(index);
            }
        }
        Self { unknown, service_writes, service_writes_of, grants, seen, gaps: Vec::new() }
    }

    /// Adds `revision`, which changed `diff`. `model` is in the state before it.
    fn note(&mut self, model: &Model, revision: i64, diff: &RevisionDiff) -> Result<(), String> {
        let seen = self.seen.range(revision..).next().map_or(SimTime::NEVER, |(_, at)| *at);
        let (mut candidates, mut orders) = (Vec::new(), Vec::new());
        let mut add = |order: ChangeOrder| {
            if !orders.contains(&order) {
                orders.push(order);
            }
        };
        for (index, operation) in self.unknown.iter().enumerate().filter(|(_, operation)| operation.start <= seen) {
            let (_, changes) = model.try_at(&operation.request, revision - 1);
            if model.effect(revision - 1, &changes) == *diff {
                candidates.push(MakerCandidate::Operation(index));
                add(ChangeOrder { changes, is_known: true });
            }
        }
        let operations = candidates.len();
        candidates.extend(self.service_writes(model, seen, revision, diff));
        if let Some(lease) = lease_that_ends(model, revision, diff) {
            let times = self.grants.get(&lease).copied().unwrap_or(0);
            candidates.extend((0..times).map(|time| MakerCandidate::LeaseEnd(lease, time)));
        }
        if candidates.len() > operations || operations == 0 {
            let decode = |row: &Bytes| KeyValue::decode(row.clone());
            let change =
                |(key, row): (&Bytes, &Option<Bytes>)| Ok((key.clone(), row.as_ref().map(decode).transpose()?));
            let changes = diff.iter().map(change).collect::<Result<KeyChanges, DecodeError>>();
            let changes = changes.map_err(|error| format!("revision {revision} does not decode: {error}"))?;
            add(ChangeOrder { changes, is_known: false });
        }
        self.gaps.push(UnclaimedRevision { revision, candidates, orders });
        Ok(())
    }

    /// The writes of services that change exactly `diff`.
    fn service_writes(&self, model: &Model, seen: SimTime, revision: i64, diff: &RevisionDiff) -> Vec<MakerCandidate> {
        let fits = |index: &usize| {
            let (call, write) = &self.service_writes[*index];
            if call.start() > seen {
                return false;
            }
            let (_, changes) = model.try_at(write, revision - 1);
            model.effect(revision - 1, &changes) == *diff
        };
        // Services write one key at a time.
        let (Some(key), 1) = (diff.keys().next(), diff.len()) else { return Vec::new() };
        let of_key = self.service_writes_of.get(key).into_iter().flatten();
        of_key.copied().filter(fits).map(MakerCandidate::Service).collect()
    }

    /// Gives each revision a maker of its own, by augmenting paths. Also returns when the first possible maker began.
    fn match_all(&self, evidence: &Evidence) -> Result<BTreeMap<i64, (RevisionMaker<'a>, SimTime)>, String> {
        let mut taken: BTreeMap<MakerCandidate, usize> = BTreeMap::new();
        for (gap, UnclaimedRevision { revision, .. }) in self.gaps.iter().enumerate() {
            if !self.augment(gap, &mut taken, &mut BTreeSet::new()) {
                let diff = evidence.taps.get(revision).map_or_else(|| "something that was not read".to_owned(), show);
                return Err(format!("no requested write made revision {revision}, which changed {diff}"));
            }
        }
        let maker = |(candidate, gap): (MakerCandidate, usize)| {
            let UnclaimedRevision { revision, candidates, .. } = &self.gaps[gap];
            let maker = match candidate {
                MakerCandidate::Operation(index) => RevisionMaker::Unknown(self.unknown[index]),
                MakerCandidate::Service(index) => RevisionMaker::Service(self.service_writes[index].0),
                MakerCandidate::LeaseEnd(lease, _) => {
                    let certain = candidates.iter().all(|other| matches!(other, MakerCandidate::LeaseEnd(..)));
                    RevisionMaker::LeaseEnd { lease, certain }
                }
            };
            let start = candidates.iter().map(|candidate| self.start(*candidate)).min().expect("it has a maker");
            (*revision, (maker, start))
        };
        Ok(taken.into_iter().map(maker).collect())
    }

    /// When the candidate began. The end of a lease needs no request, so it may begin at the start of the run.
    fn start(&self, candidate: MakerCandidate) -> SimTime {
        match candidate {
            MakerCandidate::Operation(index) => self.unknown[index].start,
            MakerCandidate::Service(index) => self.service_writes[index].0.start(),
            MakerCandidate::LeaseEnd(..) => SimTime::default(),
        }
    }

    fn augment(
        &self,
        gap: usize,
        taken: &mut BTreeMap<MakerCandidate, usize>,
        tried: &mut BTreeSet<MakerCandidate>,
    ) -> bool {
        // Many equal writes would otherwise displace each other in long chains.
        let free = self.gaps[gap].candidates.iter().find(|maker| !taken.contains_key(maker)).copied();
        for &maker in free.iter().chain(&self.gaps[gap].candidates) {
            if !tried.insert(maker) {
                continue;
            }
            let free = match taken.get(&maker).copied() {
                None => true,
                Some(other) => self.augment(other, taken, tried),
            };
            if free {
                taken.insert(maker, gap);
                return true;
            }
        }
        false
    }
}

/// The key that a service's write changes.
fn written_key(write: &KvRequest) -> Option<&Bytes> {
    match write {
        KvRequest::Delete(delete) => Some(&delete.key),
        KvRequest::Txn(guarded) => guarded.compare.first().map(|compare| &compare.key),
        _ => None,
    }
}

/// The lease whose end would change exactly `diff`: all its keys are deleted, and nothing else.
fn lease_that_ends(model: &Model, revision: i64, diff: &RevisionDiff) -> Option<i64> {
    let (key, _) = diff.first_key_value()?;
    let lease = model.at(key, revision - 1)?.lease;
    let only_deletes = diff.values().all(Option::is_none);
    let ends = lease != 0 && only_deletes && diff.keys().eq(&model.keys_of_lease(lease, revision - 1));
    ends.then_some(lease)
}

/// Checks that the changes that were read from the store are those that the write makes.
fn check_tap(model: &Model, revision: i64, changes: &KeyChanges, diff: &RevisionDiff) -> Result<(), String> {
    let expected = model.effect(revision - 1, changes);
    if expected == *diff {
        return Ok(());
    }
    Err(format!("revision {revision} changed {} and should have changed {}", show(diff), show(&expected)))
}

/// Describes the changes of a revision for a report.
pub(super) fn show(diff: &RevisionDiff) -> String {
    let rows = diff.iter().map(|(key, row)| match row.as_ref().map(|row| KeyValue::decode(row.clone())) {
        Some(Ok(row)) => format!("{row:?}"),
        Some(Err(error)) => format!("{key:?} to bytes that do not decode ({error})"),
        None => format!("{key:?} deleted"),
    });
    format!("[{}]", rows.collect::<Vec<_>>().join(", "))
}

/// The error text for an operation whose response differs from the model's response `expected`.
pub(super) fn wrong_response(operation: &Operation, expected: &KvResponse) -> String {
    format!("a wrong response: {}\n  the model responds with {expected:?}", operation.describe())
}
