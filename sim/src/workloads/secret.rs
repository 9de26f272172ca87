//! A value that a client has deleted, and that the members' files must lose after its compaction.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_sim_world::clock::SimTime;

use crate::cluster::{Cluster, MemberMachine};

/// A value that was written once, and then deleted.
#[derive(Clone, Debug)]
pub struct Secret {
    pub(super) value: Bytes,
    /// When its put began.
    pub since: SimTime,
    pub(super) deleted_at: i64,
    /// The members that there have been when all were first seen to have finished its compaction.
    pub known_to: Option<BTreeSet<u64>>,
}

impl Secret {
    /// True if the member on `machine` runs, and has applied a compaction of the secret.
    pub fn is_compacted_at(&self, machine: &MemberMachine) -> bool {
        machine.member().is_some_and(|member| member.view().compact_revision().0 >= self.deleted_at)
    }

    pub(super) fn note_members(&mut self, cluster: &Cluster) {
        let views = cluster.members().iter().map(|of| Some(of.member()?.view())).collect::<Option<Vec<_>>>();
        if let Some(views) = views.filter(|_| self.known_to.is_none())
            && views.iter().all(|view| view.finished_compact_revision().0 >= self.deleted_at)
        {
            self.known_to = Some(views.iter().flat_map(|view| view.members()).map(|member| member.id.0).collect());
        }
    }

    /// Names a file of the running member that has the secret. The copies from before a repair may keep it, and so may those
    /// in other folders.
    pub fn found_at(&self, machine: &MemberMachine) -> Option<String> {
        let (member, disk) = (machine.member()?, &machine.disk);
        let folders = [member.config().member_dir(), member.config().snap_dir(), member.config().wal_path()];
        let files = folders.iter().flat_map(|dir| disk.names_in(dir).into_iter().flatten().map(|name| dir.join(name)));
        let mut own = files.filter(|path| path.extension().is_none_or(|end| end != "damaged"));
        let path = own.find(|path| disk.file_has(path, &self.value))?;
        Some(format!("{} of {} has the value that revision {} deleted", path.display(), machine.name, self.deleted_at))
    }
}
