//! The space quota: how much a request may add to the store, and whether that fits. `apply` checks it for each entry,
//! and a member checks it through `StoreReader::check_quota` before a proposal.
//!
//! The costs are etcd's estimates. Each member checks the quota for itself. A request that exceeds it is refused before
//! it is proposed. If an entry exceeds it, the write is made all the same, so that members stay equal. Then the member
//! proposes a NOSPACE alarm, and all members refuse further writes.

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestOp, TxnRequest};
use quorate_runtime::bug;

/// The size of a store without rows, as etcd reports it for an empty database file.
pub(crate) const EMPTY_FILE_BYTES: u64 = 16 * 1024;

const PUT_OVERHEAD_BYTES: u64 = 256;
const LEASE_BYTES: u64 = 64;

/// The number of bytes that a request may add; 0 if it cannot make the store larger.
pub fn cost_bytes(request: &InternalRaftRequest) -> u64 {
    if let Some(put) = &request.put {
        put_cost_bytes(put)
    } else if let Some(txn) = &request.txn {
        txn_cost_bytes(txn)
    } else if request.lease_grant.is_some() {
        LEASE_BYTES
    } else {
        0
    }
}

fn put_cost_bytes(put: &PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + put.key.len() as u64 + put.value.len() as u64
}

/// The cost of the more expensive branch.
pub(crate) fn txn_cost_bytes(txn: &TxnRequest) -> u64 {
    let branch = |ops: &[RequestOp]| -> u64 {
        ops.iter()
            .map(|op| match &op.request {
                Some(Request::RequestPut(put)) => put_cost_bytes(put),
                Some(Request::RequestTxn(_)) if bug!("nested-puts-cost-nothing") => 0,
                Some(Request::RequestTxn(txn)) => txn_cost_bytes(txn),
                Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
            })
            .sum()
    };
    branch(&txn.success).max(branch(&txn.failure))
}

/// True if `cost_bytes` can be added to a store of `size_bytes`. Always true without a quota.
pub(crate) fn fits(quota_bytes: Option<u64>, size_bytes: u64, cost_bytes: u64) -> bool {
    cost_bytes == 0 || quota_bytes.is_none_or(|quota_bytes| size_bytes.saturating_add(cost_bytes) < quota_bytes)
}
