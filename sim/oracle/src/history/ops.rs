//! The puts, deletions and reads of a KV request, including those inside transactions.
//!
//! Checkers also judge requests with an unknown outcome, so both branches of a transaction count.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as TxnOp;

use super::KvRequest;

/// One put, deletion or read of a KV request.
#[derive(Clone, Copy, Debug)]
pub enum KvOp<'a> {
    /// A put of one key.
    Put(&'a pb::PutRequest),
    /// A deletion of a range.
    Delete(&'a pb::DeleteRangeRequest),
    /// A read of a range.
    Range(&'a pb::RangeRequest),
}

impl KvRequest {
    /// True if the member may respond from its local state, however stale that is.
    pub fn is_serializable(&self) -> bool {
        match self {
            KvRequest::Range(range) => range.serializable,
            KvRequest::Txn(txn) => txn
                .success
                .iter()
                .chain(&txn.failure)
                .all(|op| matches!(&op.request, Some(TxnOp::RequestRange(range)) if range.serializable)),
            KvRequest::Put(_) | KvRequest::Delete(_) | KvRequest::Compact(_) => false,
        }
    }

    /// All operations that the request may perform, in no particular order. For a transaction these are the operations
    /// of both branches and of all inner transactions. A compaction has none.
    pub fn ops(&self) -> impl Iterator<Item = KvOp<'_>> {
        let (mut single, mut branches) = match self {
            KvRequest::Put(put) => (Some(KvOp::Put(put)), Vec::new()),
            KvRequest::Delete(delete) => (Some(KvOp::Delete(delete)), Vec::new()),
            KvRequest::Range(range) => (Some(KvOp::Range(range)), Vec::new()),
            KvRequest::Txn(txn) => (None, vec![txn.success.iter(), txn.failure.iter()]),
            KvRequest::Compact(_) => (None, Vec::new()),
        };
        std::iter::from_fn(move || {
            if single.is_some() {
                return single.take();
            }
            loop {
                let Some(op) = branches.last_mut()?.next() else {
                    branches.pop();
                    continue;
                };
                match &op.request {
                    Some(TxnOp::RequestPut(put)) => return Some(KvOp::Put(put)),
                    Some(TxnOp::RequestDeleteRange(delete)) => return Some(KvOp::Delete(delete)),
                    Some(TxnOp::RequestRange(range)) => return Some(KvOp::Range(range)),
                    Some(TxnOp::RequestTxn(inner)) => branches.extend([inner.success.iter(), inner.failure.iter()]),
                    None => {}
                }
            }
        })
    }
}

/// True if the range from `key` to `range_end` contains the key `name`. As in etcd, an empty end means the single key
/// `key`, and an end of one zero byte means everything from `key` on.
pub fn contains(key: &[u8], range_end: &[u8], name: &[u8]) -> bool {
    match range_end {
        [] => name == key,
        [0] => name >= key,
        end => name >= key && name < end,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_may_do_what_either_branch_and_inner_transactions_do() {
        let op = |request| pb::RequestOp { request: Some(request) };
        let put = |key: &'static str| op(TxnOp::RequestPut(pb::PutRequest { key: key.into(), ..Default::default() }));
        let range = op(TxnOp::RequestRange(pb::RangeRequest { key: "c".into(), ..Default::default() }));
        let inner = pb::TxnRequest { success: vec![put("b")], failure: vec![range], ..Default::default() };
        let delete = op(TxnOp::RequestDeleteRange(pb::DeleteRangeRequest { key: "d".into(), ..Default::default() }));
        let success = vec![put("a"), op(TxnOp::RequestTxn(inner))];
        let request = KvRequest::Txn(pb::TxnRequest { success, failure: vec![delete], ..Default::default() });
        let key = |op: KvOp| match op {
            KvOp::Put(put) => ("put", put.key.clone()),
            KvOp::Delete(delete) => ("delete", delete.key.clone()),
            KvOp::Range(range) => ("range", range.key.clone()),
        };
        let mut ops: Vec<_> = request.ops().map(key).collect();
        ops.sort();
        let expected = [("delete", "d"), ("put", "a"), ("put", "b"), ("range", "c")];
        assert_eq!(ops, expected.map(|(kind, key)| (kind, key.into())));
        assert_eq!(KvRequest::Compact(pb::CompactionRequest::default()).ops().count(), 0);
    }
}
