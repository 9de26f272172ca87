//! Keeps a pool of connections to the leader's peer port, for `forward`. Many renewals come at the same time, and each
//! would otherwise open a connection of its own.
//!
//! At most [`CONNECTIONS_MAX`] connections are in use at once. Further requests wait in order for a free connection.
//! Once a request gets a response, its connection is kept for the next request. All kept connections lead to the
//! address that was asked last.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use quorate_runtime::sync::{Semaphore, SemaphorePermit};
use quorate_runtime::{Rt, tunable};

use crate::peers::peer_http::{PeerConnection, PeerHttpCause};

/// The most connections that are in use at once.
const CONNECTIONS_MAX: usize = 64;

/// The pool of connections to the leader's peer port.
pub struct LeaderConnections {
    permits: Semaphore,
    idle: Mutex<Vec<PeerConnection>>,
}

/// The right to use one connection.
pub type Turn<'a> = SemaphorePermit<'a>;

impl Default for LeaderConnections {
    fn default() -> Self {
        Self { permits: Semaphore::new(tunable!("leader-lines", CONNECTIONS_MAX, 2..=64)), idle: Mutex::default() }
    }
}

impl LeaderConnections {
    /// Waits until a connection may be used.
    pub async fn turn(&self) -> Turn<'_> {
        self.permits.acquire().await.expect("the semaphore is never closed")
    }

    /// Posts `question`, which is encoded in protobuf, to `path` at the peer URL `url`. Returns the response's status
    /// and body. Connecting takes at most `dial_limit`; the caller limits the rest.
    pub async fn ask(
        &self,
        rt: &Rt,
        _: &Turn<'_>,
        (url, path): (&str, &'static str),
        question: Bytes,
        dial_limit: Duration,
    ) -> Result<(StatusCode, Bytes), PeerHttpCause> {
        let mut connection = match self.take_idle(url).await {
            Some(connection) => connection,
            None => PeerConnection::dial(rt, url, dial_limit).await?,
        };
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/protobuf"));
        let (status, _, response) = connection.ask(&Method::POST, &Uri::from_static(path), headers, question).await?;
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(connection);
        Ok((status, response))
    }

    /// Takes the most recently used connection that still works. Closes connections to other addresses.
    async fn take_idle(&self, url: &str) -> Option<PeerConnection> {
        loop {
            let mut connection = {
                let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
                idle.retain(|connection| connection.url() == url);
                idle.pop()?
            };
            if connection.ready().await {
                return Some(connection);
            }
        }
    }
}
