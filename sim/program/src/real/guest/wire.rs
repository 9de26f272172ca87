//! Reads a copy of the bytes of one connection, and tells the calls in them: gRPC, or JSON over HTTP/1.
//!
//! A proxy that spoke HTTP itself would also respond to pings for a frozen member, and so mislead the program.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MethodDescriptor};
use serde_json::Value;

/// A connection with a larger message is not read any further.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The paths of the JSON gateway whose calls are judged, with their methods.
const GATEWAY: [(&str, &str); 11] = [
    ("kv/range", "Range"),
    ("kv/put", "Put"),
    ("kv/deleterange", "DeleteRange"),
    ("kv/txn", "Txn"),
    ("watch", "Watch"),
    ("lease/grant", "LeaseGrant"),
    ("lease/revoke", "LeaseRevoke"),
    ("kv/lease/revoke", "LeaseRevoke"),
    ("lease/keepalive", "LeaseKeepAlive"),
    ("lock/lock", "Lock"),
    ("election/campaign", "Campaign"),
];

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build has made them"));

/// The sender of bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Program,
    Member,
}

/// What happens on a stream, which is one call.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Opened {
        method: String,
        requires_leader: bool,
        /// The time that the program gives the call.
        timeout: Option<Duration>,
        /// True for etcd's Go client, which opens a broken watch again for as long as the program wants it.
        resumes: bool,
    },
    /// A message of the program, encoded as in gRPC.
    Request(Bytes),
    Response(Bytes),
    /// The member has ended the stream, perhaps with an error.
    Ended(Option<String>),
    /// The program has ended the stream.
    Abandoned,
}

/// Steps, each with the number of its stream.
pub type Steps = Vec<(u32, Step)>;

/// Both directions of a connection.
#[derive(Default)]
pub struct Wire {
    is_http2: Option<bool>,
    halves: [Half; 2],
    /// HTTP/1: the method of each call that is judged, until its response has ended.
    methods: BTreeMap<u32, MethodDescriptor>,
}

#[derive(Default)]
struct Half {
    unread: BytesMut,
    /// The beginning of the next message of each stream.
    messages: BTreeMap<u32, BytesMut>,
    /// HTTP/2: the fragments of a header block, and whether it ends its stream.
    block: (Vec<u8>, bool),
    hpack: httlib_hpack::Decoder<'static>,
    /// HTTP/1: the number of the current call, the rest of its body, and its error.
    call: u32,
    body: Option<Body>,
    error: Option<String>,
}

#[derive(Clone, Copy)]
enum Body {
    Bytes(usize),
    /// The next line has the size of a chunk, or ends the previous chunk.
    ChunkSize,
    Chunk(usize),
    Trailers,
}

impl Wire {
    /// Takes the next bytes of one side. After an error the connection cannot be read any further.
    pub fn feed(&mut self, side: Side, bytes: &[u8]) -> Result<Steps, String> {
        self.halves[side as usize].unread.extend_from_slice(bytes);
        let first = &mut self.halves[Side::Program as usize].unread;
        if self.is_http2.is_none() && (first.len() >= PREFACE.len() || !PREFACE.starts_with(first)) {
            self.is_http2 = Some(first.starts_with(PREFACE));
            first.advance(if first.starts_with(PREFACE) { PREFACE.len() } else { 0 });
        }
        let mut steps = Steps::new();
        let half = &mut self.halves[side as usize];
        match self.is_http2 {
            Some(true) => while half.frame(side, &mut steps)? {},
            Some(false) => while half.http1(side, &mut self.methods, &mut steps)? {},
            None => {}
        }
        if half.unread.len() + half.block.0.len() + half.messages.values().map(BytesMut::len).sum::<usize>()
            > MESSAGE_BYTES_MAX
        {
            return Err("a message is too large".to_owned());
        }
        Ok(steps)
    }
}

fn message_of(side: Side, message: Bytes) -> Step {
    if side == Side::Program { Step::Request(message) } else { Step::Response(message) }
}

impl Half {
    /// Reads a frame of HTTP/2 (RFC 9113). False if it has not arrived in full.
    fn frame(&mut self, side: Side, steps: &mut Steps) -> Result<bool, String> {
        const DATA: u8 = 0;
        const HEADERS: u8 = 1;
        const RST_STREAM: u8 = 3;
        const CONTINUATION: u8 = 9;
        let Some(mut head) = self.unread.get(..9) else { return Ok(false) };
        let (length, kind, flags, stream) = (head.get_uint(3) as usize, head.get_u8(), head.get_u8(), head.get_u32());
        if self.unread.len() < 9 + length {
            return Ok(false);
        }
        let [ends_stream, ends_block, is_padded, has_priority] = [0x1, 0x4, 0x8, 0x20].map(|flag| flags & flag != 0);
        let frame = self.unread.split_to(9 + length);
        let is_padded = is_padded && kind <= HEADERS;
        let padding = frame.get(9).filter(|_| is_padded).map_or(0, |padding| usize::from(*padding));
        let start = 9 + usize::from(is_padded) + if kind == HEADERS && has_priority { 5 } else { 0 };
        let payload = frame.get(start..frame.len().saturating_sub(padding)).ok_or("a frame is damaged")?;
        match kind {
            DATA => {
                let pending = self.messages.entry(stream).or_default();
                pending.extend_from_slice(payload);
                while let Some(message) = grpc_message(pending)? {
                    steps.push((stream, message_of(side, message)));
                }
                if pending.is_empty() {
                    self.messages.remove(&stream);
                }
            }
            HEADERS | CONTINUATION => {
                self.block.0.extend_from_slice(payload);
                self.block.1 |= kind == HEADERS && ends_stream;
                if ends_block {
                    steps.extend(self.headers(side)?.map(|step| (stream, step)));
                }
            }
            RST_STREAM => {
                self.messages.remove(&stream);
                let reset = Step::Ended(Some("the stream was reset".to_owned()));
                steps.push((stream, if side == Side::Program { Step::Abandoned } else { reset }));
            }
            _ => {}
        }
        Ok(true)
    }

    fn headers(&mut self, side: Side) -> Result<Option<Step>, String> {
        let ((mut block, ends_stream), mut fields) = (std::mem::take(&mut self.block), Vec::new());
        self.hpack.decode(&mut block, &mut fields).map_err(|error| format!("headers are damaged: {error}"))?;
        let field = |name: &str| {
            fields.iter().find(|field| field.0 == name.as_bytes()).map(|field| String::from_utf8_lossy(&field.1))
        };
        if side == Side::Member {
            let has_failed = field("grpc-status").is_some_and(|status| status != "0");
            let error = has_failed.then(|| field("grpc-message").unwrap_or_default().replace("%20", " "));
            return Ok(ends_stream.then_some(Step::Ended(error)));
        }
        let Some(path) = field(":path") else { return Ok(None) };
        if !field("content-type").is_some_and(|kind| kind.starts_with("application/grpc")) {
            return Err("it has HTTP/2 without gRPC".to_owned());
        }
        // The health service has a method `Watch`, too.
        let method = if path.starts_with("/grpc.") { &path } else { path.rsplit('/').next().unwrap_or_default() };
        let timeout = field("grpc-timeout").and_then(|text| grpc_timeout(&text));
        Ok(Some(Step::Opened {
            method: method.to_owned(),
            requires_leader: field("hasleader").is_some(),
            timeout,
            resumes: field("client-api-version").is_some(),
        }))
    }

    /// Reads the next part of an HTTP/1 message. False if it has not arrived.
    fn http1(
        &mut self,
        side: Side,
        methods: &mut BTreeMap<u32, MethodDescriptor>,
        steps: &mut Steps,
    ) -> Result<bool, String> {
        self.body = match self.body {
            None => return self.head(side, methods, steps),
            Some(Body::Bytes(0)) => {
                self.messages.clear();
                if side == Side::Member {
                    methods.remove(&self.call);
                    steps.push((self.call, Step::Ended(self.error.take())));
                }
                None
            }
            Some(Body::Bytes(_) | Body::Chunk(_)) if self.unread.is_empty() => return Ok(false),
            Some(body @ (Body::Bytes(left) | Body::Chunk(left))) => {
                let piece = self.unread.split_to(left.min(self.unread.len()));
                if let Some(method) = methods.get(&self.call) {
                    self.json(side, method, &piece, steps)?;
                }
                Some(match (body, left - piece.len()) {
                    (Body::Chunk(_), 0) => Body::ChunkSize,
                    (Body::Chunk(_), left) => Body::Chunk(left),
                    (_, left) => Body::Bytes(left),
                })
            }
            Some(body) => {
                let Some(end) = memchr::memchr(b'\n', &self.unread) else { return Ok(false) };
                let line = self.unread.split_to(end + 1);
                Some(match (body, line.trim_ascii().is_empty()) {
                    (Body::Trailers, true) => Body::Bytes(0),
                    (Body::Trailers, false) | (_, true) => body,
                    _ => match httparse::parse_chunk_size(&line) {
                        Ok(httparse::Status::Complete((_, 0))) => Body::Trailers,
                        Ok(httparse::Status::Complete((_, size))) => Body::Chunk(size as usize),
                        _ => return Err("a chunk is damaged".to_owned()),
                    },
                })
            }
        };
        Ok(true)
    }

    fn head(
        &mut self,
        side: Side,
        methods: &mut BTreeMap<u32, MethodDescriptor>,
        steps: &mut Steps,
    ) -> Result<bool, String> {
        let mut fields = [httparse::EMPTY_HEADER; 100];
        let (parsed, path, status) = if side == Side::Program {
            let mut request = httparse::Request::new(&mut fields);
            (request.parse(&self.unread), request.path.filter(|_| request.method != Some("HEAD")), None)
        } else {
            let mut response = httparse::Response::new(&mut fields);
            (response.parse(&self.unread), None, response.code)
        };
        let httparse::Status::Complete(length) = parsed.map_err(|_| "it has neither gRPC nor plain HTTP")? else {
            return Ok(false);
        };
        let field = |name: &str| fields.iter().find(|field| field.name.eq_ignore_ascii_case(name));
        if field("upgrade").is_some() || (side == Side::Program && path.is_none()) {
            return Err("it has a WebSocket or a HEAD request".to_owned());
        }
        if status != Some(100) {
            self.call += 1;
            let size = field("content-length").and_then(|field| str::from_utf8(field.value).ok()?.trim().parse().ok());
            let rest = if side == Side::Program { 0 } else { usize::MAX };
            self.body = Some(field("transfer-encoding").map_or(Body::Bytes(size.unwrap_or(rest)), |_| Body::ChunkSize));
            self.error = status.filter(|status| *status >= 400).map(|status| format!("HTTP status {status}"));
        }
        if let Some(path) = path {
            let path = path.split('?').next().unwrap_or_default();
            let below = path.strip_prefix("/v3").and_then(|rest| Some(rest.split_once('/')?.1));
            let name = GATEWAY.iter().find(|(known, _)| below == Some(known)).map(|(_, name)| *name);
            let services = POOL.services().filter(|service| !service.full_name().starts_with("grpc."));
            let mut all = services.flat_map(|service| service.methods().collect::<Vec<_>>());
            methods.extend(all.find(|method| name == Some(method.name())).map(|method| (self.call, method)));
            let method = name.unwrap_or(if path.starts_with("/v2/") { "v2 API" } else { path }).to_owned();
            let requires_leader = field("grpc-metadata-hasleader").is_some();
            let timeout = field("grpc-timeout").and_then(|field| grpc_timeout(str::from_utf8(field.value).ok()?));
            steps.push((self.call, Step::Opened { method, requires_leader, timeout, resumes: false }));
        }
        self.unread.advance(length);
        Ok(true)
    }

    /// Takes a piece of a body, which has one JSON object for each message.
    fn json(&mut self, side: Side, method: &MethodDescriptor, piece: &[u8], steps: &mut Steps) -> Result<(), String> {
        let pending = self.messages.entry(self.call).or_default();
        pending.extend_from_slice(piece);
        let mut values = serde_json::Deserializer::from_slice(pending).into_iter::<Value>();
        while let Some(Ok(value)) = values.next() {
            if side == Side::Member && (self.error.is_some() || value.get("error").is_some()) {
                let texts = [&value["message"], &value["error"]["message"], &value["error"]];
                self.error = texts.into_iter().find_map(Value::as_str).map(str::to_owned).or(self.error.take());
                continue;
            }
            let kind = if side == Side::Program { method.input() } else { method.output() };
            let value = value.get("result").filter(|_| side == Side::Member).unwrap_or(&value);
            let options = DeserializeOptions::new().deny_unknown_fields(false);
            let message = DynamicMessage::deserialize_with_options(kind, value, &options);
            let message = message.map_err(|_| format!("the JSON of a call of {} is unusual", method.name()))?;
            steps.push((self.call, message_of(side, message.encode_to_vec().into())));
        }
        let read = values.byte_offset();
        pending.advance(read);
        Ok(())
    }
}

fn grpc_timeout(text: &str) -> Option<Duration> {
    let units = [
        ('n', 1),
        ('u', 1_000),
        ('m', 1_000_000),
        ('S', 1_000_000_000),
        ('M', 60_000_000_000),
        ('H', 3_600_000_000_000),
    ];
    units.into_iter().find_map(|(unit, ns)| Some(Duration::from_nanos(ns) * text.strip_suffix(unit)?.parse().ok()?))
}

/// Takes the first gRPC message from `pending`, if it is whole.
fn grpc_message(pending: &mut BytesMut) -> Result<Option<Bytes>, String> {
    let Some(mut head) = pending.get(..5) else { return Ok(None) };
    let (is_compressed, length) = (head.get_u8() != 0, head.get_u32() as usize);
    if pending.len() < 5 + length {
        return Ok(None);
    }
    let message = pending.split_to(5 + length).freeze().slice(5..);
    if !is_compressed {
        return Ok(Some(message));
    }
    let mut plain = Vec::new();
    let read = flate2::read::GzDecoder::new(&message[..]).take(MESSAGE_BYTES_MAX as u64).read_to_end(&mut plain);
    read.map(|_| Some(plain.into())).map_err(|_| "a message is compressed, and not with gzip".to_owned())
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb as pb;

    use super::*;

    fn bytewise(wire: &mut Wire, side: Side, bytes: &[u8]) -> Vec<Step> {
        bytes.chunks(1).flat_map(|byte| wire.feed(side, byte).unwrap()).map(|(_, step)| step).collect()
    }

    #[test]
    fn a_call_of_the_gateway_is_read_in_any_pieces() {
        let mut wire = Wire::default();
        let request = b"POST /v3beta/lease/keepalive HTTP/1.1\r\nContent-Length: 10\r\n\r\n{\"ID\":\"7\"}";
        let opened =
            Step::Opened { method: "LeaseKeepAlive".to_owned(), requires_leader: false, timeout: None, resumes: false };
        let renewal = pb::LeaseKeepAliveRequest { id: 7 }.encode_to_vec().into();
        assert_eq!(bytewise(&mut wire, Side::Program, request), [opened, Step::Request(renewal)]);
        let response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\
            14\r\n{\"result\":{\"TTL\":5}}\r\n1a\r\n{\"error\":{\"message\":\"no\"}}\r\n0\r\nA: b\r\n\r\n";
        let renewed = pb::LeaseKeepAliveResponse { ttl: 5, ..Default::default() }.encode_to_vec().into();
        let ended = Step::Ended(Some("no".to_owned()));
        assert_eq!(bytewise(&mut wire, Side::Member, response), [Step::Response(renewed), ended]);
    }

    #[test]
    fn padding_is_no_part_of_a_message_and_other_protocols_are_refused() {
        let frames = [
            PREFACE,
            &[0, 0, 9, 0, 8, 0, 0, 0, 1, 2, 0, 0, 0, 0, 1, 42, 0, 0],
            &[0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, 8],
        ];
        let steps = bytewise(&mut Wire::default(), Side::Program, &frames.concat());
        assert_eq!(steps, [Step::Request(Bytes::from_static(&[42])), Step::Abandoned]);
        assert!(Wire::default().feed(Side::Program, b"\x16\x03\x01\x02\x00").is_err());
    }
}
