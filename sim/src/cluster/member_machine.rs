//! Tells what runs on the machine of a member, and with which settings.

use std::time::Duration;

use quorate_member::Member;
use quorate_runtime::net::Address;
use quorate_sim_world::disk::VolumeImage;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::{clock, lock};
use quorate_types::MemberId;

use super::{Depth, ForcedStart, MachineRole, MemberMachine, MemberServices, OTHER_PEER_PORT};

impl MemberMachine {
    pub(crate) fn has_desired_state(&self) -> bool {
        self.limits.settings.desired.is_some()
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.limits.settings.is_standby
    }

    /// The address at which the member serves clients.
    pub fn client_address(&self) -> Address {
        Address::Tcp(self.address)
    }

    /// Returns the running member, once it has started.
    pub fn member(&self) -> Option<Member> {
        lock(&self.state).process.as_ref().and_then(|process| process.member.clone())
    }

    /// Records that the member is ready to serve requests.
    pub(super) fn on_ready(&self, member: &Member) {
        let (mut state, view) = (lock(&self.state), member.view());
        state.ready_at.push(clock::now());
        if matches!(state.forced, ForcedStart::Asked | ForcedStart::Restored) {
            state.forced = ForcedStart::Done(match quorate_runtime::witness::take_raise(member.id().0) {
                Some((revision, to)) => DeclaredLoss { at: clock::now(), revision, raised_to: Some(to) },
                None => DeclaredLoss::unraised(clock::now(), view.revision().0),
            });
        }
    }

    /// The first time from `since` on at which a member became ready here.
    pub(crate) fn first_ready(&self, since: clock::SimTime) -> Option<clock::SimTime> {
        lock(&self.state).ready_at.iter().copied().find(|at| *at >= since)
    }

    /// The time at which the member became ready after its last start with `--force-new-cluster`, and its revision
    /// then. `None` until it is ready after that start.
    pub fn kept_when_forced(&self) -> Option<DeclaredLoss> {
        match lock(&self.state).forced {
            ForcedStart::Done(kept) => Some(kept),
            ForcedStart::No | ForcedStart::Asked | ForcedStart::Restored => None,
        }
    }

    /// How much of the member's surroundings is as in production.
    pub fn depth(&self) -> Depth {
        self.limits.depth
    }

    /// Returns the services for clients of the running process, once it serves them.
    pub fn server(&self) -> Option<MemberServices> {
        lock(&self.state).process.as_ref().filter(|process| !process.exited).and_then(|process| process.server.clone())
    }

    /// A peer URL of this machine at which no process listens.
    pub(crate) fn other_peer_url(&self) -> String {
        format!("{}://{}:{OTHER_PEER_PORT}", self.limits.scheme(), self.address.ip())
    }

    /// The release of the next process.
    pub(crate) fn release(&self) -> &'static str {
        lock(&self.state).release
    }

    /// Installs a release: each process that starts from now on uses it.
    pub(crate) fn install(&self, release: &'static str) {
        lock(&self.state).release = release;
    }

    /// True once the member that is meant to run here has been started successfully, so that other members know it.
    pub(crate) fn has_run(&self) -> bool {
        lock(&self.state).has_run
    }

    /// True if one of `members` has this machine's peer URL. `members` has the peer URLs of each member.
    pub(crate) fn is_among(&self, members: &[Vec<String>]) -> bool {
        members.iter().any(|urls| urls.contains(&self.peer_url))
    }

    /// True if no member is meant to run here now.
    pub fn is_spare(&self) -> bool {
        lock(&self.state).role == MachineRole::Spare
    }

    /// True if there is a process. It may still be starting, or be paused.
    pub(crate) fn is_running(&self) -> bool {
        lock(&self.state).process.is_some()
    }

    pub(crate) fn is_paused(&self) -> bool {
        lock(&self.state).process.as_ref().is_some_and(|process| process.paused_since.is_some())
    }

    /// True if the simulator has injected a disk error into the running process or cut its power by a fuse. Then the
    /// process may refuse to start, or stop.
    pub(crate) fn is_excused(&self) -> bool {
        let errors = self.disk.counters().errors;
        let failed = lock(&self.state).process.as_ref().is_some_and(|process| errors > process.errors_before);
        failed || self.disk.is_fuse_blown()
    }

    /// True if the last responses of an excused process may still be on their way.
    pub(crate) fn has_excused_responses(&self) -> bool {
        lock(&self.state).excused_end.is_some_and(|end| clock::now().since(end) < self.request_timeout())
    }

    /// For each process so far: false if a fault has excused its failure.
    pub(crate) fn judged_processes(&self) -> impl Iterator<Item = bool> + use<> {
        let (starts, excused) = (self.starts(), lock(&self.state).excused);
        (0..starts).map(move |number| number >= excused)
    }

    /// Why the last process ended, if it ended by itself.
    pub fn last_words(&self) -> Option<String> {
        lock(&self.state).last_words.clone()
    }

    pub(super) fn may_refuse(&self) -> bool {
        self.has_foreign_volume() || lock(&self.state).process.as_ref().is_some_and(|process| process.may_refuse)
    }

    /// Gives `--force-new-cluster` to each start from now on. It must have no effect.
    pub(crate) fn keep_force_flag(&self) {
        lock(&self.state).force_flag = Some(true);
    }

    pub(crate) fn drop_force_flag(&self) {
        lock(&self.state).force_flag.iter_mut().for_each(|stands| *stands = false);
    }

    pub(crate) fn has_had_force_flag(&self) -> bool {
        lock(&self.state).force_flag.is_some()
    }

    /// Mounts `volume` in place of the machine's present one. No process may run. No member may start on one that `is_foreign`.
    pub(crate) fn mount(&self, volume: VolumeImage, is_foreign: bool) {
        self.disk.put_back(volume);
        lock(&self.state).has_foreign_volume = is_foreign;
    }

    pub(crate) fn has_foreign_volume(&self) -> bool {
        lock(&self.state).has_foreign_volume
    }

    /// True if a start with `--force-new-cluster` was cut off, and the running process was started without this flag.
    /// The member refuses to start until a start with the flag has succeeded.
    pub(super) fn is_halfway(&self) -> bool {
        let state = lock(&self.state);
        state.forced == ForcedStart::Asked && state.process.as_ref().is_some_and(|process| !process.forces)
    }

    /// How long the member waits for a proposed request to be applied, by its own clock.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.limits.settings.request_timeout()
    }

    /// The member's data directory.
    pub fn data_dir(&self) -> &std::path::Path {
        &self.limits.settings.data_dir
    }

    /// The folder in which the member keeps its log.
    pub(crate) fn wal_path(&self) -> std::path::PathBuf {
        self.limits.settings.wal_path()
    }

    /// The file in which the member keeps its database.
    pub fn database_path(&self) -> std::path::PathBuf {
        self.limits.settings.database_path()
    }

    pub(crate) fn lineage_path(&self) -> std::path::PathBuf {
        self.limits.settings.member_dir().join("quorate.history")
    }

    pub(crate) fn record_path(&self) -> std::path::PathBuf {
        self.limits.settings.member_dir().join("quorate.mending")
    }

    /// The token from which an initial member on this machine derives its ids, unless a flag gives another one.
    pub(crate) fn cluster_token(&self) -> &str {
        &self.limits.settings.initial_cluster_token
    }

    /// Returns the ID of the last member that was started here.
    pub(crate) fn last_member(&self) -> Option<MemberId> {
        lock(&self.state).started_as.last().copied()
    }

    /// How many processes were started here.
    pub fn starts(&self) -> u64 {
        lock(&self.state).starts
    }
}
