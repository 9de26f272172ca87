//! The questions to one member. None changes anything or needs a quorum to end, and none is repeated: a failure is a
//! result.

use std::time::Duration;

use quorate_client::{Connection, Endpoint, Secure, ServerAddress};
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{Member, MemberListRequest, RangeRequest, StatusRequest};
use quorate_runtime::clock::timeout;
use quorate_runtime::{Rt, join};
use quorate_tls::Validity;
use quorate_types::Error;
use serde_json::Value;
use tonic::{Code, Response, Status};

use super::facts::{Absence, Door};
use super::look::Look;
use super::metrics::Metrics;
use crate::client::dialer::{Dialer, PageVisit};
use crate::client::page::{Page, PageRequest};
use crate::options::{GlobalOptions, TlsOptions};

/// Asks members with the user's settings.
pub struct Prober<'a> {
    /// The runtime.
    pub rt: &'a Rt,
    /// The user's certificates and time limits.
    pub options: &'a GlobalOptions,
    /// The token of the user's login.
    pub token: Option<String>,
}

/// The result of a look at a client URL.
pub struct Glance {
    /// The responses.
    pub look: Result<Look, Absence>,
    /// The certificate that the port has shown.
    pub certificate: Option<Validity>,
    /// True if the status was refused for the lack of a valid login.
    pub lacks_login: bool,
}

impl Prober<'_> {
    fn dialer(&self, url: &str, security: &TlsOptions) -> Result<Dialer, String> {
        Dialer::new(self.rt, &[url.to_owned()], security, &self.options.limits).map_err(|failure| failure.text().into())
    }

    /// A dialer that shows no certificate. It sends no secret either, so it need not verify the server.
    fn stranger(&self, url: &str) -> Result<Dialer, String> {
        self.dialer(url, &TlsOptions { skip_verify: true, ..TlsOptions::default() })
    }

    /// Makes a call in the user's name.
    pub async fn call<T>(
        &self,
        url: &str,
        limit: Duration,
        call: impl AsyncFnOnce(Connection) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let dialer = self.dialer(url, &self.options.security).map_err(Status::unavailable)?;
        self.call_by(&dialer, self.token.as_deref(), limit, call).await
    }

    async fn call_by<T>(
        &self,
        dialer: &Dialer,
        token: Option<&str>,
        limit: Duration,
        call: impl AsyncFnOnce(Connection) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let calling = async {
            let (_, connection) = dialer.connect(&[]).await.map_err(Status::unavailable)?;
            let connection = match token {
                Some(token) => connection.with_token(token)?,
                None => connection,
            };
            Ok(call(connection).await?.into_inner())
        };
        let called = timeout(&**self.rt, limit, Box::pin(calling)).await;
        called.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response in time")))
    }

    /// Reads a page with the user's certificate.
    pub async fn page(&self, url: &str, request: PageRequest<'_>, limit: Duration) -> PageVisit {
        match self.dialer(url, &self.options.security) {
            Ok(dialer) => dialer.visit(&dialer.endpoints()[0], request, Some(limit)).await,
            Err(why) => PageVisit::failed(why),
        }
    }

    /// Asks for the status, the members, the metrics and the variables.
    pub async fn glance(&self, url: &str) -> Glance {
        let limit = self.options.limits.dial;
        let secs = |nanos: u64| nanos as f64 / 1e9;
        let timed = async {
            let before = secs(self.rt.wall_now().unix_nanos());
            let visit = self.page(url, PageRequest::of("/debug/vars"), limit).await;
            (visit.page.ok(), (before, secs(self.rt.wall_now().unix_nanos())))
        };
        let (status, members, metrics, (variables, between)) = join!(
            self.call(url, limit, async |it| MaintenanceClient::with_origin(it.clone(), it.origin())
                .status(StatusRequest {})
                .await),
            self.call(url, limit, async |it| {
                let request = MemberListRequest { linearizable: false };
                ClusterClient::with_origin(it.clone(), it.origin()).member_list(request).await
            }),
            self.page(url, PageRequest { token: self.token.as_deref(), ..PageRequest::of("/metrics") }, limit),
            timed,
        );
        let about_logins = [Error::UserEmpty, Error::InvalidAuthToken, Error::AuthOldRevision];
        let lacks_login =
            status.as_ref().is_err_and(|status| about_logins.iter().any(|it| it.message() == status.message()));
        let PageVisit { page, certificate, is_silent } = metrics;
        let page = page.and_then(Page::into_content);
        let mut look = Look {
            at: secs(self.rt.mono_now().as_nanos()),
            status: status.ok(),
            members: members.map(|list| list.members).unwrap_or_default(),
            metrics: Metrics::parse(page.as_deref().unwrap_or_default()),
            ..Look::default()
        };
        if let Some(variables) = variables {
            look.variables = serde_json::from_str(&variables.body).unwrap_or_default();
            look.clock = clock_offset(&variables, &look.variables, between);
        }
        let look = match look.id() {
            Some(_) => Ok(look),
            None if let Some(step) = look.metrics.label("quorate_mending", "step") => {
                Err(Absence::Healing { is_repair: step == "repairing" })
            }
            None if is_silent => Err(Absence::Silent),
            None if lacks_login => Err(Absence::Unreachable("it needs a login".into())),
            None => Err(Absence::Unreachable(page.err().unwrap_or_else(|| "it is no member of a cluster".into()))),
        };
        Glance { look, certificate, lacks_login }
    }

    /// False if a linearizable read times out. A refusal for the lack of a right has gone through the cluster too.
    pub async fn serves_reads(&self, url: &str) -> bool {
        let read = self.call(url, self.options.limits.command, async |it| count(it, false).await).await;
        !read.is_err_and(|status| {
            status.code() == Code::DeadlineExceeded || status.message() == Error::Timeout.message()
        })
    }

    /// Asks a peer port for the members, as a stranger.
    pub async fn peer_port(&self, url: &str) -> PageVisit {
        match self.stranger(url) {
            Ok(dialer) => self.visit(&dialer, "/members").await,
            Err(why) => PageVisit::failed(why),
        }
    }

    async fn visit(&self, dialer: &Dialer, path: &str) -> PageVisit {
        dialer.visit(&dialer.endpoints()[0], PageRequest::of(path), Some(self.options.limits.dial)).await
    }

    /// True if only this machine can reach `url`.
    pub async fn is_local(&self, url: &str) -> bool {
        let Ok(Endpoint { address: ServerAddress::Tcp(host, port), .. }) = Endpoint::parse(url) else { return true };
        let found = timeout(&**self.rt, self.options.limits.dial, self.rt.lookup_host(host, port)).await;
        matches!(found, Ok(Ok(addresses)) if addresses.iter().all(|address| address.ip().is_loopback()))
    }

    /// Tries what a stranger can read at a client URL.
    pub async fn doors(&self, url: &str) -> Vec<Door> {
        let (false, Ok(dialer)) = (self.is_local(url).await, self.stranger(url)) else { return Vec::new() };
        let keys = self.call_by(&dialer, None, self.options.limits.dial, async |it| count(it, true).await).await;
        let needs_login = keys.as_ref().is_err_and(|status| status.message() == Error::UserEmpty.message());
        if keys.is_err() && !needs_login {
            // A port that demands a certificate does so for all pages, and logs each refusal.
            return Vec::new();
        }
        let (v2, profiles) = join!(self.visit(&dialer, "/v2/keys/_doctor"), self.visit(&dialer, "/debug/pprof/"));
        let found = [
            (Door::Keys, keys.is_ok()),
            (
                Door::V2Keys,
                needs_login && v2.page.is_ok_and(|page| page.status() == 200 || page.body.contains("Key not found")),
            ),
            (Door::Profiles, profiles.page.is_ok_and(|page| page.status() == 200)),
            (Door::PlainText, needs_login && dialer.endpoints()[0].secure == Secure::Never),
        ];
        found.into_iter().filter_map(|(door, is_open)| is_open.then_some(door)).collect()
    }
}

async fn count(connection: Connection, serializable: bool) -> Result<Response<()>, Status> {
    let request = RangeRequest { key: "health".into(), count_only: true, serializable, ..RangeRequest::default() };
    Ok(KvClient::with_origin(connection.clone(), connection.origin()).range(request).await?.map(drop))
}

/// How far the server's clock is ahead, at least and at most. It has made `page` between two times of this machine.
/// Quorate tells its time among the variables, and etcd in the header `Date`, in whole seconds.
pub fn clock_offset(page: &Page, variables: &Value, (before, after): (f64, f64)) -> Option<(f64, f64)> {
    if let Some(time) = variables["quorate"]["time"].as_f64() {
        return Some((time - after, time - before));
    }
    let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(page.header("date")?).ok()?.as_second() as f64;
    Some((date - after, date + 1.0 - before))
}

/// The members on the page `/members` of a peer port.
pub fn members_in(page: &Page) -> Option<Vec<Member>> {
    let texts =
        |list: &Value| list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
    let member = |json: &Value| {
        Some(Member {
            id: json["id"].as_u64()?,
            name: json["name"].as_str().unwrap_or_default().to_owned(),
            peer_ur_ls: texts(&json["peerURLs"]),
            client_ur_ls: texts(&json["clientURLs"]),
            is_learner: json["isLearner"] == true,
        })
    };
    serde_json::from_str::<Vec<Value>>(&page.body).ok()?.iter().map(member).collect()
}
