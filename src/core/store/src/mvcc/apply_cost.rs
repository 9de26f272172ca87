//! Tells, before a write is proposed, what it would cost to apply now. Reads no file.

use quorate_proto::etcdserverpb::compare::CompareTarget;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{InternalRaftRequest, TxnRequest};

use super::KeySnapshot;
use super::index::KeyRange;
use super::limits::ReadLimits;
use super::lookahead::Lookahead;

/// The apply loop always makes so many comparisons itself.
const PLAIN_COMPARISONS_MAX: usize = 16;

/// The work of an entry that does not grow with its bytes. Both branches of a transaction count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ApplyCost {
    /// The keys that it compares or keeps, if they are many or need the disk. All later entries wait for these.
    pub awaited_keys: usize,
    /// The keys that its operations put or delete.
    pub written_keys: usize,
}

impl ApplyCost {
    /// The cost of a request that names only a few single keys, and needs none of their values, as those of Kubernetes do.
    /// It takes no view to tell, and a view would make the next write copy nodes of the index.
    pub fn if_plain(request: &InternalRaftRequest) -> Option<Self> {
        let cost = Self::counted(None, request).filter(|cost| cost.awaited_keys <= PLAIN_COMPARISONS_MAX)?;
        Some(Self { awaited_keys: 0, ..cost })
    }

    pub(crate) fn of(keys: KeySnapshot<'_>, request: &InternalRaftRequest) -> Self {
        let mut cost = Self::counted(Some(&keys), request).expect("the keys tell everything");
        let is_at_hand = || keys.within(ReadLimits::for_client(usize::MAX), |keys| Lookahead::of(keys, request));
        if cost.awaited_keys > 0 && matches!(is_at_hand(), Ok(Some(_))) {
            cost.awaited_keys = 0;
        }
        cost
    }

    /// Counts all compared and kept keys as awaited. `None` if that takes `keys`, or if a value is needed and there are none.
    fn counted(keys: Option<&KeySnapshot<'_>>, request: &InternalRaftRequest) -> Option<Self> {
        let mut cost = Self::default();
        if request.put.as_ref().is_some_and(|put| put.ignore_value) {
            cost.awaited_keys = keys.map(|_| 1)?;
        }
        request.txn.iter().try_for_each(|txn| cost.add_txn(keys, txn))?;
        if let Some(it) = &request.delete_range {
            cost.written_keys += count(keys, &it.key, &it.range_end)?;
        }
        Some(cost)
    }

    fn add_txn(&mut self, keys: Option<&KeySnapshot<'_>>, txn: &TxnRequest) -> Option<()> {
        for it in &txn.compare {
            let is_known = keys.is_some() || it.target() != CompareTarget::Value;
            self.awaited_keys += count(keys, &it.key, &it.range_end).filter(|_| is_known)?;
        }
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestPut(put)) => {
                    self.written_keys += 1;
                    self.awaited_keys += if put.ignore_value { keys.map(|_| 1)? } else { 0 };
                }
                Some(Request::RequestDeleteRange(it)) => self.written_keys += count(keys, &it.key, &it.range_end)?,
                Some(Request::RequestTxn(nested)) => self.add_txn(keys, nested)?,
                // The caller reads a range, after the entry is applied.
                Some(Request::RequestRange(_)) | None => {}
            }
        }
        Some(())
    }
}

/// A single key counts without a look into the index.
fn count(keys: Option<&KeySnapshot<'_>>, key: &[u8], range_end: &[u8]) -> Option<usize> {
    Some(if range_end.is_empty() { 1 } else { keys?.index.count(&KeyRange::from_request(key, range_end)) as usize })
}
