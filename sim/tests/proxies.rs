//! Two gRPC proxies that own keys (`--experimental-leasing-prefix`), while members and proxies die and links fail. All
//! clients use the proxies, and must see linearizable responses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_client::{Connection, Endpoint};
use quorate_http_server::server::{ServerOptions, serve_each};
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_proxy::grpc::{self, ProxyOptions, ProxyService, Traffic};
use quorate_proxy::members::{Dialer, Members};
use quorate_runtime::net::{Address, ListenOptions};
use quorate_runtime::sync::watch;
use quorate_runtime::{BoxFuture, Rt};
use quorate_sim::cluster::service::ServiceMachine;
use quorate_sim::cluster::settings::defaults;
use quorate_sim::cluster::{Cluster, Depth, Limits, client_runtime};
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::disk::Death;
use quorate_sim_world::net::{MachineId, member_ip};
use quorate_sim_world::rng::Rng;
use quorate_sim_world::{World, in_world};

const SEEDS: u64 = 10;
const KEYS: u64 = 3;
const CLIENTS: u64 = 6;
const PORT: u16 = 23_790;
const PROXIES: [MachineId; 2] = [61, 62];

/// How long faults happen, and how long clients go on after that. A dead proxy's keys are free after a minute.
const FAULTS_FOR: Duration = Duration::from_secs(40);
const CALM_FOR: Duration = Duration::from_secs(80);
const CALL_LIMIT: Duration = Duration::from_secs(5);

/// A served read or write of a key. Versions are mod revisions; 0 means that the key did not exist.
#[derive(Clone, Debug)]
struct Access {
    start: SimTime,
    end: SimTime,
    key: u64,
    version: i64,
    value: Bytes,
    is_write: bool,
}

type History = Arc<Mutex<Vec<Access>>>;

fn address(proxy: MachineId) -> Address {
    Address::Tcp(SocketAddr::new(member_ip(proxy), PORT))
}

/// Runs a proxy for the members at `endpoints`.
fn proxy(rt: Rt, machine: MachineId, endpoints: Vec<Endpoint>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let dialer = Dialer { tls: None, page_tls: None, prefers_tls: false, pings: None };
        let options = ProxyOptions {
            namespace: "n/".into(),
            advertised: String::new(),
            host_name: String::new(),
            registry: None,
            request_bytes_max: 1 << 20,
            response_bytes_max: 1 << 20,
            keeps_order: false,
            sync_interval: None,
        };
        let proxy = grpc::start(&rt, Members::new(&rt, dialer, endpoints), options, Vec::new()).expect("its metrics");
        grpc::begin_leasing(&proxy, "own/");
        let service = ProxyService::new(&proxy, Traffic::Both);
        let listener = rt.listen(address(machine), ListenOptions::default()).await.expect("the port is free");
        let (_stop, stopping) = watch::channel(false);
        serve_each(rt, listener, move |_: &Address| service.clone(), stopping, ServerOptions::default()).await;
    })
}

/// The version and the value in an encoded row. Without a row the key does not exist.
fn decode(row: Option<&Bytes>) -> (i64, Bytes) {
    let row = row.map(|row| KeyValue::decode(row.clone()).expect("a row")).unwrap_or_default();
    (row.mod_revision, row.value)
}

/// Makes one call. Returns the version and the value that it has read or written. `None` if the outcome is unknown.
async fn call(kv: &mut KvClient<Connection>, key: u64, write: Option<&Bytes>, in_txn: bool) -> Option<(i64, Bytes)> {
    let name = Bytes::from(format!("k{key}"));
    let Some(value) = write else {
        let range = RangeRequest { key: name, ..RangeRequest::default() };
        return Some(decode(kv.range(range).await.ok()?.into_inner().kvs.first()));
    };
    let put = PutRequest { key: name, value: value.clone(), ..PutRequest::default() };
    let header = if in_txn {
        let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
        kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.ok()?.into_inner().header
    } else {
        kv.put(put).await.ok()?.into_inner().header
    };
    Some((header?.revision, value.clone()))
}

/// Reads and writes through one proxy after the other, until the time `until`.
async fn use_keys(rt: Rt, client: u64, mut rng: Rng, until: SimTime, history: History) {
    let mut connection: Option<Connection> = None;
    for number in 0.. {
        clock::sleep(Duration::from_millis(rng.between(5, 300))).await;
        if clock::now() >= until {
            return;
        }
        if rng.percent(2) || connection.as_ref().is_none_or(Connection::is_closed) {
            let connecting = Connection::connect(&rt, address(*rng.pick(&PROXIES)));
            connection = quorate_runtime::clock::timeout(&*rt, CALL_LIMIT, connecting).await.ok().and_then(Result::ok);
        }
        let Some(open) = connection.clone() else { continue };
        let mut kv = KvClient::with_origin(open.clone(), open.origin());
        let value = Bytes::from(format!("{client}.{number}"));
        let (key, write, in_txn) = (rng.below(KEYS), rng.percent(15).then_some(&value), rng.percent(30));
        let start = clock::now();
        let called = quorate_runtime::clock::timeout(&*rt, CALL_LIMIT, call(&mut kv, key, write, in_txn)).await;
        match called {
            Ok(Some((version, value))) => {
                let access = Access { start, end: clock::now(), key, version, value, is_write: write.is_some() };
                history.lock().unwrap().push(access);
            }
            Ok(None) | Err(_) => connection = None,
        }
    }
}

/// Each version has one value, and no response has an older version than one that was known before its call began.
fn check(history: &[Access]) {
    for key in 0..KEYS {
        let mut values = BTreeMap::new();
        let mut by_end: Vec<&Access> = history.iter().filter(|access| access.key == key).collect();
        for access in &by_end {
            let value = values.entry(access.version).or_insert(&access.value);
            assert_eq!(*value, &access.value, "two values of one version: {access:?}");
        }
        by_end.sort_by_key(|access| access.end);
        let mut by_start = by_end.clone();
        by_start.sort_by_key(|access| access.start);
        let (mut ended, mut newest) = (by_end.into_iter().peekable(), None::<&Access>);
        for access in by_start {
            while let Some(before) = ended.next_if(|before| before.end < access.start) {
                newest = newest.filter(|newest| newest.version >= before.version).or(Some(before));
            }
            let known = newest.map_or(0, |newest| newest.version + i64::from(access.is_write));
            assert!(access.version >= known, "{access:?} is older than what was known: {newest:?}");
        }
    }
}

async fn play(world: Arc<World>) {
    let mut rng = world.rng("faults of the proxy test");
    let settings = MemberConfig { heartbeat_ms: 100, election_ms: 1000, ..defaults() };
    let limits = Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings };
    let cluster = Cluster::new(&world, 3, 0, &limits);
    for machine in &cluster.machines {
        cluster.start(machine);
    }
    let endpoint = |address: Address| Endpoint::parse(&address.to_string()).expect("an address");
    let endpoints: Vec<Endpoint> = cluster.machines.iter().map(|machine| endpoint(machine.client_address())).collect();
    let proxies = PROXIES.map(|machine| ServiceMachine::new(&world, machine, "proxy"));
    let start = |machine: &ServiceMachine| {
        let (number, endpoints) = (machine.machine(), endpoints.clone());
        machine.start(|rt| proxy(rt, number, endpoints));
    };
    proxies.iter().for_each(start);

    let (history, calm_at) = (History::default(), clock::now().plus(FAULTS_FOR));
    for client in 0..CLIENTS {
        let (rt, rng) = (client_runtime(&world, client), world.rng(&format!("client {client}")));
        let work = use_keys(rt.clone(), client, rng, calm_at.plus(CALM_FOR), Arc::clone(&history));
        rt.spawn(Box::pin(work));
    }
    let is_calm = rng.percent(20);
    while clock::now() < calm_at {
        clock::sleep(Duration::from_millis(rng.between(100, 6_000))).await;
        let (member, proxy) = (rng.pick(&cluster.machines).clone(), rng.pick(&proxies));
        match rng.below(4) {
            _ if is_calm => {}
            0 => {
                cluster.kill(&member, Death::Kill);
                clock::sleep(Duration::from_millis(rng.between(0, 3_000))).await;
                cluster.start(&member);
            }
            1 => {
                proxy.end(Death::Kill);
                clock::sleep(Duration::from_millis(rng.between(0, 3_000))).await;
                start(proxy);
            }
            2 => world.net.cut(member.machine, proxy.machine()),
            _ => world.net.heal_all(),
        }
    }
    world.net.heal_all();
    clock::sleep(CALM_FOR + CALL_LIMIT).await;
    assert_eq!(cluster.complaints(), Vec::<String>::new());
    let history = history.lock().unwrap().clone();
    check(&history);
    let late = history.iter().filter(|access| access.is_write && access.start >= calm_at.plus(CALM_FOR / 2));
    assert!(late.count() > 20, "after a while, each key can be written again");
    drop(cluster);
    world.shut_down().await;
}

#[test]
fn responses_of_proxies_that_own_keys_are_linearizable() {
    for seed in 1..=crate::share_of(SEEDS) {
        in_world(seed, play);
    }
}
