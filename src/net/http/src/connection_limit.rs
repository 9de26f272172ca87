//! Limits the connections of a group of listeners, so that they cannot take all file descriptors of the process.
//!
//! At the limit the listeners stop accepting, as in etcd. New connections wait in the kernel's queue until others end.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quorate_runtime::BoxFuture;
use quorate_runtime::io::{AsyncRead, AsyncWrite, ReadBuf};
use quorate_runtime::net::{Address, BoxStream, ClientCertificate, Incoming, Listener};
use quorate_runtime::sync::{OwnedSemaphorePermit, Semaphore};

use crate::write_through::write_through;

/// A number of connections that several listeners share.
#[derive(Clone, Debug)]
pub struct ConnectionLimit {
    permits: Arc<Semaphore>,
    connections_max: usize,
}

impl ConnectionLimit {
    /// A limit of `connections_max` open connections.
    pub fn new(connections_max: usize) -> Self {
        let connections_max = connections_max.min(Semaphore::MAX_PERMITS);
        Self { permits: Arc::new(Semaphore::new(connections_max)), connections_max }
    }

    /// The limits for the clients, the peers and the metrics of a member that has `free` descriptors.
    pub fn sharing(free: usize) -> [Self; 3] {
        shares(free).map(Self::new)
    }

    /// Makes the connections of `listener` count for this limit.
    pub fn apply(&self, listener: Box<dyn Listener>) -> Box<dyn Listener> {
        Box::new(LimitedListener { inner: listener, limit: self.clone(), has_warned: false })
    }
}

/// The connections of clients, peers and metrics. The rest of `free` is for files and for outgoing connections.
fn shares(free: usize) -> [usize; 3] {
    // A follower opens about ten connections to its leader, and up to 64 more to renew leases.
    let peers = (free / 4).min(160).max(free / 32);
    let own = (free / 3).min(150).max(free / 128);
    let metrics = (free / 32).min(256);
    [free - peers - own - metrics, peers, metrics].map(|connections| connections.max(4))
}

struct LimitedListener {
    inner: Box<dyn Listener>,
    limit: ConnectionLimit,
    /// True from a warning until a tenth of the permits is free again.
    has_warned: bool,
}

impl Listener for LimitedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            let ConnectionLimit { permits, connections_max } = &self.limit;
            let free = permits.available_permits();
            if free == 0 && !self.has_warned {
                tracing::warn!(
                    address = %self.inner.local_address(),
                    connections_max,
                    "too many connections; new ones wait until others end. Raise the limit of open files (ulimit -n)"
                );
            }
            self.has_warned = free == 0 || (self.has_warned && free <= connections_max / 10);
            let permit = Arc::clone(permits).acquire_owned().await.map_err(io::Error::other)?;
            Ok(Box::new(WithPermit { inner: self.inner.accept().await?, permit }) as Box<dyn Incoming>)
        })
    }

    fn local_address(&self) -> Address {
        self.inner.local_address()
    }
}

/// A connection with its permit.
struct WithPermit<T> {
    inner: T,
    permit: OwnedSemaphorePermit,
}

impl Incoming for WithPermit<Box<dyn Incoming>> {
    fn peer_address(&self) -> Address {
        self.inner.peer_address()
    }

    fn client_certificate(&self) -> ClientCertificate {
        self.inner.client_certificate()
    }

    fn into_stream(self: Box<Self>) -> io::Result<BoxStream> {
        Ok(Box::new(WithPermit { inner: self.inner.into_stream()?, permit: self.permit }))
    }
}

impl WithPermit<BoxStream> {
    fn wrote(&mut self, _: &[io::IoSlice<'_>], _: usize) {}
}

impl AsyncRead for WithPermit<BoxStream> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl AsyncWrite for WithPermit<BoxStream> {
    write_through!();

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_most_descriptors_of_a_usual_limit() {
        assert_eq!(shares(120), [47, 30, 4]);
        assert_eq!(shares(1000), [659, 160, 31]);
        assert_eq!(shares(65_500), [62_687, 2046, 256]);
    }
}
