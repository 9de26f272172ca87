//! What a timeline needs of the members' processes. The simulator and real programs differ only in this trait, so a
//! line means the same in both worlds.

use std::time::Duration;

use quorate_runtime::{BoxFuture, Rt};
use quorate_sim_world::disk::Death;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::net::MachineId;
use quorate_sim_world::rng::Rng;

use crate::actions::Action;
use crate::cluster::backup::KeptBackup;
use crate::cluster::settings::Setting;
use crate::timeline::{ProgramDeed, Quantity};

/// What a running member knows about leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftView {
    /// The member's own id.
    pub id: u64,
    /// The member's term.
    pub term: u64,
    /// The id of the leader, if the member knows one.
    pub leader: Option<u64>,
}

impl RaftView {
    /// True if the member takes itself for the leader.
    pub fn leads(&self) -> bool {
        self.leader == Some(self.id)
    }
}

/// Starts, harms and observes the processes of members. Errors say why the line of the timeline fails.
pub trait Processes: Send + Sync {
    /// The time between two checks of a condition.
    fn look_every(&self) -> Duration;

    /// Begins `work` in the background. The result completes at its end.
    fn spawn(&self, name: &str, work: BoxFuture<'static, Result<(), String>>)
    -> BoxFuture<'static, Result<(), String>>;

    /// The runtime for a further client.
    fn client_runtime(&self, number: u64) -> Rt;

    /// Starts the member with `flags` in addition to its settings, unless it runs. With `may_refuse` the run does not
    /// fail if the process ends by itself.
    fn start<'a>(
        &'a self,
        machine: MachineId,
        flags: &'a [Setting],
        may_refuse: bool,
    ) -> BoxFuture<'a, Result<(), String>>;

    /// Asks the member to stop, and waits until it has.
    fn stop(&self, machine: MachineId) -> BoxFuture<'_, ()>;

    /// Forgets a process that has ended by itself, so that another one can start.
    fn forget(&self, machine: MachineId);

    /// Ends the process, and gives the machine an empty disk.
    fn wipe(&self, machine: MachineId, death: Death) -> BoxFuture<'_, ()>;

    /// Prepares the machine, with an empty disk, for a member that was added. `members` has the peer URLs of each
    /// member, including the new one.
    fn assign(&self, machine: MachineId, members: Vec<Vec<String>>) -> BoxFuture<'_, ()>;

    /// Takes a backup of the running member.
    fn back_up(&self, _machine: MachineId) -> BoxFuture<'_, Result<KeptBackup, String>> {
        Box::pin(async { Err("these processes make no backups".to_owned()) })
    }

    /// Ends the process, and makes `backup` the data of its next start.
    fn restore(&self, machine: MachineId, _backup: KeptBackup) -> BoxFuture<'_, ()> {
        self.wipe(machine, Death::Kill)
    }

    /// Performs an action. False if there was no process or connection to act on.
    fn act<'a>(&'a self, action: &'a Action) -> BoxFuture<'a, Result<bool, String>>;

    /// Does something to the user's program.
    fn act_on_program(&self, _deed: ProgramDeed) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Err("this line needs a program: add --real PATH -- COMMAND".to_owned()) })
    }

    /// Waits a while for the crash that [`Action::CrashAfter`] has announced. False if too few disk calls came; the
    /// crash is then called off.
    fn burn_down(&self, machine: MachineId) -> BoxFuture<'_, bool>;

    /// Flips a bit in the log of a stopped member. Returns a sentence for the story.
    fn flip_a_bit(&self, machine: MachineId, rng: &mut Rng) -> std::io::Result<String>;

    /// What the member knows about leadership. `None` if it does not run.
    fn raft(&self, machine: MachineId) -> BoxFuture<'_, Option<RaftView>>;

    /// The value of `quantity` on this machine.
    fn number<'a>(&'a self, quantity: &'a Quantity, machine: MachineId) -> BoxFuture<'a, Result<u64, String>>;

    /// What the member held when it began to serve after its last start with `--force-new-cluster`.
    fn kept_when_forced(&self, machine: MachineId) -> Option<DeclaredLoss>;

    /// Why the last process ended, if it ended by itself. If it gave several reasons, one with `wanted` is preferred.
    fn last_words(&self, machine: MachineId, wanted: Option<&str>) -> Option<String>;

    /// Whether the member has logged `words`. `None` if that is unknown, because old lines were dropped.
    fn has_logged(&self, machine: MachineId, words: &str) -> Option<bool>;
}
