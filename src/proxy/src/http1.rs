//! Opens client connections over HTTP/1.
//!
//! The proxy for plain HTTP (`v2::transport`) sends its requests over them, and the gRPC proxy uses one to read a
//! member's metrics (`grpc::pages`).

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1;
use quorate_http::HyperStream;
use quorate_runtime::Rt;
use quorate_runtime::net::BoxStream;

/// Sends requests over one connection, one after the other.
pub type Sender = http1::SendRequest<Full<Bytes>>;

/// Begins to speak HTTP/1 over a stream. A task on the calling reactor drives the connection until its sender and the
/// last response are dropped.
pub async fn connect(rt: &Rt, stream: BoxStream) -> Result<Sender, hyper::Error> {
    let (sender, connection) = http1::handshake(HyperStream::new(stream)).await?;
    rt.spawn(Box::pin(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "a connection over HTTP/1 failed");
        }
    }));
    Ok(sender)
}
