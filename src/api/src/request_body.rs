//! Reads the body of a gRPC request to its end, even if its handler does not need the rest.
//!
//! Some clients, such as all that are made with tonic, end a request in a frame of its own. The response may leave
//! before that frame has come. If the handler has dropped the body by then, the HTTP library resets the stream, and
//! takes the late frame for an error. It remembers only a few streams that it has reset, and after a thousand errors it
//! ends the connection with all its calls.
//!
//! So when a handler drops a body before its end, a task goes on reading. The client has its response, and the stream
//! ends normally. A client that sends too much, or never ends its request, is still reset.
//!
//! `service` wraps the body of each request in it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Version};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use quorate_runtime::{bug, select};

use crate::state::Api;

/// How long the task waits for the end of a request. Clients send it at once, so only a client or a network that hangs
/// reaches this limit.
const END_WAIT_MAX: Duration = Duration::from_secs(10);

/// How much a client may still send. For more than this, a reset is cheaper.
const REST_BYTES_MAX: usize = 1 << 20;

/// A request body that is read to its end when it is dropped.
pub(crate) struct RequestBody<B>
where
    B: Body<Data = Bytes> + Send + 'static,
{
    /// `None` only while this is dropped.
    body: Option<Pin<Box<B>>>,
    /// `None` over HTTP/1, where the body can be dropped before its end.
    api: Option<Arc<Api>>,
}

impl<B> RequestBody<B>
where
    B: Body<Data = Bytes> + Send + 'static,
{
    /// Wraps the body of `request`.
    pub(crate) fn of(api: &Arc<Api>, request: Request<B>) -> Request<Self> {
        let api = (request.version() == Version::HTTP_2).then(|| Arc::clone(api));
        request.map(|body| Self { body: Some(Box::pin(body)), api })
    }
}

impl<B> Body for RequestBody<B>
where
    B: Body<Data = Bytes> + Send + 'static,
{
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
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

impl<B> Drop for RequestBody<B>
where
    B: Body<Data = Bytes> + Send + 'static,
{
    fn drop(&mut self) {
        let (Some(body), Some(api)) = (self.body.take(), self.api.take()) else { return };
        // A server that drains does not wait for clients.
        if !body.is_end_stream() && !api.is_draining() && !bug!("answered-call-is-reset") {
            let rt = Arc::clone(&api.rt);
            rt.spawn(Box::pin(read_to_end(api, body)));
        }
    }
}

/// Reads the rest of `body`, within the limits.
async fn read_to_end<B>(api: Arc<Api>, mut body: Pin<Box<B>>)
where
    B: Body<Data = Bytes>,
{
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
