//! The routes of the discovery server: those of etcd's public service, with the JSON of etcd's v2 key API.
//!
//! | request | response |
//! |---|---|
//! | `GET /new?size=3` | the URL of a new token |
//! | `GET /TOKEN` | the members that have registered |
//! | `GET /TOKEN?wait=true&waitIndex=N` | the first registration from index N on; waits for it |
//! | `GET /TOKEN/_config/size` | the size of the cluster |
//! | `PUT /TOKEN/ID?prevExist=false` with the form `value=…` | registers a member |
//! | `GET /TOKEN/ID` | one registration |
//! | `GET /health` | `OK` |

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use quorate_http::web_pages;
use quorate_runtime::Rt;
use quorate_runtime::clock::timeout;
use serde::Serialize;

use super::registry::{ChangeRequest, Registration, RegistryError, RegistryRecord, TokenCluster};
use super::store::{DiskFailure, RegistryStore};
use crate::form;

/// The size of a cluster if the request does not name it.
const SIZE_DEFAULT: &str = "3";
const BODY_BYTES_MAX: usize = 16 << 10;
const BODY_LIMIT: Duration = Duration::from_secs(10);
/// A wait without a change gets an empty response after this time. etcd's clients then ask again.
const WAIT_LIMIT: Duration = Duration::from_secs(60);

/// Responds to the HTTP requests of all connections of a discovery server.
pub struct DiscoveryRoutes {
    pub rt: Rt,
    pub pace: web_pages::LogPace,
    pub store: Arc<RegistryStore>,
    /// The URL at which clients reach this server, without a slash at its end.
    pub advertise_url: String,
}

#[derive(Serialize)]
struct Event {
    action: &'static str,
    node: Node,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dir: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<Node>,
    modified_index: u64,
    created_index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ErrorBody<'a> {
    error_code: u32,
    message: &'a str,
    cause: &'a str,
    index: u64,
}

type FullResponse = Response<Full<Bytes>>;

impl DiscoveryRoutes {
    /// Responds to one request.
    pub async fn handle(&self, request: Request<Incoming>) -> FullResponse {
        let (head, body) = request.into_parts();
        if let Some(refusal) = web_pages::refusal(&head.method, &head.uri, &head.headers, &[], false) {
            refusal.log(&self.pace, self.rt.mono_now());
            return text(StatusCode::FORBIDDEN, &format!("{}\n", refusal.why));
        }
        let path: Vec<&str> = head.uri.path().trim_matches('/').split('/').collect();
        let query = head.uri.query().unwrap_or_default();
        let is_read = matches!(head.method, Method::GET | Method::HEAD);
        let handled = match (&path[..], is_read) {
            ([""], true) => Ok(text(StatusCode::OK, "GET /new?size=3 makes a token for a cluster of 3 members\n")),
            (["health"], true) => Ok(text(StatusCode::OK, "OK")),
            (["new"], true) => self.new_token(query).await,
            ([token, "_config", ..], true) => self.size(token, &path),
            ([token], true) if form::value(query, "wait").is_some_and(|wait| wait == "true") => {
                self.wait(token, None, query).await
            }
            ([token, id], true) if form::value(query, "wait").is_some_and(|wait| wait == "true") => {
                self.wait(token, Some(id), query).await
            }
            ([token], true) => self.members(token),
            ([token, id], true) => self.member(token, id),
            ([token, id], false) if head.method == Method::PUT => {
                let body = Limited::new(body, BODY_BYTES_MAX).collect();
                match timeout(&*self.rt, BODY_LIMIT, body).await {
                    Ok(Ok(body)) => self.register(token, id, query, &String::from_utf8_lossy(&body.to_bytes())).await,
                    _ => Err(RouteError::Refused(RegistryError::invalid(format!(
                        "the form has more than {BODY_BYTES_MAX} bytes"
                    )))),
                }
            }
            (_, true) => Err(RouteError::Refused(RegistryError::not_found(head.uri.path()))),
            (_, false) => {
                let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
                response.headers_mut().insert(ALLOW, http::HeaderValue::from_static("GET, PUT"));
                Ok(response)
            }
        };
        handled.unwrap_or_else(|failure| self.refuse(&failure))
    }

    async fn new_token(&self, query: &str) -> Result<FullResponse, RouteError> {
        let size = form::value(query, "size").filter(|size| !size.is_empty()).unwrap_or_else(|| SIZE_DEFAULT.into());
        let mut random = [0; 16];
        self.rt.fill_random(&mut random);
        let token = random.iter().fold(String::new(), |mut token, byte| {
            let _ = write!(token, "{byte:02x}");
            token
        });
        // A size that is not a number is refused like one that is out of range.
        let size = size.parse().unwrap_or(0);
        self.store.change(ChangeRequest::Token { token: token.clone(), size }).await??;
        tracing::info!(size, "made a token");
        Ok(text(StatusCode::OK, &format!("{}/{token}", self.advertise_url)))
    }

    /// Responds for `_config` and `_config/size`.
    fn size(&self, token: &str, path: &[&str]) -> Result<FullResponse, RouteError> {
        self.read(token, |cluster| {
            let (created_index, modified_index) = (cluster.index, cluster.index);
            let size = Node {
                key: format!("/{token}/_config/size"),
                value: Some(cluster.size.to_string()),
                created_index,
                modified_index,
                ..Node::default()
            };
            match path {
                [_, "_config", "size"] => Some(size),
                [_, "_config"] => {
                    let key = format!("/{token}/_config");
                    Some(Node { key, dir: true, nodes: vec![size], created_index, modified_index, ..Node::default() })
                }
                _ => None,
            }
        })
    }

    fn members(&self, token: &str) -> Result<FullResponse, RouteError> {
        self.read(token, |cluster| {
            let nodes = cluster.members.iter().map(|(id, registration)| member_node(token, id, registration)).collect();
            let (key, index) = (format!("/{token}"), cluster.index);
            Some(Node { key, dir: true, nodes, created_index: index, modified_index: index, ..Node::default() })
        })
    }

    fn member(&self, token: &str, id: &str) -> Result<FullResponse, RouteError> {
        self.read(token, |cluster| Some(member_node(token, id, cluster.members.get(id)?)))
    }

    fn read(&self, token: &str, find: impl FnOnce(&TokenCluster) -> Option<Node>) -> Result<FullResponse, RouteError> {
        let registry = self.store.registry();
        let cluster = registry.cluster(token).ok_or_else(|| RegistryError::not_found(format!("/{token}")))?;
        let node = find(cluster).ok_or_else(|| RegistryError::not_found(format!("/{token}")))?;
        Ok(json(StatusCode::OK, registry.index(), &Event { action: "get", node }))
    }

    async fn register(&self, token: &str, id: &str, query: &str, form: &str) -> Result<FullResponse, RouteError> {
        let field = |name| form::value(form, name).or_else(|| form::value(query, name));
        let must_exist = match field("prevExist").as_deref() {
            None | Some("") => None,
            Some("true") => Some(true),
            Some("false") => Some(false),
            Some(_) => return Err(RegistryError::invalid("invalid value for \"prevExist\"").into()),
        };
        let value = field("value").unwrap_or_default();
        let wish = ChangeRequest::Member { token: token.into(), id: id.into(), value, must_exist };
        let RegistryRecord::Member { value, created, modified, .. } = self.store.change(wish).await?? else {
            unreachable!("a registration has such a record")
        };
        tracing::info!(member = id, value, "registered a member");
        let is_new = created == modified;
        let action = match must_exist {
            Some(false) => "create",
            Some(true) => "update",
            None => "set",
        };
        let node = member_node(token, id, &Registration { value, created, modified });
        Ok(json(if is_new { StatusCode::CREATED } else { StatusCode::OK }, modified, &Event { action, node }))
    }

    /// Waits for a registration: of member `id`, or of any member.
    async fn wait(&self, token: &str, id: Option<&str>, query: &str) -> Result<FullResponse, RouteError> {
        let mut changes = self.store.changes();
        let given = form::value(query, "waitIndex").and_then(|index| index.parse().ok()).filter(|index| *index > 0);
        let from = given.unwrap_or_else(|| self.store.registry().index() + 1);
        let finding = async {
            loop {
                changes.borrow_and_update();
                {
                    let registry = self.store.registry();
                    let cluster =
                        registry.cluster(token).ok_or_else(|| RegistryError::not_found(format!("/{token}")))?;
                    let matching = cluster.members.iter().filter(|(member, registration)| {
                        registration.modified >= from && id.is_none_or(|id| id == *member)
                    });
                    if let Some((id, registration)) = matching.min_by_key(|(_, registration)| registration.modified) {
                        let action = if registration.created == registration.modified { "create" } else { "set" };
                        let event = Event { action, node: member_node(token, id, registration) };
                        return Ok(json(StatusCode::OK, registry.index(), &event));
                    }
                }
                changes.changed().await.map_err(|_| DiskFailure)?;
            }
        };
        match timeout(&*self.rt, WAIT_LIMIT, finding).await {
            Ok(found) => found,
            Err(_) => Ok(with_index(text(StatusCode::OK, ""), self.store.registry().index())),
        }
    }

    fn refuse(&self, failure: &RouteError) -> FullResponse {
        let index = self.store.registry().index();
        let refusal = match failure {
            RouteError::Refused(refusal) => refusal,
            RouteError::Disk => {
                &RegistryError { code: 300, message: "Raft Internal Error", cause: "the disk has failed".into() }
            }
        };
        let status = match refusal.code {
            100 => StatusCode::NOT_FOUND,
            105 => StatusCode::PRECONDITION_FAILED,
            300 => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        };
        let &RegistryError { code: error_code, message, ref cause } = refusal;
        json(status, index, &ErrorBody { error_code, message, cause, index })
    }
}

/// Why a request gets an error.
enum RouteError {
    Refused(RegistryError),
    Disk,
}

impl From<RegistryError> for RouteError {
    fn from(refusal: RegistryError) -> Self {
        RouteError::Refused(refusal)
    }
}

impl From<DiskFailure> for RouteError {
    fn from(_: DiskFailure) -> Self {
        RouteError::Disk
    }
}

fn member_node(token: &str, id: &str, registration: &Registration) -> Node {
    Node {
        key: format!("/{token}/{id}"),
        value: Some(registration.value.clone()),
        created_index: registration.created,
        modified_index: registration.modified,
        ..Node::default()
    }
}

fn text(status: StatusCode, body: &str) -> FullResponse {
    let mut response = Response::new(Full::new(Bytes::from(body.to_owned())));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

fn json(status: StatusCode, index: u64, body: &impl Serialize) -> FullResponse {
    let mut body = serde_json::to_vec(body).expect("text and numbers can be encoded");
    body.push(b'\n');
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    with_index(response, index)
}

fn with_index(mut response: FullResponse, index: u64) -> FullResponse {
    response.headers_mut().insert("x-etcd-index", index.into());
    response
}
