//! The cluster of a service run, with a record of who is sick and who leads.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::Connection;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::{self as pb, request_op};
use quorate_runtime::Rt;
use quorate_sim_oracle::checkers::Violation;
use quorate_sim_oracle::history::Recorder;
use quorate_sim_oracle::history::access::ROOT;
use quorate_sim_world::World;
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::net::MachineId;
use quorate_sim_world::rng::{Latency, Rng};

use super::calls::RecordedClient;
use super::plan::ServicePlan;
use crate::cluster::{Cluster, client_runtime};
use crate::faults::Stage;
use crate::preset;
use crate::workloads::calling::values;

/// The time of a sync on a healthy disk.
pub const SYNC: Duration = Duration::from_millis(1);

/// The size of a volume that is not full.
pub const LARGE_VOLUME_BYTES: u64 = 1 << 40;

/// The numbers of keys below `pods/` and below `small/`.
pub const PODS: u64 = 200;
pub const SMALL_KEYS: u64 = 1500;

pub struct Scene {
    pub world: Arc<World>,
    pub cluster: Arc<Cluster>,
    pub plan: ServicePlan,
    pub recorder: Recorder,
    token: RefCell<Option<String>>,
    /// The machine of all clients.
    pub rt: Rt,
    /// The times in which a member may serve badly, recovery included.
    sick: RefCell<Vec<(MachineId, SimTime, SimTime)>>,
    /// Each leader, with the time at which it was first seen.
    pub leaders: RefCell<Vec<(MachineId, SimTime)>>,
    /// The longest sync of any member from now on, and the time until which that holds.
    pub slow_syncs: Cell<(Duration, SimTime)>,
    /// The pause of the client that rewrites pods.
    pub write_pause: Cell<Duration>,
    /// The size of each value that this client has had acknowledged, by its revision.
    pub written_bytes: RefCell<BTreeMap<i64, u64>>,
    /// The revision of each acknowledged put of a bystander, with the time of its response.
    pub acknowledged: RefCell<BTreeMap<i64, SimTime>>,
    /// The members that can end no stream now.
    pub frozen: RefCell<BTreeSet<MachineId>>,
    violations: RefCell<Vec<Violation>>,
}

/// A latency without a tail, so that bounds can be tight.
pub fn steady(time: Duration) -> Latency {
    let ns = time.as_nanos() as u64;
    Latency { base_ns: ns - ns / 10, spread_ns: ns / 10, tail_per_million: 0, tail_ns: 0 }
}

pub async fn wait(ms: u64) {
    clock::sleep(Duration::from_millis(ms)).await;
}

/// The first key with this prefix, and the first key after all of them.
pub fn prefix(name: &str) -> (Bytes, Bytes) {
    (format!("{name}/").into(), format!("{name}0").into())
}

pub fn pod(rng: &mut Rng, number: u64) -> pb::PutRequest {
    let value = values::like_a_pod(rng, Vec::new()).into();
    pb::PutRequest { key: format!("pods/{number:04}").into(), value, ..Default::default() }
}

pub fn small_key(number: u64) -> Bytes {
    format!("small/{number:04}").into()
}

pub fn op(request: request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

impl Scene {
    pub fn new(stage: &Stage, plan: ServicePlan) -> Self {
        let world = &stage.world;
        world.net.tune(|knobs| (knobs.latency.tail_per_million, knobs.window_bytes) = (0, 16 << 20));
        Self {
            world: Arc::clone(world),
            cluster: Arc::clone(&stage.cluster),
            recorder: stage.recorder.clone(),
            token: RefCell::default(),
            plan,
            rt: client_runtime(world, preset::CLIENT),
            sick: RefCell::default(),
            leaders: RefCell::default(),
            slow_syncs: Cell::default(),
            write_pause: Cell::new(Duration::ZERO),
            written_bytes: RefCell::default(),
            acknowledged: RefCell::default(),
            frozen: RefCell::default(),
            violations: RefCell::default(),
        }
    }

    /// Logs in and fills the store. Then the distances and the disks become those of the plan.
    pub async fn prepare(&self) {
        // The run enables authentication.
        while self.plan.has_users && self.token.borrow().is_none() {
            wait(500).await;
            let login = pb::AuthenticateRequest { name: ROOT.into(), password: ROOT.into() };
            let connection = self.connect(1).await;
            let response = AuthClient::with_origin(connection.clone(), connection.origin()).authenticate(login).await;
            self.token.replace(response.ok().map(|response| response.into_inner().token));
        }
        let (mut kv, mut rng) = (self.kv(1).await, self.world.rng("first values"));
        let mut puts: Vec<_> = (0..PODS).map(|number| pod(&mut rng, number)).collect();
        for number in 0..SMALL_KEYS {
            let mut value = vec![0; 900];
            rng.fill(&mut value);
            puts.push(pb::PutRequest { key: small_key(number), value: value.into(), ..Default::default() });
        }
        for puts in puts.chunks(25) {
            let success: Vec<_> = puts.iter().map(|put| op(request_op::Request::RequestPut(put.clone()))).collect();
            while kv.txn(pb::TxnRequest { success: success.clone(), ..Default::default() }).await.is_err() {
                wait(100).await;
            }
        }
        if self.plan.has_learner {
            self.add_learner().await;
        }
        wait(3000).await;
        self.world.net.tune(|knobs| knobs.latency = steady(self.plan.round_trip / 2));
        for machine in &self.cluster.machines {
            machine.disk.tune(|knobs| {
                (knobs.read, knobs.sync, knobs.write.tail_per_million) = (steady(self.plan.read), steady(SYNC), 0);
                knobs.log_capacity_bytes = self.plan.has_log_volume.then_some(LARGE_VOLUME_BYTES);
            });
        }
        wait(1000).await;
    }

    async fn add_learner(&self) {
        let (first, learner) = (self.cluster.machine(1), self.cluster.machine(self.plan.voters + 1));
        let members = loop {
            let member = first.member().expect("it has served");
            match member.add_member(vec![learner.peer_url.clone()], true).await {
                Ok((_, members)) => break members,
                Err(_too_early) => wait(500).await,
            }
        };
        self.cluster.enlist(learner, members.into_iter().map(|member| member.peer_urls).collect());
        while !learner.member().is_some_and(|member| member.is_ready()) {
            wait(100).await;
        }
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = MachineId> + use<> {
        1..=self.plan.voters
    }

    /// Sets the time of a read of a file on each machine.
    pub(crate) fn set_reads(&self, time: impl Fn(MachineId) -> Duration) {
        self.cluster.machines.iter().for_each(|of| of.disk.tune(|knobs| knobs.read = steady(time(of.machine))));
    }

    /// The highest term of any member.
    pub fn term(&self) -> u64 {
        let members = self.cluster.machines.iter().filter_map(|machine| machine.member());
        members.map(|member| member.raft_status().term.0).max().unwrap_or_default()
    }

    /// A voter that is healthy now.
    pub(crate) fn healthy(&self, rng: &mut Rng) -> MachineId {
        let now = clock::now();
        let healthy: Vec<_> = self.voters().filter(|machine| !self.was_sick(*machine, now, now)).collect();
        *rng.pick(&healthy)
    }

    /// A new connection. Waits until the member accepts one.
    pub async fn connect(&self, machine: MachineId) -> Connection {
        loop {
            match Connection::connect(&self.rt, self.cluster.machine(machine).client_address()).await {
                Ok(connection) => match &*self.token.borrow() {
                    Some(token) => return connection.with_token(token).expect("members make tokens that fit a header"),
                    None => return connection,
                },
                Err(_down) => wait(100).await,
            }
        }
    }

    /// A client on a new connection.
    pub async fn kv(&self, machine: MachineId) -> RecordedClient {
        self.client(&self.connect(machine).await)
    }

    pub fn client(&self, connection: &Connection) -> RecordedClient {
        RecordedClient::new(connection, &self.recorder)
    }

    /// Excuses the member from now on, for `time`.
    pub(crate) fn make_sick(&self, machine: MachineId, time: Duration) {
        self.sick.borrow_mut().push((machine, clock::now(), clock::now().plus(time)));
    }

    /// True if the member was sick at some moment of this time.
    pub(crate) fn was_sick(&self, machine: MachineId, from: SimTime, to: SimTime) -> bool {
        self.sick.borrow().iter().any(|(sick, begin, end)| *sick == machine && *begin <= to && from <= *end)
    }

    /// The last moment up to now at which a member led while it was sick.
    pub(crate) fn last_sick_lead(&self) -> Option<SimTime> {
        let leaders = self.leaders.borrow();
        let ends = leaders.iter().skip(1).map(|(_, at)| *at).chain([clock::now()]);
        let leads = leaders.iter().zip(ends).filter(|((leader, from), to)| self.was_sick(*leader, *from, *to));
        leads.map(|(_, to)| to).last()
    }

    /// The longest sync since `from`.
    pub(crate) fn sync_since(&self, from: SimTime) -> Duration {
        let (slow, until) = self.slow_syncs.get();
        if from <= until { slow } else { SYNC }
    }

    /// Records a violation, unless this check has found one before.
    pub(crate) fn violate(&self, checker: &'static str, what: String) {
        if self.violations.borrow().iter().all(|found| found.checker != checker) {
            self.world.tell(format!("VIOLATION: {what}"));
            self.violations.borrow_mut().push(Violation { checker, what: format!("at {}, {what}", clock::now()) });
        }
    }

    pub fn is_good(&self) -> bool {
        self.violations.borrow().is_empty() && self.cluster.complaints().is_empty()
    }

    /// Completes some time after the first violation, so that its consequences are reported too.
    pub(crate) async fn until_violated(&self) {
        while self.is_good() {
            wait(1000).await;
        }
        wait(15_000).await;
    }

    pub fn violations(&self) -> Vec<Violation> {
        self.violations.borrow().clone()
    }
}
