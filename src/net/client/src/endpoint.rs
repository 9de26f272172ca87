//! Parses and dials endpoints as users write them: `127.0.0.1:2379`, `https://host:2379`, `unix:///run/etcd.sock`.

use std::io;
use std::path::PathBuf;

use quorate_runtime::Rt;
use quorate_runtime::dial::{DialError, dial};
use quorate_runtime::net::{Address, BoxStream, TlsClient};

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerAddress {
    /// A host name or an IP address, and a port.
    Tcp(String, u16),
    /// The path of a unix socket.
    Unix(PathBuf),
}

impl ServerAddress {
    /// Opens a stream to the first address of the host that accepts a connection. `tls` is a TLS client and a server
    /// name. If it is given, the stream uses TLS, and the server's certificate must be valid for that name.
    pub async fn open(
        &self,
        rt: &Rt,
        tls: Option<(&dyn TlsClient, String)>,
    ) -> Result<(BoxStream, Address), DialError> {
        let (stream, address) = match self {
            ServerAddress::Tcp(host, port) => dial(rt, host, *port).await?,
            ServerAddress::Unix(path) => {
                let address = Address::Unix(path.clone());
                let connected = rt.connect(address.clone()).await;
                (connected.map_err(|source| DialError::Connect(address.clone(), source))?, address)
            }
        };
        match tls {
            Some((tls, name)) => Ok((tls.secure(stream, name).await.map_err(DialError::Handshake)?, address)),
            None => Ok((stream, address)),
        }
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
    pub address: ServerAddress,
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
        let scheme = scheme.to_ascii_lowercase();
        let secure = match scheme.as_str() {
            "https" | "unixs" => Secure::Always,
            "http" => Secure::Never,
            _ => Secure::IfSet,
        };
        let address = match scheme.as_str() {
            // As in Go, `@name` is an abstract socket.
            "unix" | "unixs" => {
                ServerAddress::Unix(rest.strip_prefix('@').map_or(rest.into(), |name| format!("\0{name}").into()))
            }
            _ => {
                let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
                let authority = authority.rsplit_once('@').map_or(authority, |(_user, authority)| authority);
                let (host, port) = authority.rsplit_once(':').ok_or_else(|| format!("address {text}: missing port"))?;
                let port = port.parse().map_err(|_| format!("address {text}: invalid port"))?;
                let host = match host.trim_matches(['[', ']']) {
                    "" => "localhost".to_owned(),
                    // A URL escapes the percent sign before the zone of an IPv6 address.
                    host if !scheme.is_empty() => host.replace("%25", "%"),
                    host => host.to_owned(),
                };
                ServerAddress::Tcp(host, port)
            }
        };
        Ok(Self { text: text.to_owned(), address, secure })
    }

    /// Opens a stream to the endpoint, as [`ServerAddress::open`] does.
    pub async fn open(&self, rt: &Rt, tls: Option<(&dyn TlsClient, String)>) -> io::Result<(BoxStream, Address)> {
        self.address.open(rt, tls).await.map_err(io::Error::from)
    }

    /// The name for which the server's certificate must be valid.
    pub fn host(&self) -> String {
        match &self.address {
            ServerAddress::Tcp(host, _) => host.clone(),
            // As in etcd, a socket called `localhost:2379` has the certificate of `localhost`.
            ServerAddress::Unix(path) => {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                name.split(':').next().unwrap_or_default().to_owned()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_may_have_a_scheme() {
        let tcp = |host: &str, port| ServerAddress::Tcp(host.into(), port);
        for (text, address, secure) in [
            ("127.0.0.1:2379", tcp("127.0.0.1", 2379), Secure::IfSet),
            ("http://etcd-1:2379", tcp("etcd-1", 2379), Secure::Never),
            ("https://[::1]:2379/", tcp("::1", 2379), Secure::Always),
            ("unix:///run/etcd.sock", ServerAddress::Unix("/run/etcd.sock".into()), Secure::IfSet),
            ("unixs:etcd.sock", ServerAddress::Unix("etcd.sock".into()), Secure::Always),
            (":2379", tcp("localhost", 2379), Secure::IfSet),
            ("HTTPS://ann:a@host:1?x=a:b", tcp("host", 1), Secure::Always),
            ("http://[fe80::1%25eth0]:1#x", tcp("fe80::1%eth0", 1), Secure::Never),
            ("unix:@etcd", ServerAddress::Unix("\0etcd".into()), Secure::IfSet),
        ] {
            let endpoint = Endpoint::parse(text).unwrap();
            assert_eq!((endpoint.address, endpoint.secure), (address, secure), "{text}");
        }
        assert_eq!(Endpoint::parse("unixs://localhost:2379").unwrap().host(), "localhost");
        for (text, why) in
            [("", "missing"), ("host", "missing"), ("host:port", "invalid"), ("http://host:99999", "invalid")]
        {
            assert_eq!(Endpoint::parse(text), Err(format!("address {text}: {why} port")));
        }
    }
}
