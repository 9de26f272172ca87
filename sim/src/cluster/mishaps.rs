//! Lets the files of members meet mishaps, and tells when a member is sound again.

use std::ops::Range;
use std::sync::Arc;

use quorate_member::offline::StoppedMember;
use quorate_runtime::disk::Disk as _;
use quorate_runtime::sync::oneshot;
use quorate_runtime::{Rt, witness};
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::disk::{Death, SimDisk};
use quorate_sim_world::mishap::{LogLoss, Mishap};
use quorate_sim_world::net::MachineId;
use quorate_sim_world::process::runtime::SimRuntime;
use quorate_sim_world::trace::Trace;
use quorate_sim_world::{World, lock};
use quorate_types::MemberId;

use super::{Cluster, MemberMachine, Struck};

impl Cluster {
    /// False if the machine has no such files, or no image.
    pub(crate) fn strike_files(&self, machine: &MemberMachine, mishap: Mishap) -> bool {
        let disk = &machine.disk;
        let has_struck = match mishap {
            Mishap::DatabaseRots => disk.rot_anywhere(&machine.database_path()).is_some(),
            Mishap::LogRots => {
                let mut names = disk.names_in(&machine.wal_path()).unwrap_or_default();
                names.retain(|name| name.ends_with(".wal"));
                // In the last segment, damage can look like a torn write.
                let closed = names.iter().rev().nth(1);
                closed.and_then(|name| disk.rot_anywhere(&machine.wal_path().join(name))).is_some()
            }
            Mishap::RecordRots | Mishap::LineageRots => {
                self.kill(machine, Death::Kill);
                let path = if mishap == Mishap::RecordRots { machine.record_path() } else { machine.lineage_path() };
                disk.rot_anywhere(&path).is_some()
            }
            Mishap::DatabaseVanishes | Mishap::LineageVanishes => {
                self.kill(machine, Death::Kill);
                let is_lineage = mishap == Mishap::LineageVanishes;
                lock(&machine.state).has_lost_lineage |= is_lineage;
                let path = if is_lineage { machine.lineage_path() } else { machine.database_path() };
                let is_removed = disk.begin_process().remove_file(&path).is_ok();
                disk.end_process(Death::Exit, clock::now());
                is_removed
            }
            Mishap::VolumeIsLost => {
                self.wipe(machine, Death::PowerFailure);
                true
            }
            Mishap::ImageIsTaken => {
                self.kill(machine, Death::Kill);
                let image = (disk.image(), machine.last_member());
                lock(&machine.state).image = Some(image);
                return true;
            }
            Mishap::ImageIsPutBack => {
                let Some((image, member)) = lock(&machine.state).image.clone() else { return false };
                self.kill(machine, Death::Kill);
                disk.put_back(image);
                machine.drop_force_flag();
                member.iter().for_each(|id| witness::release(id.0));
                true
            }
        };
        if has_struck {
            let passes = machine.member().map_or(0, |member| member.metrics().healing.passes());
            let commits = machine.commits();
            let mut state = lock(&machine.state);
            let struck = Struck { at: clock::now(), mishap, process: state.starts, passes, commits, overcome: None };
            state.mishaps.push(struck);
            (state.is_restored, state.is_harmed) = (false, true);
        }
        has_struck
    }

    /// True if the member on `machine` serves, has read all its files since their last mishap, and is a voter for every
    /// member that serves.
    pub(crate) fn is_sound(&self, machine: &MemberMachine) -> bool {
        let Some(member) = machine.member().filter(|member| machine.server().is_some() && !member.is_stopping()) else {
            return false;
        };
        let process = machine.starts();
        let last = lock(&machine.state).mishaps.last().copied();
        // The pass that was under way may have missed it.
        let passes = last.map_or(0, |last| if last.process == process { last.passes + 2 } else { 1 });
        let mut serving = self.members().into_iter().filter(|of| of.server().is_some()).filter_map(|of| of.member());
        let is_voter = |other: quorate_member::Member| {
            other.view().members().iter().any(|known| known.id == member.id() && !known.is_learner)
        };
        member.metrics().healing.passes() >= passes && member.damage().is_none() && serving.all(is_voter)
    }

    /// The time in which the member on `machine` may take an alarm for that of its disk: until three request timeouts after
    /// the disk's last limit, or after a later start (docs/compat.md).
    pub(crate) fn fears_for_room(&self, machine: &MemberMachine) -> Range<SimTime> {
        let Range { start, end } = machine.disk.limited();
        let starts = self.installed().into_iter().filter(|of| of.machine == machine.machine).map(|of| of.at);
        start..if end == SimTime::NEVER { end } else { starts.fold(end, Ord::max).plus(3 * machine.request_timeout()) }
    }

    /// The machines whose volume has gone back, each with the time.
    pub(crate) fn rollbacks(&self) -> Vec<(MachineId, SimTime)> {
        let mishaps = |machine: &MemberMachine| lock(&machine.state).mishaps.clone();
        let all = self
            .machines
            .iter()
            .flat_map(|machine| mishaps(machine).into_iter().map(|struck| (machine.machine, struck)));
        all.filter(|(_, struck)| struck.mishap == Mishap::ImageIsPutBack)
            .map(|(machine, struck)| (machine, struck.at))
            .collect()
    }
}

impl MemberMachine {
    /// Tells the id of the next member that starts here. It gets no message from a peer until the other part is dropped.
    pub(crate) fn hold_next_start(&self) -> oneshot::Receiver<(MemberId, oneshot::Sender<()>)> {
        let (holder, started) = oneshot::channel();
        lock(&self.state).holder = Some(holder);
        started
    }

    /// Notes that the member has overcome all mishaps so far.
    pub(crate) fn note_sound(&self) {
        // Rot in a page that no read uses shows only when redb checks its file after a crash.
        let hides_rot = self.disk.has_rotted(&self.database_path());
        let (now, mut state) = ((clock::now(), self.last_member()), lock(&self.state));
        state.is_harmed &= hides_rot;
        state.mishaps.iter_mut().for_each(|struck| _ = struck.overcome.get_or_insert(now));
    }

    /// The times in which this machine's member had to fear for its log.
    pub(crate) fn log_losses(&self) -> Vec<LogLoss> {
        let loss = |struck: &Struck| {
            let (to, kept) = struck.overcome.unwrap_or((SimTime::NEVER, None));
            LogLoss { peer_url: self.peer_url.clone(), from: struck.at, to, sound_id: kept.map(|id| id.0) }
        };
        lock(&self.state).mishaps.iter().filter(|struck| struck.mishap.costs_the_log()).map(loss).collect()
    }

    /// The last entry that the files of the stopped member prove committed, and its term.
    pub(crate) fn committed_on_disk(&self, world: &World) -> Result<(u64, u64), String> {
        let found = self.open_copy(world)?;
        Ok((found.hard_state.commit().max(found.store.applied().0.0), found.hard_state.term()))
    }

    /// Opens a copy of the files of the stopped member, so that the member finds them as they are.
    pub(crate) fn open_copy(&self, world: &World) -> Result<StoppedMember, String> {
        let copy = SimDisk::new(self.machine, world.rng("copy of a disk"), Trace::default());
        copy.put_back(self.disk.image());
        let rt: Rt = Arc::new(SimRuntime::new(world, self.machine, "reader of a copy", &copy));
        StoppedMember::open(&rt, &self.limits.settings).map_err(|error| error.to_string())
    }

    /// Notes what a forced start must keep, if the files of the stopped member can be read.
    pub(crate) fn note_committed(&self, world: &World) {
        let committed = self.committed_on_disk(world).ok().map(|(index, _)| index);
        // A second try finds the entries of the first, or those of an older image.
        let noted = &mut lock(&self.state).committed_when_forced;
        *noted = noted.iter().copied().chain(committed).min();
    }

    pub(crate) fn take_committed(&self) -> Option<u64> {
        lock(&self.state).committed_when_forced.take()
    }

    /// True if a mishap can explain a repair now.
    pub(super) fn is_harmed(&self) -> bool {
        lock(&self.state).is_harmed
    }

    /// True until the database is written after it has rotted. No scrub reads redb's own tables: a commit either writes
    /// them anew from the cache, or fails.
    pub(crate) fn may_hide_rot(&self) -> bool {
        let mishaps = lock(&self.state).mishaps.clone();
        let rot = mishaps.iter().rfind(|struck| struck.mishap == Mishap::DatabaseRots);
        // The commit that was under way may have come first.
        rot.is_some_and(|rot| self.commits() <= if rot.process == self.starts() { rot.commits + 1 } else { 0 })
    }

    /// True if a bit was flipped in the present database, or in a present file of the log.
    pub(crate) fn has_a_rotten_file(&self) -> bool {
        let names = self.disk.names_in(&self.wal_path()).unwrap_or_default();
        let mut paths = names.iter().map(|name| self.wal_path().join(name)).chain([self.database_path()]);
        paths.any(|path| self.disk.has_rotted(&path))
    }

    /// How often the running member has written its database.
    fn commits(&self) -> u64 {
        let families = self.member().map(|member| member.metrics().registry().gather()).unwrap_or_default();
        let times = families.iter().find(|family| family.name() == "etcd_disk_backend_commit_duration_seconds");
        times.map_or(0, |times| times.get_metric()[0].get_histogram().get_sample_count())
    }

    /// True if the machine has not been seen sound since its last mishap.
    pub(super) fn is_healing(&self) -> bool {
        lock(&self.state).mishaps.last().is_some_and(|struck| struck.overcome.is_none())
    }

    /// The mishaps of this machine so far.
    pub(crate) fn mishaps(&self) -> Vec<Mishap> {
        lock(&self.state).mishaps.iter().map(|struck| struck.mishap).collect()
    }
}
