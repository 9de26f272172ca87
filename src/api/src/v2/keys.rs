//! Answers requests for keys: `/v2/keys`.
//!
//! Writes go through the log, and so do reads with `quorum`. Other reads and watches use this member's state, which may
//! be outdated. The v2 API's router (the parent module) calls it.

use std::time::Duration;

use bytes::Bytes;
use http::header::{HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use quorate_proto::etcdserverpb::Request;
use quorate_store::v2::{Action, ErrorCode, Event};
use quorate_types::Error;

use super::auth::access;
use super::error::{INDEX, KeyError, invalid};
use super::form::{BODY_BYTES_MAX, RequestParameters};
use super::key_request::{self, KeyRequest};
use super::path::KEYS;
use super::request_head::RequestHead;
use super::{json, watch};
use crate::body::ApiBody;
use crate::request_body::RequestBody;
use crate::response::{JSON, respond};
use crate::state::Api;

const RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
const RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");

/// How old the answer to a read without `quorum` can be, in seconds. Missing if this member has not heard from a leader
/// since it started.
const READ_AGE: HeaderName = HeaderName::from_static("x-quorate-read-age");

/// The methods that [`answer`] accepts.
pub const METHODS: &[Method] = &[Method::HEAD, Method::GET, Method::PUT, Method::POST, Method::DELETE];

/// Answers a request for `path`, which is the part after `/v2/keys`.
pub async fn answer(api: &Api, head: &RequestHead, path: &str, body: RequestBody) -> Response<ApiBody> {
    try_answer(api, head, path, body).await.unwrap_or_else(|error| error.response())
}

async fn try_answer(
    api: &Api,
    head: &RequestHead,
    path: &str,
    body: RequestBody,
) -> Result<Response<ApiBody>, KeyError> {
    let size_bytes =
        body.size_hint().upper().map_or(BODY_BYTES_MAX, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    // The memory is reserved until the request is answered.
    let reservation = api.requests.reserve(size_bytes.min(BODY_BYTES_MAX)).await;
    let _reservation = reservation.map_err(|_| Error::TooManyRequests)?;
    let form =
        RequestParameters::read(&head.parts, body).await.map_err(|error| invalid(ErrorCode::InvalidForm, error))?;
    let method = &head.parts.method;
    let KeyRequest { request, no_value_on_success } = key_request::parse(method, path, &form, api.rt.wall_now())?;
    drop(form);
    if !access::may_use_key(api, head, path, request.recursive).await {
        return Err(invalid(ErrorCode::Unauthorized, "Insufficient credentials"));
    }
    let is_local = *method == Method::HEAD || (*method == Method::GET && !request.quorum);
    if is_local && request.wait {
        let watcher = api.member.v2_watch(&request.path, request.recursive, request.stream, request.since)?;
        let index = watcher.index();
        let mut response = Response::new(ApiBody::Lines(watch::lines(api, watcher, request.stream)));
        response.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static(JSON));
        describe(api, index, &mut response);
        return Ok(response);
    }
    if !is_local {
        let event = Box::pin(api.member.v2_do(through_the_log(request))).await?;
        return Ok(show(api, &event, no_value_on_success));
    }
    // The age is taken before the read. The state can only become newer meanwhile, so the age is an upper bound.
    let age = api.member.read_age();
    let mut index = 0;
    let read = || -> Result<Bytes, KeyError> {
        let event = api.member.v2_get(&request.path, request.recursive, request.sorted)?;
        index = event.index;
        Ok(Bytes::from(json::event(&event, KEYS)))
    };
    let mut response = respond(StatusCode::OK, JSON, api.answers.make_text(read).await?);
    describe(api, index, &mut response);
    if let Some(age) = age {
        response.headers_mut().insert(READ_AGE, in_seconds(age));
    }
    Ok(response)
}

fn in_seconds(age: Duration) -> HeaderValue {
    match age.as_millis() {
        0 => const { HeaderValue::from_static("0.000") },
        _ => format!("{}.{:03}", age.as_secs(), age.subsec_millis()).try_into().expect("digits are valid"),
    }
}

/// Prepares a request for the log, where a quorum read has the method `QGET`.
fn through_the_log(mut request: Request) -> Request {
    if request.method == Method::GET.as_str() {
        request.method = "QGET".to_owned();
    }
    request
}

/// The response with an event.
fn show(api: &Api, event: &Event, no_value_on_success: bool) -> Response<ApiBody> {
    let is_created = event.action == Action::Create || (event.action == Action::Set && event.prev_node.is_none());
    let status = if is_created { StatusCode::CREATED } else { StatusCode::OK };
    let is_short = no_value_on_success
        && matches!(event.action, Action::Set | Action::Create | Action::Update | Action::CompareAndSwap);
    let text = if is_short { json::action_only(event) } else { json::event(event, KEYS) };
    let mut response = respond(status, JSON, Bytes::from(text));
    describe(api, event.index, &mut response);
    response
}

/// Adds the indexes of the store and of the log.
fn describe(api: &Api, index: u64, response: &mut Response<ApiBody>) {
    let raft = api.member.raft_status();
    let headers = response.headers_mut();
    // `HeaderValue::from` would allocate twice.
    let digits = |number: u64| HeaderValue::from_str(itoa::Buffer::new().format(number)).expect("digits are valid");
    headers.insert(INDEX, digits(index));
    headers.insert(RAFT_INDEX, digits(raft.committed.0));
    headers.insert(RAFT_TERM, digits(raft.term.0));
}
