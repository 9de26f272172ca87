//! Listeners and byte streams. Servers, clients and the transport between peers reach the network only through `Net`.
//! `quorate-runtime-tokio` and the simulator implement it.
//!
//! A stream carries bytes in order, in both directions, until one side closes it or the connection breaks. A successful
//! write does not mean that the bytes arrived, and a dead peer may stay unnoticed. Code above this layer must not
//! assume otherwise.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use tokio::io::{AsyncRead, AsyncWrite};

use crate::BoxFuture;

/// An address to listen on or to connect to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Address {
    /// An IP address and a port.
    Tcp(SocketAddr),
    /// The path of a unix socket.
    Unix(PathBuf),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => write!(f, "{address}"),
            Address::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// Socket options of a listener (etcd's `--socket-reuse-port` and `--socket-reuse-address`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListenOptions {
    /// Whether to set SO_REUSEPORT.
    pub reuse_port: bool,
    /// Whether to set SO_REUSEADDR, if the runtime does not set it anyway.
    pub reuse_address: bool,
}

/// A DNS service record (RFC 2782).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvRecord {
    /// The host name, without a trailing dot.
    pub target: String,
    /// The port.
    pub port: u16,
    /// The priority; lower values are tried first.
    pub priority: u16,
    /// The share of this record among those of equal priority.
    pub weight: u16,
}

/// Listens, connects and resolves names.
pub trait Net {
    /// Listens on `address`. Port 0 takes a free port. The socket file of a dead process is removed first.
    fn listen(&self, address: Address, options: ListenOptions) -> BoxFuture<'_, io::Result<Box<dyn Listener>>>;

    /// Connects to `address`.
    fn connect(&self, address: Address) -> BoxFuture<'_, io::Result<BoxStream>>;

    /// Connects to `address` with TLS. The server's certificate must be valid for `server_name`, a host name or an IP
    /// address. Fails with `Unsupported` if [`Net::set_tls_client`] was not called.
    fn connect_secure(&self, address: Address, _server_name: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        let text = format!("connecting to {address}: this process has no settings for TLS");
        Box::pin(async move { Err(io::Error::new(io::ErrorKind::Unsupported, text)) })
    }

    /// Sets how [`Net::connect_secure`] makes TLS connections. Only the first call counts.
    fn set_tls_client(&self, _client: Arc<dyn TlsClient>) {}

    /// Resolves a host name, or an IP address as text, to addresses in the resolver's order.
    fn lookup_host(&self, host: String, port: u16) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>>;

    /// Returns host names of an IP address (a reverse look-up). There may be more names than those returned.
    fn lookup_names(&self, _address: IpAddr) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns the service records of `_service._proto.domain`, in the order in which a client should try them. If
    /// there are none, the error is `NotFound`.
    fn lookup_srv(&self, name: String) -> BoxFuture<'_, io::Result<Vec<SrvRecord>>>;
}

/// A bound listener. Dropping it frees the address.
pub trait Listener: Send + Sync {
    /// Returns the next connection. An error concerns one connection only, and the listener stays usable.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>>;

    /// The bound address, with the actual port.
    fn local_address(&self) -> Address;
}

/// An accepted connection that no reactor owns yet.
pub trait Incoming: Send {
    /// The address of the client.
    fn peer_address(&self) -> Address;

    /// The client's certificate, if the connection uses TLS. It is unknown until the connection's first bytes were
    /// read.
    fn client_certificate(&self) -> ClientCertificate {
        ClientCertificate::default()
    }

    /// Turns the connection into a stream of the calling reactor.
    fn into_stream(self: Box<Self>) -> io::Result<BoxStream>;
}

/// Makes TLS connections as a client.
pub trait TlsClient: Send + Sync {
    /// Makes the TLS handshake on `stream`, a new connection to a server. [`Net::connect_secure`] explains
    /// `server_name`.
    fn secure(&self, stream: BoxStream, server_name: String) -> BoxFuture<'_, io::Result<BoxStream>>;
}

/// What a server knows about its client from the TLS handshake. Clones share it. The default value belongs to a
/// connection without TLS.
#[derive(Clone, Debug, Default)]
pub struct ClientCertificate {
    /// Set when the handshake has succeeded: the common name, if the client has a certificate.
    handshake: Option<Arc<OnceLock<Option<String>>>>,
}

impl ClientCertificate {
    /// The value for a connection that may use TLS. [`ClientCertificate::set`] completes it.
    pub fn awaited() -> Self {
        Self { handshake: Some(Arc::default()) }
    }

    /// Records that the TLS handshake has succeeded. `common_name` comes from the client's certificate (empty if the
    /// certificate has none), or `None` if the client sent no certificate. Only the first call counts.
    pub fn set(&self, common_name: Option<String>) {
        if let Some(handshake) = &self.handshake {
            // Fails if it is set already.
            let _ = handshake.set(common_name);
        }
    }

    /// True if the connection uses TLS.
    pub fn is_secure(&self) -> bool {
        self.handshake.as_ref().is_some_and(|handshake| handshake.get().is_some())
    }

    /// The common name of the client's verified certificate, which may be empty. `None` if the client has no
    /// certificate.
    pub fn common_name(&self) -> Option<String> {
        self.handshake.as_ref()?.get()?.clone()
    }
}

/// A connected byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A boxed stream.
pub type BoxStream = Box<dyn Stream>;
