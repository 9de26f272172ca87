//! The pages of the proxy: health and metrics, of a member and of the proxy itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::Full;
use quorate_client::WatchStream;
use quorate_http::http1::Connection;
use quorate_http_server::pages::metrics::metrics_response;
use quorate_http_server::pages::response::TEXT;
use quorate_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use quorate_runtime::clock::timeout;
use quorate_types::Error;
use tonic::body::Body;

use super::call::Caller;
use super::state::Proxy;
use crate::page::{boxed, error, metrics, page, refuse_method};

/// How long the parts of a health check may take, as in etcd's proxy.
const READ_LIMIT: Duration = Duration::from_secs(1);
const WATCH_LIMIT: Duration = Duration::from_secs(3);

/// The limits on time and size for fetching a member's metrics.
const METRICS_LIMIT: Duration = Duration::from_secs(10);
const METRICS_BYTES_MAX: usize = 64 << 20;

/// The key that health checks read. It need not exist.
const CHECKED_KEY: &[u8] = b"a";

/// Responds to a request for a page.
pub async fn handle(proxy: &Arc<Proxy>, method: &Method, uri: &Uri, headers: &HeaderMap) -> Response<Body> {
    match uri.path() {
        "/health" | "/proxy/health" if method != Method::GET => refuse_method(),
        "/health" => health(check_members(proxy).await),
        "/proxy/health" => health(check_proxy(proxy).await),
        "/metrics" => match members_metrics(proxy).await {
            Ok(text) => boxed(metrics_response(text, headers)),
            Err(reason) => {
                tracing::warn!(error = reason, "cannot read the metrics of a member");
                error(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error")
            }
        },
        "/proxy/metrics" => metrics(&proxy.registries, headers),
        _ => error(StatusCode::NOT_FOUND, "404 page not found"),
    }
}

fn health(checked: Result<(), String>) -> Response<Body> {
    let json = |health: &str, reason: &str| {
        format!("{{\"health\":{},\"reason\":{}}}", serde_json::Value::from(health), serde_json::Value::from(reason))
    };
    match checked {
        Ok(()) => page(StatusCode::OK, TEXT, json("true", "")),
        Err(reason) => {
            let output = json("false", &reason);
            tracing::warn!(output, status_code = 503, "/health error");
            error(StatusCode::SERVICE_UNAVAILABLE, &output)
        }
    }
}

/// Reads a key through the members.
async fn check_members(proxy: &Proxy) -> Result<(), String> {
    let range = RangeRequest { key: Bytes::from_static(CHECKED_KEY), ..Default::default() };
    match timeout(&*proxy.upstream.rt, READ_LIMIT, proxy.read(&Caller::default(), range)).await {
        Ok(Ok(_)) => Ok(()),
        // A member checks permissions only after the cluster has confirmed the linearizable read. So this refusal shows
        // that reads work.
        Ok(Err(status))
            if [Error::PermissionDenied, Error::UserEmpty].map(Error::message).contains(&status.message()) =>
        {
            Ok(())
        }
        Ok(Err(status)) => Err(format!("GET ERROR:{}", status.message())),
        Err(_) => Err("GET ERROR:context deadline exceeded".into()),
    }
}

/// Reads a key through the members, and then opens a watch on it.
async fn check_proxy(proxy: &Proxy) -> Result<(), String> {
    check_members(proxy).await?;
    let watching = async {
        let connection = proxy.upstream.members.connection().await.ok()?;
        let create = WatchCreateRequest { key: Bytes::from_static(CHECKED_KEY), ..Default::default() };
        let mut watch = WatchStream::with_watch(&connection, false, create).await.ok()?;
        watch.next().await.ok()?
    };
    match timeout(&*proxy.upstream.rt, WATCH_LIMIT, watching).await {
        Ok(Some(_)) => Ok(()),
        _ => Err("WATCH TIMEOUT".into()),
    }
}

/// The metrics of one of the members.
async fn members_metrics(proxy: &Proxy) -> Result<Bytes, String> {
    let rt = &proxy.upstream.rt;
    let reading = async {
        let (stream, host) = proxy.upstream.members.page_stream().await.map_err(|error| error.to_string())?;
        let request = Request::get("/metrics").header(http::header::HOST, host).body(Full::<Bytes>::default());
        let request = request.map_err(|error| error.to_string())?;
        let response = Connection::fetch(stream, request, METRICS_BYTES_MAX).await;
        Ok(response.map_err(|error| error.to_string())?.into_body())
    };
    timeout(&**rt, METRICS_LIMIT, reading).await.unwrap_or_else(|_| Err("no answer in time".into()))
}
