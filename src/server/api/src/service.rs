//! The HTTP service of a listener for clients. `dispatch` handles gRPC calls, and `router` handles all other requests.

use std::convert::Infallible;
use std::fmt::Display;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, Uri, Version};
use http_body::Body;
use quorate_http_server::grpc::{self, respond};
use quorate_http_server::{GoAway, Method};
use quorate_member::Member;
use quorate_runtime::net::{Address, ClientCertificate};
use quorate_runtime::{Rt, select};
use quorate_types::Error;

use crate::body::ApiBody;
use crate::calls::call::{ResponseFuture, now};
use crate::calls::request_body::RequestBody;
use crate::calls::{admission, dispatch, elsewhere};
use crate::pages::{router, unavailable};
use crate::services::concurrency::queued_key;
use crate::services::snapshot::WantedState;
use crate::state::{Api, ApiOptions, ClientAddress};
use crate::top;

/// Which requests a listener serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Traffic {
    /// All requests.
    #[default]
    Both,
    /// Only gRPC. Plain HTTP has other listeners.
    Grpc,
    /// Only plain HTTP, with the JSON gateway.
    Http,
    /// Only metrics and health.
    Metrics,
}

impl Traffic {
    /// The name of this traffic in etcd's log.
    pub fn name(self) -> &'static str {
        match self {
            Traffic::Both => "grpc+http",
            Traffic::Grpc => "grpc",
            Traffic::Http => "http",
            Traffic::Metrics => "metrics",
        }
    }
}

/// Serves an [`Api`] as a tower service over HTTP requests. Cheap to clone.
#[derive(Clone)]
pub struct ApiService {
    api: Arc<Api>,
    traffic: Traffic,
    remote: ClientAddress,
    certificate: ClientCertificate,
    /// See [`ApiService::holding_until_ready`].
    holds: bool,
}

impl ApiService {
    /// A service for all requests to `api`.
    pub fn new(api: Arc<Api>) -> Self {
        Self { api, traffic: Traffic::Both, remote: None, certificate: ClientCertificate::default(), holds: false }
    }

    /// A service for a listener that only serves `traffic`.
    pub fn for_traffic(&self, traffic: Traffic) -> Self {
        Self { traffic, ..self.clone() }
    }

    pub(crate) fn reconciler(&self) -> Option<&Arc<dyn quorate_member::SelfHealing>> {
        self.api.reconciler.as_ref()
    }

    /// A service for the listener at `address`.
    pub(crate) fn for_listener(self, address: &Address) -> Self {
        match address {
            Address::Tcp(address) => Self { api: self.api.with_listener(*address), ..self },
            Address::Unix(_) => self,
        }
    }

    /// A service for the connection of the client at `remote`.
    pub(crate) fn for_remote(&self, remote: &Address) -> Self {
        Self { remote: Some(Arc::new(remote.clone())), ..self.clone() }
    }

    /// A service for the connection of the client at `remote`, which may have a certificate.
    pub fn for_client(&self, remote: &Address, certificate: ClientCertificate) -> Self {
        Self { certificate, holds: self.holds && !self.api.member.is_ready(), ..self.for_remote(remote) }
    }

    /// A service that can ask the client of its connection to leave.
    pub(crate) fn for_connection(self, go_away: GoAway) -> Self {
        Self { api: self.api.with_connection(go_away), ..self }
    }

    /// A service for a member that may not be ready yet. Until it is, it only tells its status, the members, its health
    /// and its metrics, and gives a rescue copy. All other requests wait, as they would if their connection was not accepted.
    pub fn holding_until_ready(&self) -> Self {
        Self { holds: true, ..self.clone() }
    }

    fn must_hold(&self, path: &str, headers: &http::HeaderMap) -> bool {
        let needs_no_quorum = || match Method::from_path(path) {
            Some(Method::Status | Method::MemberList) => true,
            Some(Method::Snapshot) => WantedState::of(headers) == WantedState::Rescue,
            _ => router::is_for_operators(path),
        };
        self.holds && !self.api.member.is_ready() && !needs_no_quorum()
    }

    /// Responds to `request` once the member is ready.
    fn hold(&self, request: Request<RequestBody>) -> ResponseFuture {
        let (is_grpc, uri) = (grpc::is_grpc(request.headers()), request.uri().clone());
        let refusal = move |error: Error| match is_grpc {
            true => respond::refuse(grpc::status(error)),
            false => unavailable::refusal(&uri, error.message()),
        };
        if admission::wants_leader(request.headers()) && self.api.member.raft_status().leader.is_none() {
            return now(refusal(Error::NoLeader));
        }
        let (service, method) = (self.clone(), Method::from_path(request.uri().path()).filter(|_| is_grpc));
        let is_of_go = elsewhere::is_of_go(request.headers());
        Box::pin(async move {
            select! {
                biased;
                () = service.api.member.ready() => {}
                () = service.api.stopped() => {}
                status = elsewhere::when_held_in_vain(&service.api, method, is_of_go) => return Ok(elsewhere::refuse(method, status)),
            }
            if service.api.member.is_ready() { service.handle(request).await } else { Ok(refusal(Error::Stopped)) }
        })
    }

    /// Passes `request` to `dispatch` or to `router`, as the listener's traffic allows.
    fn handle(&self, request: Request<RequestBody>) -> ResponseFuture {
        let (api, remote) = (self.api.clone(), self.remote.clone());
        let certificate = &self.certificate;
        match self.traffic {
            Traffic::Both if !grpc::is_grpc(request.headers()) => {
                Box::pin(router::handle(api, remote, certificate.clone(), request))
            }
            Traffic::Both => dispatch::handle(api.for_certificate(certificate), remote, request),
            // `quoratectl top` knows only the URLs that members advertise, which are those for gRPC.
            Traffic::Grpc if request.uri().path() == top::page::PATH => {
                Box::pin(router::handle(api, remote, certificate.clone(), request))
            }
            Traffic::Grpc if !grpc::is_grpc(request.headers()) => now(respond::refuse_content_type(request.headers())),
            Traffic::Grpc => dispatch::handle(api.for_certificate(certificate), remote, request),
            Traffic::Http => Box::pin(router::handle(api, remote, certificate.clone(), request)),
            Traffic::Metrics => {
                let (parts, _) = request.into_parts();
                Box::pin(async move { Ok(router::handle_metrics_listener(&api, &parts).await) })
            }
        }
    }

    /// A refusal if the request comes from a web page that is not allowed.
    pub(crate) fn refuse_page<B>(&self, request: &Request<B>) -> Option<Response<ApiBody>> {
        // A browser speaks HTTP/2 only over TLS, and asks by OPTIONS before it sends gRPC's content type.
        if request.version() == Version::HTTP_2 && grpc::is_grpc(request.headers()) {
            return None;
        }
        self.api.access.refuse_page(&self.api.rt, request, self.certificate.is_secure())
    }

    /// The page at `uri`, without the checks of host and origin. For the peer port.
    pub(crate) async fn handle_page(&self, method: &http::Method, uri: &Uri) -> Response<ApiBody> {
        router::handle_page(&self.api, method, uri, &HeaderMap::new()).await
    }

    /// Deletes the key of a lock or an election for a removed member. For the peer port.
    pub(crate) async fn handle_leave(&self, request: Request<RequestBody>) -> Response<ApiBody> {
        queued_key::handle_leave(Arc::clone(&self.api), request).await
    }

    /// The memory for large requests.
    pub(crate) fn budget_bytes(&self) -> usize {
        self.api.member.config().inflight_bytes_max
    }

    /// True if this member is the only one of its cluster.
    pub(crate) fn has_no_peers(&self) -> bool {
        self.api.member.view().members().len() == 1
    }

    /// Ends streams that would otherwise go on until their clients end them. Their clients then use another member.
    ///
    /// Call this when a shutdown begins. Otherwise the server would wait for these streams.
    pub fn drain(&self) {
        self.api.drain();
    }
}

/// The service for all requests to `member`.
pub fn service(rt: Rt, member: Member, options: ApiOptions) -> ApiService {
    ApiService::new(Api::new(rt, member, options))
}

impl<B> tower_service::Service<Request<B>> for ApiService
where
    B: Body<Data = Bytes, Error: Display> + Send + 'static,
{
    type Response = Response<ApiBody>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> ResponseFuture {
        if let Some(refusal) = self.refuse_page(&request) {
            return now(refusal);
        }
        let request = RequestBody::of(&self.api, request);
        if self.must_hold(request.uri().path(), request.headers()) { self.hold(request) } else { self.handle(request) }
    }
}
