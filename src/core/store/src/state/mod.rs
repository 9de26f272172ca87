//! The state that entries change. Only the writer has it; readers get views of it.

pub(crate) mod alarm;
pub(crate) mod lease;
pub(crate) mod membership;
pub(crate) mod operations;
pub(crate) mod quota;
pub(crate) mod replicated;

use quorate_proto::raftpb::ConfState;
use quorate_types::{LogIndex, Term};

use crate::auth::Auth;
use crate::hash_kv::compaction_hashes::CompactionHashes;
use crate::mvcc::KeySnapshot;
use crate::mvcc::index::KeyIndex;
use crate::mvcc::unread::UnreadResponse;
use crate::rows::{DurableRows, Rows};
use crate::state::alarm::ActiveAlarms;
use crate::state::lease::LeaseTable;
use crate::state::membership::Membership;
use crate::state::operations::Operations;
use crate::sync::Arc;
use crate::v2::V2State;

/// The state after the last complete entry, or within the entry that is being applied.
pub(crate) struct StoreState {
    pub(crate) applied_index: LogIndex,
    pub(crate) applied_term: Term,
    pub(crate) conf_state: Arc<ConfState>,
    /// The current revision. It changes when an entry is complete.
    pub(crate) revision: i64,
    /// Reads of revisions below this one are refused; -1 if there was no compaction.
    pub(crate) compacted: i64,
    /// Local to this member, and not replicated.
    pub(crate) compaction_hashes: Arc<CompactionHashes>,
    pub(crate) index: KeyIndex,
    pub(crate) rows: Rows,
    pub(crate) leases: LeaseTable,
    pub(crate) alarms: ActiveAlarms,
    pub(crate) membership: Arc<Membership>,
    pub(crate) auth: Arc<Auth>,
    /// Users or roles have changed since the last flush.
    pub(crate) is_auth_dirty: bool,
    /// The keys of the v2 API.
    pub(crate) v2: V2State,
    /// The size of all rows in bytes, including pending ones.
    pub(crate) row_bytes: u64,
    /// The largest value of `row_bytes` since the last defragmentation.
    pub(crate) row_bytes_high: u64,
    /// The rows that are not in a flush yet.
    pub(crate) pending: RowTotals,
    /// The operations that entries have done since the last call of `Store::take_operations`. Local to this member, and
    /// not replicated.
    pub(crate) operations: Operations,
    /// What the response to the present entry lacks so far.
    pub(crate) unread: UnreadResponse,
}

/// A number of rows and their size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RowTotals {
    pub(crate) rows: u64,
    pub(crate) row_bytes: u64,
}

impl StoreState {
    /// The keys at the current revision, for reads.
    pub(crate) fn snapshot(&self) -> KeySnapshot<'_> {
        KeySnapshot::new(&self.index, &self.rows, self.revision, self.compacted)
    }

    /// Records that an entry is complete, and returns its index and term.
    pub(crate) fn complete(&mut self, index: LogIndex, term: Term) -> (LogIndex, Term) {
        (self.applied_index, self.applied_term) = (index, term);
        (index, term)
    }

    /// Reads the database through a newer transaction, which has no new rows or v2 keys.
    pub(crate) fn read_from(&mut self, durable: Arc<DurableRows>) {
        self.v2.replace_durable(durable.v2());
        self.rows.replace_durable(durable);
    }

    /// etcd's `dbSize`. As in etcd, only a defragmentation reduces it, although the file may have given the space back
    /// before.
    pub(crate) fn db_size_bytes(&self) -> u64 {
        quota::EMPTY_FILE_BYTES + self.row_bytes_high + self.v2.node_bytes()
    }

    /// The part of `db_size_bytes` that holds rows and v2 keys. The quota limits it.
    pub(crate) fn db_size_in_use_bytes(&self) -> u64 {
        quota::EMPTY_FILE_BYTES + self.row_bytes + self.v2.node_bytes()
    }
}
