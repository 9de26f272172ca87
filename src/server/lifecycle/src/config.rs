//! Everything that a server is told.

use std::time::Duration;

use quorate_api::{ApiOptions, Traffic};
use quorate_http_server::server::ServerOptions;
use quorate_member::MemberConfig;
use quorate_runtime::Rt;
use quorate_runtime::net::ListenOptions;
use quorate_traces::TraceOptions;
use quorate_types::Url;

use crate::discovery::Discovery;
use crate::tls::{ListenerTls, TlsConfig};

/// Time that requests in flight get when a server stops. A supervisor waits for the end of the process, so it is short.
pub const STOP_GRACE: Duration = Duration::from_secs(1);

/// The configuration of a member and its listeners.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The configuration of the member itself.
    pub member: MemberConfig,
    /// URLs to listen on for peers.
    pub listen_peer: Vec<Url>,
    /// URLs to listen on for clients, by the requests that they serve.
    pub listen_clients: Vec<(Traffic, Vec<Url>)>,
    /// Further URLs to listen on for metrics and health checks.
    pub listen_metrics: Vec<Url>,
    /// TLS of listeners, and of connections to peers.
    pub tls: TlsConfig,
    /// How to find the other initial members; `None` if `member` names them.
    pub discovery: Option<Discovery>,
    /// Socket options of all listeners.
    pub listen: ListenOptions,
    /// Options of connections from clients.
    pub connections: ServerOptions,
    /// Options of the API.
    pub api: ApiOptions,
    /// Where traces go; `None` if there are none.
    pub traces: Option<TraceOptions>,
}

impl ServerConfig {
    /// A server with one listener for peers and one for clients, and with the defaults of the flags.
    pub fn new(member: MemberConfig, listen_peer: Url, listen_client: Url) -> Self {
        Self {
            member,
            listen_peer: vec![listen_peer],
            listen_clients: vec![(Traffic::Both, vec![listen_client])],
            listen_metrics: Vec::new(),
            tls: TlsConfig::default(),
            discovery: None,
            listen: ListenOptions::default(),
            connections: ServerOptions { grace: STOP_GRACE, ..ServerOptions::default() },
            api: ApiOptions::default(),
            traces: None,
        }
    }

    /// The URLs at which clients get gRPC: those of `--listen-client-urls`.
    pub fn listen_client_urls(&self) -> Vec<Url> {
        let with_grpc = self.listen_clients.iter().filter(|(traffic, _)| *traffic != Traffic::Http);
        with_grpc.flat_map(|(_, urls)| urls.clone()).collect()
    }

    pub(crate) fn all_client_urls(&self) -> Vec<Url> {
        self.listen_clients.iter().flat_map(|(_, urls)| urls.clone()).collect()
    }

    /// Reads or generates the certificates, and enables `rt` to connect to peers with TLS.
    pub fn prepare_tls(&self, rt: &Rt) -> Result<ListenerTls, String> {
        ListenerTls::prepare(rt, &self.tls, &self.member.data_dir, &self.listen_peer, &self.all_client_urls())
    }
}
