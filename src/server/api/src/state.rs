//! The state that all handlers share: the member, the runtime, the metrics and the limits of one server.
//!
//! The handlers are methods of [`Api`]. Each service has a file of its own for them (`kv`, `lease`, `maintenance`, …).

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use prometheus::Registry;
use quorate_http_server::pages::access::Access;
use quorate_http_server::{GoAway, Method, Process, grpc};
use quorate_member::{Credentials, Member, SelfHealing};
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_runtime::clock::WallTime;
use quorate_runtime::net::Address;
use quorate_runtime::sync::{Semaphore, watch};
use quorate_runtime::{BoxFuture, Rt, select};
use quorate_store::ReadError;
use quorate_traces::{Span, Tracer};
use quorate_types::Error;
use tonic::Status;

use crate::calls::deadline::Deadline;
use crate::calls::elsewhere::{self, ClientConnection, STALE};
use crate::calls::leader_watch::{LeaderLost, LeaderWatch};
use crate::errors;
use crate::limits::elements;
use crate::limits::hold::Holds;
use crate::limits::intake::Intake;
use crate::limits::memory_budget::MemoryBudget;
use crate::limits::turns::{Client, Turns};
use crate::limits::windows::windows;
use crate::metrics::Metrics;
use crate::pages::recent_calls::RecentCalls;
use crate::top::tally::UserText;
use crate::top::viewers::Viewers;
use crate::top::watchers::Watchers;

/// How much larger than `max_request_bytes` a gRPC message may be. As in etcd, this leaves room for gRPC's overhead.
const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;

/// How many deletions of queued keys are passed to other members at once. Each takes a connection.
const LEAVES_AT_ONCE: usize = 16;

/// The options of an [`Api`].
#[derive(Clone, Debug)]
pub struct ApiOptions {
    /// The member's reconciler. Without one, no peer is accepted or repaired.
    pub reconciler: Option<Arc<dyn SelfHealing>>,
    /// Further metrics for `/metrics`, such as those of the process.
    pub registries: Vec<Registry>,
    /// A watch that asks for progress notifications gets one after this time without an event. Each stream lengthens
    /// the interval by a random amount of up to 10%.
    pub watch_progress_interval: Duration,
    /// Serves gRPC methods as JSON, too (`--enable-grpc-gateway`).
    pub has_gateway: bool,
    /// How many calls over JSON may be in flight. In etcd they share one gRPC connection, so `--max-concurrent-streams`
    /// limits them.
    pub gateway_streams_max: u32,
    /// Serves the v2 API (`--enable-v2`).
    pub has_v2: bool,
    /// The v2 API serves clients without a login although v3 authentication is on (`--v2-allow-anonymous`).
    pub v2_allows_anonymous: bool,
    /// The hosts and origins that plain HTTP allows.
    pub access: Access,
    /// The common name in a gRPC client's certificate counts as its user name, unless the client sends a token
    /// (`--client-cert-auth`).
    pub has_certificate_users: bool,
    /// Makes gRPC's health service report that the server does not serve while the database is defragmented, so that
    /// load balancers use other members (gate `StopGRPCServiceOnDefrag`).
    pub unwell_in_defragmentation: bool,
    /// A unary call that takes longer than this is logged (`--warning-unary-request-duration`).
    pub slow_after: Duration,
    /// Measures how long gRPC calls take (`--metrics=extensive`).
    pub has_latencies: bool,
    /// Serves `/debug/requests`, which shows recent calls.
    pub has_recent_calls: bool,
    /// Hooks into the program that embeds the API: variables, the log's level, and profiles.
    pub process: Process,
    /// Traces calls (`--enable-distributed-tracing`).
    pub tracer: Option<Tracer>,
}

impl Default for ApiOptions {
    fn default() -> Self {
        Self {
            reconciler: None,
            registries: Vec::new(),
            watch_progress_interval: Duration::from_secs(10 * 60),
            has_gateway: true,
            gateway_streams_max: u32::MAX,
            has_v2: true,
            v2_allows_anonymous: false,
            access: Access::default(),
            has_certificate_users: false,
            unwell_in_defragmentation: false,
            slow_after: Duration::from_millis(300),
            has_latencies: false,
            has_recent_calls: false,
            process: Process::default(),
            tracer: None,
        }
    }
}

/// The handlers of all gRPC methods, for one member and for one caller.
///
/// Instances for different callers differ only in their credentials, and share all other state. See
/// [`Api::with_credentials`].
pub struct Api {
    server: Arc<ApiState>,
    /// The caller's token, and the name in its certificate.
    pub(crate) credentials: Credentials,
    /// The caller's name, once a handler has checked its credentials.
    pub(crate) user: OnceLock<UserText>,
    /// That name in full, if there is an audit log.
    pub(crate) audited_user: OnceLock<String>,
    /// The address of the listener that the caller uses, if it is one for TCP.
    pub(crate) listener: Option<SocketAddr>,
    /// The caller's connection, unless it calls without HTTP.
    pub(crate) connection: Option<ClientConnection>,
    /// The caller's place in the queues, if it calls without HTTP.
    pub(crate) client: Client,
    /// The span of the call, if it is traced.
    pub(crate) span: Option<Span>,
}

impl Deref for Api {
    type Target = ApiState;

    fn deref(&self) -> &ApiState {
        &self.server
    }
}

/// The state that the handlers of all callers share.
pub struct ApiState {
    pub(crate) rt: Rt,
    pub(crate) member: Member,
    pub(crate) reconciler: Option<Arc<dyn SelfHealing>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) registries: Vec<Registry>,
    pub(crate) watch_progress_interval: Duration,
    /// The largest size of a gRPC request.
    pub(crate) message_bytes_max: usize,
    /// The most elements in all lists of a request together.
    pub(crate) elements_max: usize,
    pub(crate) has_gateway: bool,
    /// Limits the calls over JSON that are in flight.
    pub(crate) gateway_permits: Arc<Semaphore>,
    /// Limits the keys of locks and elections that other members are being asked to delete.
    pub(crate) leave_permits: Semaphore,
    pub(crate) has_v2: bool,
    pub(crate) v2_allows_anonymous: bool,
    /// The id of the cluster, as the header value for responses of the v2 API.
    pub(crate) cluster_id_header: http::HeaderValue,
    /// True once the directories for users and roles of the v2 API exist.
    pub(crate) v2_directories_made: AtomicBool,
    /// When this server was started.
    pub(crate) started: WallTime,
    /// The number of `NotServing` guards that exist. While it is above 0, gRPC's health service reports that the server
    /// does not serve.
    pub(crate) unwell: Arc<watch::Sender<usize>>,
    pub(crate) unwell_in_defragmentation: bool,
    pub(crate) process: Process,
    pub(crate) recent_calls: Option<Arc<RecentCalls>>,
    pub(crate) slow_after: Duration,
    pub(crate) top: Arc<Viewers>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) tracer: Option<Tracer>,
    /// The memory for requests, for responses, and for what streams have ready to send.
    pub(crate) requests: MemoryBudget,
    pub(crate) responses: MemoryBudget,
    pub(crate) streams: MemoryBudget,
    pub(crate) turns: Turns,
    pub(crate) holds: Arc<Holds>,
    pub(crate) access: Access,
    pub(crate) has_certificate_users: bool,
    pub(crate) leader_watch: LeaderWatch,
    /// True once long-lived streams have to end.
    drain: watch::Sender<bool>,
}

impl Api {
    /// The handlers for `member`.
    pub fn new(rt: Rt, member: Member, options: ApiOptions) -> Arc<Self> {
        let registry = Registry::new();
        let clock = options.has_latencies.then(|| Rt::clone(&rt));
        let recent_calls = options.has_recent_calls.then(|| RecentCalls::new(Rt::clone(&rt)));
        let metrics =
            Metrics::register(&registry, clock, recent_calls.clone()).expect("an empty registry takes distinct names");
        let message_bytes_max = member.config().max_request_bytes + MESSAGE_OVERHEAD_BYTES;
        let mut registries = options.registries;
        registries.push(registry);
        registries.push(member.metrics().registry().clone());
        let leader_watch = LeaderWatch::start(&rt, &member);
        let budget =
            || MemoryBudget::new(Rt::clone(&rt), member.config().inflight_bytes_max, member.config().request_timeout());
        let top = Arc::new(Viewers::new(&rt));
        let window_bytes = windows(member.config().inflight_bytes_max).0 as usize;
        let intake = member.config().memory_limit_bytes.map(|limit_bytes| Intake::new(limit_bytes, window_bytes));
        let (requests, responses, streams) = (budget().with_intake(intake), budget(), budget());
        let server = ApiState {
            started: rt.wall_now(),
            turns: Turns::new(),
            holds: Holds::new(&rt, &member),
            cluster_id_header: member.cluster_id().to_string().try_into().expect("hex digits are valid"),
            elements_max: elements::most(member.config().max_txn_ops),
            rt,
            member,
            reconciler: options.reconciler,
            metrics: Arc::new(metrics),
            registries,
            watch_progress_interval: options.watch_progress_interval,
            message_bytes_max,
            has_gateway: options.has_gateway,
            gateway_permits: Arc::new(Semaphore::new(options.gateway_streams_max as usize)),
            leave_permits: Semaphore::new(LEAVES_AT_ONCE),
            has_v2: options.has_v2,
            v2_allows_anonymous: options.v2_allows_anonymous,
            v2_directories_made: AtomicBool::default(),
            unwell: Arc::new(watch::Sender::new(0)),
            unwell_in_defragmentation: options.unwell_in_defragmentation,
            process: options.process,
            recent_calls,
            slow_after: options.slow_after,
            watchers: Watchers::new(Arc::clone(&top)),
            top,
            tracer: options.tracer,
            requests,
            responses,
            streams,
            access: options.access,
            has_certificate_users: options.has_certificate_users,
            leader_watch,
            drain: watch::Sender::new(false),
        };
        Arc::new(Self {
            server: Arc::new(server),
            credentials: Credentials::default(),
            user: OnceLock::new(),
            audited_user: OnceLock::new(),
            listener: None,
            connection: None,
            client: Client::default(),
            span: None,
        })
    }

    /// Returns the handlers for calls with these credentials. They share the state of `self`.
    pub fn with_credentials(&self, credentials: Credentials) -> Arc<Self> {
        Arc::new(self.copy_for(credentials))
    }

    /// Returns the handlers for a client that calls without HTTP. Clients with different addresses take turns in the queues.
    pub fn with_caller(&self, address: Address) -> Arc<Self> {
        Arc::new(Self { client: Client { remote: Some(Arc::new(address)) }, ..self.copy_for(self.credentials.clone()) })
    }

    /// Returns the handlers for the clients of the listener at `address`.
    pub(crate) fn with_listener(&self, address: SocketAddr) -> Arc<Self> {
        Arc::new(Self { listener: Some(address), ..self.copy_for(self.credentials.clone()) })
    }

    /// Returns the handlers for the client of a connection that has just been opened.
    pub(crate) fn with_connection(&self, go_away: GoAway) -> Arc<Self> {
        let connection = Some(ClientConnection { go_away, opened_at: self.rt.mono_now() });
        Arc::new(Self { connection, ..self.copy_for(self.credentials.clone()) })
    }

    /// Returns the handlers for a call that is traced in `span`.
    pub(crate) fn with_span(&self, span: Span) -> Arc<Self> {
        Arc::new(Self { span: Some(span), ..self.copy_for(self.credentials.clone()) })
    }

    fn copy_for(&self, credentials: Credentials) -> Self {
        let (server, span) = (Arc::clone(&self.server), self.span.clone());
        Self {
            server,
            credentials,
            user: OnceLock::new(),
            audited_user: OnceLock::new(),
            listener: self.listener,
            connection: self.connection.clone(),
            client: self.client.clone(),
            span,
        }
    }

    /// What calls hold of this server and its member, by kind. Without calls, each number returns to 0.
    pub fn in_use(&self) -> Vec<(&'static str, usize)> {
        let own = [
            ("calls", self.metrics.calls_in_flight()),
            ("memory for requests", self.requests.in_use()),
            ("memory for responses", self.responses.in_use()),
            ("memory for streams", self.streams.in_use()),
            ("turns of large responses", self.turns.in_use()),
            ("holds on old states", Arc::strong_count(&self.holds) - 1),
            ("bytes in spools", self.holds.claims().memory_bytes),
            ("permits of the gateway", Arc::strong_count(&self.gateway_permits) - 1),
            ("permits to leave locks", LEAVES_AT_ONCE - self.leave_permits.available_permits()),
            ("reasons not to serve", *self.unwell.borrow()),
            ("streams in top", self.watchers.stream_count()),
        ];
        own.into_iter().chain(self.member.parts().in_use()).collect()
    }

    /// The caller's name. It is empty until a handler has checked the credentials, and without a login.
    pub(crate) fn user_name(&self) -> &[u8] {
        self.user.get().map_or(&[], |name| name)
    }

    /// Completes once long-lived streams have to end, because the server drains.
    pub(crate) async fn draining(&self) {
        // `self` holds the sender, so this cannot fail.
        let _ = self.drain.subscribe().wait_for(|asked| *asked).await;
    }

    /// True once the server drains.
    pub(crate) fn is_draining(&self) -> bool {
        *self.drain.borrow()
    }

    /// Ends streams that would otherwise go on until their clients end them.
    pub(crate) fn drain(&self) {
        self.drain.send_replace(true);
    }

    /// Completes when calls that wait have to end, because the server drains or the member stops.
    pub(crate) async fn stopped(&self) {
        select! {
            biased;
            () = self.draining() => {}
            () = self.member.stopping() => {}
        }
    }

    /// Completes when a call that waits for commits has to end. Returns its error.
    pub(crate) async fn end_of_waiting(&self) -> Status {
        select! {
            biased;
            () = self.stopped() => grpc::status(Error::Stopped),
            () = elsewhere::when_streams_end(self, false) => elsewhere::send_on(self, STALE),
        }
    }

    /// Completes when a stream of watches has to end. Returns its error. The stream itself sends GOAWAY, after its progress.
    pub(crate) fn end_of_watches(
        self: &Arc<Self>,
        mut leader_lost: LeaderLost,
        is_resumed: bool,
    ) -> BoxFuture<'static, Status> {
        let api = Arc::clone(self);
        Box::pin(async move {
            select! {
                biased;
                () = api.stopped() => grpc::status(Error::Stopped),
                () = elsewhere::when_watches_end(&api, is_resumed) => Status::unavailable(STALE),
                () = leader_lost.told() => grpc::status(Error::NoLeader),
            }
        })
    }

    /// Completes when a stream of renewals has to end. Returns its error.
    pub(crate) fn end_of_renewals(
        self: &Arc<Self>,
        mut leader_lost: LeaderLost,
        is_resumed: bool,
    ) -> BoxFuture<'static, Status> {
        let api = Arc::clone(self);
        Box::pin(async move {
            select! {
                biased;
                () = api.stopped() => grpc::status(Error::Stopped),
                status = elsewhere::when_renewals_fail(&api, is_resumed) => status,
                () = leader_lost.told() => grpc::status(Error::NoLeader),
            }
        })
    }

    /// The deadline of a call of `method` that begins now and whose client waits for `limit`.
    pub(crate) fn deadline(&self, method: Method, limit: Duration) -> Deadline {
        Deadline::after(&self.rt, &self.member, method, limit)
    }

    /// See [`errors::read_failed`].
    pub(crate) fn read_failed(&self, failure: ReadError) -> Status {
        errors::read_failed(&self.member, failure)
    }

    /// Completes the header of a response: the ids of cluster and member, the term, and the revision if the handler has
    /// not set it.
    pub(crate) fn fill(&self, header: &mut Option<ResponseHeader>) {
        let header = header.get_or_insert_default();
        self.fill_without_revision(header);
        if header.revision == 0 {
            header.revision = self.member.view().revision().0;
        }
    }

    /// Sets the ids of cluster and member and the term, but not the revision. For responses without a revision.
    pub(crate) fn fill_without_revision(&self, header: &mut ResponseHeader) {
        header.cluster_id = self.member.cluster_id().0;
        header.member_id = self.member.id().0;
        header.raft_term = self.member.durable_raft_status().term.0;
    }
}

/// The address of the client that makes a call. `None` if it is unknown.
pub(crate) type ClientAddress = Option<Arc<Address>>;
