//! The workload `reclaim`: an operator writes a secret, deletes it, and runs `quoratectl reclaim`, at times with `--erase` and
//! at times only in part. The compactions and the calls about alarms are recorded, so the checkers judge them with those of the
//! clients. A member that says that it has erased must have no file with a compacted secret.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::reclaim::{self, AlarmOutcome, ClusterCalls, erase_request, has_erased};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_runtime::net::Address;
use quorate_sim_oracle::checkers::judges;
use quorate_sim_oracle::history::tools::Claim;
use quorate_sim_oracle::history::{KvRequest, Outcome};
use quorate_sim_world::clock;
use quorate_sim_world::lock;
use quorate_sim_world::rng::Rng;
use tonic::{Response, Status};

use crate::cluster::MemberMachine;
use crate::workloads::calling::connection::Connection;
use crate::workloads::secret::Secret;
use crate::workloads::{SimClient, Workload, tap};

/// The time for one call.
const CALL_LIMIT: Duration = Duration::from_secs(5);
const SILENCE: &str = "no response in time";

/// Reclaims now and then.
pub struct Reclaims;

impl Workload for Reclaims {
    const NEEDS_ROOT: bool = true;

    fn draw(_: &mut Rng) -> Self {
        Self
    }

    async fn run(&self, client: &mut SimClient) {
        client.lend(|client| Box::pin(play(client))).await;
    }
}

async fn play(client: &mut SimClient) {
    let stage = Arc::clone(&client.stage);
    while client.goes_on() {
        if Box::pin(keep_a_secret(client)).await.is_none() {
            continue;
        }
        let patience_ms = if client.rng.percent(30) { client.rng.magnitude(1, 3000) } else { 60_000 };
        let mut operator = Reclaimer { erases: client.rng.percent(40), client: &mut *client };
        quorate_runtime::select! {
            biased;
            _ = Box::pin(operator.reclaim()) => {}
            _ = stage.pause(Duration::from_millis(patience_ms)) => {}
        }
        client.pin(None);
        // Each attempt copies all databases, so the next one comes seconds later.
        for _ in 0..client.rng.between(15, 100) {
            lock(&client.knowledge).secrets.iter_mut().for_each(|secret| secret.note_members(&stage.cluster));
            stage.pause(Duration::from_millis(200)).await;
        }
    }
}

async fn keep_a_secret(client: &mut SimClient) -> Option<()> {
    client.think().await;
    let (key, since) = (Bytes::from(format!("a secret of {}", client.number)), clock::now());
    // No compression can hide these bytes.
    let value = Bytes::from([client.rng.bits(), client.rng.bits(), client.rng.bits()].map(u64::to_le_bytes).concat());
    let put = pb::PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
    let Outcome::Served(_) = client.call(KvRequest::Put(put)).await else { return None };
    // Sometimes it reaches the database first.
    client.stage.pause(Duration::from_millis(client.rng.magnitude(1, 3000))).await;
    let delete = KvRequest::Delete(pb::DeleteRangeRequest { key, ..Default::default() });
    let Outcome::Served(deleted) = client.call(delete).await else { return None };
    lock(&client.knowledge).secrets.push(Secret { value, since, deleted_at: deleted.revision(), known_to: None });
    Some(())
}

/// Makes the calls of `reclaim` with a client, which may be pinned to a member afterwards.
pub struct Reclaimer<'a> {
    pub client: &'a mut SimClient,
    pub erases: bool,
}

impl Reclaimer<'_> {
    /// Succeeds if every voter has compacted and defragmented, and no alarm is left.
    pub async fn reclaim(&mut self) -> Result<(), String> {
        let (rt, mut plan) = (self.client.rt.clone(), reclaim::plan(self, 0).await.map_err(|why| format!("{why:?}"))?);
        match reclaim::reclaim(&rt, self, &mut plan, |_| {}).await {
            AlarmOutcome::None | AlarmOutcome::Disarmed => {}
            AlarmOutcome::Kept => return Err("a member is still full".to_owned()),
            other => return Err(format!("{other:?}")),
        }
        plan.members.into_iter().find_map(|room| room.error).map_or(Ok(()), Err)
    }

    fn machine_of(&self, member: &pb::Member) -> Result<Arc<MemberMachine>, String> {
        let machine = self.client.stage.cluster.machines.iter().find(|it| member.peer_ur_ls.contains(&it.peer_url));
        machine.cloned().ok_or_else(|| format!("no machine has {:?}", member.peer_ur_ls))
    }

    /// A connection to `address`, or to any member.
    async fn connect(&mut self, address: Option<Address>) -> Result<Connection, String> {
        self.client.pin(address);
        clock::within(CALL_LIMIT, Box::pin(self.client.connection())).await.flatten().ok_or_else(|| SILENCE.to_owned())
    }

    async fn maintenance(&mut self, member: &pb::Member) -> Result<MaintenanceClient<Connection>, String> {
        let connection = self.connect(Some(self.machine_of(member)?.client_address())).await?;
        Ok(MaintenanceClient::with_origin(connection.clone(), connection.origin()))
    }

    fn checked<T>(&mut self, result: Option<Result<Response<T>, Status>>) -> Result<Response<T>, String> {
        result.ok_or(SILENCE)?.map_err(|status| {
            self.client.heard(&status);
            status.message().to_owned()
        })
    }
}

impl ClusterCalls for Reclaimer<'_> {
    async fn members(&mut self) -> Result<Vec<pb::Member>, String> {
        let connection = self.connect(None).await?;
        let mut cluster = ClusterClient::with_origin(connection.clone(), connection.origin());
        let listed = clock::within(CALL_LIMIT, cluster.member_list(pb::MemberListRequest { linearizable: true })).await;
        Ok(self.checked(listed)?.into_inner().members)
    }

    async fn alarms(&mut self, request: pb::AlarmRequest) -> Result<Vec<pb::AlarmMember>, String> {
        self.client.pin(None);
        match Box::pin(self.client.alarm(request)).await {
            Outcome::Served(response) => Ok(response.alarms),
            _ => Err(self.client.last_error.clone()),
        }
    }

    async fn status(&mut self, member: &pb::Member) -> Result<pb::StatusResponse, String> {
        let mut maintenance = self.maintenance(member).await?;
        let status = clock::within(CALL_LIMIT, maintenance.status(pb::StatusRequest {})).await;
        Ok(self.checked(status)?.into_inner())
    }

    async fn compact(&mut self, member: &pb::Member, revision: i64) -> Result<(), String> {
        self.client.pin(Some(self.machine_of(member)?.client_address()));
        let client = &mut *self.client;
        let compacting = Box::pin(async {
            let is_done = tap::explain(client, revision).await
                && matches!(client.compact(revision, true).await, Outcome::Served(_));
            if is_done { Ok(()) } else { Err(client.last_error.clone()) }
        });
        // The client waits for as long as its member is down.
        clock::within(CALL_LIMIT, compacting).await.ok_or(SILENCE)?
    }

    async fn defragment(&mut self, member: &pb::Member) -> Result<(), String> {
        let (mut maintenance, machine) = (self.maintenance(member).await?, self.machine_of(member)?);
        let (process, mut secrets) = (machine.starts(), lock(&self.client.knowledge).secrets.clone());
        secrets.retain(|secret| self.erases && secret.is_compacted_at(&machine));
        let request = if self.erases { erase_request() } else { tonic::Request::new(pb::DefragmentRequest {}) };
        let done = clock::within(CALL_LIMIT, maintenance.defragment(request)).await;
        let is_confirmed = has_erased(&self.checked(done)?);
        for secret in secrets.iter().filter(|_| judges!("tools: erasures", machine.starts() == process)) {
            let found = if is_confirmed { secret.found_at(&machine) } else { Some("none is confirmed".to_owned()) };
            let verdict = found.map_or(Ok(()), |found| Err(format!("after an erasure {found}")));
            self.client.recorder.claim(secret.since, Claim::Verdict(verdict));
        }
        Ok(())
    }

    fn erases(&self) -> bool {
        self.erases
    }
}
