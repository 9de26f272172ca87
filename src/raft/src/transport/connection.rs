//! One HTTP/1.1 connection that this member has dialed. It has no task of its own and belongs to no pool.
//!
//! The task that dials also runs the connection, together with the work that needs it ([`Connection::drive`]). When the
//! task drops the connection, the socket closes. So a connection cannot outlive its owner.
//!
//! The transport's tasks dial such connections for streams, posts, probes and snapshots. `quorate-member` dials them
//! for its other requests to peers (`peer_http`).

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use quorate_http::http1;
use quorate_runtime::dial::dial_with;
use quorate_runtime::net::{Address, BoxStream};
use quorate_runtime::{Rt, clock, pin, select};
use quorate_types::GoDuration;

use super::request_body::RequestBody;
use super::url::{PeerAddress, PeerUrl};

/// A request could not be sent, or was not answered as expected.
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
    #[error("{}", describe(.0))]
    Http(#[from] hyper::Error),
    /// The answer did not come in time.
    #[error("no answer within {}", GoDuration::from(*.0))]
    Timeout(Duration),
    /// The peer has refused the request, or given an unexpected answer.
    #[error("{0}")]
    Refused(String),
}

/// Formats an error with its causes, which hyper's own text leaves out.
fn describe(error: &hyper::Error) -> String {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

/// An open connection to a peer.
pub struct Connection {
    url: Arc<PeerUrl>,
    sender: SendRequest<RequestBody>,
    driver: Pin<Box<http1::Driver<RequestBody>>>,
    ended: bool,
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
        let (sender, driver) = http1::handshake(stream).await?;
        Ok(Self { url, sender, driver: Box::pin(driver), ended: false })
    }

    /// The URL that was dialed.
    pub fn url(&self) -> &Arc<PeerUrl> {
        &self.url
    }

    /// Runs the connection until `work` is done, and returns the result of `work`.
    pub async fn drive<T>(&mut self, work: impl Future<Output = T>) -> T {
        pin!(work);
        loop {
            select! {
                biased;
                done = &mut work => return done,
                // If the connection ends, `work` gets an error from the request or the body that it waits for.
                _ = self.driver.as_mut(), if !self.ended => self.ended = true,
            }
        }
    }

    /// Sends `request`, and waits for the head of the answer without a limit.
    pub async fn call_patiently(&mut self, request: Request<RequestBody>) -> Result<Response<Incoming>, CallError> {
        let answer = self.sender.send_request(request);
        Ok(self.drive(answer).await?)
    }

    /// Sends `request`, and waits at most `limit` for the head of the answer.
    pub async fn call(
        &mut self,
        rt: &Rt,
        request: Request<RequestBody>,
        limit: Duration,
    ) -> Result<Response<Incoming>, CallError> {
        match clock::timeout(&**rt, limit, self.call_patiently(request)).await {
            Ok(answer) => answer,
            Err(clock::Elapsed) => Err(CallError::Timeout(limit)),
        }
    }

    /// Waits until the connection can take another request. False if it never will.
    pub async fn ready(&mut self) -> bool {
        if self.ended {
            return false;
        }
        let Self { sender, driver, ended, .. } = self;
        select! {
            biased;
            // The driver runs first, because it may have seen that the peer has closed the connection.
            _ = driver.as_mut() => {
                *ended = true;
                false
            }
            ready = sender.ready() => ready.is_ok(),
        }
    }

    /// Completes when the peer has closed the connection.
    pub async fn closed(&mut self) {
        if !self.ended {
            let _ = self.driver.as_mut().await;
            self.ended = true;
        }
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
