//! The bystanders of one member: they put, get, renew and ask about a lease, and each call must succeed within a bound.
//!
//! The bound is 8 round trips, 8 syncs, 8 reads of a file and 50 ms. A sick leader may add three election timeouts. A
//! call at a member that is sick itself is not judged.

use std::time::Duration;

use quorate_client::Connection;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock::{self, SimTime, by};
use quorate_sim_world::net::MachineId;
use tonic::Status;

use super::calls::RecordedRenewals;
use super::scene::{Scene, wait};
use super::{BYSTANDER, LEASE_TIMES};

const STEPS: u32 = 8;
const WORK: Duration = Duration::from_millis(50);
const FAILOVER: Duration = Duration::from_secs(3);

/// The longest time that a small call may take, if it began at `began`.
pub fn bound(scene: &Scene, began: SimTime) -> Duration {
    let is_failing_over = scene.last_sick_lead().is_some_and(|at| began <= at.plus(FAILOVER));
    let step = scene.plan.round_trip + scene.sync_since(began) + scene.plan.read;
    WORK + STEPS * step + if is_failing_over { FAILOVER } else { Duration::ZERO }
}

/// Never returns.
pub async fn call(scene: &Scene, machine: MachineId) {
    let key = bytes::Bytes::from(format!("bystander/{machine}"));
    let kv = |connection: &Connection| scene.client(connection);
    let put = async |connection: &Connection| {
        let response = kv(connection).put(pb::PutRequest { key: key.clone(), ..Default::default() }).await?;
        scene
            .acknowledged
            .borrow_mut()
            .extend(response.into_inner().header.map(|header| (header.revision, clock::now())));
        Ok(())
    };
    let get = async |connection: &Connection| {
        kv(connection).range(pb::RangeRequest { key: key.clone(), ..Default::default() }).await.map(drop)
    };
    // The lease and the start of its last renewal. Its time allows one failover, and renewals at any distance.
    let (mut held, ttl) = (None, 4 + (STEPS * scene.plan.round_trip).as_secs() as i64);
    let renew = async |connection: &Connection| {
        let began = clock::now();
        let Some((id, renewed_at)) = held else {
            let mut leases = scene.client(connection);
            held = Some((leases.lease_grant(pb::LeaseGrantRequest { ttl, id: 0 }).await?.into_inner().id, began));
            return Ok(());
        };
        let mut stream = RecordedRenewals::open(connection, &scene.recorder).await?;
        stream.renew(id);
        let response = stream.next().await?;
        held = (response.ttl > 0).then_some((id, began));
        if held.is_none() && !scene.was_sick(machine, renewed_at, clock::now()) {
            scene.violate(LEASE_TIMES, format!("the living holder at m{machine} has lost its lease of {ttl} s"));
        }
        Ok(())
    };
    // Unlike a renewal, this needs a leader that applies.
    let ask = async |connection: &Connection| {
        let mut leases = scene.client(connection);
        leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: false }).await.map(drop)
    };
    quorate_runtime::join!(
        repeat(scene, machine, ("put", 300), put),
        repeat(scene, machine, ("get", 200), get),
        repeat(scene, machine, ("renewal", 500), renew),
        Box::pin(repeat(scene, machine, ("question about a lease", 900), ask)),
    );
}

/// Renews a lease each second. As for etcd's Go client, the lease is lost if no renewal is served in its time to live.
/// Returns only after a violation.
pub async fn hold(scene: &Scene, machine: MachineId) {
    const TTL: Duration = Duration::from_secs(5);
    let connection = scene.connect(machine).await;
    let holding = async {
        let mut leases = scene.client(&connection);
        let granted = leases.lease_grant(pb::LeaseGrantRequest { ttl: TTL.as_secs() as i64, id: 0 }).await.ok()?;
        let mut stream = RecordedRenewals::open(&connection, &scene.recorder).await.ok()?;
        loop {
            let ends_at = clock::now().plus(TTL);
            wait(1000).await;
            stream.renew(granted.get_ref().id);
            by(ends_at, stream.next()).await?.ok().filter(|response| response.ttl > 0)?;
        }
    };
    let _: Option<()> = holding.await;
    scene.violate(LEASE_TIMES, format!("the living holder at m{machine} has lost its lease of {TTL:?}"));
}

/// Makes a call again and again, with a pause. A call that fails is repeated, and its time goes on.
async fn repeat(
    scene: &Scene,
    machine: MachineId,
    (name, pause_ms): (&str, u64),
    mut call: impl AsyncFnMut(&Connection) -> Result<(), Status>,
) {
    let mut connection = scene.connect(machine).await;
    loop {
        let (began, last_error) = (clock::now(), std::cell::RefCell::new(String::new()));
        let trying = async {
            while let Err(error) = call(&connection).await {
                last_error.replace(format!("; the last error: {}", error.message()));
                wait(100).await;
                if connection.is_closed() {
                    connection = scene.connect(machine).await;
                }
            }
        };
        let (mut trying, mut is_given_up) = (Box::pin(trying), false);
        // The bound may grow while the call waits.
        while by(began.plus(bound(scene, began)), &mut trying).await.is_none() {
            let waited = clock::now().since(began);
            if waited < bound(scene, began) {
                continue;
            }
            if !scene.was_sick(machine, began, clock::now()) {
                let last_error = last_error.borrow();
                scene.violate(
                    BYSTANDER,
                    format!("a {name} at the healthy m{machine} has waited {waited:?}{last_error}"),
                );
            }
            // A machine that has lost its power does not close its connections.
            is_given_up = true;
            break;
        }
        drop(trying);
        if is_given_up {
            connection = scene.connect(machine).await;
        }
        wait(pause_ms).await;
    }
}
