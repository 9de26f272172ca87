//! A listener of the simulated network, and the connections that it has accepted.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;

use quorate_runtime::BoxFuture;
use quorate_runtime::net::{Address, BoxStream, Incoming, Listener};

use super::connection::{End, SimStream};
use super::{Backlog, ListenKey, MachineId, NetState, SimNet};
use crate::clock;

pub(super) struct SimListener {
    pub(super) net: Arc<SimNet>,
    pub(super) machine: MachineId,
    pub(super) key: ListenKey,
    pub(super) listener: u64,
}

impl SimListener {
    fn with_backlog<T>(&self, state: &mut NetState, visit: impl FnOnce(&mut Backlog) -> T) -> Option<T> {
        state.listeners.get_mut(&self.key).filter(|backlog| backlog.listener == self.listener).map(visit)
    }
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(poll_fn(move |context| {
            let mut state = self.net.state();
            // As in Linux, a connection that finds no free descriptor stays in the queue.
            let descriptor = state.descriptor(self.machine)?;
            let arrived = self.with_backlog(&mut state, |backlog| {
                let arrived = backlog.arrived.pop_front();
                if arrived.is_none() {
                    backlog.waiter = Some(context.waker().clone());
                }
                arrived
            });
            match arrived {
                None => Poll::Ready(Err(io::Error::other("the listener belongs to a dead process"))),
                Some(None) => Poll::Pending,
                Some(Some(id)) => {
                    let peer = state.connections.get(&id).map(|connection| connection.opener_address().clone());
                    // The connection may be gone before it is accepted.
                    let Some(peer) = peer else { return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())) };
                    let stream = SimStream::new(Arc::clone(&self.net), id, End::Accepter, descriptor);
                    let incoming = SimIncoming { stream, peer };
                    Poll::Ready(Ok(Box::new(incoming) as Box<dyn Incoming>))
                }
            }
        }))
    }

    fn local_address(&self) -> Address {
        match &self.key {
            ListenKey::Tcp(address) => Address::Tcp(*address),
            ListenKey::Unix(_, path) => Address::Unix(path.clone()),
        }
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        let mut state = self.net.state();
        let Some(arrived) = self.with_backlog(&mut state, |backlog| std::mem::take(&mut backlog.arrived)) else {
            return;
        };
        state.listeners.remove(&self.key);
        // Connections that were never accepted are reset.
        for id in arrived {
            if let Some(connection) = state.connections.get_mut(&id) {
                connection.reset(clock::now());
            }
        }
    }
}

struct SimIncoming {
    stream: SimStream,
    peer: Address,
}

impl Incoming for SimIncoming {
    fn peer_address(&self) -> Address {
        self.peer.clone()
    }

    fn into_stream(self: Box<Self>) -> io::Result<BoxStream> {
        Ok(Box::new(self.stream))
    }
}
