//! Parses and dials endpoints as users write them: `127.0.0.1:2379`, `https://host:2379`, `unix:///run/etcd.sock`.
//! `quoratectl`, the gRPC proxy and discovery use it.

use std::io;
use std::path::{Path, PathBuf};

use quorate_runtime::Rt;
use quorate_runtime::net::{Address, BoxStream, TlsClient};

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A host name or an IP address, and a port.
    Tcp(String, u16),
    /// The path of a unix socket.
    Unix(PathBuf),
}

/// Why no stream could be opened.
#[derive(Debug)]
pub enum DialError {
    /// The host has no address.
    Lookup(String, io::Error),
    /// No address accepts connections. Holds the last address that was tried, and its error.
    Connect(Address, io::Error),
    /// The TLS handshake failed.
    Handshake(io::Error),
}

impl DialError {
    fn into_source(self) -> io::Error {
        match self {
            DialError::Lookup(_, source) | DialError::Connect(_, source) | DialError::Handshake(source) => source,
        }
    }
}

impl Place {
    /// Opens a stream to the first address of the host that accepts a connection. `tls` is a TLS client and a server
    /// name. If it is given, the stream uses TLS, and the server's certificate must be valid for that name.
    pub async fn open(
        &self,
        rt: &Rt,
        tls: Option<(&dyn TlsClient, String)>,
    ) -> Result<(BoxStream, Address), DialError> {
        let (host, addresses) = match self {
            Place::Unix(path) => (String::new(), vec![Address::Unix(path.clone())]),
            Place::Tcp(host, port) => {
                let found = rt.lookup_host(host.clone(), *port).await;
                let found = found.map_err(|source| DialError::Lookup(host.clone(), source))?;
                (host.clone(), found.into_iter().map(Address::Tcp).collect())
            }
        };
        let mut failed = DialError::Lookup(host, io::Error::new(io::ErrorKind::NotFound, "the host has no address"));
        for address in addresses {
            match rt.connect(address.clone()).await {
                Err(source) => failed = DialError::Connect(address, source),
                Ok(stream) => {
                    let stream = match tls {
                        Some((tls, name)) => tls.secure(stream, name).await.map_err(DialError::Handshake)?,
                        None => stream,
                    };
                    return Ok((stream, address));
                }
            }
        }
        Err(failed)
    }
}

/// Whether an endpoint uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secure {
    /// The endpoint uses TLS (`https://`, `unixs://`).
    Always,
    /// The endpoint does not use TLS (`http://`).
    Never,
    /// The endpoint uses TLS if the user has given settings for TLS.
    IfSet,
}

/// A server as a user names it: its address, and whether it uses TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The text that the user has written.
    pub text: String,
    /// Where the server listens.
    pub place: Place,
    /// Whether the server uses TLS.
    pub secure: Secure,
}

impl Endpoint {
    /// Parses an endpoint.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (scheme, rest),
            None => match text.split_once(':') {
                Some((scheme @ ("unix" | "unixs"), path)) => (scheme, path),
                _ => ("", text),
            },
        };
        let secure = match scheme {
            "https" | "unixs" => Secure::Always,
            "http" => Secure::Never,
            _ => Secure::IfSet,
        };
        let place = match scheme {
            "unix" | "unixs" => Place::Unix(rest.into()),
            _ => {
                let authority = rest.split('/').next().unwrap_or_default();
                let (host, port) = authority.rsplit_once(':').ok_or_else(|| format!("address {text}: missing port"))?;
                let port = port.parse().map_err(|_| format!("address {text}: invalid port"))?;
                Place::Tcp(host.trim_matches(['[', ']']).to_owned(), port)
            }
        };
        Ok(Self { text: text.to_owned(), place, secure })
    }

    /// Opens a stream to the endpoint, as [`Place::open`] does.
    pub async fn open(&self, rt: &Rt, tls: Option<(&dyn TlsClient, String)>) -> io::Result<(BoxStream, Address)> {
        self.place.open(rt, tls).await.map_err(DialError::into_source)
    }

    /// The name for which the server's certificate must be valid.
    pub fn host(&self) -> String {
        match &self.place {
            Place::Tcp(host, _) => host.clone(),
            Place::Unix(path) => {
                path.file_name().map(Path::new).map_or_else(String::new, |name| name.display().to_string())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_may_have_a_scheme() {
        let tcp = |host: &str, port| Place::Tcp(host.into(), port);
        for (text, place, secure) in [
            ("127.0.0.1:2379", tcp("127.0.0.1", 2379), Secure::IfSet),
            ("http://etcd-1:2379", tcp("etcd-1", 2379), Secure::Never),
            ("https://[::1]:2379/", tcp("::1", 2379), Secure::Always),
            ("unix:///run/etcd.sock", Place::Unix("/run/etcd.sock".into()), Secure::IfSet),
            ("unixs:etcd.sock", Place::Unix("etcd.sock".into()), Secure::Always),
        ] {
            let endpoint = Endpoint::parse(text).unwrap();
            assert_eq!((endpoint.place, endpoint.secure), (place, secure), "{text}");
        }
        for (text, why) in
            [("", "missing"), ("host", "missing"), ("host:port", "invalid"), ("http://host:99999", "invalid")]
        {
            assert_eq!(Endpoint::parse(text), Err(format!("address {text}: {why} port")));
        }
    }
}
