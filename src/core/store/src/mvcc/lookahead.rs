//! Reads what decides the effect of an entry, before the entry changes anything: the results of its comparisons, and the
//! values that its puts keep (`ignore_value`). If that is not in memory, a worker reads it while the entry waits.

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest, TxnRequest};

use super::KeySnapshot;
use super::revision::RowRevision;
use super::txn::{self, BranchPath};
use crate::error::StoreError;

/// The rows whose values the puts of an entry keep.
pub(crate) type KeptRows = Vec<(RowRevision, Bytes)>;

/// What an entry must know of the keys before it.
#[derive(Default)]
pub(crate) struct Lookahead {
    /// The branches that are taken, if the entry is a transaction.
    taken: Vec<bool>,
    kept: KeptRows,
}

impl Lookahead {
    /// True if `request` is of a kind that may need one.
    pub(crate) fn is_needed(request: &InternalRaftRequest) -> bool {
        request.put.as_ref().map_or(request.txn.is_some(), |put| put.ignore_value)
    }

    pub(crate) fn of(keys: &KeySnapshot<'_>, request: &InternalRaftRequest) -> Result<Self, StoreError> {
        let mut ahead = Self::default();
        match (&request.put, &request.txn) {
            (Some(put), _) => ahead.add_put(keys, put)?,
            (None, Some(txn)) => ahead.add_txn(keys, txn)?,
            (None, None) => {}
        }
        Ok(ahead)
    }

    pub(crate) fn into_parts(self) -> (BranchPath, KeptRows) {
        (BranchPath::new(self.taken), self.kept)
    }

    fn add_txn(&mut self, keys: &KeySnapshot<'_>, request: &TxnRequest) -> Result<(), StoreError> {
        let succeeded = txn::all_hold(keys, &request.compare)?;
        self.taken.push(succeeded);
        for op in if succeeded { &request.success } else { &request.failure } {
            match &op.request {
                Some(Request::RequestTxn(nested)) => self.add_txn(keys, nested)?,
                Some(Request::RequestPut(put)) => self.add_put(keys, put)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn add_put(&mut self, keys: &KeySnapshot<'_>, request: &PutRequest) -> Result<(), StoreError> {
        if request.ignore_value
            && let Some(current) = keys.index.get(&request.key)
        {
            self.kept.extend(keys.row(current.row)?.map(|kv| (current.row, kv)));
        }
        Ok(())
    }
}
