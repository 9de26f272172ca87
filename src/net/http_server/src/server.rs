//! The HTTP server that all ports use.
//!
//! 1. [`serve`] accepts connections and gives each one to a reactor (a thread with an event loop), which creates the
//!    connection's byte stream. So a connection and its requests live on one reactor, and their tasks wake each other
//!    without a system call.
//! 2. The first bytes of a connection tell its protocol: HTTP/2 (gRPC with prior knowledge) or HTTP/1.1. Both use the
//!    same service. The layers below it come from `quorate-http`: [`AuthorityFilter`] accepts invalid authorities of
//!    old etcd clients, [`PingLimit`] ends connections with too many pings, and [`HalfClose`] serves clients that
//!    close their sending side after the request. If the connection switches to another protocol, [`AfterHttp`] goes on
//!    with it.
//! 3. When `shutdown` becomes true, or its sender is dropped, the listener closes and connections are asked to finish
//!    (GOAWAY, or no more keep-alive). Requests in flight have [`ServerOptions::grace`] to end. Then the remaining
//!    connections are cut off.
//!
//! The port for other members only speaks HTTP/1.1, and has time limits for reads and writes ([`serve_peers`]).
//!
//! A mistake of a client ends its stream or its connection, and affects no others. If the server cannot accept a
//! connection, for example because it has no file descriptors left, it tries again after a pause. The pause doubles
//! each time, so that the loop does not spin.

use std::error::Error as StdError;
use std::future::{Future, pending};
use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::future::{FutureExt as _, Map};
use http::{Request, Response, Version};
use http_body::Body;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::upgrade::OnUpgrade;
use hyper_util::server::conn::auto;
use quorate_http::{
    AuthorityFilter, Executor, GatheredWrites, HalfClose, HyperStream, PingLimit, ReadTurn, SentAuthorities,
    TURN_BYTES, Timer, WriteLimit,
};
use quorate_runtime::sync::{mpsc, watch};
use quorate_runtime::{BoxFuture, Rt, bug, clock, net, select, tunable};
use tower_service::Service;

use crate::after_http::AfterHttp;
use crate::go_away::{GoAway, Unprocessed};

/// An error of a service or a body, as hyper accepts it.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// The pause after the first failed accept. It doubles up to [`ACCEPT_PAUSE_MAX`].
const ACCEPT_PAUSE_MIN: Duration = Duration::from_millis(5);
const ACCEPT_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How much of one request, and of all requests of a connection, may arrive before their handlers read it.
const WINDOWS_BYTES: (u32, u32) = (1 << 20, 8 << 20);

/// The largest size of request headers. They may contain a signed token of several kilobytes.
const HEADERS_BYTES_MAX: u32 = 64 << 10;

/// How many calls of a connection may be cancelled by the client before the server has accepted them. The server
/// accepts calls after each turn of reading, which takes at most `TURN_BYTES`. Go's server counts such calls, too.
///
/// After a pause of the machine there may be hundreds of such calls, and they are harmless. But a call takes at least
/// 41 bytes (headers, a message and the reset, each with its frame header). More calls than fit into one turn are
/// therefore a flood of resets (CVE-2023-44487).
const RESETS_IN_TURN_MAX: usize = TURN_BYTES / 41;

/// How many errors of single streams the HTTP library accepts before it ends the connection.
const STREAM_ERRORS_MAX: usize = 1024;

/// The target of log events that show the authorities of HTTP/2 requests, like Go's `GODEBUG=http2debug=2`.
pub const AUTHORITIES: &str = "http2";

/// The operator's options for connections.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// How many HTTP/2 streams one connection may have open (etcd's `--max-concurrent-streams`).
    pub max_concurrent_streams: u32,
    /// After this time without received data, the server pings the client (etcd's `--grpc-keepalive-interval`). `None`
    /// for never.
    pub keepalive_interval: Option<Duration>,
    /// If the client does not respond to a ping in this time, its connection ends (etcd's `--grpc-keepalive-timeout`).
    pub keepalive_timeout: Duration,
    /// The minimum time between two pings of a client (etcd's `--grpc-keepalive-min-time`).
    pub keepalive_min_time: Duration,
    /// How long requests in flight may go on after a shutdown begins.
    pub grace: Duration,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            max_concurrent_streams: u32::MAX,
            keepalive_interval: Some(Duration::from_secs(2 * 60 * 60)),
            keepalive_timeout: Duration::from_secs(20),
            keepalive_min_time: Duration::from_secs(5),
            grace: Duration::from_secs(5),
        }
    }
}

/// Serves all connections with one service and etcd's default options. See [`serve_each`].
pub async fn serve<S, B>(rt: Rt, listener: Box<dyn net::Listener>, service: S, shutdown: watch::Receiver<bool>)
where
    S: Service<Request<Incoming>, Response = Response<B>, Error: Into<BoxError>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    serve_each(rt, listener, move |_| service.clone(), shutdown, ServerOptions::default()).await;
}

/// Serves the connections that `listener` accepts. `make` gets the client's address and returns the service for the
/// connection. See [`serve_placed`].
pub async fn serve_each<S, B>(
    rt: Rt,
    listener: Box<dyn net::Listener>,
    make: impl Fn(&net::Address) -> S + Clone + Send + 'static,
    shutdown: watch::Receiver<bool>,
    options: ServerOptions,
) where
    S: Service<Request<Incoming>, Response = Response<B>, Error: Into<BoxError>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    serve_placed(rt, listener, move |address, _, _| make(address), shutdown, options, WINDOWS_BYTES, &|is_alone| {
        is_alone
    })
    .await;
}

/// Decides whether a new connection runs on reactor 0. It is told whether no other connection is open.
pub type OnReactor0<'a> = &'a (dyn Fn(bool) -> bool + Sync);

/// Serves the connections that `listener` accepts until `shutdown` is true. `make` gets the client's address, its
/// certificate, which is known from the first request on, and the connection's [`GoAway`]. It returns the service for the
/// connection. `windows` are HTTP/2's, of a stream and of a connection. Returns once all connections have ended or were
/// cut off.
///
/// The service is cloned for each request and must always be ready: `poll_ready` is not called.
pub async fn serve_placed<S, B>(
    rt: Rt,
    listener: Box<dyn net::Listener>,
    make: impl Fn(&net::Address, net::ClientCertificate, GoAway) -> S + Clone + Send + 'static,
    shutdown: watch::Receiver<bool>,
    options: ServerOptions,
    windows: (u32, u32),
    on_reactor_0: OnReactor0<'_>,
) where
    S: Service<Request<Incoming>, Response = Response<B>, Error: Into<BoxError>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    let builder = connection_builder(&rt, &options, windows);
    let (clock, grace) = (rt.clone(), options.grace);
    let serve_one = move |client: AcceptedConnection,
                          phase: watch::Receiver<ShutdownPhase>|
          -> BoxFuture<'static, ()> {
        let AcceptedConnection { stream, address: peer, certificate } = client;
        let (after, go_away) = (AfterHttp::default(), GoAway::default());
        let (builder, service) = (builder.clone(), make(&peer, certificate, go_away.clone()));
        let (clock, pings_clock) = (clock.clone(), clock.clone());
        let (stream, gatherer) = GatheredWrites::new(stream);
        let stream = PingLimit::new(stream, options.keepalive_min_time, move || pings_clock.mono_now());
        Box::pin(async move {
            let turn = ReadTurn::default();
            let stream = AuthorityFilter::new(stream);
            let service = HyperService { service, after: Some(after.clone()), sent: stream.sent() };
            let stream = HyperStream::in_turns(stream, turn.clone());
            let stream = HalfClose::new(clock, stream);
            let connection = builder.serve_connection_with_upgrades(stream, service);
            let close = auto::UpgradeableConnection::graceful_shutdown;
            gatherer.run(turn.give_to(drive(pin!(connection), close, phase.clone(), go_away.wanted(), &peer))).await;
            if let Some(work) = after.take() {
                turn.give_to(until_cut_off(work, phase)).await;
            }
        })
    };
    accept(rt, listener, shutdown, grace, on_reactor_0, serve_one).await;
}

/// Serves other members with HTTP/1.1 only, as etcd's peer port does.
///
/// A connection ends if the peer does not take a write within `write_limit`, or sends no request within `read_limit`.
/// Otherwise a peer that vanished silently would keep resources.
pub async fn serve_peers<S, B>(
    rt: Rt,
    listener: Box<dyn net::Listener>,
    service: S,
    shutdown: watch::Receiver<bool>,
    grace: Duration,
    (read_limit, write_limit): (Duration, Duration),
) where
    S: Service<Request<Incoming>, Response = Response<B>, Error: Into<BoxError>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static,
{
    let mut builder = http1::Builder::new();
    builder.timer(Timer::new(rt.clone())).header_read_timeout(read_limit).half_close(true).auto_date_header(false);
    let clock = rt.clone();
    let serve_one = move |client: AcceptedConnection, phase| -> BoxFuture<'static, ()> {
        let AcceptedConnection { stream, address: peer, .. } = client;
        let (builder, service) =
            (builder.clone(), HyperService { service: service.clone(), after: None, sent: SentAuthorities::default() });
        let turn = ReadTurn::default();
        let stream = HyperStream::in_turns(WriteLimit::new(clock.clone(), stream, write_limit), turn.clone());
        let stream = HalfClose::new(clock.clone(), stream);
        Box::pin(async move {
            let connection = builder.serve_connection(stream, service);
            turn.give_to(drive(pin!(connection), http1::Connection::graceful_shutdown, phase, pending(), &peer)).await;
        })
    };
    // Heartbeats leave through these connections, so they must not share a reactor with clients.
    accept(rt, listener, shutdown, grace, &|_| true, serve_one).await;
}

/// Runs `serve_one` on a reactor for each connection that `listener` accepts. Returns when `shutdown` is true and all
/// connections have ended.
async fn accept<F>(
    rt: Rt,
    mut listener: Box<dyn net::Listener>,
    mut shutdown: watch::Receiver<bool>,
    grace: Duration,
    on_reactor_0: OnReactor0<'_>,
    serve_one: F,
) where
    F: Fn(AcceptedConnection, watch::Receiver<ShutdownPhase>) -> BoxFuture<'static, ()> + Clone + Send + 'static,
{
    let address = listener.local_address();
    let (phase_sender, phase) = watch::channel(ShutdownPhase::Serving);
    // No value is ever sent. Each connection holds a sender, so the channel closes when the last connection ends.
    let (alive, mut all_gone) = mpsc::channel::<()>(1);
    let mut places = ReactorTurns::of(rt.reactor_count());
    let mut pause = ACCEPT_PAUSE_MIN;
    loop {
        let accepted = select! {
            biased;
            // An error means that the sender was dropped, which also asks for a shutdown.
            _ = shutdown.wait_for(|asked| *asked) => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok(incoming) => {
                pause = ACCEPT_PAUSE_MIN;
                // This function holds one of the senders.
                let place = places.next(on_reactor_0(alive.strong_count() == 1));
                let start = connection_start(incoming, serve_one.clone(), phase.clone(), alive.clone());
                rt.spawn_on(place, start);
            }
            Err(error) => {
                tracing::warn!(%address, %error, pause_ms = pause.as_millis(), "failed to accept a connection; trying again");
                select! {
                    biased;
                    _ = shutdown.wait_for(|asked| *asked) => break,
                    () = rt.sleep(pause) => {}
                }
                pause = (pause * 2).min(ACCEPT_PAUSE_MAX);
            }
        }
    }
    drop(listener);
    drop(alive);
    phase_sender.send_replace(ShutdownPhase::Draining);
    if clock::timeout(&*rt, grace, all_gone.recv()).await.is_err() {
        tracing::debug!(%address, "cutting off connections that did not end in time");
        phase_sender.send_replace(ShutdownPhase::CutOff);
        all_gone.recv().await;
    }
}

/// An accepted connection with what is known about its client.
struct AcceptedConnection {
    stream: net::BoxStream,
    address: net::Address,
    certificate: net::ClientCertificate,
}

/// Chooses the reactor for the next connection.
///
/// Reactor 0 runs the raft loop and the apply loop. The only connection of a member without peers goes there, too. That
/// saves each of its requests two wake-ups of another thread, which are a large part of the time for a put. Connections
/// of other clients go round-robin to the other reactors.
struct ReactorTurns {
    reactor_count: usize,
    turn: usize,
}

impl ReactorTurns {
    fn of(reactor_count: usize) -> Self {
        Self { reactor_count, turn: 0 }
    }

    fn next(&mut self, is_on_reactor_0: bool) -> usize {
        if is_on_reactor_0 || self.reactor_count == 1 {
            return 0;
        }
        self.turn += 1;
        1 + (self.turn - 1) % (self.reactor_count - 1)
    }
}

/// The phases of a shutdown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ShutdownPhase {
    Serving,
    /// No new requests are accepted. Those in flight go on.
    Draining,
    /// All connections end now.
    CutOff,
}

fn connection_builder(
    rt: &Rt,
    options: &ServerOptions,
    (stream_bytes, connection_bytes): (u32, u32),
) -> auto::Builder<Executor> {
    let timer = Timer::new(rt.clone());
    // By default the HTTP library accepts 20.
    let resets_max = if bug!("given-up-calls-end-their-connection") { 20 } else { RESETS_IN_TURN_MAX };
    let mut builder = auto::Builder::new(Executor::new(rt.clone())).title_case_headers(true);
    // The date header is off, because hyper would take it from the host's clock instead of the runtime's. As in etcd,
    // the time between two HTTP/1 requests has no limit, and the names of headers are written like `X-Etcd-Index`, as
    // scripts expect them.
    builder.http1().timer(timer.clone()).header_read_timeout(None).half_close(true).auto_date_header(false);
    builder
        .http2()
        .timer(timer)
        .auto_date_header(false)
        .initial_stream_window_size(stream_bytes)
        .initial_connection_window_size(connection_bytes)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_concurrent_streams(options.max_concurrent_streams)
        .max_pending_accept_reset_streams(resets_max)
        .max_local_error_reset_streams(tunable!("stream-errors", STREAM_ERRORS_MAX, 10..=1024))
        .keep_alive_interval(options.keepalive_interval)
        .keep_alive_timeout(options.keepalive_timeout);
    builder
}

/// The function that starts a connection on its reactor.
fn connection_start<F>(
    incoming: Box<dyn net::Incoming>,
    serve_one: F,
    phase: watch::Receiver<ShutdownPhase>,
    alive: mpsc::Sender<()>,
) -> Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>
where
    F: Fn(AcceptedConnection, watch::Receiver<ShutdownPhase>) -> BoxFuture<'static, ()> + Send + 'static,
{
    Box::new(move || {
        Box::pin(async move {
            let (address, certificate) = (incoming.peer_address(), incoming.client_certificate());
            match incoming.into_stream() {
                Ok(stream) => serve_one(AcceptedConnection { stream, address, certificate }, phase).await,
                Err(error) => tracing::debug!(peer = %address, %error, "the connection failed before it was served"),
            }
            drop(alive);
        })
    })
}

/// Polls `connection` until it ends or the shutdown cuts it off. `close` asks it to finish, at the shutdown or
/// when `go_away` completes.
async fn drive<C, E>(
    mut connection: Pin<&mut C>,
    close: impl Fn(Pin<&mut C>),
    mut phase: watch::Receiver<ShutdownPhase>,
    go_away: impl Future<Output = ()>,
    peer: &net::Address,
) where
    C: Future<Output = Result<(), E>>,
    E: std::fmt::Display,
{
    let (mut awaited, mut go_away) = (ShutdownPhase::Draining, pin!(go_away.fuse()));
    let result = loop {
        select! {
            biased;
            result = connection.as_mut() => break result,
            () = &mut go_away => close(connection.as_mut()),
            reached = phase.wait_for(|phase| *phase >= awaited) => match reached.map(|phase| *phase) {
                Ok(ShutdownPhase::Draining) => {
                    close(connection.as_mut());
                    awaited = ShutdownPhase::CutOff;
                }
                // The time is over, or the accept loop has ended.
                Ok(_) | Err(_) => return,
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!(%peer, %error, "the connection ended with an error");
    }
}

/// Runs `work`, which follows on an upgrade, until it ends or the shutdown cuts it off.
async fn until_cut_off(work: BoxFuture<'static, ()>, mut phase: watch::Receiver<ShutdownPhase>) {
    select! {
        biased;
        () = work => {}
        // An error means that the accept loop has ended.
        _ = phase.wait_for(|phase| *phase >= ShutdownPhase::CutOff) => {}
    }
}

/// Adapts a tower service to hyper.
struct HyperService<S> {
    service: S,
    /// Added to requests for an upgrade. `None` if the port allows no upgrades.
    after: Option<AfterHttp>,
    /// The authorities as the client sent them, for the log.
    sent: SentAuthorities,
}

impl<S, B> hyper::service::Service<Request<Incoming>> for HyperService<S>
where
    S: Service<Request<Incoming>, Response = Response<B>, Error: Into<BoxError>> + Clone,
{
    type Response = S::Response;
    type Error = BoxError;
    type Future = Map<S::Future, fn(Result<S::Response, S::Error>) -> Result<S::Response, BoxError>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        if let Some(after) = &self.after
            && request.extensions().get::<OnUpgrade>().is_some()
        {
            request.extensions_mut().insert(after.clone());
        }
        if tracing::enabled!(target: AUTHORITIES, tracing::Level::TRACE)
            && let (Version::HTTP_2, Some(authority)) = (request.version(), request.uri().authority())
        {
            let sent = self.sent.behind(authority.as_str());
            tracing::trace!(target: AUTHORITIES, "http2: decoded hpack field header field \":authority\" = {sent:?}");
        }
        self.service.clone().call(request).map(|handled| match handled {
            // hyper resets the stream with the reason that it finds in the error.
            Ok(response) if response.extensions().get::<Unprocessed>().is_some() => {
                Err(h2::Error::from(h2::Reason::REFUSED_STREAM).into())
            }
            handled => handled.map_err(Into::into),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ReactorTurns;

    #[test]
    fn a_single_connection_lives_on_reactor_0_and_others_take_turns() {
        let mut places = ReactorTurns::of(4);
        let placed: Vec<usize> = [true, false, false, true, false, false].map(|is_alone| places.next(is_alone)).into();
        assert_eq!(placed, [0, 1, 2, 0, 3, 1]);
        let mut only = ReactorTurns::of(1);
        assert_eq!([true, false, false].map(|is_alone| only.next(is_alone)), [0, 0, 0]);
    }
}
