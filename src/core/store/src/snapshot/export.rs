//! Exports a view as a snapshot file, in chunks.
//!
//! The file's header states its length, so there are two passes over the rows. The first pass reads only their lengths,
//! and the second one writes them. Both see the same rows: the export keeps the pages of the database and the pending
//! rows until it is dropped.

use bytes::Bytes;
use prost::Message;
use quorate_bolt::{PAGE_BYTES, Planner, WriteError, Writer};
use quorate_proto::authpb::{Role, User, UserAddOptions};
use quorate_proto::etcdserverpb::AlarmMember;
use quorate_proto::lenient;
use quorate_proto::raftpb::ConfState;
use quorate_types::{Error, LeaseId, LogIndex, Term};

use super::packed_rows::PackedExport;
use super::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, BUCKETS, CLUSTER, CLUSTER_VERSION, CONF_STATE,
    CONSISTENT_INDEX, ConfStateJson, DOWNGRADE, FINISHED_COMPACT, KEY, LEASE, MEMBERS, MEMBERS_REMOVED, META,
    PACKED_ROWS, REMOVED, SCHEDULED_COMPACT, STORAGE_VERSION, SnapshotRowKey, TERM, V2,
};
use crate::auth::Auth;
use crate::error::{FileName, StoreError};
use crate::mvcc::revision::RowRevision;
use crate::rows::Rows;
use crate::rows::row_scan::RowScan;
use crate::state::lease::Grant;
use crate::state::membership::{DowngradeInfo, Membership};
use crate::sync::Arc;
use crate::v2::V2Snapshot;

/// The oldest version of etcd that stores a storage version in the file.
const FIRST_WITH_STORAGE_VERSION: (u64, u64) = (3, 6);

/// Everything in a view except its rows.
pub(crate) struct StateWithoutRows {
    pub(crate) applied: (LogIndex, Term),
    pub(crate) revision: i64,
    pub(crate) compact_scheduled: i64,
    pub(crate) conf_state: Arc<ConfState>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) alarms: Vec<AlarmMember>,
    pub(crate) leases: Vec<(LeaseId, Grant)>,
}

/// The content of a snapshot. Unlike a view, it does not hold the key index. While a view holds the index, the writer
/// must copy the index nodes that it changes.
pub struct SnapshotSource {
    pub(crate) state: StateWithoutRows,
    pub(crate) rows: Rows,
    /// The keys of the v2 API; `None` if there was never one.
    pub(crate) v2: Option<V2Snapshot>,
}

impl SnapshotSource {
    /// Leaves the keys of the v2 API out.
    pub fn without_v2(self) -> Self {
        Self { v2: None, ..self }
    }

    /// Gives the cluster another version, as `major.minor.patch`, and ends a downgrade that is under way.
    ///
    /// # Errors
    /// `WrongDowngradeVersionFormat`.
    pub fn with_cluster_version(mut self, version: &str) -> Result<Self, Error> {
        let membership = Arc::make_mut(&mut self.state.membership);
        membership.set_cluster_version(version)?;
        if membership.downgrade().is_some() {
            membership.set_downgrade(DowngradeInfo::default())?;
        }
        Ok(self)
    }

    /// The members as the JSON of etcd's v2 store.
    pub fn membership_v2_json(&self) -> Vec<u8> {
        super::membership_v2_json(&self.state.membership)
    }

    /// Begins the export. This call reads every row once to determine the length of the file. Call it, and
    /// [`SnapshotExport::next_chunk`], on a thread that may block.
    pub fn export(self) -> Result<SnapshotExport, StoreError> {
        SnapshotExport::new(&self.state, &self.rows, self.v2, None)
    }

    /// As [`export`](Self::export), but large rows stay compressed. Only a member of Quorate that has asked for such a
    /// file may get it: etcd would find no keys in it.
    pub fn export_packed(self) -> Result<SnapshotExport, StoreError> {
        SnapshotExport::new(&self.state, &self.rows, self.v2, Some(PackedExport::new(&self.rows)))
    }
}

/// A snapshot file that is being exported. Another worker may take over between two chunks.
pub struct SnapshotExport {
    index: LogIndex,
    term: Term,
    conf_state: ConfState,
    file: FileName,
    writer: Writer,
    /// All buckets in order, without the rows.
    buckets: std::vec::IntoIter<BucketPairs>,
    /// Set while the rows are written.
    rows: Option<RowScan>,
    /// The rows for the second pass, until it begins.
    second_pass: Option<RowScan>,
    /// Set if the rows go into the bucket [`PACKED_ROWS`].
    packed: Option<PackedExport>,
    /// The keys of the v2 API, until they are written.
    v2: Option<V2Snapshot>,
    /// The bucket for these keys has begun.
    has_v2_bucket: bool,
    finished: bool,
}

struct BucketPairs {
    name: &'static str,
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl SnapshotExport {
    /// Runs the first pass.
    fn new(
        state: &StateWithoutRows,
        rows: &Rows,
        v2: Option<V2Snapshot>,
        mut packed: Option<PackedExport>,
    ) -> Result<Self, StoreError> {
        let buckets: Vec<BucketPairs> = BUCKETS
            .into_iter()
            .chain(packed.is_some().then_some(PACKED_ROWS))
            .map(|name| BucketPairs { name, pairs: state.pairs(name, rows.compact_finished()) })
            .collect();
        let mut planner = Planner::new(PAGE_BYTES);
        for BucketPairs { name, pairs } in &buckets {
            planner.bucket(name.len());
            pairs.iter().for_each(|(key, value)| planner.pair(key.len(), value.len()));
            if *name == bucket_of_rows(packed.as_ref()) {
                let mut scan = rows.scan(state.revision)?;
                let mut next_len = || match &mut packed {
                    Some(packed) => packed.next_len(&mut scan),
                    None => scan.next_len(),
                };
                while let Some((tombstone, value_len)) = next_len()? {
                    planner.pair(SnapshotRowKey::len(tombstone), value_len);
                }
            }
        }
        if let Some(mut v2) = v2.clone() {
            planner.bucket(V2.len());
            while let Some((key, value)) = v2.next()? {
                planner.pair(key.len(), value.len());
            }
        }
        Ok(Self {
            index: state.applied.0,
            term: state.applied.1,
            conf_state: ConfState::clone(&state.conf_state),
            file: rows.file().clone(),
            writer: Writer::new(planner.finish()),
            buckets: buckets.into_iter(),
            rows: None,
            second_pass: Some(rows.scan(state.revision)?),
            packed,
            v2,
            has_v2_bucket: false,
            finished: false,
        })
    }

    /// The last entry that the snapshot contains.
    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// The term of that entry.
    pub fn term(&self) -> Term {
        self.term
    }

    /// Raft's configuration after that entry.
    pub fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    /// The length of the whole file.
    pub fn len_bytes(&self) -> u64 {
        self.writer.len_bytes()
    }

    /// The next chunk of the file; `None` after the last one. All chunks except the last have
    /// `quorate_bolt::CHUNK_BYTES` bytes. Blocks on the disk.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, StoreError> {
        loop {
            if let Some(chunk) = self.writer.pop_chunk() {
                return Ok(Some(chunk));
            }
            if self.finished {
                return Ok(None);
            }
            self.write_on()?;
        }
    }

    /// Writes one row, one v2 key, or one bucket of another kind.
    fn write_on(&mut self) -> Result<(), StoreError> {
        let Self { file, writer, buckets, rows, packed, v2, has_v2_bucket, .. } = self;
        // The API limits the size of keys, so no entry can add a key that the file's writer refuses. An error therefore
        // means that the data are damaged.
        let failed = |error: WriteError| StoreError::damaged(file, format!("making a snapshot: {error}"));
        if let Some(scan) = rows {
            let written = match packed {
                Some(packed) => packed.next(scan)?.map(|(key, value)| writer.pair(key.bytes(), value)),
                None => {
                    scan.next(|row| writer.pair(SnapshotRowKey::new(row.revision, row.tombstone).bytes(), row.encoded))?
                }
            };
            match written {
                Some(written) => written.map_err(failed)?,
                None => *rows = None,
            }
        } else if let Some(BucketPairs { name, pairs }) = buckets.next() {
            writer.bucket(name.as_bytes()).map_err(failed)?;
            for (key, value) in &pairs {
                writer.pair(key, value).map_err(failed)?;
            }
            if name == bucket_of_rows(packed.as_ref()) {
                *rows = self.second_pass.take();
            }
        } else if let Some(pairs) = v2 {
            if !std::mem::replace(has_v2_bucket, true) {
                writer.bucket(V2.as_bytes()).map_err(failed)?;
            }
            match pairs.next()? {
                Some((key, value)) => writer.pair(&key, &value).map_err(failed)?,
                None => *v2 = None,
            }
        } else {
            writer.finish().map_err(failed)?;
            self.finished = true;
        }
        Ok(())
    }
}

fn bucket_of_rows(packed: Option<&PackedExport>) -> &'static str {
    if packed.is_some() { PACKED_ROWS } else { KEY }
}

/// An `authpb.User` whose roles may have any bytes as their names, as in etcd.
#[derive(Message)]
struct RawUser {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(bytes = "bytes", tag = "2")]
    password: Bytes,
    #[prost(bytes = "vec", repeated, tag = "3")]
    roles: Vec<Vec<u8>>,
    #[prost(message, optional, tag = "4")]
    options: Option<UserAddOptions>,
}

fn user_pair((name, user): (&String, &User)) -> (Vec<u8>, Vec<u8>) {
    let (name, roles) = (lenient::bytes_of(name), user.roles.iter().map(|role| lenient::bytes_of(role)).collect());
    (name.clone(), RawUser { name, password: user.password.clone(), roles, options: user.options }.encode_to_vec())
}

fn role_pair((name, role): (&String, &Role)) -> (Vec<u8>, Vec<u8>) {
    let name = lenient::bytes_of(name);
    (name.clone(), Role { name: name.into(), ..role.clone() }.encode_to_vec())
}

impl StateWithoutRows {
    /// The pairs of a bucket, in order. Empty for the bucket of rows.
    pub(super) fn pairs(&self, bucket: &str, compact_finished: i64) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut pairs: Vec<(Vec<u8>, Vec<u8>)> = match bucket {
            ALARM => self.alarms.iter().map(|alarm| (alarm.encode_to_vec(), Vec::new())).collect(),
            AUTH => {
                let enabled = self.auth.enabled().map(|enabled| (AUTH_ENABLED.into(), vec![enabled.into()]));
                // Every etcd has an auth revision, even if authentication was never used. A member with a different
                // auth revision would later refuse requests that the others accept.
                let revision = (AUTH_REVISION.into(), self.auth.revision().to_be_bytes().into());
                enabled.into_iter().chain([revision]).collect()
            }
            AUTH_USERS => self.auth.users().iter().map(user_pair).collect(),
            AUTH_ROLES => self.auth.roles().iter().map(role_pair).collect(),
            CLUSTER => {
                let version = self.membership.cluster_version();
                let version = version.map(|version| (CLUSTER_VERSION.into(), version.into()));
                let json = |downgrade| serde_json::to_vec(downgrade).expect("strings and flags become JSON");
                let downgrade = self.membership.downgrade().map(|downgrade| (DOWNGRADE.into(), json(downgrade)));
                [version, downgrade].into_iter().flatten().collect()
            }
            LEASE => {
                let record = |(id, grant): &(LeaseId, Grant)| {
                    (id.0.to_be_bytes().to_vec(), grant.to_record(*id).encode_to_vec())
                };
                self.leases.iter().map(record).collect()
            }
            MEMBERS => {
                let json = |member| serde_json::to_vec(member).expect("strings and numbers become JSON");
                let members = self.membership.members().iter();
                members.map(|member| (member.id.to_string().into(), json(member))).collect()
            }
            MEMBERS_REMOVED => {
                let removed = self.membership.removed().iter();
                removed.map(|id| (id.to_string().into(), REMOVED.into())).collect()
            }
            META => self.meta(compact_finished),
            _ => Vec::new(),
        };
        // The order of ids as text or as varints differs from their order as numbers.
        pairs.sort_unstable();
        pairs
    }

    fn meta(&self, compact_finished: i64) -> Vec<(Vec<u8>, Vec<u8>)> {
        let conf_state = serde_json::to_vec(&ConfStateJson::from(&*self.conf_state));
        let mut pairs: Vec<(Vec<u8>, Vec<u8>)> = vec![
            (CONSISTENT_INDEX.into(), self.applied.0.0.to_be_bytes().into()),
            (TERM.into(), self.applied.1.0.to_be_bytes().into()),
            (CONF_STATE.into(), conf_state.expect("numbers become JSON")),
        ];
        for (name, at) in [(SCHEDULED_COMPACT, self.compact_scheduled), (FINISHED_COMPACT, compact_finished)] {
            // A compaction can be at revision 0. Only -1 means that there was none.
            if at >= 0 {
                pairs.push((name.into(), SnapshotRowKey::new(RowRevision::new(at, 0), false).bytes().into()));
            }
        }
        // The version of the cluster, and not that of this program: older members of etcd would refuse a newer one.
        if let Some(version) = self.membership.cluster_version()
            && let [major, minor, ..] =
                version.split('.').filter_map(|part| part.parse().ok()).collect::<Vec<u64>>()[..]
            && (major, minor) >= FIRST_WITH_STORAGE_VERSION
        {
            pairs.push((STORAGE_VERSION.into(), version.into()));
        }
        pairs
    }
}
