//! A client for etcd's v2 API, its JSON gateway and its WebSockets. HTTP/1.1 carries one request at a time, so each client
//! has a connection of its own.
//!
//! The client writes its requests itself, and keeps nothing of a response but its status. It shares the cores with the
//! server, and a general HTTP client would take nearly as much CPU time as the server that is measured.

use std::fmt::Display;
use std::mem::MaybeUninit;
use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{SinkExt as _, StreamExt as _};
use httparse::Status::Complete;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use super::grpc::CallError;

/// The highest number of headers in a response.
const HEADERS_MAX: usize = 32;

/// The buffer has at least this much room before each read.
const READ_BYTES: usize = 4096;

/// A client's connection.
pub struct HttpClient {
    stream: TcpStream,
    /// What follows the path in each request.
    host: String,
    /// The request, and then its response.
    buffer: Vec<u8>,
}

/// The responses of a watch on a WebSocket.
pub struct Socket(WebSocketStream<TcpStream>);

fn broken(error: impl Display) -> CallError {
    CallError::Broken(format!("an HTTP connection broke: {error}"))
}

impl HttpClient {
    /// Connects to `address`.
    pub async fn connect(address: SocketAddr) -> Result<Self, CallError> {
        let stream = TcpStream::connect(address).await.map_err(broken)?;
        stream.set_nodelay(true).map_err(broken)?;
        Ok(Self { stream, host: format!(" HTTP/1.1\r\nHost: {address}\r\n"), buffer: Vec::new() })
    }

    /// Stores `value` under `key`, as letters, because values of this API are texts.
    pub async fn v2_put(&mut self, key: &str, value: &[u8]) -> Result<(), CallError> {
        let letters = String::from_utf8(value.iter().map(|byte| b'a' + byte % 26).collect()).expect("letters");
        let form = "Content-Type: application/x-www-form-urlencoded\r\n";
        let length = format!("Content-Length: {}\r\n\r\nvalue=", "value=".len() + value.len());
        call(&mut self.stream, &mut self.buffer, &["PUT /v2/keys/", key, &self.host, form, &length, &letters]).await
    }

    /// Reads `key`, from the member's own state or through a quorum.
    pub async fn v2_get(&mut self, key: &str, through_quorum: bool) -> Result<(), CallError> {
        let query = if through_quorum { "?quorum=true" } else { "" };
        call(&mut self.stream, &mut self.buffer, &["GET /v2/keys/", key, query, &self.host, "\r\n"]).await
    }

    /// Puts `key` through the JSON gateway, or gets it if there is no `value`.
    pub async fn json(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), CallError> {
        let (path, more) = match value {
            Some(value) => ("POST /v3/kv/put", format!(r#","value":"{}""#, STANDARD.encode(value))),
            None => ("POST /v3/kv/range", String::new()),
        };
        let body = format!(r#"{{"key":"{}"{more}}}"#, STANDARD.encode(key));
        let length = format!("Content-Length: {}\r\n\r\n", body.len());
        call(&mut self.stream, &mut self.buffer, &[path, &self.host, &length, &body]).await
    }

    /// Turns the connection into a WebSocket that watches `key`.
    pub async fn watch(mut self, key: &[u8]) -> Result<Socket, CallError> {
        let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
        call(&mut self.stream, &mut self.buffer, &["GET /v3/watch", &self.host, upgrade]).await?;
        // The library zeroes its whole buffer for each read.
        let config = WebSocketConfig::default().read_buffer_size(READ_BYTES);
        let mut socket = Socket(WebSocketStream::from_raw_socket(self.stream, Role::Client, Some(config)).await);
        let create = format!(r#"{{"create_request":{{"key":"{}"}}}}"#, STANDARD.encode(key));
        socket.0.send(Message::text(create)).await.map_err(broken)?;
        socket.next_with("created").await.map(|()| socket)
    }
}

impl Socket {
    /// Waits for the next response, which must have a field with this name.
    pub async fn next_with(&mut self, field: &str) -> Result<(), CallError> {
        match self.0.next().await.ok_or_else(|| broken("the server has closed it"))?.map_err(broken)? {
            Message::Text(response) if response.contains(field) => Ok(()),
            other => Err(CallError::Broken(format!("a watch on a WebSocket got no {field}, but {other:?}"))),
        }
    }
}

/// Sends the parts of a request with one write, and reads the whole response.
async fn call(stream: &mut TcpStream, buffer: &mut Vec<u8>, request: &[&str]) -> Result<(), CallError> {
    buffer.clear();
    request.iter().for_each(|part| buffer.extend_from_slice(part.as_bytes()));
    stream.write_all(buffer).await.map_err(broken)?;
    buffer.clear();
    loop {
        buffer.reserve(READ_BYTES);
        if stream.read_buf(buffer).await.map_err(broken)? == 0 {
            return Err(broken("the server has closed it"));
        }
        match whole_response(buffer)? {
            None => {}
            Some((101 | 200 | 201, _)) => return Ok(()),
            Some((status, body)) => {
                return Err(CallError::Refused { code: status.into(), message: String::from_utf8_lossy(body).into() });
            }
        }
    }
}

/// The status and the body of the response in `received`. `None` while a part of it is missing.
fn whole_response(received: &[u8]) -> Result<Option<(u16, &[u8])>, CallError> {
    let (mut response, mut headers) = (httparse::Response::new(&mut []), [MaybeUninit::uninit(); HEADERS_MAX]);
    let parsed =
        httparse::ParserConfig::default().parse_response_with_uninit_headers(&mut response, received, &mut headers);
    let Complete(head_bytes) = parsed.map_err(broken)? else { return Ok(None) };
    let body = &received[head_bytes..];
    let is_whole = match response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length")) {
        Some(length) => body.len() >= str::from_utf8(length.value).map_err(broken)?.parse().map_err(broken)?,
        None if response.code == Some(101) => true,
        // Go's server sends long responses in chunks.
        None => has_last_chunk(body)?,
    };
    Ok(response.code.filter(|_| is_whole).map(|status| (status, body)))
}

fn has_last_chunk(mut body: &[u8]) -> Result<bool, CallError> {
    while let Complete((start, data_bytes)) = httparse::parse_chunk_size(body).map_err(broken)? {
        let end = usize::try_from(data_bytes).map_err(broken)?.saturating_add(start + "\r\n".len());
        match body.get(end..) {
            Some(_) if data_bytes == 0 => return Ok(true),
            Some(rest) => body = rest,
            None => break,
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_counts_only_with_its_last_byte() {
        for (status, response) in [
            (404, "HTTP/1.1 404 Not Found\r\nContent-Length: 3\r\n\r\n{}\n"),
            (200, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\n0\r\n\r\n\r\n1\r\nx\r\n0\r\n\r\n"),
        ] {
            for end in 0..=response.len() {
                let found = whole_response(&response.as_bytes()[..end]).unwrap().map(|(status, _)| status);
                assert_eq!(found, (end == response.len()).then_some(status), "{end} bytes of {response:?}");
            }
        }
    }
}
