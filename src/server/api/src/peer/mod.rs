//! The service of the port for other members. Clients' calls are not served here, as in etcd since 3.6.
//!
//! | path | served by |
//! |---|---|
//! | `/raft` and below | the member's transport |
//! | `/members`, `/members/promote/<id>` | `members` |
//! | `/members/standing`, `/members/join`, `/members/repair` | `healing` |
//! | `/leases`, `/leases/internal` | `leases` |
//! | `/queues/leave` | `concurrency::queued_key` |
//! | `/members/hashkv`, `/downgrade/enabled` | this file |
//! | `/version`, `/health` | the pages of the client port, and `Member::report` |

pub mod healing;
mod leases;
mod members;

use std::convert::Infallible;
use std::fmt::Display;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use quorate_http_server::pages::response::{self, error, refuse_method};
use quorate_http_server::pages::whole_body;
use quorate_http_server::server::BoxError;
use quorate_member::{HAND_OVER_PATH, JOIN_PATH, Member, REPAIR_PATH, STANDING_PATH};
use quorate_raft::transport::ResponseBody;
use quorate_store::ReadError;
use quorate_types::Revision;
use serde::{Deserialize, Serialize};
use tower_service::Service;

use crate::calls::login;
use crate::calls::request_body::RequestBody;
use crate::pages::clean_path;
use crate::services::concurrency::queued_key::LEAVE_PATH;
use crate::{ApiBody, ApiService};

/// The largest request that another member may send to these pages.
const QUESTION_BYTES_MAX: usize = 64 << 10;

/// The path prefixes that are followed by an id.
const FOLDERS: [&str; 2] = [members::PROMOTE, "/raft/stream/"];

const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// The body of a response to another member.
pub enum PeerBody {
    /// A response of the transport, which may be an endless stream of messages.
    Raft(ResponseBody),
    /// Any other response.
    Api(ApiBody),
}

impl Body for PeerBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        match self.get_mut() {
            PeerBody::Raft(body) => Pin::new(body).poll_frame(context).map_err(|never| match never {}),
            PeerBody::Api(body) => Pin::new(body).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            PeerBody::Raft(body) => body.is_end_stream(),
            PeerBody::Api(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            PeerBody::Raft(body) => body.size_hint(),
            PeerBody::Api(body) => body.size_hint(),
        }
    }
}

/// The service of the peer port.
#[derive(Clone)]
pub struct PeerPort {
    api: ApiService,
    member: Member,
}

impl PeerPort {
    /// Responds for `member`. `api` serves the pages that this port shares with the client port.
    pub fn new(api: ApiService, member: Member) -> Self {
        PeerPort { api, member }
    }

    fn members(&self) -> Response<ApiBody> {
        self.naming_the_cluster(members::handle(self.member.view().members()))
    }

    /// Promotes a learner. Other members send this request to the leader.
    async fn promote(&self, token: Option<String>, is_own: bool, id: &str) -> Response<ApiBody> {
        self.naming_the_cluster(members::promote(&self.member, token, is_own, id).await)
    }

    fn naming_the_cluster(&self, mut response: Response<ApiBody>) -> Response<ApiBody> {
        response.headers_mut().insert(CLUSTER_ID, cluster_id(&self.member));
        response
    }

    /// Tells whether the cluster is being downgraded (etcd `server/etcdserver/server.go`, `downgradeEnabledHandler`).
    /// Before it responds, the member catches up with the cluster, unless that needs the new voter that is asking.
    async fn is_downgrading(&self) -> Response<ApiBody> {
        let has_quorum = {
            let view = self.member.view();
            let voters = view.members().iter().filter(|member| !member.is_learner);
            voters.clone().filter(|voter| !voter.name.is_empty()).count() > voters.count() / 2
        };
        let caught_up = if has_quorum { self.member.linearize().await } else { Ok(()) };
        let mut response = match caught_up {
            Ok(()) => {
                let response = self.member.view().downgrade_target().is_some().to_string();
                response::respond(StatusCode::OK, "text/plain", response.into())
            }
            Err(failure) => error(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed linearized read: {failure}")),
        };
        response.headers_mut().insert(CLUSTER_ID, cluster_id(&self.member));
        response
    }
}

fn cluster_id(member: &Member) -> HeaderValue {
    HeaderValue::from_str(&member.cluster_id().to_string()).expect("hexadecimal digits")
}

/// The request for `/members/hashkv`. Go accepts any case of the field's name.
#[derive(Deserialize)]
struct HashRequest {
    #[serde(default, alias = "Revision")]
    revision: i64,
}

/// The response of `/members/hashkv`. As in Go, fields that are zero are left out.
#[derive(Serialize)]
struct HashResponse {
    header: HashHeader,
    #[serde(skip_serializing_if = "is_zero")]
    hash: u32,
    #[serde(skip_serializing_if = "is_zero")]
    compact_revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    hash_revision: i64,
}

#[derive(Serialize)]
struct HashHeader {
    #[serde(skip_serializing_if = "is_zero")]
    revision: i64,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// Hashes all keys up to a revision (etcd `server/etcdserver/corrupt.go`, `hashKVHandler`).
async fn hash_kv<B>(member: &Member, request: Request<B>) -> Response<ApiBody>
where
    B: Body<Data = Bytes, Error: Display>,
{
    let own_cluster = cluster_id(member);
    if request.headers().get(CLUSTER_ID).is_some_and(|asked| !asked.is_empty() && *asked != own_cluster) {
        return error(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch");
    }
    let Ok(body) = whole_body::read(request.into_body(), QUESTION_BYTES_MAX).await else {
        return error(StatusCode::BAD_REQUEST, "error reading body");
    };
    let Ok(asked) = serde_json::from_slice::<HashRequest>(&body) else {
        return error(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };
    let hashed = match member.hash_kv(Revision(asked.revision)).await {
        Ok(hashed) => hashed,
        Err(failure) => {
            tracing::warn!(requested_revision = asked.revision, error = %failure, "failed to get hashKV");
            let text = failure.to_string();
            if let ReadError::Damaged(damage) = failure {
                // The member that asks may have left for its own repair, and then this one is needed.
                member.note_damage(&damage);
            }
            // On this page etcd sends its errors without the prefix `etcdserver: `.
            return error(StatusCode::BAD_REQUEST, text.trim_start_matches("etcdserver: "));
        }
    };
    let response = HashResponse {
        header: HashHeader { revision: hashed.current_revision.0 },
        hash: hashed.hash,
        compact_revision: hashed.compact_revision.0,
        hash_revision: hashed.hash_revision.0,
    };
    let body = serde_json::to_string(&response).expect("plain numbers");
    let mut response = response::respond(StatusCode::OK, response::JSON, Bytes::from(body));
    response.headers_mut().insert(CLUSTER_ID, own_cluster);
    response
}

impl<B> Service<Request<B>> for PeerPort
where
    B: Body<Data = Bytes, Error: Display + Into<BoxError>> + Send + Unpin + 'static,
{
    type Response = Response<PeerBody>;
    type Error = Infallible;
    type Future = quorate_runtime::BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        if let Some(refusal) = self.api.refuse_page(&request) {
            return Box::pin(std::future::ready(Ok(refusal.map(PeerBody::Api))));
        }
        if let Some(elsewhere) = clean_path::redirect(request.method(), request.uri(), &FOLDERS) {
            return Box::pin(std::future::ready(Ok(elsewhere.map(PeerBody::Api))));
        }
        let response = match (request.uri().path(), request.method()) {
            (path, _) if path == "/raft" || path.starts_with("/raft/") => {
                let transport = self.member.transport().clone();
                return Box::pin(async move { Ok(transport.handle(request).await.map(PeerBody::Raft)) });
            }
            ("/version" | "/health", &Method::GET) => {
                let (port, (head, _)) = (self.clone(), request.into_parts());
                return Box::pin(async move {
                    let mut response = port.api.handle_page(&Method::GET, &head.uri).await;
                    response.headers_mut().extend(port.member.report(&head.headers).await);
                    Ok(response.map(PeerBody::Api))
                });
            }
            ("/members", &Method::GET) => self.members(),
            ("/members/hashkv", &Method::GET) => {
                let member = self.member.clone();
                return Box::pin(async move { Ok(hash_kv(&member, request).await.map(PeerBody::Api)) });
            }
            (path @ (leases::RENEW | leases::WHAT_IS_LEFT | HAND_OVER_PATH), _) => {
                let (member, path) = (self.member.clone(), path.to_owned());
                return Box::pin(async move { Ok(leases::handle(&member, &path, request).await.map(PeerBody::Api)) });
            }
            (STANDING_PATH, &Method::GET) if let Some(reconciler) = self.api.reconciler() => {
                response::respond(StatusCode::OK, response::JSON, reconciler.standing())
            }
            (JOIN_PATH | REPAIR_PATH, &Method::POST) if let Some(reconciler) = self.api.reconciler().cloned() => {
                return Box::pin(async move { Ok(healing::handle(&*reconciler, request).await.map(PeerBody::Api)) });
            }
            (LEAVE_PATH, &Method::POST) => {
                let (api, request) = (self.api.clone(), request.map(RequestBody::new));
                return Box::pin(async move { Ok(api.handle_leave(request).await.map(PeerBody::Api)) });
            }
            ("/downgrade/enabled", &Method::GET) => {
                let port = self.clone();
                return Box::pin(async move { Ok(port.is_downgrading().await.map(PeerBody::Api)) });
            }
            ("/version" | "/health" | "/members" | "/members/hashkv" | "/downgrade/enabled", _) => refuse_method("GET"),
            (path, method) => match path.strip_prefix(members::PROMOTE) {
                Some(id) if method == Method::POST => {
                    let (port, id, token) = (self.clone(), id.to_owned(), login::token(request.headers()));
                    let is_own = self
                        .api
                        .reconciler()
                        .is_some_and(|reconciler| reconciler.grants_own_promotion(request.headers()));
                    return Box::pin(async move { Ok(port.promote(token, is_own, &id).await.map(PeerBody::Api)) });
                }
                Some(_) => refuse_method("POST"),
                None => error(StatusCode::NOT_FOUND, "404 page not found"),
            },
        };
        Box::pin(std::future::ready(Ok(response.map(PeerBody::Api))))
    }
}
