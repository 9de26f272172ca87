//! Troubles that all members share: three times as many calls as they can serve, or databases that hang alike.
//!
//! No member is better than the leader then, so it must stay, and leases must live and end as usual.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock::{self, SimTime, by};
use quorate_sim_world::net::MachineId;
use quorate_sim_world::rng::Rng;

use super::calls::RecordedClient;
use super::plan::Load;
use super::scene::{SMALL_KEYS, Scene, small_key, steady, wait};
use super::{OVERLOAD, TRANSFERS, bystander, watchman};
use crate::actions::Action;

/// A list measures its rows, and then takes them from the cache. With more keys a flood would empty the scaled cache in between,
/// and each call would cost twice as much as when the capacity was measured.
const RANGE_KEYS: u64 = 10;
const READ: Duration = Duration::from_millis(15);
const WRITE: Duration = Duration::from_millis(40);
const MEASURES: Duration = Duration::from_secs(4);
const LASTS: Duration = Duration::from_secs(12);
/// So long after the load, small calls must be as quick as ever.
const RECOVERY: Duration = Duration::from_secs(5);
const STALL: Duration = Duration::from_millis(700);
const HANG: Duration = Duration::from_millis(2500);

/// What each client of an overload asks for.
struct Calls {
    load: Load,
    /// True if clients tell the member when they give up.
    states_deadlines: bool,
    rng: RefCell<Rng>,
}

/// Measures the capacity with few patient clients, and then sends three times as much from clients that time out and retry.
pub async fn overload(scene: &Scene, load: Load) {
    scene.world.net.tune(|knobs| knobs.latency = steady(Duration::from_micros(500)));
    // Machines are never quite equal. A slower follower falls behind, and must catch up after the load.
    let has_slower = load == Load::Writes && scene.world.rng("slower follower").percent(50);
    let slower = scene.voters().find(|machine| has_slower && Some(*machine) != scene.cluster.leader());
    if load == Load::Writes {
        set_cost_of_writes(scene, |machine| if Some(machine) == slower { WRITE * 5 / 4 } else { WRITE });
    } else {
        scene.set_reads(|_| READ);
    }
    let mut rng = scene.world.rng("overload");
    let (term, timeout) = (scene.term(), Duration::from_millis(rng.between(1500, 3000)));
    let calls = Calls { load, states_deadlines: rng.percent(40), rng: scene.world.rng("keys of calls").into() };
    let loading = async {
        let patient = if load == Load::Writes { 2 } else { 8 };
        let capacity = responses_per_sec(scene, &calls, patient, MEASURES, MEASURES).await;
        // Each client makes at least one call in a timeout.
        let clients = (3.0 * capacity * timeout.as_secs_f64()).ceil() as u64;
        let stall_at = clock::now().plus(Duration::from_millis(rng.between(4000, 7000)));
        let (served, ..) = quorate_runtime::join!(
            Box::pin(responses_per_sec(scene, &calls, clients, timeout, LASTS)),
            by(clock::now().plus(LASTS), Box::pin(call_quietly(scene, &calls, timeout, stall_at))),
            stall_syncs(scene, stall_at),
        );
        let what = format!(
            "{clients} clients that wait {timeout:?} (stated: {}) got {served:.1} of {capacity:.1} responses a second",
            calls.states_deadlines
        );
        scene.world.tell(what.clone());
        if 2.0 * served < capacity || capacity < 1.0 {
            scene.violate(OVERLOAD, what);
        }
        clock::sleep(RECOVERY).await;
    };
    beside_holders(scene, loading).await;
    let bystanders = join_all(scene.voters().map(|machine| Box::pin(bystander::call(scene, machine))));
    set_cost_of_writes(scene, |_| Duration::ZERO);
    scene.set_reads(|_| scene.plan.read);
    // A call that hangs is reported only after its bound.
    by(clock::now().plus(bystander::bound(scene, clock::now()) + Duration::from_secs(2)), bystanders).await;
    if scene.term() != term {
        scene.violate(OVERLOAD, format!("the term has gone from {term} to {} under load", scene.term()));
    }
}

/// Gives each [`slow_txn`] one wait for the disk. The number of its reads would depend on the layout of a member's file.
fn set_cost_of_writes(scene: &Scene, cost: impl Fn(MachineId) -> Duration) {
    scene.set_reads(|_| Duration::from_micros(20));
    for of in &scene.cluster.machines {
        let seek = cost(of.machine);
        let misses_until = clock::now().plus(if seek.is_zero() { seek } else { MEASURES + LASTS + RECOVERY });
        of.disk.tune(|knobs| (knobs.seek, knobs.misses_until) = (seek, misses_until));
    }
}

/// The syncs of all members hang together. No entry is committed meanwhile, so all members look idle.
async fn stall_syncs(scene: &Scene, at: SimTime) {
    clock::sleep_until(at).await;
    for machine in &scene.cluster.machines {
        machine.disk.tune(|knobs| knobs.syncs_hang_until = at.plus(STALL));
    }
}

/// A client with connections of its own makes one call at a time at each flooded member. One of them must respond before
/// it gives up. A member that applies more slowly than the others need not: it falls behind, and does not slow them down.
async fn call_quietly(scene: &Scene, calls: &Calls, timeout: Duration, stall_at: SimTime) {
    let mut connections = calls.connect(scene).await;
    loop {
        wait(1000).await;
        // The writes that the stall has held up are still ahead of a call that comes just after it.
        let meets_the_stall = stall_at.since(clock::now()) < timeout && clock::now().since(stall_at) < 2 * STALL;
        let timeout = if meets_the_stall { timeout + STALL } else { timeout };
        if !join_all(connections.iter_mut().map(|kv| calls.make(kv, timeout))).await.contains(&Some(true)) {
            scene.violate(OVERLOAD, format!("a quiet client has got no response in {timeout:?} beside a flood"));
        }
    }
}

impl Calls {
    /// New connections to the members that get the load.
    async fn connect(&self, scene: &Scene) -> Vec<RecordedClient> {
        let machines: Vec<MachineId> = if self.load == Load::Writes { scene.voters().collect() } else { vec![1] };
        join_all(machines.into_iter().map(|machine| scene.kv(machine))).await
    }

    /// True if the call succeeds. `None` if the client gives up.
    async fn make(&self, kv: &mut RecordedClient, timeout: Duration) -> Option<bool> {
        let calling = async {
            if self.load == Load::Writes {
                // The cache holds at most half of the keys, so nearly each write waits for the disk on each member.
                let keys = Vec::from_iter((0..10).map(|_| self.rng.borrow_mut().below(SMALL_KEYS)));
                let compare = keys.into_iter().flat_map(|key| slow_txn(key, 1).compare).collect();
                return kv.txn(self.request(pb::TxnRequest { compare, ..slow_txn(0, 1) }, timeout)).await.is_ok();
            }
            // No cache holds all keys. Neighbouring ranges would share pages, and be cheaper in order than under overload.
            let first = self.rng.borrow_mut().below(SMALL_KEYS / RANGE_KEYS) * RANGE_KEYS;
            let (key, range_end) = (small_key(first), small_key(first + RANGE_KEYS));
            kv.range(self.request(pb::RangeRequest { key, range_end, ..Default::default() }, timeout)).await.is_ok()
        };
        by(clock::now().plus(timeout), calling).await
    }

    fn request<T>(&self, message: T, timeout: Duration) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if self.states_deadlines {
            request.set_timeout(timeout);
        }
        request
    }
}

/// Runs `work` while a client renews a lease at each voter.
async fn beside_holders(scene: &Scene, work: impl Future<Output = ()>) {
    let holders = join_all(scene.voters().map(|machine| Box::pin(bystander::hold(scene, machine))));
    quorate_runtime::select! {
        biased;
        () = Box::pin(work) => {}
        _ = holders => {}
    }
}

async fn responses_per_sec(scene: &Scene, calls: &Calls, clients: u64, timeout: Duration, lasts: Duration) -> f64 {
    let connections = calls.connect(scene).await;
    let responses = Cell::new(0_u32);
    let client = async |number: u64| {
        let mut kv = connections[number as usize % connections.len()].clone();
        // The clients come one after the other, at the rate of the load.
        clock::sleep(if timeout < lasts { timeout * number as u32 / clients as u32 } else { Duration::ZERO }).await;
        loop {
            match calls.make(&mut kv, timeout).await {
                Some(true) => responses.update(|count| count + 1),
                Some(false) => wait(100).await,
                None => {}
            }
        }
    };
    by(clock::now().plus(lasts), join_all((0..clients).map(client))).await;
    f64::from(responses.get()) / lasts.as_secs_f64()
}

/// A write that compares the values of `count` small keys, so that each member must read them before it goes on.
pub fn slow_txn(first: u64, count: u64) -> pb::TxnRequest {
    let compare = pb::Compare {
        key: small_key(first),
        range_end: small_key(first + count),
        result: pb::compare::CompareResult::NotEqual as i32,
        target: pb::compare::CompareTarget::Value as i32,
        target_union: Some(pb::compare::TargetUnion::Value("another".into())),
    };
    let put = pb::request_op::Request::RequestPut(pb::PutRequest { key: "slow".into(), ..Default::default() });
    pb::TxnRequest { compare: vec![compare], success: vec![super::scene::op(put)], failure: Vec::new() }
}

/// Lets all databases hang at the same entry, three times.
pub async fn hang_alike(scene: &Scene) {
    let (term, mut kv) = (scene.term(), scene.kv(1).await);
    scene.world.net.tune(|knobs| knobs.latency = steady(Duration::from_micros(500)));
    scene.set_reads(|_| Duration::from_micros(20));
    let hanging = async {
        for _ in 0..3 {
            for machine in scene.voters() {
                Action::DatabaseHangs(machine, HANG).perform(&scene.world, &scene.cluster);
            }
            by(clock::now().plus(2 * HANG), kv.txn(slow_txn(0, SMALL_KEYS))).await;
            wait(1000).await;
        }
    };
    quorate_runtime::select! {
        biased;
        () = beside_holders(scene, hanging) => {}
        () = Box::pin(watchman::dead_leases(scene, HANG)) => {}
    }
    if scene.term() != term {
        scene.violate(TRANSFERS, format!("the term has gone from {term} to {} among equal disks", scene.term()));
    }
}
