//! The two ways in which a service has the HTTP server (`server`) send a client elsewhere.

use std::sync::Arc;

use quorate_runtime::sync::Notify;

/// Asks the client of one connection to make further requests on a new one, which a load balancer may give to another
/// server. HTTP/2 sends GOAWAY, and HTTP/1.1 ends keep-alive. Requests in flight go on.
#[derive(Clone, Debug, Default)]
pub struct GoAway(Arc<Notify>);

impl GoAway {
    /// Has the server send it. Further calls change nothing.
    pub fn send(&self) {
        self.0.notify_one();
    }

    pub(crate) async fn wanted(&self) {
        self.0.notified().await;
    }
}

/// As an extension of a response over HTTP/2, replaces the response by a reset with `REFUSED_STREAM`. That tells the client
/// that the request had no effect, and gRPC's libraries then repeat it once by themselves.
#[derive(Clone, Copy, Debug)]
pub struct Unprocessed;
