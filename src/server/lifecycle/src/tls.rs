//! TLS of the listeners and of connections to peers, with etcd's log lines. The protocol itself is in `quorate-tls`.
//! A server and the proxy for plain HTTP get the TLS servers of their listeners here.

use std::path::Path;
use std::sync::Arc;

use quorate_runtime::Rt;
use quorate_runtime::spawn::Worker;
use quorate_tls::{Port, TlsDialer, TlsServer, TlsSettings, generated};
use quorate_types::Url;

use crate::certificate_ends;

/// The settings of one side, clients or peers.
#[derive(Clone, Debug, Default)]
pub struct TlsSide {
    /// The files and rules that the flags give for this side.
    pub settings: TlsSettings,
    /// Whether the member generates a certificate, if it was given none.
    pub is_automatic: bool,
}

/// The TLS settings of the process.
#[derive(Clone, Debug, Default)]
pub struct TlsConfig {
    /// For listeners for clients and for metrics.
    pub clients: TlsSide,
    /// For listeners for peers, and for connections to them.
    pub peers: TlsSide,
    /// How long generated certificates are valid.
    pub validity_years: u64,
    /// The names of the cipher suites, for the log.
    pub cipher_suites: Vec<String>,
}

impl TlsSide {
    /// True if no certificate is given, and none is to be generated.
    pub fn lacks_certificate(&self) -> bool {
        self.settings.is_empty() && !self.is_automatic
    }

    /// The settings with a generated certificate below `fixtures`, if one is asked for. Otherwise the settings of the
    /// flags. `side` is `client` or `peer`.
    fn complete(
        &self,
        rt: &Rt,
        side: &'static str,
        fixtures: &Path,
        listen: &[Url],
        years: u64,
    ) -> Result<Arc<TlsSettings>, String> {
        if !self.is_automatic {
            return Ok(Arc::new(self.settings.clone()));
        }
        if !self.settings.is_empty() {
            tracing::warn!("ignoring {side} auto TLS since certs given");
            return Ok(Arc::new(self.settings.clone()));
        }
        let mut hosts: Vec<String> = listen
            .iter()
            .filter_map(|url| url.host_port().ok().map(|(host, _)| host.to_owned()))
            .filter(|host| !host.is_empty())
            .collect();
        hosts.sort_unstable();
        hosts.dedup();
        let settings = generated(rt, &fixtures.join(side), &hosts, years)
            .map_err(|error| format!("failed to get {side} self-signed certs: {error}"))?;
        Ok(Arc::new(TlsSettings { protocol: self.settings.protocol.clone(), ..settings }))
    }
}

/// Makes the TLS servers of the listeners.
pub struct ListenerTls {
    rt: Rt,
    worker: Arc<dyn Worker>,
    clients: Arc<TlsSettings>,
    peers: Arc<TlsSettings>,
    /// Makes the connections to peers.
    dialer: Arc<TlsDialer>,
    cipher_suites: Vec<String>,
}

impl ListenerTls {
    /// Reads or generates the certificates, and enables the runtime to connect to peers with TLS. `listen_peer` and
    /// `listen_client` are the URLs for which generated certificates are valid.
    pub fn prepare(
        rt: &Rt,
        config: &TlsConfig,
        data_dir: &Path,
        listen_peer: &[Url],
        listen_client: &[Url],
    ) -> Result<ListenerTls, String> {
        let (fixtures, years) = (data_dir.join("fixtures"), config.validity_years);
        let peers = config.peers.complete(rt, "peer", &fixtures, listen_peer, years)?;
        let clients = config.clients.complete(rt, "client", &fixtures, listen_client, years)?;
        let worker = rt.worker("tls-files");
        let dialer = Arc::new(TlsDialer::load(rt, &worker, &peers)?);
        rt.set_tls_client(dialer.clone());
        let tls =
            ListenerTls { rt: rt.clone(), worker, clients, peers, dialer, cipher_suites: config.cipher_suites.clone() };
        tls.log("starting with peer TLS", &tls.peers);
        Ok(tls)
    }

    /// Requires the certificates of peers to be valid for `domain`, unless the operator has set
    /// `--peer-trusted-ca-file`. The reason: DNS could be forged, and a forged host may have a valid certificate for
    /// its own name.
    pub(crate) fn expect_peers_of(&self, domain: &str) {
        if self.peers.trusted_ca_file.is_empty() {
            self.dialer.expect_host(domain.to_owned());
        }
    }

    /// Begins to watch when the certificates end. Returns the metrics about that.
    pub(crate) fn watch_certificates(&self) -> prometheus::Registry {
        certificate_ends::watch(&self.rt, &self.worker, &self.clients, &self.peers)
    }

    /// Logs the settings for clients.
    pub(crate) fn log_clients(&self) {
        self.log("starting with client TLS", &self.clients);
    }

    fn log(&self, message: &'static str, settings: &TlsSettings) {
        if !settings.is_empty() {
            tracing::info!(tls_info = %settings, cipher_suites = ?self.cipher_suites, "{message}");
        }
    }

    /// The TLS server for listeners at `urls`; `None` if none of them uses TLS. Warns if settings are not used.
    pub fn server(&self, port: Port, urls: &[Url]) -> Result<Option<Arc<TlsServer>>, String> {
        let settings = if port == Port::Peers { &self.peers } else { &self.clients };
        for url in urls.iter().filter(|url| !url.scheme().is_secure()) {
            warn_unused(port, settings, url);
        }
        if !urls.iter().any(|url| url.scheme().is_secure()) {
            return Ok(None);
        }
        TlsServer::load(&self.rt, &self.worker, settings, port).map(Some)
    }
}

/// Warns if there are TLS settings for a URL that does not use TLS.
fn warn_unused(port: Port, settings: &TlsSettings, url: &Url) {
    let (has_certificate, has_auth) = (!settings.is_empty(), settings.client_cert_auth);
    match port {
        Port::Peers => {
            if has_certificate {
                tracing::warn!(
                    peer_url = %url,
                    "scheme is HTTP while key and cert files are present; ignoring key and cert files"
                );
            }
            if has_auth {
                tracing::warn!(
                    peer_url = %url,
                    "scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth for this URL"
                );
            }
        }
        Port::Clients => {
            if has_certificate {
                tracing::warn!(
                    client_url = %url,
                    "scheme is http or unix while key and cert files are present; ignoring key and cert files"
                );
            }
            if has_auth {
                tracing::warn!(
                    client_url = %url,
                    "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL"
                );
            }
        }
        // No warning: operators often serve metrics without TLS although clients use TLS.
        Port::Metrics => {}
    }
}
