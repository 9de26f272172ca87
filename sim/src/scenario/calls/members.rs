//! An operator's calls about members.

use std::sync::Arc;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use super::{TimelineCaller, answered};
use crate::workloads::connection::Connection;
use crate::world::cluster::MemberMachine;
use crate::world::net::MachineId;

impl TimelineCaller {
    pub(super) async fn add(
        &mut self,
        machine: &Arc<MemberMachine>,
        is_learner: bool,
        at: Option<MachineId>,
    ) -> Result<(), String> {
        let mut members = self.list(at).await?;
        // An earlier attempt may have added the member, if its answer was lost.
        let is_there = members.iter().any(|member| member.peer_ur_ls.contains(&machine.peer_url));
        if !is_there {
            let request = pb::MemberAddRequest { peer_ur_ls: vec![machine.peer_url.clone()], is_learner };
            let mut cluster = self.cluster(at).await?;
            members = answered(cluster.member_add(request).await)?.members;
        }
        self.stage.cluster.assign(machine, members.into_iter().map(|member| member.peer_ur_ls).collect());
        Ok(())
    }

    pub(super) async fn remove(&mut self, machine: &Arc<MemberMachine>, at: Option<MachineId>) -> Result<(), String> {
        // If the member is gone, an earlier attempt has removed it and its answer was lost.
        if let Some(id) = self.find(machine, at).await? {
            let mut cluster = self.cluster(at).await?;
            answered(cluster.member_remove(pb::MemberRemoveRequest { id }).await)?;
        }
        self.stage.cluster.retire(machine);
        Ok(())
    }

    pub(super) async fn move_leader(&mut self, to: &MemberMachine, at: Option<MachineId>) -> Result<(), String> {
        let target_id = self.id_of(to, at).await?;
        if leads(to) {
            return Ok(());
        }
        // Spare machines may form a cluster of their own.
        let mut machines = self.stage.cluster.machines.iter();
        let leader = machines.find(|machine| machine.is_spare() == to.is_spare() && leads(machine));
        let leader = leader.map(|machine| machine.machine).ok_or("no member leads")?;
        let connection = self.connect(Some(leader)).await?;
        let mut maintenance = MaintenanceClient::with_origin(connection.clone(), connection.origin());
        answered(maintenance.move_leader(pb::MoveLeaderRequest { target_id }).await).map(drop)
    }

    pub(super) async fn id_of(&mut self, machine: &MemberMachine, at: Option<MachineId>) -> Result<u64, String> {
        self.find(machine, at).await?.ok_or_else(|| format!("{} is no member", machine.name))
    }

    async fn find(&mut self, machine: &MemberMachine, at: Option<MachineId>) -> Result<Option<u64>, String> {
        let members = self.list(at).await?;
        let member = members.iter().find(|member| member.peer_ur_ls.contains(&machine.peer_url));
        Ok(member.map(|member| member.id))
    }

    async fn list(&mut self, at: Option<MachineId>) -> Result<Vec<pb::Member>, String> {
        let mut cluster = self.cluster(at).await?;
        Ok(answered(cluster.member_list(pb::MemberListRequest { linearizable: true }).await)?.members)
    }

    pub(super) async fn cluster(&mut self, at: Option<MachineId>) -> Result<ClusterClient<Connection>, String> {
        let connection = self.connect(at).await?;
        Ok(ClusterClient::with_origin(connection.clone(), connection.origin()))
    }
}

fn leads(machine: &MemberMachine) -> bool {
    machine.member().is_some_and(|member| member.raft_status().leader == Some(member.id()))
}
