//! The TLS client of the load generator.

use std::sync::Arc;
use std::{fmt, thread};

use anyhow::anyhow;
use quorate_runtime::net::TlsClient;
use quorate_runtime_tokio::TokioRuntime;
use quorate_tls::{TlsDialer, TlsSettings};

/// The TLS client of a load generator.
#[derive(Clone)]
pub struct SecureClient {
    /// Makes the handshakes.
    pub client: Arc<dyn TlsClient>,
    /// The host of each endpoint, for which its certificate must be valid.
    pub hosts: Vec<String>,
}

impl fmt::Debug for SecureClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecureClient").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

/// Runs `measure` with a client for servers on 127.0.0.1 that this program has started. It accepts every certificate.
pub fn with_trusting_client<T: Send>(
    measure: impl FnOnce(SecureClient) -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    TokioRuntime::run(1, |rt| async move {
        let settings = TlsSettings { trusts_every_server: true, ..TlsSettings::default() };
        let dialer = TlsDialer::load(&rt, &rt.worker("tls-files"), &Arc::new(settings)).map_err(|why| anyhow!(why))?;
        let client = SecureClient { client: Arc::new(dialer.for_http2()), hosts: vec!["127.0.0.1".to_owned()] };
        // The measurement blocks, and starts runtimes of its own. So it has its own thread.
        let measured = thread::scope(|scope| scope.spawn(|| measure(client)).join());
        measured.map_err(|_| anyhow!("the measurement panicked"))?
    })
}
