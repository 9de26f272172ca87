//! Gives any bytes to this crate's parsers, without a member. Each function panics if a parser misbehaves.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::{Stream, stream};
use http::request::Parts;
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use quorate_http_server::grpc::nested::{self, Nesting};
use quorate_http_server::pages::access::Access;
use quorate_http_server::pages::query;
use quorate_http_server::{Method, grpc};
use quorate_proto::etcdserverpb::{TxnRequest, TxnResponse};

use crate::calls::{deadline, login};
pub use crate::gateway::fuzzing::{json_request, json_stream};
use crate::limits::elements;
use crate::pages::clean_path;
use crate::services::check;
pub use crate::v2::fuzzing::{v2_account, v2_keys, v2_member};
use crate::{gateway, top};

/// Much less than a member's limit, so that short inputs reach it.
pub(crate) const ELEMENTS_MAX: usize = 2000;

/// A body that delivers `bytes` in pieces of `piece_bytes`.
pub fn body(
    bytes: &[u8],
    piece_bytes: usize,
) -> StreamBody<impl Stream<Item = Result<Frame<Bytes>, Infallible>> + use<>> {
    let bytes = Bytes::copy_from_slice(bytes);
    let starts = (0..bytes.len()).step_by(piece_bytes);
    StreamBody::new(stream::iter(
        starts.map(move |at| Ok(Frame::data(bytes.slice(at..bytes.len().min(at + piece_bytes))))),
    ))
}

/// Reads the path, the query and all headers that have a syntax.
pub fn head(parts: &Parts) {
    let Parts { method, uri, headers, .. } = parts;
    let _ = (grpc::is_grpc(headers), grpc::compression::Encoding::of(headers), deadline::time_limit(headers));
    let _ = (login::token(headers), login::basic(headers), quorate_http_server::pages::metrics::accepts_gzip(headers));
    let _ = (query::values(uri, "exclude").count(), query::has(uri, "verbose"), Method::from_path(uri.path()));
    let _ = Access { hosts: vec!["localhost".to_owned()], ..Access::default() }.refuse_host::<Bytes>(
        quorate_runtime::clock::MonoTime::from_nanos(0),
        &parts.uri,
        &parts.headers,
    );
    let _ = quorate_http::web_pages::refusal(method, &parts.uri, &parts.headers, &[], false);
    let _ = clean_path::redirect(method, uri, &["/debug/pprof/"]);
    let _ = quorate_traces::TraceContext::of(headers);
    if let Ok((_, grouping)) = top::page::parameters(uri) {
        let key = uri.path().as_bytes();
        assert!(grouping.prefix_of(key).is_none_or(|prefix| key.starts_with(prefix)), "a key lacks its prefix");
    }
    let clean = clean_path::clean(uri.path());
    assert_eq!(clean_path::clean(&clean), clean, "a redirect leads to another one");
    gateway::fuzzing::head(parts);
}

/// Decodes and checks `message` as a transaction, and decodes it as the response to one.
pub fn transaction(message: &[u8]) {
    for method in [Method::Txn, Method::Range, Method::Put, Method::Resign] {
        let _ = top::touched::by(method, message);
    }
    if elements::check(Method::Txn, message, ELEMENTS_MAX).is_err() {
        return;
    }
    let message = Bytes::copy_from_slice(message);
    assert_agrees_with_prost::<TxnRequest>(&message);
    assert_agrees_with_prost::<TxnResponse>(&message);
    if let Ok(txn) = grpc::frame::decode::<TxnRequest>(message.clone()) {
        let _ = (check::txn(&txn, 128), quorate_http_server::grpc::message_text::request_text(Method::Txn, message));
        assert!(grpc::frame::decode(txn.encode_to_vec().into()).ok() == Some(txn), "it changes when it is encoded");
    }
}

fn assert_agrees_with_prost<T: Nesting + PartialEq>(message: &Bytes) {
    let mut ours = T::default();
    let is_valid = nested::merge(&mut ours, message.clone()).is_ok();
    match T::decode(message.clone()) {
        Ok(theirs) => assert!(is_valid && ours == theirs, "prost reads something else"),
        Err(error) => assert!(!is_valid || grpc::frame::is_too_deep(&error), "prost refuses it: {error}"),
    }
}
