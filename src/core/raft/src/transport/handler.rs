//! Serves the requests of peers, all under `/raft`.
//!
//! | path | method | what |
//! |---|---|---|
//! | `/raft` | POST | delivers one message to this member |
//! | `/raft/snapshot`, `/raft/packed-snapshot` | POST | delivers a snapshot: one message and a database |
//! | `/raft/stream/message/<reader>`, `/raft/stream/msgapp/<reader>` | GET | this member's messages to `reader` |
//! | `/raft/probing` | any | the time on this member's clock |
//!
//! The checks come in etcd's order. Their texts are etcd's, because peers compare them. After a refusal the connection
//! can still be used.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body::Body;
use http_body_util::BodyExt as _;
use quorate_runtime::bug;

use super::codec::{ReceivedBytes, StreamKind, decode_message};
use super::headers::{self, CLUSTER_ID, SERVER_VERSION};
use super::old_form::PeerProgram;
use super::response_body::{ResponseBody, StreamBody};
use super::settings::{PATH_PACKED_SNAPSHOT, PATH_POST, PATH_PROBING, PATH_SNAPSHOT, PATH_STREAM};
use super::snapshots::snapshot_receive;
use super::wait_limit::WaitLimit;
use super::{Transport, probe};

const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const NO_SNIFF: HeaderName = HeaderName::from_static("x-content-type-options");

impl Transport {
    /// Responds to a request under `/raft`; any other path gets 404.
    ///
    /// The HTTP/1.1 server of the peer listener calls this. That server should set no read timeout. It should write
    /// through [`WriteLimit`](quorate_http::WriteLimit), close connections that are idle for
    /// [`PeerLimits::read`](super::PeerLimits::read), and add no header `Date`.
    pub async fn handle<B>(self: &Arc<Self>, request: Request<B>) -> Response<ResponseBody>
    where
        B: Body<Data = Bytes> + Unpin,
        B::Error: fmt::Display,
    {
        let path = request.uri().path();
        match path {
            PATH_POST => post(self, request).await,
            PATH_SNAPSHOT | PATH_PACKED_SNAPSHOT => snapshot(self, request).await,
            PATH_PROBING => {
                let mut response = Response::new(ResponseBody::whole(probe::response(&self.local.rt)));
                response.headers_mut().insert(CONTENT_TYPE, TEXT);
                response
            }
            _ => match path.strip_prefix(PATH_STREAM).and_then(|rest| rest.strip_prefix('/')) {
                Some(rest) => stream(self, &request, rest),
                None => refuse(StatusCode::NOT_FOUND, "404 page not found"),
            },
        }
    }
}

/// Makes a refusal: a line of text with the headers that Go's HTTP server sends.
fn refuse(status: StatusCode, text: &str) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::whole(format!("{text}\n")));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, TEXT);
    response.headers_mut().insert(NO_SNIFF, HeaderValue::from_static("nosniff"));
    response
}

fn wrong_method(allowed: &'static str) -> Response<ResponseBody> {
    let mut response = refuse(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

/// Remembers the URLs of an unknown sender, so that this member can respond to it.
fn learn_sender(transport: &Transport, headers: &HeaderMap) {
    if let Some(from) = headers::text(headers, &headers::FROM).and_then(headers::parse_member_id) {
        learn(transport, headers, from);
    }
}

fn learn(transport: &Transport, headers: &HeaderMap, from: quorate_types::MemberId) {
    if let Some(urls) = headers::text(headers, &headers::PEER_URLS).filter(|urls| !urls.is_empty()) {
        transport.add_remote(from, urls.split(',').map(str::to_owned).collect());
    }
}

fn stream<B>(transport: &Transport, request: &Request<B>, rest: &str) -> Response<ResponseBody> {
    if request.method() != Method::GET {
        return wrong_method("GET");
    }
    let local = &transport.local;
    let mut response = match attach(transport, request.headers(), rest) {
        Ok(body) => Response::new(ResponseBody::stream(body)),
        Err((status, text)) => refuse(status, text),
    };
    response.headers_mut().insert(SERVER_VERSION, local.headers.version());
    response.headers_mut().insert(CLUSTER_ID, local.headers.cluster());
    response
}

fn attach(transport: &Transport, headers: &HeaderMap, rest: &str) -> Result<StreamBody, (StatusCode, &'static str)> {
    let local = &transport.local;
    local.check_sender(headers).map_err(|text| (StatusCode::PRECONDITION_FAILED, text))?;
    let invalid_path = (StatusCode::NOT_FOUND, "invalid path");
    let (kind, from) = rest.split_once('/').ok_or(invalid_path)?;
    let kind = [StreamKind::Message, StreamKind::MsgApp].into_iter().find(|known| known.name() == kind);
    let kind = kind.filter(|_| !from.contains('/')).ok_or(invalid_path)?;
    let from = headers::parse_member_id(from).ok_or((StatusCode::NOT_FOUND, "invalid from"))?;
    if local.inbox.is_removed(from) {
        tracing::warn!(remote_peer_id_from = %from, "rejected stream from remote peer because it was removed");
        return Err((StatusCode::GONE, "removed member"));
    }
    let not_found = (StatusCode::NOT_FOUND, "error sender not found");
    let Some(peer) = transport.member(from) else {
        learn(transport, headers, from);
        // A connection that has waited while this member started gets a response before the transport has its peers.
        if from == local.config.id || local.inbox.is_stranger(from) {
            tracing::warn!(remote_peer_id_from = %from, cluster_id = %local.config.cluster_id, "failed to find remote peer in cluster");
        }
        return Err(not_found);
    };
    let to = headers::text(headers, &headers::TO).unwrap_or("");
    if to != local.config.id.to_string() {
        tracing::warn!(
            local_member_id = %local.config.id,
            remote_peer_id_header = to,
            remote_peer_id_from = %from,
            "ignored streaming request; ID mismatch"
        );
        return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch"));
    }
    StreamBody::attach(peer, kind, PeerProgram::of_request(headers)).ok_or(not_found)
}

async fn post<B>(transport: &Transport, request: Request<B>) -> Response<ResponseBody>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: fmt::Display,
{
    if request.method() != Method::POST {
        return wrong_method("POST");
    }
    let local = &transport.local;
    let result = async {
        if !bug!("cluster-id-checked-on-streams-only") {
            local.check_sender(request.headers()).map_err(|text| (StatusCode::PRECONDITION_FAILED, text))?;
        }
        learn_sender(transport, request.headers());
        let from = headers::text(request.headers(), &headers::FROM).unwrap_or("").to_owned();
        let refused = |error: &dyn fmt::Display, status, text| {
            tracing::warn!(from, %error, "{text}");
            (status, text)
        };
        let encoded = read_whole(transport, request.into_body())
            .await
            .map_err(|error| refused(&error, StatusCode::BAD_REQUEST, "error reading raft message"))?;
        let encoded_bytes = encoded.len();
        let message = decode_message(encoded, &local.config.limits.codec)
            .map_err(|error| refused(&error, StatusCode::BAD_REQUEST, "error unmarshalling raft message"))?;
        if let Some(peer) = transport.peer(quorate_types::MemberId(message.from())) {
            peer.count_received(encoded_bytes);
        }
        let not_processed = (StatusCode::INTERNAL_SERVER_ERROR, "error processing raft message");
        local.check_addressed(&message).map_err(|error| refused(&error, not_processed.0, not_processed.1))?;
        if transport.is_stopped() {
            return Err(not_processed);
        }
        local.deliver(message).map_err(|error| refused(&error, not_processed.0, not_processed.1))
    }
    .await;
    finish_post(transport, result.map_err(|(status, text)| (status, text.to_owned())))
}

async fn snapshot<B>(transport: &Transport, request: Request<B>) -> Response<ResponseBody>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: fmt::Display,
{
    if request.method() != Method::POST {
        return wrong_method("POST");
    }
    if let Err(text) = transport.local.check_sender(request.headers()) {
        return finish_post(transport, Err((StatusCode::PRECONDITION_FAILED, text.to_owned())));
    }
    learn_sender(transport, request.headers());
    if PeerProgram::of_request(request.headers()).skips_v2() && transport.local.inbox.has_v2_keys() {
        let text = "refused a snapshot of etcd, because it lacks this member's v2 keys. This member catches up once \
                    Quorate leads. To give the keys up, convert it to etcd with --drop-v2";
        tracing::warn!(from = headers::text(request.headers(), &headers::FROM), "{text}");
        // The sender tries again at once.
        transport.local.rt.sleep(transport.local.config.election_timeout).await;
        return finish_post(transport, Err((StatusCode::INTERNAL_SERVER_ERROR, text.to_owned())));
    }
    let result = snapshot_receive::receive(&transport.local, request.into_body()).await;
    finish_post(transport, result.map_err(|refusal| (refusal.status, refusal.text)))
}

fn finish_post(transport: &Transport, result: Result<(), (StatusCode, String)>) -> Response<ResponseBody> {
    let mut response = match result {
        Ok(()) => {
            let mut response = Response::new(ResponseBody::whole(Bytes::new()));
            *response.status_mut() = StatusCode::NO_CONTENT;
            response
        }
        Err((status, text)) => refuse(status, &text),
    };
    response.headers_mut().insert(CLUSTER_ID, transport.local.headers.cluster());
    response
}

/// Reads a whole body.
///
/// # Errors
/// The body is too long, or a part of it takes too long to arrive.
async fn read_whole<B>(transport: &Transport, mut body: B) -> Result<Bytes, String>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: fmt::Display,
{
    let limit_bytes = transport.local.config.limits.codec.frame_bytes_max;
    let mut arrived = ReceivedBytes::default();
    let mut wait_limit = WaitLimit::new(transport.local.rt.clone(), transport.local.read_limit());
    loop {
        let Ok(frame) = wait_limit.wait(body.frame()).await else {
            return Err(format!("nothing came for {:?}", wait_limit.limit()));
        };
        let Some(frame) = frame else { break };
        if let Ok(data) = frame.map_err(|error| error.to_string())?.into_data() {
            arrived.push(data);
        }
        if arrived.len_bytes() > limit_bytes {
            return Err(format!("it is longer than {limit_bytes} bytes"));
        }
    }
    let len_bytes = arrived.len_bytes();
    Ok(arrived.take(len_bytes).unwrap_or_default())
}
