//! One HTTP/2 connection as a tower service, for tonic's generated clients. Every user of this crate makes its calls
//! through it.
//!
//! - *Connect:* hyper makes an HTTP/2 handshake over a byte stream of the runtime. A task on the calling reactor then
//!   drives the connection.
//! - *Call:* every clone may have any number of requests in flight.
//! - *Break:* when the stream ends or fails, the driving task ends. Calls in flight and later calls fail with the gRPC
//!   status `Unavailable`, and [`Connection::closed`] completes.
//! - *Close:* the connection closes when the last clone and the last response body are dropped.
//!
//! The connection has no timeouts. If the server vanishes silently, only [`Pings`] or a deadline that the caller sets
//! end a call.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use quorate_http::{Executor, HyperStream, Timer};
use quorate_runtime::net::{Address, BoxStream};
use quorate_runtime::sync::watch;
use quorate_runtime::{BoxFuture, Rt};
use tonic::Status;

use crate::endpoint::{Endpoint, ServerAddress};
use crate::late_end::{LateEnd, LateEnds};
use crate::login::TOKEN;

/// The bytes that a server may send in one call before the client reads them. The window is large, so that large ranges
/// and snapshots need not wait for window updates.
const STREAM_WINDOW_BYTES: u32 = 16 << 20;

/// The bytes that a server may send in all calls of a connection before the client reads them.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;

/// The largest list of headers or trailers. The trailers of a response contain its error message, which may quote a
/// key.
const HEADER_LIST_BYTES_MAX: u32 = 64 << 10;

/// Why no connection was made.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address refused the connection, or the network did not reach it.
    #[error("cannot connect to {address}: {source}")]
    Network {
        /// The address of the server.
        address: Address,
        /// The network's error.
        source: io::Error,
    },
    /// A server accepted the connection, but the HTTP/2 handshake failed.
    #[error("no HTTP/2 connection to {address}: {source}")]
    Handshake {
        /// The address of the server.
        address: Address,
        /// hyper's error.
        source: hyper::Error,
    },
}

/// Settings for keep-alive pings. The client pings the server while calls receive no data, and so notices if the server
/// has vanished silently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pings {
    /// How long a call may be silent before a ping. etcd ends connections that ping more often than every 5 s.
    pub after: Duration,
    /// How long the server may take to respond to a ping. Then the connection fails.
    pub patience: Duration,
    /// Whether to ping also while there are no calls.
    pub while_idle: bool,
}

/// One HTTP/2 connection. Clones share it.
#[derive(Clone)]
pub struct Connection {
    sender: http2::SendRequest<tonic::body::Body>,
    address: Address,
    /// See [`Connection::named`].
    name: Option<http::uri::Authority>,
    /// Never receives a value. Its sender is dropped when the task that drives the connection ends.
    driven: watch::Receiver<()>,
    /// The token that is sent with each request, if the client has logged in. See [`Connection::log_in`].
    pub(crate) token: Option<HeaderValue>,
    /// See [`Connection::with_late_ends`].
    late_ends: Option<LateEnds>,
}

impl Connection {
    /// Connects to `address`. A task on the calling reactor drives the connection.
    pub async fn connect(rt: &Rt, address: Address) -> Result<Connection, ConnectError> {
        let stream = rt
            .connect(address.clone())
            .await
            .map_err(|source| ConnectError::Network { address: address.clone(), source })?;
        Self::over(rt, stream, address).await
    }

    /// Connects to `address` through the runtime's TLS client, which must offer HTTP/2. The server's certificate must
    /// be valid for `server_name`. A task on the calling reactor drives the connection.
    pub async fn connect_secure(rt: &Rt, address: Address, server_name: String) -> Result<Connection, ConnectError> {
        let stream = rt
            .connect_secure(address.clone(), server_name)
            .await
            .map_err(|source| ConnectError::Network { address: address.clone(), source })?;
        Self::over(rt, stream, address).await
    }

    /// Makes an HTTP/2 connection over `stream`. `address` is only used to name the server.
    pub async fn over(rt: &Rt, stream: BoxStream, address: Address) -> Result<Connection, ConnectError> {
        Self::make(rt, stream, address, None).await
    }

    /// Makes an HTTP/2 connection over `stream` that notices if the server vanishes. `address` is only used to name the
    /// server.
    pub async fn with_pings(
        rt: &Rt,
        stream: BoxStream,
        address: Address,
        pings: Pings,
    ) -> Result<Connection, ConnectError> {
        Self::make(rt, stream, address, Some(pings)).await
    }

    async fn make(
        rt: &Rt,
        stream: BoxStream,
        address: Address,
        pings: Option<Pings>,
    ) -> Result<Connection, ConnectError> {
        let mut builder = http2::Builder::new(Executor::new(rt.clone()));
        if let Some(Pings { after, patience, while_idle }) = pings {
            builder.timer(Timer::new(rt.clone())).keep_alive_interval(after).keep_alive_timeout(patience);
            builder.keep_alive_while_idle(while_idle);
        }
        let (sender, connection) = builder
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(HEADER_LIST_BYTES_MAX)
            .handshake(HyperStream::new(stream))
            .await
            .map_err(|source| ConnectError::Handshake { address: address.clone(), source })?;
        let (driving, driven) = watch::channel(());
        let peer = address.clone();
        rt.spawn(Box::pin(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%peer, %error, "connection failed");
            }
            drop(driving);
        }));
        Ok(Connection { sender, address, name: None, driven, token: None, late_ends: None })
    }

    /// Makes each request on this connection end in a packet of its own, a moment after its message. The response may
    /// then come first.
    ///
    /// Some foreign clients behave so, and tests of servers imitate them with this. `rt` is the connection's runtime.
    pub fn with_late_ends(mut self, rt: &Rt) -> Self {
        self.late_ends = Some(LateEnds { rt: rt.clone(), pause: Duration::ZERO });
        self
    }

    /// Makes each request on this connection end `pause` after its message. See [`Connection::with_late_ends`].
    pub fn with_ends_after(mut self, rt: &Rt, pause: Duration) -> Self {
        self.late_ends = Some(LateEnds { rt: rt.clone(), pause });
        self
    }

    /// Makes calls name the server as `endpoint` does, and not by its address. Proxies route by that name.
    pub fn named(mut self, endpoint: &Endpoint) -> Self {
        self.name = match &endpoint.address {
            ServerAddress::Tcp(host, port) if !host.contains(':') => format!("{host}:{port}").try_into().ok(),
            ServerAddress::Tcp(..) => None,
            // As in etcd's client, if that is a valid name.
            ServerAddress::Unix(path) => path.file_name().and_then(|name| name.to_str()?.parse().ok()),
        };
        self
    }

    /// The address of the server.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// The scheme and authority that a generated client needs for `with_origin`.
    pub fn origin(&self) -> http::Uri {
        let authority = match &self.address {
            Address::Tcp(address) => http::uri::Authority::try_from(address.to_string()).ok(),
            Address::Unix(_) => None,
        };
        let authority =
            self.name.clone().or(authority).unwrap_or_else(|| http::uri::Authority::from_static("localhost"));
        let mut parts = http::uri::Parts::default();
        parts.scheme = Some(http::uri::Scheme::HTTP);
        parts.authority = Some(authority);
        parts.path_and_query = Some(http::uri::PathAndQuery::from_static("/"));
        http::Uri::from_parts(parts).unwrap_or_default()
    }

    /// True if the connection has ended or does not accept calls any more.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Completes when the connection has ended.
    pub async fn closed(&self) {
        let mut driven = self.driven.clone();
        // No value is ever sent, so this loop ends when the driving task does.
        while driven.changed().await.is_ok() {}
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("address", &self.address).field("closed", &self.is_closed()).finish()
    }
}

impl tower_service::Service<http::Request<tonic::body::Body>> for Connection {
    type Response = http::Response<ResponseBody>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    /// Always ready. If the connection is closed, the call fails instead: generated clients would turn an error here
    /// into the status `Unknown`.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<tonic::body::Body>) -> Self::Future {
        if let Some(token) = &self.token {
            request.headers_mut().insert(TOKEN, token.clone());
        }
        let request = match &self.late_ends {
            Some(ends) => request.map(|body| LateEnd::of(ends.clone(), body)),
            None => request,
        };
        let response = self.sender.send_request(request);
        Box::pin(async move {
            match response.await {
                Ok(response) => Ok(response.map(ResponseBody)),
                Err(error) => Err(unavailable(error)),
            }
        })
    }
}

/// The body of a response. It fails with `Unavailable` if the connection breaks before its end.
#[derive(Debug)]
pub struct ResponseBody(Incoming);

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.0).poll_frame(context).map_err(unavailable)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// The status for an error of the connection or of one of its streams. The server may or may not have executed the
/// request.
fn unavailable(error: hyper::Error) -> Status {
    let mut text = format!("connection failed: {error}");
    let mut source = std::error::Error::source(&error);
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    Status::unavailable(text)
}
