//! Calls members in the name of a client. Each call carries the client's token, so the members check its rights.
//!
//! `service` passes most calls through the proxy as they are ([`forward`]): their messages are not decoded, and the
//! response has the member's status. For the remaining calls, a handler makes calls with one request and one response
//! ([`Upstream::ask`]).

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, TE};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use quorate_client::{Connection, ResponseBody};
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_http_server::grpc::{CONTENT_TYPE_GRPC, is_grpc};
use quorate_runtime::Rt;
use quorate_types::Error;
use tonic::body::Body;
use tonic::{Code, Status};
use tower_service::Service as _;

use crate::members::Members;

/// etcd's clients send their token in this header.
const TOKEN: HeaderName = HeaderName::from_static("token");

/// Headers about the client and its call that members need.
const ABOUT_CALLER: [HeaderName; 5] = [
    TOKEN,
    AUTHORIZATION,
    HeaderName::from_static("hasleader"),
    HeaderName::from_static("client-api-version"),
    HeaderName::from_static("grpc-timeout"),
];

/// Headers about the messages, for calls that pass as they are.
const ABOUT_MESSAGES: [HeaderName; 3] = [
    HeaderName::from_static("grpc-encoding"),
    HeaderName::from_static("grpc-accept-encoding"),
    HeaderName::from_static("quorate-snapshot"),
];

/// The pause before a read is repeated, and how often it is repeated.
const REPEAT_PAUSE: Duration = Duration::from_millis(25);
const REPEATS_MAX: usize = 20;

/// The headers of a client's call that members need: its token, its time limit, its API version, and whether it
/// requires a leader.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Caller(HeaderMap);

impl Caller {
    /// The caller of a request with these headers.
    pub fn of(headers: &HeaderMap) -> Self {
        Self(chosen(headers, &ABOUT_CALLER))
    }

    /// The client's token, if it has logged in.
    pub fn token(&self) -> Option<&HeaderValue> {
        self.0.get(TOKEN).or_else(|| self.0.get(AUTHORIZATION))
    }

    /// True if a stream of the client must end when the cluster has no leader.
    pub fn requires_leader(&self) -> bool {
        self.0.get("hasleader").is_some_and(|value| value == "true")
    }

    /// The caller without the time limit of its call. Use it for calls that other clients may share.
    pub fn without_deadline(mut self) -> Self {
        self.0.remove("grpc-timeout");
        self
    }
}

fn chosen(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    names.iter().filter_map(|name| Some((name.clone(), headers.get(name)?.clone()))).collect()
}

/// Whether a call may be sent twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeats {
    /// The call is idempotent. If a member is not available, another one is asked.
    Yes,
    /// The call must not be repeated: a member may have executed it although its response was lost.
    No,
}

/// The connections to the members and the size limits. Handlers make their calls through it.
#[derive(Clone)]
pub struct Upstream {
    pub rt: Rt,
    pub members: Arc<Members>,
    /// The largest request that is sent to a member.
    pub request_bytes_max: usize,
    /// The largest response that is accepted from a member.
    pub response_bytes_max: usize,
}

impl Upstream {
    /// Calls a method with one request and takes its first response, which has its gRPC prefix.
    pub async fn ask(
        &self,
        method: Method,
        caller: &Caller,
        request: Bytes,
        repeats: Repeats,
    ) -> Result<Bytes, Status> {
        if request.len() > self.request_bytes_max {
            let (bytes, max) = (request.len(), self.request_bytes_max);
            return Err(Status::resource_exhausted(format!(
                "trying to send message larger than max ({bytes} vs. {max})"
            )));
        }
        let mut framed = BytesMut::with_capacity(PREFIX_BYTES + request.len());
        framed.put_u8(0);
        framed.put_u32(u32::try_from(request.len()).unwrap_or(u32::MAX));
        framed.put_slice(&request);
        let framed = framed.freeze();
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.ask_once(method, caller, framed.clone()).await {
                Err(status)
                    if status.code() == Code::Unavailable && repeats == Repeats::Yes && attempts <= REPEATS_MAX =>
                {
                    self.rt.sleep(REPEAT_PAUSE).await;
                }
                // A learner has not executed the call, and the next attempt has the next member's turn.
                Err(status)
                    if status.message() == Error::NotSupportedForLearner.message()
                        && attempts < self.members.endpoints().len() * 4 => {}
                handled => return handled,
            }
        }
    }

    async fn ask_once(&self, method: Method, caller: &Caller, framed: Bytes) -> Result<Bytes, Status> {
        let body = Body::new(Full::new(framed));
        let response = self.send(Uri::from_static(method.path()), caller.0.clone(), body).await?;
        first_message(response, self.response_bytes_max).await
    }

    /// Calls a method with a message, and decodes the response.
    pub async fn ask_for<A: Message + Default + 'static>(
        &self,
        method: Method,
        caller: &Caller,
        request: &impl Message,
        repeats: Repeats,
    ) -> Result<A, Status> {
        frame::decode(self.ask(method, caller, request.encode_to_vec().into(), repeats).await?.slice(PREFIX_BYTES..))
    }

    /// A connection to a member, for calls in the name of `caller`.
    pub async fn connection(&self, caller: &Caller) -> Result<Connection, Status> {
        let connection = self.members.connection().await?;
        match caller.token() {
            Some(token) => connection.with_token(&String::from_utf8_lossy(token.as_bytes())),
            None => Ok(connection),
        }
    }

    /// Sends a request to a member.
    async fn send(&self, path: Uri, headers: HeaderMap, body: Body) -> Result<Response<ResponseBody>, Status> {
        let mut connection = self.members.connection().await?;
        let mut uri = connection.origin().into_parts();
        uri.path_and_query = path.into_parts().path_and_query;
        let uri = Uri::from_parts(uri).map_err(|error| Status::internal(error.to_string()))?;
        let mut request = Request::post(uri).body(body).map_err(|error| Status::internal(error.to_string()))?;
        *request.headers_mut() = headers;
        request.headers_mut().insert(http::header::CONTENT_TYPE, CONTENT_TYPE_GRPC);
        request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
        connection.call(request).await
    }

    /// Passes on a call as it is. The members serve it.
    pub async fn forward<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes, Error: Display> + Send + 'static,
    {
        let (parts, body) = request.into_parts();
        let mut headers = chosen(&parts.headers, &ABOUT_CALLER);
        headers.extend(chosen(&parts.headers, &ABOUT_MESSAGES));
        // If the client cancels the call, so does the proxy.
        let body = Body::new(body.map_err(|error| Status::cancelled(error.to_string())));
        match self.send(parts.uri, headers, body).await {
            Ok(response) => response.map(Body::new),
            Err(status) => status.into_http(),
        }
    }
}

/// The first message of a response, with its prefix.
async fn first_message(response: Response<ResponseBody>, bytes_max: usize) -> Result<Bytes, Status> {
    if let Some(status) = Status::from_header_map(response.headers())
        && status.code() != Code::Ok
    {
        return Err(status);
    }
    if !is_grpc(response.headers()) {
        return Err(Status::unavailable(format!("a member responded with HTTP status {}", response.status())));
    }
    let mut body = pin!(response.into_body());
    let (mut message, mut joined) = (Bytes::new(), BytesMut::new());
    while let Some(frame) = body.frame().await {
        match frame?.into_data() {
            Ok(data) if message.is_empty() && joined.is_empty() => message = data,
            Ok(data) => {
                joined.extend_from_slice(&std::mem::take(&mut message));
                joined.extend_from_slice(&data);
            }
            Err(frame) => {
                let status = frame.trailers_ref().and_then(Status::from_header_map);
                match status {
                    Some(status) if status.code() != Code::Ok => return Err(status),
                    _ => break,
                }
            }
        }
        // A message that is too large is refused before it has arrived.
        frame::total_bytes(if joined.is_empty() { &message } else { &joined }, bytes_max)?;
    }
    let message = if joined.is_empty() { message } else { joined.freeze() };
    match frame::total_bytes(&message, bytes_max)? {
        Some((false, whole)) if message.len() >= whole => Ok(message.slice(..whole)),
        Some((true, _)) => Err(Status::internal("a member sent a compressed message that was not asked for")),
        _ => Err(Status::internal("unexpected EOF")),
    }
}
