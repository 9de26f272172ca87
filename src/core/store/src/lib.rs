//! The replicated state machine: the state that all members agree on, kept in memory and in one database file.
//!
//! **How a log entry becomes state.** The apply loop owns the [`Store`]. It passes each committed entry to
//! [`Store::start`] as a [`Command`]. Entries change the state in `apply` and nowhere else, and they change it in
//! memory only: the key index, the pending rows, leases, alarms and members. After each batch of entries the apply loop
//! calls [`Store::publish`], and then serves the clients whose requests were in the batch. Readers take the newest
//! [`View`] from a [`StoreReader`], on any thread. If there has been no reader for some time, no view is ready, and the
//! next reader waits until the current entry is applied.
//!
//! **How state becomes durable.** The log is durable before an entry is applied. The database is written later, so that
//! old parts of the log can be removed. Under load, [`Store::take_job`] seals
//! about every 100 ms the pending rows into a [`Job`]. A
//! thread that may block runs the job, which is one database transaction. [`Store::finish_job`] then lets readers read
//! these rows from the database, and drops them from memory. So the file always holds the state after exactly one
//! entry, and the index of that entry. After a crash [`Store::open`] reads the file, and the member applies the later
//! entries from its log again.
//!
//! | module | holds |
//! |---|---|
//! | `store` | the writer: it applies entries, publishes views and schedules jobs |
//! | `apply` | what each kind of entry changes |
//! | `state` | what entries change: leases, alarms, members and the quota |
//! | `mvcc` | keys, revisions, ranges, transactions, compaction |
//! | `auth` | users, roles, and who may do what |
//! | `v2` | the files and directories of the v2 API |
//! | `view` | the state as readers see it, and how the writer hands it to them |
//! | `rows` | rows in memory, their look-up there or in the database, and how large rows are compressed and cut |
//! | `watch` | which watcher wants which keys, and what it has not been sent yet |
//! | `hash_kv` | etcd's hash over rows, by which members detect that their data differ |
//! | `snapshot` | the whole state as etcd's snapshot file, and back |
//! | `database` | the file: its format and tables, the jobs that write it, and how its pages are read and written |
//! | `maintenance` | packing old rows, giving free space back, defragmenting, and verifying |
//! | `options` | limits, intervals and memory |
//!
//! This crate has no clock, no threads and no network. Its only I/O is the database's, and that goes through the
//! runtime's disk.

mod apply;
mod auth;
mod database;
mod error;
mod hash_kv;
mod maintenance;
pub mod mvcc;
mod options;
mod rows;
pub mod second_name;
mod snapshot;
mod state;
mod store;
mod sync;
#[cfg(test)]
mod testing;
pub mod v2;
mod view;
pub mod watch;

pub use apply::response::Response;
pub use apply::{ApplyOutcome, ApplyProgress, Command};
pub use auth::{Auth, AuthInfo, AuthOutcome, ByName, KeyAccess, REPLACED_PASSWORDS, old_password_hash};
pub use database::job::{Job, JobOutcome};
pub use database::notes::{Comparison, Notes, StateHashes, write_lineage};
pub use error::{ReadError, StoreError};
pub use hash_kv::{CompactionHash, HashKv, RowHasher};
pub use maintenance::scrub::{ScrubPass, applied_of_database, summary_of_database};
pub use maintenance::verify::verify_database;
pub use mvcc::apply_cost::ApplyCost;
pub use mvcc::row_list::{KeyResponse, ListCost, ResponseMut, RowList};
pub use mvcc::txn::is_read_only;
pub use mvcc::unread::UnreadResponse;
pub use options::StoreOptions;
pub use rows::packing::unpack_inline;
pub use rows::row_sizes::{OldRevisions, PrefixHistory, RowLengths};
pub use snapshot::{
    EtcdV2Store, ImportOutcome, Restoration, SnapshotExport, SnapshotSource, StoppedPosition, create_stopped,
    difference, hash_kv_of_file, import_converted, import_received, import_restored, import_sent, import_snapshot,
    import_stopped, member_ids_of_file, membership_of_stopped, position_of_stopped, usage_of_file,
};
pub use state::lease::Grant;
pub use state::membership::{Member, Membership};
pub use state::operations::Operations;
pub use state::quota::cost_bytes;
pub use state::replicated::Replicated;
pub use store::entry_read::{EntryRead, EntryReadOutcome};
pub use store::{Compacted, Defragmented, Finished, Retired, Store};
pub use view::{Change, StoreReader, View};
