//! Parses the URLs of servers, and writes paths and queries as Go's `net/url` does.

use std::fmt::{self, Write};

use quorate_types::Quoted;

use quorate_client::ServerAddress;

/// Characters besides letters and digits that no part of a URL escapes.
const PLAIN: &[u8] = b"-_.~";
/// Further characters that a path does not escape.
const PLAIN_IN_PATHS: &[u8] = b"$&+,/:;=@";

/// The URL of a server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerUrl {
    scheme: String,
    /// The host, and the port if there is one.
    authority: String,
    /// The prefix of each request's path. For a unix socket it is a part of the file's name.
    path: String,
}

impl ServerUrl {
    /// Reads a URL. `http` is assumed if there is no scheme. A user's name in it is ignored, as in etcdctl.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let wrong = |reason: &str| format!("parse {}: {reason}", Quoted(text));
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let path = path.split(['?', '#']).next().unwrap_or_default();
        let authority = authority.rsplit_once('@').map_or(authority, |(_user, authority)| authority);
        let endpoint = Self { scheme: scheme.to_lowercase(), authority: authority.into(), path: path.into() };
        if let Some(letter) = authority.chars().find(|letter| letter.is_whitespace() || letter.is_control()) {
            let letter = letter.to_string();
            return Err(wrong(&format!("invalid character {} in host name", Quoted(&letter))));
        }
        let (host, port) = endpoint.host_and_port();
        if !endpoint.is_unix() && host.is_empty() {
            return Err(wrong("no host in the URL"));
        }
        match port.bytes().all(|digit| digit.is_ascii_digit()) {
            true => Ok(endpoint),
            false => Err(wrong(&format!("invalid port {} after host", Quoted(&format!(":{port}"))))),
        }
    }

    /// True if the server uses TLS.
    pub fn is_secure(&self) -> bool {
        matches!(self.scheme.as_str(), "https" | "unixs")
    }

    fn is_unix(&self) -> bool {
        matches!(self.scheme.as_str(), "unix" | "unixs")
    }

    fn host_and_port(&self) -> (&str, &str) {
        let end_of_address = self.authority.rfind(']').map_or(0, |at| at + 1);
        match self.authority[end_of_address..].rfind(':') {
            Some(colon) => (&self.authority[..end_of_address + colon], &self.authority[end_of_address + colon + 1..]),
            None => (&self.authority, ""),
        }
    }

    /// The host for which the server's certificate must be valid.
    pub fn host(&self) -> &str {
        self.host_and_port().0.trim_matches(['[', ']'])
    }

    /// The value of the header `Host`.
    pub fn authority(&self) -> &str {
        if self.is_unix() { "localhost" } else { &self.authority }
    }

    /// Where the server listens.
    pub fn address(&self) -> Result<ServerAddress, String> {
        let default = match self.scheme.as_str() {
            "http" => 80,
            "https" => 443,
            "unix" | "unixs" => return Ok(ServerAddress::Unix(format!("{}{}", self.authority, self.path).into())),
            scheme => return Err(format!("unsupported protocol scheme {}", Quoted(scheme))),
        };
        let port = match self.host_and_port().1 {
            "" => default,
            port => port.parse().map_err(|_| format!("dial tcp: address {port}: invalid port"))?,
        };
        Ok(ServerAddress::Tcp(self.host().to_owned(), port))
    }

    /// Path and query for a request to this server.
    pub fn target(&self, path: &[u8], query: &[(&str, Vec<u8>)]) -> String {
        let before = if self.is_unix() { "" } else { &self.path };
        let mut target = escaped(&clean(&[before.as_bytes(), path].concat()), PLAIN_IN_PATHS);
        if !query.is_empty() {
            target += &format!("?{}", form(query));
        }
        target
    }
}

impl fmt::Display for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme, self.authority, self.path)
    }
}

/// Removes empty parts, `.` and `..` from a path. A slash at the end stays.
pub fn clean(path: &[u8]) -> Vec<u8> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let mut cleaned = [&b"/"[..], &parts.join(&b'/')].concat();
    if path.ends_with(b"/") && !parts.is_empty() {
        cleaned.push(b'/');
    }
    cleaned
}

/// Values in the form of a query or of an HTML form, sorted by name.
pub fn form(values: &[(&str, Vec<u8>)]) -> String {
    let mut values: Vec<_> = values.iter().collect();
    values.sort_by_key(|(name, _)| *name);
    let pairs = values.iter().map(|(name, value)| format!("{name}={}", escaped(value, b" ").replace(' ', "+")));
    pairs.collect::<Vec<_>>().join("&")
}

fn escaped(text: &[u8], plain: &[u8]) -> String {
    let mut out = String::new();
    for byte in text {
        if byte.is_ascii_alphanumeric() || PLAIN.contains(byte) || plain.contains(byte) {
            out.push(char::from(*byte));
        } else {
            let _ = write!(out, "%{byte:02X}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_need_no_scheme_and_no_port() {
        for (text, shown, address) in [
            ("http://127.0.0.1:2379", "http://127.0.0.1:2379", Ok(ServerAddress::Tcp("127.0.0.1".into(), 2379))),
            ("127.0.0.1:4001", "http://127.0.0.1:4001", Ok(ServerAddress::Tcp("127.0.0.1".into(), 4001))),
            ("https://ann:secret@[::1]/etcd", "https://[::1]/etcd", Ok(ServerAddress::Tcp("::1".into(), 443))),
            ("unix://localhost:1", "unix://localhost:1", Ok(ServerAddress::Unix("localhost:1".into()))),
            ("unix:///run/etcd.sock", "unix:///run/etcd.sock", Ok(ServerAddress::Unix("/run/etcd.sock".into()))),
            ("foo://a:1", "foo://a:1", Err("unsupported protocol scheme \"foo\"".to_owned())),
        ] {
            let endpoint = ServerUrl::parse(text).unwrap();
            assert_eq!((endpoint.to_string().as_str(), endpoint.address()), (shown, address), "{text}");
        }
        for (text, error) in [
            ("http://a:b", "parse \"http://a:b\": invalid port \":b\" after host"),
            ("http://a b:1", "parse \"http://a b:1\": invalid character \" \" in host name"),
            (":", "parse \":\": no host in the URL"),
        ] {
            assert_eq!(ServerUrl::parse(text), Err(error.to_owned()));
        }
    }

    #[test]
    fn paths_are_cleaned_and_escaped_as_in_go() {
        let endpoint = ServerUrl::parse("a:1").unwrap();
        for (path, target) in [
            ("/v2/keys/ü b/%/&?#", "/v2/keys/%C3%BC%20b/%25/&%3F%23"),
            ("/v2/keys//x/./y/../z/", "/v2/keys/x/z/"),
            ("/v2/keys/../x", "/v2/x"),
            ("/../..", "/"),
            ("/v2/keys/!*'()", "/v2/keys/%21%2A%27%28%29"),
        ] {
            assert_eq!(endpoint.target(path.as_bytes(), &[]), target);
        }
        let behind = ServerUrl::parse("http://a/etcd/").unwrap();
        assert_eq!(behind.target(b"/v2/keys", &[("wait", b"true".into())]), "/etcd/v2/keys?wait=true");
    }

    #[test]
    fn forms_are_sorted() {
        let values = [("value", b"x y+\"\xc3".to_vec()), ("ttl", b"5".to_vec())];
        assert_eq!(form(&values), "ttl=5&value=x+y%2B%22%C3");
        assert_eq!(form(&[]), "");
    }
}
