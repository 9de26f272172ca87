//! Starts a member and a proxy in front of it, and connects to the proxy.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::ApiOptions;
use quorate_client::{Connection, Endpoint};
use quorate_http_server::server::{ServerOptions, serve_each};
use quorate_member::{Member, MemberConfig};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proxy::grpc::{ProxyOptions, ProxyService, Traffic};
use quorate_proxy::members::{Dialer, Members};
use quorate_runtime::net::{Address, ListenOptions};
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, clock};
use quorate_runtime_tokio::TokioRuntime;

/// How long tests wait for an event. All events come much earlier, even on a slow machine.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// A port of the member. Clients cannot use it any more when this is dropped.
pub struct Port {
    pub address: Address,
    _stop: watch::Sender<bool>,
}

/// A member, with a proxy that knows all of its ports.
pub struct ServedProxy {
    pub rt: Rt,
    pub member: Member,
    /// A connection to the proxy.
    pub connection: Connection,
}

pub fn options() -> ProxyOptions {
    ProxyOptions {
        namespace: String::new(),
        advertised: "127.0.0.1:1".into(),
        host_name: "here".into(),
        registry: None,
        request_bytes_max: 1 << 20,
        response_bytes_max: 64 << 20,
        keeps_order: false,
        sync_interval: None,
    }
}

/// Starts a member with `port_count` ports and a proxy, and runs `test`.
pub fn with_proxy(options: ProxyOptions, port_count: usize, test: impl AsyncFnOnce(&ServedProxy, Vec<Port>)) {
    let dir = tempfile::tempdir().unwrap();
    TokioRuntime::run(2, async |rt| {
        let data = dir.path().join("m1.etcd");
        let config = MemberConfig::single("m1", &data, "http://127.0.0.1:2380", "http://127.0.0.1:2379");
        let member = Member::start(rt.clone(), config).await.unwrap();
        member.ready().await;
        let service = quorate_api::service(rt.clone(), member.clone(), ApiOptions::default());
        let mut ports = Vec::new();
        for _ in 0..port_count {
            ports.push(open_port(&rt, service.clone()).await);
        }
        let proxy = quorate_proxy::grpc::start(&rt, members(&rt, &ports), options, Vec::new()).unwrap();
        let proxy = open_port(&rt, ProxyService::new(&proxy, Traffic::Both)).await;
        let connection = Connection::connect(&rt, proxy.address.clone()).await.unwrap();
        let served = ServedProxy { rt, member, connection };
        test(&served, ports).await;
        served.member.stop();
        served.member.stopped().await;
    });
}

/// Connections to a member by its ports.
pub fn members(rt: &Rt, ports: &[Port]) -> Arc<Members> {
    let endpoints = ports.iter().map(|port| Endpoint::parse(&port.address.to_string()).unwrap()).collect();
    Members::new(rt, Dialer { tls: None, page_tls: None, prefers_tls: false, pings: None }, endpoints)
}

/// Serves on a free port.
pub async fn open_port<S, B>(rt: &Rt, service: S) -> Port
where
    S: tower_service::Service<
            http::Request<hyper::body::Incoming>,
            Response = http::Response<B>,
            Error: Into<quorate_http_server::server::BoxError>,
        > + Clone
        + Send
        + 'static,
    S::Future: Send + 'static,
    B: http_body::Body<Data: Send, Error: Into<quorate_http_server::server::BoxError>> + Send + 'static,
{
    let any = Address::Tcp(SocketAddr::from(([127, 0, 0, 1], 0)));
    let listener = rt.listen(any, ListenOptions::default()).await.unwrap();
    let (address, (stop, stopping)) = (listener.local_address(), watch::channel(false));
    let options = ServerOptions { grace: Duration::ZERO, ..ServerOptions::default() };
    let service = Arc::new(std::sync::Mutex::new(service));
    let make = move |_: &Address| service.lock().unwrap().clone();
    rt.spawn(Box::pin(serve_each(rt.clone(), listener, make, stopping, options)));
    Port { address, _stop: stop }
}

impl ServedProxy {
    pub fn kv(&self) -> KvClient<Connection> {
        KvClient::with_origin(self.connection.clone(), self.connection.origin()).max_decoding_message_size(64 << 20)
    }

    /// Puts a key through the proxy, and returns the new revision.
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> i64 {
        let request = PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
        self.kv().put(request).await.unwrap().into_inner().header.unwrap().revision
    }

    /// Waits for `work`, and panics if it takes longer than [`PATIENCE`].
    pub async fn within<T>(&self, what: &str, work: impl Future<Output = T>) -> T {
        clock::timeout(&*self.rt, PATIENCE, work).await.unwrap_or_else(|_| panic!("{what}: not within {PATIENCE:?}"))
    }

    /// Waits until `condition` is true, and panics if that takes longer than [`PATIENCE`].
    pub async fn until(&self, what: &str, mut condition: impl AsyncFnMut() -> bool) {
        let holds = async {
            while !condition().await {
                self.rt.sleep(Duration::from_millis(5)).await;
            }
        };
        self.within(what, holds).await;
    }

    /// The value of one of the member's metrics.
    pub fn metric(&self, name: &str) -> f64 {
        let families = self.member.metrics().registry().gather();
        let text = prometheus::TextEncoder::new().encode_to_string(&families).unwrap();
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("no {name}")).parse().unwrap()
    }
}
