//! Runs the code of `quoratectl reclaim`. Its compactions and its calls about alarms are recorded, so the checkers judge
//! them with those of the clients.

use std::time::Duration;

use quorate_client::reclaim::{self, AlarmOutcome, ClusterCalls};
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::clock::timeout;
use quorate_sim_oracle::history::Outcome;
use quorate_sim_world::net::MachineId;

use super::{TimelineCaller, checked};
use crate::workloads::tap;

/// The time for a whole attempt.
pub(super) const LIMIT: Duration = Duration::from_secs(120);

/// The time for a call that is not recorded.
const CALL_LIMIT: Duration = Duration::from_secs(5);

impl TimelineCaller {
    /// Succeeds if every voter was defragmented, and no alarm is left. An interrupted attempt ends at a random moment,
    /// and always succeeds.
    pub(super) async fn reclaim(&mut self, is_interrupted: bool) -> Result<(), String> {
        let (rt, cut_after) = (self.rt.clone(), Duration::from_millis(self.client.rng.magnitude(1, 3000)));
        let working = Box::pin(async {
            let mut plan = reclaim::plan(self, 0).await.map_err(|refusal| format!("{refusal:?}"))?;
            match reclaim::reclaim(&rt, self, &mut plan, |_| {}).await {
                AlarmOutcome::None | AlarmOutcome::Disarmed => {}
                AlarmOutcome::Kept => return Err("a member is still full".to_owned()),
                other => return Err(format!("{other:?}")),
            }
            plan.members.into_iter().find_map(|room| room.error).map_or(Ok(()), Err)
        });
        if !is_interrupted {
            return working.await;
        }
        let _ended_or_not = timeout(&*rt, cut_after, working).await;
        Ok(())
    }

    fn machine_of(&self, member: &pb::Member) -> Result<MachineId, String> {
        let machine = self.stage.cluster.machines.iter().find(|machine| member.peer_ur_ls.contains(&machine.peer_url));
        machine.map(|machine| machine.machine).ok_or_else(|| format!("no machine has {:?}", member.peer_ur_ls))
    }
}

fn in_time<T, E>(result: Result<Result<T, String>, E>) -> Result<T, String> {
    result.unwrap_or_else(|_| Err("no response in time".to_owned()))
}

impl ClusterCalls for TimelineCaller {
    async fn members(&mut self) -> Result<Vec<pb::Member>, String> {
        let mut cluster = self.cluster(None).await?;
        let listed =
            timeout(&*self.rt, CALL_LIMIT, cluster.member_list(pb::MemberListRequest { linearizable: true })).await;
        Ok(in_time(listed.map(checked))?.members)
    }

    async fn alarms(&mut self, request: pb::AlarmRequest) -> Result<Vec<pb::AlarmMember>, String> {
        self.alarm(request, None).await
    }

    async fn status(&mut self, member: &pb::Member) -> Result<pb::StatusResponse, String> {
        let mut maintenance = self.maintenance(Some(self.machine_of(member)?)).await?;
        in_time(timeout(&*self.rt, CALL_LIMIT, maintenance.status(pb::StatusRequest {})).await.map(checked))
    }

    async fn compact(&mut self, member: &pb::Member, revision: i64) -> Result<(), String> {
        let (rt, machine) = (self.rt.clone(), self.machine_of(member)?);
        let client = self.client_for(Some(machine));
        let compacting = Box::pin(async {
            if !tap::explain(client, revision).await {
                return Err(client.last_error.clone());
            }
            match client.compact(revision, true).await {
                Outcome::Served(_) => Ok(()),
                _ => Err(client.last_error.clone()),
            }
        });
        // The client waits for as long as its member is down.
        in_time(timeout(&*rt, CALL_LIMIT, compacting).await)
    }

    async fn defragment(&mut self, member: &pb::Member) -> Result<(), String> {
        let mut maintenance = self.maintenance(Some(self.machine_of(member)?)).await?;
        let done = timeout(&*self.rt, CALL_LIMIT, maintenance.defragment(pb::DefragmentRequest {})).await;
        in_time(done.map(checked)).map(drop)
    }
}
