//! An operator deletes a secret and has the members erase it. Then no file of any member may have it.

use std::time::Duration;

use quorate_client::reclaim::{erase_request, has_erased};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_sim_world::clock::{self, by};
use tonic::{Code, Status};

use super::ERASED;
use super::scene::{Scene, wait};

const KEY: &str = "secret";
const VALUE: &str = "what nobody may read any more";
const LIMIT: Duration = Duration::from_secs(300);
/// The volumes may have been full until now. Their members must take the alarm back within this time.
const ALARM_LIMIT: Duration = Duration::from_secs(10);

pub async fn check(scene: &Scene) {
    let erased = by(clock::now().plus(LIMIT), erase(scene)).await;
    if let Err(error) = erased.unwrap_or_else(|| Err(Status::unknown(format!("not within {LIMIT:?}")))) {
        scene.violate(ERASED, format!("the secret was not erased: {}", error.message()));
    }
}

async fn erase(scene: &Scene) -> Result<(), Status> {
    let mut kv = scene.kv(1).await;
    let alarm_ends_by = clock::now().plus(ALARM_LIMIT);
    while let Err(error) = kv.put(pb::PutRequest { key: KEY.into(), value: VALUE.into(), ..Default::default() }).await {
        if error.code() != Code::ResourceExhausted || clock::now() > alarm_ends_by {
            return Err(error);
        }
        wait(500).await;
    }
    // Sometimes it reaches the database first.
    wait(scene.world.rng("secret").below(4000)).await;
    let deleted = kv.delete_range(pb::DeleteRangeRequest { key: KEY.into(), ..Default::default() }).await?;
    let revision = deleted.into_inner().header.unwrap_or_default().revision;
    kv.compact(pb::CompactionRequest { revision, physical: false }).await?;
    for machine in &scene.cluster.machines {
        let connection = scene.connect(machine.machine).await;
        let mut maintenance = MaintenanceClient::with_origin(connection.clone(), connection.origin());
        let is_confirmed = has_erased(&maintenance.defragment(erase_request()).await?);
        if !is_confirmed || machine.disk.has_file_with(VALUE.as_bytes()) {
            return Err(Status::unknown(format!("{} still has it", machine.name)));
        }
    }
    Ok(())
}
