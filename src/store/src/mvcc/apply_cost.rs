//! Tells, before a write is proposed, what it would cost to apply now. Reads no file.

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{InternalRaftRequest, TxnRequest};

use super::KeySnapshot;
use super::index::KeyRange;
use super::limits::ReadLimits;
use super::lookahead::Lookahead;

/// The work of an entry that does not grow with its bytes. Both branches of a transaction count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ApplyCost {
    /// The keys that it compares or keeps, if they are many or need the disk. All later entries wait for these.
    pub awaited_keys: usize,
    /// The keys that its operations put or delete.
    pub written_keys: usize,
}

impl ApplyCost {
    pub(crate) fn of(keys: KeySnapshot<'_>, request: &InternalRaftRequest) -> Self {
        let mut cost = Self { awaited_keys: request.put.iter().len(), written_keys: 0 };
        request.txn.iter().for_each(|txn| cost.add_txn(&keys, txn));
        request.delete_range.iter().for_each(|it| cost.written_keys += count(&keys, &it.key, &it.range_end));
        let is_at_hand = || keys.within(ReadLimits::for_client(usize::MAX), |keys| Lookahead::of(keys, request));
        if cost.awaited_keys > 0 && matches!(is_at_hand(), Ok(Some(_))) {
            cost.awaited_keys = 0;
        }
        cost
    }

    fn add_txn(&mut self, keys: &KeySnapshot<'_>, txn: &TxnRequest) {
        self.awaited_keys += txn.compare.iter().map(|it| count(keys, &it.key, &it.range_end)).sum::<usize>();
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestPut(put)) => {
                    self.written_keys += 1;
                    self.awaited_keys += usize::from(put.ignore_value);
                }
                Some(Request::RequestDeleteRange(it)) => self.written_keys += count(keys, &it.key, &it.range_end),
                Some(Request::RequestTxn(nested)) => self.add_txn(keys, nested),
                // The caller reads a range, after the entry is applied.
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }
}

/// A single key counts without a look into the index.
fn count(keys: &KeySnapshot<'_>, key: &[u8], range_end: &[u8]) -> usize {
    if range_end.is_empty() { 1 } else { keys.index.count(&KeyRange::from_request(key, range_end)) as usize }
}
