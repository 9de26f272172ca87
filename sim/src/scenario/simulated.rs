//! The [`Processes`] of the simulated world.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_member::Member;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::sync::oneshot;
use quorate_runtime::{BoxFuture, Rt};
use quorate_sim_world::disk::Death;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_sim_world::net::MachineId;
use quorate_sim_world::rng::Rng;

use super::processes::{Processes, RaftView};
use crate::actions::Action;
use crate::cluster::backup::KeptBackup;
use crate::cluster::settings::Setting;
use crate::cluster::{FORCE_NEW_CLUSTER, MemberMachine, client_runtime};
use crate::faults::Stage;
use crate::faults::crash_in_call::{FuseOutcome, burn_down};
use crate::log::LogCollector;
use crate::timeline::Quantity;

/// The error of a line that the simulated world cannot play.
const ONLY_REAL: &str = "only real processes can play this line: use --real";

/// The simulated processes of a stage, with the lines that they log.
pub struct Simulated {
    pub stage: Arc<Stage>,
    pub log: LogCollector,
}

impl Simulated {
    fn machine(&self, number: MachineId) -> &Arc<MemberMachine> {
        self.stage.cluster.machine(number)
    }

    fn read(&self, quantity: &Quantity, machine: MachineId) -> Result<u64, String> {
        let machine = self.machine(machine);
        let member = machine.member().ok_or_else(|| format!("{} does not run", machine.name))?;
        Ok(match quantity {
            Quantity::Term => member.raft_status().term.0,
            Quantity::Revision => member.view().revision().0 as u64,
            Quantity::Applied => member.raft_status().applied.0,
            Quantity::Members => member.view().members().len() as u64,
            Quantity::Learners => member.view().members().iter().filter(|member| member.is_learner).count() as u64,
            Quantity::Leases => member.leases().len() as u64,
            Quantity::LeasedKeys => leased_keys(&member)?,
            Quantity::AuthRevision => member.view().auth().revision(),
            Quantity::Users => member.view().auth().users().size() as u64,
            Quantity::V2Index => member.v2_index(),
            Quantity::Roles => member.view().auth().roles().size() as u64,
            Quantity::Alarms => member.view().alarms().len() as u64,
            Quantity::OwnAlarms => {
                member.view().alarms().iter().filter(|alarm| alarm.member_id == member.id().0).count() as u64
            }
            Quantity::Files => return Err(ONLY_REAL.to_owned()),
        })
    }
}

impl Processes for Simulated {
    fn look_every(&self) -> Duration {
        Duration::from_millis(20)
    }

    fn spawn(
        &self,
        name: &str,
        work: BoxFuture<'static, Result<(), String>>,
    ) -> BoxFuture<'static, Result<(), String>> {
        let task = self.stage.world.new_node(name).spawn(work);
        Box::pin(async move { task.await.expect("a task of the timeline runs to its end") })
    }

    fn client_runtime(&self, number: u64) -> Rt {
        client_runtime(&self.stage.world, number)
    }

    fn start<'a>(
        &'a self,
        machine: MachineId,
        flags: &'a [Setting],
        may_refuse: bool,
    ) -> BoxFuture<'a, Result<(), String>> {
        if flags.iter().any(Setting::is_verbatim) {
            return Box::pin(ready(Err(ONLY_REAL.to_owned())));
        }
        if flags.iter().any(|flag| flag.name == FORCE_NEW_CLUSTER) && !self.machine(machine).is_running() {
            self.machine(machine).note_committed(&self.stage.world);
        }
        self.stage.cluster.start_with(self.machine(machine), flags.to_vec(), may_refuse);
        Box::pin(ready(Ok(())))
    }

    fn stop(&self, machine: MachineId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.stage.cluster.stop(self.machine(machine)).await;
        })
    }

    fn forget(&self, machine: MachineId) {
        self.stage.cluster.kill(self.machine(machine), Death::Exit);
    }

    fn wipe(&self, machine: MachineId, death: Death) -> BoxFuture<'_, ()> {
        self.stage.cluster.wipe(self.machine(machine), death);
        Box::pin(ready(()))
    }

    fn assign(&self, machine: MachineId, members: Vec<Vec<String>>) -> BoxFuture<'_, ()> {
        self.stage.cluster.assign(self.machine(machine), members);
        Box::pin(ready(()))
    }

    /// The code of the backup tool runs in the member's own process, because a simulated disk serves one process at a time.
    fn back_up(&self, machine: MachineId) -> BoxFuture<'_, Result<KeptBackup, String>> {
        let machine = self.machine(machine);
        Box::pin(async move {
            let running = machine.server().zip(machine.member());
            let (server, member) = running.ok_or_else(|| format!("{} does not run", machine.name))?;
            let (rt, data_dir) = (server.rt.clone(), member.config().data_dir.clone());
            let (reply, taken) = oneshot::channel();
            server.rt.spawn(Box::pin(async move { drop(reply.send(KeptBackup::take(&rt, &data_dir).await)) }));
            taken.await.map_err(|_| format!("{} has died", machine.name))?.map_err(|error| error.to_string())
        })
    }

    fn restore(&self, machine: MachineId, backup: KeptBackup) -> BoxFuture<'_, ()> {
        self.stage.cluster.restore(self.machine(machine), backup);
        Box::pin(ready(()))
    }

    fn act<'a>(&'a self, action: &'a Action) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(ready(Ok(self.stage.act(action))))
    }

    fn burn_down(&self, machine: MachineId) -> BoxFuture<'_, bool> {
        Box::pin(async move { burn_down(&self.stage, self.machine(machine)).await != FuseOutcome::Never })
    }

    fn flip_a_bit(&self, machine: MachineId, rng: &mut Rng) -> std::io::Result<String> {
        super::rot::flip_a_bit(self.machine(machine), rng)
    }

    fn raft(&self, machine: MachineId) -> BoxFuture<'_, Option<RaftView>> {
        let view = self.machine(machine).member().map(|member| {
            let status = member.raft_status();
            RaftView { id: member.id().0, term: status.term.0, leader: status.leader.map(|leader| leader.0) }
        });
        Box::pin(ready(view))
    }

    fn number<'a>(&'a self, quantity: &'a Quantity, machine: MachineId) -> BoxFuture<'a, Result<u64, String>> {
        Box::pin(ready(self.read(quantity, machine)))
    }

    fn kept_when_forced(&self, machine: MachineId) -> Option<DeclaredLoss> {
        self.machine(machine).kept_when_forced()
    }

    fn last_words(&self, machine: MachineId, _wanted: Option<&str>) -> Option<String> {
        self.machine(machine).last_words()
    }

    fn has_logged(&self, machine: MachineId, words: &str) -> Option<bool> {
        self.log.has(machine, words)
    }
}

/// The number of keys in this member's store that are attached to leases.
fn leased_keys(member: &Member) -> Result<u64, String> {
    let zero = Bytes::from_static(b"\0");
    let all = RangeRequest { key: zero.clone(), range_end: zero, ..Default::default() };
    let rows = member.view().range(&all).map_err(|error| error.to_string())?.kvs;
    let is_leased = |row: &&Bytes| KeyValue::decode((*row).clone()).is_ok_and(|row| row.lease != 0);
    Ok(rows.iter().filter(is_leased).count() as u64)
}
