//! The end of a service run. Other programs may fill all volumes, and an operator empties the cluster as the manual says.
//! Then each database must occupy no more than the manual promises.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_sim_world::clock::{self, by};
use tonic::Status;

use super::SPACE;
use super::plan::SCALE;
use super::scene::{SMALL_KEYS, Scene, op, small_key, wait};
use crate::actions::Action;

/// 1.3 times `dbSize` and this much. The manual allows more, for data that these runs do not have.
const BESIDE_BYTES: u64 = 128_000_000 / SCALE;

/// The manual promises that a member can be emptied if this much is free.
const FREE_BYTES_MIN: u64 = 1 << 20;

const EMPTYING_LIMIT: Duration = Duration::from_secs(120);

pub async fn check(scene: &Scene) {
    if scene.plan.empties {
        let emptied = by(clock::now().plus(EMPTYING_LIMIT), empty(scene)).await;
        if let Err(error) = emptied.unwrap_or_else(|| Err(Status::unknown(format!("not within {EMPTYING_LIMIT:?}")))) {
            scene.violate(SPACE, format!("the full cluster could not be emptied: {}", error.message()));
        }
    }
    for machine in &scene.cluster.machines {
        let Some(db_size_bytes) = machine.member().map(|member| member.view().db_size_bytes()) else { continue };
        let occupied_bytes = machine.disk.occupied_bytes(&machine.database_path()).unwrap_or(u64::MAX);
        if occupied_bytes > db_size_bytes * 13 / 10 + BESIDE_BYTES {
            let name = &machine.name;
            scene.violate(SPACE, format!("{name} occupies {occupied_bytes} bytes for a dbSize of {db_size_bytes}"));
        }
        Action::DiskRoom(machine.machine, None).perform(&scene.world, &scene.cluster);
    }
}

async fn empty(scene: &Scene) -> Result<(), Status> {
    let mut rng = scene.world.rng("emptying");
    let machines = &scene.cluster.machines[..scene.plan.voters as usize];
    // Without free pages inside the file, each page that a job writes takes space.
    for machine in machines {
        let member = machine.member().ok_or_else(|| Status::unknown("a member is down"))?;
        member.defragment().await.map_err(|error| Status::unknown(error.to_string()))?;
    }
    wait(2000).await;
    let starts: Vec<_> = machines.iter().map(|machine| machine.starts()).collect();
    // Twice, because a member that lacks room shortens its log.
    for _ in 0..2 {
        for machine in machines {
            let free_bytes = FREE_BYTES_MIN + rng.below(FREE_BYTES_MIN / 2);
            Action::DiskRoom(machine.machine, Some(free_bytes)).perform(&scene.world, &scene.cluster);
        }
        wait(6000).await;
    }
    // A member that was aside may have no room for the snapshot that it needs. The manual then says to use another one.
    let applied = |machine| scene.cluster.machine(machine).member().map(|member| member.raft_status().applied);
    let due = scene.cluster.leader().and_then(applied);
    wait(2000).await;
    let mut kv = scene.kv(scene.cluster.leader().filter(|_| applied(1) < due).unwrap_or(1)).await;
    let slow_snapshot = machines[0].member().filter(|_| rng.percent(50)).map(|member| member.view());
    let snapshot_ends = async {
        wait(10_000).await;
        drop(slow_snapshot);
    };
    let operator = async {
        // Deletions with living neighbours are the worst case.
        let scattered: Vec<_> = (0..SMALL_KEYS).step_by(5).map(small_key).collect();
        let mut revision = 0;
        for keys in scattered.chunks(100) {
            let delete = |key: &bytes::Bytes| pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
            let success = keys.iter().map(|key| op(Request::RequestDeleteRange(delete(key)))).collect();
            let response = kv.txn(pb::TxnRequest { success, ..Default::default() }).await?;
            revision = response.into_inner().header.unwrap_or_default().revision;
        }
        kv.compact(pb::CompactionRequest { revision, physical: true }).await?;
        let all = pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
        let revision = kv.delete_range(all).await?.into_inner().header.unwrap_or_default().revision;
        kv.compact(pb::CompactionRequest { revision, physical: true }).await.map(drop)
    };
    quorate_runtime::join!(operator, snapshot_ends).0?;
    // The space comes back by itself, once a sixteenth of `dbSize` is free.
    let allowed = |at: usize| FREE_BYTES_MIN + machines[at].member().map_or(0, |it| it.view().db_size_bytes() / 16);
    let occupied = |at: usize| machines[at].disk.occupied_bytes(&machines[at].database_path()).unwrap_or(u64::MAX);
    while (0..machines.len()).any(|at| occupied(at) > allowed(at) && machines[at].starts() == starts[at]) {
        wait(500).await;
    }
    match machines.iter().zip(starts).find(|(machine, starts)| machine.starts() != *starts) {
        Some((machine, _)) => Err(Status::unknown(format!("{} has ended", machine.name))),
        None => Ok(()),
    }
}
