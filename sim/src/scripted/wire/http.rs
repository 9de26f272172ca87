//! A client of HTTP/1.1 and of WebSockets. Its reads may be given up at any moment without a loss of bytes.

use std::collections::BTreeMap;
use std::fmt;

use bytes::{Buf, Bytes, BytesMut};
use quorate_runtime::io::{AsyncReadExt, AsyncWriteExt};
use quorate_runtime::net::BoxStream;
use serde_json::Value;

use crate::scripted::verdict::{Verdict, patiently, same};

/// A request.
#[derive(Clone, Debug)]
pub struct Ask {
    /// The method and the target.
    line: String,
    headers: BTreeMap<String, String>,
    body: String,
}

impl Ask {
    /// A request such as `GET /version`.
    pub fn new(line: &str) -> Self {
        Self { line: line.to_owned(), headers: BTreeMap::new(), body: String::new() }.with("host", "member")
    }

    /// Sets a header. `name` is in lower case.
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.headers.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Sets the body, and its length.
    pub fn body(self, body: &str) -> Self {
        Self { body: body.to_owned(), ..self }.with("content-length", &body.len().to_string())
    }

    /// Asks for a WebSocket, with the key of the example in RFC 6455.
    pub(crate) fn websocket(self) -> Self {
        let upgrade = self.with("connection", "keep-alive, Upgrade").with("upgrade", "websocket");
        upgrade.with("sec-websocket-version", "13").with("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==")
    }

    /// The request on the wire.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let headers: String = self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        format!("{} HTTP/1.1\r\n{headers}\r\n{}", self.line, self.body).into()
    }
}

impl fmt::Display for Ask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.200} {:?} {:.200}", self.line, self.headers, self.body)
    }
}

/// A response.
#[derive(Debug, Default)]
pub struct Page {
    pub status: u16,
    headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Page {
    /// The value of a header, or the empty text. `name` is in lower case.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Verdict<Value> {
        serde_json::from_slice(&self.body).map_err(|error| format!("{error} in {} {}", self.status, self.text()))
    }

    /// Fails unless the page has this status and this body.
    pub fn is(&self, status: u16, body: &str) -> Verdict {
        same("the page", (self.status, self.text().as_str()), (status, body))
    }

    /// Fails unless the page has this header. An empty `value` demands that it is missing.
    pub fn has(&self, name: &str, value: &str) -> Verdict {
        same(&format!("the header {name}"), self.header(name), value)
    }
}

/// A connection.
pub struct Http {
    stream: BoxStream,
    buffer: BytesMut,
    /// The bytes of the body that are still to come. `None` if it comes in chunks.
    left: Option<usize>,
    /// Bytes of the body after its last whole line.
    unfinished: BytesMut,
}

/// The kinds of frames of a WebSocket.
const TEXT: u8 = 1;
const CLOSE: u8 = 8;

impl Http {
    pub fn new(stream: BoxStream) -> Self {
        Self { stream, buffer: BytesMut::new(), left: Some(0), unfinished: BytesMut::new() }
    }

    pub async fn write(&mut self, bytes: &[u8]) -> Verdict {
        patiently(self.stream.write_all(bytes)).await?.map_err(|error| format!("cannot send: {error}"))
    }

    /// Reads more bytes. Fails if the connection has ended.
    pub(crate) async fn fill(&mut self) -> Verdict {
        self.buffer.reserve(16 << 10);
        match patiently(self.stream.read_buf(&mut self.buffer)).await? {
            Ok(1..) => Ok(()),
            _ => Err("the connection has ended".to_owned()),
        }
    }

    /// The position of `end` in the buffer, once it has come.
    async fn until(&mut self, end: &[u8]) -> Verdict<usize> {
        loop {
            match memchr::memmem::find(&self.buffer, end) {
                Some(at) => return Ok(at),
                None => self.fill().await?,
            }
        }
    }

    async fn at_least(&mut self, bytes: usize) -> Verdict {
        while self.buffer.len() < bytes {
            self.fill().await?;
        }
        Ok(())
    }

    /// Reads a response up to its body.
    pub async fn head(&mut self) -> Verdict<Page> {
        let end = self.until(b"\r\n\r\n").await?;
        let head = String::from_utf8_lossy(&self.buffer.split_to(end + 4)).into_owned();
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        let headers = head.lines().skip(1).filter_map(|line| line.split_once(": "));
        let headers = headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
        let page = Page { status: status.ok_or(format!("no response: {head}"))?, headers, body: Vec::new() };
        let is_chunked = page.header("transfer-encoding") == "chunked";
        self.left = (!is_chunked).then(|| page.header("content-length").parse().unwrap_or(0));
        Ok(page)
    }

    /// The next piece of the body. `None` at its end.
    async fn piece(&mut self) -> Verdict<Option<BytesMut>> {
        if let Some(left) = self.left {
            self.at_least(left).await?;
            self.left = Some(0);
            return Ok((left > 0).then(|| self.buffer.split_to(left)));
        }
        let end = self.until(b"\r\n").await?;
        let length = usize::from_str_radix(&String::from_utf8_lossy(&self.buffer[..end]), 16);
        let length = length.map_err(|error| format!("a chunk without a length: {error}"))?;
        self.at_least(end + length + 4).await?;
        let piece = self.buffer.split_to(end + length + 4).split_off(end + 2).split_to(length);
        self.left = (length == 0).then_some(0);
        Ok((length > 0).then_some(piece))
    }

    /// Reads a whole response.
    pub async fn page(&mut self) -> Verdict<Page> {
        let mut page = self.head().await?;
        while let Some(piece) = self.piece().await? {
            page.body.extend_from_slice(&piece);
        }
        Ok(page)
    }

    /// The next line of the body, with its newline if it has one. `None` at the end of the body.
    pub async fn line(&mut self) -> Verdict<Option<Bytes>> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.unfinished) {
                return Ok(Some(self.unfinished.split_to(end + 1).freeze()));
            }
            match self.piece().await? {
                Some(piece) => self.unfinished.extend_from_slice(&piece),
                None => return Ok(Some(self.unfinished.split().freeze()).filter(|rest| !rest.is_empty())),
            }
        }
    }

    /// Sends a message on a WebSocket. Its mask is zero.
    pub(crate) async fn write_text(&mut self, content: &[u8]) -> Verdict {
        let length = match content.len() {
            length @ ..126 => vec![0x80 | length as u8],
            length @ ..65_536 => [&[0xfe][..], &(length as u16).to_be_bytes()].concat(),
            length => [&[0xff][..], &(length as u64).to_be_bytes()].concat(),
        };
        self.write(&[&[0x80 | TEXT][..], &length, &[0; 4], content].concat()).await
    }

    /// The next message on a WebSocket, or the code with which the server has closed it.
    pub(crate) async fn read_text(&mut self) -> Verdict<Result<Bytes, u16>> {
        let (mut text, mut wanted) = (Vec::new(), TEXT);
        loop {
            let (first_byte, mut content) = self.read_frame().await?;
            match first_byte & 0xf {
                CLOSE => return Ok(Err(content.try_get_u16().unwrap_or(0))),
                kind if kind == wanted => text.extend_from_slice(&content),
                kind => return Err(format!("a WebSocket got a frame of the kind {kind}, not {wanted}")),
            }
            if first_byte & 0x80 != 0 {
                return Ok(Ok(text.into()));
            }
            // A frame of the kind 0 continues the message.
            wanted = 0;
        }
    }

    /// The first byte of the next frame, and its content.
    async fn read_frame(&mut self) -> Verdict<(u8, Bytes)> {
        self.at_least(2).await?;
        let head_bytes = match self.buffer[1] {
            126 => 4,
            127 => 10,
            _ => 2,
        };
        self.at_least(head_bytes).await?;
        let length = if head_bytes == 2 { self.buffer[1].into() } else { (&self.buffer[2..]).get_uint(head_bytes - 2) };
        self.at_least(head_bytes + length as usize).await?;
        let first_byte = self.buffer.split_to(head_bytes)[0];
        Ok((first_byte, self.buffer.split_to(length as usize).freeze()))
    }
}
