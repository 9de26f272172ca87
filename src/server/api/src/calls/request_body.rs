//! Reads the body of a gRPC request to its end, even if its handler does not need the rest.
//!
//! Some clients, such as all that are made with tonic, end a request in a frame of its own. The response may leave
//! before that frame has come. If the handler has dropped the body by then, the HTTP library resets the stream, and
//! counts the late frame as an error, because it remembers only a few of the streams that it has reset. After a
//! thousand errors it ends the connection with all its calls.
//!
//! So when a handler drops a body before its end, a task goes on reading. The client has its response, and the stream
//! ends normally. A client that sends too much, or never ends its request, is still reset.
//!
//! `service` wraps the body of each request in it.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Version};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use quorate_runtime::select;

use crate::state::Api;

/// How long the task waits for the end of a request. Clients send it at once, so only a client or a network that hangs
/// reaches this limit.
const END_WAIT_MAX: Duration = Duration::from_secs(10);

/// How much a client may still send after the handler has dropped the body. Beyond this, a reset is cheaper than
/// reading on.
const REST_BYTES_MAX: usize = 1 << 20;

/// A body of any type, whose errors are texts.
type ErasedBody = Pin<Box<dyn Body<Data = Bytes, Error = String> + Send>>;

/// The body of a request, as all handlers get it. It hides the body's own type, so that the handlers are compiled once.
pub struct RequestBody {
    /// `None` only while this is dropped.
    body: Option<ErasedBody>,
    /// `None` if the body can be dropped before its end.
    api: Option<Arc<Api>>,
}

impl RequestBody {
    /// Wraps a body that can be dropped before its end.
    pub fn new(body: impl Body<Data = Bytes, Error: Display> + Send + 'static) -> Self {
        Self { body: Some(Box::pin(body.map_err(|error| error.to_string()))), api: None }
    }

    /// Wraps the body of a client's `request`. If an HTTP/2 body is dropped early, a task reads it to its end.
    pub fn of<B>(api: &Arc<Api>, request: Request<B>) -> Request<Self>
    where
        B: Body<Data = Bytes, Error: Display> + Send + 'static,
    {
        let mut request = request.map(Self::new);
        request.body_mut().api = (request.version() == Version::HTTP_2).then(|| Arc::clone(api));
        request
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = String;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, String>>> {
        match &mut self.body {
            Some(body) => body.as_mut().poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(|body| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(|body| body.size_hint()).unwrap_or_default()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let (Some(body), Some(api)) = (self.body.take(), self.api.take()) else { return };
        // A server that drains does not wait for clients.
        if !body.is_end_stream() && !api.is_draining() {
            let rt = Arc::clone(&api.rt);
            rt.spawn(Box::pin(read_to_end(api, body)));
        }
    }
}

/// Reads the rest of `body`, within the limits.
async fn read_to_end(api: Arc<Api>, mut body: ErasedBody) {
    let reading = async {
        let mut read_bytes = 0;
        // An error means that the client has cancelled the call or is gone.
        while let Some(Ok(frame)) = body.frame().await {
            read_bytes += frame.data_ref().map_or(0, Bytes::len);
            if read_bytes > REST_BYTES_MAX {
                break;
            }
        }
    };
    select! {
        biased;
        () = reading => {}
        () = api.draining() => {}
        () = api.rt.sleep(END_WAIT_MAX) => {}
    }
}
