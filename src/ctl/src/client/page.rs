//! Reads a page over HTTP. `check datascale` reads `/metrics` with it, through the dialer, because metrics have no gRPC
//! call.

use std::io;

use quorate_runtime::io::{AsyncReadExt, AsyncWriteExt};
use quorate_runtime::net::BoxStream;

/// Reads the page at `path`. HTTP 1.0 ends the connection after the page, and does not divide it into chunks.
pub async fn read(stream: &mut BoxStream, host: &str, path: &str) -> io::Result<String> {
    let request = format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    let answer = String::from_utf8_lossy(&answer);
    let (head, page) = answer.split_once("\r\n\r\n").unwrap_or_default();
    let first_line = head.lines().next().unwrap_or_default();
    match first_line.split(' ').nth(1) {
        Some("200") => Ok(page.to_owned()),
        _ => Err(io::Error::other(format!("the server answered {first_line:?}"))),
    }
}
