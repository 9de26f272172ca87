//! A view is the state after one entry, as readers see it. The API and the member get views from a `StoreReader`, on
//! any thread.
//!
//! A view consists of the key index, the rows, and the small parts: members, alarms, leases and sizes. Its rows are in
//! at most two pending generations and in one read transaction of the database. A view never changes. The writer makes
//! a new one after each batch of entries if there are readers (see `publish`), and after each flush, before the flushed
//! rows are dropped from memory.
//!
//! A reader serves a request from one view, and should drop the view soon: an old view keeps old rows in memory and
//! old pages in the database file.

pub(crate) mod publish;
pub(crate) mod usage;

use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use quorate_proto::etcdserverpb::Request as V2Request;
use quorate_proto::etcdserverpb::{
    AlarmMember, InternalRaftRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use quorate_proto::raftpb::ConfState;
use quorate_types::usage::{UsageQuery, UsageTally};
use quorate_types::{Error, LeaseId, LogIndex, MemberId, Revision, Term};

use crate::auth::Auth;
use crate::error::{ReadError, StoreError};
use crate::hash_kv::compaction_hashes::{CompactionHashes, DueHash};
use crate::hash_kv::{CompactionHash, HashComputation, HashKv, HashPurpose, RowHasher};
use crate::mvcc::apply_cost::ApplyCost;
use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::index::{KeyIndex, KeyRange};
use crate::mvcc::limits::ReadLimits;
use crate::mvcc::revision::RowRevision;
use crate::mvcc::row_list::{ListCost, RowList};
use crate::mvcc::{KeySnapshot, range, txn};
use crate::rows::Rows;
use crate::rows::row_scan::ScannedRow;
use crate::snapshot::{self, SnapshotExport, SnapshotSource, StateWithoutRows};
use crate::state::StoreState;
use crate::state::alarm::ActiveAlarms;
use crate::state::lease::{Grant, LeaseSnapshot};
use crate::state::membership::{Member, Membership};
use crate::state::quota;
use crate::sync::Arc;
use crate::v2::{self, V2Admission, V2Time, V2View};
use crate::view::publish::PublishedState;
use crate::view::usage::count_row;

/// The state after one entry.
#[derive(Clone)]
pub struct View {
    applied_index: LogIndex,
    applied_term: Term,
    revision: i64,
    compacted: i64,
    index: KeyIndex,
    rows: Rows,
    leases: LeaseSnapshot,
    alarms: ActiveAlarms,
    membership: Arc<Membership>,
    auth: Arc<Auth>,
    conf_state: Arc<ConfState>,
    compaction_hashes: Arc<CompactionHashes>,
    v2: V2View,
    db_size_bytes: u64,
    db_size_in_use_bytes: u64,
}

impl View {
    /// A view of the writer's state. The last entry must be complete.
    pub(crate) fn of(state: &StoreState) -> Self {
        Self {
            applied_index: state.applied_index,
            applied_term: state.applied_term,
            revision: state.revision,
            compacted: state.compacted,
            index: state.index.clone(),
            rows: state.rows.clone(),
            leases: state.leases.snapshot(),
            alarms: state.alarms.clone(),
            membership: state.membership.clone(),
            auth: state.auth.clone(),
            conf_state: state.conf_state.clone(),
            compaction_hashes: state.compaction_hashes.clone(),
            v2: state.v2.view(&state.membership),
            db_size_bytes: state.db_size_bytes(),
            db_size_in_use_bytes: state.db_size_in_use_bytes(),
        }
    }

    /// A copy of this view that finds its rows in `rows`. These must contain all rows of this view. Later rows do no
    /// harm, because the view's index does not refer to them.
    ///
    /// The hashes of compactions are replaced as well: they are local to this member, and belong to no entry.
    pub(crate) fn on_rows(&self, rows: Rows, compaction_hashes: Arc<CompactionHashes>) -> Self {
        Self { rows, compaction_hashes, ..self.clone() }
    }

    pub(crate) fn index(&self) -> &KeyIndex {
        &self.index
    }

    pub(crate) fn rows(&self) -> &Rows {
        &self.rows
    }

    pub(crate) fn v2(&self) -> &V2View {
        &self.v2
    }

    pub(crate) fn lease_snapshot(&self) -> &LeaseSnapshot {
        &self.leases
    }

    pub(crate) fn membership(&self) -> &Membership {
        &self.membership
    }

    fn keys(&self) -> KeySnapshot<'_> {
        KeySnapshot::new(&self.index, &self.rows, self.revision, self.compacted)
    }

    /// The current revision.
    pub fn revision(&self) -> Revision {
        Revision(self.revision)
    }

    /// Revisions below this one are compacted; -1 if there was no compaction, as in etcd.
    pub fn compact_revision(&self) -> Revision {
        Revision(self.compacted)
    }

    /// The revision of the last compaction that has deleted all its rows; -1 if there was none.
    pub fn finished_compact_revision(&self) -> Revision {
        Revision(self.rows.compact_finished())
    }

    /// The revision with which the cluster has begun after its last raise or `--bump-revision`, if it has had one.
    pub fn raised_to(&self) -> Option<Revision> {
        self.index.get(b"").map(|nameless| Revision(nameless.row.main))
    }

    /// Index and term of the last entry that this view contains.
    pub fn applied(&self) -> (LogIndex, Term) {
        (self.applied_index, self.applied_term)
    }

    /// Raft's configuration after the last entry that this view contains.
    pub fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    /// Walks through the whole index, and panics if its order or one of its counts is wrong. For the simulator.
    pub fn check_index(&self) {
        self.index.check_invariants();
    }

    /// The number of keys.
    pub fn key_count(&self) -> u64 {
        self.index.count(&KeyRange::all())
    }

    /// Responds to a range request. The header contains only the revision, and the key-values are encoded.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
        range::range(&self.keys(), request)
    }

    /// Responds to a range request. Returns `None` if its rows exceed `room_bytes`, or if it needs the disk or has many
    /// keys. So a reactor may call it.
    pub fn range_at_once(&self, request: &RangeRequest, room_bytes: usize) -> Result<Option<RangeResponse>, ReadError> {
        self.keys().within(ReadLimits::for_client(room_bytes), |keys| range::range(keys, request))
    }

    /// Serves a read-only transaction, which needs no log entry; see [`is_read_only`](crate::is_read_only).
    ///
    /// # Panics
    /// If the transaction is not read-only.
    pub fn read_txn(&self, request: &TxnRequest) -> Result<TxnResponse, ReadError> {
        txn::read(&self.keys(), request)
    }

    /// Serves a read-only transaction. Returns `None` if its rows exceed `room_bytes`, or if it needs the disk or has
    /// many keys. So a reactor may call it.
    pub fn read_txn_at_once(&self, request: &TxnRequest, room_bytes: usize) -> Result<Option<TxnResponse>, ReadError> {
        self.keys().within(ReadLimits::for_client(room_bytes), |keys| txn::read(keys, request))
    }

    /// Responds to a range request, except for the rows in the returned list. Blocks on the disk.
    pub fn list_range(&self, request: &RangeRequest) -> Result<(RangeResponse, RowList), ReadError> {
        let mut list = RowList::new(self.rows.clone());
        Ok((range::list(&self.keys(), request, 0, &mut list)?, list))
    }

    /// What it would cost to apply `request` to this state. A reactor may call it.
    pub fn apply_cost(&self, request: &InternalRaftRequest) -> ApplyCost {
        ApplyCost::of(self.keys(), request)
    }

    /// What [`View::list_range`] takes.
    pub fn range_cost(&self, request: &RangeRequest) -> ListCost {
        range::cost(&self.keys(), request)
    }

    /// What [`View::list_range`] takes besides, for keys without values. Walks the index.
    pub fn range_key_bytes(&self, request: &RangeRequest) -> usize {
        range::key_bytes(&self.keys(), request)
    }

    /// Serves a read-only transaction, except for the rows in the returned list. Blocks on the disk.
    pub fn list_txn(&self, request: &TxnRequest) -> Result<(TxnResponse, RowList), ReadError> {
        let (keys, mut list) = (self.keys(), RowList::new(self.rows.clone()));
        Ok((txn::read_with(&keys, request, |number, range| range::list(&keys, range, number, &mut list))?, list))
    }

    /// What [`View::list_txn`] takes at most.
    pub fn txn_cost(&self, request: &TxnRequest) -> ListCost {
        let cost = |ops| txn::ranges_of(ops).map(|range| self.range_cost(range)).sum::<ListCost>();
        std::cmp::max_by_key(cost(&request.success), cost(&request.failure), |cost| cost.memory_bytes)
    }

    /// What [`View::list_txn`] takes besides at most, for keys without values. Walks the index.
    pub fn txn_key_bytes(&self, request: &TxnRequest) -> usize {
        let key_bytes = |ops| txn::ranges_of(ops).map(|range| self.range_key_bytes(range)).sum::<usize>();
        key_bytes(&request.success).max(key_bytes(&request.failure))
    }

    /// True if the lease was granted and not revoked.
    pub fn lease_exists(&self, id: LeaseId) -> bool {
        self.leases.get(id).is_some()
    }

    /// The lease with this id.
    pub fn lease(&self, id: LeaseId) -> Option<Grant> {
        self.leases.get(id)
    }

    /// All leases, ordered by id.
    pub fn leases(&self) -> Vec<(LeaseId, Grant)> {
        self.leases.all()
    }

    /// Users and roles, and whether clients must log in.
    pub fn auth(&self) -> &Arc<Auth> {
        &self.auth
    }

    /// The members of the cluster, ordered by id.
    pub fn members(&self) -> &[Member] {
        self.membership.members()
    }

    /// The ids of former members, in order. Such an id is never used again.
    pub fn removed(&self) -> &[MemberId] {
        self.membership.removed()
    }

    /// The version that all members support, if it is known.
    pub fn cluster_version(&self) -> Option<&str> {
        self.membership.cluster_version()
    }

    /// The target version, if a downgrade of the cluster is under way.
    pub fn downgrade_target(&self) -> Option<&str> {
        let downgrade = self.membership.downgrade().filter(|downgrade| downgrade.enabled)?;
        Some(&downgrade.target_version)
    }

    /// True if a downgrade of the cluster was ever requested. Then earlier entries of the log may have set a higher
    /// cluster version than the current one.
    pub fn has_seen_downgrade(&self) -> bool {
        self.membership.downgrade().is_some()
    }

    /// The active alarms, ordered by member and kind.
    pub fn alarms(&self) -> &[AlarmMember] {
        self.alarms.all()
    }

    /// True if a NOSPACE alarm would refuse `request` in this state.
    pub fn refuses_for_space(&self, request: &InternalRaftRequest) -> bool {
        self.alarms.refusal(request) == Some(quorate_types::Error::NoSpace)
    }

    /// Reads a key of the v2 API. `now` is the cluster's time, by which such keys expire; see
    /// [`StoreReader::v2_time`].
    pub fn v2_get(&self, path: &str, is_recursive: bool, now: i64) -> Result<v2::Event, v2::V2ReadError> {
        self.v2.get(path, is_recursive, now)
    }

    /// As [`View::v2_get`], but leaves the content of a directory to the returned walk.
    pub fn v2_begin_get(
        &self,
        path: &str,
        is_recursive: bool,
        now: i64,
    ) -> Result<(v2::Event, Option<v2::V2Listing>), v2::V2ReadError> {
        self.v2.begin_get(path, is_recursive, now)
    }

    /// Checks a write of the v2 API against this state. A refusal counts in the statistics.
    pub fn v2_check_write(&self, request: &V2Request) -> Result<(), v2::V2ReadError> {
        self.v2.check_write(request)
    }

    /// The number of keys and directories of the v2 API. `None` if there was never one.
    pub fn v2_key_count(&self) -> Option<u64> {
        self.v2.key_count()
    }

    /// The index of the last change of a v2 key.
    pub fn v2_index(&self) -> u64 {
        self.v2.index
    }

    /// etcd's `dbSize`: 16 KiB for an empty database, plus the largest size of all rows since the last
    /// defragmentation, plus the size of the v2 keys.
    pub fn db_size_bytes(&self) -> u64 {
        self.db_size_bytes
    }

    /// The part of `db_size_bytes` that holds rows and v2 keys. The quota limits it.
    pub fn db_size_in_use_bytes(&self) -> u64 {
        self.db_size_in_use_bytes
    }

    /// Everything that a snapshot of this state needs. The cost grows with the number of leases.
    pub fn snapshot_source(&self) -> SnapshotSource {
        let state = StateWithoutRows {
            applied: self.applied(),
            revision: self.revision,
            compact_scheduled: self.compacted,
            conf_state: Arc::clone(&self.conf_state),
            membership: Arc::clone(&self.membership),
            auth: Arc::clone(&self.auth),
            alarms: self.alarms.all().to_vec(),
            leases: self.leases.all(),
        };
        SnapshotSource { state, rows: self.rows.clone(), v2: self.v2.snapshot() }
    }

    /// Exports the state as etcd's snapshot file, in chunks; see [`SnapshotSource::export`]. This call reads all rows
    /// once and keeps the view meanwhile. [`View::snapshot_source`] avoids that.
    pub fn snapshot(&self) -> Result<SnapshotExport, StoreError> {
        self.snapshot_source().export()
    }

    /// Calls `visit` for each change up to `revision` that is not compacted yet, in the order of writing. Blocks on the
    /// disk.
    pub fn visit_rows(&self, revision: Revision, mut visit: impl FnMut(Change<'_>)) -> Result<(), StoreError> {
        let mut scan = self.rows.scan(revision.0.min(self.revision))?;
        let mut pass_on = |row: ScannedRow<'_>| {
            let fields = KeyValueRef::parse(row.encoded).unwrap_or_default();
            visit(Change {
                revision: Revision(row.revision.main),
                sub: row.revision.sub,
                is_deletion: row.tombstone,
                key: fields.key,
                value: fields.value,
                create_revision: Revision(fields.create_revision),
                version: fields.version,
                lease: LeaseId(fields.lease),
            });
        };
        while scan.next(&mut pass_on)?.is_some() {}
        Ok(())
    }

    /// Counts keys, living bytes and history by prefix. Reads all rows, so call it on a thread that may block.
    pub fn usage(&self, query: UsageQuery) -> Result<UsageTally, StoreError> {
        let mut tally = UsageTally::new(query);
        tally.revisions = (self.revision, self.compacted);
        let mut scan = self.rows.scan(self.revision)?;
        while scan.next(|row| count_row(&mut tally, &self.index, row.revision, row.encoded))?.is_some() {}
        if let Some(mut pairs) = self.v2.snapshot() {
            while let Some((key, value)) = pairs.next()? {
                v2::count_pair(&mut tally, &key, &value).expect("the store's own pairs are valid");
            }
        }
        Ok(tally)
    }

    /// The hash of the whole state, as etcd computes it over its database file. Reads all rows, so call it on a thread
    /// that may block.
    pub fn hash(&self) -> Result<u32, ReadError> {
        let SnapshotSource { state, rows, v2: _ } = self.snapshot_source();
        Ok(snapshot::hash(&state, &rows)?)
    }

    /// The members as the JSON tree that etcd puts into the `data` of a Raft snapshot. Members of etcd 3.5 and 3.6
    /// require it.
    pub fn membership_v2_json(&self) -> Vec<u8> {
        snapshot::membership_v2_json(&self.membership)
    }

    /// The hash of everything that was written from the last compaction up to `revision`, as etcd computes it. Revision
    /// 0 is the current one. If a compaction has left a hash for this revision, the result is that hash.
    ///
    /// Reads all these rows, so call it on a thread that may block.
    pub fn hash_kv(&self, revision: Revision) -> Result<HashKv, ReadError> {
        if (1..=self.compacted).contains(&revision.0) {
            self.want_compaction_hashes();
        }
        let CompactionHash { hash, hash_revision, compact_revision, .. } = match self.compaction_hash(revision) {
            Some(stored) => *stored,
            None => self.hash_now(revision.0)?,
        };
        Ok(HashKv { hash, hash_revision, compact_revision, current_revision: self.revision() })
    }

    /// Begins the hash of [`View::hash_kv`] at the newest revision.
    pub fn row_hasher(&self) -> RowHasher {
        RowHasher(HashComputation::new(&self.index, &self.rows, HashPurpose::Request, self.compacted, self.revision))
    }

    /// The hash that a compaction at the newest revision would leave. It differs from that of [`View::hash_kv`] only if
    /// that revision has deleted the last key.
    pub fn hash_if_compacted(&self) -> Result<u32, StoreError> {
        let due = DueHash { before: self.compacted, at: self.revision };
        Ok(HashComputation::of_compaction(&self.index, &self.rows, due).all()?.hash)
    }

    /// From now on each compaction leaves its hash, also in a large database.
    pub fn want_compaction_hashes(&self) {
        self.compaction_hashes.want();
    }

    /// The hash that the compaction at `revision` has left, if any. Then [`View::hash_kv`] need not compute it.
    pub fn compaction_hash(&self, revision: Revision) -> Option<&CompactionHash> {
        self.compaction_hashes.left().iter().find(|stored| stored.hash_revision == revision)
    }

    fn hash_now(&self, revision: i64) -> Result<CompactionHash, ReadError> {
        // The hashes are shared with the writer, so they may know of a compaction that this view does not contain yet.
        if let Some(due) = self.compaction_hashes.due_at(revision).filter(|due| due.at <= self.compacted) {
            return Ok(HashComputation::of_compaction(&self.index, &self.rows, due).all()?);
        }
        if revision > 0 && revision < self.compacted {
            return Err(Error::Compacted.into());
        }
        if revision > self.revision {
            return Err(Error::FutureRev.into());
        }
        let revision = if revision == 0 { self.revision } else { revision };
        Ok(HashComputation::new(&self.index, &self.rows, HashPurpose::Request, self.compacted, revision).all()?)
    }

    /// The hashes that compactions have left since this member started, ordered by revision. Only the newest ten are
    /// kept.
    pub fn compaction_hashes(&self) -> &[CompactionHash] {
        self.compaction_hashes.left()
    }
}

/// One change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    /// The revision of the transaction.
    pub revision: Revision,
    /// The position in the transaction, from 0.
    pub sub: u32,
    /// True if the key was deleted. Then `key` is the only one of the following fields that is set.
    pub is_deletion: bool,
    /// The key.
    pub key: &'a [u8],
    /// The new value.
    pub value: &'a [u8],
    /// The revision at which the key was created.
    pub create_revision: Revision,
    /// The version of the key: the number of puts since its creation, including this one.
    pub version: i64,
    /// The lease; 0 for none.
    pub lease: LeaseId,
}

/// All rows up to a revision.
#[derive(Clone)]
pub(crate) struct RecentRows {
    pub(crate) revision: i64,
    /// Revisions below this one are compacted.
    pub(crate) compacted: i64,
    /// May contain rows above `revision`, from an entry that is being applied.
    pub(crate) rows: Rows,
}

/// A handle through which any thread can read the state. Cheap to clone.
#[derive(Clone)]
pub struct StoreReader {
    pub(crate) published: Arc<PublishedState<StoreState, View>>,
    pub(crate) quota_bytes: Option<u64>,
    /// The size that the quota limits.
    pub(crate) in_use_bytes: Arc<AtomicU64>,
    pub(crate) auth: Arc<ArcSwap<Auth>>,
    pub(crate) v2_admission: Arc<ArcSwap<V2Admission>>,
}

impl StoreReader {
    /// The newest view.
    pub fn view(&self) -> Arc<View> {
        self.published.load()
    }

    /// The newest users and roles. Makes no view.
    pub fn auth(&self) -> Arc<Auth> {
        self.auth.load_full()
    }

    /// The newest rows without the key index. Unlike a view, the result does not force the writer to copy the parts of
    /// the index that it changes next.
    ///
    /// They are never newer than a later view: a sole voter serves linearizable reads from its view at once, and the client
    /// may have had an event before.
    pub(crate) fn recent(&self) -> RecentRows {
        let state = self.published.lock();
        match self.published.shown() {
            Some(view) => RecentRows { revision: view.revision, compacted: view.compacted, rows: view.rows.clone() },
            None => RecentRows { revision: state.revision, compacted: state.compacted, rows: state.rows.clone() },
        }
    }

    /// Lets `list` go of the state from which it was made, if the newest state still has all its rows. An old state keeps
    /// pending rows in memory, and pages in the file. False if the list keeps its state.
    pub fn renew(&self, list: &mut RowList) -> bool {
        let recent = self.recent();
        list.move_to(recent.rows, recent.compacted)
    }

    /// For each key, the row that it had at the given revision. `None` if the key did not exist then, or if the
    /// revision is compacted.
    pub(crate) fn rows_at<'a>(&self, keys: impl Iterator<Item = (&'a [u8], i64)>) -> Vec<Option<RowRevision>> {
        let mut keys = keys.peekable();
        if keys.peek().is_none() {
            return Vec::new();
        }
        let state = self.published.lock();
        keys.map(|(key, at)| if at < state.compacted { None } else { state.index.get_at(key, Revision(at)) }).collect()
    }

    /// Watches a key of the v2 API. `since` is the first index that is wanted; 0 for the next one.
    pub fn v2_watch(
        &self,
        path: &str,
        is_recursive: bool,
        is_stream: bool,
        since: u64,
    ) -> Result<v2::V2Watcher, v2::Error> {
        let state = self.published.lock();
        state.v2.watch(&state.membership, path, is_recursive, is_stream, since)
    }

    /// The members, other than `own`, that are not yet recorded as able to read entries about v2 keys. Makes no view.
    pub fn v2_unproven(&self, own: MemberId) -> Vec<Member> {
        self.v2_admission.load().unproven(own)
    }

    /// True if the newest state would refuse this write of the v2 API. Only a hint: that state may be old, or hold half
    /// of an entry. Makes no view.
    pub fn v2_may_refuse(&self, request: &V2Request) -> bool {
        let state = self.published.lock();
        let refuses = state.v2.refuses(&state.membership);
        drop(state);
        refuses(request)
    }

    /// The time by which v2 keys expire, as of the last `SYNC` entry. Makes no view.
    pub fn v2_time(&self) -> V2Time {
        self.published.lock().v2.time()
    }

    /// True if clients of the v2 API have to log in. Makes no view.
    pub fn v2_needs_login(&self) -> bool {
        self.v2_admission.load().needs_login()
    }

    /// True if clients of the v2 API have to log in. The statistics do not count this as a read.
    pub fn v2_has_logins(&self) -> bool {
        self.v2_admission.load().has_logins()
    }

    /// The numbers of requests about v2 keys.
    pub fn v2_statistics(&self) -> v2::Statistics {
        self.published.lock().v2.statistics()
    }

    /// True if a request fits the quota. Called before the request is proposed. Makes no view.
    pub fn check_quota(&self, request: &InternalRaftRequest) -> bool {
        quota::fits(self.quota_bytes, self.in_use_bytes(), quota::cost_bytes(request))
    }

    /// The size that the quota limits. Makes no view.
    pub fn in_use_bytes(&self) -> u64 {
        self.in_use_bytes.load(Ordering::Relaxed)
    }
}
