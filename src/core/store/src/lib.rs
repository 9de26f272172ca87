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
//! | file | holds |
//! |---|---|
//! | `store` | the writer: it applies entries, publishes views and schedules jobs |
//! | `apply` | what each kind of entry changes |
//! | `mvcc` | keys, revisions, ranges, transactions, compaction |
//! | `lease` `alarm` `membership` `quota` | one state machine each |
//! | `auth` | users, roles, and who may do what |
//! | `v2` | the files and directories of the v2 API |
//! | `view` `publish` | the state as readers see it, and how the writer hands it to them |
//! | `pending` `rows` | rows in memory, and the look-up of a row there or in the database |
//! | `row_cache` `row_scan` | a cache for rows, and all rows in order |
//! | `cursor` `pages` | how many rows are read past redb's cache, and the layout of its pages |
//! | `cached_read` | how a reactor reads pages that the kernel has cached |
//! | `watch` | which watcher wants which keys, and what it has not been sent yet |
//! | `hash_kv` | etcd's hash over rows, by which members detect that their data differ |
//! | `compaction_hashes` | the hashes that compactions leave |
//! | `snapshot` | the whole state as etcd's snapshot file, and back |
//! | `job` `tables` | what is written to the database, and the tables that hold it |
//! | `open` `format` `backend` | creating and opening the database, its bytes, its access to the disk |
//! | `gathered_pages` | how the pages of a commit reach the file in few writes |
//! | `packing` `pieces` `dense` | how large rows are compressed and cut, and how pages stay full |
//! | `upkeep` `carry_over` `trim` | jobs in the background: packing old rows, and giving free space back |
//! | `defragment` | copies the database into a smaller file |
//! | `usage` | keys, living bytes and history by prefix |
//! | `row_sizes` | the keys and sizes of rows, for limits by prefix |
//! | `verify` `scrub` | examine a database: one that no member uses, and that of a running member |
//! | `notes` | the lineage of a database file, and how it has compared with its peers |
//! | `operations` | counts what entries did |
//! | `options` | limits, intervals and memory |
//! | `replicated` | everything except rows as plain values, so that states can be compared |
//!
//! This crate has no clock, no threads and no network. Its only I/O is the database's, and that goes through the
//! runtime's disk.

mod alarm;
mod apply;
mod auth;
mod backend;
mod cached_read;
mod carry_over;
mod compaction_hashes;
mod cursor;
mod defragment;
mod dense;
mod error;
mod format;
mod gathered_pages;
mod hash_kv;
mod job;
mod kept_packing;
mod lease;
mod membership;
pub mod mvcc;
mod notes;
mod open;
mod operations;
mod options;
mod own_pages;
mod packing;
mod pages;
mod pending;
mod pieces;
mod publish;
mod quota;
mod replicated;
mod response;
mod row_cache;
mod row_reader;
mod row_scan;
mod row_sizes;
mod rows;
mod scrub;
pub mod second_name;
mod snapshot;
mod state;
mod store;
mod sum;
mod sync;
mod tables;
#[cfg(test)]
mod testing;
mod trim;
mod upkeep;
mod usage;
pub mod v2;
mod verify;
mod view;
pub mod watch;

pub use apply::{ApplyOutcome, ApplyProgress, Command};
pub use auth::{Auth, AuthInfo, AuthOutcome, ByName, KeyAccess, REPLACED_PASSWORDS, old_password_hash};
pub use error::{ReadError, StoreError};
pub use hash_kv::{CompactionHash, HashKv, RowHasher};
pub use job::{Job, JobOutcome};
pub use lease::Grant;
pub use membership::{Member, Membership};
pub use mvcc::apply_cost::ApplyCost;
pub use mvcc::row_list::{KeyResponse, ListCost, ResponseMut, RowList};
pub use mvcc::txn::is_read_only;
pub use mvcc::unread::UnreadResponse;
pub use notes::{Comparison, Notes, StateHashes, write_lineage};
pub use operations::Operations;
pub use options::StoreOptions;
pub use packing::unpack_inline;
pub use quota::cost_bytes;
pub use replicated::Replicated;
pub use response::Response;
pub use row_sizes::{OldRevisions, PrefixHistory, RowLengths};
pub use scrub::{ScrubPass, applied_of_database, summary_of_database};
pub use snapshot::{
    EtcdV2Store, ImportOutcome, Restoration, SnapshotExport, SnapshotSource, StoppedPosition, create_stopped,
    difference, hash_kv_of_file, import_converted, import_received, import_restored, import_sent, import_snapshot,
    import_stopped, member_ids_of_file, membership_of_stopped, position_of_stopped, usage_of_file,
};
pub use store::entry_read::{EntryRead, EntryReadOutcome};
pub use store::{Compacted, Defragmented, Finished, Retired, Store};
pub use verify::verify_database;
pub use view::{Change, StoreReader, View};
