//! Converts the messages of streaming calls: JSON objects in a request body to gRPC messages, and gRPC responses to
//! lines of JSON.
//!
//! The first response decides the HTTP status, so the HTTP headers are sent only once that response is ready
//! (grpc-gateway, `runtime/handler.go`).

use std::fmt::Display;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _, stream};
use http::{Response, StatusCode};
use http_body::{Body, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use quorate_http_server::grpc::frame;
use quorate_http_server::pages::response::{self, JSON};
use quorate_runtime::sync::OwnedSemaphorePermit;
use serde_json::json;
use tonic::{Code, Status};

use super::json::{self, MessageTypes};
use super::{came_over_grpc, http_status};
use crate::body::ApiBody;
use crate::limits::memory_budget::MemoryBudget;
use crate::limits::stream_pieces::BodyInPieces;

/// Holds the error if a request body is not valid JSON. The gRPC call then fails with an error of its own, but the
/// client gets the error that is held here.
pub type RequestFailure = Arc<OnceLock<Status>>;

/// The buffer for responses is replaced after a message of more than this size.
const KEPT_BUFFER_BYTES: usize = 64 << 10;

/// A body of gRPC messages.
type FramedBody = StreamBody<Pin<Box<dyn Stream<Item = Result<Frame<Bytes>, String>> + Send>>>;

/// Converts the JSON objects in `body` to gRPC messages. Invalid JSON ends the messages, and the [`RequestFailure`]
/// tells why.
pub fn frames<B>(body: B, types: MessageTypes, limit_bytes: usize) -> (FramedBody, RequestFailure)
where
    B: Body<Data = Bytes, Error: Display> + Send + 'static,
{
    let failure = RequestFailure::default();
    let reader = ObjectReader {
        body: Box::pin(body),
        buffer: BytesMut::new(),
        scan: ObjectScanner::default(),
        is_over: false,
        limit_bytes,
        types,
        failure: Arc::clone(&failure),
    };
    let frames = stream::try_unfold(reader, |mut reader| async move {
        match reader.next().await {
            Ok(frame) => Ok(frame.map(|frame| (Frame::data(frame), reader))),
            Err(status) => {
                let told = status.to_string();
                // This is the only place that sets the failure, and the stream ends after it.
                let _ = reader.failure.set(status);
                Err(told)
            }
        }
    });
    (StreamBody::new(Box::pin(frames)), failure)
}

struct ObjectReader<B> {
    body: Pin<Box<B>>,
    /// Data that was received and not converted yet.
    buffer: BytesMut,
    scan: ObjectScanner,
    is_over: bool,
    limit_bytes: usize,
    types: MessageTypes,
    failure: RequestFailure,
}

impl<B> ObjectReader<B>
where
    B: Body<Data = Bytes, Error: Display>,
{
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(end) = self.scan.end_of_value(&self.buffer) {
                let value = self.buffer.split_to(end);
                self.scan = ObjectScanner::default();
                return self.types.frame(&value).map(Some);
            }
            if self.is_over {
                if self.buffer.iter().all(u8::is_ascii_whitespace) {
                    return Ok(None);
                }
                // The parser refuses an incomplete object, and its error names the mistake.
                return self.types.frame(&std::mem::take(&mut self.buffer)).map(Some);
            }
            if self.buffer.len() > self.limit_bytes {
                return Err(Status::resource_exhausted(format!("an object is larger than {} bytes", self.limit_bytes)));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                Some(Err(error)) => return Err(Status::cancelled(format!("the request broke off: {error}"))),
                None => self.is_over = true,
            }
        }
    }
}

/// Finds the end of a JSON object that arrives in pieces.
#[derive(Debug, Default)]
struct ObjectScanner {
    seen: usize,
    depth: usize,
    in_text: bool,
    escaped: bool,
}

impl ObjectScanner {
    /// The length of the first object with the white space before it. `None` if it is incomplete.
    ///
    /// A value that is not an object ends at its first byte. The parser then refuses it.
    fn end_of_value(&mut self, bytes: &[u8]) -> Option<usize> {
        while let Some(&byte) = bytes.get(self.seen) {
            self.seen += 1;
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_text => self.escaped = true,
                b'"' if self.depth > 0 => self.in_text = !self.in_text,
                _ if self.in_text => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' if self.depth > 1 => self.depth -= 1,
                b'}' | b']' => return Some(self.seen),
                byte if self.depth == 0 && !byte.is_ascii_whitespace() => return Some(self.seen),
                _ => {}
            }
        }
        None
    }
}

/// The HTTP response of a streaming call, one line for each gRPC response. The call counts against the limit for calls
/// in flight (`permit`) until the last line.
pub async fn handle(
    budget: &MemoryBudget,
    response: Response<ApiBody>,
    types: MessageTypes,
    failure: RequestFailure,
    permit: OwnedSemaphorePermit,
) -> Response<ApiBody> {
    let refused = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok);
    let mut responses = ResponseReader {
        body: response.into_body(),
        buffer: BytesMut::new(),
        types,
        failure,
        refused,
        _permit: permit,
    };
    let first = responses.next().await;
    if first.is_none() {
        // The call has succeeded without a message. grpc-gateway sends an empty response in this case, too.
        return Response::new(ApiBody::Empty);
    }
    let (status, is_over) = match &first {
        Some(Err(status)) => (http_status(status.code()), true),
        Some(Ok(_)) | None => (StatusCode::OK, false),
    };
    let rest = stream::unfold((responses, is_over), |(mut responses, is_over)| async move {
        if is_over {
            return None;
        }
        let response = responses.next().await?;
        let is_over = response.is_err();
        Some((line(response), (responses, is_over)))
    });
    let lines = stream::iter(first.map(line)).chain(rest);
    let mut response = response::respond(status, JSON, Bytes::new());
    *response.body_mut() = BodyInPieces::of(budget, ApiBody::Lines(Box::pin(lines)));
    if status == StatusCode::OK { came_over_grpc(response) } else { response }
}

fn line(response: Result<Vec<u8>, Status>) -> Bytes {
    let mut line = BytesMut::new();
    match response {
        Ok(message) => {
            line.extend_from_slice(br#"{"result":"#);
            line.extend_from_slice(&message);
            line.extend_from_slice(b"}\n");
        }
        Err(status) => line.extend_from_slice(format!("{}\n", json!({ "error": json::error(&status) })).as_bytes()),
    }
    line.freeze()
}

struct ResponseReader {
    body: ApiBody,
    /// Data that was received and not converted yet.
    buffer: BytesMut,
    types: MessageTypes,
    failure: RequestFailure,
    /// Set if the call failed before its first response.
    refused: Option<Status>,
    _permit: OwnedSemaphorePermit,
}

impl ResponseReader {
    /// The next response as JSON, or the call's error. `None` after a call that succeeded.
    async fn next(&mut self) -> Option<Result<Vec<u8>, Status>> {
        if let Some(status) = self.refused.take() {
            return Some(Err(status));
        }
        loop {
            if let Some(message) = self.take_message() {
                return Some(self.types.show(message));
            }
            let frame = self.body.frame().await?.expect("only the outermost body of a gRPC call is reset");
            match frame.into_data() {
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(frame) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    let ended = Status::from_header_map(&trailers).filter(|status| status.code() != Code::Ok)?;
                    return Some(Err(self.failure.get().cloned().unwrap_or(ended)));
                }
            }
        }
    }

    fn take_message(&mut self) -> Option<Bytes> {
        let total = frame::framed_bytes(&self.buffer).filter(|total| *total <= self.buffer.len())?;
        let mut message = self.buffer.split_to(total);
        // The rest would keep the memory of the message for as long as the stream lasts.
        if total > KEPT_BUFFER_BYTES {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        message.advance(frame::PREFIX_BYTES);
        Some(message.freeze())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::FutureExt as _;
    use prost::Message as _;
    use quorate_proto::etcdserverpb::LeaseKeepAliveRequest;

    use super::*;
    use quorate_http_server::Method;

    /// Reads the ids of lease requests from `text`, which arrives in pieces of `piece_bytes`. Also returns the error if
    /// there was one.
    fn ids(text: &str, piece_bytes: usize) -> (Vec<i64>, Option<Code>) {
        let pieces: Vec<_> = text.as_bytes().chunks(piece_bytes).map(Bytes::copy_from_slice).collect();
        let body =
            StreamBody::new(stream::iter(pieces.into_iter().map(|piece| Ok::<_, Infallible>(Frame::data(piece)))));
        let (mut frames, failure) = frames(body, MessageTypes::of(Method::LeaseKeepAlive, 1000), 1000);
        let mut ids = Vec::new();
        while let Some(Ok(frame)) = frames.frame().now_or_never().expect("all is there") {
            let framed = frame.into_data().unwrap();
            ids.push(LeaseKeepAliveRequest::decode(&framed[frame::PREFIX_BYTES..]).unwrap().id);
        }
        (ids, failure.get().map(Status::code))
    }

    #[test]
    fn json_objects_are_found_in_pieces_of_any_length() {
        let text = "\n{\"ID\":\"1\"} {\"ID\":2,\"x\":\"}\\\"{\"}{\"ID\":3,\"y\":[{},{}]}\n ";
        for piece_bytes in 1..=text.len() {
            assert_eq!(ids(text, piece_bytes), (vec![1, 2, 3], None), "{piece_bytes}");
        }
        assert_eq!(ids("", 1), (vec![], None));
    }

    #[test]
    fn a_value_that_is_not_an_object_ends_the_call() {
        for text in ["{\"ID\":1}x", "{\"ID\":1}{\"ID\":", "{\"ID\":1}7", "{\"ID\":1}]"] {
            for piece_bytes in 1..=text.len() {
                assert_eq!(ids(text, piece_bytes), (vec![1], Some(Code::InvalidArgument)), "{text} {piece_bytes}");
            }
        }
        let long = format!("{{\"x\":\"{}\"}}", "y".repeat(2000));
        assert_eq!(ids(&long, 10), (vec![], Some(Code::ResourceExhausted)));
    }
}
