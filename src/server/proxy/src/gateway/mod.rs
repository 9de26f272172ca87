//! Passes each TCP connection on to one of the cluster's endpoints, byte by byte.
//!
//! 1. [`Gateway::serve`] accepts a connection and gives it to a reactor.
//! 2. `choice` picks an endpoint that works. If the connection to it fails, the endpoint is set aside, and the next
//!    one is tried. If none is left, the client's connection is closed.
//! 3. Bytes flow until both sides have closed. A side may close its half of the connection earlier.
//!
//! Endpoints that were set aside are tried again after a while. Log lines are those of etcd.

mod choice;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::timeout;
use quorate_runtime::dial::dial;
use quorate_runtime::net::{BoxStream, Listener, SrvRecord};
use quorate_runtime::{BoxFuture, Rt, select};
use quorate_types::{GoDuration, io_error_text};

use choice::GatewayEndpoints;

/// Time between two attempts to reach endpoints that were set aside, if the operator has set 0.
const RETRY_DELAY_DEFAULT: Duration = Duration::from_secs(5 * 60);

/// How long it may take to connect to an endpoint. Without a limit, an endpoint that has lost its network would hold up
/// clients for minutes.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// Size of the buffer for each direction of a connection.
const BUFFER_BYTES: usize = 32 << 10;

/// A gateway to some endpoints.
pub struct Gateway {
    rt: Rt,
    endpoints: Mutex<GatewayEndpoints>,
    retry_delay: Duration,
}

impl Gateway {
    /// A gateway to `endpoints`. Those that fail are tried again every `retry_delay`.
    pub fn new(rt: &Rt, endpoints: Vec<SrvRecord>, retry_delay: Duration) -> Arc<Self> {
        let retry_delay = if retry_delay.is_zero() { RETRY_DELAY_DEFAULT } else { retry_delay };
        Arc::new(Self { rt: rt.clone(), endpoints: Mutex::new(GatewayEndpoints::new(endpoints)), retry_delay })
    }

    /// Serves the connections that `listener` accepts. Never returns; connections end with the runtime.
    pub async fn serve(self: Arc<Self>, mut listener: Box<dyn Listener>) {
        tracing::info!(endpoints = ?self.endpoints().names(), "ready to proxy client requests");
        select! {
            biased;
            () = self.accept(&mut *listener) => {}
            () = self.retry() => {}
        }
    }

    async fn accept(self: &Arc<Self>, listener: &mut dyn Listener) {
        let mut reactors = (0..self.rt.reactor_count()).cycle();
        loop {
            // If no file descriptors are left, the runtime waits before it returns the error. So this loop does not
            // spin.
            let incoming = match listener.accept().await {
                Ok(incoming) => incoming,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    continue;
                }
            };
            let gateway = Arc::clone(self);
            let start = move || -> BoxFuture<'static, ()> {
                Box::pin(async move {
                    if let Ok(client) = incoming.into_stream() {
                        gateway.carry(client).await;
                    }
                })
            };
            self.rt.spawn_on(reactors.next().unwrap_or_default(), Box::new(start));
        }
    }

    /// Connects a client to an endpoint, and passes on the bytes of both.
    async fn carry(&self, mut client: BoxStream) {
        let Some(mut server) = self.connect().await else { return };
        let copied =
            quorate_runtime::io::copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER_BYTES, BUFFER_BYTES);
        if let Err(error) = copied.await {
            tracing::debug!(%error, "a connection broke");
        }
    }

    /// A connection to an endpoint that works. `None` if there is none.
    async fn connect(&self) -> Option<BoxStream> {
        loop {
            let (number, endpoint) = self.endpoints().pick(|below| self.rt.random_u64() % below)?;
            match self.dial(&endpoint).await {
                Ok(stream) => return Some(stream),
                Err(error) => {
                    self.endpoints().set_aside(number);
                    tracing::warn!(
                        address = choice::name(&endpoint),
                        interval = %GoDuration::from(self.retry_delay),
                        error = io_error_text(&error),
                        "deactivated endpoint"
                    );
                }
            }
        }
    }

    async fn dial(&self, endpoint: &SrvRecord) -> io::Result<BoxStream> {
        let connecting = async { Ok(dial(&self.rt, &endpoint.target, endpoint.port).await?.0) };
        timeout(&*self.rt, CONNECT_LIMIT, connecting).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Tries the endpoints that were set aside, again and again.
    async fn retry(&self) {
        loop {
            self.rt.sleep(self.retry_delay).await;
            let aside = self.endpoints().aside();
            let attempts = aside.into_iter().map(|(number, endpoint)| self.try_again(number, endpoint));
            futures_util::future::join_all(attempts).await;
        }
    }

    async fn try_again(&self, number: usize, endpoint: SrvRecord) {
        let address = choice::name(&endpoint);
        match self.dial(&endpoint).await {
            Ok(_) => {
                self.endpoints().take_back(number);
                tracing::info!(address, "activated");
            }
            Err(error) => tracing::warn!(
                address,
                interval = %GoDuration::from(self.retry_delay),
                error = io_error_text(&error),
                "failed to activate endpoint (stay inactive for another interval)"
            ),
        }
    }

    fn endpoints(&self) -> MutexGuard<'_, GatewayEndpoints> {
        self.endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
