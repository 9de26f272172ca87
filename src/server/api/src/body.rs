//! The body of an HTTP response, for gRPC and for plain HTTP.
//!
//! The body of a gRPC call ends with a trailer that has the call's status. A response that is dropped in the middle of
//! a message resets its stream instead ([`reset_if_dropped`]).

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use quorate_http_server::grpc::compression::CompressedBody;
use quorate_http_server::grpc::frame::PREFIX_BYTES;
use quorate_http_server::grpc::respond::{trailers_of, went_well};
use tonic::{Code, Status};

use crate::calls::call_span::CallSpan;
use crate::calls::messages::{Chunk, Messages};
use crate::limits::large_response::LargeResponse;
use crate::limits::outlet::DROPPED;
use crate::limits::stream_pieces::BodyInPieces;
use crate::metrics::MeteredCall;

/// The lines of a plain HTTP response.
pub type Lines = Pin<Box<dyn Stream<Item = Bytes> + Send>>;

/// The body of a response.
#[derive(Default)]
pub enum ApiBody {
    /// Empty, or at its end.
    #[default]
    Empty,
    /// The whole body of a plain HTTP response.
    Plain(Bytes),
    /// The one message of a unary call, with its prefix. The trailer for success follows.
    Message(Bytes),
    /// A large body of a plain HTTP response. If it is dropped, it ends before its announced length.
    LargePlain(LargeResponse),
    /// A large message of a unary call, with its prefix. A trailer with the status follows.
    LargeMessage(LargeResponse),
    /// A large body of a plain HTTP response whose length is not known. It breaks off at an error.
    LongPlain(Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>),
    /// The message was sent, and the trailer for success remains.
    WentWell,
    /// The messages of a streaming call as they become ready. A trailer with the status follows.
    Stream(StreamingResponses),
    /// A plain HTTP response that is sent line by line.
    Lines(Lines),
    /// The messages of another body, compressed.
    Packed(Box<CompressedBody<ApiBody>>),
    /// The frames of another body, the large ones in pieces.
    InPieces(Box<BodyInPieces>),
}

/// The responses of a streaming call, and the call's metrics.
pub struct StreamingResponses {
    messages: Messages,
    call: MeteredCall,
    /// Set if the call is traced.
    pub(crate) span: Option<CallSpan>,
}

impl ApiBody {
    /// A body with the responses of a streaming call. `call` counts them.
    pub fn stream(messages: Messages, call: MeteredCall) -> Self {
        Self::Stream(StreamingResponses { messages, call, span: None })
    }
}

impl From<Bytes> for ApiBody {
    fn from(text: Bytes) -> Self {
        Self::Plain(text)
    }
}

impl StreamingResponses {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, HeaderMap>> {
        Poll::Ready(match ready!(self.messages.as_mut().poll_next(context)) {
            Some(Ok(Chunk { data, messages })) => {
                let prefixes = usize::try_from(messages).unwrap_or(usize::MAX).saturating_mul(PREFIX_BYTES);
                self.call.sent_many(messages, data.len().saturating_sub(prefixes));
                Ok(data)
            }
            Some(Err(status)) => {
                self.call.finish(status.code());
                self.span.iter().for_each(|span| span.end(Some(&status)));
                Err(trailers_of(&status))
            }
            None => {
                self.call.finish(Code::Ok);
                self.span.iter().for_each(|span| span.end(None));
                Err(went_well())
            }
        })
    }
}

/// grpc-go ignores a status that follows half a message. All gRPC libraries take this reset for `ResourceExhausted`.
fn reset_if_dropped(frame: Frame<Bytes>) -> Result<Frame<Bytes>, h2::Error> {
    match frame.trailers_ref().and_then(Status::from_header_map) {
        Some(status) if status.message() == DROPPED => Err(h2::Reason::ENHANCE_YOUR_CALM.into()),
        _ => Ok(frame),
    }
}

impl Body for ApiBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let this = &mut *self;
        let data = |piece| Some(Ok(Frame::data(piece)));
        let trailers = |fields| Some(Ok(Frame::trailers(fields)));
        // An arm that returns leaves the variant as it is.
        let (frame, next) = match this {
            ApiBody::Empty => return Poll::Ready(None),
            ApiBody::Plain(text) => (data(std::mem::take(text)), ApiBody::Empty),
            ApiBody::Message(message) => (data(std::mem::take(message)), ApiBody::WentWell),
            ApiBody::LargePlain(response) => match ready!(response.poll_next(context)) {
                Some(Ok(piece)) => return Poll::Ready(data(piece)),
                _ => (None, ApiBody::Empty),
            },
            ApiBody::LargeMessage(response) => match ready!(response.poll_next(context)) {
                Some(Ok(piece)) if response.left_bytes() == 0 => (data(piece), ApiBody::WentWell),
                Some(Ok(piece)) => return Poll::Ready(data(piece)),
                Some(Err(failure)) => (Some(reset_if_dropped(Frame::trailers(trailers_of(&failure)))), ApiBody::Empty),
                None => (trailers(went_well()), ApiBody::Empty),
            },
            ApiBody::LongPlain(text) => match ready!(text.as_mut().poll_next(context)) {
                Some(Ok(piece)) => return Poll::Ready(data(piece)),
                _ => (None, ApiBody::Empty),
            },
            ApiBody::WentWell => (trailers(went_well()), ApiBody::Empty),
            ApiBody::Stream(stream) => match ready!(stream.poll_next(context)) {
                Ok(message) => return Poll::Ready(data(message)),
                Err(fields) => (trailers(fields), ApiBody::Empty),
            },
            ApiBody::Lines(lines) => match ready!(lines.as_mut().poll_next(context)) {
                Some(line) => return Poll::Ready(data(line)),
                None => (None, ApiBody::Empty),
            },
            ApiBody::Packed(packed) => match ready!(packed.poll_next(context)) {
                Some(Ok(frame)) => return Poll::Ready(Some(Ok(frame))),
                end => (end, ApiBody::Empty),
            },
            ApiBody::InPieces(body) => match ready!(body.poll_next(context)).map(reset_if_dropped) {
                Some(Ok(frame)) => return Poll::Ready(Some(Ok(frame))),
                end => (end, ApiBody::Empty),
            },
        };
        *this = next;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            ApiBody::Empty => true,
            ApiBody::Plain(text) => text.is_empty(),
            ApiBody::LargePlain(response) => response.left_bytes() == 0,
            ApiBody::Message(_)
            | ApiBody::LargeMessage(_)
            | ApiBody::LongPlain(_)
            | ApiBody::WentWell
            | ApiBody::Stream(_)
            | ApiBody::Lines(_)
            | ApiBody::Packed(_)
            | ApiBody::InPieces(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            // hyper turns an exact size into a `content-length` header.
            ApiBody::Plain(text) => SizeHint::with_exact(text.len() as u64),
            ApiBody::LargePlain(response) => SizeHint::with_exact(response.left_bytes() as u64),
            ApiBody::Empty => SizeHint::with_exact(0),
            ApiBody::Message(_)
            | ApiBody::LargeMessage(_)
            | ApiBody::LongPlain(_)
            | ApiBody::WentWell
            | ApiBody::Stream(_)
            | ApiBody::Lines(_)
            | ApiBody::Packed(_)
            | ApiBody::InPieces(_) => SizeHint::default(),
        }
    }
}
