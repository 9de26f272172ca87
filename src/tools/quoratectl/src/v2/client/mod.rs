//! A client for the v2 API of one cluster, with the rules of etcd's Go client:
//!
//! 1. [`V2HttpClient::connect`] asks a server for all members, and uses the URLs that they advertise (`--no-sync`
//!    prevents it).
//! 2. [`V2HttpClient::send`] tries the servers in turn, until one responds. A request that deletes a key, or requires
//!    that a key is new, is sent once (`only_once`), because it may have been executed although its response was lost.
//! 3. Each server must begin to respond within `--timeout`, and all together within `--total-timeout`.
//!
//! [`request`] describes a request, [`exchange`] sends it, [`url`] writes its path, and [`json`] reads the response.

pub mod auth;
pub mod error;
pub mod exchange;
pub mod json;
pub mod keys;
pub mod members;
pub mod request;
#[cfg(test)]
mod tests;
pub mod url;

use quorate_runtime::Rt;
use quorate_runtime::clock::{MonoTime, timeout};
use quorate_tls::TlsDialer;

use super::failure::{V2Exit, plain, reported};
use super::options::V2GlobalOptions;
use crate::client::dialer::load;
use crate::failure::Failure;
use error::{FailedAttempt, V2CallError};
use exchange::{BasicAuth, Connection, PendingResponse, V2HttpResponse, connect};
use request::Request;
use url::ServerUrl;

/// How many redirections are followed.
const REDIRECTIONS_MAX: usize = 10;

/// A client for one cluster.
pub struct V2HttpClient {
    rt: Rt,
    options: V2GlobalOptions,
    endpoints: Vec<ServerUrl>,
    /// `None` if no endpoint uses TLS and no certificate was given.
    tls: Option<TlsDialer>,
    /// The position of the server that has responded last.
    current: usize,
    /// The last connection, with its server. It is reused because etcd 3.4 refuses long URLs in the first request of a
    /// connection, but not in later requests.
    idle: Option<(ServerUrl, Connection)>,
    /// When a call must be done; `None` for a watch.
    deadline: Option<MonoTime>,
}

impl V2HttpClient {
    /// Creates a client and reads the certificate files. It does not connect yet.
    pub fn new(rt: &Rt, options: V2GlobalOptions) -> Result<Self, Failure> {
        let security = &options.security;
        let has_files = [&security.cert, &security.key, &security.cacert].iter().any(|file| !file.is_empty());
        let tls = match has_files || options.endpoints.iter().any(ServerUrl::is_secure) {
            true => Some(load(rt, security).map_err(|text| plain(&text))?),
            false => None,
        };
        let endpoints = shuffled(rt, options.endpoints.clone());
        let mut client = Self { rt: rt.clone(), options, endpoints, tls, current: 0, idle: None, deadline: None };
        client.start_clock();
        Ok(client)
    }

    /// Makes a client that knows the URLs of all members, unless `--no-sync` was given.
    pub async fn connect(rt: &Rt, options: V2GlobalOptions) -> Result<Self, Failure> {
        let mut client = Self::new(rt, options)?;
        if client.options.syncs {
            client.debug(|client| format!("start to sync cluster using endpoints({})", client.names(",")));
            match client.sync().await {
                Err(error @ V2CallError::NoEndpoints) => {
                    eprintln!("etcd cluster has no published client endpoints.");
                    let names = client.names(",");
                    eprintln!("Try '--no-sync' if you want to access non-published client endpoints({names}).");
                    return Err(reported(V2Exit::Server, &error));
                }
                Err(error) if error.is_connection() => return Err(reported(V2Exit::Connection, &error)),
                // Any other error is ignored: the given servers may still respond to the command's request, for example
                // if they are proxies.
                _ => {}
            }
            client.debug(|client| format!("got endpoints({}) after sync", client.names(",")));
        }
        client.print_endpoints();
        client.start_clock();
        Ok(client)
    }

    /// Prints the servers if `--debug` was given.
    pub fn print_endpoints(&self) {
        self.debug(|client| format!("Cluster-Endpoints: {}", client.names(", ")));
    }

    fn debug(&self, text: impl FnOnce(&Self) -> String) {
        if self.options.debug {
            eprintln!("{}", text(self));
        }
    }

    fn names(&self, separator: &str) -> String {
        self.endpoints.iter().map(ServerUrl::to_string).collect::<Vec<_>>().join(separator)
    }

    /// From now on, the calls together may take `--total-timeout`.
    pub fn start_clock(&mut self) {
        self.deadline = Some(self.rt.mono_now() + self.options.total_limit);
    }

    /// From now on, a call may take any time.
    pub fn stop_clock(&mut self) {
        self.deadline = None;
    }

    /// Replaces the endpoints by those that the members advertise.
    async fn sync(&mut self) -> Result<(), V2CallError> {
        let members = self.members().await?;
        let urls: Vec<&String> = members.iter().flat_map(|member| &member.client_urls).collect();
        if urls.is_empty() {
            return Err(V2CallError::NoEndpoints);
        }
        let mut found = urls
            .iter()
            .map(|url| ServerUrl::parse(url))
            .collect::<Result<Vec<_>, _>>()
            .map_err(V2CallError::Response)?;
        let mut known = self.endpoints.clone();
        found.sort();
        known.sort();
        if found != known {
            (self.endpoints, self.current) = (shuffled(&self.rt, found), 0);
        }
        Ok(())
    }

    /// Sends a request to the first server that responds to it.
    pub async fn send(&mut self, request: &Request) -> Result<V2HttpResponse, V2CallError> {
        let Some(deadline) = self.deadline else { return self.send_patiently(request).await };
        let now = self.rt.mono_now();
        if deadline <= now {
            return Err(V2CallError::TimedOut);
        }
        let rt = self.rt.clone();
        timeout(&*rt, deadline.since(now), self.send_patiently(request)).await.unwrap_or(Err(V2CallError::TimedOut))
    }

    async fn send_patiently(&mut self, request: &Request) -> Result<V2HttpResponse, V2CallError> {
        let (first, count) = (self.current, self.endpoints.len());
        let mut failed = Vec::new();
        for at in (0..count).map(|step| (first + step) % count) {
            let server = self.endpoints[at].clone();
            let response = self.ask(&server, request).await.and_then(|response| match response.status {
                500 | 503 => Err(FailedAttempt::other(format!("client: etcd member {server} has no leader"))),
                501.. => {
                    let status = http::StatusCode::from_u16(response.status).ok();
                    let name = status.and_then(|status| status.canonical_reason()).unwrap_or_default();
                    Err(FailedAttempt::other(format!("client: etcd member {server} returns server error [{name}]")))
                }
                _ => Ok(response),
            });
            match response {
                Ok(response) => {
                    self.current = at;
                    return Ok(response);
                }
                Err(attempt) if request.only_once => return Err(V2CallError::Attempt(attempt)),
                Err(attempt) => failed.push(attempt),
            }
        }
        Err(V2CallError::Cluster(failed))
    }

    /// Sends a request to one server, and follows its redirections.
    async fn ask(&mut self, endpoint: &ServerUrl, request: &Request) -> Result<V2HttpResponse, FailedAttempt> {
        let (mut server, mut target) = (endpoint.clone(), endpoint.target(&request.path, &request.query));
        self.debug(|_| format!("cURL Command: {}", request.curl(endpoint)));
        for _ in 0..=REDIRECTIONS_MAX {
            let idle = self.idle.take().filter(|(place, _)| *place == server).map(|(_, connection)| connection);
            // A redirection may lead to an untrusted server, so only the original server gets the password.
            let login = self.options.login.as_ref().filter(|_| server.authority() == endpoint.authority());
            let pending = self.begin(idle, &server, request, &target, login);
            let limit = self.options.request_limit.filter(|_| !request.waits);
            let pending = match limit {
                None => pending.await?,
                Some(limit) => timeout(&*self.rt, limit, pending).await.map_err(|_| {
                    FailedAttempt::other(format!("client: endpoint {server} exceeded header timeout"))
                })??,
            };
            let (response, connection) = pending.finish().await?;
            self.idle = Some((server.clone(), connection));
            if !(300..400).contains(&response.status) {
                return Ok(response);
            }
            let place = &response.location;
            self.debug(|_| format!("cURL Command: curl -X {} {place}", request.method));
            match place.find("://").and_then(|at| Some(at + 3 + place[at + 3..].find('/')?)) {
                Some(path) => {
                    server = ServerUrl::parse(&place[..path]).map_err(FailedAttempt::other)?;
                    target = place[path..].to_owned();
                }
                None if place.starts_with('/') => target = place.clone(),
                None => return Err(FailedAttempt::other("location header not set")),
            }
        }
        Err(FailedAttempt::other("client: too many redirects"))
    }

    /// Sends a request to one server, and returns the head of its response. `idle` is an open connection to it.
    async fn begin(
        &self,
        mut idle: Option<Connection>,
        server: &ServerUrl,
        request: &Request,
        target: &str,
        login: Option<&BasicAuth>,
    ) -> Result<PendingResponse, FailedAttempt> {
        let host = self.options.server_name.as_deref().unwrap_or_else(|| server.host());
        // A list of members or a redirection can name a TLS server even if none of the user's endpoints uses TLS.
        let is_missing = server.is_secure() && self.tls.is_none();
        let loaded = is_missing.then(|| load(&self.rt, &self.options.security)).transpose();
        let loaded = loaded.map_err(FailedAttempt::other)?;
        let tls = self.tls.as_ref().or(loaded.as_ref()).filter(|_| server.is_secure());
        let tls = tls.map(|tls| (tls, host.to_owned()));
        if let Some(connection) = &mut idle
            && !connection.ready().await
        {
            // The server has closed the idle connection.
            idle = None;
        }
        let connection = match idle {
            Some(connection) => connection,
            None => connect(&self.rt, tls, server).await?,
        };
        PendingResponse::to(connection, server, request, target, login).await
    }
}

/// The endpoints in a random order, so that clients use all members.
fn shuffled(rt: &Rt, mut endpoints: Vec<ServerUrl>) -> Vec<ServerUrl> {
    endpoints.sort_by_cached_key(|_| rt.random_u64());
    endpoints
}
