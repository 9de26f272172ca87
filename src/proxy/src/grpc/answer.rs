//! Builds the HTTP responses of gRPC calls. `service` calls it with the results of the handlers.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use quorate_api::ApiBody;
use quorate_api::grpc::respond;
use tonic::Status;
use tonic::body::Body;

/// Converts a response of `quorate_api` to the body type that this crate uses.
pub fn boxed(response: Response<ApiBody>) -> Response<Body> {
    response.map(|body| Body::new(body.map_err(|never: Infallible| -> Status { match never {} })))
}

/// The response of a unary call. The message has its gRPC prefix.
pub fn unary(answered: Result<Bytes, Status>) -> Response<Body> {
    boxed(match answered {
        Ok(message) => respond::answer(ApiBody::Message(message)),
        Err(status) => respond::refuse(status),
    })
}

/// The response of a streaming call. Its messages have their gRPC prefixes. An error ends the call.
pub fn streaming(messages: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Response<Body> {
    let frames = stream::unfold(Some(Box::pin(messages)), async |messages| {
        let mut messages = messages?;
        Some(match messages.next().await {
            Some(Ok(data)) => (Ok::<_, Status>(Frame::data(data)), Some(messages)),
            Some(Err(status)) => (Ok(Frame::trailers(trailers(&status))), None),
            None => (Ok(Frame::trailers(trailers(&Status::ok("")))), None),
        })
    });
    respond::answer(ApiBody::Empty).map(|_| Body::new(StreamBody::new(frames)))
}

fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    if status.add_header(&mut trailers).is_err() {
        // The code alone is always valid.
        trailers.insert(Status::GRPC_STATUS, HeaderValue::from(status.code() as i32));
    }
    trailers
}
