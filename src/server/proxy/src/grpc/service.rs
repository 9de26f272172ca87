//! The HTTP service of the proxy's listeners. It finds the handler of each call.
//!
//! Calls without a handler go to a member unchanged (`call`), and requests that are not gRPC go to `pages`.

use std::convert::Infallible;
use std::fmt::Display;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, Version};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Limited};
use quorate_http::web_pages;
use quorate_http_server::grpc::compression::Encoding;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_http_server::grpc::reader::MessageReader;
use quorate_http_server::grpc::{is_grpc, respond};
use quorate_http_server::pages::pprof;
use quorate_http_server::{Method, Process, knows_service};
use quorate_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use quorate_runtime::clock::timeout;
use quorate_runtime::{BoxFuture, Rt};
use tonic::Status;
use tonic::body::Body;

use super::call::{Caller, Repeats};
use super::http_response::{streaming, unary};
use super::message_log::{log_request, log_response};
use super::state::Proxy;
use super::{kv, pages, watch};

/// The largest request that a client may send: the limit of gRPC's Go server, which etcd's proxy does not change.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// How long the proxy waits for the end of a request that it has responded to, and how many more bytes it reads. Some
/// clients end the request in a separate frame after the message.
const END_WAIT_MAX: Duration = Duration::from_secs(10);
const REST_BYTES_MAX: usize = 1 << 20;

/// Which requests a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// gRPC and pages.
    Both,
    /// Only pages (`--metrics-addr`).
    Pages,
}

/// Serves a proxy. Cheap to clone.
#[derive(Clone)]
pub struct ProxyService {
    proxy: Arc<Proxy>,
    traffic: Traffic,
    /// Access to this process for profiling. `None` if no profiles are served.
    process: Option<Arc<Process>>,
    logs_messages: bool,
    pace: web_pages::LogPace,
}

impl ProxyService {
    /// The service of a listener.
    pub fn new(proxy: &Arc<Proxy>, traffic: Traffic) -> Self {
        Self {
            proxy: Arc::clone(proxy),
            traffic,
            process: None,
            logs_messages: false,
            pace: web_pages::LogPace::default(),
        }
    }

    /// Also serves profiles of `process`, if it has a profiler.
    #[must_use]
    pub fn with_profiles(mut self, process: Process) -> Self {
        self.process = process.profiler.is_some().then(|| Arc::new(process));
        self
    }

    /// Also logs every message between clients and the proxy, without values, passwords and tokens.
    #[must_use]
    pub fn with_message_log(mut self) -> Self {
        self.logs_messages = true;
        self
    }
}

impl<B> tower_service::Service<Request<B>> for ProxyService
where
    B: http_body::Body<Data = Bytes, Error: Display> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let Self { proxy, traffic, process, logs_messages, pace } = self.clone();
        Box::pin(async move {
            // A web page cannot send gRPC over HTTP/2, so a call may have any metadata.
            if !(request.version() == Version::HTTP_2 && is_grpc(request.headers()))
                && let Some(refusal) =
                    web_pages::refusal(request.method(), request.uri(), request.headers(), &[], false)
            {
                refusal.log(&pace, proxy.upstream.rt.mono_now());
                return Ok(crate::page::error(StatusCode::FORBIDDEN, refusal.why));
            }
            if traffic == Traffic::Both && is_grpc(request.headers()) {
                return Ok(match Method::from_path(request.uri().path()).filter(|_| logs_messages) {
                    Some(method) => log_response(method, handle_call(proxy, log_request(method, request)).await),
                    None => handle_call(proxy, request).await,
                });
            }
            if let Some(process) = process.filter(|_| request.uri().path().starts_with(pprof::PREFIX)) {
                let (parts, body) = request.into_parts();
                return Ok(crate::page::boxed(
                    pprof::handle(&proxy.upstream.rt, &process, pending(), &parts, body).await,
                ));
            }
            Ok(pages::handle(&proxy, request.method(), request.uri(), request.headers()).await)
        })
    }
}

async fn handle_call<B>(proxy: Arc<Proxy>, request: Request<B>) -> Response<Body>
where
    B: http_body::Body<Data = Bytes, Error: Display> + Send + 'static,
{
    if request.method() != http::Method::POST {
        return respond::refuse_method(request.method());
    }
    let path = request.uri().path();
    let Some(method) = Method::from_path(path) else { return respond::refuse_path(path, knows_service) };
    if !is_handled(&proxy, method) {
        return proxy.upstream.forward(request).await;
    }
    let encoding = match Encoding::of(request.headers()) {
        Ok(encoding) => encoding,
        Err(status) => return unary(Err(status)),
    };
    let caller = Caller::of(request.headers());
    let body = request.into_body();
    match method {
        Method::Watch => streaming(watch::serve(proxy, caller, MessageReader::new(body, encoding, REQUEST_BYTES_MAX))),
        Method::LeaseKeepAlive => {
            streaming(proxy.keep_alive(caller, MessageReader::new(body, encoding, REQUEST_BYTES_MAX)))
        }
        _ => {
            let mut body = Box::pin(body);
            let received = MessageReader::new(&mut body, encoding, REQUEST_BYTES_MAX).next().await;
            let rt = proxy.upstream.rt.clone();
            let response = match received {
                Ok(Some(message)) => handle_message(proxy, method, caller, message).await,
                Ok(None) => unary(Err(Status::internal(
                    "cardinality violation: received no request message from non-client-streaming RPC",
                ))),
                Err(status) => unary(Err(status)),
            };
            if !body.is_end_stream() {
                rt.spawn(Box::pin(read_to_end(rt.clone(), body)));
            }
            response
        }
    }
}

/// True if the proxy has a handler for calls of a method. Other calls go to a member unchanged.
fn is_handled(proxy: &Proxy, method: Method) -> bool {
    match method {
        Method::Range
        | Method::RangeStream
        | Method::Put
        | Method::DeleteRange
        | Method::Txn
        | Method::Compact
        | Method::Watch
        | Method::LeaseRevoke
        | Method::LeaseKeepAlive
        | Method::LeaseTimeToLive
        | Method::MemberList
        | Method::Authenticate
        | Method::AuthEnable => true,
        // The keys of locks and elections need the namespace prefix, too.
        method => !proxy.namespace.is_empty() && ["v3lockpb.Lock", "v3electionpb.Election"].contains(&method.service()),
    }
}

/// Responds to a call with one request.
async fn handle_message(proxy: Arc<Proxy>, method: Method, caller: Caller, message: Bytes) -> Response<Body> {
    unary(match method {
        Method::Range => proxy.range(caller, message).await,
        Method::RangeStream => Err(kv::refuse_range_stream()),
        Method::Put => proxy.put(caller, message).await,
        Method::DeleteRange => proxy.delete_range(caller, message).await,
        Method::Txn => proxy.txn(caller, message).await,
        Method::Compact => proxy.compact(caller, message).await,
        Method::LeaseRevoke => proxy.revoke_lease(caller, message).await,
        Method::LeaseTimeToLive => proxy.lease_time_to_live(caller, message).await,
        Method::Authenticate => authenticate(&proxy, caller, message).await,
        Method::AuthEnable => {
            let response = proxy.upstream.ask(method, &caller, message, Repeats::No).await;
            // From now on the members refuse clients without a login.
            proxy.cache().clear();
            response
        }
        Method::MemberList => match Arc::clone(&proxy).member_list().await {
            Some(response) => response,
            None => proxy.upstream.ask(method, &caller, message, Repeats::Yes).await,
        },
        Method::Observe => match proxy.observe(&caller, message).await {
            Ok(leaders) => return streaming(leaders),
            Err(status) => Err(status),
        },
        method => match Arc::clone(&proxy).lock_or_elect(method, &caller, message.clone()).await {
            Some(response) => response,
            None => proxy.upstream.ask(method, &caller, message, Repeats::No).await,
        },
    })
}

/// Forwards Auth.Authenticate, and records which user the returned token belongs to.
async fn authenticate(proxy: &Proxy, caller: Caller, message: Bytes) -> Result<Bytes, Status> {
    let AuthenticateRequest { name, .. } = frame::decode(message.clone())?;
    let response = proxy.upstream.ask(Method::Authenticate, &caller, message, Repeats::Yes).await?;
    let AuthenticateResponse { token, .. } = frame::decode(response.slice(PREFIX_BYTES..))?;
    proxy.identities.learn(&token, name);
    Ok(response)
}

/// Reads the rest of a request body after its call got a response. If the body were dropped unread, the HTTP library
/// would treat its last frame as an error, and would close the connection after many such errors.
async fn read_to_end<B>(rt: Rt, body: Pin<Box<B>>)
where
    B: http_body::Body<Data = Bytes, Error: Display> + Send + 'static,
{
    let rest = Limited::new(body.map_err(|error| error.to_string()), REST_BYTES_MAX).collect();
    // The call has its response already, so the result does not matter.
    let _ = timeout(&*rt, END_WAIT_MAX, rest).await;
}
