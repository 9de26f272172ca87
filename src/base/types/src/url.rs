//! URLs of listeners and members. They are checked like in etcd, and keep the text that the user wrote. The URLs in
//! flags, from discovery and in requests that change members are parsed here.
//!
//! Member ids are a hash of the peer URLs' text, and tools print the URLs. So, like etcd, this module only trims
//! surrounding spaces and changes the scheme to lower case. A URL library would also remove `:80` and change the host
//! to lower case.

use std::collections::BTreeMap;
use std::fmt;

use crate::Quoted;
use crate::secrets::without_url_passwords;

/// The protocol of a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Plain TCP.
    Http,
    /// TLS over TCP.
    Https,
    /// A unix socket.
    Unix,
    /// TLS over a unix socket.
    Unixs,
}

impl Scheme {
    /// True for a unix socket.
    pub fn is_unix(self) -> bool {
        matches!(self, Scheme::Unix | Scheme::Unixs)
    }

    /// True if the protocol uses TLS.
    pub fn is_secure(self) -> bool {
        matches!(self, Scheme::Https | Scheme::Unixs)
    }
}

/// A URL that etcd accepts.
#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    text: String,
    scheme: Scheme,
    /// `host:port` of a TCP URL; for a unix socket, the part before the path.
    authority: String,
    /// The path of a unix socket; empty for TCP.
    path: String,
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.text)
    }
}

impl Url {
    /// Parses a URL. Errors have etcd's texts.
    pub fn parse(text: &str) -> Result<Url, String> {
        let given = text.trim();
        let parts = split(given).map_err(|why| {
            // Go's reason quotes a part of the URL, which may be the beginning of a password.
            let is_in_password = split(&without_url_passwords(given)).is_ok();
            let why = if is_in_password { "the password has a character that needs a percent escape" } else { &why };
            format!("parse {}: {why}", Quoted(given))
        })?;
        let scheme = match parts.scheme.as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {given}")),
        };
        if !scheme.is_unix() {
            if split_host_port(parts.host).is_err() {
                return Err(format!("URL address does not have the form \"host:port\": {given}"));
            }
            if !parts.path.is_empty() {
                return Err(format!("URL must not contain a path: {given}"));
            }
        }
        let text = format!("{}{}", parts.scheme, &given[parts.scheme.len()..]);
        Ok(Url { text, scheme, authority: parts.host.to_owned(), path: parts.path.to_owned() })
    }

    /// Parses URLs that are separated by commas. The result is sorted and has no duplicates.
    pub fn parse_list(text: &str) -> Result<Vec<Url>, String> {
        let mut urls = text.split(',').map(Url::parse).collect::<Result<Vec<_>, _>>()?;
        urls.sort_by(|a, b| a.text.cmp(&b.text));
        urls.dedup();
        Ok(urls)
    }

    /// Parses the peer URLs of a member, as a client sends them. There must be at least one. The result is sorted.
    pub fn parse_all(texts: &[String]) -> Result<Vec<Url>, String> {
        if texts.is_empty() {
            return Err("no valid URLs given".into());
        }
        let mut urls = texts.iter().map(|text| Url::parse(text)).collect::<Result<Vec<_>, _>>()?;
        urls.sort_by(|a, b| a.text.cmp(&b.text));
        Ok(urls)
    }

    /// Parses the list `name=url,name=url` of a new cluster's members. The result is sorted by name, and each member's
    /// URLs are sorted.
    pub fn parse_cluster(text: &str) -> Result<Vec<(String, Vec<String>)>, String> {
        let mut members: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
            members.entry(name).or_default().push(Url::parse(url)?.text);
        }
        let sorted = |mut urls: Vec<String>| {
            urls.sort_unstable();
            urls
        };
        Ok(members.into_iter().map(|(name, urls)| (name.to_owned(), sorted(urls))).collect())
    }

    /// The URL `http://host:port`.
    pub fn http(host: &str, port: &str) -> Url {
        let authority = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        Url { text: format!("http://{authority}"), scheme: Scheme::Http, authority, path: String::new() }
    }

    /// The text of the URL.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The protocol.
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Returns host and port of a TCP URL, the host without brackets. Errors have Go's texts.
    pub fn host_port(&self) -> Result<(&str, &str), String> {
        split_host_port(&self.authority)
    }

    /// `host:port` of a TCP URL; for a unix socket, the part before the path.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// The file of a unix socket, absolute or relative.
    pub fn socket_path(&self) -> String {
        format!("{}{}", self.authority, self.path)
    }
}

struct UrlParts<'a> {
    scheme: String,
    /// The host with its port, but without a user name.
    host: &'a str,
    path: &'a str,
}

/// Splits a URL like Go's `url.Parse`. The error is Go's reason.
fn split(text: &str) -> Result<UrlParts<'_>, String> {
    if text.bytes().any(|byte| byte < b' ' || byte == 0x7f) {
        return Err("net/url: invalid control character in URL".into());
    }
    if text.is_empty() {
        return Ok(UrlParts { scheme: String::new(), host: "", path: "" });
    }
    let (scheme, rest) = split_scheme(text)?;
    let rest = rest.split_once('#').map_or(rest, |(before, _fragment)| before);
    let rest = rest.split_once('?').map_or(rest, |(before, _query)| before);
    if scheme.is_empty() && !rest.starts_with('/') {
        let first = rest.split('/').next().unwrap_or(rest);
        if first.contains(':') {
            return Err("first path segment in URL cannot contain colon".into());
        }
    }
    let (authority, path) = match rest.strip_prefix("//") {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        // Go treats `unix:socket` as opaque, so etcd finds no file name in it.
        None if !scheme.is_empty() && !rest.starts_with('/') => ("", ""),
        None => ("", rest),
    };
    let host = authority.rsplit_once('@').map_or(authority, |(_user, host)| host);
    check_host(host)?;
    Ok(UrlParts { scheme, host, path })
}

/// Returns the scheme in lower case (empty if there is none), and the text after its colon.
fn split_scheme(text: &str) -> Result<(String, &str), String> {
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if at > 0 => {}
            b':' if at == 0 => return Err("missing protocol scheme".into()),
            b':' => return Ok((text[..at].to_ascii_lowercase(), &text[at + 1..])),
            _ => return Ok((String::new(), text)),
        }
    }
    Ok((String::new(), text))
}

fn check_host(host: &str) -> Result<(), String> {
    let port = if host.starts_with('[') {
        let Some(end) = host.rfind(']') else { return Err("missing ']' in host".into()) };
        &host[end + 1..]
    } else {
        host.rfind(':').map_or("", |colon| &host[colon..])
    };
    let digits = port.strip_prefix(':').unwrap_or("");
    if !(port.is_empty() || (port.starts_with(':') && digits.bytes().all(|byte| byte.is_ascii_digit()))) {
        return Err(format!("invalid port {} after host", Quoted(port)));
    }
    check_escapes(host)?;
    match host.chars().find(|c| matches!(c, ' ' | '"' | '<' | '>' | '\\' | '^' | '`' | '{' | '|' | '}')) {
        Some(bad) => Err(format!("invalid character {} in host name", Quoted(bad.encode_utf8(&mut [0; 4])))),
        None => Ok(()),
    }
}

/// Checks escapes in a host. Only bytes that are not ASCII may be escaped, and `%25` may precede the zone of an address
/// in brackets.
fn check_escapes(host: &str) -> Result<(), String> {
    for (at, _) in host.match_indices('%') {
        let escape: String = host[at..].chars().take(3).collect();
        let not_ascii = u8::from_str_radix(&escape[1..], 16).is_ok_and(|byte| byte >= 0x80);
        if escape != "%25" && !(not_ascii && escape[1..].bytes().all(|digit| digit.is_ascii_hexdigit())) {
            return Err(format!("invalid URL escape {}", Quoted(&escape)));
        }
    }
    Ok(())
}

/// Go's `net.SplitHostPort`, with its error texts.
fn split_host_port(address: &str) -> Result<(&str, &str), String> {
    let error = |why: &str| Err(format!("address {address}: {why}"));
    let Some(colon) = address.rfind(':') else { return error("missing port in address") };
    let (host, port) = (&address[..colon], &address[colon + 1..]);
    if let Some(inside) = host.strip_prefix('[') {
        match inside.find(']') {
            None => return error("missing ']' in address"),
            Some(end) if end + 1 == inside.len() => return Ok((&inside[..end], port)),
            Some(_) => return error("too many colons in address"),
        }
    }
    if address.starts_with('[') && address.ends_with(']') {
        return error("missing port in address");
    }
    if host.contains(':') {
        return error("too many colons in address");
    }
    if host.contains(['[', ']']) {
        return error("unexpected '[' in address");
    }
    Ok((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_etcds_texts() {
        for (text, error) in [
            ("foo", "URL scheme must be http, https, unix, or unixs: foo"),
            ("", "URL scheme must be http, https, unix, or unixs: "),
            ("ftp://127.0.0.1:1", "URL scheme must be http, https, unix, or unixs: ftp://127.0.0.1:1"),
            ("http://foo:1/x", "URL must not contain a path: http://foo:1/x"),
            ("http://foo:1/", "URL must not contain a path: http://foo:1/"),
            ("http://foo", "URL address does not have the form \"host:port\": http://foo"),
            ("http:// ", "URL address does not have the form \"host:port\": http://"),
            ("http://1:2:3", "URL address does not have the form \"host:port\": http://1:2:3"),
            ("http://::1:2379", "URL address does not have the form \"host:port\": http://::1:2379"),
            ("http://[::1", "parse \"http://[::1\": missing ']' in host"),
            ("://", "parse \"://\": missing protocol scheme"),
            ("http://a b:3", "parse \"http://a b:3\": invalid character \" \" in host name"),
            ("http://127.0.0.1:abc", "parse \"http://127.0.0.1:abc\": invalid port \":abc\" after host"),
            ("127.0.0.1:2379", "parse \"127.0.0.1:2379\": first path segment in URL cannot contain colon"),
            ("http://%zz:1", "parse \"http://%zz:1\": invalid URL escape \"%zz\""),
            ("http://a%20b:1", "parse \"http://a%20b:1\": invalid URL escape \"%20\""),
            ("http://u:p@h", "URL address does not have the form \"host:port\": http://u:p@h"),
            (
                "http://u:p/q@h:1",
                "parse \"http://u:p/q@h:1\": the password has a character that needs a percent escape",
            ),
            ("http://a\x01:1", "parse \"http://a\\x01:1\": net/url: invalid control character in URL"),
        ] {
            assert_eq!(Url::parse(text), Err(error.to_owned()), "{text:?}");
        }
    }

    #[test]
    fn a_valid_url_keeps_its_text() {
        for (text, kept) in [
            (" http://127.0.0.1:80 ", "http://127.0.0.1:80"),
            ("HTTP://Host:2379", "http://Host:2379"),
            ("http://[::1]:2379", "http://[::1]:2379"),
            ("http://u:p@h:1", "http://u:p@h:1"),
            ("http://h%C3%A4:1", "http://h%C3%A4:1"),
            ("unix://localhost:123", "unix://localhost:123"),
            ("unix:///run/q.sock", "unix:///run/q.sock"),
        ] {
            assert_eq!(Url::parse(text).unwrap().as_str(), kept);
        }
        assert_eq!(Url::parse("http://[::1]:2379").unwrap().host_port(), Ok(("::1", "2379")));
        assert_eq!(Url::parse("unix:///run/q.sock").unwrap().socket_path(), "/run/q.sock");
        assert_eq!(Url::parse("unix://localhost:123").unwrap().socket_path(), "localhost:123");
        assert_eq!(Url::parse("http://u:p@h:1").unwrap().host_port(), Ok(("h", "1")));
        assert_eq!(Url::http("fe80::1", "1").as_str(), "http://[fe80::1]:1");
    }

    #[test]
    fn lists_are_sorted_without_duplicates() {
        let urls = Url::parse_list("http://b:1,http://a:2, http://b:1").unwrap();
        assert_eq!(urls.iter().map(Url::as_str).collect::<Vec<_>>(), ["http://a:2", "http://b:1"]);
        let no_scheme = Err("URL scheme must be http, https, unix, or unixs: ".to_owned());
        assert_eq!(Url::parse_list("http://b:1,"), no_scheme);
        let all = |texts: &[&str]| Url::parse_all(&texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>());
        assert_eq!(all(&["http://b:1", " http://a:2"]), Ok(vec![Url::http("a", "2"), Url::http("b", "1")]));
        assert_eq!(all(&[]), Err("no valid URLs given".to_owned()));
        assert_eq!(all(&["http://b:1", ""]), no_scheme);
    }
}
