//! Asks a real member about its state. The questions go past the proxies, so no fault of the network delays them, and
//! they are not a part of the history that the checkers judge.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::Rt;
use quorate_runtime::net::Address;
use quorate_sim::question;
use quorate_sim::scenario::session::{Question, Session};
use quorate_sim::timeline::Quantity;
use quorate_sim_oracle::history::revision_of;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::links::Ports;

/// How long a member may take to respond. An etcd does not respond until its cluster has had a leader.
const PATIENCE: Duration = Duration::from_secs(3);

/// Asks the member of one machine.
pub struct Observer {
    rt: Rt,
    ports: Ports,
    session: Session,
}

impl Observer {
    pub fn new(rt: Rt, ports: Ports) -> Self {
        Self { rt, ports, session: Session::default() }
    }

    pub async fn status(&self) -> Result<pb::StatusResponse, String> {
        self.ask(question!(MaintenanceClient.status(pb::StatusRequest {}))).await
    }

    pub async fn hash(&self, revision: i64) -> Result<pb::HashKvResponse, String> {
        self.ask(question!(MaintenanceClient.hash_kv(pb::HashKvRequest { revision }))).await
    }

    /// True if the member serves a linearizable read.
    pub async fn serves(&self) -> bool {
        self.ask(question!(KvClient.range(pb::RangeRequest { key: "x".into(), ..Default::default() }))).await.is_ok()
    }

    /// Ends a lease, unless it has ended.
    pub async fn revoke(&self, id: i64) -> Result<(), String> {
        let revoked = self.ask(question!(LeaseClient.lease_revoke(pb::LeaseRevokeRequest { id }))).await;
        revoked.map(drop).or_else(|why| if why.contains("lease not found") { Ok(()) } else { Err(why) })
    }

    /// Writes the first of these keys again, with its value and its lease: any other value could upset its owner. False if
    /// there is none.
    pub async fn rewrite_one(&self, key: &[u8], end: &[u8]) -> Result<bool, String> {
        let [key, range_end] = [key, end].map(Bytes::copy_from_slice);
        let first = pb::RangeRequest { key, range_end, limit: 1, keys_only: true, ..Default::default() };
        let Some(row) = self.ask(question!(KvClient.range(first.clone()))).await?.kvs.pop() else { return Ok(false) };
        let key = KeyValue::decode(row).map_err(|error| error.to_string())?.key;
        let put = pb::PutRequest { key, ignore_value: true, ignore_lease: true, ..Default::default() };
        let written = self.ask(question!(KvClient.put(put.clone()))).await;
        written.map(|_| true).or_else(|why| if why.contains("key not found") { Ok(false) } else { Err(why) })
    }

    /// The file of `snapshot save`.
    pub async fn snapshot(&self) -> Result<Vec<u8>, String> {
        let saving = self.ask(&|connection| {
            let client = MaintenanceClient::with_origin(connection.clone(), connection.origin());
            Box::pin(async move {
                let mut client = client.max_decoding_message_size(usize::MAX);
                let (mut parts, mut file) = (client.snapshot(pb::SnapshotRequest {}).await?.into_inner(), Vec::new());
                while let Some(part) = parts.message().await? {
                    file.extend_from_slice(&part.blob);
                }
                Ok(file)
            })
        });
        saving.await
    }

    pub async fn raise_no_space(&self) -> Result<(), String> {
        // A member of Quorate would take back an alarm in its own name.
        let member_id = 0;
        let (action, alarm) = (pb::alarm_request::AlarmAction::Activate.into(), pb::AlarmType::Nospace.into());
        self.ask(question!(MaintenanceClient.alarm(pb::AlarmRequest { action, member_id, alarm }))).await.map(drop)
    }

    async fn alarms(&self) -> Result<Vec<pb::AlarmMember>, String> {
        Ok(self.ask(question!(MaintenanceClient.alarm(pb::AlarmRequest::default()))).await?.alarms)
    }

    pub async fn number(&self, quantity: &Quantity) -> Result<u64, String> {
        Ok(match quantity {
            Quantity::Term => self.status().await?.raft_term,
            Quantity::Revision => revision_of(self.status().await?.header.as_ref()) as u64,
            Quantity::Applied => self.status().await?.raft_applied_index,
            Quantity::Members => self.members().await?.len() as u64,
            Quantity::Learners => self.members().await?.iter().filter(|it| it["isLearner"] == true).count() as u64,
            Quantity::Leases => {
                self.ask(question!(LeaseClient.lease_leases(pb::LeaseLeasesRequest {}))).await?.leases.len() as u64
            }
            Quantity::LeasedKeys => {
                let rows = self.ask(question!(KvClient.range(everything()))).await?.kvs.into_iter();
                rows.filter(|row| KeyValue::decode(row.clone()).is_ok_and(|row| row.lease != 0)).count() as u64
            }
            Quantity::AuthRevision => {
                self.ask(question!(AuthClient.auth_status(pb::AuthStatusRequest {}))).await?.auth_revision
            }
            Quantity::Users => {
                self.ask(question!(AuthClient.user_list(pb::AuthUserListRequest {}))).await?.users.len() as u64
            }
            Quantity::Roles => {
                self.ask(question!(AuthClient.role_list(pb::AuthRoleListRequest {}))).await?.roles.len() as u64
            }
            Quantity::Alarms => self.alarms().await?.len() as u64,
            Quantity::OwnAlarms => {
                let id = self.status().await?.header.unwrap_or_default().member_id;
                self.alarms().await?.iter().filter(|alarm| alarm.member_id == id).count() as u64
            }
            other => return Err(format!("a real member does not tell its {other}")),
        })
    }

    /// The members, as this one tells them to its peers. A learner would refuse a client's question for them.
    pub async fn members(&self) -> Result<Vec<serde_json::Value>, String> {
        let asking = async {
            let mut stream = TcpStream::connect(self.ports.peers.listening).await?;
            stream.write_all(b"GET /members HTTP/1.0\r\n\r\n").await?;
            // Otherwise etcd sometimes waits five seconds for more before it closes the connection.
            stream.shutdown().await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await.map(|_| response)
        };
        let response = timeout(PATIENCE, asking).await.map_err(|_| NO_RESPONSE)?.map_err(|error| error.to_string())?;
        let (_, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        serde_json::from_str(body).map_err(|_| format!("its list of members is {response:?}"))
    }

    async fn ask<T>(&self, question: Question<'_, T>) -> Result<T, String> {
        let asking = self.session.ask(&self.rt, Address::Tcp(self.ports.clients.listening), question);
        let response = timeout(PATIENCE, asking).await.map_err(|_| NO_RESPONSE.to_owned());
        let response = response.and_then(|response| response.map_err(|status| status.message().to_owned()));
        response.inspect_err(|_| self.session.forget())
    }
}

const NO_RESPONSE: &str = "no response in time";

fn everything() -> pb::RangeRequest {
    let zero = Bytes::from_static(b"\0");
    pb::RangeRequest { key: zero.clone(), range_end: zero, serializable: true, ..Default::default() }
}
