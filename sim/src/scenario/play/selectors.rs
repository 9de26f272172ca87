//! Finds the machines that a line of a timeline names, such as `the leader`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_sim_world::net::MachineId;

use super::Player;
use crate::cluster::MemberMachine;
use crate::scenario::processes::RaftView;
use crate::timeline::MachineSelector;

/// How long a line waits for a leader if it needs one.
const LEADER_WAIT: Duration = Duration::from_secs(20);

impl Player {
    fn running(&self) -> impl Iterator<Item = &Arc<MemberMachine>> {
        self.stage.cluster.machines.iter().filter(|machine| !machine.is_spare())
    }

    /// What each running member of the cluster knows about leadership.
    pub(super) async fn raft_views(&self) -> Vec<(MachineId, RaftView)> {
        let ask =
            async |machine: &Arc<MemberMachine>| Some((machine.machine, self.processes.raft(machine.machine).await?));
        join_all(self.running().map(ask)).await.into_iter().flatten().collect()
    }

    /// The machine of the leader. If several members lead, the highest term counts.
    pub(super) async fn leader(&self) -> Option<MachineId> {
        let leading = self.raft_views().await.into_iter().filter(|(_, view)| view.leads());
        let (term, machine) = leading.map(|(machine, view)| (view.term, machine)).max()?;
        self.meter.iter().for_each(|meter| meter.saw_leader(term));
        Some(machine)
    }

    pub(super) async fn one(&mut self, who: &MachineSelector) -> Result<MachineId, String> {
        match self.which(who).await?[..] {
            [machine] => Ok(machine),
            ref machines => Err(format!("{who} must be one machine; it is {}", machines.len())),
        }
    }

    pub(super) async fn machines_of(&mut self, who: &MachineSelector) -> Result<Vec<Arc<MemberMachine>>, String> {
        Ok(self.which(who).await?.into_iter().map(|machine| Arc::clone(self.stage.cluster.machine(machine))).collect())
    }

    pub(super) async fn which(&mut self, who: &MachineSelector) -> Result<Vec<MachineId>, String> {
        let members = || -> Vec<MachineId> { self.running().map(|machine| machine.machine).collect() };
        Ok(match who {
            // Clients have machines too, whose names begin with `c`.
            MachineSelector::Machine(machine)
                if *machine > self.stage.cluster.machines.len() as u64 && who.to_string().starts_with('m') =>
            {
                return Err(format!("there is no machine {who}: add spare machines in the line `cluster:`"));
            }
            MachineSelector::Machine(machine) => vec![*machine],
            MachineSelector::All => members(),
            MachineSelector::AnyMember => {
                let members = members();
                vec![*self.rng.pick(&members)]
            }
            MachineSelector::Leader => vec![self.some_leader().await?],
            MachineSelector::Follower => {
                let leader = self.some_leader().await?;
                let all = self.raft_views().await.into_iter().map(|(machine, _)| machine);
                // A simulated process that has ended by itself still tells its last state.
                let has_ended = |machine| self.processes.last_words(machine, None).is_some();
                let followers: Vec<_> = all.filter(|&machine| machine != leader && !has_ended(machine)).collect();
                if followers.is_empty() {
                    return Err("there is no follower".to_owned());
                }
                vec![*self.rng.pick(&followers)]
            }
            MachineSelector::AllBut(who) => {
                let not = Box::pin(self.which(who)).await?;
                self.running().map(|machine| machine.machine).filter(|machine| !not.contains(machine)).collect()
            }
            MachineSelector::Named(name) => {
                self.machines.get(name).cloned().ok_or_else(|| format!("no machine has the name {name}"))?
            }
            MachineSelector::Several(whos) => {
                let mut all = Vec::new();
                for who in whos {
                    all.extend(Box::pin(self.which(who)).await?);
                }
                all
            }
        })
    }

    pub(super) async fn some_leader(&self) -> Result<MachineId, String> {
        let leader = self.look_for(LEADER_WAIT, || self.leader()).await;
        leader.ok_or_else(|| format!("no member has led for {LEADER_WAIT:?}"))
    }
}
