//! Finds the page for a path of plain HTTP.
//!
//! After the checks of `access` and `clean_path`, the first of these handlers that knows the path responds:
//!
//! 1. the v2 API,
//! 2. the JSON gateway,
//! 3. pages that read a request body, or that exist only if they are configured ([`handle`]),
//! 4. pages that read no request body ([`handle_page`]),
//! 5. the health checks, which a listener for metrics has too ([`handle_health`]).

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use quorate_http_server::pages::response::{JSON, error, refuse_method, respond};
use quorate_http_server::pages::{access, pprof};
use quorate_runtime::net::ClientCertificate;

use crate::audit::pages::AuditedPage;
use crate::body::ApiBody;
use crate::calls::request_body::RequestBody;
use crate::gateway::{openapi, websocket};
use crate::pages::recent_calls::page as recent_calls;
use crate::pages::version::version_json;
use crate::pages::{clean_path, contents, debug, health, probes, scrape};
use crate::state::{Api, ClientAddress};
use crate::v2::V2Path;
use crate::{gateway, top, v2};

/// The gateway's description in OpenAPI.
const OPENAPI: &str = "/openapi.json";
const VARIABLES: &str = "/debug/vars";

/// Responds to a request that is not gRPC. `certificate` tells whether it came over TLS, and from whom.
///
/// This future is as large as its largest branch, and it is copied for each request. So the futures of the large
/// branches are boxed.
pub async fn handle(
    api: Arc<Api>,
    remote: ClientAddress,
    certificate: ClientCertificate,
    request: Request<RequestBody>,
) -> Result<Response<ApiBody>, Infallible> {
    let (mut parts, body) = request.into_parts();
    gateway::rename_old_path(&mut parts);
    // Over TLS the host needs no check: the browser has verified the server's certificate for that host.
    let refused = if !certificate.is_secure() {
        api.access.refuse_host(api.rt.mono_now(), &parts.uri, &parts.headers)
    } else if gateway::is_its_path(parts.uri.path()) {
        api.refuse_certificate(&certificate)
    } else {
        None
    };
    if let Some(refused) = refused {
        if api.audit_log().is_some() {
            AuditedPage::begin(&api, &remote, &certificate, &parts, parts.uri.path()).end(&refused);
        }
        return Ok(refused);
    }
    let origin = access::origin(&parts);
    let v2_path = api.has_v2.then(|| V2Path::of(&parts.uri)).flatten();
    let audited = match (api.audit_log(), &v2_path) {
        (Some(_), _) if parts.method == Method::OPTIONS => None,
        (Some(_), Some(V2Path::Clean(path))) => Some(path.as_str()),
        (Some(_), None) => Some(parts.uri.path()).filter(|path| is_for_root(path)),
        _ => None,
    };
    let audited = audited.map(|path| Box::new(AuditedPage::begin(&api, &remote, &certificate, &parts, path)));
    let api = audited.as_ref().map_or(api, |audited| Arc::clone(&audited.api));
    let mut response = if parts.method == Method::OPTIONS {
        // A browser sends OPTIONS to ask whether a page of another origin may use a path. The response is the same for
        // all paths.
        Response::new(ApiBody::Empty)
    } else if let Some(path) = v2_path {
        v2::handle(&api, remote, &certificate, path, parts, body).await
    } else if let Some(elsewhere) = clean_path::redirect(&parts.method, &parts.uri, &folders(&api)) {
        elsewhere
    } else if api.has_gateway && gateway::is_its_path(parts.uri.path()) {
        if websocket::is_asked_for(&parts.headers) {
            websocket::accept(api.clone(), remote, parts)
        } else {
            Box::pin(gateway::handle(api.clone(), remote, parts, body)).await
        }
    } else if parts.uri.path() == debug::LOG_LEVEL {
        Box::pin(debug::set_log_level(&api, &certificate, &parts, body)).await
    } else if parts.uri.path() == top::page::PATH {
        Box::pin(top::page::handle(&api, &certificate, &parts)).await
    } else if matches!(parts.uri.path(), contents::USAGE | contents::HASH) {
        Box::pin(contents::handle(&api, &certificate, &parts)).await
    } else if parts.uri.path() == scrape::PATH {
        Box::pin(scrape::handle_client(&api, &remote, &certificate, &parts)).await
    } else if let Some(refused) = debug::refuse_all_but_root(&api, &certificate, &parts).await {
        refused
    } else if api.process.profiler.is_some() && parts.uri.path().starts_with(pprof::PREFIX) {
        Box::pin(pprof::handle(&api.rt, &api.process, api.draining(), &parts, body)).await.map(ApiBody::Plain)
    } else if let Some(calls) = &api.recent_calls
        && parts.uri.path() == recent_calls::PATH
    {
        calls.handle(&parts.uri)
    } else {
        Box::pin(handle_page(&api, &parts.method, &parts.uri, &parts.headers)).await
    };
    if let Some(audited) = audited {
        audited.end(&response);
    }
    // A response that switches to a WebSocket gets no CORS headers.
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        api.access.tell_origin(origin.as_ref(), response.headers_mut());
    }
    Ok(response)
}

fn is_for_root(path: &str) -> bool {
    path == debug::LOG_LEVEL || path.starts_with("/debug/") && path != VARIABLES
}

/// True if the page at `path` tells an operator the state of this member, and needs no other member for that.
pub fn is_for_operators(path: &str) -> bool {
    let is_probe = ["/livez", "/readyz"].iter().any(|probe| path.starts_with(probe));
    is_probe || matches!(path, "/health" | "/metrics" | VARIABLES | contents::USAGE | top::page::PATH)
}

/// The prefixes of the paths that the gateway and `pprof` serve.
fn folders(api: &Api) -> Vec<&'static str> {
    let gateway = api.has_gateway.then_some(gateway::PREFIX);
    gateway.into_iter().chain(api.process.profiler.as_ref().map(|_| pprof::PREFIX)).collect()
}

/// Responds to a request that has no body.
pub async fn handle_page(api: &Api, method: &Method, uri: &Uri, headers: &HeaderMap) -> Response<ApiBody> {
    match uri.path() {
        "/version" | OPENAPI | VARIABLES if method != Method::GET => refuse_method("GET"),
        "/version" => {
            let version = version_json(api.member.config().server_version, api.member.view().cluster_version());
            let mut response = respond(StatusCode::OK, JSON, Bytes::from(version));
            response.headers_mut().extend(api.member.public_report(headers));
            response
        }
        VARIABLES => debug::variables(api),
        OPENAPI if api.has_gateway => respond(StatusCode::OK, JSON, Bytes::from_static(openapi::DOCUMENT.as_bytes())),
        _ => handle_health(api, method, uri).await,
    }
}

/// Responds to a request to a listener for metrics.
pub async fn handle_metrics_listener(api: &Api, parts: &Parts) -> Response<ApiBody> {
    match clean_path::redirect(&parts.method, &parts.uri, &[]) {
        Some(elsewhere) => elsewhere,
        // The operator has opened this port for monitoring, and it knows no logins.
        None if parts.uri.path() == scrape::PATH => scrape::handle(api, &parts.headers, scrape::Names::Shown),
        None => handle_health(api, &parts.method, &parts.uri).await,
    }
}

/// Serves requests for health, and refuses unknown paths.
async fn handle_health(api: &Api, method: &Method, uri: &Uri) -> Response<ApiBody> {
    match uri.path() {
        "/health" if method != Method::GET => refuse_method("GET"),
        "/health" => health::handle(api, uri).await,
        _ => match probes::handle(api, method, uri).await {
            Some(response) => response,
            None => error(StatusCode::NOT_FOUND, "404 page not found"),
        },
    }
}
