//! Looks at all members of a service run from outside, and judges leaders, queues and leases without a holder.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock::{self, by};
use quorate_sim_world::net::MachineId;
use quorate_types::LeaseId;

use super::plan::APPLY_QUEUE_BYTES;
use super::scene::{Scene, wait};
use super::{LEASE_TIMES, MEMORY, TRANSFERS, bystander};

/// Within any minute, at most this many healthy leaders may transfer leadership.
const TRANSFERS_MAX: usize = 5;

/// The time to live of a lease that is never renewed.
const DEAD_TTL: Duration = Duration::from_secs(6);
/// A new leader may leave a lease an election timeout, and looks at its leases twice a second.
const EXPIRY_DELAY: Duration = Duration::from_millis(2500);

/// A received snapshot raises the commit index at once, although no entries wait.
const INSTALLATION_BEGINS_WITHIN: Duration = Duration::from_secs(1);

/// Never returns.
pub async fn watch(scene: &Scene) {
    quorate_runtime::join!(leaders_and_queues(scene), Box::pin(dead_leases(scene, Duration::ZERO)));
}

async fn leaders_and_queues(scene: &Scene) {
    let mut revision_at = BTreeMap::new();
    let (mut transfers, mut beyond_since) = (Vec::new(), BTreeMap::new());
    loop {
        let (now, last) = (clock::now(), scene.leaders.borrow().last().copied());
        if let Some(leader) = scene.cluster.leader().filter(|leader| Some(*leader) != last.map(|(last, _)| last)) {
            scene.world.tell(format!("m{leader} leads"));
            scene.leaders.borrow_mut().push((leader, now));
            transfers.retain(|at| now.since(*at) < Duration::from_secs(60));
            transfers.extend(last.filter(|(last, _)| !scene.was_sick(*last, now, now)).map(|_| now));
            if transfers.len() > TRANSFERS_MAX {
                scene.violate(TRANSFERS, format!("{} leaders have given up within a minute", transfers.len()));
            }
        }
        let members = scene.cluster.machines.iter().filter_map(|of| {
            let member = of.member()?;
            Some((of.machine, member.raft_status(), member.view().revision().0))
        });
        let members: Vec<_> = members.collect();
        for (_, status, revision) in &members {
            revision_at.entry(status.applied.0).or_insert(*revision);
        }
        for (machine, status, applied) in members {
            let committed = revision_at.range(..=status.committed.0).next_back().map_or(0, |(_, revision)| *revision);
            // The bytes are counted at the client, not asked of the member.
            let queued_bytes: u64 = scene
                .written_bytes
                .borrow()
                .range(applied + 1..committed.max(applied) + 1)
                .map(|(_, bytes)| bytes)
                .sum();
            // Entries are still under way when the limit is reached, and a leader needs time to transfer leadership.
            if queued_bytes <= 2 * APPLY_QUEUE_BYTES || is_installing(scene, machine) {
                beyond_since.remove(&machine);
            } else if now.since(*beyond_since.entry(machine).or_insert(now)) > INSTALLATION_BEGINS_WITHIN {
                scene
                    .violate(MEMORY, format!("m{machine} has {queued_bytes} bytes of entries that wait to be applied"));
            }
        }
        wait(50).await;
    }
}

fn is_installing(scene: &Scene, machine: MachineId) -> bool {
    scene.cluster.machine(machine).member().is_some_and(|member| member.metrics().snapshot_applies.get() > 0)
}

/// Grants one lease after the other, and waits for its end. The time begins anew only if a sick leader was replaced,
/// because living holders may not have reached that one. All members may apply the revocation `late`.
pub async fn dead_leases(scene: &Scene, late: Duration) {
    let mut rng = scene.world.rng("dead leases");
    loop {
        let granting = async {
            let connection = scene.connect(scene.healthy(&mut rng)).await;
            let request = pb::LeaseGrantRequest { ttl: DEAD_TTL.as_secs() as i64, id: 0 };
            scene.client(&connection).lease_grant(request).await
        };
        let Some(Ok(granted)) = by(clock::now().plus(DEAD_TTL), granting).await else {
            wait(500).await;
            continue;
        };
        let (id, granted_at) = (LeaseId(granted.into_inner().id), clock::now());
        loop {
            wait(200).await;
            let members = scene.cluster.machines.iter().filter_map(|machine| machine.member());
            let newest = members.max_by_key(|member| member.raft_status().applied);
            if newest.is_none_or(|member| !member.view().lease_exists(id)) {
                break;
            }
            let from = scene.last_sick_lead().map_or(granted_at, |at| at.max(granted_at));
            if clock::now().since(from) > DEAD_TTL + EXPIRY_DELAY + late + bystander::bound(scene, from) {
                let age = clock::now().since(granted_at);
                scene.violate(
                    LEASE_TIMES,
                    format!("a lease of {DEAD_TTL:?} without a holder still lives after {age:?}"),
                );
            }
        }
    }
}
