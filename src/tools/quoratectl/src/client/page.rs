//! Reads a page over HTTP, for what has no gRPC call: metrics, variables, and the pages of the peer port.

use std::io;

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::Full;
use quorate_http::http1::Connection;
use quorate_runtime::net::BoxStream;

/// The largest page that is read.
const PAGE_BYTES_MAX: usize = 256 << 20;

/// A GET request.
#[derive(Clone, Copy, Default)]
pub struct PageRequest<'a> {
    /// The path with its query.
    pub path: &'a str,
    /// The user's token.
    pub token: Option<&'a str>,
    /// The body. One page of the peer port needs one.
    pub body: &'a str,
}

impl<'a> PageRequest<'a> {
    /// A request without a login.
    pub fn of(path: &'a str) -> Self {
        Self { path, ..Self::default() }
    }
}

/// A server's response.
#[derive(Clone, Debug)]
pub struct Page {
    status: StatusCode,
    headers: HeaderMap,
    /// The content.
    pub body: String,
}

impl Page {
    /// The page in a response.
    pub fn of(response: Response<Bytes>) -> Self {
        let (head, body) = response.into_parts();
        Self { status: head.status, headers: head.headers, body: String::from_utf8_lossy(&body).into_owned() }
    }

    /// The status code.
    pub fn status(&self) -> u16 {
        self.status.as_u16()
    }

    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The content, if the status is 200.
    pub fn into_content(self) -> Result<String, String> {
        match self.status() {
            200 => Ok(self.body),
            _ => Err(format!("the server responded with {}", self.status)),
        }
    }
}

/// Makes the request.
pub async fn read(stream: BoxStream, host: &str, request: PageRequest<'_>) -> io::Result<Page> {
    let PageRequest { path, token, body } = request;
    let mut request = Request::get(path).header(HOST, host);
    if let Some(token) = token {
        request = request.header("token", token);
    }
    let request = request.body(Full::new(Bytes::from(body.to_owned()))).map_err(io::Error::other)?;
    Connection::fetch(stream, request, PAGE_BYTES_MAX).await.map(Page::of)
}
