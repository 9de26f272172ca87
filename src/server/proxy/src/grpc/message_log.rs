//! Logs all messages between clients and the proxy (`--experimental-enable-grpc-logging`).
//!
//! The log shows no values, passwords or tokens. `service` wraps each request with `log_request` and each response with
//! `log_response`.

use std::fmt::Display;

use bytes::{Buf as _, Bytes, BytesMut};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::BodyExt as _;
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::PREFIX_BYTES;
use quorate_http_server::grpc::message_text::{request_text, response_text};
use tonic::Status;
use tonic::body::Body;

/// Splits the data of one direction of a call into messages, and logs each.
struct MessageLog {
    method: Method,
    is_response: bool,
    /// Data of a message that is not complete yet.
    received: BytesMut,
}

/// Logs the messages of a request when the proxy reads them.
pub fn log_request<B>(method: Method, request: Request<B>) -> Request<Body>
where
    B: http_body::Body<Data = Bytes, Error: Display> + Send + 'static,
{
    let mut log = MessageLog { method, is_response: false, received: BytesMut::new() };
    request.map(|body| {
        let body = body.map_err(|error| Status::internal(error.to_string()));
        Body::new(body.map_frame(move |frame| log.read(frame)))
    })
}

/// Logs the messages of a response when the client gets them.
pub fn log_response(method: Method, response: Response<Body>) -> Response<Body> {
    let mut log = MessageLog { method, is_response: true, received: BytesMut::new() };
    response.map(|body| Body::new(body.map_frame(move |frame| log.read(frame))))
}

impl MessageLog {
    fn read(&mut self, frame: Frame<Bytes>) -> Frame<Bytes> {
        if let Some(data) = frame.data_ref() {
            self.received.extend_from_slice(data);
            while let Some((is_compressed, message)) = self.next_message() {
                self.tell(is_compressed, message);
            }
        }
        frame
    }

    /// The next complete message, and whether it is compressed.
    fn next_message(&mut self) -> Option<(bool, Bytes)> {
        let (flag, len) = self.received.first_chunk::<PREFIX_BYTES>()?.split_first()?;
        let (is_compressed, len) = (*flag != 0, u32::from_be_bytes(len.try_into().ok()?) as usize);
        if self.received.len() < PREFIX_BYTES + len {
            return None;
        }
        self.received.advance(PREFIX_BYTES);
        Some((is_compressed, self.received.split_to(len).freeze()))
    }

    fn tell(&self, is_compressed: bool, message: Bytes) {
        let (service, method, bytes) = (self.method.service(), self.method.name(), message.len());
        let content = match (is_compressed, self.is_response) {
            (true, _) => "compressed".to_owned(),
            (false, false) => request_text(self.method, message),
            (false, true) => response_text(self.method, message),
        };
        let direction = if self.is_response { "response" } else { "request" };
        tracing::info!("grpc.service" = service, "grpc.method" = method, bytes, content, "{direction} message");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_in_data_of_any_length() {
        let sent = [&[0, 0, 0, 0, 3][..], b"abc", &[1, 0, 0, 0, 0], &[0, 0, 0, 0, 1], b"d"].concat();
        for chunk_bytes in 1..=sent.len() {
            let mut log = MessageLog { method: Method::Put, is_response: false, received: BytesMut::new() };
            let mut found = Vec::new();
            for chunk in sent.chunks(chunk_bytes) {
                log.received.extend_from_slice(chunk);
                found.extend(std::iter::from_fn(|| log.next_message()));
            }
            assert_eq!(found, [(false, "abc".into()), (true, Bytes::new()), (false, "d".into())], "{chunk_bytes}");
        }
    }
}
