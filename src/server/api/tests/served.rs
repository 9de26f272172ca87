//! Starts a member with its client port on a real socket, and connects to it.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::{ApiOptions, ApiService};
use quorate_client::Connection;
use quorate_http_server::server::serve;
use quorate_member::{Lobby, Member, MemberConfig};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_reconciler::Reconciler;
use quorate_runtime::net::{Address, ListenOptions};
use quorate_runtime::sync::watch;
use quorate_runtime::{BoxFuture, Rt, clock, select};
use quorate_runtime_tokio::TokioRuntime;

/// How long tests wait for an event. All events come much earlier, even on a slow machine.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// The metric that counts watches.
pub const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";

/// A member with a client port, and a connection to it.
pub struct ServedMember {
    pub rt: Rt,
    pub member: Member,
    pub service: ApiService,
    pub address: Address,
    pub connection: Connection,
    pub shutdown: watch::Sender<bool>,
}

/// Starts a member with a client port, runs `test`, and stops the member.
pub fn with_member(
    change: impl FnOnce(&mut MemberConfig, &mut ApiOptions),
    reactors: usize,
    test: impl AsyncFnOnce(&ServedMember),
) {
    let dir = tempfile::tempdir().unwrap();
    let mut config =
        MemberConfig::single("m1", &dir.path().join("m1.etcd"), "http://127.0.0.1:2380", "http://127.0.0.1:2379");
    let mut options = ApiOptions::default();
    change(&mut config, &mut options);
    TokioRuntime::run(reactors, async |rt| {
        let served = start(rt, config, options).await;
        test(&served).await;
        served.shutdown.send_replace(true);
        served.member.stop();
        served.member.stopped().await;
    });
}

/// Starts a member with a client port. The future is boxed, or its code would be compiled into each test.
fn start(rt: Rt, config: MemberConfig, options: ApiOptions) -> BoxFuture<'static, ServedMember> {
    Box::pin(async move {
        let reconciler = Reconciler::start(&rt, &config, None, &Lobby::default()).await.unwrap();
        let (member, options) =
            (reconciler.member().clone(), ApiOptions { reconciler: Some(std::sync::Arc::new(reconciler)), ..options });
        member.ready().await;
        let any_port = Address::Tcp(SocketAddr::from(([127, 0, 0, 1], 0)));
        let listener = rt.listen(any_port, ListenOptions::default()).await.unwrap();
        let address = listener.local_address();
        let (shutdown, asked) = watch::channel(false);
        let service = quorate_api::service(rt.clone(), member.clone(), options);
        rt.spawn(Box::pin(serve(rt.clone(), listener, service.clone(), asked)));
        let connection = Connection::connect(&rt, address.clone()).await.unwrap();
        ServedMember { rt, member, service, address, connection, shutdown }
    })
}

/// Changes no setting.
pub fn plain(_: &mut MemberConfig, _: &mut ApiOptions) {}

impl ServedMember {
    pub fn kv(&self) -> KvClient<Connection> {
        KvClient::with_origin(self.connection.clone(), self.connection.origin()).max_decoding_message_size(64 << 20)
    }

    /// Puts a key and returns the new revision.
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

    /// Waits until the queue of a lock or an election has `count` keys.
    pub async fn expect_queued(&self, queue: &str, count: i64) {
        let (key, range_end) = (format!("{queue}/").into(), format!("{queue}0").into());
        let all = RangeRequest { key, range_end, count_only: true, ..Default::default() };
        let is_reached = async || self.kv().range(all.clone()).await.unwrap().into_inner().count == count;
        self.until(&format!("{count} keys in {queue}"), is_reached).await;
    }

    /// Checks that `work` is blocked: a put that begins later gets a response first.
    pub async fn expect_waiting<T>(&self, work: impl Future<Output = T> + Unpin) {
        select! {
            // If both can go on, `work` comes first.
            biased;
            _ = work => panic!("it did not wait"),
            _ = self.put("later", "") => {}
        }
    }
}
