//! Serves requests for keys: `/v2/keys`.
//!
//! Writes go through the log, and so do reads with `quorum`. Other reads and watches use this member's state, which may
//! be outdated.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use quorate_http_server::pages::response::{JSON, respond};
use quorate_proto::etcdserverpb::Request;
use quorate_runtime::select;
use quorate_store::v2::{Action, ErrorCode, Event, LEVELS_MAX};
use quorate_types::Error;

use super::auth::access::{self, Viewer};
use super::error::{INDEX, KeyError, invalid};
use super::form::{self, BODY_BYTES_MAX, RequestParameters};
use super::key_request::{self, KeyRequest};
use super::path::KEYS;
use super::request_head::RequestHead;
use super::{json, read, watch};
use crate::body::ApiBody;
use crate::calls::elsewhere::{self, STALE};
use crate::calls::request_body::RequestBody;
use crate::limits::arrival::{self, ArrivalError};
use crate::limits::stream_pieces::BodyInPieces;
use crate::state::Api;
use crate::top::tally::Counts;
use crate::top::viewers::Usage;

const RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
const RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");

/// How old the response to a read without `quorum` can be, in seconds. Missing if this member has not heard from a
/// leader since it started.
const READ_AGE: HeaderName = HeaderName::from_static("x-quorate-read-age");

/// The store keeps the whole path of each directory, so a long and deep key would take hundreds of times its size. This
/// limits the paths of the directories that one write creates.
const NEW_DIRECTORIES_BYTES_MAX: usize = 256 << 10;

/// The methods that [`handle`] accepts.
pub const METHODS: &[Method] = &[Method::HEAD, Method::GET, Method::PUT, Method::POST, Method::DELETE];

/// Responds to a request for `path`, which is the part after `/v2/keys`.
pub async fn handle(
    api: &Api,
    head: &RequestHead,
    path: &str,
    body: RequestBody,
    client: Option<SocketAddr>,
) -> Response<ApiBody> {
    let begun_at = api.top.is_viewed().then(|| api.rt.mono_now());
    let mut caller = Caller { client, name: String::new(), sent_bytes: 0 };
    let response = try_handle(api, head, path, body, &mut caller).await.unwrap_or_else(|error| error.response());
    if let Some(begun_at) = begun_at {
        let operation = match head.parts.method {
            _ if matches!(response.body(), ApiBody::Lines(_)) => watch::OPERATION,
            Method::GET | Method::HEAD => "v2 get",
            Method::DELETE => "v2 del",
            _ => "v2 put",
        };
        let usage = Usage { operation, keys: Some(path.as_bytes()), client, user: caller.name(head).as_bytes() };
        let received_bytes = path.len() + head.parts.uri.query().map_or(0, str::len) + caller.sent_bytes;
        let sent_bytes = response.body().size_hint().lower() as usize;
        api.top.add(&usage, Counts::call(received_bytes, sent_bytes, api.rt.mono_now() - begun_at));
    }
    response
}

/// What `quoratectl top` shows of the client of a request.
struct Caller {
    client: Option<SocketAddr>,
    /// Its name as a v2 user, once that is checked.
    name: String,
    /// The length of its form.
    sent_bytes: usize,
}

impl Caller {
    fn name<'a>(&'a self, head: &'a RequestHead) -> &'a str {
        head.v3_root.as_deref().filter(|_| self.name.is_empty()).unwrap_or(&self.name)
    }
}

async fn try_handle(
    api: &Api,
    head: &RequestHead,
    path: &str,
    body: RequestBody,
    caller: &mut Caller,
) -> Result<Response<ApiBody>, KeyError> {
    let wrong = |why: String| invalid(ErrorCode::InvalidForm, why);
    // The memory is reserved until the request gets a response.
    let (text, _reservation) = match form::has_form(&head.parts).map_err(wrong)? {
        true => arrival::whole(&api.requests, body, BODY_BYTES_MAX).await.map_err(|error| match error {
            ArrivalError::TooLarge => wrong("http: POST too large".to_owned()),
            ArrivalError::NoRoom => Error::TooManyRequests.into(),
            ArrivalError::BrokeOff(_) | ArrivalError::TooSlow => wrong(error.to_string()),
        })?,
        false => Default::default(),
    };
    caller.sent_bytes = text.len();
    let form = RequestParameters::read(&head.parts, &text).map_err(wrong)?;
    let method = &head.parts.method;
    let parsed_at = api.rt.wall_now();
    let KeyRequest { request, no_value_on_success } = key_request::parse(method, path, &form, parsed_at)?;
    drop((form, text));
    let Some(v2_user) = access::user_for_key(api, head, path, request.recursive).await else {
        return Err(invalid(ErrorCode::Unauthorized, "Insufficient credentials"));
    };
    caller.name = v2_user;
    let is_local = *method == Method::HEAD || (*method == Method::GET && !request.quorum);
    if is_local && request.wait {
        // Clients repeat a wait that has ended, and move to another member only after such an error.
        if elsewhere::ends_streams(api, false) {
            elsewhere::turn_away(api).await;
            return Err(invalid(ErrorCode::RaftInternal, STALE));
        }
        let since = i64::try_from(request.since).unwrap_or(i64::MAX);
        let is_given_up = select! {
            biased;
            is = Box::pin(api.member.is_given_up(since, |view| view.v2_index().cast_signed())) => is,
            _ = api.end_of_waiting() => return Err(invalid(ErrorCode::RaftInternal, STALE)),
        };
        if is_given_up {
            let index = api.member.view().v2_index();
            let cause = format!("the requested history has been cleared [{}/{since}]", index + 1);
            return Err(quorate_store::v2::Error::new(ErrorCode::EventIndexCleared, cause, index).into());
        }
        let watcher = api.member.v2_watch(&request.path, request.recursive, request.stream, request.since)?;
        let index = watcher.index();
        let (v3_root, key) = (head.v3_root.clone(), path.to_owned());
        let viewer = Viewer { v3_root, v2_user: caller.name.clone(), key, is_recursive: request.recursive };
        let record = watch::record(api, path, caller.client, caller.name(head));
        let lines = ApiBody::Lines(watch::lines(api, viewer, watcher, request.stream, record));
        let mut response = Response::new(BodyInPieces::of(&api.streams, lines));
        response.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static(JSON));
        describe(api, index, &mut response);
        return Ok(response);
    }
    if !is_local {
        let applied = async {
            refuse_costly_directories(api, &request).await?;
            let mut request = through_the_log(request);
            // The member wants a date by its present wall clock, which may have been set while the request waited.
            if request.expiration != 0 {
                let since = api.rt.wall_now().unix_nanos().wrapping_sub(parsed_at.unix_nanos());
                request.expiration = request.expiration.wrapping_add(since.cast_signed());
            }
            Ok::<_, KeyError>(api.member.v2_do(request).await?)
        };
        let event = Box::pin(applied).await?;
        return Ok(show(api, &event, no_value_on_success));
    }
    // The age is taken before the read. The state can only become newer meanwhile, so the age is an upper bound.
    let age = api.member.read_age();
    let (body, index) = read::body(api, &request.path, request.recursive).await?;
    let mut response = respond(StatusCode::OK, JSON, Bytes::new()).map(|_: Bytes| body);
    describe(api, index, &mut response);
    if let Some(age) = age {
        response.headers_mut().insert(READ_AGE, in_seconds(age));
    }
    Ok(response)
}

/// True if `request` can create a key.
fn may_create(request: &Request) -> bool {
    let needs_key = request.prev_exist == Some(true) || request.refresh == Some(true);
    let compares = request.prev_exist.is_none() && (request.prev_index != 0 || !request.prev_value.is_empty());
    request.method == "POST" || (request.method == "PUT" && !needs_key && !compares)
}

/// Refuses a write whose new directories exceed [`NEW_DIRECTORIES_BYTES_MAX`].
async fn refuse_costly_directories(api: &Api, request: &Request) -> Result<(), KeyError> {
    let path = &request.path;
    // The store itself refuses a key with too many levels.
    if !may_create(request) || path.matches('/').count() > LEVELS_MAX {
        return Ok(());
    }
    // A POST creates its key inside the path.
    let own = (request.method == Method::POST.as_str()).then_some(path.len());
    let mut bytes = 0;
    let mut directories = own.into_iter().chain(path.rmatch_indices('/').map(|(end, _)| end));
    let beyond_limit = directories.find(|end| {
        bytes += end;
        bytes > NEW_DIRECTORIES_BYTES_MAX
    });
    let Some(must_exist) = beyond_limit else { return Ok(()) };
    api.member.linearize().await?;
    match api.member.v2_get(&path[..must_exist], false, false) {
        Err(error) if error.code == ErrorCode::KeyNotFound => {
            let cause = format!(
                "the paths of the new directories of this key have more than {NEW_DIRECTORIES_BYTES_MAX} bytes together"
            );
            Err(invalid(ErrorCode::InvalidField, cause))
        }
        // The store reports other mistakes when it applies the write.
        _ => Ok(()),
    }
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
    let raft = api.member.durable_raft_status();
    let headers = response.headers_mut();
    // `HeaderValue::from` would allocate twice.
    let digits = |number: u64| HeaderValue::from_str(itoa::Buffer::new().format(number)).expect("digits are valid");
    headers.insert(INDEX, digits(index));
    headers.insert(RAFT_INDEX, digits(raft.committed.0));
    headers.insert(RAFT_TERM, digits(raft.term.0));
}
