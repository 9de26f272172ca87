//! Connects to a host by its name. Peers, clients, proxies and the archive all dial here.
//!
//! An address that stays silent must not hide the others. So the attempts overlap ("Happy Eyeballs"): the next address
//! is tried when an attempt fails, or after a short delay, and the first connection wins. Go's `net.Dialer` does this
//! between IPv6 and IPv4, and divides its deadline within a family. Here all attempts overlap, which needs no deadline.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use crate::clock::{Clock, timeout};
use crate::net::{Address, BoxStream};
use crate::{BoxFuture, Rt};

/// The default `FallbackDelay` of Go's `net.Dialer`.
const FALLBACK_DELAY: Duration = Duration::from_millis(300);

/// Why no stream could be opened.
#[derive(Debug)]
pub enum DialError {
    /// The host has no address.
    Lookup(String, io::Error),
    /// No address accepts connections. Holds the last address that has failed, and its error.
    Connect(Address, io::Error),
    /// The TLS handshake on a connected stream failed.
    Handshake(io::Error),
}

impl From<DialError> for io::Error {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Lookup(_, source) | DialError::Connect(_, source) | DialError::Handshake(source) => source,
        }
    }
}

/// Connects to the first address of `host` that responds. The caller limits the time.
pub async fn dial(rt: &Rt, host: &str, port: u16) -> Result<(BoxStream, Address), DialError> {
    dial_with(rt, host, port, |address| rt.connect(address)).await
}

/// Connects to the first address of `host` for which `connect` succeeds. The caller limits the time.
pub async fn dial_with<'a>(
    rt: &Rt,
    host: &str,
    port: u16,
    connect: impl Fn(Address) -> BoxFuture<'a, io::Result<BoxStream>>,
) -> Result<(BoxStream, Address), DialError> {
    let unknown = |source| DialError::Lookup(host.to_owned(), source);
    let addresses = match host.parse() {
        Ok(ip) => vec![SocketAddr::new(ip, port)],
        Err(_) => rt.lookup_host(host.to_owned(), port).await.map_err(unknown)?,
    };
    match race(&**rt, addresses, connect).await {
        Some((address, Ok(stream))) => Ok((stream, Address::Tcp(address))),
        Some((address, Err(source))) => Err(DialError::Connect(Address::Tcp(address), source)),
        None => Err(unknown(io::Error::new(io::ErrorKind::NotFound, "the host has no address"))),
    }
}

/// Returns the first attempt that succeeds, or the last one that fails. `None` if there is no address.
async fn race<'a, T>(
    clock: &(impl Clock + ?Sized),
    mut untried: Vec<SocketAddr>,
    connect: impl Fn(Address) -> BoxFuture<'a, io::Result<T>>,
) -> Option<(SocketAddr, io::Result<T>)> {
    let (mut attempts, mut wants_ipv4) = (Vec::new(), untried.first()?.is_ipv4());
    loop {
        if !untried.is_empty() {
            // The families take turns, because often all addresses of one family are unreachable.
            let address = untried.remove(untried.iter().position(|next| next.is_ipv4() == wants_ipv4).unwrap_or(0));
            wants_ipv4 = !address.is_ipv4();
            attempts.push((address, connect(Address::Tcp(address))));
        }
        // The fixed order keeps simulated runs deterministic.
        let next_end = poll_fn(|context| {
            for at in 0..attempts.len() {
                if let Poll::Ready(result) = attempts[at].1.as_mut().poll(context) {
                    return Poll::Ready((attempts.remove(at).0, result));
                }
            }
            Poll::Pending
        });
        let ended =
            if untried.is_empty() { Ok(next_end.await) } else { timeout(clock, FALLBACK_DELAY, next_end).await };
        if let Ok((address, result)) = ended
            && (result.is_ok() || (untried.is_empty() && attempts.is_empty()))
        {
            return Some((address, result));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::task::{Context, Waker};

    use super::*;
    use crate::clock::{MonoTime, WallTime};

    /// The time in milliseconds.
    #[derive(Clone, Default)]
    struct TestClock(Arc<AtomicU64>);

    impl Clock for TestClock {
        fn mono_now(&self) -> MonoTime {
            MonoTime::from_nanos(self.0.load(Ordering::Relaxed) * 1_000_000)
        }

        fn wall_now(&self) -> WallTime {
            WallTime::from_unix_nanos(0)
        }

        fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
            let clock = self.clone();
            Box::pin(poll_fn(move |_| if clock.mono_now() < deadline { Poll::Pending } else { Poll::Ready(()) }))
        }
    }

    /// When the race ends, and whether it connects. An address accepts after as many milliseconds as its port says.
    /// Port 0 refuses.
    fn raced(addresses: &str) -> Option<(u64, bool)> {
        let clock = TestClock::default();
        let connect = |address| -> BoxFuture<'static, io::Result<()>> {
            let Address::Tcp(address) = address else { unreachable!() };
            let delay = clock.sleep(Duration::from_millis(address.port().into()));
            Box::pin(async move {
                delay.await;
                if address.port() == 0 { Err(io::ErrorKind::ConnectionRefused.into()) } else { Ok(()) }
            })
        };
        let addresses = addresses.split_whitespace().map(|address| address.parse().unwrap()).collect();
        let mut racing = Box::pin(race(&clock, addresses, connect));
        loop {
            if let Poll::Ready(ended) = racing.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return ended.map(|(_, result)| (clock.0.load(Ordering::Relaxed), result.is_ok()));
            }
            clock.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_silent_address_costs_only_the_delay() {
        assert_eq!(raced("127.0.0.1:60000 127.0.0.2:1"), Some((301, true)));
        assert_eq!(raced("[::1]:60000 [::1]:60001 127.0.0.1:1"), Some((301, true)));
    }

    #[test]
    fn a_slow_address_is_not_given_up() {
        assert_eq!(raced("127.0.0.1:900 127.0.0.2:0 127.0.0.3:60000"), Some((900, true)));
    }

    #[test]
    fn a_refusal_costs_no_time() {
        assert_eq!(raced("[::1]:0 127.0.0.1:1"), Some((1, true)));
        assert_eq!(raced("[::1]:0 127.0.0.1:0"), Some((0, false)));
        assert_eq!(raced(""), None);
    }
}
