//! The proxy for plain HTTP that etcd had until version 3.5 (`--proxy on`). It passes each request on to a member.
//!
//! - [`cluster`] finds the members, at first by the peer URLs that the operator has given. It keeps the newest peer
//!   URLs in a file, so that the proxy finds the cluster again after all original members were replaced.
//! - `endpoints` has the members' URLs for clients, and sets aside those that fail.
//! - [`transport`] keeps connections to them.
//!
//! A request goes to one endpoint after the other until one responds. Errors, headers and metrics are etcd's.

pub mod cluster;
mod endpoints;
mod metrics;
pub mod transport;

use std::convert::Infallible;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt as _, Full, Limited};
use prometheus::Registry;
use quorate_http_server::grpc::is_grpc;
use quorate_http_server::pages::access::Access;
use quorate_http_server::pages::response::TEXT;
use quorate_runtime::net::Address;
use quorate_runtime::{BoxFuture, Rt};
use tonic::Status;
use tonic::body::Body;

use crate::page::{page, refuse_method};
use cluster::Cluster;
use endpoints::V2Endpoints;
use metrics::{DropReason, Metrics};
use transport::Transport;

/// The largest body of a request. It is kept in memory until an endpoint has responded.
const REQUEST_BYTES_MAX: usize = 64 << 20;

/// How often the list of members is requested while no endpoint is known. This applies only if the operator's refresh
/// interval is at least [`LONG_INTERVAL`].
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
const LONG_INTERVAL: Duration = Duration::from_secs(30);

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Hop-by-hop headers, which apply to one connection only. They are not passed on.
const OF_CONNECTION: [HeaderName; 8] = [
    http::header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    http::header::PROXY_AUTHENTICATE,
    http::header::PROXY_AUTHORIZATION,
    http::header::TE,
    HeaderName::from_static("trailers"),
    http::header::TRANSFER_ENCODING,
    http::header::UPGRADE,
];

/// The operator's options.
#[derive(Clone, Debug)]
pub struct V2Options {
    /// Whether only GET is allowed (`--proxy readonly`).
    pub is_readonly: bool,
    /// How long an endpoint that has failed is not used (`--proxy-failure-wait`).
    pub failure_wait: Duration,
    /// How often the list of members is read (`--proxy-refresh-interval`).
    pub refresh_interval: Duration,
    /// The allowed web pages and host names (`--cors`, `--host-whitelist`).
    pub access: Access,
}

/// The proxy for plain HTTP. `V2Service` serves it to clients.
pub struct V2Proxy {
    rt: Rt,
    transport: Arc<Transport>,
    endpoints: V2Endpoints,
    options: V2Options,
    metrics: Metrics,
    registries: Vec<Registry>,
}

impl V2Proxy {
    /// A proxy that finds the members by `cluster`, and reaches them by `transport`. `/metrics` also has the metrics of
    /// `registries`.
    ///
    /// # Errors
    /// If two metrics have the same name.
    pub fn new(
        rt: &Rt,
        transport: Arc<Transport>,
        cluster: Cluster,
        options: V2Options,
        mut registries: Vec<Registry>,
    ) -> prometheus::Result<Arc<Self>> {
        let own = Registry::new();
        let metrics = Metrics::register(&own)?;
        registries.push(own);
        let endpoints = V2Endpoints::new(options.failure_wait);
        let proxy = Arc::new(Self { rt: rt.clone(), transport, endpoints, options, metrics, registries });
        rt.spawn(Box::pin(Arc::clone(&proxy).refresh(cluster)));
        Ok(proxy)
    }

    async fn refresh(self: Arc<Self>, mut cluster: Cluster) {
        let mut is_logged = false;
        loop {
            let urls = cluster.client_urls(&self.rt).await;
            self.endpoints.replace(&urls, || self.rt.random_u64());
            if !urls.is_empty() && !std::mem::replace(&mut is_logged, true) {
                tracing::info!(endpoints = ?urls, "endpoints found");
            }
            let interval = self.options.refresh_interval;
            self.rt.sleep(if urls.is_empty() && interval >= LONG_INTERVAL { SHORT_INTERVAL } else { interval }).await;
        }
    }

    async fn handle<B>(&self, client: &Address, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes, Error: Display> + Send + 'static,
    {
        if is_grpc(request.headers()) {
            return Status::unimplemented("this proxy passes on plain HTTP only; `quorate grpc-proxy` has gRPC")
                .into_http();
        }
        let access = &self.options.access;
        if let Some(refusal) = access
            .refuse_page(&self.rt, &request, false)
            .or_else(|| access.refuse_host(self.rt.mono_now(), request.uri(), request.headers()))
        {
            return crate::page::boxed(refusal);
        }
        if request.uri().path() == "/metrics" {
            return crate::page::metrics(&self.registries, request.headers());
        }
        let origin = request.headers().get(http::header::ORIGIN).cloned();
        let mut response = if self.options.is_readonly && request.method() != Method::GET {
            let mut refusal = Response::new(Body::empty());
            *refusal.status_mut() = StatusCode::NOT_IMPLEMENTED;
            return refusal;
        } else if request.method() == Method::OPTIONS {
            Response::new(Body::empty())
        } else if request.uri().path() == "/v2/config/local/proxy" {
            self.endpoints_page(request.method())
        } else {
            self.forward(client, request).await
        };
        let mut headers = HeaderMap::new();
        access.tell_origin(origin.as_ref(), &mut headers);
        // A member may have sent the same headers. The client then gets both values, as it does from etcd's proxy.
        for (name, value) in headers {
            response.headers_mut().extend(name.map(|name| (name, value)));
        }
        response
    }

    /// Passes a request on to the first endpoint that responds.
    async fn forward<B>(&self, client: &Address, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes, Error: Display> + Send + 'static,
    {
        let begun_at = self.rt.mono_now();
        let method = request.method().clone();
        self.metrics.received(&method);
        let (parts, body) = request.into_parts();
        let body = Limited::new(body.map_err(|error| error.to_string()), REQUEST_BYTES_MAX);
        let body = match body.collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) => {
                return refuse(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to read request body: {error}"));
            }
        };
        let mut passed = Request::new(Full::new(body));
        *passed.method_mut() = parts.method;
        *passed.uri_mut() = parts.uri.path_and_query().map_or("/", |path| path.as_str()).parse().unwrap_or_default();
        *passed.headers_mut() = parts.headers;
        let headers = passed.headers_mut();
        if let (Version::HTTP_2, Some(authority)) = (parts.version, parts.uri.authority())
            && let Ok(host) = HeaderValue::from_str(authority.as_str())
        {
            headers.insert(HOST, host);
        }
        OF_CONNECTION.iter().for_each(|name| drop(headers.remove(name)));
        quorate_http::web_pages::vouch_for(headers);
        // hyper sets the content length from the body.
        headers.remove(http::header::CONTENT_LENGTH);
        if let Address::Tcp(client) = client {
            add_forwarded_for(headers, client);
        }

        let endpoints = self.endpoints.available(self.rt.mono_now());
        if endpoints.is_empty() {
            self.metrics.dropped(&method, DropReason::ZeroEndpoints);
            return refuse(StatusCode::SERVICE_UNAVAILABLE, "zero endpoints currently available");
        }
        for endpoint in &endpoints {
            match self.transport.send(endpoint, passed.clone()).await {
                Ok(mut response) => {
                    self.metrics.handled(&method, response.status(), self.rt.mono_now().since(begun_at));
                    OF_CONNECTION.iter().for_each(|name| drop(response.headers_mut().remove(name)));
                    return response;
                }
                Err(error) => {
                    self.metrics.dropped(&method, DropReason::FailedSendingRequest);
                    tracing::warn!(%endpoint, error, "failed to direct request; endpoint is unavailable for a while");
                    self.endpoints.set_aside(endpoint, self.rt.mono_now());
                }
            }
        }
        self.metrics.dropped(&method, DropReason::FailedGettingResponse);
        refuse(StatusCode::BAD_GATEWAY, &format!("unable to get response from {} endpoint(s)", endpoints.len()))
    }

    fn endpoints_page(&self, method: &Method) -> Response<Body> {
        if method != Method::GET {
            return refuse_method();
        }
        let urls: Vec<String> = self.endpoints.available(self.rt.mono_now()).iter().map(ToString::to_string).collect();
        page(StatusCode::OK, TEXT, format!("{}\n", serde_json::json!({ "endpoints": urls })))
    }
}

/// An error of the proxy itself, in the form of the v2 API.
fn refuse(status: StatusCode, message: &str) -> Response<Body> {
    tracing::warn!(status = status.as_u16(), "{message}");
    page(status, "application/json", serde_json::json!({ "message": format!("httpproxy: {message}") }).to_string())
}

/// Appends the client's address to `X-Forwarded-For`, after the addresses that earlier proxies have added.
fn add_forwarded_for(headers: &mut HeaderMap, client: &SocketAddr) {
    let earlier = headers.get_all(&FORWARDED_FOR).into_iter();
    let mut all: Vec<String> = earlier.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()).collect();
    all.push(client.ip().to_string());
    if let Ok(value) = HeaderValue::from_str(&all.join(", ")) {
        headers.insert(FORWARDED_FOR, value);
    }
}

/// Serves the proxy to one client. Cheap to clone.
#[derive(Clone)]
pub struct V2Service {
    proxy: Arc<V2Proxy>,
    client: Arc<Address>,
}

impl V2Service {
    /// The service for the connection of a client.
    pub fn new(proxy: &Arc<V2Proxy>, client: &Address) -> Self {
        Self { proxy: Arc::clone(proxy), client: Arc::new(client.clone()) }
    }
}

impl<B> tower_service::Service<Request<B>> for V2Service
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
        let Self { proxy, client } = self.clone();
        Box::pin(async move { Ok(proxy.handle(&client, request).await) })
    }
}
