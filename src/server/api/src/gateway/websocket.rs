//! Offers the gateway's paths over WebSockets, for clients such as web pages that cannot stream a request body.
//!
//! A WebSocket request becomes a POST. Its body consists of the client's messages, text or binary, each followed by a
//! newline. Each line of the response becomes a text message. For a method with one request, the first message is the
//! whole body. The WebSocket closes when the call ends, and the call ends when the client closes the WebSocket.
//!
//! Web pages cannot set headers. So a bearer token may also come as a subprotocol (`Bearer, TOKEN`) or in the cookie
//! `token`. These forms, the handshake and its errors are those of github.com/tmc/grpc-websocket-proxy, which etcd
//! wraps around its gateway.
//!
//! Nothing is queued without limit: the next message is read when the call has taken the previous one, and the next
//! line is made when the client's socket has taken the previous one. The codec needs no random numbers, because only
//! clients mask their frames.
//!
//! After the upgrade the HTTP server runs the call (`after_http`).

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine as _, alphabet};
use bytes::Bytes;
use futures_util::stream::{self, SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::upgrade::OnUpgrade;
use quorate_http::UpgradedStream;
use quorate_http_server::pages::response;
use quorate_http_server::{AfterHttp, CallKind};
use quorate_runtime::sync::mpsc;
use quorate_runtime::{clock, select};
use sha1::{Digest as _, Sha1};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::{Error as SocketError, ProtocolError};
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::frame::{Frame as SocketFrame, Utf8Bytes};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Message, Role, WebSocketConfig};

use super::{JSON_LENGTH_FACTOR, routes};
use crate::body::ApiBody;
use crate::calls::request_body::RequestBody;
use crate::state::{Api, ClientAddress};

/// The only version of the protocol.
const VERSION: &str = "13";
/// The server appends this to the client's key before it hashes the key (RFC 6455, 1.3).
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const KEY_BYTES: usize = 16;
/// The base64 of the handshake's key. Like Go's decoder, it ignores unused bits of the last character.
const KEY_ENCODING: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// The only authentication scheme.
const BEARER: &str = "Bearer";
const TOKEN_COOKIE: &str = "token";

/// How much a WebSocket reads at once. Most messages are small.
const READ_BUFFER_BYTES: usize = 8 << 10;
/// How long the client may take to receive the last messages and to close its side.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

type Socket = WebSocketStream<UpgradedStream>;

/// True if a request asks for a WebSocket.
pub fn is_asked_for(headers: &HeaderMap) -> bool {
    has_token(headers, &CONNECTION, "upgrade") && has_token(headers, &UPGRADE, "websocket")
}

/// Accepts or refuses a request for a WebSocket. If it accepts, the call runs after the upgrade.
pub fn accept(api: Arc<Api>, remote: ClientAddress, mut parts: Parts) -> Response<ApiBody> {
    if parts.method != Method::GET {
        return refuse(StatusCode::METHOD_NOT_ALLOWED);
    }
    if !has_token(&parts.headers, &SEC_WEBSOCKET_VERSION, VERSION) {
        return refuse(StatusCode::BAD_REQUEST);
    }
    let Some(accepted) = parts.headers.get(SEC_WEBSOCKET_KEY).and_then(accept_key) else {
        return refuse(StatusCode::BAD_REQUEST);
    };
    let extensions = &mut parts.extensions;
    let (Some(upgrade), Some(after)) = (extensions.remove::<OnUpgrade>(), extensions.remove::<AfterHttp>()) else {
        // The connection does not support upgrades.
        return refuse(StatusCode::INTERNAL_SERVER_ERROR);
    };
    let mut response = Response::new(ApiBody::Empty);
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accepted);
    let protocol = parts.headers.get(SEC_WEBSOCKET_PROTOCOL);
    if protocol.is_some_and(|protocol| protocol.as_bytes().starts_with(BEARER.as_bytes())) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    after.leave(Box::pin(run(api, remote, post(&parts), upgrade)));
    response
}

/// An error as gorilla/websocket writes it.
fn refuse(status: StatusCode) -> Response<ApiBody> {
    let mut response = response::error(status, status.canonical_reason().unwrap_or_default());
    response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static(VERSION));
    response
}

/// True if a header called `name` has `token` in its comma-separated list.
fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    let mut values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.any(|list| list.split(',').any(|word| word.trim().eq_ignore_ascii_case(token)))
}

/// The response to the client's key, which proves that the server speaks the protocol. `None` if the key is invalid.
pub fn accept_key(key: &HeaderValue) -> Option<HeaderValue> {
    KEY_ENCODING.decode(key).ok().filter(|key| key.len() == KEY_BYTES)?;
    let digest = Sha1::new().chain_update(key).chain_update(KEY_SUFFIX).finalize();
    HeaderValue::try_from(KEY_ENCODING.encode(digest)).ok()
}

/// The head of the POST for the call: the path and the token of the WebSocket request.
fn post(asked: &Parts) -> Parts {
    let mut request = Request::new(());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = asked.uri.clone();
    if let Some(token) = token(&asked.headers) {
        request.headers_mut().insert(AUTHORIZATION, token);
    }
    request.into_parts().0
}

/// The token from the cookie, or otherwise from the subprotocols. If the client lists subprotocols but no
/// `Bearer, TOKEN`, the token is empty.
pub fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let bearer = |token: &str| HeaderValue::try_from(format!("{BEARER} {token}")).ok();
    let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies = cookies.flat_map(|value| value.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
    if let Some((_, token)) = cookies.find(|(name, _)| *name == TOKEN_COOKIE) {
        let unquoted = token.strip_prefix('"').and_then(|token| token.strip_suffix('"'));
        return bearer(unquoted.unwrap_or(token));
    }
    let protocols = headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok().filter(|protocols| !protocols.is_empty())?;
    match protocols.split_once("Bearer,") {
        Some((_, token)) => bearer(token.trim_matches(' ')),
        None => Some(HeaderValue::from_static("")),
    }
}

/// Runs a WebSocket until it is closed.
async fn run(api: Arc<Api>, remote: ClientAddress, parts: Parts, upgrade: OnUpgrade) {
    let upgraded = match upgrade.await {
        Ok(upgraded) => UpgradedStream::new(upgraded),
        Err(error) => {
            tracing::debug!(%error, "a WebSocket failed before its first message");
            return;
        }
    };
    let limit_bytes = api.message_bytes_max.saturating_mul(JSON_LENGTH_FACTOR);
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_message_size(Some(limit_bytes))
        .max_frame_size(Some(limit_bytes));
    let (mut sink, mut incoming) = WebSocketStream::from_raw_socket(upgraded, Role::Server, Some(config)).await.split();
    let code = serve(&api, remote, parts, &mut sink, &mut incoming).await;
    let end = async {
        if let Some(code) = code {
            sink.send(Message::Close(Some(CloseFrame { code, reason: "".into() }))).await?;
        }
        // Reads until the client has closed its side. If data remained unread, the operating system would discard the
        // server's last messages.
        while incoming.next().await.transpose()?.is_some() {}
        Ok::<_, SocketError>(())
    };
    match clock::timeout(&*api.rt, CLOSE_WAIT, end).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "a WebSocket failed while it was closed"),
        Err(_) => tracing::debug!("the client of a WebSocket did not close it in time"),
    }
}

/// Runs the call. Returns the code with which to close the WebSocket, or `None` if the client has closed it or is gone.
async fn serve(
    api: &Arc<Api>,
    remote: ClientAddress,
    parts: Parts,
    sink: &mut SplitSink<Socket, Message>,
    incoming: &mut SplitStream<Socket>,
) -> Option<CloseCode> {
    // The queue holds one message: the next one is read while the call takes the previous one.
    let (sender, messages) = mpsc::channel(1);
    let is_one_message = routes::find(parts.uri.path()).is_some_and(|method| method.kind() != CallKind::BidiStream);
    let sender = if is_one_message {
        let first = select! {
            biased;
            () = api.draining() => return Some(CloseCode::Away),
            first = next(incoming) => first,
        };
        match first {
            Ok(message) => sender.try_send(message).expect("the queue is empty"),
            Err(code) => return code,
        }
        // The body ends after this message.
        drop(sender);
        None
    } else {
        Some(sender)
    };
    let body = stream::unfold(messages, |mut messages| async move {
        let message: Bytes = messages.recv().await?;
        Some((stream::iter([message, Bytes::from_static(b"\n")]), messages))
    });
    let body = StreamBody::new(body.flatten().map(|data| Ok::<_, Infallible>(Frame::data(data))));
    let call = async {
        let response = super::handle(Arc::clone(api), remote, parts, RequestBody::new(body)).await;
        send(response.into_body(), sink).await
    };
    select! {
        biased;
        code = receive(incoming, sender) => code,
        sent = call => match sent {
            Ok(CloseCode::Normal) if api.is_draining() => Some(CloseCode::Away),
            Ok(code) => Some(code),
            Err(error) => code_for(&error),
        }
    }
}

/// The client's next message, or the code with which to close the WebSocket.
async fn next(incoming: &mut SplitStream<Socket>) -> Result<Bytes, Option<CloseCode>> {
    loop {
        match incoming.next().await {
            Some(Ok(Message::Text(text))) => return Ok(text.into()),
            Some(Ok(Message::Binary(data))) => return Ok(data),
            // The codec responds to pings. It also responds to the client's close, and then the stream ends.
            Some(Ok(_)) => {}
            Some(Err(error)) => return Err(code_for(&error)),
            None => return Err(None),
        }
    }
}

/// Passes the client's messages to the call until the WebSocket is closed or fails. Returns the close code to send, if
/// any. Once the call has dropped its request body, further messages are discarded.
async fn receive(incoming: &mut SplitStream<Socket>, mut sender: Option<mpsc::Sender<Bytes>>) -> Option<CloseCode> {
    loop {
        let message = match next(incoming).await {
            Ok(message) => message,
            Err(code) => return code,
        };
        if let Some(call) = &sender
            && call.send(message).await.is_err()
        {
            sender = None;
        }
    }
}

/// Sends each line of `body` as a text message. Returns the code with which to close the WebSocket.
async fn send(mut body: ApiBody, sink: &mut SplitSink<Socket, Message>) -> Result<CloseCode, SocketError> {
    if let ApiBody::LargePlain(mut response) = body {
        // One message in many frames, so that the memory budget keeps the rest, and can drop it.
        let mut kind = Data::Text;
        while let Some(Ok(piece)) = response.next().await {
            let kind = OpCode::Data(std::mem::replace(&mut kind, Data::Continue));
            sink.send(Message::Frame(SocketFrame::message(piece, kind, response.left_bytes() == 0))).await?;
        }
        return Ok(if response.left_bytes() == 0 { CloseCode::Normal } else { CloseCode::Policy });
    }
    if let ApiBody::LongPlain(mut text) = body {
        let mut kind = Data::Text;
        while let Some(piece) = text.next().await {
            let Ok(piece) = piece else { return Ok(CloseCode::Policy) };
            let kind = OpCode::Data(std::mem::replace(&mut kind, Data::Continue));
            sink.send(Message::Frame(SocketFrame::message(piece, kind, false))).await?;
        }
        sink.send(Message::Frame(SocketFrame::message(Bytes::new(), OpCode::Data(kind), true))).await?;
        return Ok(CloseCode::Normal);
    }
    if matches!(body, ApiBody::InPieces(_)) {
        // Each piece is a line, or a part of one.
        let mut kind = Data::Text;
        while let Some(piece) = body.frame().await.and_then(|frame| frame.ok()?.into_data().ok()) {
            let ends_line = piece.ends_with(b"\n");
            let text = piece.slice(..piece.len() - usize::from(ends_line));
            sink.send(Message::Frame(SocketFrame::message(text, OpCode::Data(kind), ends_line))).await?;
            kind = if ends_line { Data::Text } else { Data::Continue };
        }
        return Ok(if kind == Data::Text { CloseCode::Normal } else { CloseCode::Policy });
    }
    // The frames of all other bodies consist of whole lines.
    while let Some(Ok(frame)) = body.frame().await {
        let Ok(data) = frame.into_data() else { continue };
        for line in data.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            let text =
                Utf8Bytes::try_from(data.slice_ref(line)).map_err(|_| SocketError::Utf8("no text".to_owned()))?;
            sink.send(Message::Text(text)).await?;
        }
    }
    Ok(CloseCode::Normal)
}

/// The close code that tells the client its mistake. `None` if the client cannot receive it any more.
fn code_for(error: &SocketError) -> Option<CloseCode> {
    tracing::debug!(%error, "a WebSocket ends with an error");
    match error {
        SocketError::Capacity(_) => Some(CloseCode::Size),
        SocketError::Utf8(_) => Some(CloseCode::Invalid),
        // The client is gone without a close.
        SocketError::Protocol(ProtocolError::ResetWithoutClosingHandshake) => None,
        SocketError::Protocol(_) => Some(CloseCode::Protocol),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(given: &[(HeaderName, &'static str)]) -> HeaderMap {
        given.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn an_upgrade_is_found_in_lists_of_tokens() {
        let asked = |connection, upgrade| is_asked_for(&headers(&[(CONNECTION, connection), (UPGRADE, upgrade)]));
        assert!(asked("Upgrade", "websocket") && asked("keep-alive, upgrade", "h2c,WebSocket"));
        assert!(!asked("keep-alive", "websocket") && !asked("upgrade", "h2c") && !asked("upgraded", "websocket"));
        let split = headers(&[(CONNECTION, "keep-alive"), (CONNECTION, "Upgrade"), (UPGRADE, "websocket")]);
        assert!(is_asked_for(&split));
    }

    #[test]
    fn a_websocket_key_gets_the_standards_response() {
        let accepted = |key| accept_key(&HeaderValue::from_static(key));
        assert_eq!(accepted("dGhlIHNhbXBsZSBub25jZQ==").unwrap(), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert!(accepted("dGhlIHNhbXBsZSBub25jZR==").is_some(), "Go takes it");
        for wrong in ["", "dGhlIHNhbXBsZSBub25jZQ", "c2hvcnQ=", "dGhlIHNhbXBsZSBub25jZSBsb25n", "no base64 at all=="] {
            assert_eq!(accepted(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn tokens_come_from_the_cookie_or_the_subprotocol() {
        let of = |given: &[(HeaderName, &'static str)]| {
            token(&headers(given)).map(|token| token.to_str().unwrap().to_owned())
        };
        assert_eq!(of(&[]), None);
        for protocols in ["Bearer, abc.7", "Bearer,abc.7", "Bearer,  abc.7 "] {
            assert_eq!(of(&[(SEC_WEBSOCKET_PROTOCOL, protocols)]).as_deref(), Some("Bearer abc.7"), "{protocols}");
        }
        assert_eq!(of(&[(SEC_WEBSOCKET_PROTOCOL, "chat")]).as_deref(), Some(""));
        let both = [(SEC_WEBSOCKET_PROTOCOL, "Bearer, abc"), (COOKIE, "a=b; token=\"xyz\"; token=second")];
        assert_eq!(of(&both).as_deref(), Some("Bearer xyz"));
        assert_eq!(of(&[(COOKIE, "tokens=x")]), None);
    }

    #[test]
    fn an_invalid_handshake_is_refused() {
        let refused = refuse(StatusCode::BAD_REQUEST);
        assert_eq!(refused.headers()[SEC_WEBSOCKET_VERSION], VERSION);
        let ApiBody::Plain(body) = refused.into_body() else { panic!("a plain body") };
        assert_eq!(body, "Bad Request\n");
    }
}
