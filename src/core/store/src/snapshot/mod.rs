//! Exports the whole state as a snapshot file, and imports such a file.
//!
//! The file has the format of etcd's own database: bbolt, with etcd's ten buckets. Two further buckets are read only by
//! this program. So members of etcd can use our snapshots, and we can use theirs. etcd's tools can read the snapshots
//! that an operator saves.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | main u64, `_`, sub u64, a tombstone `t` too | `KeyValue` |
//! | `meta` | `consistent_index`, `term` | u64 |
//! | | `scheduledCompactRev`, `finishedCompactRev` | a row's key |
//! | | `confState` | Raft's configuration, JSON |
//! | | `storageVersion` | the version of etcd that is needed to read the file |
//! | `lease` | id u64 | `Lease` |
//! | `alarm` | `AlarmMember` | |
//! | `cluster` | `clusterVersion`; `downgrade` | text; JSON |
//! | `members` | id in hex | JSON |
//! | `members_removed` | id in hex | `removed` |
//! | `auth` | `authEnabled`, `authRevision` | one byte, if it was ever set; u64 |
//! | `authUsers`, `authRoles` | name | `authpb.User`, `authpb.Role` |
//! | `quorate_rows` | in place of `key`, only between two members of Quorate | `packed_rows.rs` |
//! | `quorate_v2` | the keys of the v2 API, if there was ever one | `v2/snapshot.rs` |
//!
//! - `export` writes the state of one view, including the index and term of its last entry and Raft's configuration
//!   after it. It makes two passes over the rows, and never holds all of them in memory.
//! - `import` builds a new database beside the one in use. The new file gets its name once it is complete. Invalid data
//!   are refused, with an error that names the bucket and the key.
//! - `members` reads the members of a file, and `compare` compares a file with a store.
//! - `hash` computes etcd's hash over the whole state, and `file_hash` the hash over the keys of a file.
//! - `file_usage` counts the keys of a file by prefix.
//! - `v2` writes the members as the JSON that etcd sends along with the file.

mod compare;
mod export;
mod file;
mod file_hash;
mod file_usage;
mod hash;
mod import;
mod members;
mod packed_rows;
mod v2;

use quorate_proto::raftpb::ConfState;
use serde::{Deserialize, Serialize};

pub use self::compare::difference;
pub(crate) use self::export::StateWithoutRows;
pub use self::export::{SnapshotExport, SnapshotSource};
pub use self::file_hash::hash_kv_of_file;
pub use self::file_usage::usage_of_file;
pub(crate) use self::hash::hash;
#[cfg(test)]
pub(crate) use self::import::import_on;
pub use self::import::{
    EtcdV2Store, ImportOutcome, Restoration, StoppedPosition, create_stopped, import_converted, import_received,
    import_restored, import_sent, import_snapshot, import_stopped, position_of_stopped,
};
pub use self::members::{member_ids_of_file, membership_of_stopped};
pub(crate) use self::v2::membership_v2_json;
use crate::mvcc::revision::RowRevision;

const KEY: &str = "key";
const META: &str = "meta";
const LEASE: &str = "lease";
const ALARM: &str = "alarm";
const CLUSTER: &str = "cluster";
const MEMBERS: &str = "members";
const MEMBERS_REMOVED: &str = "members_removed";
const AUTH: &str = "auth";
const AUTH_USERS: &str = "authUsers";
const AUTH_ROLES: &str = "authRoles";

/// The bucket that has the rows of a packed snapshot. `key` is empty then, so no etcd may ever get such a file.
const PACKED_ROWS: &str = "quorate_rows";

/// The bucket for the keys of the v2 API. It is the last bucket of the file. etcd does not know it, and ignores it.
const V2: &str = "quorate_v2";

/// All buckets of etcd, in the order of the file. An etcd that lacks a bucket crashes when it first writes to it.
const BUCKETS: [&str; 10] = [ALARM, AUTH, AUTH_ROLES, AUTH_USERS, CLUSTER, KEY, LEASE, MEMBERS, MEMBERS_REMOVED, META];

const CONSISTENT_INDEX: &str = "consistent_index";
const TERM: &str = "term";
const SCHEDULED_COMPACT: &str = "scheduledCompactRev";
const FINISHED_COMPACT: &str = "finishedCompactRev";
const CONF_STATE: &str = "confState";
const STORAGE_VERSION: &str = "storageVersion";

const CLUSTER_VERSION: &str = "clusterVersion";
const DOWNGRADE: &str = "downgrade";

const REMOVED: &str = "removed";

const AUTH_ENABLED: &str = "authEnabled";
const AUTH_REVISION: &str = "authRevision";

/// The key of a row in etcd's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotRowKey {
    bytes: [u8; Self::TOMBSTONE_LEN],
    tombstone: bool,
}

impl SnapshotRowKey {
    const LEN: usize = 17;
    const TOMBSTONE_LEN: usize = Self::LEN + 1;
    const SEPARATOR: u8 = b'_';
    const TOMBSTONE_SUFFIX: u8 = b't';

    pub(crate) fn new(revision: RowRevision, tombstone: bool) -> Self {
        let mut bytes = [0; Self::TOMBSTONE_LEN];
        bytes[..8].copy_from_slice(&revision.main.to_be_bytes());
        bytes[8] = Self::SEPARATOR;
        bytes[9..17].copy_from_slice(&u64::from(revision.sub).to_be_bytes());
        bytes[17] = Self::TOMBSTONE_SUFFIX;
        Self { bytes, tombstone }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..Self::len(self.tombstone)]
    }

    fn len(tombstone: bool) -> usize {
        if tombstone { Self::TOMBSTONE_LEN } else { Self::LEN }
    }

    /// The revision of the row, and whether it is a tombstone. `None` if `bytes` are not the key of a row.
    fn parse(bytes: &[u8]) -> Option<(RowRevision, bool)> {
        let (main, rest) = bytes.split_first_chunk::<8>()?;
        let (separator, rest) = rest.split_first()?;
        let (sub, rest) = rest.split_first_chunk::<8>()?;
        let tombstone = match rest {
            [] => false,
            [Self::TOMBSTONE_SUFFIX] => true,
            _ => return None,
        };
        let main = i64::from_be_bytes(*main);
        let sub = u32::try_from(u64::from_be_bytes(*sub)).ok()?;
        (*separator == Self::SEPARATOR && main >= 0).then_some((RowRevision::new(main, sub), tombstone))
    }
}

/// Raft's configuration in etcd's JSON.
#[derive(Serialize, Deserialize)]
struct ConfStateJson {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    voters: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    learners: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    voters_outgoing: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    learners_next: Vec<u64>,
    #[serde(default)]
    auto_leave: bool,
}

impl From<&ConfState> for ConfStateJson {
    fn from(conf_state: &ConfState) -> Self {
        Self {
            voters: conf_state.voters.clone(),
            learners: conf_state.learners.clone(),
            voters_outgoing: conf_state.voters_outgoing.clone(),
            learners_next: conf_state.learners_next.clone(),
            auto_leave: conf_state.auto_leave(),
        }
    }
}

impl From<ConfStateJson> for ConfState {
    fn from(json: ConfStateJson) -> Self {
        let ConfStateJson { voters, learners, voters_outgoing, learners_next, auto_leave } = json;
        Self { voters, learners, voters_outgoing, learners_next, auto_leave: Some(auto_leave) }
    }
}
