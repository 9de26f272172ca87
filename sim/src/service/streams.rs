//! A watch at one member, healthy or sick: it must get each put of a bystander in bounded time, or end.

use std::time::Duration;

use quorate_client::WatchStream;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_oracle::history::{Recorder, WatchTicket};
use quorate_sim_world::clock::{self, by};
use quorate_sim_world::net::MachineId;

use super::STREAMS;
use super::plan::Trouble;
use super::scene::{PODS, Scene, pod, prefix, wait};
use crate::actions::Action;
use crate::preset;

/// The request timeout, and a few ticks.
const SILENCE_MAX: Duration = Duration::from_millis(7500);

/// Never returns.
pub async fn follow(scene: &Scene, machine: MachineId) {
    loop {
        follow_once(scene, machine).await;
        wait(500).await;
    }
}

/// Returns when the stream ends.
async fn follow_once(scene: &Scene, machine: MachineId) -> Option<()> {
    let ((key, range_end), connection) = (prefix("bystander"), scene.connect(machine).await);
    // As with etcd, only a stream that requires a leader ends at a member that is cut off.
    let mut stream = WatchStream::open(&connection, scene.plan.troubles.contains(&Trouble::IsCutOff)).await.ok()?;
    let (request, process) =
        (pb::WatchCreateRequest { key, range_end, ..Default::default() }, scene.cluster.machine(machine).starts());
    stream.create(request.clone());
    let created = stream.next().await.ok()??;
    let (ticket, mut seen) = (scene.recorder.begin_watch(preset::CLIENT, machine, request), created.header?.revision);
    scene.recorder.watched(ticket, created);
    let _ending = WatchEnd(&scene.recorder, ticket);
    // A frozen process can end nothing, so the time begins anew when it runs again.
    let mut running_since = clock::now();
    while scene.cluster.machine(machine).starts() == process {
        if let Some(response) = by(clock::now().plus(Duration::from_millis(100)), stream.next()).await {
            let response = response.ok()??;
            seen = response.header?.revision;
            scene.recorder.watched(ticket, response);
        }
        if scene.frozen.borrow().contains(&machine) {
            running_since = clock::now();
        }
        let missed = scene.acknowledged.borrow().range(seen + 1..).next().map(|(revision, at)| (*revision, *at));
        if let Some((revision, at)) = missed
            && clock::now().since(at.max(running_since)) > SILENCE_MAX + 2 * scene.plan.round_trip
        {
            scene.violate(STREAMS, format!("a watch at m{machine} is open, and lacks revision {revision} of {at}"));
        }
    }
    None
}

/// Records the end of a watch, also if its client is dropped.
pub struct WatchEnd<'a>(pub &'a Recorder, pub WatchTicket);

impl Drop for WatchEnd<'_> {
    fn drop(&mut self) {
        self.0.end_watch(self.1);
    }
}

/// A watch needs a previous value from a database that hangs, while its member still applies in memory.
pub async fn watch_at_a_hanging_member(scene: &Scene) -> Option<()> {
    const HANG: Duration = Duration::from_secs(12);
    let (mut rng, voters) = (scene.world.rng("hanging watch"), scene.voters().collect::<Vec<_>>());
    let (machine, number) = (*rng.pick(&voters), rng.below(PODS));
    let (other, put) = (voters.into_iter().find(|other| *other != machine)?, pod(&mut rng, number));
    let mut stream = WatchStream::open(&scene.connect(machine).await, false).await.ok()?;
    stream.create(pb::WatchCreateRequest { key: put.key.clone(), prev_kv: true, ..Default::default() });
    stream.next().await.ok()??;
    Action::DatabaseHangs(machine, HANG).perform(&scene.world, &scene.cluster);
    let is_acknowledged = scene.kv(other).await.put(put).await.is_ok();
    let deadline = clock::now().plus(SILENCE_MAX + 2 * scene.plan.round_trip);
    if is_acknowledged && by(deadline, stream.next()).await.is_none() {
        scene.violate(STREAMS, format!("a watch at m{machine} is open and silent while its database hangs"));
    }
    clock::sleep(HANG).await;
    Some(())
}
