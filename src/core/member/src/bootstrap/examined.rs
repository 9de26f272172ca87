//! Opens the files of a member that restarts, and checks them. Nothing is added to the log yet.

use quorate_runtime::Rt;
use quorate_runtime::disk::FileLock;
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;
use quorate_types::lineage::Lineage;

use super::stopped::conf_change;
use super::stopped::{StoppedMember, recover_lineage};
use crate::config::MemberConfig;
use crate::data::files::data_dir::{self, DataDirError, DirContent};
use crate::data::files::etcd_db;
use crate::data::files::start_error::StartError;

/// The open files of a member that can restart.
pub struct Examined {
    /// The database and the log.
    pub stopped: StoppedMember,
    /// The lineage that they show.
    pub lineage: Lineage,
    /// The members after the last committed entry, which the database may not have yet.
    pub members: Vec<StoredMember>,
    /// The members that were removed by then.
    pub removed: Vec<MemberId>,
    pub(super) lock: Box<dyn FileLock>,
}

/// Locks the directory, and opens the member in it. Blocking.
///
/// # Errors
/// The files are damaged or do not belong together, or the member was removed.
pub fn examine(rt: &Rt, config: &MemberConfig, first_volumes: &[u64]) -> Result<Examined, StartError> {
    match data_dir::claim(rt, config)? {
        (DirContent::Member, lock) => Examined::of(rt, config, first_volumes, lock),
        (DirContent::Nothing, _) => {
            Err(StartError::mismatch(&config.wal_path(), "the log was there a moment ago, and is gone"))
        }
    }
}

impl Examined {
    pub(super) fn of(
        rt: &Rt,
        config: &MemberConfig,
        first_volumes: &[u64],
        lock: Box<dyn FileLock>,
    ) -> Result<Self, StartError> {
        let found = StoppedMember::open(rt, config)?;
        let mut membership = found.store.membership();
        if membership.is_removed(found.id) && !config.force_new_cluster {
            return Err(StartError::Removed { id: found.id });
        }
        found.check_log_end(config)?;
        let path = config.snap_dir().join("db");
        if etcd_db::is_other_database(rt, &config.snap_dir())
            .map_err(|source| DataDirError::Io { path: path.clone(), source })?
        {
            let what = "this is another database than quorate.redb beside it, which has the member's data. Move it out of the \
                    directory. To use its data instead, also move `member` away, and run `quorateutl snapshot restore FILE \
                    --skip-hash-check`";
            return Err(StartError::Mismatch { path, what: what.to_owned() });
        }
        let lineage = recover_lineage(rt, config, &found, first_volumes)?;
        let committed = found.store.durable_index().0 + 1..=found.hard_state.commit();
        let unapplied = found.entries.iter().filter(|entry| committed.contains(&entry.index()));
        unapplied.filter_map(conf_change).for_each(|change| _ = membership.apply(&change, config.max_learners));
        Ok(Self {
            members: membership.members().to_vec(),
            stopped: found,
            lineage,
            removed: membership.removed().to_vec(),
            lock,
        })
    }
}
