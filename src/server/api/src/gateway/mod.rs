//! etcd's JSON gateway: clients without gRPC call its methods with a POST of JSON.
//!
//! [`routes`] finds the method for a path, and [`json`] converts the request to the method's message. [`dispatch`] then
//! responds to it like any gRPC call, and the response is converted to JSON. So the gateway needs no code for
//! individual methods, and behaves like gRPC.
//!
//! If a call has many responses, each is a line `{"result": …}`, and an error is a line `{"error": …}` ([`streams`]).
//! If a call has many requests, the body holds one JSON object after the other. Calls also work over a WebSocket
//! ([`websocket`]). [`openapi`] describes all paths.
//!
//! HTTP statuses and the bodies of errors are those of grpc-gateway's second version (`runtime/errors.go`), which etcd
//! uses since 3.6.

#[cfg(feature = "testing")]
pub mod fuzzing;
mod json;
mod json_request;
pub mod openapi;
mod routes;
mod streams;
pub mod websocket;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::Full;
use quorate_http_server::CallKind;
use quorate_http_server::grpc::frame::PREFIX_BYTES;
use quorate_http_server::grpc::{self, CONTENT_TYPE_GRPC};
use quorate_http_server::pages::response::{self, JSON};
use quorate_member::{Credentials, Member, ReadLength};
use quorate_runtime::bug;
use tonic::{Code, Status};

use self::json::MessageTypes;
use crate::body::ApiBody;
use crate::calls::call::GrpcCall;
use crate::calls::deadline;
use crate::calls::dispatch::dispatch;
use crate::calls::request_body::RequestBody;
use crate::limits::arrival::{self, ArrivalError};
use crate::limits::large_response::{self, LargeResponse};
use crate::limits::memory_budget::Reservation;
use crate::state::{Api, ClientAddress};

/// The beginning of the gateway's paths.
pub const PREFIX: &str = "/v3/";
/// The beginning of the gateway's paths in etcd 3.3.
const OLD_PREFIX: &str = "/v3beta/";

/// Tells the client that the response came from gRPC.
const METADATA_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");
/// Headers with this prefix are passed to gRPC without the prefix.
const METADATA_PREFIX: &str = "grpc-metadata-";

/// Headers that gRPC itself uses. Clients cannot set them.
const RESERVED: [&str; 8] = [
    "content-type",
    "user-agent",
    "grpc-message-type",
    "grpc-encoding",
    "grpc-message",
    "grpc-status",
    "grpc-timeout",
    "te",
];
/// The client's time limit. The gateway accepts some values that gRPC refuses.
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// A JSON request may be this many times as long as the limit for gRPC messages. Base64, field names and numbers in
/// text form make it longer.
const JSON_LENGTH_FACTOR: usize = 4;

/// True if `path` has the gateway's prefix, whether or not a method has that path.
pub fn is_its_path(path: &str) -> bool {
    path.starts_with(PREFIX)
}

/// True also for a path of etcd 3.3.
pub fn is_or_was_its_path(path: &str) -> bool {
    is_its_path(path) || path.starts_with(OLD_PREFIX)
}

/// Responds to a request whose path [is the gateway's](is_its_path).
pub async fn handle(api: Arc<Api>, remote: ClientAddress, parts: Parts, body: RequestBody) -> Response<ApiBody> {
    let Some(method) = routes::find(parts.uri.path()) else {
        return refuse(&Status::not_found("Not Found"));
    };
    let api = match bug!("the-gateway-is-root") {
        true => api.with_credentials(Credentials { common_name: Some("root".to_owned()), token: None }),
        false => api,
    };
    if parts.method != http::Method::POST {
        return refuse(&Status::unimplemented("Method Not Allowed"));
    }
    let time_limit = match time_limit(&parts.headers) {
        Ok(limit) => limit,
        Err(status) => return refuse(&status),
    };
    let deadline = time_limit.map(|limit| api.deadline(method, limit));
    // If too many calls are in flight, this call waits, as a stream of a full gRPC connection would.
    let permit = Arc::clone(&api.gateway_permits).acquire_owned();
    let Some(permit) = deadline::in_time(deadline.as_ref(), permit).await else {
        return refuse(&deadline::time_is_over());
    };
    let permit = permit.expect("the semaphore is never closed");
    let types = MessageTypes::of(method, api.elements_max);
    let limit_bytes = api.message_bytes_max.saturating_mul(JSON_LENGTH_FACTOR);
    let mut request = Request::new(());
    *request.method_mut() = http::Method::POST;
    *request.headers_mut() = metadata(&parts.headers);
    if method.kind() == CallKind::BidiStream {
        let (frames, failure) = streams::frames(body, types.clone(), limit_bytes);
        let request = request.map(|()| RequestBody::new(frames));
        let response = dispatch(GrpcCall { api: Arc::clone(&api), method, remote, deadline, request }).await;
        return streams::handle(&api.streams, response, types, failure, permit).await;
    }
    let framed = match receive(&api, body, limit_bytes).await.and_then(|(text, _reservation)| types.frame(&text)) {
        Ok(framed) => framed,
        Err(status) => {
            // The text of the error may quote a value.
            api.for_call(request.headers()).audit_refusal(method, &remote, &Status::new(status.code(), ""));
            return refuse(&status);
        }
    };
    let request = request.map(|()| RequestBody::new(Full::new(framed)));
    let response = dispatch(GrpcCall { api: Arc::clone(&api), method, remote, deadline, request }).await;
    match method.kind() {
        CallKind::Unary => unary_response(&api, response, types).await,
        _ => streams::handle(&api.streams, response, types, streams::RequestFailure::default(), permit).await,
    }
}

/// Changes a path of etcd 3.3 to the current one.
pub fn rename_old_path(parts: &mut Parts) {
    let Some(rest) = parts.uri.path_and_query().and_then(|path| path.as_str().strip_prefix(OLD_PREFIX)) else { return };
    // This cannot fail, because the rest of a valid path is valid.
    if let Ok(path) = PathAndQuery::try_from(format!("{PREFIX}{rest}")) {
        let mut uri = std::mem::take(&mut parts.uri).into_parts();
        uri.path_and_query = Some(path);
        parts.uri = Uri::from_parts(uri).unwrap_or_default();
    }
}

/// Reads the body of a request.
async fn receive(api: &Api, body: RequestBody, limit_bytes: usize) -> Result<(Bytes, Reservation), Status> {
    arrival::whole(&api.requests, body, limit_bytes).await.map_err(|error| match error {
        ArrivalError::TooLarge => Status::resource_exhausted(format!("the request is larger than {limit_bytes} bytes")),
        ArrivalError::BrokeOff(_) => Status::invalid_argument(error.to_string()),
        ArrivalError::TooSlow | ArrivalError::NoRoom => error.into(),
    })
}

/// The time limit in the request's headers: a number, which may have a sign, and a unit. Zero means no limit, and a
/// negative limit has passed already.
fn time_limit(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(GRPC_TIMEOUT).filter(|value| !value.is_empty()) else { return Ok(None) };
    let text = String::from_utf8_lossy(value.as_bytes());
    let limit = deadline::split(&text).and_then(|(number, unit_nanos)| Some((number.parse::<i64>().ok()?, unit_nanos)));
    let Some((number, unit_nanos)) = limit else {
        return Err(Status::invalid_argument(format!("invalid grpc-timeout: {text}")));
    };
    // As in Go, the multiplication wraps around.
    let nanos = number.wrapping_mul(unit_nanos.cast_signed());
    Ok((nanos != 0).then(|| Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))))
}

/// The headers of the gRPC call, taken from those of the HTTP request.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = match name.as_str().strip_prefix(METADATA_PREFIX) {
            Some(rest) if RESERVED.contains(&rest) => None,
            Some(rest) => HeaderName::from_bytes(rest.as_bytes()).ok(),
            None => (name == AUTHORIZATION).then_some(AUTHORIZATION),
        };
        if let Some(name) = name {
            metadata.append(name, value.clone());
        }
    }
    metadata.insert(CONTENT_TYPE, CONTENT_TYPE_GRPC);
    metadata
}

/// The HTTP response of a unary call.
async fn unary_response(api: &Api, response: Response<ApiBody>, types: MessageTypes) -> Response<ApiBody> {
    if let Some(status) = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok) {
        return refuse(&status);
    }
    let message = match response.into_body() {
        ApiBody::Message(framed) => Ok((framed, Reservation::default())),
        ApiBody::LargeMessage(response) if types.has_rows() && response.left_bytes() > api.responses.read_bytes() => {
            let body = shown_as_it_is_read(api.member.clone(), response, &types);
            return came_over_grpc(response::respond(StatusCode::OK, JSON, Bytes::new()).map(|_: Bytes| body));
        }
        ApiBody::LargeMessage(response) => response.into_rest().await,
        _ => return refuse(&Status::internal("a unary call has the response of a stream")),
    };
    let (framed, mut reservation) = match message {
        Ok(message) => message,
        Err(failure) => return refuse(&failure),
    };
    let (budget, is_small) = (&api.responses, api.responses.is_small(framed.len()));
    let show = move || types.show(framed.slice(PREFIX_BYTES..));
    let shown = if is_small { Ok(show()) } else { api.member.on_reader(ReadLength::Long, show).await };
    match shown.map_err(grpc::status).flatten() {
        Ok(text) => {
            // The text takes the place of the message. It is sent even if no further memory is free.
            budget.try_grow(&mut reservation, text.len());
            let body = large_response::plain(budget, text.into(), reservation);
            came_over_grpc(response::respond(StatusCode::OK, JSON, Bytes::new()).map(|_: Bytes| body))
        }
        Err(status) => refuse(&status),
    }
}

/// Converts a large response piece by piece, as the client takes the text.
fn shown_as_it_is_read(member: Member, response: LargeResponse, types: &MessageTypes) -> ApiBody {
    let showing = types.show_in_pieces(response.left_bytes() - PREFIX_BYTES);
    let text = stream::try_unfold((member, response, showing), |(member, mut response, mut showing)| async move {
        let Some(piece) = response.next().await.transpose()? else { return Ok(None) };
        let show = move || showing.push(&piece).map(|text| (text, showing));
        let (text, showing) = member.on_reader(ReadLength::Long, show).await.map_err(grpc::status)??;
        Ok(Some((Bytes::from(text), (member, response, showing))))
    });
    ApiBody::LongPlain(Box::pin(text.try_filter(|text| std::future::ready(!text.is_empty()))))
}

fn came_over_grpc(mut response: Response<ApiBody>) -> Response<ApiBody> {
    response.headers_mut().insert(METADATA_CONTENT_TYPE, CONTENT_TYPE_GRPC);
    response
}

/// The HTTP response for an error.
pub fn refuse(status: &Status) -> Response<ApiBody> {
    let mut response = response::respond(http_status(status.code()), JSON, json::error(status).to_string().into());
    if status.code() == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_str(status.message())
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, message);
    }
    response
}

/// The HTTP status for a gRPC code, as grpc-gateway defines it.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("three digits"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_metadata_and_authorization_headers_reach_grpc() {
        let headers = HeaderMap::from_iter([
            (AUTHORIZATION, HeaderValue::from_static("token")),
            (HeaderName::from_static("grpc-metadata-hasleader"), HeaderValue::from_static("true")),
            (HeaderName::from_static("grpc-metadata-grpc-timeout"), HeaderValue::from_static("1n")),
            (HeaderName::from_static("grpc-metadata-grpc-encoding"), HeaderValue::from_static("gzip")),
            (HeaderName::from_static("accept"), HeaderValue::from_static("*/*")),
            (CONTENT_TYPE, HeaderValue::from_static(JSON)),
        ]);
        let metadata = metadata(&headers);
        let mut names: Vec<_> = metadata.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["authorization", "content-type", "hasleader"]);
        assert_eq!(metadata[CONTENT_TYPE], "application/grpc");
    }

    #[test]
    fn the_time_limit_is_read_from_the_headers() {
        let limit = |text: &str| {
            let headers = HeaderMap::from_iter([(GRPC_TIMEOUT, HeaderValue::from_str(text).unwrap())]);
            time_limit(&headers).map_err(|status| status.message().to_owned())
        };
        for (text, expected) in [
            ("2S", Some(Duration::from_secs(2))),
            ("100m", Some(Duration::from_millis(100))),
            ("1H", Some(Duration::from_secs(3600))),
            ("+12345678901n", Some(Duration::from_nanos(12_345_678_901))),
            ("-1S", Some(Duration::ZERO)),
            ("0S", None),
            ("", None),
        ] {
            assert_eq!(limit(text), Ok(expected), "{text}");
        }
        for wrong in ["2", "2s", "S", "2 S", "1.5S", "soon", "99999999999999999999S"] {
            assert_eq!(limit(wrong), Err(format!("invalid grpc-timeout: {wrong}")), "{wrong}");
        }
        assert_eq!(time_limit(&HeaderMap::new()).unwrap(), None);
    }

    #[test]
    fn errors_have_grpc_gateways_status_and_json() {
        let response = refuse(&Status::invalid_argument("etcdserver: key is not provided"));
        assert_eq!(response.status(), StatusCode::BAD_REQUEST);
        let ApiBody::Plain(body) = response.into_body() else { panic!("a plain body") };
        assert_eq!(body, r#"{"code":3,"message":"etcdserver: key is not provided"}"#);
        let refused = refuse(&Status::unauthenticated("etcdserver: invalid auth token"));
        assert_eq!(refused.headers()[WWW_AUTHENTICATE], "etcdserver: invalid auth token");
        assert_eq!(http_status(Code::Cancelled).as_u16(), 499);
    }
}
