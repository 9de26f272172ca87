//! The server's side of TLS: what a listener demands of its clients, and the handshake.
//!
//! The checks of a new connection, in etcd's order (`client/pkg/transport/listener_tls.go`):
//!
//! 1. The handshake, with the certificate files as they are now. The client's certificate must be trusted, and have an
//!    allowed name if there is a list of them.
//! 2. On listeners for peers and for metrics, the certificate must be valid for the client's address.
//! 3. None of the certificates that the client has sent is revoked.
//!
//! All checks together must finish within [`HANDSHAKE_LIMIT`]. The log names each connection that was refused, with the
//! reason.

pub(crate) mod address_check;
pub(crate) mod listener;
pub(crate) mod prefixed;
pub(crate) mod server_name;

use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::net::{Address, ClientCertificate};
use quorate_runtime::spawn::Worker;
use quorate_runtime::{BoxFuture, Rt, bug, clock, mark};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::authorities::Authorities;
use crate::certificate::Certificate;
use crate::error_text::handshake_error_text;
use crate::files::FileCache;
use crate::identity::{self, Identity};
use crate::revocation::{self, RevocationList};
use crate::server::address_check::check_address;
use crate::server::prefixed::PrefixedStream;
use crate::settings::TlsSettings;
use crate::time::WallClock;
use crate::verifier::{ClientVerifier, HandshakeNotes, ServerCertificate};

/// Longest time for a handshake with all checks, as in etcd.
pub const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// Open connections are compared with the revocation list this often.
const REVOCATION_INTERVAL_NANOS: u64 = 2_000_000_000;

/// The kind of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// For clients: HTTP/2 and HTTP/1.1.
    Clients,
    /// For other members: HTTP/1.1 only. The certificate of a member must be valid for its address.
    Peers,
    /// For metrics and health checks. The certificate of a client must be valid for its address.
    Metrics,
}

impl Port {
    /// The protocols that the listener offers, the preferred one first.
    fn protocols(self) -> Vec<Vec<u8>> {
        let names: &[&str] = if self == Port::Peers { &["http/1.1"] } else { &["h2", "http/1.1"] };
        names.iter().map(|name| name.as_bytes().to_vec()).collect()
    }

    /// etcd's log message for a refused connection.
    fn refusal(self) -> &'static str {
        match self {
            Port::Peers => "rejected connection on peer endpoint",
            Port::Clients | Port::Metrics => "rejected connection on client endpoint",
        }
    }
}

/// The server's side of TLS for one or more listeners of the same kind.
pub struct TlsServer {
    pub(crate) rt: Rt,
    /// Reads the certificate files.
    worker: Arc<dyn Worker>,
    settings: Arc<TlsSettings>,
    port: Port,
    identity: Identity,
    /// The authorities of client certificates; `None` if clients need no certificate.
    clients: Option<Authorities>,
    revoked: Option<FileCache<RevocationList>>,
}

/// A server's end of a connection after the TLS handshake.
pub(crate) type SecureStream = Box<TlsStream<PrefixedStream>>;

impl TlsServer {
    /// Reads all files of `settings`, on the calling thread. `worker` will read them again for new connections.
    ///
    /// # Errors
    /// The text names the file and the reason.
    pub fn load(
        rt: &Rt,
        worker: &Arc<dyn Worker>,
        settings: &Arc<TlsSettings>,
        port: Port,
    ) -> Result<Arc<Self>, String> {
        settings.check()?;
        let identity = identity::load(rt, &settings.cert_file, &settings.key_file, &settings.protocol)?;
        let clients = settings.load_authorities(rt)?;
        let revoked = match settings.crl_file.as_str() {
            "" => None,
            path => Some(revocation::load(rt, path)?),
        };
        if clients.is_none() && settings.judges_certificates() {
            return Err("client certificates cannot be checked without --trusted-ca-file: name their CA".into());
        }
        Ok(Arc::new(Self {
            rt: rt.clone(),
            worker: worker.clone(),
            settings: settings.clone(),
            port,
            identity,
            clients,
            revoked,
        }))
    }

    /// Makes the handshake on a new connection of `client`. If it fails, the log has the reason.
    pub(crate) async fn open(
        &self,
        stream: PrefixedStream,
        client: &Address,
        certificate: &ClientCertificate,
    ) -> Option<SecureStream> {
        let seen = HandshakeNotes::default();
        let opening = self.handshake(stream, client, &seen);
        let opened = match clock::timeout(&*self.rt, HANDSHAKE_LIMIT, opening).await {
            Ok(opened) => opened,
            Err(clock::Elapsed) => Err(format!("i/o timeout (no TLS handshake within {HANDSHAKE_LIMIT:?})")),
        };
        match opened {
            Ok(stream) => {
                let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                let name = leaf.and_then(|leaf| Some(Certificate::parse(leaf).ok()?.common_name()));
                certificate.set(name);
                mark!("tls_handshake");
                Some(stream)
            }
            Err(error) => {
                self.log_refusal(client, &seen, &error);
                None
            }
        }
    }

    /// Ends when a certificate of the client of `stream` is revoked. `None` if there is no list.
    pub(crate) fn revocation_of(
        self: Arc<Self>,
        stream: &SecureStream,
        client: Address,
    ) -> Option<BoxFuture<'static, ()>> {
        let revoked = self.revoked.clone()?;
        let sent = stream.get_ref().1.peer_certificates()?.to_vec();
        Some(Box::pin(async move {
            loop {
                // All connections wake at the same time, and so share a read of the file.
                let next = (self.rt.mono_now().as_nanos() + 1).next_multiple_of(REVOCATION_INTERVAL_NANOS);
                self.rt.sleep_until(MonoTime::from_nanos(next)).await;
                if let Ok(Err(error)) = revoked.now(&self.rt, &*self.worker).await.map(|list| list.check(&sent)) {
                    tracing::warn!(remote_addr = %client, error, "closed a connection");
                    return;
                }
            }
        }))
    }

    async fn handshake(
        &self,
        mut stream: PrefixedStream,
        client: &Address,
        seen: &HandshakeNotes,
    ) -> Result<SecureStream, String> {
        let hides_name = stream.hide_server_name().await.map_err(|error| handshake_error_text(&error))?;
        let acceptor = TlsAcceptor::from(Arc::new(self.config(seen, hides_name).await?));
        let accepted = Box::pin(acceptor.accept(stream)).await;
        let stream = accepted.map_err(|error| {
            let refusal = seen.state().refusal.take();
            refusal.unwrap_or_else(|| handshake_error_text(&error))
        })?;
        let sent: Vec<CertificateDer<'static>> = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        if let Some(leaf) = sent.first() {
            if self.port != Port::Clients && !self.settings.accepts_other_addresses {
                check_address(&*self.rt, leaf, client).await?;
            }
            let is_grpc = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            let is_unchecked = is_grpc && bug!("revocations-only-at-the-gateway");
            if let Some(revoked) = self.revoked.as_ref().filter(|_| !is_unchecked) {
                revoked.now(&self.rt, &*self.worker).await?.check(&sent)?;
            }
        }
        Ok(Box::new(stream))
    }

    /// Builds the configuration for one connection. Building it is cheap compared with a handshake.
    async fn config(&self, seen: &HandshakeNotes, hides_name: bool) -> Result<ServerConfig, String> {
        let certified = self.identity.now_or_last(&self.rt, &*self.worker).await;
        let protocol = &self.settings.protocol;
        let verifying = |hints, roots| {
            Arc::new(ClientVerifier { settings: self.settings.clone(), roots, hints, seen: seen.clone() })
        };
        let verifier = match &self.clients {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(authorities) => {
                let roots = authorities.roots(&self.rt, &*self.worker).await;
                verifying(roots.subjects(), roots)
            }
        };
        let time = Arc::new(WallClock(self.rt.clone()));
        let provider = protocol.provider();
        let provider = if hides_name { Arc::new(server_name::restoring(provider)) } else { provider.clone() };
        let mut config = ServerConfig::builder_with_details(provider, time)
            .with_protocol_versions(protocol.versions())
            .map_err(|error| format!("tls: {error}"))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(ServerCertificate { certified, seen: seen.clone() }));
        config.alpn_protocols = self.port.protocols();
        // A resumed session would skip the checks of the client's certificate. Go's clients do not resume sessions.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Logs a refused connection with etcd's message and fields.
    pub(crate) fn log_refusal(&self, client: &Address, seen: &HandshakeNotes, error: &str) {
        let (message, seen) = (self.port.refusal(), seen.state());
        let (remote_addr, server_name) = (client, &seen.server_name);
        let leaf = seen.leaf.as_ref().and_then(|leaf| Certificate::parse(leaf).ok());
        if error == "EOF" {
            // Health checks often connect and send nothing.
            tracing::debug!(%remote_addr, server_name, error, "{message}");
        } else if let Some(leaf) = leaf {
            let ips: Vec<String> = leaf.ip_addresses().iter().map(ToString::to_string).collect();
            let names = leaf.dns_names();
            tracing::warn!(%remote_addr, server_name, ip_addresses = ?ips, dns_names = ?names, error, "{message}");
        } else {
            tracing::warn!(%remote_addr, server_name, error, "{message}");
        }
    }
}
