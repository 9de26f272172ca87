//! Responds to the peers that heal themselves, and everybody while this member does.

use std::fmt::Display;
use std::future::{Ready, ready};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{CONNECTION, HeaderValue, ORIGIN};
use http::{Method, Request, Response, StatusCode};
use http_body::Body;
use quorate_http_server::pages::access::Access;
use quorate_http_server::pages::metrics::metrics_response;
use quorate_http_server::pages::response::{JSON, TEXT, error, respond};
use quorate_http_server::pages::{query, whole_body};
use quorate_member::{JOIN_PATH, Lobby, STANDING_PATH, SelfHealing, report_without_data};
use quorate_runtime::Rt;
use tower_service::Service;

use super::QUESTION_BYTES_MAX;
use crate::pages::unavailable;
use crate::pages::version::version_json;
use crate::v2::V2Path;
use crate::{ApiBody, gateway};

/// Responds to a request to join, or for a repair.
pub(super) async fn handle<B>(reconciler: &dyn SelfHealing, request: Request<B>) -> Response<ApiBody>
where
    B: Body<Data = Bytes, Error: Display>,
{
    let is_join = request.uri().path() == JOIN_PATH;
    let Ok(body) = whole_body::read(request.into_body(), QUESTION_BYTES_MAX).await else {
        return error(StatusCode::BAD_REQUEST, "error reading body");
    };
    if is_join {
        return respond(StatusCode::OK, JSON, reconciler.let_join(body).await);
    }
    let mut pieces = reconciler.give_state(body);
    Response::new(ApiBody::Lines(Box::pin(futures_util::stream::poll_fn(move |context| pieces.poll_recv(context)))))
}

/// The service of all ports while a starting member heals itself. The member is alive, and not ready.
///
/// Serve it with HTTP/1 only. Then no gRPC client gets a connection, and each uses its other endpoints. Clients of the
/// v2 API get no response either, because many of them, like Patroni, stay at a member that sends any error.
#[derive(Clone)]
pub struct LobbyPort {
    /// The clock for the times of calls.
    pub rt: Rt,
    /// What is shown.
    pub lobby: Arc<Lobby>,
    /// The version of etcd that this program reports.
    pub server_version: &'static str,
    /// True on the port for other members.
    pub is_for_peers: bool,
    /// The web pages that may use the port.
    pub access: Access,
    /// True if all connections have TLS.
    pub is_secure: bool,
}

impl LobbyPort {
    fn handle<B>(&self, request: &Request<B>) -> Response<ApiBody> {
        let (step, uri) = (self.lobby.step(), request.uri());
        if let Some(Ok(urls)) =
            request.headers().get("x-peerurls").filter(|_| self.is_for_peers).map(HeaderValue::to_str)
        {
            let to = request.headers().get("x-raft-to").and_then(|id| id.to_str().ok());
            self.lobby.note_caller(urls, to, self.rt.mono_now());
        }
        match (uri.path(), self.lobby.standing()) {
            (STANDING_PATH, Some(standing)) if self.is_for_peers => respond(StatusCode::OK, JSON, standing),
            // A new cluster gets its version only when all members have told theirs, and nobody joins before that.
            ("/version", _) if self.is_for_peers => {
                let mut response = respond(StatusCode::OK, JSON, version_json(self.server_version, None).into());
                response.headers_mut().extend(report_without_data());
                response
            }
            ("/livez", _) => respond(StatusCode::OK, TEXT, Bytes::from_static(b"ok\n")),
            // The liveness probe of older manifests of kubeadm.
            ("/health", _) if query::values(uri, "serializable").any(|value| value == "true") => {
                respond(StatusCode::OK, TEXT, Bytes::from_static(br#"{"health":"true","reason":""}"#))
            }
            ("/metrics", _) if !self.is_for_peers => {
                let text = format!(
                    "# HELP quorate_mending 1 while this member repairs its database, or waits to join.\n\
                     # TYPE quorate_mending gauge\nquorate_mending{{step=\"{step}\"}} 1\n"
                );
                metrics_response(text.into(), request.headers())
            }
            _ if request.method() == Method::OPTIONS => Response::new(ApiBody::Empty),
            (path, _) if gateway::is_or_was_its_path(path) => {
                unavailable::refusal(uri, &format!("etcdserver: this member is {step}; use another one"))
            }
            _ => {
                let text = format!(r#"{{"health":"false","reason":"MENDING: this member is {step}"}}"#);
                error(StatusCode::SERVICE_UNAVAILABLE, &text)
            }
        }
    }
}

impl<B> Service<Request<B>> for LobbyPort {
    type Response = Response<ApiBody>;
    type Error = io::Error;
    type Future = Ready<Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let mut response = match self.access.refuse_page(&self.rt, &request, self.is_secure) {
            Some(refusal) => refusal,
            None if !self.is_for_peers
                && (request.uri().path() == "/version" || V2Path::of(request.uri()).is_some()) =>
            {
                return ready(Err(io::Error::other("this member does not serve yet")));
            }
            None => self.handle(&request),
        };
        self.access.tell_origin(request.headers().get(ORIGIN), response.headers_mut());
        // The next request may be one for the running member.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        ready(Ok(response))
    }
}
