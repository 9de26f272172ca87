//! The heavy clients of a service run. Their own calls may take any time, and may fail.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::WatchStream;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{self as pb};
use quorate_sim_oracle::history::operator::{AddressedRequest, OperatorRequest, OperatorResponse};
use quorate_sim_oracle::history::{KvRequest, KvResponse, Outcome};
use quorate_sim_world::clock::{self, by};
use quorate_sim_world::net::MachineId;
use quorate_sim_world::rng::Rng;
use sha2::{Digest as _, Sha256};
use tonic::Status;

use super::plan::Heavy;
use super::scene::{PODS, SMALL_KEYS, Scene, op, pod, prefix, small_key, wait};
use super::streams::WatchEnd;
use crate::preset::CLIENT;
use crate::workloads::calling::link::join_pieces;

/// Never returns.
pub async fn ask(scene: &Scene, kind: Heavy, number: u64) {
    let mut rng = scene.world.rng(&format!("heavy client {number}"));
    loop {
        wait(rng.between(2000, 8000)).await;
        let machine = scene.healthy(&mut rng);
        scene.world.tell(format!("{kind:?} at m{machine}"));
        by(clock::now().plus(Duration::from_secs(10)), ask_once(scene, kind, machine, &mut rng)).await;
    }
}

async fn ask_once(scene: &Scene, kind: Heavy, machine: MachineId, rng: &mut Rng) -> Result<(), Status> {
    let (key, range_end) = prefix(if rng.percent(50) { "pods" } else { "small" });
    let list = pb::RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
    let (mut kv, connection) = (scene.kv(machine).await, scene.connect(machine).await);
    let mut maintenance = MaintenanceClient::with_origin(connection.clone(), connection.origin());
    let view = scene.cluster.machine(machine).member().ok_or_else(|| Status::unavailable("down"))?.view();
    let (revision, compacted) = (view.revision().0, view.compact_revision().0);
    drop(view);
    let recorder = &scene.recorder;
    match kind {
        Heavy::List => drop(kv.range(list).await?),
        Heavy::SortedPage => {
            let (sort_order, sort_target) = (SortOrder::Descend as i32, SortTarget::Mod as i32);
            kv.range(pb::RangeRequest { limit: 10, sort_order, sort_target, ..list }).await?;
        }
        Heavy::StreamedList => {
            let ticket = recorder.begin(CLIENT, KvRequest::Range(list.clone()));
            let whole = join_pieces(kv.kv.range_stream(list).await?.into_inner(), true).await?;
            recorder.end(ticket, Outcome::Served(KvResponse::Range(whole)));
        }
        Heavy::ListInTxn => {
            let compare = vec![pb::Compare {
                key: small_key(rng.below(SMALL_KEYS)),
                target: CompareTarget::Value as i32,
                target_union: Some(TargetUnion::Value("another".into())),
                ..Default::default()
            }];
            let put = pb::PutRequest { prev_kv: true, ..pod(rng, 0) };
            let failure = vec![op(Request::RequestPut(put)), op(Request::RequestRange(list))];
            kv.txn(pb::TxnRequest { compare, failure, ..Default::default() }).await?;
        }
        Heavy::DeleteWithPrevious => {
            let (key, range_end) = prefix("pods");
            kv.delete_range(pb::DeleteRangeRequest { key, range_end, prev_kv: true }).await?;
        }
        Heavy::WatchFromOldRevision => {
            let mut stream = WatchStream::open(&connection, false).await?;
            let start_revision = compacted.max(1);
            let request =
                pb::WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
            let ticket = recorder.begin_watch(CLIENT, clock::now().as_nanos(), request.clone());
            let _ending = WatchEnd(recorder, ticket);
            stream.create(request);
            while let Some(response) = stream.next().await? {
                recorder.watched(ticket, response);
            }
        }
        Heavy::Hash => {
            let asked = pb::HashKvRequest::default();
            let ticket = recorder.begin(CLIENT, AddressedRequest { machine, request: OperatorRequest::HashKv(asked) });
            let hash = maintenance.hash_kv(asked).await?.into_inner();
            recorder.end(ticket, Outcome::Served(OperatorResponse::HashKv(hash)));
        }
        Heavy::Snapshot => {
            let mut pieces = maintenance.snapshot(pb::SnapshotRequest::default()).await?.into_inner();
            let (mut sum, mut last) = (Sha256::new(), Bytes::new());
            while let Some(piece) = pieces.message().await? {
                sum.update(std::mem::replace(&mut last, piece.blob));
            }
            if sum.finalize()[..] != last {
                scene.cluster.complain(format!("a snapshot of m{machine} does not end with its checksum"));
            }
        }
        Heavy::Compaction => drop(kv.compact(pb::CompactionRequest { revision, physical: true }).await?),
    }
    Ok(())
}

/// Rewrites one pod after the other at a healthy member, without waiting for the responses. Never returns.
pub async fn write(scene: &Scene) {
    let mut rng = scene.world.rng("writer");
    let mut under_way = futures_util::stream::FuturesUnordered::new();
    let mut client = None;
    for number in 0.. {
        let now = clock::now();
        let (machine, mut kv) = match client.take().filter(|(machine, _)| !scene.was_sick(*machine, now, now)) {
            Some(client) => client,
            None => {
                let machine = scene.healthy(&mut rng);
                (machine, scene.kv(machine).await)
            }
        };
        client = Some((machine, kv.clone()));
        let put = pod(&mut rng, number % PODS);
        under_way.push(async move {
            let bytes = put.value.len() as u64;
            if let Ok(response) = kv.put(put).await {
                scene
                    .written_bytes
                    .borrow_mut()
                    .extend(response.into_inner().header.map(|header| (header.revision, bytes)));
            }
        });
        let next_at = clock::now().plus(scene.write_pause.get());
        by(next_at, async { while futures_util::StreamExt::next(&mut under_way).await.is_some() {} }).await;
        clock::sleep_until(next_at).await;
    }
}
