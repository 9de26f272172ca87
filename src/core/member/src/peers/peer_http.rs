//! Single HTTP requests to another member's peer port.
//!
//! Raft's messages have streams of their own (`quorate_raft::transport`). Everything else that members ask each other
//! is a plain HTTP request on the same port: the list of members, a member's version, the hash of its rows, a promotion
//! that only the leader can make. [`call`] opens a connection for one request and closes it after the response. A
//! caller with many requests keeps a [`PeerConnection`] open.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::HOST;
use http::{HeaderMap, Method, Request, StatusCode, Uri};
use http_body_util::BodyExt as _;
use quorate_raft::transport::{CallError, Connection, PeerUrl, RequestBody};
use quorate_runtime::{Rt, clock};

/// The longest response that is read. The list of a thousand members takes a tenth of it.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A request that got no response.
#[derive(Debug, thiserror::Error)]
#[error("{method} {url}{path}: {cause}")]
pub struct PeerHttpError {
    /// The request's method.
    pub method: Method,
    /// The peer URL to which it was sent.
    pub url: String,
    /// The request's path, with its query.
    pub path: String,
    /// Why there is no response.
    pub cause: PeerHttpCause,
}

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum PeerHttpCause {
    /// No connection could be made, or it broke, or the response took too long.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The path has characters that are not allowed in a URL.
    #[error("the path cannot be used: {0}")]
    Path(#[from] http::uri::InvalidUri),
    /// The response is longer than any member's response should be.
    #[error("the response is longer than {RESPONSE_BYTES_MAX} bytes")]
    ResponseTooLong,
}

/// Sends one request to the peer URL `url`, and reads the whole response, whatever its status. `path` may have a query.
/// Connecting, sending and reading together take at most `limit`.
pub async fn call(
    rt: &Rt,
    url: &str,
    method: Method,
    path: &str,
    headers: HeaderMap,
    body: Bytes,
    limit: Duration,
) -> Result<(StatusCode, HeaderMap, Bytes), PeerHttpError> {
    let asking = async {
        // An invalid path is found before a connection is made.
        let path: Uri = path.parse()?;
        PeerConnection::dial(rt, url, limit).await?.ask(&method, &path, headers, body).await
    };
    let result = clock::timeout(&**rt, limit, asking).await;
    result.unwrap_or(Err(PeerHttpCause::Call(CallError::Timeout(limit)))).map_err(|cause| PeerHttpError {
        method,
        url: url.to_owned(),
        path: path.to_owned(),
        cause,
    })
}

/// The body of a response that is read piece by piece.
pub struct PeerBody(http_body_util::combinators::UnsyncBoxBody<Bytes, CallError>);

/// An open connection to a peer port, for one request after another.
pub struct PeerConnection {
    connection: Connection,
}

impl PeerConnection {
    /// Connects to the peer URL `url`, within `limit`.
    pub async fn dial(rt: &Rt, url: &str, limit: Duration) -> Result<Self, PeerHttpCause> {
        let url = Arc::new(PeerUrl::parse(url).map_err(CallError::Unusable)?);
        Ok(Self { connection: Connection::dial(rt, url, limit).await? })
    }

    /// The peer URL of this connection.
    pub fn url(&self) -> &str {
        self.connection.url().as_str()
    }

    /// Waits until the last request has ended. Returns true if another one can be sent.
    pub async fn ready(&mut self) -> bool {
        self.connection.ready().await
    }

    /// Posts `body`, and waits for the head of the response.
    pub async fn post(&mut self, path: &'static str, body: Bytes) -> Result<(StatusCode, PeerBody), PeerHttpCause> {
        let mut request = Request::new(RequestBody::Whole(body));
        (*request.method_mut(), *request.uri_mut()) = (Method::POST, Uri::from_static(path));
        request.headers_mut().insert(HOST, self.connection.url().host_header());
        let (head, body) = self.connection.call_patiently(request).await?.into_parts();
        Ok((head.status, PeerBody(body.map_err(CallError::Http).boxed_unsync())))
    }

    /// The next bytes of a response on this connection. `None` at its end.
    pub async fn next_data(&mut self, body: &mut PeerBody) -> Result<Option<Bytes>, CallError> {
        let frame = self.connection.drive(body.0.frame()).await.transpose()?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }

    /// Sends a request and reads the whole response. Sets the `Host` header itself.
    pub async fn ask(
        &mut self,
        method: &Method,
        path: &Uri,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<(StatusCode, HeaderMap, Bytes), PeerHttpCause> {
        let mut request = Request::new(if body.is_empty() { RequestBody::Empty } else { RequestBody::Whole(body) });
        *request.method_mut() = method.clone();
        *request.uri_mut() = path.clone();
        *request.headers_mut() = headers;
        request.headers_mut().insert(HOST, self.connection.url().host_header());
        let (head, mut body) = self.connection.call_patiently(request).await?.into_parts();
        let reading = async {
            let mut response = BytesMut::new();
            while let Some(frame) = body.frame().await {
                let Ok(data) = frame.map_err(CallError::Http)?.into_data() else { continue };
                if response.len() + data.len() > RESPONSE_BYTES_MAX {
                    return Err(PeerHttpCause::ResponseTooLong);
                }
                response.extend_from_slice(&data);
            }
            Ok(response.freeze())
        };
        let response = self.connection.drive(reading).await?;
        Ok((head.status, head.headers, response))
    }
}
