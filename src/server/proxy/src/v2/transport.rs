//! Sends requests to members within the proxy's time limits, over a pool of connections.
//!
//! A request is sent again on another connection only if the server has certainly not seen it, or if its method is safe
//! to repeat.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Incoming;
use quorate_http::WriteLimit;
use quorate_http::http1::Pool;
use quorate_runtime::clock::timeout;
use quorate_runtime::dial::dial;
use quorate_runtime::net::{Address, BoxStream, TlsClient as _};
use quorate_runtime::{BoxFuture, Rt};
use quorate_tls::TlsDialer;
use quorate_types::{TimeLimits, Url, io_error_text};
use tonic::Status;
use tonic::body::Body;

/// An HTTP/1 client with a pool of idle connections for each server.
pub struct Transport {
    rt: Rt,
    tls: Option<TlsDialer>,
    limits: TimeLimits,
    pool: Pool,
}

impl Transport {
    /// Creates a transport without connections. It uses `tls` for servers whose URL asks for TLS.
    pub fn new(rt: &Rt, tls: Option<TlsDialer>, limits: TimeLimits) -> Arc<Self> {
        Arc::new(Self { rt: rt.clone(), tls, limits, pool: Pool::new(rt, limits.read) })
    }

    /// Sends a request to the server at `url`. Returns when the head of its response has come.
    ///
    /// # Errors
    /// The text says why there is no response.
    pub async fn send(&self, url: &Url, request: Request<Full<Bytes>>) -> Result<Response<Body>, String> {
        let connecting = async {
            let stream = timeout(&*self.rt, self.limits.dial, self.connect(url)).await;
            let stream = stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            stream.map_err(|error| io::Error::other(format!("dial tcp {}: {}", url.authority(), io_error_text(&error))))
        };
        let is_repeatable = is_repeatable(request.method());
        let response = self.pool.send(url.as_str(), request, is_repeatable, connecting).await;
        let response = response.map_err(|error| error.to_string())?;
        Ok(match self.limits.read {
            None => response.map(Body::new),
            Some(limit) => response.map(|body| limited(self.rt.clone(), body, limit)),
        })
    }

    async fn connect(&self, url: &Url) -> io::Result<BoxStream> {
        let stream = if url.scheme().is_unix() {
            self.rt.connect(Address::Unix(url.socket_path().into())).await?
        } else {
            let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidInput, text);
            let (host, port) = url.host_port().map_err(invalid)?;
            let port = port.parse().map_err(|_| invalid(format!("invalid port {port}")))?;
            let (stream, _) = dial(&self.rt, host, port).await?;
            match &self.tls {
                Some(tls) if url.scheme().is_secure() => tls.secure(stream, host.to_owned()).await?,
                None if url.scheme().is_secure() => return Err(invalid("there are no settings for TLS".into())),
                _ => stream,
            }
        };
        Ok(match self.limits.write {
            Some(limit) => Box::new(WriteLimit::new(self.rt.clone(), stream, limit)),
            None => stream,
        })
    }
}

/// Whether a request may reach the server twice, by the rules of Go's HTTP client.
fn is_repeatable(method: &Method) -> bool {
    [Method::GET, Method::HEAD, Method::OPTIONS, Method::TRACE].contains(method)
}

/// A body that fails if the server sends nothing for `limit`.
fn limited(rt: Rt, body: Incoming, limit: Duration) -> Body {
    let frames = stream::unfold(Some(body), move |body| -> BoxFuture<'static, _> {
        let rt = rt.clone();
        Box::pin(async move {
            let mut body = body?;
            match timeout(&*rt, limit, body.frame()).await {
                Ok(frame) => Some((frame?.map_err(|error| Status::unavailable(error.to_string())), Some(body))),
                Err(_) => Some((Err(Status::unavailable("no more data in time")), None)),
            }
        })
    });
    Body::new(StreamBody::new(frames))
}
