//! The writer of the state. It applies entries one by one, publishes views for readers, and hands out the jobs that
//! write to the database (`jobs`).

pub(crate) mod entry_read;
mod jobs;

use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use quorate_proto::etcdserverpb::Request as V2Request;
use quorate_proto::raftpb;
use quorate_runtime::disk::{Disk, File};
use quorate_runtime::{Rt, invariant_in_tests};
use quorate_types::lineage::Lineage;
use quorate_types::{Error, LeaseId, LogIndex, Revision, Term};

use self::jobs::JobSchedule;
use crate::apply::{self, ApplyProgress, Command, SliceOutcome, SlicedEntry};
use crate::auth::{Auth, AuthInfo, KeyAccess};
use crate::database::backend::OpenDatabase;
use crate::database::format::StateRecord;
use crate::database::notes::{Comparison, Notes};
use crate::database::open;
use crate::error::{FileName, StoreError};
use crate::maintenance::upkeep::Upkeep;
use crate::mvcc::unread::UnreadResponse;
use crate::options::StoreOptions;
use crate::rows::row_cache::RowCache;
use crate::state::StoreState;
use crate::state::lease::Grant;
use crate::state::membership::Membership;
use crate::state::operations::Operations;
use crate::sync::Arc;
use crate::v2::V2Admission;
use crate::view::publish::PublishedState;
use crate::view::{StoreReader, View};

/// The replicated state and its database. One task owns it; all others read through a [`StoreReader`].
pub struct Store {
    options: StoreOptions,
    /// The current limit for the size of the pending rows, which are applied but not yet flushed.
    pending_bytes_max: usize,
    pub(crate) published: Arc<PublishedState<StoreState, View>>,
    /// The size that the quota limits. Readers share this counter. Publications and finished jobs update it.
    in_use_bytes: Arc<AtomicU64>,
    /// Users and roles, for readers that need no view. Publications update it.
    auth: Arc<ArcSwap<Auth>>,
    /// The state that is checked before each v2 request is served. Publications update it.
    v2_admission: Arc<ArcSwap<V2Admission>>,
    /// Index and term of the last entry that is completely applied.
    applied: (LogIndex, Term),
    last_request: Option<(LogIndex, u64)>,
    notes: Notes,
    /// The notes in the file, or in the flush that is out.
    written_notes: Notes,
    /// The last entry that the file had when it was opened.
    opened_at: LogIndex,
    /// The entry that is applied in part, with its index and term.
    under_way: Option<(LogIndex, Term, Box<SlicedEntry>)>,
    /// See [`Store::leave_responses_unread`].
    leaves_unread: bool,
    unread: Option<Box<UnreadResponse>>,
    pub(crate) database: Arc<OpenDatabase>,
    cache: Arc<RowCache>,
    file: FileName,
    /// The state record in the database file, as of the last transaction.
    durable: StateRecord,
    /// The disk space of the database's file, as of the last job.
    file_bytes: u64,
    jobs: JobSchedule,
    /// An earlier call failed and may have changed only a part of the state in memory.
    poisoned: bool,
}

/// A database that was replaced by another one. Dropping it closes the database: that writes to its file, and ends all
/// reads that are still open.
pub struct Retired {
    database: Arc<OpenDatabase>,
}

impl Retired {
    /// True while a view of this database exists. Once false, it stays false, because a view can only be copied from
    /// another view.
    pub fn is_read(&self) -> bool {
        self.open_reads() > 0
    }

    /// The number of open read transactions of this database.
    pub fn open_reads(&self) -> usize {
        self.database.open_reads()
    }
}

/// The result of a successful defragmentation.
pub struct Defragmented {
    /// The database from before the defragmentation. Older views still read it.
    pub retired: Retired,
    /// The file of that database. It no longer has a name in the directory.
    pub old_file: Box<dyn File>,
}

/// What a finished job made durable. [`Store::finish_job`] returns it to the apply loop.
#[derive(Clone, Debug, PartialEq)]
pub enum Finished {
    /// A flush is durable. After a crash, the log is needed only from the entry after `index`.
    Flushed {
        /// The last entry that the database contains.
        index: LogIndex,
        /// Raft's configuration after that entry. A snapshot record in the log needs this configuration, and not the
        /// newest one.
        conf_state: raftpb::ConfState,
    },
    /// All rows that a compaction removes are deleted.
    Compacted(Compacted),
}

/// The result of a complete compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// The revision of the compaction.
    pub revision: Revision,
    /// The number of deleted rows.
    pub rows: u64,
    /// The time from the compaction's first job to its last, including pauses and other jobs between them.
    pub took: Duration,
    /// The hash of the rows up to this revision, if the compaction has left one.
    pub hash: Option<u32>,
}

impl Store {
    /// Creates a database file with an empty state: no entry applied, revision 1. Fails if there is a file at `path`.
    pub fn create(rt: &Rt, path: &Path, options: StoreOptions) -> Result<Store, StoreError> {
        Self::create_on(&**rt, path, options)
    }

    /// Opens a database file. The state is the one of its last flush.
    pub fn open(rt: &Rt, path: &Path, options: StoreOptions) -> Result<Store, StoreError> {
        Self::open_on(&**rt, path, options)
    }

    pub(crate) fn create_on(disk: &(dyn Disk + '_), path: &Path, options: StoreOptions) -> Result<Store, StoreError> {
        open::create(disk, path, &options)?;
        Self::open_on(disk, path, options)
    }

    pub(crate) fn open_on(disk: &(dyn Disk + '_), path: &Path, options: StoreOptions) -> Result<Store, StoreError> {
        let open::OpenedStore { database, cache, file, record, carried, last_request, notes, state } =
            open::open(disk, path, &options)?;
        let file_bytes = database.file().occupied_bytes().unwrap_or_default();
        let flushed_membership = Arc::clone(&state.membership);
        let mut upkeep = Upkeep::new(carried, file_bytes);
        // The last process may have stopped between a compaction and its trim.
        if record.compact_finished > 0 {
            upkeep.compacted();
        }
        Ok(Self {
            pending_bytes_max: options.pending_bytes_max,
            options,
            in_use_bytes: Arc::new(AtomicU64::new(state.db_size_in_use_bytes())),
            auth: Arc::new(ArcSwap::new(Arc::clone(&state.auth))),
            v2_admission: Arc::new(ArcSwap::from_pointee(V2Admission::of(&state.v2, &state.membership))),
            applied: (state.applied_index, state.applied_term),
            last_request,
            written_notes: notes.clone(),
            notes,
            opened_at: record.applied_index,
            published: Arc::new(PublishedState::new(state, View::of)),
            under_way: None,
            leaves_unread: false,
            unread: None,
            database,
            cache,
            file,
            durable: record,
            file_bytes,
            jobs: JobSchedule::new(flushed_membership, upkeep),
            poisoned: false,
        })
    }

    /// Replaces the state by that of `successor`, a store that was just opened on a received snapshot. From now on all
    /// readers of this store see the new state. Returns the old database, which older views still read.
    ///
    /// # Panics
    /// If a job was taken and has not finished: its result belongs to the old state.
    pub fn succeed_with(&mut self, successor: Store) -> Retired {
        assert!(self.jobs.out.is_none(), "a job is out");
        invariant_in_tests!(self.under_way.is_none(), "a snapshot interrupts no entry");
        let (published, in_use_bytes) = (Arc::clone(&self.published), Arc::clone(&self.in_use_bytes));
        let auth = Arc::clone(&self.auth);
        let old = std::mem::replace(self, successor);
        let hashes = published.lock().compaction_hashes.without_due();
        self.published.lock().compaction_hashes = Arc::new(hashes);
        self.published.lock().v2.succeed(&published.lock().v2);
        // Readers hold the `PublishedState` of the old store, so it must stay. It gets the successor's state.
        std::mem::swap(&mut *published.lock(), &mut *self.published.lock());
        self.published = published;
        self.in_use_bytes = in_use_bytes;
        self.auth = auth;
        self.v2_admission = old.v2_admission;
        self.leaves_unread = old.leaves_unread;
        self.publish();
        Retired { database: old.database }
    }

    /// A handle through which any thread can read the state.
    pub fn reader(&self) -> StoreReader {
        StoreReader {
            published: self.published.clone(),
            quota_bytes: self.options.quota_bytes,
            in_use_bytes: self.in_use_bytes.clone(),
            auth: self.auth.clone(),
            v2_admission: self.v2_admission.clone(),
        }
    }

    /// Index and term of the last entry that is applied in memory.
    pub fn applied(&self) -> (LogIndex, Term) {
        self.applied
    }

    /// Notes the id of the request in the last applied entry. The next flush saves it.
    pub fn note_request(&mut self, id: u64) {
        self.last_request = Some((self.applied.0, id));
    }

    /// The index and the id of the last noted request. Other than indexes and terms, they tell which log this state comes
    /// from. `None` for the state of a snapshot, and for a file of release 0.3.0.
    pub fn last_request(&self) -> Option<(LogIndex, u64)> {
        self.last_request
    }

    /// What was noted about this database.
    pub fn notes(&self) -> &Notes {
        &self.notes
    }

    /// Notes the lineage of the log that is applied. The next flush saves it.
    pub fn note_lineage(&mut self, lineage: Lineage) {
        self.notes.lineage = Some(lineage);
    }

    /// Notes a comparison, and makes a flush due. Returns false if a snapshot has replaced the state that was compared.
    pub fn note_comparison(&mut self, comparison: Comparison) -> bool {
        let is_of_this_state = comparison.index >= self.opened_at.0;
        if is_of_this_state {
            self.notes.comparison = Some(comparison);
            self.flush_soon();
        }
        is_of_this_state
    }

    /// True if an entry or a comparison waits for a flush.
    pub fn needs_flush(&self) -> bool {
        self.durable.applied_index < self.applied.0 || self.notes.comparison != self.written_notes.comparison
    }

    /// The newest revision. It may not be published yet.
    pub fn revision(&self) -> Revision {
        Revision(self.published.lock().revision)
    }

    /// The last entry that the database durably contains. After a restart, the log is applied from the next one on.
    pub fn durable_index(&self) -> LogIndex {
        self.durable.applied_index
    }

    /// The space that the database's file takes on the disk, in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// The number of open read transactions of the database. Views hold them, and so do the scans and exports made from
    /// views.
    pub fn open_reads(&self) -> usize {
        self.database.open_reads()
    }

    /// Returns the operations that entries have done since the last call.
    pub fn take_operations(&mut self) -> Operations {
        std::mem::take(&mut self.published.lock().operations)
    }

    /// How many times a compaction has walked through a part of the index so far. No entry can be applied during such a
    /// walk.
    pub fn index_walks(&self) -> u64 {
        self.jobs.index_walks
    }

    /// Raft's configuration after the last applied entry.
    pub fn conf_state(&self) -> Arc<raftpb::ConfState> {
        self.published.lock().conf_state.clone()
    }

    /// A copy of the membership after the last applied entry. The caller may try out changes on it.
    pub fn membership(&self) -> Membership {
        Membership::clone(&self.published.lock().membership)
    }

    /// The grant of a lease after the last applied entry. Makes no view, so the next entry need not copy the leases.
    pub fn lease(&self, id: LeaseId) -> Option<Grant> {
        self.published.lock().leases.snapshot().get(id)
    }

    /// The keys that are attached to a lease after the last applied entry, in byte order. Empty if there is no such
    /// lease.
    pub fn lease_keys(&self, id: LeaseId) -> Vec<Bytes> {
        self.published.lock().leases.keys(id).map(Bytes::copy_from_slice).collect()
    }

    /// At most `max` of the keys that are attached to a lease, in byte order. They follow the key `after`.
    pub fn lease_keys_after(&self, id: LeaseId, after: Option<&[u8]>, max: usize) -> Vec<Bytes> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.published.lock().leases.keys_from(id, start).take(max).map(Bytes::copy_from_slice).collect()
    }

    /// At most `max` of the leases that have keys, ordered by id. They follow the lease `after`.
    pub fn leases_with_keys_after(&self, after: Option<LeaseId>, max: usize) -> Vec<LeaseId> {
        self.published.lock().leases.with_keys(after.map_or(Bound::Unbounded, Bound::Excluded)).take(max).collect()
    }

    /// Returns an error unless the user has this `access` to all keys that are attached to a lease, or to any lease if
    /// `id` is `None`.
    pub fn check_lease_keys(&self, info: &AuthInfo, access: KeyAccess, id: Option<LeaseId>) -> Result<(), Error> {
        let state = self.published.lock();
        let check = |id| state.auth.check_attached(info, access, &state.leases, id);
        match id {
            Some(id) => check(id),
            None => state.leases.with_keys(Bound::Unbounded).try_for_each(check),
        }
    }

    /// True if an alarm forbids this request of the v2 API, so that it will not change the v2 store.
    pub fn is_v2_refused(&self, request: &V2Request) -> bool {
        apply::v2_refusal_by_alarm(&self.published.lock(), request).is_some()
    }

    /// The index of the last change of a v2 key.
    pub fn v2_index(&self) -> u64 {
        let state = self.published.lock();
        state.v2.index(&state.membership)
    }

    /// Checks whether a membership change is allowed. Call it when the entry of the change is reached, and before Raft
    /// makes the change.
    pub fn check_conf_change(&self, change: &raftpb::ConfChange) -> Result<(), Error> {
        self.published.lock().membership.check(change, self.options.max_learners)
    }

    /// Applies the next entry, or the first slice of it.
    ///
    /// After any error the member must stop. [`StoreError::Unsupported`] means that this version cannot apply the
    /// entry: the state is as it was before, and can still be published. After all other errors the store applies,
    /// publishes and writes nothing more.
    pub fn start(&mut self, index: LogIndex, term: Term, command: Command) -> Result<ApplyProgress, StoreError> {
        self.check_poison()?;
        assert_eq!(index, self.applied.0.next(), "each entry is applied once, and in order");
        assert!(term >= self.applied.1, "terms never decrease");
        assert!(self.under_way.is_none(), "one entry at a time");
        invariant_in_tests!(self.published.lock().unread.is_empty(), "a response gets no rows of an earlier entry");
        self.apply_slice(index, term, |state, options, show| apply::start(state, options, command, show))
    }

    /// Continues the entry for which the last call returned [`ApplyProgress::More`].
    pub fn resume(&mut self) -> Result<ApplyProgress, StoreError> {
        self.check_poison()?;
        let (index, term, entry) = self.under_way.take().expect("an entry is under way");
        self.apply_slice(index, term, |state, options, show| apply::resume(state, options, entry, show))
    }

    fn apply_slice(
        &mut self,
        index: LogIndex,
        term: Term,
        slice: impl FnOnce(&mut StoreState, &StoreOptions, &dyn Fn(&StoreState)) -> Result<SliceOutcome, StoreError>,
    ) -> Result<ApplyProgress, StoreError> {
        let mut state = self.published.lock();
        let mut outcome = match slice(&mut state, &self.options, &|state| drop(self.published.show(state))) {
            Ok(SliceOutcome::Done(outcome)) => outcome,
            Ok(SliceOutcome::Unfinished(entry)) => {
                self.under_way = Some((index, term, entry));
                return Ok(ApplyProgress::More);
            }
            Err(error) => {
                self.poisoned = !matches!(error, StoreError::Unsupported { .. });
                return Err(error);
            }
        };
        self.applied = state.complete(index, term);
        invariant_in_tests!(state.compacted <= state.revision, "no future revision is compacted");
        invariant_in_tests!(state.revision >= self.durable.revision, "the revision never falls");
        if !state.unread.is_empty() {
            let unread = std::mem::take(&mut state.unread);
            match &mut outcome.result {
                Ok(_) if self.leaves_unread => self.unread = Some(Box::new(unread)),
                Ok(response) => unread.fill(response).inspect_err(|_| self.poisoned = true)?,
                Err(_) => {}
            }
        }
        Ok(ApplyProgress::Done(outcome))
    }

    /// From now on a response lacks the rows that are not in memory, and the caller must call [`Store::take_unread`]
    /// after each entry.
    pub fn leave_responses_unread(&mut self) {
        self.leaves_unread = true;
    }

    /// What the response to the last entry lacks.
    pub fn take_unread(&mut self) -> Option<Box<UnreadResponse>> {
        self.unread.take()
    }

    /// Publishes the state after the last entry for readers. The apply loop calls it once a batch of entries is
    /// applied, and before it serves the clients that proposed them.
    pub fn publish(&mut self) {
        assert!(self.under_way.is_none(), "only complete entries are published");
        if !self.poisoned {
            let mut state = self.published.lock();
            self.check_sizes(&state);
            self.in_use_bytes.store(state.db_size_in_use_bytes(), Ordering::Relaxed);
            if !Arc::ptr_eq(&self.auth.load(), &state.auth) {
                self.auth.store(Arc::clone(&state.auth));
            }
            if !self.v2_admission.load().is_current(&state.v2, &state.membership) {
                self.v2_admission.store(Arc::new(V2Admission::of(&state.v2, &state.membership)));
            }
            self.published.announce(&state);
            // Watchers of v2 keys get their events now, because readers can see them from now on.
            state.v2.publish();
        }
    }

    /// True if a reader would now see the last applied entry.
    pub fn is_published(&self) -> bool {
        self.published.shown().is_none_or(|view| view.applied() == self.applied)
    }

    /// Checks the sizes from which the quota and the limit on pending rows follow.
    fn check_sizes(&self, state: &StoreState) {
        invariant_in_tests!(
            state.row_bytes == self.durable.row_bytes + self.jobs.sealed.row_bytes + state.pending.row_bytes,
            "each row is durable, in a flush, or pending"
        );
        invariant_in_tests!(state.row_bytes <= state.row_bytes_high, "the size in use is within the whole size");
        invariant_in_tests!(
            (state.pending.rows == 0) == (state.pending.row_bytes == 0),
            "the bytes of pending rows add up"
        );
    }

    /// The size of all rows and v2 keys that are applied and not yet in the database, in bytes.
    pub fn pending_bytes(&self) -> usize {
        let state = self.published.lock();
        let row_bytes = state.pending.row_bytes + self.jobs.sealed.row_bytes;
        usize::try_from(row_bytes).unwrap_or(usize::MAX).saturating_add(state.v2.pending_bytes())
    }

    /// True if the pending rows have reached their limit. Then no entry may be applied before the next flush has
    /// finished.
    pub fn pending_full(&self) -> bool {
        self.pending_bytes() >= self.pending_bytes_max
    }

    /// Sets the limit for the pending rows to `bytes`, but not above the limit in the options. The apply loop derives
    /// `bytes` from the free disk space.
    pub fn limit_pending(&mut self, bytes: usize) {
        self.pending_bytes_max = bytes.min(self.options.pending_bytes_max);
    }

    fn check_poison(&self) -> Result<(), StoreError> {
        if self.poisoned { Err(StoreError::Poisoned) } else { Ok(()) }
    }
}
