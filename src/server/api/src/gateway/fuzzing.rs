//! The gateway's part of [`crate::fuzzing`].

use futures_util::FutureExt as _;
use http::header::SEC_WEBSOCKET_KEY;
use http::request::Parts;
use http_body_util::BodyExt as _;
use prost_reflect::DynamicMessage;
use quorate_http_server::Method;
use quorate_http_server::grpc::descriptors;
use quorate_http_server::grpc::frame::{PREFIX_BYTES, is_too_deep};
use serde::de::IgnoredAny;

use super::json::MessageTypes;
use super::{routes, streams, websocket};
use crate::fuzzing::{ELEMENTS_MAX, body};

/// Converts `text` to a request for the gateway's `path`. Only JSON may be accepted, and the result must be a message.
pub fn json_request(path: &str, text: &[u8]) {
    let Some(method) = routes::find(path) else { return };
    let Ok(framed) = MessageTypes::of(method, ELEMENTS_MAX).frame(text) else { return };
    let first = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>().next();
    assert!(first.is_some_and(|value| value.is_ok()) || text.trim_ascii().is_empty(), "invalid JSON is accepted");
    let kind = descriptors::of(method).expect("it has a path").input();
    if let Err(error) = DynamicMessage::decode(kind, framed.slice(PREFIX_BYTES..)) {
        assert!(is_too_deep(&error), "{error}");
    }
}

/// Converts `text` to the requests of a watch, as they come in a body or over a WebSocket. The result must not depend
/// on the pieces in which it comes.
pub fn json_stream(text: &[u8]) {
    let read = |piece_bytes| {
        let types = MessageTypes::of(Method::Watch, ELEMENTS_MAX);
        let (mut frames, failure) = streams::frames(body(text, piece_bytes), types, usize::MAX);
        let mut all = Vec::new();
        while let Some(Ok(frame)) = frames.frame().now_or_never().expect("all pieces are there") {
            all.extend(frame.into_data().expect("there are no trailers"));
        }
        (all, failure.get().map(ToString::to_string))
    };
    assert_eq!(read(3), read(text.len().max(1)));
}

/// Reads the headers of a call and of a WebSocket's handshake.
pub fn head(parts: &Parts) {
    let headers = &parts.headers;
    super::rename_old_path(&mut parts.clone());
    let _ = (super::time_limit(headers), websocket::is_asked_for(headers), websocket::token(headers));
    let _ = headers.get(SEC_WEBSOCKET_KEY).and_then(websocket::accept_key);
    let metadata = super::metadata(headers);
    assert!(super::RESERVED.iter().all(|name| *name == "content-type" || !metadata.contains_key(*name)));
}
