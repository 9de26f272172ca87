//! The connections of simulated clients. Each call carries the newest token of its client, even if the client logged in
//! after the connection was made.

use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use http_body_util::BodyExt as _;
use quorate_client::ResponseBody;
use quorate_runtime::BoxFuture;
use quorate_sim_world::lock;
use tonic::Status;
use tower_service::Service;

use crate::workloads::calling::fields;

/// The token that a client sends with its calls. Clones share it, so open connections use the newest one.
#[derive(Clone, Debug, Default)]
pub struct SharedToken(Arc<Mutex<Option<Arc<str>>>>);

impl SharedToken {
    /// The token, or `None` if calls have none.
    pub fn get(&self) -> Option<Arc<str>> {
        lock(&self.0).clone()
    }

    /// Replaces the token for all later calls.
    pub fn set(&self, token: Option<Arc<str>>) {
        *lock(&self.0) = token;
    }
}

/// A connection whose calls have the client's token.
#[derive(Clone, Debug)]
pub struct Connection {
    connection: quorate_client::Connection,
    pub(super) token: SharedToken,
}

impl Connection {
    /// Sends `token` with each call on `connection`.
    pub fn new(connection: quorate_client::Connection, token: SharedToken) -> Self {
        Self { connection, token }
    }

    /// Returns the inner connection with the current token, for opening streams.
    pub(crate) fn signed(&self) -> quorate_client::Connection {
        let connection = self.connection.clone();
        match self.token.get() {
            Some(token) => connection.with_token(&token).expect("members make tokens that fit into a header"),
            None => connection,
        }
    }

    /// The scheme and authority that a generated client needs for `with_origin`.
    pub fn origin(&self) -> http::Uri {
        self.connection.origin()
    }

    /// True if the connection has ended or does not accept calls any more.
    pub fn is_closed(&self) -> bool {
        self.connection.is_closed()
    }
}

impl Service<http::Request<tonic::body::Body>> for Connection {
    type Response = http::Response<ResponseBody>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.connection.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        let kind = fields::request_of(request.uri().path());
        let noted = request.map(|body| {
            tonic::body::Body::new(body.map_frame(move |frame| {
                // A message has a flag for compression and its length in front.
                if let Some(message) = frame.data_ref().filter(|data| data.first() == Some(&0) && data.len() > 5) {
                    fields::note(kind.clone(), message.slice(5..));
                }
                frame
            }))
        });
        self.signed().call(noted)
    }
}
