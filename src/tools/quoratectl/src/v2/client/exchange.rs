//! Sends one request to one server over HTTP/1.1, and reads the response.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, LOCATION};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use quorate_http::http1;
use quorate_runtime::Rt;
use quorate_runtime::net::TlsClient;
use quorate_tls::TlsDialer;

use super::error::FailedAttempt;
use super::request::Request;
use super::url::ServerUrl;

/// The name and the password of a user.
#[derive(Clone, PartialEq, Eq)]
pub struct BasicAuth {
    /// The name.
    pub name: String,
    /// The password.
    pub password: String,
}

/// A connection to a server. It takes one request after the other.
pub type Connection = http1::Connection;

/// Connects to a server.
pub async fn connect(
    rt: &Rt,
    tls: Option<(&TlsDialer, String)>,
    endpoint: &ServerUrl,
) -> Result<Connection, FailedAttempt> {
    let address = endpoint.address().map_err(FailedAttempt::other)?;
    let tls = tls.map(|(tls, host)| (tls as &dyn TlsClient, host));
    let (stream, _) = address.open(rt, tls).await?;
    Ok(Connection::open(stream).await?)
}

/// The head of a response, and the connection on which its body comes.
pub struct PendingResponse {
    head: http::response::Parts,
    body: Incoming,
    connection: Connection,
}

/// A server's HTTP response, with its whole body.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct V2HttpResponse {
    /// The HTTP status.
    pub status: u16,
    /// The header `X-Etcd-Index`, or 0.
    pub index: u64,
    /// The header `Location`, or an empty text.
    pub location: String,
    /// The body.
    pub body: Bytes,
}

impl PendingResponse {
    /// Sends a request, and waits for the head of the response. `target` is path and query.
    pub async fn to(
        mut connection: Connection,
        endpoint: &ServerUrl,
        request: &Request,
        target: &str,
        login: Option<&BasicAuth>,
    ) -> Result<Self, FailedAttempt> {
        let (content, content_type) = request.content();
        let mut message =
            http::Request::builder().method(request.method).uri(target).header(HOST, endpoint.authority());
        if let Some(content_type) = content_type {
            message = message.header(CONTENT_TYPE, content_type);
        }
        if let Some(BasicAuth { name, password }) = login {
            message = message.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))));
        }
        let message = message.body(Full::new(content)).map_err(|error| FailedAttempt::other(error.to_string()))?;
        let (head, body) = connection.send(message).await?.into_parts();
        Ok(Self { head, body, connection })
    }

    /// Reads the body. Returns the connection too, for the next request.
    pub async fn finish(mut self) -> Result<(V2HttpResponse, Connection), FailedAttempt> {
        let text = |name: &str| self.head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (index, location) = (text("x-etcd-index").parse().unwrap_or_default(), text(LOCATION.as_str()).to_owned());
        let body = self.connection.drive(self.body.collect()).await?.to_bytes();
        Ok((V2HttpResponse { status: self.head.status.as_u16(), index, location, body }, self.connection))
    }
}
