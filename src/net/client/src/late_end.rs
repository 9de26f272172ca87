//! Delays the end of a request's stream until some time after its message was sent, for tests of servers. `Connection`
//! wraps the request bodies in it; see [`Connection::with_late_ends`](crate::Connection::with_late_ends).

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use quorate_runtime::{BoxFuture, Rt};
use tonic::Status;
use tonic::body::Body;

/// The pause between a request's message and its end. With a pause of zero, the body only yields once, so that the
/// reactor sends the message first.
#[derive(Clone)]
pub struct LateEnds {
    pub rt: Rt,
    pub pause: Duration,
}

impl LateEnds {
    fn wait(&self) -> BoxFuture<'static, ()> {
        if self.pause.is_zero() { self.rt.yield_now() } else { self.rt.sleep(self.pause) }
    }
}

/// A request body that waits once before its end.
pub struct LateEnd {
    body: Body,
    ends: LateEnds,
    wait: Option<BoxFuture<'static, ()>>,
}

impl LateEnd {
    /// Wraps `body`.
    pub fn of(ends: LateEnds, body: Body) -> Body {
        Body::new(Self { body, ends, wait: None })
    }
}

impl http_body::Body for LateEnd {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.wait.is_none() {
            let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
            if frame.is_some() {
                return Poll::Ready(frame);
            }
        }
        ready!(this.wait.get_or_insert_with(|| this.ends.wait()).as_mut().poll(context));
        Poll::Ready(None)
    }
}
