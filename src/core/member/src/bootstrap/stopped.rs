//! Opens the files of a member that does not run, and checks that they belong together.

use prost::Message as _;
use quorate_proto::raftpb;
use quorate_raft::log::EntryId;
use quorate_raft::wal::{self, Recovered, SnapshotPosition, Wal};
use quorate_runtime::{Rt, invariant_in_tests};
use quorate_store::Store;
use quorate_types::lineage::Lineage;
use quorate_types::{ClusterId, LogIndex, MemberId};

use super::wal_options;
use crate::config::MemberConfig;
use crate::data::files::data_dir::DataDirError;
use crate::data::files::etcd_db;
use crate::data::files::start_error::StartError;
use crate::data::lineage::file::{self as lineage_file, LineageFile};
use crate::data::lineage::{self, LogOutline};
use crate::peers::incoming;

/// The data of a member that does not run, as its next start finds them. The offline tools use them too.
pub struct StoppedMember {
    /// The member's id.
    pub id: MemberId,
    /// The id of its cluster.
    pub cluster_id: ClusterId,
    /// The database. Entries after [`Store::durable_index`] were not applied to it.
    pub store: Store,
    /// The log, open for appending.
    pub wal: Wal,
    /// The position before the first of `entries`. It is not beyond the database.
    pub base: EntryId,
    /// The log's entries after `base`, committed or not.
    pub entries: Vec<raftpb::Entry>,
    /// Term, vote and commit index as the log has them. The database may know that more is committed.
    pub hard_state: raftpb::HardState,
}

pub(super) fn conf_change(entry: &raftpb::Entry) -> Option<raftpb::ConfChange> {
    let is_change = entry.r#type() == raftpb::EntryType::EntryConfChange;
    // It was decoded when it entered the log.
    is_change.then(|| raftpb::ConfChange::decode(entry.data()).expect("a configuration change in the log"))
}

impl StoppedMember {
    /// Opens the data. Finishes what a crash has interrupted: a snapshot that was received takes effect, and the torn
    /// end of the log is cut off. The caller holds the directory's lock.
    pub fn open(rt: &Rt, config: &MemberConfig) -> Result<Self, StartError> {
        // Tools open members on read-only disks, too.
        let _ = etcd_db::link_equal_copy(rt, &config.snap_dir());
        incoming::settle(rt, config)?;
        let store = Store::open(rt, &config.database_path(), config.store_options())?;
        let durable = store.durable_index();
        let wal_path = config.wal_path();
        let base = wal::newest_snapshot(rt, &wal_path, durable)?.unwrap_or(SnapshotPosition::START);
        invariant_in_tests!(base.index <= durable, "the log is replayed from the database's last entry at the latest");
        let (wal, recovered) = Wal::open(rt.clone(), &wal_path, base, durable, wal_options(config))?;
        let Recovered { metadata, hard_state, entries, torn, .. } = recovered;
        if let Some(torn) = torn {
            tracing::warn!(
                file = %torn.file.display(),
                offset = torn.offset_bytes,
                lost_bytes = torn.lost_bytes,
                "the log ended in a write that was never acknowledged; it was cut off"
            );
        }
        let id = MemberId(metadata.node_id.unwrap_or(0));
        let cluster_id = ClusterId(metadata.cluster_id.unwrap_or(0));
        let base = EntryId { index: base.index.0, term: base.term.0 };
        Ok(Self { id, cluster_id, store, wal, base, entries, hard_state })
    }

    /// Returns an error if the log ends before the last entry that the database holds.
    pub fn check_log_end(&self, config: &MemberConfig) -> Result<(), StartError> {
        let (last, durable) = (self.last_index(), self.store.durable_index());
        if last >= durable {
            return Ok(());
        }
        Err(StartError::mismatch(
            &config.wal_path(),
            &format!(
                "the log ends at entry {last}, yet the database holds entries up to {durable}: the log was lost in part"
            ),
        ))
    }

    /// The lineage in the member's file; empty if there is none.
    pub fn saved_lineage(&self, rt: &Rt, config: &MemberConfig) -> std::io::Result<Lineage> {
        let saved = lineage_file::read(rt, config)?.filter(|(of, _)| *of == (self.id, self.cluster_id));
        Ok(saved.map(|(_, lineage)| lineage).unwrap_or_default())
    }

    /// The lineage that the database names. In term 1 each start derives the lineage anew.
    pub fn named_lineage(&self) -> Option<Lineage> {
        let (applied, term) = self.store.applied();
        self.store.notes().lineage.as_ref().filter(|named| named.id() != 0 && term.0 > 1).map(|it| it.up_to(applied.0))
    }

    /// Why the database is not a state of this log, although it may end in the right term.
    pub fn foreign_database(&self, saved: &Lineage) -> Option<String> {
        let (store, revision) = (&self.store, self.store.revision());
        let (applied, term) = store.applied();
        let why = match &store.notes().lineage {
            // In term 1 each start derives the lineage anew.
            Some(named) => saved.conflict(&named.up_to(applied.0)).filter(|_| term.0 > 1),
            None if saved.is_in_database && applied.0 > 0 => {
                Some(format!("it names no lineage, and this member's database has named {saved}"))
            }
            None => None,
        };
        if why.is_some() {
            return why;
        }
        // The rest also finds files that were copied into a directory of release 0.4.0.
        if term.0 == 1 && saved.id() != 0 && !saved.may_begin_with(revision.0, content(store)) {
            return Some(format!(
                "it was bootstrapped or restored at revision {revision}, and the WAL's cluster began with other data"
            ));
        }
        let (index, id) = store.last_request()?;
        let entry = self.entries.iter().find(|entry| entry.index() == index.0)?;
        (lineage::request_id(entry) != id).then(|| format!("they have different requests at index {index}"))
    }

    /// The last entry of the log.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.entries.last().and_then(|entry| entry.index).unwrap_or(self.base.index))
    }
}

/// The saved lineage, with what the log and the database add to it.
pub(super) fn recover_lineage(
    rt: &Rt,
    config: &MemberConfig,
    found: &StoppedMember,
    first_volumes: &[u64],
) -> Result<Lineage, StartError> {
    let (owner, path) = ((found.id, found.cluster_id), lineage_file::path(config));
    let io = |source| DataDirError::Io { path: path.clone(), source };
    let saved = found.saved_lineage(rt, config).map_err(io)?;
    let stand_in = found.named_lineage().filter(|_| saved == Lineage::default());
    let (is_from_database, saved) = (stand_in.is_some(), stand_in.unwrap_or(saved));
    let (applied, last) = (found.store.applied(), found.last_index().0);
    let commit = found.hard_state.commit().max(applied.0.0);
    // Only a bootstrap or a restore writes term 1, whichever tool has made it.
    let mut lineage = if found.hard_state.term() == 1 && commit == last && last > 0 {
        Lineage::begin(found.store.revision().0, last, if saved.id() == 0 { saved.parent() } else { 0 })
            .with_content(content(&found.store))
    } else {
        saved.up_to(if config.force_new_cluster { commit } else { last })
    };
    lineage.note_first_volumes(first_volumes);
    let kept = (lineage.end() < saved.end()).then(|| lineage.clone());
    // Without an id, the oldest entries are what tells this log from another one.
    let whole = (lineage.id() == 0).then(|| LogOutline::read(rt, config)).filter(|(.., read)| read.is_ok());
    let mut outline = whole.map(|(outline, ..)| outline).unwrap_or_default();
    outline.cut_after(found.base.index);
    found.entries.iter().for_each(|entry| outline.push(entry));
    outline.add_to(&mut lineage, commit).map_err(|why| {
        if is_from_database {
            return StartError::other_database(config, &why);
        }
        let what = format!(
            "the WAL in {} is of another lineage than this directory: {why}. Check --wal-dir and the mounts. If both belong \
             together, remove this file",
            config.wal_path().display()
        );
        StartError::Mismatch { path: path.clone(), what }
    })?;
    let mut of_database = Lineage::default();
    of_database.reach(applied.0.0, applied.1.0);
    let why = lineage.conflict(&of_database).filter(|_| saved.id() != 0).or_else(|| found.foreign_database(&saved));
    if let Some(why) = why {
        return Err(StartError::other_database(config, &why));
    }
    // The voters are those of today, so the comparison stops counting once this member has forced a new cluster.
    let (comparison, voters) = (&found.store.notes().comparison, &found.store.conf_state().voters);
    let outvoted = comparison.as_ref().and_then(|comparison| comparison.outvotes(found.id.0, voters));
    if let Some(why) = outvoted.filter(|_| !config.force_new_cluster) {
        return Err(StartError::Inconsistent(format!(
            "found data inconsistency with peers: {why}. --auto-repair=diverged fetches the majority's data. Without that flag"
        )));
    }
    if let Some(kept) = kept {
        // The log may get other entries at these indexes.
        LineageFile::open(rt, config, owner).and_then(|file| file.save(&kept)).map_err(io)?;
    }
    lineage.adopt(&of_database);
    invariant_in_tests!(lineage.end().0 <= last, "the lineage claims no entry that the log lacks");
    Ok(lineage)
}

/// The hash of a database that was just bootstrapped or restored. It is 0 for a damaged one, which is left to the repair.
pub(super) fn content(store: &Store) -> u64 {
    store.reader().view().hash_of_data().unwrap_or(0)
}
