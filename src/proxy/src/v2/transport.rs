//! Sends requests over HTTP/1, and keeps the connections for later requests.
//!
//! The proxy (the parent module) forwards requests with it, and `cluster` uses it to list the members. A request is
//! sent again on another connection only if the server has certainly not seen it, or if its method is safe to repeat.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Incoming;
use quorate_http::{WriteLimit, http1};
use quorate_runtime::clock::timeout;
use quorate_runtime::dial::dial;
use quorate_runtime::net::{Address, BoxStream, TlsClient as _};
use quorate_runtime::{BoxFuture, Rt};
use quorate_tls::TlsDialer;
pub use quorate_types::TimeLimits;
use quorate_types::{Url, io_error_text};
use tonic::Status;
use tonic::body::Body;

/// Sends requests over one connection, one after the other.
type Sender = hyper::client::conn::http1::SendRequest<Full<Bytes>>;

/// The most unused connections to one server, as in etcd's proxy.
const IDLE_MAX: usize = 128;

/// An HTTP/1 client with a pool of idle connections for each server.
pub struct Transport {
    rt: Rt,
    tls: Option<TlsDialer>,
    limits: TimeLimits,
    /// Unused connections, by the URLs of their servers.
    idle: Mutex<BTreeMap<String, Vec<Sender>>>,
}

impl Transport {
    /// Creates a transport without connections. It uses `tls` for servers whose URL asks for TLS.
    pub fn new(rt: &Rt, tls: Option<TlsDialer>, limits: TimeLimits) -> Arc<Self> {
        Arc::new(Self { rt: rt.clone(), tls, limits, idle: Mutex::default() })
    }

    /// Sends a request to the server at `url`. Returns when the head of its response has come.
    ///
    /// # Errors
    /// The text says why there is no response.
    pub async fn send(self: &Arc<Self>, url: &Url, request: Request<Full<Bytes>>) -> Result<Response<Body>, String> {
        while let Some(sender) = self.take_idle(url) {
            match self.send_over(sender, url, request.clone()).await {
                // The server may have closed the connection at the same moment.
                Err(failure) if failure.was_not_sent || is_repeatable(request.method()) => {}
                sent => return sent.map_err(|failure| failure.text),
            }
        }
        let connecting = timeout(&*self.rt, self.limits.dial, self.connect(url)).await;
        let stream = connecting.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = stream.map_err(|error| format!("dial tcp {}: {}", url.authority(), io_error_text(&error)))?;
        let sender = http1::connect(&self.rt, stream).await.map_err(|error| error.to_string())?;
        self.send_over(sender, url, request).await.map_err(|failure| failure.text)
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

    async fn send_over(
        self: &Arc<Self>,
        mut sender: Sender,
        url: &Url,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Body>, SendFailure> {
        let sending = sender.send_request(request);
        let sent = match self.limits.read {
            None => sending.await,
            Some(limit) => match timeout(&*self.rt, limit, sending).await {
                Ok(sent) => sent,
                Err(_) => return Err(SendFailure { text: "no answer in time".into(), was_not_sent: false }),
            },
        };
        let response =
            sent.map_err(|error| SendFailure { text: error.to_string(), was_not_sent: error.is_canceled() })?;
        let (transport, name) = (Arc::clone(self), url.to_string());
        self.rt.spawn(Box::pin(async move {
            // The connection is free again when the client has read the whole response.
            if sender.ready().await.is_ok() {
                let mut idle = transport.idle();
                let idle = idle.entry(name).or_default();
                if idle.len() < IDLE_MAX {
                    idle.push(sender);
                }
            }
        }));
        Ok(match self.limits.read {
            None => response.map(Body::new),
            Some(limit) => response.map(|body| limited(self.rt.clone(), body, limit)),
        })
    }

    fn take_idle(&self, url: &Url) -> Option<Sender> {
        let mut idle = self.idle();
        let senders = idle.get_mut(url.as_str())?;
        std::iter::from_fn(|| senders.pop()).find(Sender::is_ready)
    }

    fn idle(&self) -> MutexGuard<'_, BTreeMap<String, Vec<Sender>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct SendFailure {
    text: String,
    /// True if the server has certainly not seen the request.
    was_not_sent: bool,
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
