//! Transactions. A transaction evaluates comparisons, and then runs one of two lists of operations. An operation can be
//! a nested transaction.
//!
//! 1. **Compare.** All comparisons see the state before the entry, including those of nested transactions. Their
//!    results give the path: which branch is taken at each level.
//! 2. **Check.** The operations on the path are checked against the same state: the revision of a range, and the lease
//!    and flags of a put. If one check fails, the transaction is refused and changes nothing.
//! 3. **Execute.** The operations run in order, and each sees the writes of those before it. All writes share one
//!    revision. No operation is refused in this step. It can stop after any number of rows and continue later
//!    ([`TxnExecution`]).

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::vec;

use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use quorate_runtime::invariant_in_tests;
use quorate_types::Error;

use super::KeySnapshot;
use super::index::{KeyRange, KeyState};
use super::range::{check_revision, header, range, stored};
use super::write::{EntryWrites, RangeDelete, check_put, needs_previous};
use crate::error::{ReadError, StoreError};
use crate::state::StoreState;

/// True if a transaction contains only ranges. Then it needs no log entry.
///
/// A transaction with a nested one is never read-only, as in etcd.
pub fn is_read_only(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// The branches that are taken: first that of the transaction itself, then that of each nested transaction on the path,
/// in order.
pub(crate) struct BranchPath(vec::IntoIter<bool>);

impl BranchPath {
    pub(crate) fn new(taken: Vec<bool>) -> Self {
        Self(taken.into_iter())
    }

    fn next(&mut self) -> bool {
        self.0.next().expect("the path has a branch for each transaction on it")
    }

    /// A copy of the path that begins at the start.
    fn again(&self) -> Self {
        Self(self.0.as_slice().to_vec().into_iter())
    }
}

/// Evaluates the comparisons of a transaction.
pub(super) fn all_hold(snapshot: &KeySnapshot<'_>, compares: &[Compare]) -> Result<bool, StoreError> {
    for compare in compares {
        if !holds(snapshot, compare)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Evaluates a comparison. It must hold for every key of its range. If the range is empty, it must hold for a missing
/// key.
fn holds(snapshot: &KeySnapshot<'_>, compare: &Compare) -> Result<bool, StoreError> {
    let keys = KeyRange::from_request(&compare.key, &compare.range_end);
    let mut found = false;
    let mut all = true;
    let mut failed = None;
    let mut visit = |current: &KeyState| {
        found = true;
        match key_holds(snapshot, compare, current) {
            Ok(holds) => all = holds,
            Err(error) => failed = Some(error),
        }
        if all && failed.is_none() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    match keys.as_single() {
        Some(key) => {
            if let Some(current) = snapshot.index.get(key) {
                let _ = visit(&current);
            }
        }
        None => snapshot.index.scan(&keys, |_, current| visit(current)),
    }
    match failed {
        Some(error) => Err(error),
        None if found => Ok(all),
        None => Ok(missing_holds(compare)),
    }
}

fn key_holds(snapshot: &KeySnapshot<'_>, compare: &Compare, current: &KeyState) -> Result<bool, StoreError> {
    if !snapshot.take_keys(1) {
        return Ok(false);
    }
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => {
            let Some(kv) = snapshot.row(current.row)? else { return Ok(false) };
            stored(&kv).value.cmp(wanted_value(compare))
        }
        Ok(CompareTarget::Version) => current.version.cmp(&wanted_number(compare)),
        Ok(CompareTarget::Create) => current.create.cmp(&wanted_number(compare)),
        Ok(CompareTarget::Mod) => current.row.main.cmp(&wanted_number(compare)),
        Ok(CompareTarget::Lease) => current.lease.0.cmp(&wanted_number(compare)),
        Err(_) => Ordering::Equal,
    };
    Ok(result_holds(compare, ordering))
}

/// A missing key has 0 for every number. It has no value, and a comparison of its value never holds.
fn missing_holds(compare: &Compare) -> bool {
    match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => false,
        Ok(_) => result_holds(compare, 0.cmp(&wanted_number(compare))),
        Err(_) => result_holds(compare, Ordering::Equal),
    }
}

fn result_holds(compare: &Compare, ordering: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}

/// The number to compare with. It counts as 0 if the request sets it for another target.
fn wanted_number(compare: &Compare) -> i64 {
    match (CompareTarget::try_from(compare.target), &compare.target_union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(number)))
        | (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(number)))
        | (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(number)))
        | (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    }
}

fn wanted_value(compare: &Compare) -> &[u8] {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => value,
        _ => &[],
    }
}

/// Checks the operations on the path of a transaction that writes.
pub(crate) fn check(state: &StoreState, request: &TxnRequest, path: &BranchPath) -> Result<(), Error> {
    check_along(state, request, &mut path.again())
}

fn check_along(state: &StoreState, request: &TxnRequest, path: &mut BranchPath) -> Result<(), Error> {
    for op in if path.next() { &request.success } else { &request.failure } {
        match &op.request {
            Some(Request::RequestRange(range)) => check_revision(&state.snapshot(), range)?,
            Some(Request::RequestPut(put)) => check_put(state, put)?,
            Some(Request::RequestTxn(nested)) => check_along(state, nested, path)?,
            Some(Request::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// Serves a read-only transaction.
pub(crate) fn read(snapshot: &KeySnapshot<'_>, request: &TxnRequest) -> Result<TxnResponse, ReadError> {
    read_with(snapshot, request, |_, request| range(snapshot, request))
}

/// Serves a read-only transaction. `range` responds to each of its ranges, and gets its number.
pub(crate) fn read_with(
    snapshot: &KeySnapshot<'_>,
    request: &TxnRequest,
    mut range: impl FnMut(u32, &RangeRequest) -> Result<RangeResponse, ReadError>,
) -> Result<TxnResponse, ReadError> {
    assert!(is_read_only(request), "a transaction that writes needs a log entry");
    let succeeded = all_hold(snapshot, &request.compare)?;
    let ranges = ranges_of(if succeeded { &request.success } else { &request.failure });
    for request in ranges.clone() {
        check_revision(snapshot, request)?;
    }
    let responses = ranges
        .zip(0..)
        .map(|(request, number)| Ok(ResponseOp { response: Some(Response::ResponseRange(range(number, request)?)) }))
        .collect::<Result<_, ReadError>>()?;
    Ok(TxnResponse { header: header(snapshot.revision), succeeded, responses })
}

/// The ranges among `ops`.
pub(crate) fn ranges_of(ops: &[RequestOp]) -> impl Iterator<Item = &RangeRequest> + Clone {
    ops.iter().filter_map(|op| match &op.request {
        Some(Request::RequestRange(range)) => Some(range),
        _ => None,
    })
}

/// A transaction or a nested transaction that is being executed, with its remaining operations and its response so far.
struct TxnLevel {
    ops: vec::IntoIter<RequestOp>,
    response: TxnResponse,
}

/// The execution of a transaction whose comparisons and checks are done. It can be interrupted.
pub(crate) struct TxnExecution {
    path: BranchPath,
    /// The transaction and its nested ones that are being executed, the innermost last.
    levels: Vec<TxnLevel>,
    /// The delete that was interrupted.
    delete: Option<RangeDelete>,
}

impl TxnExecution {
    /// Prepares the execution along `path`. The transaction must have passed `check`.
    pub(crate) fn new(request: TxnRequest, path: BranchPath) -> Self {
        let mut execution = Self { path, levels: Vec::with_capacity(1), delete: None };
        execution.enter(request);
        execution
    }

    /// True if readers could see the transaction half executed. Call it before the first step.
    ///
    /// False if the transaction has only puts that read nothing, because they are done in one step that cannot fail.
    /// Also false if it has only ranges, because they write nothing.
    pub(crate) fn may_stop_halfway(&self) -> bool {
        let ops = self.levels.iter().flat_map(|level| level.ops.as_slice()).filter_map(|op| op.request.as_ref());
        let (mut reads, mut writes) = (false, false);
        for op in ops {
            let (op_reads, op_writes) = match op {
                Request::RequestRange(_) => (true, false),
                Request::RequestPut(put) => (needs_previous(put), true),
                Request::RequestDeleteRange(_) | Request::RequestTxn(_) => (true, true),
            };
            reads |= op_reads;
            writes |= op_writes;
        }
        reads && writes
    }

    fn enter(&mut self, request: TxnRequest) {
        let succeeded = self.path.next();
        let ops = if succeeded { request.success } else { request.failure };
        let responses = Vec::with_capacity(ops.len());
        // The header of a nested response stays empty. That of the outermost response gets its revision at the end.
        let header = Some(ResponseHeader::default());
        self.levels.push(TxnLevel { ops: ops.into_iter(), response: TxnResponse { header, succeeded, responses } });
    }

    /// Executes operations until deletes and ranges have used up `budget_rows`. Returns the response once all
    /// operations are done.
    pub(crate) fn step(
        &mut self,
        state: &mut StoreState,
        writes: &mut EntryWrites,
        budget_rows: &mut usize,
    ) -> Result<Option<TxnResponse>, StoreError> {
        loop {
            let mut is_spent = false;
            let response = if let Some(delete) = &mut self.delete {
                match delete.step(state, writes, budget_rows) {
                    Some(response) => {
                        self.delete = None;
                        Some(Response::ResponseDeleteRange(response))
                    }
                    None => return Ok(None),
                }
            } else {
                let level = self.levels.last_mut().expect("a transaction remains until it has its response");
                match level.ops.next().map(|op| op.request) {
                    Some(Some(Request::RequestRange(request))) => {
                        let (response, looked_at) = writes.range(state, request)?;
                        *budget_rows = budget_rows.saturating_sub(looked_at);
                        is_spent = *budget_rows == 0;
                        Some(Response::ResponseRange(response))
                    }
                    Some(Some(Request::RequestPut(request))) => {
                        *budget_rows = budget_rows.saturating_sub(1);
                        Some(Response::ResponsePut(writes.put(state, &request)?))
                    }
                    Some(Some(Request::RequestDeleteRange(request))) => {
                        self.delete = Some(RangeDelete::new(request));
                        continue;
                    }
                    Some(Some(Request::RequestTxn(request))) => {
                        self.enter(request);
                        continue;
                    }
                    Some(None) => None,
                    None => {
                        let mut done = self.levels.pop().map(|level| level.response).unwrap_or_default();
                        if self.levels.is_empty() {
                            invariant_in_tests!(
                                self.path.0.as_slice().is_empty(),
                                "a transaction takes each branch of its path"
                            );
                            done.header = header(writes.revision());
                            return Ok(Some(done));
                        }
                        Some(Response::ResponseTxn(done))
                    }
                }
            };
            let level = self.levels.last_mut().expect("a finished operation belongs to a transaction");
            level.response.responses.push(ResponseOp { response });
            if is_spent {
                return Ok(None);
            }
        }
    }
}
