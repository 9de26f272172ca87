//! A watch at one member, healthy or sick: it must get each put of a bystander in bounded time, or end.

use std::time::Duration;

use quorate_client::WatchStream;
use quorate_proto::etcdserverpb as pb;

use super::STREAMS;
use super::scene::{Scene, prefix, wait};
use crate::run::by;
use crate::world::clock;
use crate::world::net::MachineId;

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
    let mut stream = WatchStream::open(&connection, false).await.ok()?;
    stream.create(pb::WatchCreateRequest { key, range_end, ..Default::default() });
    let mut seen = stream.next().await.ok()??.header?.revision;
    // A frozen process can end nothing, so the time begins anew when it runs again.
    let mut running_since = clock::now();
    loop {
        if let Some(answer) = by(clock::now().plus(Duration::from_millis(100)), stream.next()).await {
            seen = answer.ok()??.header?.revision;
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
}
