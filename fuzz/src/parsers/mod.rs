//! The parsers, in groups. Each group is one fuzz target.

pub mod entries;
pub mod gateway;
pub mod grpc;
pub mod http;
pub mod logs;
pub mod settings;
pub mod texts;
pub mod v2;

use crate::cost::Allowance;

/// A parser with its checks.
pub struct Parser {
    pub name: &'static str,
    /// Parses any bytes, and panics if the result is wrong.
    pub run: fn(&[u8]),
    /// Valid inputs, which together have the words that the parser knows.
    pub examples: fn() -> Vec<Vec<u8>>,
    pub allowance: Allowance,
}

fn texts(examples: &[&str]) -> Vec<Vec<u8>> {
    examples.iter().map(|example| example.as_bytes().to_vec()).collect()
}

/// Splits at the first `separator`. Without one, the second part is empty.
fn split(bytes: &[u8], separator: u8) -> (&[u8], &[u8]) {
    bytes.iter().position(|byte| *byte == separator).map_or((bytes, &[]), |at| (&bytes[..at], &bytes[at + 1..]))
}

/// Reads a request: a line with method and target, lines with headers, an empty line, and the body.
fn request(input: &[u8]) -> Option<(::http::request::Parts, &[u8])> {
    let (first, mut rest) = split(input, b'\n');
    let (method, target) = split(first, b' ');
    let mut request = ::http::Request::builder().method(method).uri(target);
    // The server refuses more headers.
    for _ in 0..100 {
        let (line, after) = split(rest, b'\n');
        if line.is_empty() {
            return Some((request.body(()).ok()?.into_parts().0, after));
        }
        let (name, value) = split(line, b':');
        (request, rest) = (request.header(name, value), after);
    }
    None
}
