//! How one log entry changes the state. No other code does that, except when a received snapshot replaces the whole
//! state.
//!
//! The effect of an entry depends on the state and on the entry only. It depends on no clock, no random number, and no
//! setting that may differ between members. Three settings are exceptions, as in etcd: the minimum time to live of a
//! lease, the learner limit and the quota. Operators must set the first two equally on all members. The quota may
//! differ, because it changes only the outcome that is reported, not the state.
//!
//! - A refused entry changes nothing but the applied index.
//! - No content of an entry causes a panic. Some entries would crash the members of an etcd cluster; here all members
//!   refuse them.
//! - An entry that changes state which this version does not have is never skipped: it returns
//!   `StoreError::Unsupported`, and the member stops.
//!
//! Refusals are checked in etcd's order: the CORRUPT alarm, the NOSPACE alarm, the rights of the user, then the
//! request. The quota comes last. A write that exceeds it is applied all the same, so that members stay equal, and
//! then gets an error.

pub(crate) mod response;

use quorate_proto::etcdserverpb::{
    AlarmResponse, AlarmType, CompactionResponse, InternalRaftRequest, LeaseGrantResponse, LeaseRevokeResponse,
    RaiseRevisionRequest, Request as V2Request,
};
use quorate_proto::membershippb::DowngradeInfoSetRequest;
use quorate_proto::raftpb::{ConfChange, ConfChangeType, ConfState};
use quorate_runtime::{bug, invariant_in_tests, mark, tunable};
use quorate_types::{Error, LeaseId, Revision};

use crate::apply::response::Response;
use crate::auth::{self, AuthOutcome};
use crate::error::StoreError;
use crate::mvcc::limits::{ReadLimits, SLICE_ROWS};
use crate::mvcc::lookahead::Lookahead;
use crate::mvcc::range::header;
use crate::mvcc::txn::{self, TxnExecution};
use crate::mvcc::write::{EntryWrites, RangeDelete, check_put, skip_to};
use crate::options::StoreOptions;
use crate::state::StoreState;
use crate::state::membership::DowngradeInfo;
use crate::state::quota;
use crate::sync::Arc;
use crate::v2::{self, V2Outcome, V2Progress};

/// The content of one log entry.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Changes only the applied index. This is the first entry of a new leader, or a configuration change that Raft
    /// refused.
    Empty,
    /// A normal entry.
    Request(Box<InternalRaftRequest>),
    /// A request of the v2 API.
    V2(Box<V2Request>),
    /// A membership change that Raft has made.
    ConfChange {
        /// The change. Its context is etcd's JSON of the member.
        change: ConfChange,
        /// Raft's configuration after the change. The next flush stores it.
        conf_state: ConfState,
    },
    /// A membership change that [`Store::check_conf_change`](crate::Store::check_conf_change) refused with this error.
    /// It changes only the applied index, and the error is the response.
    RefusedConfChange(Error),
    /// A raise to this revision without its compaction, for a tool that replays a log to read the whole history.
    SkipTo(Revision),
}

/// Whether an entry is completely applied.
#[derive(Debug, PartialEq)]
pub enum ApplyProgress {
    /// The entry is applied.
    Done(ApplyOutcome),
    /// The entry is long. Let other tasks run, then call [`Store::resume`](crate::Store::resume).
    More,
}

/// The result of an applied entry.
#[derive(Debug, PartialEq)]
pub struct ApplyOutcome {
    /// The response for the client that proposed the entry. Its header contains only the revision.
    pub result: Result<Response, Error>,
    /// The entry was applied although it exceeds the quota. This member must now propose a NOSPACE alarm.
    pub over_quota: bool,
}

/// An entry that writes and may need more than one slice of work. Reads and other tasks run between two slices.
#[expect(clippy::large_enum_variant, reason = "it is always in a box")]
pub(crate) enum SlicedEntry {
    /// A request about keys of the v3 API, or about a lease.
    Keys {
        writes: EntryWrites,
        request: SlicedRequest,
        /// Whether the entry fits the quota. Determined before its first write.
        fits: bool,
    },
    /// A request that removes keys of the v2 API.
    V2(Box<v2::Removal>),
    /// A request of the v2 API that has changed nothing yet, because it needs nodes that are not in memory.
    V2Waiting(Box<V2Request>),
    /// A request that has changed nothing yet, because it needs rows that are not in memory, or compares many keys.
    Waiting {
        request: Box<InternalRaftRequest>,
        fits: bool,
        /// Set once a worker has read it.
        ahead: Option<Lookahead>,
    },
}

pub(crate) enum SlicedRequest {
    Delete(RangeDelete),
    Txn(TxnExecution),
    Revoke(LeaseId),
}

impl SlicedRequest {
    /// True if readers could see the entry half applied: because it may need several slices, or because a read may fail
    /// after its first write.
    fn may_stop_halfway(&self) -> bool {
        match self {
            Self::Delete(delete) => delete.may_stop_halfway(),
            Self::Txn(execution) => execution.may_stop_halfway(),
            Self::Revoke(_) => true,
        }
    }
}

/// The result of a slice of an entry.
pub(crate) enum SliceOutcome {
    Done(ApplyOutcome),
    Unfinished(Box<SlicedEntry>),
}

impl SliceOutcome {
    fn done(result: Result<Response, Error>) -> Self {
        Self::Done(ApplyOutcome { result, over_quota: false })
    }
}

/// Applies an entry, or its first slice. The caller updates the applied index.
///
/// If the entry may stop halfway, `show` is called with the state before the first change, so that readers keep a
/// complete view.
pub(crate) fn start(
    state: &mut StoreState,
    options: &StoreOptions,
    command: Command,
    show: &dyn Fn(&StoreState),
) -> Result<SliceOutcome, StoreError> {
    match command {
        Command::Empty => Ok(SliceOutcome::done(Ok(Response::Empty))),
        Command::SkipTo(revision) => {
            skip_to(state, revision.0);
            Ok(SliceOutcome::done(Ok(Response::Empty)))
        }
        Command::RefusedConfChange(error) => Ok(SliceOutcome::done(Err(error))),
        Command::ConfChange { change, conf_state } => {
            state.conf_state = Arc::new(conf_state);
            let membership = Arc::make_mut(&mut state.membership);
            let result = membership.apply(&change, options.max_learners);
            if result.is_ok() {
                let is_removal = change.r#type() == ConfChangeType::ConfChangeRemoveNode;
                state.v2.membership_changed(if is_removal { 2 } else { 1 });
            }
            Ok(SliceOutcome::done(result.map(|()| Response::Members(membership.members().to_vec()))))
        }
        Command::V2(request) => start_v2(state, options, request, show),
        Command::Request(request) => {
            if let Some(error) = state.alarms.refusal(&request) {
                return Ok(SliceOutcome::done(Err(error)));
            }
            if let Err(error) = auth::check_entry(&state.auth, &request, &state.leases) {
                mark!("entry_refused_for_lack_of_rights");
                return Ok(SliceOutcome::done(Err(error)));
            }
            let fits = entry_fits(state, options, quota::cost_bytes(&request));
            if !fits && bug!("entry-refused-by-own-size") {
                return Ok(SliceOutcome::Done(ApplyOutcome { result: Err(Error::NoSpace), over_quota: true }));
            }
            let mut ahead = Lookahead::default();
            if Lookahead::is_needed(&request) {
                match state.snapshot().within(ReadLimits::at_once(usize::MAX), |keys| Lookahead::of(keys, &request))? {
                    Some(found) => ahead = found,
                    None => {
                        mark!("entry_waits_for_a_read");
                        return Ok(SliceOutcome::Unfinished(Box::new(SlicedEntry::Waiting {
                            request,
                            fits,
                            ahead: None,
                        })));
                    }
                }
            }
            start_request(state, options, *request, ahead, fits, show)
        }
    }
}

/// Applies the next slice of an entry. `show` is as for [`start`].
pub(crate) fn resume(
    state: &mut StoreState,
    options: &StoreOptions,
    mut entry: Box<SlicedEntry>,
    show: &dyn Fn(&StoreState),
) -> Result<SliceOutcome, StoreError> {
    let outcome = match *entry {
        SlicedEntry::Keys { ref mut writes, ref mut request, fits } => step(state, writes, request, fits)?,
        SlicedEntry::V2(ref mut removal) => state.v2.resume(removal)?.map(v2_outcome),
        SlicedEntry::V2Waiting(request) => return start_v2(state, options, request, show),
        SlicedEntry::Waiting { request, fits, ahead } => {
            let ahead = ahead.map_or_else(|| Lookahead::of(&state.snapshot(), &request), Ok)?;
            return start_request(state, options, *request, ahead, fits, show);
        }
    };
    Ok(outcome.map_or(SliceOutcome::Unfinished(entry), SliceOutcome::Done))
}

/// Applies one slice of a request. Returns the outcome once the request is complete.
fn step(
    state: &mut StoreState,
    writes: &mut EntryWrites,
    request: &mut SlicedRequest,
    fits: bool,
) -> Result<Option<ApplyOutcome>, StoreError> {
    let mut budget_rows = tunable!("apply-slice-rows", SLICE_ROWS, 1..=50);
    let response = match request {
        SlicedRequest::Delete(delete) => delete.step(state, writes, &mut budget_rows).map(Response::DeleteRange),
        SlicedRequest::Txn(execution) => execution.step(state, writes, &mut budget_rows)?.map(Response::Txn),
        SlicedRequest::Revoke(id) => writes.delete_attached(state, *id, &mut budget_rows).then(|| {
            state.leases.revoke(*id);
            Response::LeaseRevoke(LeaseRevokeResponse { header: header(writes.revision()) })
        }),
    };
    Ok(response.map(|response| {
        writes.finish(state);
        let mut outcome = ApplyOutcome { result: Ok(response), over_quota: false };
        report_quota(&mut outcome, fits);
        outcome
    }))
}

fn v2_outcome(response: V2Outcome) -> ApplyOutcome {
    ApplyOutcome { result: Ok(Response::V2(response)), over_quota: false }
}

/// The error for a request of the v2 API that an alarm forbids. Such a request does not reach the v2 store.
pub(crate) fn v2_refusal_by_alarm(state: &StoreState, request: &V2Request) -> Option<Error> {
    let refusing = [(AlarmType::Corrupt, Error::Corrupt), (AlarmType::Nospace, Error::NoSpace)];
    let refusing = refusing.into_iter().find(|(alarm, _)| v2::cost_bytes(request) > 0 && state.alarms.stands(*alarm));
    refusing.map(|(_, error)| error)
}

/// Applies a request of the v2 API, or its first slice. Its keys are in the same database as all others, so alarms and
/// the quota concern them as well.
fn start_v2(
    state: &mut StoreState,
    options: &StoreOptions,
    request: Box<V2Request>,
    show: &dyn Fn(&StoreState),
) -> Result<SliceOutcome, StoreError> {
    if let Some(error) = v2_refusal_by_alarm(state, &request) {
        return Ok(SliceOutcome::done(Err(error)));
    }
    let fits = entry_fits(state, options, v2::cost_bytes(&request));
    if v2::may_stop_halfway(&request) {
        show(state);
    }
    let StoreState { v2, membership, .. } = state;
    Ok(match v2.start(membership, &request)? {
        V2Progress::Done(response) => {
            let has_written = matches!(response, V2Outcome::Event(_));
            let mut outcome = v2_outcome(response);
            report_quota(&mut outcome, fits || !has_written);
            SliceOutcome::Done(outcome)
        }
        V2Progress::More(removal) => SliceOutcome::Unfinished(Box::new(SlicedEntry::V2(removal))),
        V2Progress::NotBegun => SliceOutcome::Unfinished(Box::new(SlicedEntry::V2Waiting(request))),
    })
}

fn entry_fits(state: &StoreState, options: &StoreOptions, cost_bytes: u64) -> bool {
    quota::fits(options.quota_bytes, state.db_size_in_use_bytes().saturating_sub(options.quota_slack_bytes), cost_bytes)
}

/// Turns a success into `NoSpace` if the request exceeded the quota.
fn report_quota(outcome: &mut ApplyOutcome, fits: bool) {
    if outcome.result.is_ok() && !fits {
        *outcome = ApplyOutcome { result: Err(Error::NoSpace), over_quota: true };
    }
}

fn start_request(
    state: &mut StoreState,
    options: &StoreOptions,
    mut request: InternalRaftRequest,
    ahead: Lookahead,
    fits: bool,
    show: &dyn Fn(&StoreState),
) -> Result<SliceOutcome, StoreError> {
    let (path, kept) = ahead.into_parts();
    let mut writes = EntryWrites::begin(state, kept);
    let result = if let Some(put) = &request.put {
        match check_put(state, put) {
            Ok(()) => {
                let response = writes.put(state, put)?;
                writes.finish(state);
                Ok(Response::Put(response))
            }
            Err(error) => Err(error),
        }
    } else if let Some(txn) = request.txn {
        match txn::check(state, &txn, &path) {
            Ok(()) => return start_sliced(state, writes, SlicedRequest::Txn(TxnExecution::new(txn, path)), fits, show),
            Err(error) => Err(error),
        }
    } else if let Some(delete) = request.delete_range {
        return start_sliced(state, writes, SlicedRequest::Delete(RangeDelete::new(delete)), fits, show);
    } else if let Some(compaction) = request.compaction {
        compact(state, Revision(compaction.revision)).map(Response::Compaction)
    } else if let Some(RaiseRevisionRequest { to, by }) = request.raise_revision {
        let raise = |from: i64| if to > from { to } else { from.saturating_add(by.max(1)) };
        state.v2.raise_index(raise);
        let raised = raise(state.revision);
        skip_to(state, raised);
        compact(state, Revision(if bug!("history-before-a-bump-stays") { 0 } else { raised })).map(|_| Response::Empty)
    } else if let Some(grant) = request.lease_grant {
        let ttl = state.leases.grant(LeaseId(grant.id), grant.ttl, options.lease_ttl_min_secs);
        ttl.map(|ttl| {
            let header = header(state.revision);
            Response::LeaseGrant(LeaseGrantResponse { header, id: grant.id, ttl, error: String::new() })
        })
    } else if let Some(revoke) = request.lease_revoke {
        if state.leases.exists(LeaseId(revoke.id)) {
            return start_sliced(state, writes, SlicedRequest::Revoke(LeaseId(revoke.id)), fits, show);
        }
        Err(Error::LeaseNotFound)
    } else if let Some(checkpoint) = request.lease_checkpoint {
        for checkpoint in checkpoint.checkpoints {
            state.leases.checkpoint(LeaseId(checkpoint.id), checkpoint.remaining_ttl);
        }
        Ok(Response::Empty)
    } else if let Some(alarm) = request.alarm {
        let alarms = state.alarms.apply(&alarm);
        Ok(Response::Alarm(AlarmResponse { header: header(state.revision), alarms }))
    } else if let Some(attributes) = request.cluster_member_attr_set {
        state.v2.membership_changed(1);
        Arc::make_mut(&mut state.membership).set_attributes(&attributes).map(|()| Response::Empty)
    } else if let Some(version) = request.cluster_version_set {
        state.v2.membership_changed(1);
        Arc::make_mut(&mut state.membership).set_cluster_version(&version.ver).map(|()| Response::Empty)
    } else if let Some(DowngradeInfoSetRequest { enabled, ver }) = request.downgrade_info_set {
        let downgrade = DowngradeInfo { target_version: ver, enabled };
        Arc::make_mut(&mut state.membership).set_downgrade(downgrade).map(|()| Response::Empty)
    } else if request.range.is_some() || request.downgrade_version_test.is_some() {
        // Reads used to go through the log; now the member that receives a read serves it. A `downgrade_version_test`
        // changes nothing.
        Ok(Response::Empty)
    } else if let Some(changed) = auth::apply(&mut state.auth, &mut request, state.applied_index.next()) {
        state.is_auth_dirty |= matches!(changed, Ok(AuthOutcome::Done));
        changed.map(|response| Response::Auth { revision: Revision(state.revision), response })
    } else {
        // Parsing has dropped the field of the request, because this version does not know it.
        let what = format!("entry {} of the log is a request of an unknown kind", state.applied_index.next());
        return Err(StoreError::Unsupported { what });
    };
    invariant_in_tests!(result.is_ok() || writes.revision() == state.revision, "a refused entry makes no revision");
    let mut outcome = ApplyOutcome { result, over_quota: false };
    report_quota(&mut outcome, fits);
    Ok(SliceOutcome::Done(outcome))
}

fn start_sliced(
    state: &mut StoreState,
    mut writes: EntryWrites,
    mut request: SlicedRequest,
    fits: bool,
    show: &dyn Fn(&StoreState),
) -> Result<SliceOutcome, StoreError> {
    let may_stop_halfway = request.may_stop_halfway();
    if may_stop_halfway {
        show(state);
    }
    Ok(match step(state, &mut writes, &mut request, fits)? {
        Some(outcome) => SliceOutcome::Done(outcome),
        None => {
            invariant_in_tests!(
                may_stop_halfway || writes.revision() == state.revision,
                "readers never see half of an entry"
            );
            mark!("entry_applied_in_slices");
            SliceOutcome::Unfinished(Box::new(SlicedEntry::Keys { writes, request, fits }))
        }
    })
}

/// Sets the compacted revision, below which all reads are refused. Jobs delete the rows later.
fn compact(state: &mut StoreState, at: Revision) -> Result<CompactionResponse, Error> {
    if at.0 <= state.compacted {
        return Err(Error::Compacted);
    }
    if at.0 > state.revision {
        return Err(Error::FutureRev);
    }
    Arc::make_mut(&mut state.compaction_hashes).compacted(state.compacted, at.0, state.row_bytes);
    state.compacted = at.0;
    Ok(CompactionResponse { header: header(state.revision) })
}
