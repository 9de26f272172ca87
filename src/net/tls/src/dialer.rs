//! The client's side of TLS: connections that this process opens, for example to its peers.
//!
//! A member's runtime uses a dialer for `Net::connect_secure`. Proxies, `quoratectl` and discovery have dialers of
//! their own.

use std::io;
use std::sync::{Arc, OnceLock, Weak};

use quorate_runtime::net::{BoxStream, TlsClient};
use quorate_runtime::spawn::{Worker, run_on};
use quorate_runtime::{BoxFuture, Rt, Runtime};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use crate::authorities::Authorities;
use crate::certificate::Certificate;
use crate::certificate::validity::Validity;
use crate::chain::Roots;
use crate::error_text::handshake_error_text;
use crate::files::FileCache;
use crate::identity::{self, FixedCertificate, Identity};
use crate::revocation::{self, RevocationList};
use crate::settings::{TlsSettings, system_roots};
use crate::time::WallClock;
use crate::verifier::{HandshakeNotes, ServerVerifier};

/// Makes TLS connections as a client.
pub struct TlsDialer {
    /// Weak, because the runtime owns the dialer.
    rt: Weak<dyn Runtime>,
    /// Reads the certificate files.
    worker: Arc<dyn Worker>,
    settings: Arc<TlsSettings>,
    /// The certificate for servers that demand one.
    identity: Option<Identity>,
    /// The authorities that verify servers, if there is a CA file.
    authorities: Option<Authorities>,
    /// The system's authorities. Without a CA file, they are read on first use.
    system_roots: Arc<OnceLock<Arc<Roots>>>,
    revoked: Option<FileCache<RevocationList>>,
    protocols: Vec<Vec<u8>>,
    /// The name for which all certificates must be valid, whatever the host is.
    common_host: OnceLock<String>,
}

impl TlsDialer {
    /// Reads all files of `settings`, on the calling thread. `worker` will read them again for new connections.
    ///
    /// # Errors
    /// The text names the file and the reason.
    pub fn load(rt: &Rt, worker: &Arc<dyn Worker>, settings: &Arc<TlsSettings>) -> Result<Self, String> {
        settings.check()?;
        let has_own = !settings.client_cert_file.is_empty();
        let (cert, key) = if has_own {
            (&settings.client_cert_file, &settings.client_key_file)
        } else {
            (&settings.cert_file, &settings.key_file)
        };
        let identity = match cert.as_str() {
            "" => None,
            cert => Some(identity::load(rt, cert, key, &settings.protocol)?),
        };
        Ok(Self {
            rt: Arc::downgrade(rt),
            worker: worker.clone(),
            settings: settings.clone(),
            identity,
            authorities: settings.load_authorities(rt)?,
            system_roots: Arc::default(),
            revoked: (!settings.crl_file.is_empty()).then(|| revocation::load(rt, &settings.crl_file)).transpose()?,
            protocols: Vec::new(),
            common_host: OnceLock::new(),
        })
    }

    /// Offers HTTP/2 to the server. This is not the default, because members of etcd do not speak it on their peer
    /// ports.
    pub fn for_http2(self) -> Self {
        Self { protocols: vec![b"h2".to_vec()], ..self }
    }

    /// From now on, the certificates of all servers must be valid for `host` instead of their own names. Only the first
    /// call counts.
    pub fn expect_host(&self, host: String) {
        // Fails if a host was set before.
        let _ = self.common_host.set(host);
    }

    /// Makes the handshake on `stream`. Also returns the validity of the server's certificate, even if one side has
    /// refused the other.
    pub async fn examine(&self, stream: BoxStream, host: String) -> (Result<BoxStream, String>, Option<Validity>) {
        let seen = HandshakeNotes::default();
        let connected = self.connect(stream, host, &seen).await;
        let leaf = seen.state().leaf.take();
        (connected, leaf.and_then(|leaf| Certificate::parse(&leaf).ok().map(|leaf| Validity::of(&leaf))))
    }

    async fn connect(&self, stream: BoxStream, host: String, seen: &HandshakeNotes) -> Result<BoxStream, String> {
        let rt = self.rt.upgrade().ok_or("the process is stopping")?;
        let host = self.common_host.get().cloned().unwrap_or(host);
        let name = ServerName::try_from(host.clone());
        let name = name.map_err(|_| format!("{host:?} is neither a host name nor an IP address"))?;
        let verifier = ServerVerifier {
            settings: self.settings.clone(),
            roots: self.server_roots(&rt).await?,
            host,
            seen: seen.clone(),
        };
        let protocol = &self.settings.protocol;
        let time = Arc::new(WallClock(rt.clone()));
        let builder = ClientConfig::builder_with_details(protocol.provider().clone(), time)
            .with_protocol_versions(protocol.versions())
            .map_err(|error| format!("tls: {error}"))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let certified = identity.now_or_last(&rt, &*self.worker).await;
                builder.with_client_cert_resolver(Arc::new(FixedCertificate(certified)))
            }
        };
        config.resumption = Resumption::disabled();
        config.alpn_protocols.clone_from(&self.protocols);
        match Box::pin(TlsConnector::from(Arc::new(config)).connect(name, stream)).await {
            Ok(stream) => {
                // A member sends and receives Raft messages on the connections that it opens, too.
                if let Some(revoked) = &self.revoked {
                    let sent = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
                    revoked.now(&rt, &*self.worker).await?.check(&sent)?;
                }
                Ok(Box::new(stream))
            }
            Err(error) => {
                let refusal = seen.state().refusal.take();
                Err(refusal.unwrap_or_else(|| handshake_error_text(&error)))
            }
        }
    }

    /// The authorities that verify servers; `None` if every server is trusted.
    async fn server_roots(&self, rt: &Rt) -> Result<Option<Arc<Roots>>, String> {
        if self.settings.trusts_every_server {
            return Ok(None);
        }
        if let Some(authorities) = &self.authorities {
            return Ok(Some(authorities.roots(rt, &*self.worker).await));
        }
        if let Some(roots) = self.system_roots.get() {
            return Ok(Some(roots.clone()));
        }
        let roots = self.system_roots.clone();
        let read = run_on(&*self.worker, move || roots.get_or_init(system_roots).clone()).await;
        read.map(Some).map_err(|_| "the process is stopping".into())
    }
}

impl TlsClient for TlsDialer {
    fn secure(&self, stream: BoxStream, server_name: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            let connected = self.connect(stream, server_name, &HandshakeNotes::default()).await;
            connected.map_err(|text| io::Error::new(io::ErrorKind::InvalidData, text))
        })
    }
}
