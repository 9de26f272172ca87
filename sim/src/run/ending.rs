//! The steps at the end of a run: it heals the world, lets each client call once more, and reads the final state.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_sim_oracle::checkers::{MemberHash, Violation};
use quorate_sim_oracle::history::{KvResponse, Outcome};
use quorate_sim_world::World;
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::disk::{Death, DiskKnobs};
use quorate_sim_world::net::NetKnobs;

use crate::cluster::{Cluster, MemberMachine};
use crate::faults::membership::Operator;
use crate::faults::{lost_data, versions};
use crate::workloads::{SimClient, tap};

/// Repairs everything and starts every member.
pub(super) fn heal(world: &World, cluster: &Arc<Cluster>) {
    world.net.heal_all();
    cluster.bucket.iter().for_each(|bucket| bucket.heal());
    heal_machines(world, cluster, &cluster.machines);
}

/// Repairs these machines and the network, but no cut link.
pub(super) fn heal_machines(world: &World, cluster: &Arc<Cluster>, machines: &[Arc<MemberMachine>]) {
    world.wakes.be_idle();
    world.net.tune(|knobs| *knobs = NetKnobs::default());
    for machine in machines {
        machine.disk.tune(|knobs| *knobs = DiskKnobs::default());
        cluster.resume(machine);
        if machine.disk.is_fuse_blown() {
            cluster.kill(machine, Death::PowerFailure);
        }
        cluster.start(machine);
    }
}

/// Stops one member after another. With a desired state each would wait for the others, so they all stop at once.
pub(super) async fn stop_all(cluster: &Cluster) {
    let at_once = if cluster.machines[0].has_desired_state() { cluster.machines.len() } else { 1 };
    for machines in cluster.machines.chunks(at_once) {
        join_all(machines.iter().map(|machine| cluster.stop(machine))).await;
    }
}

/// Waits without limit until all members are sound. A downgrade that is under way may keep one from joining.
pub(super) async fn repaired(operator: &mut Operator, cluster: &Arc<Cluster>) {
    versions::settle(operator).await;
    quorate_runtime::select! {
        biased;
        () = lost_data::settle(cluster) => {}
        () = operator.promote_standbys() => {}
    }
}

/// Says what [`repaired`] still waits for.
pub(super) fn not_repaired(cluster: &Cluster) -> String {
    let (members, listed) = (cluster.members(), cluster.newest_membership().unwrap_or_default());
    let unsound = members.iter().filter(|machine| !cluster.is_sound(machine));
    let names = Vec::from_iter(unsound.map(|machine| &machine.name));
    if !names.is_empty() {
        format!("these members are not sound voters: {names:?}")
    } else if listed.len() != members.len() {
        format!("{} members run, but the list has {listed:?}", members.len())
    } else {
        versions::tell(cluster)
    }
}

/// Waits, without a call, until each member that runs has applied as much as the leader. A write would hide that one of them
/// has missed the last message.
pub(super) async fn converges(cluster: &Cluster, deadline: SimTime) -> Option<Violation> {
    loop {
        let applied = |machine: &MemberMachine| Some(machine.member()?.view().applied());
        let target = cluster.leader().and_then(|leader| applied(cluster.machine(leader)));
        let is_behind = |machine: &Arc<MemberMachine>| applied(machine).is_some_and(|own| Some(own) < target);
        let what = match cluster.members().into_iter().find(is_behind) {
            Some(machine) => format!("{} has applied {:?} of the leader's {target:?}", machine.name, applied(&machine)),
            None if target.is_none() => "there is no leader".to_owned(),
            None => return None,
        };
        if !cluster.complaints().is_empty() {
            return None;
        }
        if clock::now() >= deadline {
            return Some(Violation {
                checker: "liveness",
                what: format!("the faults are over, no client calls, and {what}"),
            });
        }
        clock::sleep(Duration::from_millis(100)).await;
    }
}

/// The hash of each member once all of them have the same revision. Waits for that without limit.
pub(super) async fn hashes(cluster: &Cluster) -> Vec<MemberHash> {
    loop {
        let views: Vec<_> =
            cluster.members().iter().map(|machine| Some((machine.name.clone(), machine.member()?.view()))).collect();
        let revision = views.first().and_then(|first| Some(first.as_ref()?.1.revision()));
        let (Some(views), Some(revision)) = (views.into_iter().collect::<Option<Vec<_>>>(), revision) else {
            clock::sleep(Duration::from_millis(100)).await;
            continue;
        };
        if views.iter().all(|(_, view)| view.revision() == revision) {
            let hash = |(name, view): (String, Arc<quorate_store::View>)| {
                let hash = view.hash_kv(revision).ok()?;
                Some(MemberHash {
                    member: name,
                    revision: revision.0,
                    compact_revision: hash.compact_revision.0,
                    hash: hash.hash,
                })
            };
            return views.into_iter().filter_map(hash).collect();
        }
        clock::sleep(Duration::from_millis(100)).await;
    }
}

/// Repeats a put and a read until both were served. The caller must set a time limit.
pub async fn farewell(client: &mut SimClient) {
    let (mut wrote, mut read) = (false, false);
    while !(wrote && read) {
        let key = client.key();
        wrote |= matches!(client.put(key.clone()).await, Outcome::Served(_));
        read |= matches!(client.read(key, bytes::Bytes::new()).await, Outcome::Served(_));
    }
}

/// Tries to open a watch that requires a leader until it succeeds, without limit.
pub(super) async fn watch_with_leader(client: &mut SimClient) {
    while !client.watches_with_leader().await {
        clock::sleep(Duration::from_millis(100)).await;
    }
}

/// Reads the changes of every revision that no response claims, and the final state, both linearizably and
/// serializably. There is no time limit. Leases may end meanwhile and make new revisions, so the audit is done only
/// when it has also explained the newest revision that it saw. Returns a time before which no newer revision was made.
pub async fn audit(client: &mut SimClient) -> SimTime {
    farewell(client).await;
    let mut explained = 0;
    loop {
        let (everything, asked_at) = (bytes::Bytes::from_static(b"\0"), clock::now());
        let Outcome::Served(KvResponse::Range(last)) = client.read(everything.clone(), everything.clone()).await else {
            continue;
        };
        let revision = last.header.map_or(0, |header| header.revision);
        if revision == explained {
            return asked_at;
        }
        if tap::explain(client, revision).await {
            explained = revision;
            let range = quorate_proto::etcdserverpb::RangeRequest {
                key: everything.clone(),
                range_end: everything,
                serializable: true,
                ..Default::default()
            };
            client.call(quorate_sim_oracle::history::KvRequest::Range(range)).await;
        }
    }
}
