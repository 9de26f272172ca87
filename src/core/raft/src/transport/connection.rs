//! One HTTP/1.1 connection that this member has dialed. It has no task of its own and belongs to no pool.
//!
//! The task that dials also runs the connection, together with the work that needs it ([`Connection::drive`]). When the
//! task drops the connection, the socket closes. So a connection cannot outlive its owner.
//!
//! The transport's tasks dial such connections for streams, posts, probes and snapshots.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use quorate_http::http1;
use quorate_runtime::dial::dial_with;
use quorate_runtime::net::{Address, BoxStream};
use quorate_runtime::{Rt, clock};
use quorate_types::GoDuration;

use super::request_body::RequestBody;
use super::url::{PeerAddress, PeerUrl};

/// A request could not be sent, or got an unexpected response.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The peer's URL cannot be used at all.
    #[error("{0}")]
    Unusable(String),
    /// The peer could not be reached.
    #[error("cannot connect to {url}: {source}")]
    Connect {
        /// The URL that was dialed.
        url: String,
        /// The system's error.
        source: io::Error,
    },
    /// The HTTP connection failed.
    #[error("{}", http1::error_text(.0))]
    Http(#[from] hyper::Error),
    /// The response did not come in time.
    #[error("no answer within {}", GoDuration::from(*.0))]
    Timeout(Duration),
    /// The peer has refused the request, or given an unexpected response.
    #[error("{0}")]
    Refused(String),
}

impl CallError {
    /// True if the connection or the response did not come in time.
    pub fn is_timeout(&self) -> bool {
        match self {
            Self::Connect { source, .. } => source.kind() == io::ErrorKind::TimedOut,
            other => matches!(other, Self::Timeout(_)),
        }
    }
}

/// An open connection to a peer.
pub struct Connection {
    url: Arc<PeerUrl>,
    http: http1::Connection<RequestBody>,
}

impl Connection {
    /// Dials `url` and tries each address of its host, for at most `limit` together.
    pub async fn dial(rt: &Rt, url: Arc<PeerUrl>, limit: Duration) -> Result<Self, CallError> {
        let stream = match clock::timeout(&**rt, limit, connect(rt, &url)).await {
            Ok(connected) => connected.map_err(|source| CallError::Connect { url: url.as_str().to_owned(), source })?,
            Err(clock::Elapsed) => {
                let source = io::Error::from(io::ErrorKind::TimedOut);
                return Err(CallError::Connect { url: url.as_str().to_owned(), source });
            }
        };
        Ok(Self { url, http: http1::Connection::open(stream).await? })
    }

    /// The URL that was dialed.
    pub fn url(&self) -> &Arc<PeerUrl> {
        &self.url
    }

    /// Runs the connection until `work` is done, and returns the result of `work`.
    pub async fn drive<T>(&mut self, work: impl Future<Output = T>) -> T {
        self.http.drive(work).await
    }

    /// Sends `request`, and waits for the head of the response without a limit.
    pub async fn call_patiently(&mut self, request: Request<RequestBody>) -> Result<Response<Incoming>, CallError> {
        Ok(self.http.send(request).await?)
    }

    /// Sends `request`, and waits at most `limit` for the head of the response.
    pub async fn call(
        &mut self,
        rt: &Rt,
        request: Request<RequestBody>,
        limit: Duration,
    ) -> Result<Response<Incoming>, CallError> {
        match clock::timeout(&**rt, limit, self.call_patiently(request)).await {
            Ok(response) => response,
            Err(clock::Elapsed) => Err(CallError::Timeout(limit)),
        }
    }

    /// Waits until the connection can take another request. False if it never will.
    pub async fn ready(&mut self) -> bool {
        self.http.ready().await
    }

    /// Completes when the peer has closed the connection.
    pub async fn closed(&mut self) {
        self.http.closed().await;
    }
}

async fn connect(rt: &Rt, url: &PeerUrl) -> io::Result<BoxStream> {
    let secure_host = url.secure_host();
    let connect = |address| match &secure_host {
        Some(host) => rt.connect_secure(address, host.clone()),
        None => rt.connect(address),
    };
    match url.place() {
        PeerAddress::Port { host, port } => Ok(dial_with(rt, host, *port, connect).await?.0),
        PeerAddress::Socket(path) => connect(Address::Unix(path.clone())).await,
    }
}
