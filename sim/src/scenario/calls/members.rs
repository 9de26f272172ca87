//! An operator's calls about members.

use std::sync::Arc;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_sim_world::net::MachineId;

use super::{TimelineCaller, checked};
use crate::cluster::MemberMachine;
use crate::workloads::calling::connection::Connection;

impl TimelineCaller {
    pub(super) async fn add(
        &mut self,
        machine: &Arc<MemberMachine>,
        is_learner: bool,
        at: Option<MachineId>,
    ) -> Result<(), String> {
        let mut members = self.list(at).await?;
        // An earlier attempt may have added the member, if its response was lost.
        let is_there = members.iter().any(|member| member.peer_ur_ls.contains(&machine.peer_url));
        if !is_there {
            let request = pb::MemberAddRequest { peer_ur_ls: vec![machine.peer_url.clone()], is_learner };
            let mut cluster = self.cluster(at).await?;
            members = checked(cluster.member_add(request).await)?.members;
        }
        self.processes.assign(machine.machine, members.into_iter().map(|member| member.peer_ur_ls).collect()).await;
        Ok(())
    }

    pub(super) async fn remove(&mut self, machine: &Arc<MemberMachine>, at: Option<MachineId>) -> Result<(), String> {
        // If the member is gone, an earlier attempt has removed it and its response was lost.
        if let Some(id) = self.find(machine, at).await? {
            let mut cluster = self.cluster(at).await?;
            checked(cluster.member_remove(pb::MemberRemoveRequest { id }).await)?;
        }
        self.stage.cluster.retire(machine);
        Ok(())
    }

    pub(super) async fn move_leader(&mut self, to: &MemberMachine, at: Option<MachineId>) -> Result<(), String> {
        let target_id = self.id_of(to, at).await?;
        if self.leads(to).await {
            return Ok(());
        }
        // Spare machines may form a cluster of their own.
        let leader = self.first_who_leads(to.is_spare()).await.ok_or("no member leads")?;
        let mut maintenance = self.maintenance(Some(leader)).await?;
        checked(maintenance.move_leader(pb::MoveLeaderRequest { target_id }).await).map(drop)
    }

    async fn leads(&self, machine: &MemberMachine) -> bool {
        self.processes.raft(machine.machine).await.is_some_and(|view| view.leads())
    }

    async fn first_who_leads(&self, is_spare: bool) -> Option<MachineId> {
        for machine in &self.stage.cluster.machines {
            if machine.is_spare() == is_spare && self.leads(machine).await {
                return Some(machine.machine);
            }
        }
        None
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
        Ok(checked(cluster.member_list(pb::MemberListRequest { linearizable: true }).await)?.members)
    }

    pub(super) async fn cluster(&mut self, at: Option<MachineId>) -> Result<ClusterClient<Connection>, String> {
        let connection = self.connect(at).await?;
        Ok(ClusterClient::with_origin(connection.clone(), connection.origin()))
    }
}
