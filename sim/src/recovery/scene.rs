//! The cluster of a recovery run, its faults, and the operator's way to it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_client::Connection;
use quorate_member::{MemberConfig, PrefixRules, PrefixRulesSource};
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest, RangeRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::Rt;
use quorate_sim_oracle::history::KvRequest;
use quorate_sim_oracle::history::lease::LeaseRequest;
use quorate_sim_world::World;
use quorate_sim_world::clock::{self, by};
use quorate_undelete::{KeyRange, Live, Past as _, Server, UndeleteError};
use tonic::{Code, Response, Status};

use crate::cluster::{Cluster, Depth, Limits, client_runtime, settings};
use crate::faults::{self, Stage};
use crate::preset::{self, Setup};
use crate::scripted::verdict::{Verdict, wait};

const FAULTS: [&str; 6] = ["kill", "crash_in_call", "partition", "network", "pause", "marks"];
pub const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(8);
pub const RETENTION: Duration = Duration::from_secs(30);

pub struct Scene {
    pub world: Arc<World>,
    pub cluster: Arc<Cluster>,
    pub live: Live<Members>,
    stage: Arc<Stage>,
}

pub fn text(error: impl Display) -> String {
    error.to_string()
}

/// The keys with the prefix `app/`.
pub fn app() -> KeyRange {
    KeyRange { key: "app/".into(), end: "app0".into() }
}

pub fn key(number: u64) -> Bytes {
    format!("app/{number:02}").into()
}

/// Rate limits at which the operator's tools must wait.
#[derive(Debug)]
struct Paced;

impl PrefixRulesSource for Paced {
    fn first(&self) -> PrefixRules {
        PrefixRules::parse("app/ puts-per-second=10\ncopy/ puts-per-second=10").expect("valid rules")
    }

    fn read(&self) -> Result<PrefixRules, String> {
        Ok(self.first())
    }
}

pub fn setup(world: &World) -> Setup {
    let settings = MemberConfig {
        max_txn_ops: *world.rng("settings").pick(&[2, 5, 128]),
        prefix_rules: world.rng("rate limits").percent(50).then(|| Arc::new(Paced) as _),
        wal_segment_bytes: 64 << 10,
        archive: Some(settings::archive(SNAPSHOT_INTERVAL, RETENTION, 1 << 20)),
        ..settings::defaults()
    };
    let limits = Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings };
    // None of these clients touches the operator's keys, or makes a longer transaction than is allowed.
    Setup { workloads: &["register", "ranges", "watch"], has_other_writers: true, ..Setup::new(3, limits) }
}

impl Scene {
    pub fn new(stage: &Arc<Stage>) -> Self {
        let (world, cluster) = (Arc::clone(&stage.world), Arc::clone(&stage.cluster));
        // Exact responses need a store without troubles. They begin with the other faults.
        cluster.bucket.iter().for_each(|bucket| bucket.heal());
        Self { live: Live(Members::new(&world, &cluster, 0)), world, cluster, stage: Arc::clone(stage) }
    }

    pub async fn start(&self) {
        while self.cluster.machines.iter().any(|machine| machine.server().is_none()) {
            wait(100).await;
        }
    }

    /// Commits a request before the faults begin.
    pub async fn propose(&self, request: InternalRaftRequest) -> Verdict {
        let member = self.cluster.machine(1).member().ok_or("m1 does not run")?;
        // The checkers take other writes from the log, but must know of these.
        let recorder = &self.stage.recorder;
        request.compaction.map(|asked| recorder.begin(preset::CLIENT, KvRequest::Compact(asked)));
        request.lease_grant.map(|asked| recorder.begin(preset::CLIENT, LeaseRequest::Grant(asked)));
        request.lease_revoke.map(|asked| recorder.begin(preset::CLIENT, LeaseRequest::Revoke(asked)));
        member.propose(Box::new(request)).await.map(drop).map_err(text)
    }

    /// Tells the checkers that a tool may grant this lease, which has ended, once more.
    pub fn expect_grant(&self, grant: LeaseGrantRequest) {
        self.stage.recorder.begin(preset::CLIENT, LeaseRequest::Grant(grant));
    }

    /// Puts a value, or deletes the key.
    pub async fn set(&self, key: impl Into<Bytes>, value: Option<&str>) -> Verdict {
        let (key, mut request) = (key.into(), InternalRaftRequest::default());
        match value {
            Some(value) => request.put = Some(PutRequest { key, value: value.to_owned().into(), ..Default::default() }),
            None => request.delete_range = Some(DeleteRangeRequest { key, ..Default::default() }),
        }
        self.propose(request).await
    }

    pub(crate) async fn present(&self, keys: &KeyRange) -> Verdict<BTreeMap<Bytes, KeyValue>> {
        let everything = RangeRequest { key: keys.key.clone(), range_end: keys.end.clone(), ..Default::default() };
        let pairs = self.live.range(everything).await.map_err(text)?.kvs.into_iter();
        pairs.map(|pair| KeyValue::decode(pair).map(|pair| (pair.key.clone(), pair)).map_err(text)).collect()
    }

    /// Interrupts `attempt` and begins it again, under faults, until it succeeds.
    pub async fn repeat<T>(&self, attempt: impl AsyncFn() -> Result<T, UndeleteError>) -> Verdict<T> {
        let (stage, mut rng, mut interruptions) = (&self.stage, self.world.rng("interruptions"), 0);
        let faults = faults::ALL.iter().filter(|(name, _)| FAULTS.contains(name));
        let striking = stage.let_strike(faults.map(|(name, make)| make(name, &mut rng)).collect(), Default::default());
        self.cluster.bucket.iter().for_each(|bucket| bucket.relapse());
        stage.let_clients_in();
        let outcome = loop {
            let patience = Duration::from_millis(rng.between(500, 6000 + 3000 * interruptions));
            match by(clock::now().plus(patience), Box::pin(attempt())).await {
                Some(Err(UndeleteError::Call(status))) if status.code() == Code::Unavailable => {}
                // A member whose disk fails says so before it stops.
                Some(Err(UndeleteError::Call(status))) if status.message().contains("injected by the simulator") => {}
                Some(outcome) => break outcome,
                None => interruptions += 1,
            }
        };
        stage.end();
        futures_util::future::join_all(striking).await;
        self.world.tell(format!("the tool ends after {interruptions} interruptions, {} faults", stage.strikes().len()));
        outcome.map_err(text)
    }
}

/// Tries the members in turn, and repeats every call that gets no response.
pub struct Members {
    rt: Rt,
    cluster: Arc<Cluster>,
    connection: RefCell<Option<Connection>>,
    turn: Cell<usize>,
}

impl Members {
    pub fn new(world: &Arc<World>, cluster: &Arc<Cluster>, client: u64) -> Self {
        let rt = client_runtime(world, preset::CLIENT + client);
        Self { rt, cluster: Arc::clone(cluster), connection: RefCell::default(), turn: Cell::new(0) }
    }

    pub async fn once<T>(
        &self,
        call: impl AsyncFnOnce(Connection) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let turn = self.turn.get();
        let calling = async {
            let known = self.connection.borrow().clone();
            let address = self.cluster.machines[turn % self.cluster.machines.len()].client_address();
            let connection = match known {
                Some(connection) => connection,
                None => Connection::connect(&self.rt, address)
                    .await
                    .map_err(|error| Status::unavailable(error.to_string()))?,
            };
            self.connection.replace(Some(connection.clone()));
            call(connection).await.map(Response::into_inner)
        };
        let response = by(clock::now().plus(Duration::from_secs(1)), Box::pin(calling)).await;
        // Of several calls that fail at one member, only the first moves on to the next.
        let move_on = |_: &Status| _ = (self.turn.get() == turn).then(|| self.reconnect());
        response.unwrap_or_else(|| Err(Status::unavailable("no response"))).inspect_err(move_on)
    }
}

impl Server for Members {
    fn rt(&self) -> &Rt {
        &self.rt
    }

    async fn call<T>(&self, call: impl AsyncFn(Connection) -> Result<Response<T>, Status>) -> Result<T, Status> {
        loop {
            // Slow calls let faults and the other client come in between.
            clock::sleep(Duration::from_millis(100)).await;
            match self.once(&call).await {
                Err(status) if status.code() == Code::Unavailable => {}
                response => return response,
            }
        }
    }

    fn reconnect(&self) {
        self.connection.take();
        self.turn.set(self.turn.get() + 1);
    }
}
