//! Creates and opens the database file.
//!
//! A new file is complete before it gets its name. It is created under a temporary name with all its content and
//! synced. Then it is renamed, and the directory is synced. A crash leaves at most the file with the temporary name,
//! and the next attempt removes that.
//!
//! Opening reads the table `narrow`, the leases and the records of `meta`. Values are not read. All checksums are
//! verified, and the records are compared with each other. A contradiction is reported as damage, and the file is not
//! changed.

use std::ops::ControlFlow;
use std::path::Path;

use prost::Message as _;
use quorate_proto::etcdserverpb::AlarmResponse;
use quorate_proto::leasepb;
use quorate_proto::raftpb::ConfState;
use quorate_runtime::bug;
use quorate_runtime::disk::{Disk, OpenMode, parent_dir};
use quorate_types::lineage::Lineage;
use quorate_types::{LeaseId, LogIndex, Revision};
use redb::{Database, ReadTransaction, ReadableDatabase, ReadableTable, ReadableTableMetadata};

use crate::auth::Auth;
use crate::database::backend::{OpenDatabase, open_database};
use crate::database::format::{self, FORMAT, StateRecord};
use crate::database::notes::Notes;
use crate::database::sum;
use crate::database::tables::{self, KEY, LEASE, META, NARROW};
use crate::error::{FileName, StoreError, guarded};
use crate::maintenance::carry_over::Carried;
use crate::maintenance::defragment;
use crate::mvcc::index::{IndexBuilder, IndexRow, KeyIndex, KeyRange};
use crate::options::StoreOptions;
use crate::rows::row_cache::RowCache;
use crate::rows::{DurableRows, Rows};
use crate::state::alarm::ActiveAlarms;
use crate::state::lease::{Grant, LeaseTable};
use crate::state::membership::Membership;
use crate::state::operations::Operations;
use crate::state::{RowTotals, StoreState};
use crate::sync::Arc;
use crate::v2::{self, V2State};

/// An open database, and the state that was read from it.
pub(crate) struct OpenedStore {
    pub(crate) database: Arc<OpenDatabase>,
    pub(crate) cache: Arc<RowCache>,
    pub(crate) file: FileName,
    pub(crate) record: StateRecord,
    pub(crate) carried: Carried,
    pub(crate) last_request: Option<(LogIndex, u64)>,
    pub(crate) notes: Notes,
    pub(crate) state: StoreState,
}

/// Creates a database that holds an empty state. Fails if there is a file at `path`.
pub(crate) fn create(disk: &(dyn Disk + '_), path: &Path, options: &StoreOptions) -> Result<(), StoreError> {
    create_with(disk, path, options, |database, file| {
        let transaction = tables::begin(database, file)?;
        tables::create_tables(&transaction, file)?;
        let (conf_state, membership, alarms) = (ConfState::default(), Membership::default(), ActiveAlarms::default());
        tables::put_state(&transaction, file, &StateRecord::EMPTY, &conf_state, &membership, &alarms, None)?;
        tables::commit(transaction, file)
    })
}

/// Creates a database with the content that `fill` writes. Fails if there is a file at `path` already. An error or a
/// crash leaves no incomplete file at `path`.
pub(crate) fn create_with<T>(
    disk: &(dyn Disk + '_),
    path: &Path,
    options: &StoreOptions,
    fill: impl FnOnce(&Database, &FileName) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    if disk.exists(path).map_err(|error| StoreError::io(path, "looking for the file", error))? {
        return Err(StoreError::io(path, "creating the database", std::io::ErrorKind::AlreadyExists.into()));
    }
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".new");
    let unfinished = Path::new(&unfinished);
    if disk.exists(unfinished).map_err(|error| StoreError::io(unfinished, "looking for the file", error))? {
        disk.remove_file(unfinished)
            .map_err(|error| StoreError::io(unfinished, "removing an unfinished file", error))?;
    }
    let file: FileName = unfinished.into();
    let filled = guarded(unfinished, "creating the database", || {
        let database = open_database(disk, unfinished, OpenMode::CreateNew, &options.backend())?;
        let filled = fill(&database, &file)?;
        database.finish().map(|()| filled)
    })?;
    disk.rename(unfinished, path).map_err(|error| StoreError::io(path, "naming the database", error))?;
    if !options.unsafe_no_fsync {
        let directory = parent_dir(path);
        disk.sync_dir(&directory).map_err(|error| StoreError::io(&directory, "syncing the directory", error))?;
    }
    Ok(filled)
}

/// Opens a database and reads its state.
pub(crate) fn open(disk: &(dyn Disk + '_), path: &Path, options: &StoreOptions) -> Result<OpenedStore, StoreError> {
    let file: FileName = path.into();
    defragment::remove_left_over(disk, path)?;
    guarded(path, "opening the database", || {
        let database = open_database(disk, path, OpenMode::ReadWrite, &options.backend())?;
        let transaction =
            database.begin_read().map_err(|error| StoreError::database(&file, "beginning to read", error))?;
        let reader = DatabaseReader { transaction, file: &file };
        let record = reader.state_record()?;
        let conf_state = ConfState::decode(&reader.meta(format::CONF_STATE)?[..])
            .map_err(|error| reader.damaged("meta", format::CONF_STATE, error))?;
        let membership: Membership = serde_json::from_slice(&reader.meta(format::MEMBERSHIP)?)
            .map_err(|error| reader.damaged("meta", format::MEMBERSHIP, error))?;
        if !membership.is_consistent() {
            return Err(reader.damaged("meta", format::MEMBERSHIP, "ids out of order"));
        }
        let alarms = reader.meta(format::ALARMS)?;
        let lease_sum = sum::in_record(&alarms);
        let alarms =
            AlarmResponse::decode(&alarms[..]).map_err(|error| reader.damaged("meta", format::ALARMS, error))?;
        let auth = match record.has_auth {
            true => {
                Auth::decode(reader.meta(format::AUTH)?).map_err(|error| reader.damaged("meta", format::AUTH, error))?
            }
            false => Auth::default(),
        };
        let cache = Arc::new(RowCache::new(options.row_cache_bytes()));
        let durable = DurableRows::begin(&database, &cache, &file, &record)?;
        let v2 = match durable.v2() {
            Some(nodes) => v2::restore(&reader.transaction, &file, &reader.meta(format::V2)?, nodes)?,
            None => V2State::default(),
        };
        let mut leases = reader.leases(lease_sum)?;
        let index = reader.index(&record)?;
        attach(&index, &mut leases);
        let state = StoreState {
            unread: crate::UnreadResponse::default(),
            applied_index: record.applied_index,
            applied_term: record.applied_term,
            conf_state: Arc::new(conf_state),
            revision: match bug!("revision-of-the-surviving-rows") {
                true => index.keep_at(Revision(record.revision)).map(|row| row.main).max().unwrap_or(record.revision),
                false => record.revision,
            },
            compacted: record.compact_scheduled,
            compaction_hashes: Arc::default(),
            index,
            rows: Rows::new(durable),
            leases,
            alarms: ActiveAlarms::restore(alarms.alarms),
            membership: Arc::new(membership),
            auth: Arc::new(auth),
            is_auth_dirty: false,
            v2,
            row_bytes: record.row_bytes,
            row_bytes_high: record.row_bytes_high,
            pending: RowTotals::default(),
            operations: Operations::default(),
        };
        let carried = match reader.optional_meta(format::CARRIED)? {
            Some(key) => Carried(key.try_into().map_err(|_| reader.damaged("meta", format::CARRIED, "not a key"))?),
            None => Carried::NOTHING,
        };
        let read_request = |payload: Vec<u8>| {
            format::read_request(&payload).ok_or_else(|| reader.damaged("meta", format::REQUEST, "not a request"))
        };
        let last_request = reader.optional_meta(format::REQUEST)?.map(read_request).transpose()?;
        let (notes, database) = (reader.notes()?, Arc::new(database));
        Ok(OpenedStore { database, cache, file: file.clone(), record, carried, last_request, notes, state })
    })
}

/// Attaches each live key to its lease. The database does not store attachments.
fn attach(index: &KeyIndex, leases: &mut LeaseTable) {
    index.scan(&KeyRange::all(), |key, current| {
        if current.lease != LeaseId::NONE {
            leases.moved(key, LeaseId::NONE, current.lease);
        }
        ControlFlow::Continue(())
    });
}

struct DatabaseReader<'a> {
    transaction: ReadTransaction,
    file: &'a FileName,
}

impl DatabaseReader<'_> {
    fn damaged(&self, table: &str, key: impl std::fmt::Display, what: impl std::fmt::Display) -> StoreError {
        StoreError::damaged(self.file, format!("table {table}, {key}: {what}"))
    }

    fn failed(&self, error: impl Into<redb::Error>) -> StoreError {
        match error.into() {
            // A database gets its name only after all its tables were created.
            redb::Error::TableDoesNotExist(table) => StoreError::damaged(self.file, format!("table {table}: missing")),
            error => StoreError::database(self.file, "reading the database", error),
        }
    }

    /// Reads a record of the table `meta` and verifies its checksum.
    fn meta(&self, name: &str) -> Result<Vec<u8>, StoreError> {
        self.optional_meta(name)?.ok_or_else(|| self.damaged("meta", name, "missing"))
    }

    fn optional_meta(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        let table = self.transaction.open_table(META).map_err(|error| self.failed(error))?;
        let Some(value) = table.get(name).map_err(|error| self.failed(error))? else { return Ok(None) };
        let payload = format::opened(format::META_TABLE, name.as_bytes(), value.value());
        payload.map(|payload| Some(payload.to_vec())).ok_or_else(|| self.damaged("meta", name, "checksum mismatch"))
    }

    /// Verifies all records of `meta`, because a note that damage hides would make the file look like another one.
    fn notes(&self) -> Result<Notes, StoreError> {
        let table = self.transaction.open_table(META).map_err(|error| self.failed(error))?;
        let (mut notes, mut count) = (Notes::default(), 0);
        for entry in table.iter().map_err(|error| self.failed(error))? {
            let (name, value) = entry.map_err(|error| self.failed(error))?;
            let damaged = |what| self.damaged("meta", name.value(), what);
            let payload = format::opened(format::META_TABLE, name.value().as_bytes(), value.value());
            let text = str::from_utf8(payload.ok_or_else(|| damaged("checksum mismatch"))?).unwrap_or_default();
            if name.value() == format::LINEAGE {
                notes.lineage = Some(Lineage::decode(text).ok_or_else(|| damaged("not a lineage"))?);
            } else if name.value() == format::COMPARISON {
                notes.comparison = Some(serde_json::from_str(text).map_err(|_| damaged("not a comparison"))?);
            }
            count += 1;
        }
        let is_whole = count == table.len().map_err(|error| self.failed(error))?;
        is_whole.then_some(notes).ok_or_else(|| self.damaged("meta", "a record", "missing"))
    }

    fn state_record(&self) -> Result<StateRecord, StoreError> {
        let payload = self.meta(format::STATE)?;
        let record = match StateRecord::decode(&payload) {
            Some((_, Some(record))) => record,
            Some((found, None)) if found > FORMAT => {
                return Err(StoreError::Format { file: self.file.to_path_buf(), found, known: FORMAT });
            }
            _ => return Err(self.damaged("meta", format::STATE, "not a state record")),
        };
        if record.revision < 1
            || record.compact_scheduled > record.revision
            || record.compact_finished > record.compact_scheduled
            || record.row_bytes > record.row_bytes_high
        {
            return Err(self.damaged("meta", format::STATE, format!("impossible state {record:?}")));
        }
        Ok(record)
    }

    fn leases(&self, written_sum: Option<u64>) -> Result<LeaseTable, StoreError> {
        let (mut leases, mut found_sum) = (LeaseTable::default(), 0u64);
        let table = self.transaction.open_table(LEASE).map_err(|error| self.failed(error))?;
        for entry in table.iter().map_err(|error| self.failed(error))? {
            let (key, value) = entry.map_err(|error| self.failed(error))?;
            let key = key.value();
            let at = || format!("lease {key:x}");
            let payload = format::opened(format::LEASE_TABLE, &key.to_be_bytes(), value.value())
                .ok_or_else(|| self.damaged("lease", at(), "checksum mismatch"))?;
            let record = leasepb::Lease::decode(payload).map_err(|error| self.damaged("lease", at(), error))?;
            let (id, grant) = Grant::from_record(&record);
            if id.0 as u64 != key {
                return Err(self.damaged("lease", at(), format!("holds lease {id}")));
            }
            leases.restore(id, grant);
            found_sum = found_sum.wrapping_add(sum::of_row(value.value()));
        }
        if written_sum.is_some_and(|written| written != found_sum) {
            return Err(StoreError::damaged(self.file, "table lease: checksum mismatch over all rows"));
        }
        Ok(leases)
    }

    /// Builds the key index from the table `narrow`.
    fn index(&self, record: &StateRecord) -> Result<KeyIndex, StoreError> {
        let wide = self.transaction.open_table(KEY).map_err(|error| self.failed(error))?;
        let table = self.transaction.open_table(NARROW).map_err(|error| self.failed(error))?;
        let wide_len = wide.len().map_err(|error| self.failed(error))?;
        if wide_len != record.row_count {
            let what = format!("{wide_len} rows, and {} were written", record.row_count);
            return Err(StoreError::damaged(self.file, format!("table key: {what}")));
        }
        let mut builder = IndexBuilder::default();
        let mut rows = 0;
        for entry in table.iter().map_err(|error| self.failed(error))? {
            let (key, value) = entry.map_err(|error| self.failed(error))?;
            let key = key.value();
            let row = format::row_revision(key);
            let narrow = format::read_narrow(key, value.value())
                .ok_or_else(|| self.damaged("narrow", format!("row {row}"), "checksum mismatch"))?;
            if row.main > record.revision {
                let what = format!("newer than the current revision {}", record.revision);
                return Err(self.damaged("narrow", format!("row {row}"), what));
            }
            builder.push(IndexRow { key: narrow.key, row, written: narrow.live });
            rows += 1;
        }
        if rows != record.row_count {
            let what = format!("{rows} rows, and {} were written", record.row_count);
            return Err(StoreError::damaged(self.file, format!("table narrow: {what}")));
        }
        Ok(builder.finish())
    }
}
