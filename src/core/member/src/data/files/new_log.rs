//! Writes the log for a database that exists already. etcd and Quorate read the same format.

use std::path::Path;

use quorate_proto::{raftpb, walpb};
use quorate_raft::wal::{Batch, Wal, WalError, WalOptions};
use quorate_runtime::Rt;
use quorate_types::{ClusterId, LogIndex, MemberId, Term};

/// The most bytes of entry data in one write. A larger entry is written alone.
const BATCH_BYTES: usize = 8 << 20;

/// The ids of a member, and how far its data reach.
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    /// The member's id.
    pub member: MemberId,
    /// The id of its cluster.
    pub cluster: ClusterId,
    /// The last entry that the database contains.
    pub applied: LogIndex,
    /// The term of the entry `applied`.
    pub applied_term: Term,
    /// The last entry of the log.
    pub last: LogIndex,
}

/// The content of a new log.
pub struct NewLog<'a> {
    /// The member whose log it is.
    pub identity: Identity,
    /// The term and the vote, which the member must not forget, and the commit index. That index is raised to the last
    /// entry of the database if it is lower.
    pub hard_state: raftpb::HardState,
    /// Raft's configuration after the last entry of the database.
    pub conf_state: raftpb::ConfState,
    /// All entries after the last entry of the database.
    pub entries: &'a [raftpb::Entry],
}

impl NewLog<'_> {
    /// Writes the log into `dir`, which must not hold a log yet.
    pub fn write(self, rt: &Rt, dir: &Path, options: WalOptions) -> Result<(), WalError> {
        let Self { identity, mut hard_state, conf_state, entries } = self;
        let metadata = walpb::Metadata { node_id: Some(identity.member.0), cluster_id: Some(identity.cluster.0) };
        let mut wal = Wal::create(rt.clone(), dir, metadata, options)?;
        let newest_term = entries.last().map_or(0, raftpb::Entry::term).max(identity.applied_term.0);
        if hard_state.term() < newest_term {
            // The log of a member that was killed can lack the newest hard state. Then the member has not voted in the
            // newer term.
            (hard_state.term, hard_state.vote) = (Some(newest_term), Some(0));
        }
        hard_state.commit = Some(hard_state.commit().max(identity.applied.0));
        wal.append(&Batch { hard_state: Some(hard_state), entries: Vec::new(), sync: true })?;
        if identity.applied.0 > 0 {
            wal.record_snapshot(walpb::Snapshot {
                index: Some(identity.applied.0),
                term: Some(identity.applied_term.0),
                conf_state: Some(conf_state),
            })?;
        }
        let mut rest = entries;
        while !rest.is_empty() {
            let mut batch_bytes = 0;
            let fits = |entry: &&raftpb::Entry| {
                batch_bytes += entry.data().len();
                batch_bytes <= BATCH_BYTES
            };
            let (batch, after) = rest.split_at(rest.iter().take_while(fits).count().max(1));
            wal.append(&Batch { hard_state: None, entries: batch.to_vec(), sync: true })?;
            rest = after;
        }
        Ok(())
    }
}
