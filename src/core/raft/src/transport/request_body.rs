//! Bodies of the requests that this member sends to peers.
//!
//! Each request on a dialed connection (`connection`) has such a body. `pipeline` sends bodies that are complete in
//! memory, and `snapshot_send` sends a snapshot that is read from disk meanwhile.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::snapshots::upload::Upload;

/// The error type that hyper expects of a body.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a request to a peer.
#[derive(Debug)]
pub enum RequestBody {
    /// No body.
    Empty,
    /// Bytes that are sent at once. Afterwards the body is [`RequestBody::Empty`].
    Whole(Bytes),
    /// A snapshot, which is read from disk while it is sent.
    Upload(Box<Upload>),
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        match this {
            RequestBody::Empty => Poll::Ready(None),
            RequestBody::Whole(bytes) => {
                let bytes = std::mem::take(bytes);
                *this = RequestBody::Empty;
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            RequestBody::Upload(upload) => upload
                .poll_bytes(context)
                .map(|bytes| bytes.map(|bytes| bytes.map(Frame::data).map_err(BoxError::from))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, RequestBody::Empty)
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            RequestBody::Empty => SizeHint::with_exact(0),
            RequestBody::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            RequestBody::Upload(_) => SizeHint::default(),
        }
    }
}
