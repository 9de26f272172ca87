//! Jobs write to the database. Each one is a single transaction, and runs on a thread that may block on the disk.
//!
//! - A **flush** writes one sealed generation of rows, and everything else that the entries up to that point have
//!   changed: applied index and term, Raft's configuration, the current revision, the compaction bounds, members,
//!   alarms, leases, users and v2 keys. So the file always holds the exact state after one entry, and the log is needed
//!   from the next entry on.
//! - A **compaction slice** deletes rows. Besides them it changes only the numbers in the state record. Before the
//!   first slice, other jobs compute the hash that the compaction leaves, also slice by slice. Those jobs write
//!   nothing.
//! - A **copy slice** is a part of a defragmentation (`defragment`).
//! - The remaining jobs change no row's content (`upkeep`).

use quorate_proto::raftpb::ConfState;
use quorate_runtime::disk::{Disk, File};
use quorate_runtime::{bug, invariant, invariant_in_tests, mark, tunable};
use quorate_types::{LeaseId, LogIndex};
use redb::{Database, WriteTransaction};

use crate::auth::Auth;
use crate::database::backend::OpenDatabase;
use crate::database::dense;
use crate::database::format::{self, StateRecord, StoredRow};
use crate::database::notes::Notes;
use crate::database::sum;
use crate::database::tables::{self, KEY, LEASE, META, NARROW};
use crate::error::{FileName, StoreError, guarded};
use crate::hash_kv::{CompactionHash, HashComputation};
use crate::maintenance::carry_over::Carried;
use crate::maintenance::defragment::{CopyStep, DatabaseCopy};
use crate::maintenance::trim::Trim;
use crate::mvcc::compact::RowDeletion;
use crate::mvcc::revision::RowRevision;
use crate::rows::DurableRows;
use crate::rows::pending::GenerationPrefix;
use crate::rows::pieces::PieceDeletion;
use crate::rows::row_cache::RowCache;
use crate::state::RowTotals;
use crate::state::alarm::ActiveAlarms;
use crate::state::lease::Grant;
use crate::state::membership::Membership;
use crate::sync::Arc;
use crate::v2::V2Flush;

/// Bytes of rows that one job hashes. That takes a few milliseconds, and a little longer if the rows come from the
/// disk.
const HASH_SLICE_BYTES: usize = if cfg!(test) { 100 } else { 4 << 20 };

/// The disk space that a slice takes when it is carried over, before its old pages are free.
const CARRIED_BYTES_MAX: u64 = 8 << 20;

/// One transaction, ready to run.
pub struct Job {
    pub(crate) database: Arc<OpenDatabase>,
    pub(crate) cache: Arc<RowCache>,
    pub(crate) file: FileName,
    pub(crate) work: JobWork,
    /// The rows of a compaction slice for which there is no room.
    pub(crate) rows_left: Vec<RowRevision>,
}

pub(crate) enum JobWork {
    Flush(Box<Flush>),
    Compact {
        slice: RowDeletion,
        /// The state record in the file before this slice.
        before: StateRecord,
    },
    /// Hashes a slice of rows before a compaction deletes them. Only reads.
    Hash(Box<HashComputation>),
    /// Copies a slice of rows into the new file of a defragmentation.
    Copy {
        copying: Box<DatabaseCopy>,
        /// The state record in the file.
        record: StateRecord,
    },
    /// Packs the next slice of rows of an older format.
    CarryOver {
        from: Carried,
        /// The state record in the file before this slice.
        before: StateRecord,
    },
    /// Begins to give free space back.
    BeginTrim {
        /// The state record in the file.
        record: StateRecord,
    },
    /// Continues to give free space back.
    Trim(Box<Trim>),
    /// Does nothing, because there was no room for the work.
    PutOff,
}

/// Everything that one flush writes.
pub(crate) struct Flush {
    pub(crate) rows: GenerationPrefix,
    /// The number of these rows, and their size in bytes. The size includes the v2 keys that have changed.
    pub(crate) totals: RowTotals,
    pub(crate) record: StateRecord,
    pub(crate) last_request: Option<(LogIndex, u64)>,
    /// Set if they have changed.
    pub(crate) notes: Option<Notes>,
    pub(crate) conf_state: Arc<ConfState>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) alarms: ActiveAlarms,
    /// Users and roles, if they have changed.
    pub(crate) auth: Option<Arc<Auth>>,
    /// The leases that have changed; `None` for a revoked lease.
    pub(crate) leases: Vec<(LeaseId, Option<Grant>)>,
    /// The keys of the v2 API that have changed. `None` if there was never one.
    pub(crate) v2: Option<V2Flush>,
}

/// The outcome of a job, to be passed to [`Store::finish_job`](crate::Store::finish_job).
pub struct JobOutcome {
    pub(crate) result: Result<JobResult, StoreError>,
    /// The disk space of the database's file after the job, if it could be measured.
    pub(crate) file_bytes: Option<u64>,
    pub(crate) rows_left: Vec<RowRevision>,
}

/// What a successful job has done.
pub(crate) enum JobResult {
    Committed(Box<CommittedJob>),
    /// Rows were hashed. `hash` is set once all rows are hashed; until then the next job continues with `hashing`.
    Hashed {
        hashing: Box<HashComputation>,
        hash: Option<CompactionHash>,
    },
    /// A slice was copied, and more rows remain.
    Copied(Box<DatabaseCopy>),
    /// The copy was given up because of this error. The database is as it was before.
    NotCopied(StoreError),
    /// The copy is complete and has replaced the database.
    Replaced(Box<ReplacementDatabase>),
    /// A trim has done a step. `None` if it was the last.
    Trimmed(Option<Box<Trim>>),
    /// There was no room for the work.
    PutOff,
}

/// A transaction that is durable.
pub(crate) struct CommittedJob {
    /// The state record in the file after it.
    pub(crate) record: StateRecord,
    /// A read transaction on the rows after it.
    pub(crate) durable: DurableRows,
    pub(crate) kind: CommittedJobKind,
}

/// The copy that has replaced the database.
pub(crate) struct ReplacementDatabase {
    pub(crate) database: OpenDatabase,
    /// The state record in it.
    pub(crate) record: StateRecord,
    /// A read transaction on its rows.
    pub(crate) durable: DurableRows,
    /// The file of the old database. It no longer has a name in the directory.
    pub(crate) old_file: Box<dyn File>,
}

pub(crate) enum CommittedJobKind {
    Flushed {
        /// Raft's configuration that the transaction has stored.
        conf_state: Arc<ConfState>,
    },
    Compacted {
        /// The revision of the compaction, if this was its last slice.
        finished: Option<i64>,
    },
    CarriedOver(Carried),
    TrimBegun(Option<Box<Trim>>),
}

/// Rows up to this size share their pages with other rows.
const SMALL_ROW_BYTES: u64 = 4096;

/// The disk space that the deletion of one row may take. In up to three tables its living neighbours are written anew,
/// with the pages above them.
const DELETED_ROW_BYTES_MAX: u64 = 64 << 10;

/// The disk space that a flush of these rows may take.
///
/// A small row takes up to four times its size: it is written to two tables, their pages may be half empty, and a page
/// is copied before it is changed. A large value has pages of its own.
pub(crate) fn flush_bytes_max(RowTotals { rows, row_bytes }: RowTotals) -> u64 {
    row_bytes + 3 * row_bytes.min(rows * SMALL_ROW_BYTES)
}

impl Job {
    /// The size of the rows that this job writes to the database. `None` if it only reads the database.
    pub fn writes_row_bytes(&self) -> Option<u64> {
        match &self.work {
            JobWork::Flush(flush) => Some(flush.totals.row_bytes),
            JobWork::Compact { .. } | JobWork::CarryOver { .. } | JobWork::BeginTrim { .. } => Some(0),
            JobWork::Hash(_) | JobWork::Copy { .. } | JobWork::Trim(_) | JobWork::PutOff => None,
        }
    }

    /// The disk space that the rows of this job may take, in bytes. `None` if it only reads the database.
    pub fn disk_bytes_max(&self) -> Option<u64> {
        match &self.work {
            JobWork::Flush(flush) => Some(flush_bytes_max(flush.totals)),
            JobWork::Compact { slice, .. } => Some(slice.to_delete.len() as u64 * DELETED_ROW_BYTES_MAX),
            JobWork::CarryOver { before, .. } => Some((2 * before.row_bytes).min(CARRIED_BYTES_MAX)),
            _ => self.writes_row_bytes(),
        }
    }

    /// True if [`Job::fit_into`] can make the job smaller. Any other job that writes must wait until it has room.
    pub fn can_shrink(&self) -> bool {
        matches!(self.work, JobWork::Compact { .. } | JobWork::CarryOver { .. })
    }

    /// Leaves to later jobs what might not fit into `bytes` of the disk. That may be all of the work.
    pub fn fit_into(&mut self, bytes: u64) {
        assert!(self.can_shrink(), "only deletions and carried rows can wait for later jobs");
        if self.disk_bytes_max().is_some_and(|needed| needed < bytes) || bug!("compaction-reckons-with-no-bytes") {
            return;
        }
        mark!("job_shrunk_for_room");
        if let JobWork::Compact { slice, .. } = &mut self.work {
            let rows = slice.to_delete.len().min((bytes / DELETED_ROW_BYTES_MAX) as usize);
            (self.rows_left, slice.finishes) = (slice.to_delete.split_off(rows), None);
            if rows > 0 {
                return;
            }
        }
        self.work = JobWork::PutOff;
    }

    /// Has a defragmentation give up rather than leave less than `bytes` of the disk free. Other jobs do not change.
    pub fn spare(&mut self, bytes: Option<u64>) {
        if let JobWork::Copy { copying, .. } = &mut self.work {
            copying.spared_bytes = bytes;
        }
    }

    /// True if the job is a part of a compaction.
    pub fn compacts(&self) -> bool {
        matches!(self.work, JobWork::Compact { .. } | JobWork::Hash(_))
    }

    /// Runs the transaction and commits it. `disk` is the disk of the database; the call blocks on it.
    pub fn run(self, disk: &(dyn Disk + '_)) -> JobOutcome {
        let Self { database, cache, file, work, rows_left } = self;
        work.check();
        let result = guarded(&file, "writing", || {
            let (record, kind) = match work {
                JobWork::Flush(flush) => {
                    let record = flush.run(&database, &file)?;
                    (record, CommittedJobKind::Flushed { conf_state: flush.conf_state })
                }
                JobWork::Compact { slice, before } => {
                    let record = delete_rows(&database, &file, &slice, before)?;
                    (record, CommittedJobKind::Compacted { finished: slice.finishes })
                }
                JobWork::CarryOver { from, before } => {
                    let (carried, record) = from.step(&database, &file, before)?;
                    (record, CommittedJobKind::CarriedOver(carried))
                }
                JobWork::BeginTrim { record } => (record, CommittedJobKind::TrimBegun(Trim::begin(&database, &file)?)),
                JobWork::Trim(trim) => return Ok(JobResult::Trimmed(trim.step(&file))),
                JobWork::PutOff => return Ok(JobResult::PutOff),
                JobWork::Hash(mut hashing) => {
                    let hash = hashing.step(tunable!("hash-slice-bytes", HASH_SLICE_BYTES, 100..=64 << 10))?;
                    if hash.is_none() {
                        mark!("compaction_hashed_in_slices");
                    }
                    return Ok(JobResult::Hashed { hashing, hash });
                }
                JobWork::Copy { copying, record } => {
                    return match copying.step(disk, &database, &cache, &file, record)? {
                        CopyStep::Part(copying) => Ok(JobResult::Copied(copying)),
                        CopyStep::GivenUp(error) => Ok(JobResult::NotCopied(error)),
                        CopyStep::All { database, record, old_file } => {
                            let durable = DurableRows::begin(&database, &cache, &file, &record)?;
                            Ok(JobResult::Replaced(Box::new(ReplacementDatabase {
                                database,
                                record,
                                durable,
                                old_file,
                            })))
                        }
                    };
                }
            };
            let durable = DurableRows::begin(&database, &cache, &file, &record)?;
            Ok(JobResult::Committed(Box::new(CommittedJob { record, durable, kind })))
        });
        let database = match &result {
            Ok(JobResult::Replaced(replacement)) => &replacement.database,
            _ => &database,
        };
        JobOutcome { file_bytes: database.file().occupied_bytes().ok(), result, rows_left }
    }
}

impl JobWork {
    /// Checks the rows of a job against its state record. Within a transaction, a panic would count as damage.
    fn check(&self) {
        if let Self::Flush(flush) = self {
            let count = flush.totals.rows as usize;
            invariant_in_tests!(flush.rows.row(count).is_none(), "each row of a flush is counted");
            invariant_in_tests!(
                count == 0 || flush.rows.row(count - 1).is_some_and(|last| last.revision.main == flush.record.revision),
                "the last row of a flush has its revision"
            );
        } else if let Self::Compact { slice, before } = self {
            invariant!(
                slice.to_delete.last().is_none_or(|last| last.main <= before.compact_scheduled),
                "a compaction is durable before it deletes a row"
            );
        }
    }
}

impl Flush {
    fn run(&self, database: &Database, file: &FileName) -> Result<StateRecord, StoreError> {
        if bug!("index-stored-only-with-rows") && self.rows.is_empty() && self.notes.is_none() {
            return Ok(self.record);
        }
        let transaction = tables::begin(database, file)?;
        let mut record = self.record;
        record.has_packed |= tables::put_rows(&transaction, file, self.rows.rows())?;
        let lease_sum =
            self.put_leases(&transaction).map_err(|error| StoreError::database(file, "writing leases", error))?;
        if let Some(auth) = &self.auth {
            tables::put_auth(&transaction, file, auth)?;
        }
        if let Some(v2) = &self.v2 {
            v2.write(&transaction, file)?;
        }
        if let Some(request) = self.last_request {
            tables::put_meta(&transaction, file, format::REQUEST, &format::write_request(request))?;
        }
        if let Some(notes) = &self.notes {
            notes.put(&transaction, file)?;
        }
        tables::put_state(&transaction, file, &record, &self.conf_state, &self.membership, &self.alarms, lease_sum)?;
        tables::commit(transaction, file)?;
        Ok(record)
    }

    /// Returns the new sum of the leases, if the old one is known.
    fn put_leases(&self, transaction: &WriteTransaction) -> Result<Option<u64>, redb::Error> {
        let mut sum = sum::stored(&transaction.open_table(META)?, format::ALARMS)?;
        if !self.leases.is_empty() {
            let mut table = transaction.open_table(LEASE)?;
            for (id, grant) in &self.leases {
                let added = tables::put_lease(&mut table, *id, *grant)?;
                sum = sum.map(|sum| sum.wrapping_add(added));
            }
        }
        Ok(sum)
    }
}

/// Deletes the rows of a compaction slice from all tables, and returns the new state record.
fn delete_rows(
    database: &Database,
    file: &FileName,
    slice: &RowDeletion,
    before: StateRecord,
) -> Result<StateRecord, StoreError> {
    let failed = |error: redb::Error| StoreError::database(file, "deleting compacted rows", error);
    let damaged = |table: &str, key: &format::RowKey, what: &str| {
        let row = format::row_revision(key);
        StoreError::damaged(file, format!("table {table}, row {row}: {what}, found while compacting"))
    };
    let transaction = tables::begin(database, file)?;
    let keys: Vec<_> = slice.to_delete.iter().copied().map(format::row_key).collect();
    let (mut pieces, mut deleted_bytes, mut unreadable) = (PieceDeletion::default(), 0, None);
    let mut count = |key: &format::RowKey, value: &[u8]| match format::read_row(key, value) {
        Some(stored) => {
            deleted_bytes += stored.encoded_len() as u64 + format::ROW_OVERHEAD_BYTES;
            if let StoredRow::Packed(packed) = stored {
                pieces.add(format::row_revision(key), &packed);
            }
        }
        None => unreadable = Some(*key),
    };
    for (name, definition) in [(format::KEY_TABLE, KEY), (format::NARROW_TABLE, NARROW)] {
        let mut table = transaction.open_table(definition).map_err(|error| failed(error.into()))?;
        let removed = |key: &format::RowKey, value: &[u8]| {
            if name == format::KEY_TABLE {
                count(key, value);
            }
        };
        if let Some(key) = dense::remove(&mut table, &keys, removed).map_err(failed)? {
            return Err(damaged(name, &key, "missing"));
        }
    }
    if let Some(key) = unreadable {
        return Err(damaged(format::KEY_TABLE, &key, "checksum mismatch"));
    }
    pieces.run(&transaction, file)?;
    let left = before.row_count.checked_sub(keys.len() as u64).zip(before.row_bytes.checked_sub(deleted_bytes));
    let (row_count, row_bytes) =
        left.ok_or_else(|| damaged(format::KEY_TABLE, &keys[0], "more rows than the state counts"))?;
    let mut record = StateRecord { row_count, row_bytes, ..before };
    if let Some(finished) = slice.finishes {
        record.compact_finished = finished;
    }
    tables::put_meta(&transaction, file, format::STATE, &record.encode())?;
    tables::commit(transaction, file)?;
    Ok(record)
}
