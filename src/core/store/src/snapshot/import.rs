//! Builds a new database from a snapshot file.
//!
//! The file comes from another member, which may be an etcd, or from an operator. Nothing in it is trusted. First the
//! small buckets are read and checked against each other. Then leases and rows are copied, in transactions of a few
//! megabytes. `members` says which members count.
//!
//! With the file, a member sends a Raft message that names the last entry of the snapshot. The file may contain later
//! entries than the message says: after a crash, an etcd knows only the commit index in its log, and its database may
//! be ahead of that index. Then the position in the file is used (`SnapshotFile::place`).
//!
//! Some data of etcd are left out, because nothing depends on them:
//!
//! - `storageVersion`, which tells the versions of etcd that can read the file. All other data are checked in the same
//!   way, whatever that version is.
//! - Buckets and keys that etcd 3.7 does not have. Each one is logged as a warning.
//!
//! Files of etcd before 3.5 have neither the term nor Raft's configuration. The term then comes from the message or
//! from the log.
//!
//! The tools also import files for members that are not running: an operator's snapshot as the start of a new cluster
//! ([`import_restored`]), and the live database of a stopped member of etcd ([`import_stopped`]). An etcd 2 has no
//! database to import, only keys of the v2 API ([`create_stopped`]).

use std::path::Path;

use bytes::Bytes;
use quorate_proto::raftpb::{ConfState, Snapshot, SnapshotMetadata};
use quorate_runtime::disk::Disk;
use quorate_runtime::{Rt, bug, mark, tunable};
use quorate_types::{LeaseId, LogIndex, Revision, Term};
use redb::{Database, WriteTransaction};

use super::file::{MetaBucket, SnapshotFile, conf_state_of};
use super::members::membership_of_stopped;
use super::{KEY, LEASE, V2};
use crate::auth::Auth;
use crate::database::format::{ROW_OVERHEAD_BYTES, StateRecord};
use crate::database::open;
use crate::database::tables;
use crate::error::{FileName, StoreError};
use crate::mvcc::revision::RowRevision;
use crate::options::StoreOptions;
use crate::rows::packing::{self, Packing};
use crate::rows::pending::KeyValueRow;
use crate::state::alarm::ActiveAlarms;
use crate::state::lease::Grant;
use crate::state::membership::{Member, Membership};
use crate::v2::{V2Import, V2Keys, V2Replay};

/// The size of the rows, or of the leases, that one transaction copies.
const BATCH_BYTES: usize = if cfg!(test) { 200 } else { 4 << 20 };

/// The position and the revision of an imported snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct ImportOutcome {
    /// The last entry that the database contains.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// Raft's configuration after that entry.
    pub conf_state: ConfState,
    /// The current revision.
    pub revision: Revision,
}

/// Builds a database from a snapshot file, to be opened with [`Store::open`](crate::Store::open).
///
/// Fails if there is a file at `new_database` already. An error or a crash leaves no incomplete file with that name. At
/// most a file with the suffix `.new` is left, which the next attempt removes. `options` are used for memory and
/// syncing only. Blocks on the disk.
pub fn import_snapshot(
    rt: &Rt,
    bolt_file: &Path,
    new_database: &Path,
    options: &StoreOptions,
) -> Result<ImportOutcome, StoreError> {
    import_for(&**rt, bolt_file, new_database, &ImportPurpose::Copy, None, options)
}

/// Builds a database from a snapshot file that came with a Raft message, as [`import_snapshot`] does. `sent` is the
/// metadata of that message. The result may be at a later entry than `sent`, but never at an earlier one.
pub fn import_received(
    rt: &Rt,
    bolt_file: &Path,
    new_database: &Path,
    sent: &SnapshotMetadata,
    options: &StoreOptions,
) -> Result<ImportOutcome, StoreError> {
    import_for(&**rt, bolt_file, new_database, &ImportPurpose::Received(sent), None, options)
}

/// Builds a database from a snapshot file and the snapshot in its Raft message, as [`import_received`] does. An etcd up
/// to 3.5 has its members, and the keys of the v2 API, in that message.
pub fn import_sent(
    rt: &Rt,
    bolt_file: &Path,
    new_database: &Path,
    sent: &Snapshot,
    options: &StoreOptions,
) -> Result<ImportOutcome, StoreError> {
    let metadata = sent.metadata.clone().unwrap_or_default();
    let position = position_of_stopped(rt, bolt_file)?;
    if !position.may_have_v2 || sent.data().is_empty() {
        return import_received(rt, bolt_file, new_database, &metadata, options);
    }
    let invalid = |what| StoreError::Snapshot { file: bolt_file.to_path_buf(), what };
    let mut replay = V2Replay::from_snapshot(sent.data()).map_err(|what| invalid(format!("its v2 store: {what}")))?;
    replay.set_time(rt.wall_now().unix_nanos().cast_signed());
    metadata.conf_state.iter().for_each(|conf_state| replay.keep_learners(conf_state));
    let membership = replay.membership().clone();
    if position.index.0 > metadata.index() {
        // The v2 store may be as old as the message. The sender tries again, and then both have the same entry.
        let ids = |membership: &Membership| membership.members().iter().map(|member| member.id).collect::<Vec<_>>();
        if ids(&membership_of_stopped(rt, bolt_file, None)?) != ids(&membership) {
            return Err(invalid("it is ahead of its message, and has other members".to_owned()));
        }
    }
    let keys = replay.finish(false);
    let v2 = EtcdV2Store { membership: Some(&membership), keys: keys.as_ref() };
    import_for(&**rt, bolt_file, new_database, &ImportPurpose::Received(&metadata), Some(v2), options)
}

/// What an etcd up to 3.5 keeps in its v2 store, and not in its database.
#[derive(Clone, Copy)]
pub struct EtcdV2Store<'a> {
    /// The members. `None` if those of the database count.
    pub membership: Option<&'a Membership>,
    /// The keys of the v2 API. `None` if there was never one.
    pub keys: Option<&'a V2Keys>,
}

/// The start of a new cluster from a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct Restoration {
    /// The members of the new cluster. Those in the snapshot are dropped, and so are the ids of removed members.
    pub members: Vec<Member>,
    /// The index of the last initial entry of the new log. The database counts as the state after that entry.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// How much the current revision rises. If it rises, everything below the new revision is compacted. So a client
    /// that has seen later revisions than the snapshot notices that its data are outdated.
    pub revision_bump: u64,
}

/// Builds the database of a new cluster's member from a snapshot file, as `etcdutl snapshot restore` does. Keys,
/// leases, users, alarms and the cluster's version are kept. Otherwise it works like [`import_snapshot`].
pub fn import_restored(
    rt: &Rt,
    bolt_file: &Path,
    new_database: &Path,
    restoration: &Restoration,
    options: &StoreOptions,
) -> Result<ImportOutcome, StoreError> {
    import_for(&**rt, bolt_file, new_database, &ImportPurpose::Restored(restoration), None, options)
}

/// The last entry that the database of a stopped etcd contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoppedPosition {
    /// The entry. Files of etcd before 3.5 may have none (0) if no key was ever written.
    pub index: LogIndex,
    /// Its term. Files of etcd before 3.5 have none.
    pub term: Option<Term>,
    /// False if a cluster of etcd 3.6 or newer has written the file. Such a cluster has no keys of the v2 API.
    pub may_have_v2: bool,
}

/// Reads which entry is the last one that etcd's database contains.
pub fn position_of_stopped(rt: &Rt, bolt_file: &Path) -> Result<StoppedPosition, StoreError> {
    let from = SnapshotFile::open(&**rt, bolt_file)?;
    let MetaBucket { index, term, has_storage_version, .. } = from.meta()?;
    // An older etcd that was restored from a snapshot of 3.6 leaves its storage version in the file.
    let versions = from.with_versions(Membership::default())?;
    let is_old = matches!(versions.cluster_version(), Some("3.1.0" | "3.2.0" | "3.3.0" | "3.4.0" | "3.5.0"));
    Ok(StoppedPosition { index: index.unwrap_or_default(), term, may_have_v2: is_old || !has_storage_version })
}

/// Builds a database from the live database of a stopped member of etcd, as [`import_snapshot`] does. `term` is the
/// term of the entry that [`position_of_stopped`] returns. `v2` are the keys of the v2 API after that entry, which are
/// not in etcd's database.
pub fn import_stopped(
    rt: &Rt,
    bolt_file: &Path,
    new_database: &Path,
    term: Term,
    v2: Option<&V2Keys>,
    options: &StoreOptions,
) -> Result<ImportOutcome, StoreError> {
    import_converted(rt, bolt_file, new_database, term, EtcdV2Store { membership: None, keys: v2 }, options)
}

/// Builds a database from the live database of a stopped member of etcd and from its v2 store; see [`import_stopped`].
pub fn import_converted(
    rt: &Rt,
    bolt_file: &Path,
    new_database: &Path,
    term: Term,
    v2: EtcdV2Store<'_>,
    options: &StoreOptions,
) -> Result<ImportOutcome, StoreError> {
    import_for(&**rt, bolt_file, new_database, &ImportPurpose::Stopped(term), Some(v2), options)
}

/// Builds the database of a stopped etcd 2: with its members, and with the keys of the v2 API if there are any. `last`
/// is the last log entry that was applied to these members and keys.
pub fn create_stopped(
    rt: &Rt,
    new_database: &Path,
    last: (LogIndex, Term),
    membership: &Membership,
    v2: Option<&V2Keys>,
    options: &StoreOptions,
) -> Result<ImportOutcome, StoreError> {
    let (membership, conf_state) = (membership.without_version(), conf_state_of(membership));
    open::create_with(&**rt, new_database, options, |database, to| {
        let transaction = tables::begin(database, to)?;
        tables::create_tables(&transaction, to)?;
        let (index, term) = last;
        let has_v2 = v2.is_some();
        let record =
            StateRecord { applied_index: index, applied_term: term, has_auth: has_v2, has_v2, ..StateRecord::EMPTY };
        if let Some(v2) = v2 {
            v2.flush.write(&transaction, to)?;
            tables::put_auth(&transaction, to, &Auth::default())?;
        }
        tables::put_state(&transaction, to, &record, &conf_state, &membership, &ActiveAlarms::default(), None)?;
        tables::commit(transaction, to)?;
        Ok(ImportOutcome { index, term, conf_state, revision: Revision(record.revision) })
    })
}

/// What a file is imported for.
enum ImportPurpose<'a> {
    /// The state as it is in the file.
    Copy,
    /// The file came with a Raft message that has this metadata.
    Received(&'a SnapshotMetadata),
    /// The first state of a new cluster.
    Restored(&'a Restoration),
    /// The database of a stopped etcd, whose last entry has this term.
    Stopped(Term),
}

impl ImportPurpose<'_> {
    /// `None` unless this is a restore.
    fn bump(&self) -> Option<u64> {
        if let Self::Restored(restoration) = self { Some(restoration.revision_bump) } else { None }
    }
}

#[cfg(test)]
pub(crate) fn import_on(
    disk: &(dyn Disk + '_),
    bolt_file: &Path,
    new_database: &Path,
    sent: Option<&SnapshotMetadata>,
    options: &StoreOptions,
) -> Result<ImportOutcome, StoreError> {
    import_for(disk, bolt_file, new_database, &sent.map_or(ImportPurpose::Copy, ImportPurpose::Received), None, options)
}

fn import_for(
    disk: &(dyn Disk + '_),
    bolt_file: &Path,
    new_database: &Path,
    purpose: &ImportPurpose<'_>,
    v2: Option<EtcdV2Store<'_>>,
    options: &StoreOptions,
) -> Result<ImportOutcome, StoreError> {
    let from = SnapshotFile::open(disk, bolt_file)?;
    let mut meta = from.meta()?;
    let membership = match purpose {
        ImportPurpose::Restored(restoration) => {
            from.with_versions(Membership::restore(restoration.members.clone(), Vec::new()))?
        }
        _ => from.membership(v2.and_then(|v2| v2.membership))?,
    };
    let sent = if let ImportPurpose::Received(sent) = purpose { Some(*sent) } else { None };
    let (index, term, conf_state) = match purpose {
        ImportPurpose::Restored(restoration) => (restoration.index, restoration.term, conf_state_of(&membership)),
        ImportPurpose::Stopped(term) => {
            let (_, conf_state) = from.place(&meta, &membership, None)?;
            (meta.index.unwrap_or_default(), *term, conf_state)
        }
        ImportPurpose::Received(sent) if bug!("entries-of-a-snapshot-applied-twice") => {
            let (_, conf_state) = from.place(&meta, &membership, Some(sent))?;
            (LogIndex(sent.index()), Term(sent.term()), conf_state)
        }
        ImportPurpose::Copy | ImportPurpose::Received(_) => {
            let index = from.index(&meta)?;
            let (term, conf_state) = from.place(&meta, &membership, sent)?;
            (index, term, conf_state)
        }
    };
    let alarms = from.alarms()?;
    let auth = from.auth()?;
    open::create_with(disk, new_database, options, |database, to| {
        let transaction = tables::begin(database, to)?;
        tables::create_tables(&transaction, to)?;
        tables::commit(transaction, to)?;
        from.copy_leases(database, to)?;
        let mut rows = from.copy_rows(database, to)?;
        if let ImportPurpose::Restored(Restoration { revision_bump: bump @ 1.., .. }) = purpose {
            let bumped = i64::try_from(*bump).ok().and_then(|bump| rows.newest.checked_add(bump));
            let bumped =
                bumped.ok_or_else(|| from.invalid(KEY, format!("revision {} plus {bump}: too large", rows.newest)))?;
            rows.add_bump(database, to, bumped)?;
            meta.compact_scheduled = bumped;
        }
        // An etcd passes our own bucket on unchanged. Only keys that it has itself are newer.
        let has_bucket = from.reader.bucket(V2.as_bytes()).is_some();
        let has_v2 = match v2.and_then(|v2| v2.keys).filter(|keys| keys.count > 0 || !has_bucket) {
            Some(keys) => {
                let transaction = begin_unfinished(database, to)?;
                keys.flush.write(&transaction, to)?;
                tables::commit(transaction, to)?;
                true
            }
            None => from.copy_v2(database, to, purpose.bump())?,
        };
        let record = StateRecord {
            applied_index: index,
            applied_term: term,
            revision: rows.newest.max(meta.compact_scheduled).max(StateRecord::EMPTY.revision),
            compact_scheduled: meta.compact_scheduled,
            compact_finished: meta.compact_finished,
            row_count: rows.count,
            row_bytes: rows.bytes,
            row_bytes_high: rows.bytes,
            has_auth: auth.was_used() || has_v2,
            has_v2,
            has_packed: rows.has_packed,
        };
        let transaction = tables::begin(database, to)?;
        if record.has_auth {
            tables::put_auth(&transaction, to, &auth)?;
        }
        tables::put_state(&transaction, to, &record, &conf_state, &membership, &alarms, None)?;
        tables::commit(transaction, to)?;
        Ok(ImportOutcome { index, term, conf_state, revision: Revision(record.revision) })
    })
}

/// Begins a transaction in a database that is not complete. After a crash the file is deleted and never repaired, so
/// redb need not save its allocator state.
fn begin_unfinished(database: &Database, to: &FileName) -> Result<WriteTransaction, StoreError> {
    database.begin_write().map_err(|error| StoreError::database(to, "beginning to write", error))
}

/// The totals of the copied rows.
#[derive(Default)]
struct CopiedRows {
    count: u64,
    bytes: u64,
    /// The highest revision.
    newest: i64,
    has_packed: bool,
}

impl CopiedRows {
    /// Adds the row that stands for a revision without a change; see [`SnapshotFile::row`].
    fn add_bump(&mut self, database: &Database, to: &FileName, revision: i64) -> Result<(), StoreError> {
        let row = KeyValueRow { revision: RowRevision::new(revision, 0), tombstone: false, encoded: Bytes::new() };
        let transaction = begin_unfinished(database, to)?;
        tables::put_rows(&transaction, to, [&row].into_iter())?;
        tables::commit(transaction, to)?;
        self.count += 1;
        self.bytes += ROW_OVERHEAD_BYTES;
        self.newest = revision;
        Ok(())
    }
}

impl SnapshotFile<'_> {
    fn copy_leases(&self, database: &Database, to: &FileName) -> Result<(), StoreError> {
        let mut leases =
            self.pairs(LEASE).map(|pair| pair.and_then(|(key, value)| self.lease(&key, &value))).peekable();
        while leases.peek().is_some() {
            let transaction = begin_unfinished(database, to)?;
            {
                let wrote = |error: redb::Error| StoreError::database(to, "writing leases", error);
                let mut table = transaction.open_table(tables::LEASE).map_err(|error| wrote(error.into()))?;
                let batch_len =
                    tunable!("import-batch-bytes", BATCH_BYTES, 24..=64 << 10) / size_of::<(LeaseId, Grant)>();
                for lease in leases.by_ref().take(batch_len) {
                    let (id, grant) = lease?;
                    tables::put_lease(&mut table, id, Some(grant)).map_err(wrote)?;
                }
            }
            tables::commit(transaction, to)?;
        }
        Ok(())
    }

    fn copy_rows(&self, database: &Database, to: &FileName) -> Result<CopiedRows, StoreError> {
        let mut copied = CopiedRows::default();
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        let batch_bytes_max = tunable!("import-batch-bytes", BATCH_BYTES, 24..=64 << 10);
        let mut has_packed = false;
        let mut put = |batch: &mut Vec<(KeyValueRow, Option<Packing>)>| -> Result<(), StoreError> {
            let transaction = begin_unfinished(database, to)?;
            let rows = packing::prepare_imported(batch, packing::packed_from_revision());
            has_packed |= tables::put_prepared(&transaction, to, &rows)?;
            batch.clear();
            tables::commit(transaction, to)
        };
        for row in self.rows_as_stored() {
            let (row, packing) = row?;
            copied.count += 1;
            copied.bytes += row.encoded.len() as u64 + ROW_OVERHEAD_BYTES;
            copied.newest = row.revision.main;
            // What a transaction writes counts, but the batch also holds the rows uncompressed.
            let stored_len = packing.as_ref().map_or(row.encoded.len(), |packing| packing.stored.len());
            batch_bytes += stored_len.max(row.encoded.len() / 4) + size_of::<(KeyValueRow, Option<Packing>)>();
            batch.push((row, packing));
            if batch_bytes >= batch_bytes_max {
                mark!("snapshot_imported_in_batches");
                put(&mut batch)?;
                batch_bytes = 0;
            }
        }
        if !batch.is_empty() {
            put(&mut batch)?;
        }
        Ok(CopiedRows { has_packed, ..copied })
    }

    /// Copies the keys of the v2 API. False if there are none.
    fn copy_v2(&self, database: &Database, to: &FileName, bump: Option<u64>) -> Result<bool, StoreError> {
        if self.reader.bucket(V2.as_bytes()).is_none() {
            return Ok(false);
        }
        let mut import = V2Import::default();
        let mut pairs = self.pairs(V2).peekable();
        while pairs.peek().is_some() {
            let mut batch_bytes = 0;
            while batch_bytes < tunable!("import-batch-bytes", BATCH_BYTES, 24..=64 << 10)
                && let Some(pair) = pairs.next()
            {
                let (key, value) = pair?;
                batch_bytes += import.add(&key, value).map_err(|what| self.invalid_key(V2, &key, what))?;
            }
            let transaction = begin_unfinished(database, to)?;
            import.write(&transaction, to)?;
            tables::commit(transaction, to)?;
        }
        let transaction = begin_unfinished(database, to)?;
        if !import.finish(&transaction, to, bump)? {
            return Err(self.invalid(V2, "incomplete"));
        }
        tables::commit(transaction, to)?;
        Ok(true)
    }
}
