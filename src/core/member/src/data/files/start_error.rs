//! Why a member cannot start.

use std::path::{Path, PathBuf};

use quorate_raft::node::NodeError;
use quorate_raft::wal::WalError;
use quorate_store::StoreError;
use quorate_types::{HumanBytes, MemberId};

use crate::data::files::data_dir::DataDirError;

/// The reason why a member cannot start. Nothing was changed, unless a variant says so.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A file that the archive needs cannot be read, or the archive has data that an empty cluster would hide.
    #[error("--archive: {0}")]
    Archive(String),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// No member may start on what the data directory holds. The text says why, and what to do.
    #[error("{0}")]
    Unusable(String),
    /// The log is damaged or cannot be read.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The database is damaged or cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Raft refuses the recovered log.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// `--name` is not in `--initial-cluster`.
    #[error("couldn't find local name \"{name}\" in the initial cluster configuration")]
    NameNotFound {
        /// The name given.
        name: String,
    },
    /// `--initial-cluster` and `--initial-advertise-peer-urls` disagree. The sentence is etcd's.
    #[error("{0}")]
    PeerUrlsDiffer(String),
    /// `--initial-cluster` has the same URL twice.
    #[error("initial cluster {cluster} has duplicate url")]
    DuplicateUrl {
        /// The value of `--initial-cluster`.
        cluster: String,
    },
    /// The data directory is empty, but the cluster knows that this member has been running before.
    #[error("member {id} has already been bootstrapped")]
    AlreadyBootstrapped {
        /// This member's id.
        id: MemberId,
    },
    /// No member of the cluster to be joined could be asked.
    #[error("cannot fetch cluster info from peer urls: {0}")]
    NoClusterInfo(String),
    /// The cluster to be joined has other members than `--initial-cluster` says.
    #[error("error validating peerURLs {cluster}: {why}")]
    MembersDiffer {
        /// The cluster's id and members, as one of its members has listed them.
        cluster: String,
        /// The difference.
        why: String,
    },
    /// The cluster to be joined has a version that this member does not speak, or no version yet.
    #[error("incompatible with current running cluster")]
    Incompatible,
    /// The cluster to be joined has more learners than `--max-learners`.
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
    /// The data directory belongs to a member that was removed from its cluster.
    #[error("the member has been permanently removed from the cluster")]
    Removed {
        /// The removed member.
        id: MemberId,
    },
    /// The volume has no room for the log's first segment.
    #[error(
        "{path}: no room for a new member: {free} are free beside its empty database, and the log's first segment takes {needed}. \
         Make room on this volume, or use a larger one",
        path = path.display(), free = HumanBytes(*free_bytes), needed = HumanBytes(*needed_bytes)
    )]
    NoRoom {
        /// The directory of the log.
        path: PathBuf,
        /// The free space there.
        free_bytes: u64,
        /// The size of the segment.
        needed_bytes: u64,
    },
    /// This member holds other data than the rest of its cluster.
    #[error("{0}: replace this member by a new one with an empty directory")]
    Inconsistent(String),
    /// This member's rows cannot be hashed.
    #[error(transparent)]
    Unhashed(#[from] quorate_store::ReadError),
    /// The log and the database do not belong together.
    #[error("{path}: {what}", path = path.display())]
    Mismatch {
        /// The file or directory.
        path: PathBuf,
        /// What is wrong, and what to do.
        what: String,
    },
}

impl StartError {
    /// Refuses a database that is not a state of the WAL beside it.
    pub(crate) fn other_database(config: &crate::config::MemberConfig, why: &str) -> Self {
        let what = format!(
            "this is another database than that of the WAL: {why}. If a file was copied onto member/snap/db, move both \
             names out of the directory, and peers repair the database. To use that file's data instead, also move \
             `member` away, and run `quorateutl snapshot restore FILE --skip-hash-check`"
        );
        Self::Mismatch { path: config.database_path(), what }
    }

    /// What the operator can do, for errors whose text does not say it because it is etcd's.
    pub fn advice(&self) -> Option<&'static str> {
        Some(match self {
            Self::AlreadyBootstrapped { .. } => {
                "the cluster knows this member by its name, yet its data directory is empty: what it has voted and acknowledged \
                 would be forgotten. Bring the directory back; or remove the member from the cluster, add it again, and start it \
                 with an empty directory and --initial-cluster-state=existing"
            }
            Self::NameNotFound { .. } => "make --name one of the names in --initial-cluster",
            Self::PeerUrlsDiffer(_) => {
                "give this member the same URLs in --initial-cluster and in --initial-advertise-peer-urls"
            }
            Self::DuplicateUrl { .. } => "give each member in --initial-cluster a URL of its own",
            Self::NoClusterInfo(_) => {
                "check that a member in --initial-cluster runs, and that this machine reaches its peer URL. To \
                 bootstrap a cluster, use --initial-cluster-state=new"
            }
            Self::MembersDiffer { .. } => {
                "add this member with `quoratectl member add`, and start it with the settings that the command prints"
            }
            Self::Incompatible => {
                "compare the versions in `quoratectl endpoint status --cluster` with `quorate --version`"
            }
            Self::TooManyLearners => {
                "promote or remove a learner, or raise --max-learners. A standby counts as a learner while it does not respond"
            }
            _ => return None,
        })
    }

    /// Refuses data at `path` that does not belong together; `what` says why.
    pub(crate) fn mismatch(path: &Path, what: &str) -> Self {
        Self::Mismatch {
            path: path.to_path_buf(),
            what: format!(
                "{what}. Restore this member from a backup, or replace it by a new one with an empty directory"
            ),
        }
    }
}
