//! Finds the members of the cluster, and reads the page `/debug/top` of all of them at the same time.
//!
//! The page comes over the connection for gRPC, so it has the same TLS and the same login as every other command.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use futures_util::future::join_all;
use http::StatusCode;
use http_body_util::{BodyExt as _, Limited};
use quorate_proto::etcdserverpb::MemberListRequest;
use quorate_runtime::Rt;
use quorate_runtime::clock::MonoTime;
use quorate_types::Error;
use quorate_types::secrets::shown_value;
use quorate_types::usage::LimitedPrefix;
use serde::Deserialize;
use tonic::{Response, Status};
use tower_service::Service as _;

use crate::client::{CallError, GrpcClient, GrpcLink, status_text};
use crate::failure::Failure;
use crate::options::{GlobalOptions, LoginMethod};

/// After this time the list of members is read again.
const LIST_AGE_MAX: Duration = Duration::from_secs(30);

/// Several times the largest page of a member.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// What the members count, and for how long.
#[derive(Clone, Debug)]
pub struct Question {
    pub prefix: Vec<u8>,
    pub depth: u64,
    pub interval: Duration,
}

/// What a member has counted. docs/top.md describes the fields.
#[derive(Debug, Default, Deserialize)]
pub struct Page {
    pub member_id: u64,
    pub nanos: u64,
    pub rows: Vec<PageRow>,
    pub archive_lag_seconds: Option<f64>,
    #[serde(default)]
    pub limits: Vec<LimitedPrefix>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PageRow {
    pub prefix: Option<String>,
    pub folded: bool,
    pub resource: Option<String>,
    pub namespace: Option<String>,
    pub operation: String,
    pub client: Option<std::net::SocketAddr>,
    pub user: String,
    pub calls: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub nanos: u64,
    pub events: u64,
    pub watchers: u64,
}

/// Why a member has no counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The server does not have the page.
    CannotCount,
    NotRoot,
    Other(String),
}

/// The response of one member.
pub struct MemberCounts {
    pub name: String,
    pub page: Result<Page, Trouble>,
}

/// The members of a cluster, each with a client of its own.
pub struct Members<'a> {
    rt: Rt,
    options: &'a GlobalOptions,
    /// The client of the user's endpoints. Only this one logs in, because a learner cannot.
    cluster: GrpcClient,
    members: Vec<ListedMember>,
    listed_at: MonoTime,
}

struct ListedMember {
    name: String,
    /// `None` if the user's endpoints are learners, which do not list the members.
    id: Option<u64>,
    client: Result<GrpcClient, Trouble>,
}

async fn id_at(client: &Result<GrpcClient, Trouble>) -> Option<u64> {
    Some(crate::commands::endpoint::status_of(client.as_ref().ok()?).await.ok()?.header?.member_id)
}

impl<'a> Members<'a> {
    /// Logs in, and reads the list of members.
    pub async fn find(rt: &Rt, options: &'a GlobalOptions) -> Result<Self, Failure> {
        let cluster = GrpcClient::start(rt, options, &options.endpoints).await?;
        let mut members = Self { rt: Rt::clone(rt), options, cluster, members: Vec::new(), listed_at: rt.mono_now() };
        match members.list().await {
            Ok(()) => Ok(members),
            Err(error) if error.is(Error::UserEmpty) => Err(Trouble::NotRoot.failure()),
            Err(error) => Err(error.into()),
        }
    }

    async fn list(&mut self) -> Result<(), CallError> {
        self.listed_at = self.rt.mono_now();
        // A member without a quorum responds to this, too.
        let request = MemberListRequest { linearizable: false };
        let listed = self.cluster.read(async |link| link.cluster().member_list(request).await).await;
        let login = self.cluster.token().map_or(LoginMethod::Anonymous, LoginMethod::Token);
        let GlobalOptions { security, limits, .. } = self.options;
        let client_of = async |urls: &[String]| {
            let client = GrpcClient::with(&self.rt, urls, security, &login, limits).await;
            client.map_err(|failure| Trouble::Other(failure.text().to_owned()))
        };
        let mut members = Vec::new();
        match listed {
            Ok(list) => {
                let asked = list.header.unwrap_or_default().member_id;
                for member in list.members.into_iter().filter(|member| !member.client_ur_ls.is_empty()) {
                    let mut client = client_of(&member.client_ur_ls).await;
                    // The user's endpoint may be a load balancer. But it works even if the advertised URL does not.
                    if member.id == asked && id_at(&client).await != Some(asked) {
                        client = Ok(self.cluster.clone());
                    }
                    members.push(ListedMember { name: member.name, id: Some(member.id), client });
                }
            }
            Err(error) if error.is(Error::NotSupportedForLearner) => {
                for endpoint in &self.options.endpoints {
                    let client = client_of(std::slice::from_ref(endpoint)).await;
                    members.push(ListedMember { name: shown_value("", endpoint), id: None, client });
                }
            }
            Err(error) => return Err(error),
        }
        members.sort_by(|left, right| left.name.cmp(&right.name));
        self.members = members;
        Ok(())
    }

    /// Lets all members count.
    pub async fn ask(&mut self, question: &Question) -> Vec<MemberCounts> {
        if self.rt.mono_now() - self.listed_at > LIST_AGE_MAX {
            // If this fails, the old list is the best that is known.
            let _ = self.list().await;
        }
        let (counts, token) = (self.count(question).await, self.cluster.token());
        // The token may have expired. Then the list's call logs in again.
        let is_refused = counts.iter().any(|member| matches!(member.page, Err(Trouble::NotRoot)));
        if is_refused && self.list().await.is_ok() && self.cluster.token() != token {
            return self.count(question).await;
        }
        counts
    }

    async fn count(&self, question: &Question) -> Vec<MemberCounts> {
        let page_of = async |member: &ListedMember| {
            let client = member.client.as_ref().map_err(Trouble::clone)?;
            let page = read(client, self.options.limits.dial, question).await?;
            // Otherwise one member would count twice, for example if all advertise `localhost`.
            match member.id.is_none_or(|id| id == page.member_id) {
                true => Ok(page),
                false => Err(Trouble::Other("another member responds at its address".to_owned())),
            }
        };
        let counts = self
            .members
            .iter()
            .map(async |member| MemberCounts { name: member.name.clone(), page: page_of(member).await });
        join_all(counts).await
    }
}

async fn read(client: &GrpcClient, patience: Duration, question: &Question) -> Result<Page, Trouble> {
    // A member that is down must not make the others wait for longer than it takes to connect.
    client.within(Some(patience)).write(async |_| Ok(Response::new(()))).await.map_err(trouble)?;
    let host = client.endpoint().map(quorate_client::Endpoint::host).unwrap_or_default();
    let client = client.within(Some(question.interval + patience));
    let (status, body) = client.write(async |link| get(&link, &host, question).await).await.map_err(trouble)?;
    match status {
        StatusCode::OK => serde_json::from_slice(&body).map_err(|_| Trouble::CannotCount),
        StatusCode::UNAUTHORIZED => Err(Trouble::NotRoot),
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED | StatusCode::UNSUPPORTED_MEDIA_TYPE => {
            Err(Trouble::CannotCount)
        }
        _ => Err(Trouble::Other(String::from_utf8_lossy(&body[..body.len().min(300)]).trim().to_owned())),
    }
}

async fn get(link: &GrpcLink, host: &str, question: &Question) -> Result<Response<(StatusCode, bytes::Bytes)>, Status> {
    let (millis, depth, prefix) = (question.interval.as_millis(), question.depth, URL_SAFE.encode(&question.prefix));
    let mut connection = link.connection().clone();
    let mut uri = connection.origin().into_parts();
    // `--host-whitelist` has names, not the addresses to which they resolve.
    uri.authority = Some(host).filter(|host| !host.contains(':')).and_then(|host| host.parse().ok()).or(uri.authority);
    uri.path_and_query = format!("/debug/top?ms={millis}&depth={depth}&prefix={prefix}").parse().ok();
    let mut request = http::Request::new(tonic::body::Body::empty());
    *request.uri_mut() = http::Uri::from_parts(uri).expect("it has a scheme, an authority and a path");
    let (head, body) = connection.call(request).await?.into_parts();
    let body = Limited::new(body, PAGE_BYTES_MAX).collect().await.map_err(Status::from_error)?;
    Ok(Response::new((head.status, body.to_bytes())))
}

fn trouble(error: CallError) -> Trouble {
    match error {
        // Up to 3.4, etcd resets a stream that is not gRPC.
        CallError::Status(status) if status.message().contains("stream error received") => Trouble::CannotCount,
        CallError::Status(status) if status.code() == tonic::Code::Unavailable => {
            Trouble::Other(status.message().to_owned())
        }
        CallError::Status(status) => Trouble::Other(status_text(&status)),
        CallError::TimedOut(reason) => Trouble::Other(reason.unwrap_or_else(|| "no response in time".to_owned())),
    }
}

impl Trouble {
    /// Some words for the line of a member.
    pub fn text(&self) -> &str {
        match self {
            Trouble::CannotCount => "an etcd or a proxy cannot count",
            Trouble::NotRoot => "top needs the role root",
            Trouble::Other(text) => text,
        }
    }

    /// The error if no member has counts.
    pub fn failure(&self) -> Failure {
        Failure::error(match self {
            Trouble::CannotCount => {
                "top needs a Quorate member, and this is an etcd or a proxy: the nearest is \
                 grpc_server_started_total on its page /metrics, which has the calls by method"
            }
            Trouble::NotRoot => "top needs the role root, because it shows the keys of all users: add --user root",
            Trouble::Other(text) => text,
        })
    }
}
