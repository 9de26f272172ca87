//! Makes the data directory of a backup: the only member of a new cluster, with random ids.
//!
//! As after `etcdctl backup`, the member has the peer URL `http://localhost:2380`. The operator must change it before
//! another member is added.

use std::path::Path;

use quorate_proto::raftpb;
use quorate_runtime::{Rt, bug};
use quorate_store::{Member as StoredMember, Restoration, import_restored, position_of_stopped};
use quorate_types::{ClusterId, LogIndex, MemberId, Term};

use crate::bootstrap::{UNKNOWN_PEER_URL, wal_options};
use crate::config::MemberConfig;
use crate::data::files::new_log::{Identity, NewLog};
use crate::data::files::start_error::StartError;

/// The snapshot and the log entries that a backup has copied from a member.
pub struct Backup<'a> {
    /// The id of the copied member's cluster.
    pub cluster_id: ClusterId,
    /// The file with the copied member's snapshot.
    pub snapshot: &'a Path,
    /// Entries of the copied member's log. None of them is about the membership. The new member applies the entries
    /// that the snapshot lacks.
    pub entries: &'a [raftpb::Entry],
}

impl Backup<'_> {
    /// Writes the database and the log for `config`, and returns the new ids. The folder of the database must exist.
    /// Blocks on the disk.
    pub fn write_member(&self, rt: &Rt, config: &MemberConfig) -> Result<Identity, StartError> {
        // Raft has no member 0.
        let id = MemberId(rt.random_u64().max(1));
        let cluster = if bug!("backup-keeps-the-cluster-id") { self.cluster_id } else { ClusterId(rt.random_u64()) };
        let peer_urls = vec![UNKNOWN_PEER_URL.to_owned()];
        let member = StoredMember { id, peer_urls, is_learner: false, name: String::new(), client_urls: Vec::new() };
        let position = position_of_stopped(rt, self.snapshot)?;
        let (index, term) = (position.index, position.term.unwrap_or(Term(1)));
        let restoration = Restoration { members: vec![member], index, term, revision_bump: 0 };
        let imported =
            import_restored(rt, self.snapshot, &config.database_path(), &restoration, &config.store_options())?;

        let entries = &self.entries[self.entries.partition_point(|entry| entry.index() <= index.0)..];
        let last = entries.last().map_or(index, |entry| LogIndex(entry.index()));
        let identity = Identity { member: id, cluster, applied: index, applied_term: term, last };
        let log =
            NewLog { identity, hard_state: raftpb::HardState::default(), conf_state: imported.conf_state, entries };
        log.write(rt, &config.wal_path(), wal_options(config))?;
        Ok(identity)
    }
}
