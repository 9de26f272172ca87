//! Lets the reference servers answer gets of the v2 API: always with the same key, and without etcd's headers.
//!
//! That shows what HTTP/1.1 and the kernel cost. No server with the same serving code can answer more gets.

use std::future::{Ready, ready};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::Either;
use http::{Method, Request, Response};
use http_body_util::Full;
use tonic::body::Body;
use tower_service::Service;

/// Answers gets itself, and passes all other requests on to a gRPC service.
#[derive(Clone)]
pub struct WithV2Gets<S> {
    grpc: S,
    answer: Bytes,
}

impl<S> WithV2Gets<S> {
    /// The key in the answer has a value of `value_bytes`.
    pub fn new(grpc: S, value_bytes: usize) -> Self {
        let value = "v".repeat(value_bytes);
        let node =
            serde_json::json!({ "key": "/bench/000000000000", "value": value, "modifiedIndex": 4, "createdIndex": 4 });
        Self { grpc, answer: serde_json::json!({ "action": "get", "node": node }).to_string().into() }
    }
}

impl<S: Service<Request<B>, Response = Response<Body>>, B> Service<Request<B>> for WithV2Gets<S> {
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<Ready<Result<Self::Response, S::Error>>, S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.grpc.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        match *request.method() {
            Method::GET => Either::Left(ready(Ok(Response::new(Body::new(Full::new(self.answer.clone())))))),
            _ => Either::Right(self.grpc.call(request)),
        }
    }
}
