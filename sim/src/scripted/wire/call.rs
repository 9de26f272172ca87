//! One call of the v3 API, by any of the ways that a member offers. All ways must give the same responses.

use std::io::{Read as _, Write as _};

use bytes::{Buf, Bytes, BytesMut};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};
use prost::Message;
use quorate_http_server::Method;
use quorate_sim_world::rng::Rng;
use serde_json::Value;
use tonic::{Code, Status};

use super::{Ask, CallResult, Http, Tester, decoded, json};
use crate::scripted::verdict::{Refusal, Verdict, demand, patiently, same};

/// The way that a call takes. A method that the gateway lacks goes by gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Door {
    Grpc,
    /// gRPC with compressed messages.
    Gzip,
    /// The JSON gateway over HTTP/1.1.
    Json,
    /// The JSON gateway over a WebSocket.
    WebSocket,
}

impl Door {
    pub fn draw(rng: &mut Rng) -> Self {
        *rng.pick(&[
            Self::Grpc,
            Self::Grpc,
            Self::Grpc,
            Self::Grpc,
            Self::Gzip,
            Self::Json,
            Self::Json,
            Self::WebSocket,
        ])
    }
}

/// The largest message that gRPC's clients take by default.
const RECEIVE_BYTES_MAX: usize = 4 << 20;

const PREFIX_BYTES: usize = 5;

/// The HTTP status for each gRPC code, as grpc-gateway defines it.
const HTTP_STATUS: [u16; 17] = [200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401];

/// The codes with which a server closes a WebSocket after a call, and when it stops.
const CLOSED: u16 = 1000;
const GOING_AWAY: u16 = 1001;

/// A call that is under way. Dropping it cancels it.
pub struct Call {
    method: Method,
    wire: Wire,
}

enum Wire {
    Grpc(Box<Grpc>),
    /// `unsent` is the head of the request, until it leaves with the first message. `has_head` is true once the head
    /// of the response was read.
    Json {
        http: Http,
        unsent: Vec<u8>,
        has_head: bool,
    },
    WebSocket(Http),
}

struct Grpc {
    requests: SendStream<Bytes>,
    response: ResponseFuture,
    responses: Option<RecvStream>,
    buffer: BytesMut,
    packs: bool,
}

impl Call {
    /// Sends the head of a call.
    pub(super) async fn open(tester: &Tester, method: Method) -> Verdict<Self> {
        let wire = match (tester.door, json::path(method)) {
            (Door::Json, Some(path)) => {
                let mut ask = Ask::new(&format!("POST {path}")).with("transfer-encoding", "chunked");
                for (name, value) in &tester.metadata {
                    let prefix = if name.starts_with("grpc-") { "" } else { "grpc-metadata-" };
                    ask = ask.with(&format!("{prefix}{name}"), value);
                }
                let ask = tester.token.iter().fold(ask, |ask, token| ask.with("authorization", token));
                Wire::Json { http: Http::new(tester.dial().await?), unsent: ask.to_bytes(), has_head: false }
            }
            (Door::WebSocket, Some(path)) => Wire::WebSocket(open_websocket(tester, &path).await?),
            _ => Wire::Grpc(Box::new(Grpc::open(tester, method.path()).await?)),
        };
        if !matches!(wire, Wire::Grpc(_)) {
            tester.allow_hang_up();
        }
        Ok(Self { method, wire })
    }

    /// Sends a request. It is the last one unless the method takes many.
    pub async fn send(&mut self, request: Bytes) -> Verdict {
        let is_last = !json::described(self.method).is_client_streaming();
        match &mut self.wire {
            Wire::Grpc(grpc) => {
                let framed = framed(&request, grpc.packs);
                grpc.send(framed, is_last);
                Ok(())
            }
            Wire::Json { http, unsent, .. } => {
                let text = json::request(self.method, request)?;
                let (length, end) = (format!("{:x}\r\n", text.len()), if is_last { "\r\n0\r\n\r\n" } else { "\r\n" });
                http.write(&[std::mem::take(unsent), length.into_bytes(), text, end.as_bytes().to_vec()].concat()).await
            }
            Wire::WebSocket(http) => http.write_text(&json::request(self.method, request)?).await,
        }
    }

    /// The next response. `None` if the call has ended without an error.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        let method = self.method;
        match &mut self.wire {
            Wire::Grpc(grpc) => grpc.next().await,
            Wire::Json { http, has_head, .. } => next_line(method, http, has_head).await,
            Wire::WebSocket(http) => match http.read_text().await? {
                Ok(text) => of_json(method, &text).map(Some),
                Err(CLOSED | GOING_AWAY) => Ok(None),
                Err(code) => Err(format!("a WebSocket was closed with {code}").into()),
            },
        }
    }

    /// The next response, which must come.
    pub async fn more(&mut self) -> CallResult {
        Ok(self.next().await?.ok_or(format!("{} ended without a response", self.method.name()))?)
    }

    /// The next response, decoded.
    pub async fn read<A: Message + Default>(&mut self) -> Result<A, Refusal> {
        decoded(self.more().await?)
    }

    /// The only response.
    pub async fn only(mut self) -> CallResult {
        let response = self.more().await?;
        demand(self.next().await?.is_none(), "a call has two responses")?;
        Ok(response)
    }
}

/// A message with its prefix.
fn framed(message: &[u8], packs: bool) -> Bytes {
    let packed = packs.then(|| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(message).and_then(|()| encoder.finish()).expect("memory takes everything")
    });
    let message = packed.as_deref().unwrap_or(message);
    [&[u8::from(packs)][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}

fn status_in(headers: &http::HeaderMap) -> Result<bool, Refusal> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != Code::Ok => Err(Refusal(status.code(), status.message().to_owned())),
        status => Ok(status.is_some()),
    }
}

impl Grpc {
    async fn open(tester: &Tester, path: &str) -> Verdict<Self> {
        let packs = tester.door == Door::Gzip;
        let mut request = http::Request::builder().method("POST").uri(format!("http://member{path}"));
        request = request.header("content-type", "application/grpc");
        let metadata = tester.metadata.iter().map(|(name, value)| (*name, value.as_str()));
        let token = tester.token.as_deref().map(|token| ("token", token));
        for (name, value) in metadata.chain(token).chain(packs.then_some(("grpc-encoding", "gzip"))) {
            request = request.header(name, value);
        }
        let request = request.body(()).expect("the parts are valid");
        let mut sender = patiently(tester.http2().await?.ready()).await?.map_err(|error| error.to_string())?;
        let (response, requests) = sender.send_request(request, false).map_err(|error| error.to_string())?;
        Ok(Self { requests, response, responses: None, buffer: BytesMut::new(), packs })
    }

    fn send(&mut self, bytes: Bytes, is_last: bool) {
        // If the member has ended the call already, `next` tells why.
        let _ = self.requests.send_data(bytes, is_last);
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        let broken = |error: h2::Error| match error.reason().filter(|_| error.is_reset()) {
            Some(h2::Reason::ENHANCE_YOUR_CALM) => Refusal(Code::ResourceExhausted, "the stream was reset".to_owned()),
            _ => format!("the stream broke: {error}").into(),
        };
        let responses = match &mut self.responses {
            Some(responses) => responses,
            None => {
                let response = patiently(&mut self.response).await?.map_err(broken)?;
                status_in(response.headers())?;
                let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
                same("the content type", header("content-type"), Some("application/grpc"))?;
                same("the encoding", header("grpc-encoding"), self.packs.then_some("gzip"))?;
                self.responses.insert(response.into_body())
            }
        };
        loop {
            if let Some(length) = self.buffer.get(1..PREFIX_BYTES).map(|mut length| length.get_u32() as usize) {
                demand(length <= RECEIVE_BYTES_MAX, &format!("clients do not take a message of {length} bytes"))?;
                if self.buffer.len() >= PREFIX_BYTES + length {
                    let is_packed = self.buffer.split_to(PREFIX_BYTES)[0] == 1;
                    let message = self.buffer.split_to(length).freeze();
                    return Ok(Some(if is_packed { unpacked(&message)? } else { message }));
                }
            }
            let Some(data) = patiently(responses.data()).await?.transpose().map_err(broken)? else {
                let trailers = patiently(responses.trailers()).await?.map_err(broken)?;
                let has_status = status_in(&trailers.unwrap_or_default())?;
                demand(has_status && self.buffer.is_empty(), "a call ended in a message, or without a status")?;
                return Ok(None);
            };
            responses.flow_control().release_capacity(data.len()).map_err(broken)?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

fn unpacked(packed: &[u8]) -> Verdict<Bytes> {
    let mut message = Vec::new();
    GzDecoder::new(packed).read_to_end(&mut message).map_err(|error| format!("no gzip: {error}"))?;
    Ok(message.into())
}

/// Opens a WebSocket. A token goes into a cookie or into the subprotocols, as the length of the path decides.
async fn open_websocket(tester: &Tester, path: &str) -> Verdict<Http> {
    let ask = Ask::new(&format!("GET {path}")).websocket();
    let (ask, protocol) = match &tester.token {
        None => (ask, ""),
        Some(token) if path.len().is_multiple_of(2) => (ask.with("cookie", &format!("a=b; token={token}")), ""),
        Some(token) => (ask.with("sec-websocket-protocol", &format!("Bearer, {token}")), "Bearer"),
    };
    let mut http = Http::new(tester.dial().await?);
    http.write(&ask.to_bytes()).await?;
    let head = http.head().await?;
    head.is(101, "")?;
    head.has("sec-websocket-accept", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")?;
    head.has("sec-websocket-protocol", protocol)?;
    head.has("upgrade", "websocket")?;
    head.has("connection", "Upgrade")?;
    head.has("access-control-allow-origin", "")?;
    Ok(http)
}

async fn next_line(method: Method, http: &mut Http, has_head: &mut bool) -> Result<Option<Bytes>, Refusal> {
    let head = if *has_head { None } else { Some(http.head().await?) };
    *has_head = true;
    let next = http.line().await?.map(|line| of_json(method, &line)).transpose();
    if let Some(head) = head.filter(|_| next != Ok(None)) {
        let (code, message) = next.as_ref().err().map_or((Code::Ok, ""), |Refusal(code, message)| (*code, message));
        same(&format!("the HTTP status for {code:?} {message}"), head.status, HTTP_STATUS[code as usize])?;
        head.has("content-type", "application/json")?;
        head.has("grpc-metadata-content-type", if code == Code::Ok { "application/grpc" } else { "" })?;
        if !json::described(method).is_server_streaming() {
            head.has("www-authenticate", if code == Code::Unauthenticated { message } else { "" })?;
        }
    }
    next
}

/// Reads a response or an error of the gateway.
fn of_json(method: Method, text: &[u8]) -> CallResult {
    let value: Value = serde_json::from_slice(text).map_err(|error| format!("{error} in {}", text.escape_ascii()))?;
    let is_stream = json::described(method).is_server_streaming();
    let (response, error) = if is_stream { (&value["result"], &value["error"]) } else { (&value, &value) };
    match error["code"].as_i64() {
        Some(code) => Err(Refusal(Code::from_i32(code as i32), error["message"].as_str().unwrap_or("").to_owned())),
        None => Ok(json::response(method, response)?),
    }
}
