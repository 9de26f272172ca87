//! Implements `Net` of `quorate_runtime` with kernel sockets: TCP and unix.
//!
//! Incoming and outgoing TCP connections send small writes at once (no Nagle), and probe a silent peer after 30 s.
//! After a restart a listener can bind its old address at once. As in Go, a wildcard address (`0.0.0.0` or `[::]`)
//! listens on all addresses of the machine, both IPv4 and IPv6.
//!
//! An accepted connection belongs to no reactor until [`Incoming::into_stream`] registers it with the calling one.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net as unix;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_runtime::BoxFuture;
use quorate_runtime::net::{Address, BoxStream, Incoming, ListenOptions, Listener, Net, SrvRecord, TlsClient};
use quorate_runtime::random::Random as _;
use rustix::io::Errno;
use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};

use crate::joined_writes::JoinedWrites;
use crate::{TokioRuntime, dns};

/// Number of connections that the kernel queues until they are accepted. The kernel lowers it to net.core.somaxconn.
const BACKLOG: i32 = 4096;
/// Idle time before the other end of an accepted connection is probed, and the time between probes.
const PROBE_ACCEPTED: Duration = Duration::from_secs(30);
/// Idle time before the other end of a dialed connection is probed, and the time between probes. It is short because a
/// caller that waits for a response learns only by a probe that the other machine has restarted.
const PROBE_DIALED: Duration = Duration::from_secs(5);
/// A connection whose probes get no response ends after this time.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// Shortest and longest wait after an accept that failed for lack of descriptors or memory.
const ACCEPT_WAIT_MIN: Duration = Duration::from_millis(5);
const ACCEPT_WAIT_MAX: Duration = Duration::from_secs(1);

impl Net for TokioRuntime {
    fn listen(&self, address: Address, options: ListenOptions) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener: Box<dyn Listener> = match address {
                Address::Tcp(address) => Box::new(TcpAcceptor::bind(address, options)?),
                Address::Unix(path) => Box::new(UnixAcceptor::bind(path)?),
            };
            Ok(listener)
        })
    }

    fn connect(&self, address: Address) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            let stream: BoxStream = match address {
                Address::Tcp(address) => {
                    let stream = connect_from(self.source, address).await?;
                    set_options(&SockRef::from(&stream), PROBE_DIALED)?;
                    Box::new(stream)
                }
                Address::Unix(path) => Box::new(UnixStream::connect(path).await?),
            };
            Ok(stream)
        })
    }

    fn connect_secure(&self, address: Address, server_name: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            let Some(client) = self.tls_client.get() else {
                let text = format!("connecting to {address}: this process has no settings for TLS");
                return Err(io::Error::new(io::ErrorKind::Unsupported, text));
            };
            client.secure(self.connect(address).await?, server_name).await
        })
    }

    fn set_tls_client(&self, client: Arc<dyn TlsClient>) {
        // Fails if there is one already.
        let _ = self.tls_client.set(client);
    }

    fn lookup_host(&self, host: String, port: u16) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(tokio::net::lookup_host((host, port)).await?.collect()) })
    }

    fn lookup_names(&self, address: IpAddr) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(async move {
            match dns::lookup_names(address, self.random_u64() as u16).await {
                // The system may have further sources of names (nsswitch.conf), but would wait for the same servers.
                Err(error) if error.kind() != io::ErrorKind::TimedOut => {}
                found => return found,
            }
            // Tokio's threads for blocking calls also look up host names.
            let lookup = move || dns_lookup::getnameinfo(&SocketAddr::new(address, 0), 0);
            match tokio::task::spawn_blocking(lookup).await {
                // Without a name, the system returns the address.
                Ok(Ok((name, _))) => {
                    Ok(Some(name).filter(|name| name.parse::<IpAddr>().is_err()).into_iter().collect())
                }
                Ok(Err(error)) => Err(error.into()),
                Err(error) => Err(io::Error::other(error)),
            }
        })
    }

    fn lookup_srv(&self, name: String) -> BoxFuture<'_, io::Result<Vec<SrvRecord>>> {
        Box::pin(async move { dns::lookup_srv(&name, || self.random_u64()).await })
    }
}

async fn connect_from(source: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpStream> {
    let Some(source) = source else { return TcpStream::connect(address).await };
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    let bound = socket.bind(SocketAddr::new(source, 0));
    bound.map_err(|error| io::Error::new(error.kind(), format!("from {source}: {error}")))?;
    socket.connect(address).await
}

fn set_options(socket: &SockRef<'_>, probe_every: Duration) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    let probes = (SILENCE_MAX.as_secs() / probe_every.as_secs() - 1) as u32;
    socket
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(probe_every).with_interval(probe_every).with_retries(probes))
}

/// The growing wait between accepts that fail because the process or the machine lacks descriptors or memory. The
/// connection stays in the kernel's queue, so without a wait the loop would spin.
#[derive(Default)]
struct AcceptBackoff {
    last: Duration,
}

impl AcceptBackoff {
    fn next_wait(&mut self) -> Duration {
        self.last = (self.last * 2).clamp(ACCEPT_WAIT_MIN, ACCEPT_WAIT_MAX);
        self.last
    }

    fn reset(&mut self) {
        self.last = Duration::ZERO;
    }
}

/// Returns the next accepted connection, and skips those that were closed meanwhile. If descriptors or memory are
/// lacking, it first waits and then returns the error. So a caller in a loop does not spin, and can log why connections
/// are not served.
async fn next<T>(
    backoff: &mut AcceptBackoff,
    mut accept: impl FnMut(&mut Context<'_>) -> Poll<io::Result<T>>,
) -> io::Result<T> {
    loop {
        match poll_fn(&mut accept).await {
            Ok(accepted) => {
                backoff.reset();
                return Ok(accepted);
            }
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::CONNABORTED | Errno::CONNRESET | Errno::PROTO | Errno::INTR) => {}
                _ => {
                    tokio::time::sleep(backoff.next_wait()).await;
                    return Err(error);
                }
            },
        }
    }
}

struct TcpAcceptor {
    listener: TcpListener,
    local: SocketAddr,
    backoff: AcceptBackoff,
}

impl TcpAcceptor {
    fn bind(address: SocketAddr, options: ListenOptions) -> io::Result<Self> {
        let socket = if address.ip().is_unspecified() {
            let every = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), address.port());
            match bind_tcp(every, options) {
                // A machine without IPv6 still has its IPv4 addresses.
                Err(error) if lacks_ipv6(&error) && address.is_ipv4() => bind_tcp(address, options)?,
                other => other?,
            }
        } else {
            bind_tcp(address, options)?
        };
        socket.set_nonblocking(true)?;
        let listener = TcpListener::from_std(socket.into())?;
        let local = listener.local_addr()?;
        Ok(TcpAcceptor { listener, local, backoff: AcceptBackoff::default() })
    }
}

fn lacks_ipv6(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL | Errno::PROTONOSUPPORT))
}

fn bind_tcp(address: SocketAddr, options: ListenOptions) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    // SO_REUSEADDR is always set, whatever `options.reuse_address` says. Without it a restart fails while old
    // connections linger.
    socket.set_reuse_address(true)?;
    if options.reuse_port {
        socket.set_reuse_port(true)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

impl Listener for TcpAcceptor {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            let (stream, peer) = next(&mut self.backoff, |context| self.listener.poll_accept(context)).await?;
            let socket = stream.into_std()?;
            Ok(Box::new(TcpIncoming { socket, peer }) as Box<dyn Incoming>)
        })
    }

    fn local_address(&self) -> Address {
        Address::Tcp(self.local)
    }
}

struct TcpIncoming {
    socket: std::net::TcpStream,
    peer: SocketAddr,
}

impl Incoming for TcpIncoming {
    /// Returns a plain IPv4 address for an IPv4 client, even if the listener accepts both IPv4 and IPv6.
    fn peer_address(&self) -> Address {
        Address::Tcp(SocketAddr::new(self.peer.ip().to_canonical(), self.peer.port()))
    }

    fn into_stream(self: Box<Self>) -> io::Result<BoxStream> {
        set_options(&SockRef::from(&self.socket), PROBE_ACCEPTED)?;
        Ok(Box::new(JoinedWrites(TcpStream::from_std(self.socket)?)))
    }
}

struct UnixAcceptor {
    listener: UnixListener,
    path: PathBuf,
    backoff: AcceptBackoff,
}

impl UnixAcceptor {
    fn bind(path: PathBuf) -> io::Result<Self> {
        remove_stale(&path)?;
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&path)?)?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        let listener = UnixListener::from_std(OwnedFd::from(socket).into())?;
        Ok(UnixAcceptor { listener, path, backoff: AcceptBackoff::default() })
    }
}

/// Removes the socket file of a dead process. Any other file stays, and `bind` will fail on it.
fn remove_stale(path: &Path) -> io::Result<()> {
    match std::fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => {}
        Ok(_) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    }
    // Checks whether a process listens on the socket. The connect never waits: if the queue is full, it returns EAGAIN,
    // and then a process does listen.
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;
    match probe.connect(&SockAddr::unix(path)?) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => std::fs::remove_file(path),
        _ => Ok(()),
    }
}

impl Listener for UnixAcceptor {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            let (stream, _unnamed) = next(&mut self.backoff, |context| self.listener.poll_accept(context)).await?;
            let socket = stream.into_std()?;
            Ok(Box::new(UnixIncoming { socket, path: self.path.clone() }) as Box<dyn Incoming>)
        })
    }

    fn local_address(&self) -> Address {
        Address::Unix(self.path.clone())
    }
}

impl Drop for UnixAcceptor {
    fn drop(&mut self) {
        // If the file cannot be removed, the next `bind` recognises it as stale.
        let _ = std::fs::remove_file(&self.path);
    }
}

struct UnixIncoming {
    socket: unix::UnixStream,
    path: PathBuf,
}

impl Incoming for UnixIncoming {
    /// Clients of a unix socket have no address, so this is the path of the socket.
    fn peer_address(&self) -> Address {
        Address::Unix(self.path.clone())
    }

    fn into_stream(self: Box<Self>) -> io::Result<BoxStream> {
        Ok(Box::new(UnixStream::from_std(self.socket)?))
    }
}
