//! Notes when members end their streams and send their clients away, and what was true of the cluster then. The checker
//! `connections` judges whether a peer could have proved that the cluster went on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::select;
use quorate_runtime::sync::oneshot;
use quorate_sim_oracle::checkers::Departure;
use quorate_sim_world::net::MachineId;
use quorate_sim_world::{World, clock};

use crate::cluster::{Cluster, MemberMachine};

/// A member judges its health once a heartbeat, which is longer.
const LOOK_EVERY: Duration = Duration::from_millis(40);

/// What is known of one machine. Each time counts only while the machine's process runs.
#[derive(Default)]
struct Course {
    /// The time since its member was last current.
    behind_for: Duration,
    /// For each other machine: the time since it last knew a leader, and since it could last say anything to this one.
    peers: BTreeMap<MachineId, [Duration; 2]>,
    /// The position of the departure that is going on.
    departure: Option<usize>,
}

/// Watches `cluster` until the sender of `end` is dropped.
pub(in crate::run) async fn watch(
    world: Arc<World>,
    cluster: Arc<Cluster>,
    mut end: oneshot::Receiver<()>,
) -> Vec<Departure> {
    let (mut courses, mut found) = (BTreeMap::<_, Course>::new(), Vec::new());
    loop {
        select! {
            biased;
            _ = &mut end => return found,
            () = clock::sleep(LOOK_EVERY) => {}
        }
        for machine in cluster.machines.iter().filter(|machine| !machine.is_paused()) {
            courses.entry(machine.machine).or_default().look(&world, &cluster, machine, &mut found);
        }
    }
}

impl Course {
    fn look(&mut self, world: &World, cluster: &Cluster, machine: &MemberMachine, found: &mut Vec<Departure>) {
        for peer in cluster.machines.iter().filter(|peer| peer.machine != machine.machine) {
            let runs = peer.is_running() && !peer.is_paused();
            let has_leader = runs && peer.member().is_some_and(|member| member.raft_status().leader.is_some());
            let facts = [has_leader, runs && world.net.carries(peer.machine, machine.machine)];
            for (age, holds) in self.peers.entry(peer.machine).or_insert([Duration::MAX; 2]).iter_mut().zip(facts) {
                *age = if holds { Duration::ZERO } else { age.saturating_add(LOOK_EVERY) };
            }
        }
        let member = machine.member();
        let is_current = |member: &quorate_member::Member| {
            member.read_age().is_some_and(|age| age < member.config().election_timeout() / 2)
        };
        // A member may end its streams and catch up between two looks.
        let was_behind_for = self.behind_for + LOOK_EVERY;
        self.behind_for = if member.as_ref().is_some_and(is_current) { Duration::ZERO } else { was_behind_for };
        let Some(member) = member.filter(quorate_member::Member::is_bypassed) else {
            self.departure = None;
            return;
        };
        let position = *self.departure.get_or_insert_with(|| {
            found.push(Departure {
                machine: machine.machine,
                during: clock::now()..clock::now(),
                is_aside: member.stepped_aside().is_some(),
                behind_for: member.is_out_of_touch().then_some(was_behind_for),
                peer_silent_for: self.peers.values().map(|ages| ages[0].max(ages[1])).min().unwrap_or(Duration::MAX),
                request_timeout: member.config().request_timeout(),
            });
            found.len() - 1
        });
        found[position].during.end = clock::now().plus(LOOK_EVERY);
    }
}
