//! The workload `maintenance`: clients defragment databases, save snapshots and compute hashes while others write.
//!
//! A saved snapshot contains all keys at one revision, as one member holds them. It is recorded as a serializable range
//! over all keys, so the checker `linearizable` judges it like such a read. Whether the snapshot is complete (its
//! sizes, its digest, a readable file) is checked here, and a defect fails the run as a complaint. A member that knows
//! that its cluster goes on without it must give no old state, even to a client that cannot ask for a current one.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_bolt::Reader;
use quorate_bolt::testing::Image;
use quorate_client::reclaim::erase_request;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_oracle::checkers::judges;
use quorate_sim_oracle::history::tools::Claim;
use quorate_sim_oracle::history::{KvRequest, KvResponse};
use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;
use sha2::{Digest as _, Sha256};
use tonic::Status;

use super::calling::connection::Connection;
use super::{SimClient, Workload};
use crate::cluster::{Depth, MemberMachine};

/// The length of a row's key in the snapshot file. The key of a tombstone is one byte longer.
const ROW_KEY_BYTES: usize = 17;

/// The longest time that a maintenance call may take. These calls read or write the whole database.
const PATIENCE: Duration = Duration::from_secs(20);

/// The pause before a member that is far behind is defragmented again, and between two looks at one that is cut off.
const AGAIN: Duration = Duration::from_millis(5);

/// In core depth all actions except puts are this many times rarer, and no client defragments a member again and again.
/// These actions read or write a whole database, which would cost more than everything else in such a run. Full depth
/// tests them.
const CORE_TIMES: u64 = 20;

/// Chooses at random between maintenance calls and puts. The fields without a comment are percentages of the actions;
/// the rest are puts.
pub struct Maintenance {
    defragments: u64,
    insists: u64,
    saves: u64,
    questions: u64,
    /// Odds, in percent, that the client pauses after a piece of a snapshot.
    dawdles: u64,
}

impl Workload for Maintenance {
    const NEEDS_ROOT: bool = true;

    fn draw(rng: &mut Rng) -> Self {
        Self {
            defragments: rng.between(1, 15),
            insists: *rng.pick(&[0, 5, 30]),
            saves: rng.between(1, 10),
            questions: rng.below(5),
            dawdles: *rng.pick(&[0, 0, 10]),
        }
    }

    async fn run(&self, client: &mut SimClient) {
        while client.goes_on() {
            self.step(client).await;
            client.think().await;
        }
    }
}

impl Maintenance {
    async fn step(&self, client: &mut SimClient) {
        let (times, insists) = match client.depth() {
            Depth::Full => (1, self.insists),
            Depth::Core => (CORE_TIMES, 0),
        };
        let drawn = client.rng.below(100 * times);
        let members = client.stage.cluster.members();
        // A job that saves each member also comes to one in trouble.
        if let Some(machine) = members.iter().find(|it| is_cut_off(it)).filter(|_| client.rng.percent(20)) {
            save(client, machine, self.dawdles).await;
        } else if drawn < self.defragments {
            let request = if drawn % 4 == 3 { erase_request() } else { tonic::Request::new(pb::DefragmentRequest {}) };
            ask(client, async |maintenance| maintenance.defragment(request).await.map(drop)).await;
        } else if drawn < self.defragments + insists {
            insist(client).await;
        } else if drawn < self.defragments + insists + self.questions {
            ask(client, async |maintenance| maintenance.hash(pb::HashRequest {}).await.map(drop)).await;
        } else if drawn < self.defragments + insists + self.questions + self.saves {
            let machine = client.rng.pick(&members);
            save(client, machine, self.dawdles).await;
        } else {
            let key = client.key();
            client.put(key).await;
        }
    }
}

/// True if the member on `machine` knows that its cluster goes on without it.
pub(crate) fn is_cut_off(machine: &MemberMachine) -> bool {
    machine.member().is_some_and(|member| member.is_bypassed())
}

/// Saves a snapshot of the member on `machine`. With the odds `dawdles`, in percent, the client pauses after a piece.
pub(crate) async fn save(client: &mut SimClient, machine: &MemberMachine, dawdles: u64) {
    let Some(connection) = client.connection_to(machine.client_address()).await else { return };
    // Only etcd's clients, which cannot ask for more, may get an old state.
    let percent = if is_cut_off(machine) { 10 } else { 50 };
    let (is_current, since, acknowledged) = (client.rng.percent(percent), clock::now(), client.newest_revision());
    let ticket = client.begin(KvRequest::Range(pb::RangeRequest { serializable: !is_current, ..everything() }));
    // After a loss, the newest revision that clients know may be one that was given up.
    let mut stays_cut_off = is_cut_off(machine) && client.recorder.losses().is_empty();
    let watching = async {
        while stays_cut_off {
            clock::sleep(AGAIN).await;
            stays_cut_off = is_cut_off(machine);
        }
        std::future::pending::<()>().await;
    };
    let received = quorate_runtime::select! {
        biased;
        received = clock::within(PATIENCE, receive(client, &connection, is_current, dawdles)) => received,
        () = watching => None,
    };
    if stays_cut_off {
        judges!("tools: snapshots of cut-off members", true);
    }
    let saved = match received {
        Some(Ok(file)) => file.and_then(state).map_err(|what| {
            client.complain(format!("client {} got a snapshot that is not whole: {what}", client.number));
        }),
        Some(Err(status)) => {
            client.heard(&status);
            Err(())
        }
        None => Err(()),
    };
    let response = saved.ok().map(KvResponse::Range);
    if let Some(revision) = response.as_ref().map(KvResponse::revision).filter(|it| stays_cut_off && *it < acknowledged)
    {
        let what =
            format!("{} knows that it is cut off, and saves revision {revision} of {acknowledged}", machine.name);
        client.recorder.claim(since, Claim::Verdict(Err(what)));
    }
    client.finish(ticket, response.map(Ok));
}

/// Receives a snapshot. Returns the file, or an inner error that describes a defect in the messages.
async fn receive(
    client: &mut SimClient,
    connection: &Connection,
    is_current: bool,
    dawdles: u64,
) -> Result<Result<Vec<u8>, String>, Status> {
    let mut maintenance = MaintenanceClient::with_origin(connection.clone(), connection.origin());
    let mut request = tonic::Request::new(pb::SnapshotRequest {});
    if is_current {
        request.metadata_mut().insert("quorate-snapshot", tonic::metadata::MetadataValue::from_static("current"));
    }
    let mut messages = maintenance.snapshot(request).await?.into_inner();
    let (mut file, mut remaining_bytes, mut digest) = (Vec::new(), None, None);
    while let Some(message) = messages.message().await? {
        if digest.is_some() {
            return Ok(Err("something comes after the digest".to_owned()));
        }
        if remaining_bytes == Some(0) {
            digest = Some(message.blob);
            continue;
        }
        let announced = message.remaining_bytes + message.blob.len() as u64;
        if remaining_bytes.is_some_and(|remaining| remaining != announced) {
            return Ok(Err(format!("{announced} bytes were to come, after {remaining_bytes:?}")));
        }
        remaining_bytes = Some(message.remaining_bytes);
        file.extend_from_slice(&message.blob);
        if client.rng.percent(dawdles) {
            let pause_ms = client.rng.between(10, 500);
            clock::sleep(Duration::from_millis(pause_ms)).await;
        }
    }
    Ok(match digest {
        None => Err("it ends without a digest".to_owned()),
        Some(digest) if digest != Sha256::digest(&file)[..] => Err("it has another digest than it says".to_owned()),
        Some(_) => Ok(file),
    })
}

/// Finds a member that is far behind, and defragments it again and again until it has caught up. Some operators believe
/// that this helps.
async fn insist(client: &mut SimClient) {
    let Some(address) = client.address_of_one_far_behind() else { return };
    let until = clock::now().plus_nanos(PATIENCE.as_nanos() as u64);
    while client.goes_on() && clock::now() < until && client.is_far_behind(&address) {
        if let Some(connection) = client.connection_to(address.clone()).await {
            let (client, address, connection) = (&*client, &address, &connection);
            let repeat = || async move {
                let mut maintenance = MaintenanceClient::with_origin(connection.clone(), connection.origin());
                while let Some(Ok(_)) = clock::within(PATIENCE, maintenance.defragment(pb::DefragmentRequest {})).await
                    && client.is_far_behind(address)
                {}
            };
            // With two callers, one is waiting when the leader's snapshot arrives.
            quorate_runtime::join!(repeat(), repeat());
        }
        clock::sleep(AGAIN).await;
    }
}

/// Calls the maintenance service of a random member. Operators maintain every member, so this may be a member that
/// cannot serve clients now. The response is ignored: it contains nothing that could be checked.
async fn ask(client: &mut SimClient, call: impl AsyncFnOnce(&mut MaintenanceClient<Connection>) -> Result<(), Status>) {
    if let Some(connection) = client.connection_to_any().await {
        let mut maintenance = MaintenanceClient::with_origin(connection.clone(), connection.origin());
        // The call may fail, because members die meanwhile.
        if let Some(Err(status)) = clock::within(PATIENCE, call(&mut maintenance)).await {
            client.heard(&status);
        }
    }
}

fn everything() -> pb::RangeRequest {
    let zero = Bytes::from_static(b"\0");
    pb::RangeRequest { key: zero.clone(), range_end: zero, serializable: true, ..Default::default() }
}

/// The response that a range over all keys would have in the state that the file holds.
fn state(file: Vec<u8>) -> Result<pb::RangeResponse, String> {
    let reader = Reader::open(Box::new(Image(file)), Path::new("snapshot")).map_err(|error| error.to_string())?;
    let pairs = |bucket: &str| {
        let bucket = reader.bucket(bucket.as_bytes()).ok_or_else(|| format!("no bucket {bucket}"))?;
        bucket.entries().collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())
    };
    let mut alive = BTreeMap::new();
    let mut revision = 1;
    for (key, row) in pairs("key")? {
        let main = key.first_chunk().ok_or("a row without a revision")?;
        revision = revision.max(i64::from_be_bytes(*main));
        let name = KeyValue::decode(row.clone()).map_err(|error| error.to_string())?.key;
        match key.len() {
            ROW_KEY_BYTES => alive.insert(name, row),
            _ => alive.remove(&name),
        };
    }
    // A restored cluster has a key with an empty name, which no range can contain.
    alive.remove(&Bytes::new());
    for (key, value) in pairs("meta")? {
        if key == "scheduledCompactRev" {
            revision = revision.max(i64::from_be_bytes(*value.first_chunk().ok_or("a compaction without a revision")?));
        }
    }
    // The file does not say to which cluster and member it belongs.
    let header = pb::ResponseHeader { cluster_id: 1, member_id: 1, raft_term: 1, revision };
    let kvs: Vec<Bytes> = alive.into_values().collect();
    Ok(pb::RangeResponse { header: Some(header), count: kvs.len() as i64, kvs, more: false })
}
