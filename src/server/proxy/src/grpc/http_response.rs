//! Builds the HTTP responses of gRPC calls.

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::Response;
use http_body::Frame;
use http_body_util::StreamBody;
use quorate_http_server::grpc::respond::{self, trailers_of, went_well};
use tonic::Status;
use tonic::body::Body;

/// The response of a unary call. The message has its gRPC prefix.
pub fn unary(handled: Result<Bytes, Status>) -> Response<Body> {
    match handled {
        Ok(message) => {
            let frames = [Frame::data(message), Frame::trailers(went_well())].map(Ok::<_, Status>);
            respond::response(Body::new(StreamBody::new(stream::iter(frames))))
        }
        Err(status) => respond::refuse(status),
    }
}

/// The response of a streaming call. Its messages have their gRPC prefixes. An error ends the call.
pub fn streaming(messages: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Response<Body> {
    let frames = stream::unfold(Some(Box::pin(messages)), async |messages| {
        let mut messages = messages?;
        Some(match messages.next().await {
            Some(Ok(data)) => (Ok::<_, Status>(Frame::data(data)), Some(messages)),
            Some(Err(status)) => (Ok(Frame::trailers(trailers_of(&status))), None),
            None => (Ok(Frame::trailers(went_well())), None),
        })
    });
    respond::response(Body::new(StreamBody::new(frames)))
}
