//! The URLs at which a peer can be reached, and which of them to try next.
//!
//! Each peer (`peer`) has a `UrlPicker`. The tasks that dial take a URL from it, and report the URL if it fails.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::HeaderValue;
use quorate_types::Url;

/// A peer URL that can be dialed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerUrl {
    text: String,
    place: PeerAddress,
    host_header: HeaderValue,
    is_secure: bool,
}

/// The address that a peer URL names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAddress {
    /// A TCP port.
    Port {
        /// A name or an IP address (without brackets).
        host: String,
        /// The port number.
        port: u16,
    },
    /// The file of a unix socket. A relative path begins at the directory in which the member was started.
    Socket(PathBuf),
}

/// The value of the header `Host` for a URL that has no host.
const NO_HOST: HeaderValue = HeaderValue::from_static("localhost");

impl PeerUrl {
    /// Parses `http://host:port`, or `unix://` and a path. Members of etcd write sockets as `unix://name:port`, which
    /// is a file with that name. With `https` and `unixs`, connections use TLS.
    ///
    /// # Errors
    /// The text says which part of the URL cannot be used, and why.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let wrong = |what: &str| format!("the peer URL {text:?} cannot be used: {what}");
        match Url::parse(text).map(|url| (url.scheme(), url)) {
            Ok((scheme, url)) if scheme.is_unix() && url.socket_path().is_empty() => Err(wrong("it names no socket")),
            Ok((scheme, url)) if scheme.is_unix() => {
                let authority = url.authority();
                let host_header = if authority.is_empty() { Ok(NO_HOST) } else { HeaderValue::try_from(authority) };
                let place = PeerAddress::Socket(url.socket_path().into());
                let host_header = host_header.unwrap_or(NO_HOST);
                Ok(Self { text: text.to_owned(), place, host_header, is_secure: scheme.is_secure() })
            }
            _ => Self::parse_http(text).map_err(|what| wrong(&what)),
        }
    }

    /// Parses `http://host:port` or `https://host:port`. The error says what is wrong.
    fn parse_http(text: &str) -> Result<Self, String> {
        let uri: http::Uri = text.parse().map_err(|error| format!("{error}"))?;
        let is_secure = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err("it must have the form http://host:port, https://host:port or unix://path".into()),
        };
        let authority = uri.authority().ok_or("it names no host")?;
        let port = authority.port_u16().ok_or("it names no port; write http://host:port")?;
        if uri.path() != "/" || uri.query().is_some() || authority.as_str().contains('@') {
            return Err("nothing may follow the port or stand before the host".into());
        }
        let host = authority.host();
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host).to_owned();
        let host_header = HeaderValue::try_from(authority.as_str()).map_err(|error| error.to_string())?;
        Ok(Self { text: text.to_owned(), place: PeerAddress::Port { host, port }, host_header, is_secure })
    }

    /// The URL as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The address to dial.
    pub fn place(&self) -> &PeerAddress {
        &self.place
    }

    /// The host for which the peer's certificate must be valid; `None` if connections do not use TLS. For a unix socket
    /// it is the part of the URL that would be a host, as in etcd.
    pub fn secure_host(&self) -> Option<String> {
        if !self.is_secure {
            return None;
        }
        match &self.place {
            PeerAddress::Port { host, .. } => Some(host.clone()),
            PeerAddress::Socket(_) => {
                let header = self.host_header.to_str().unwrap_or_default();
                Some(header.rsplit_once(':').map_or(header, |(host, _port)| host).to_owned())
            }
        }
    }

    /// The host of a TCP address: a name or an IP address (without brackets). Empty for a unix socket.
    pub fn host(&self) -> &str {
        match &self.place {
            PeerAddress::Port { host, .. } => host,
            PeerAddress::Socket(_) => "",
        }
    }

    /// The TCP port; 0 for a unix socket.
    pub fn port(&self) -> u16 {
        match self.place {
            PeerAddress::Port { port, .. } => port,
            PeerAddress::Socket(_) => 0,
        }
    }

    /// The value of the header `Host`.
    pub fn host_header(&self) -> HeaderValue {
        self.host_header.clone()
    }
}

/// Chooses one of a peer's URLs, and keeps it until it fails.
#[derive(Debug)]
pub struct UrlPicker {
    state: Mutex<UrlChoice>,
}

#[derive(Debug)]
struct UrlChoice {
    urls: Vec<Result<Arc<PeerUrl>, String>>,
    picked: usize,
}

impl UrlPicker {
    /// Begins with the first URL.
    pub fn new(urls: &[String]) -> Self {
        Self { state: Mutex::new(UrlChoice { urls: parse_all(urls), picked: 0 }) }
    }

    fn state(&self) -> MutexGuard<'_, UrlChoice> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces all URLs, and begins with the first.
    pub fn update(&self, urls: &[String]) {
        *self.state() = UrlChoice { urls: parse_all(urls), picked: 0 };
    }

    /// Returns the URL to try now. If that URL is malformed, this call returns an error, and the next call tries the
    /// next URL.
    pub fn pick(&self) -> Result<Arc<PeerUrl>, String> {
        let mut state = self.state();
        match state.urls.get(state.picked).cloned() {
            Some(Ok(url)) => Ok(url),
            Some(Err(reason)) => {
                state.advance();
                Err(reason)
            }
            None => Err("the peer has no URL".to_owned()),
        }
    }

    /// Reports that `url` has failed. The next URL is then chosen, unless another task has reported the failure
    /// already.
    pub fn failed(&self, url: &PeerUrl) {
        let mut state = self.state();
        if matches!(state.urls.get(state.picked), Some(Ok(picked)) if **picked == *url) {
            state.advance();
        }
    }
}

impl UrlChoice {
    fn advance(&mut self) {
        self.picked = (self.picked + 1) % self.urls.len().max(1);
    }
}

fn parse_all(urls: &[String]) -> Vec<Result<Arc<PeerUrl>, String>> {
    urls.iter().map(|url| PeerUrl::parse(url).map(Arc::new)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_and_port_are_taken_apart() {
        let named = PeerUrl::parse("http://m1.example:2380").unwrap();
        assert_eq!(
            (named.host(), named.port(), named.host_header()),
            ("m1.example", 2380, HeaderValue::from_static("m1.example:2380"))
        );
        let v6 = PeerUrl::parse("http://[::1]:2380/").unwrap();
        assert_eq!((v6.host(), v6.port(), v6.host_header()), ("::1", 2380, HeaderValue::from_static("[::1]:2380")));
    }

    #[test]
    fn a_socket_is_a_file_however_it_is_written() {
        for (url, file, host) in [
            ("unix://localhost:20001", "localhost:20001", "localhost:20001"),
            ("unix:///run/m1.sock", "/run/m1.sock", "localhost"),
            ("unix://sockets/m1", "sockets/m1", "sockets"),
            ("unix://m1", "m1", "m1"),
        ] {
            let socket = PeerUrl::parse(url).unwrap();
            assert_eq!(socket.place(), &PeerAddress::Socket(file.into()), "{url}");
            assert_eq!((socket.as_str(), socket.host_header()), (url, HeaderValue::from_static(host)));
            assert_eq!((socket.host(), socket.port()), ("", 0));
        }
    }

    #[test]
    fn a_secure_url_names_the_host_of_the_certificate() {
        for (url, host) in [
            ("https://m1.example:2380", Some("m1.example")),
            ("https://[::1]:2380", Some("::1")),
            ("unixs://localhost:20001", Some("localhost")),
            ("unixs:///run/m1.sock", Some("localhost")),
            ("http://m1.example:2380", None),
            ("unix://localhost:20001", None),
        ] {
            assert_eq!(PeerUrl::parse(url).unwrap().secure_host().as_deref(), host, "{url}");
        }
    }

    #[test]
    fn an_unusable_url_gives_the_reason() {
        for (url, why) in [
            ("unix://", "no socket"),
            ("unixs://", "no socket"),
            ("http://a", "no port"),
            ("http://a:1/path", "follow the port"),
            ("http://u@a:1", "before the host"),
            ("a:1", "form http"),
            ("", "cannot be used"),
        ] {
            let error = PeerUrl::parse(url).unwrap_err();
            assert!(error.contains(why), "{url}: {error}");
        }
    }

    #[test]
    fn a_failure_that_is_reported_twice_moves_on_once() {
        let picker = UrlPicker::new(&["http://a:1".into(), "https://b".into(), "http://c:1".into()]);
        let a = picker.pick().unwrap();
        assert_eq!(picker.pick().unwrap(), a);
        picker.failed(&a);
        picker.failed(&a);
        assert!(picker.pick().unwrap_err().contains("no port"));
        let c = picker.pick().unwrap();
        assert_eq!(c.as_str(), "http://c:1");
        picker.failed(&c);
        assert_eq!(picker.pick().unwrap(), a);
        picker.update(&["http://d:1".into()]);
        picker.failed(&a);
        assert_eq!(picker.pick().unwrap().as_str(), "http://d:1");
        assert_eq!(UrlPicker::new(&[]).pick().unwrap_err(), "the peer has no URL");
    }
}
