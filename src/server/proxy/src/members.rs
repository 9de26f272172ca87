//! Keeps the gRPC proxy's connections to the members of the cluster.
//!
//! - Each endpoint has a task that connects to it, and connects again when the connection ends.
//! - Calls take turns on the connections that work. If there is none, a call waits a moment for one. So clients do not
//!   notice if all members are gone for a short time, for example while their service manager restarts them.
//! - The list of endpoints can be replaced at any time. `endpoint_sync` does so when the members change.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_client::{Connection, Endpoint, Pings, Secure};
use quorate_runtime::clock::timeout;
use quorate_runtime::net::{Address, BoxStream};
use quorate_runtime::sync::{Notify, watch};
use quorate_runtime::{BoxFuture, Rt, pin, select};
use quorate_tls::TlsDialer;
use quorate_types::io_error_text;
use tonic::Status;

/// How long it may take to connect to a member, as in etcd's proxy.
const DIAL_LIMIT: Duration = Duration::from_secs(5);

/// The pause after the first failed connection. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// How long a call waits for a member.
const PATIENCE: Duration = Duration::from_secs(3);

/// How to connect to members.
pub struct Dialer {
    /// The TLS settings for gRPC; `None` if no endpoint uses TLS.
    pub tls: Option<TlsDialer>,
    /// The TLS settings for pages over HTTP/1; `None` if no endpoint uses TLS.
    pub page_tls: Option<TlsDialer>,
    /// Whether endpoints without a scheme use TLS.
    pub prefers_tls: bool,
    /// How to notice members that vanish silently.
    pub pings: Option<Pings>,
}

impl Dialer {
    fn uses_tls(&self, endpoint: &Endpoint) -> bool {
        match endpoint.secure {
            Secure::Always => true,
            Secure::Never => false,
            Secure::IfSet => self.prefers_tls,
        }
    }

    async fn stream(&self, rt: &Rt, endpoint: &Endpoint, tls: Option<&TlsDialer>) -> io::Result<(BoxStream, Address)> {
        if !self.uses_tls(endpoint) {
            return endpoint.open(rt, None).await;
        }
        let tls = tls.ok_or_else(|| io::Error::other("there are no settings for TLS"))?;
        endpoint.open(rt, Some((tls, endpoint.host()))).await
    }

    async fn connect(&self, rt: &Rt, endpoint: &Endpoint) -> Result<Connection, String> {
        let connecting = async {
            let (stream, address) = self.stream(rt, endpoint, self.tls.as_ref()).await.map_err(|error| {
                let text = io_error_text(&error);
                format!(
                    "connection error: desc = \"transport: Error while dialing: dial tcp {}: {text}\"",
                    endpoint.text
                )
            })?;
            let connected = match self.pings {
                Some(pings) => Connection::with_pings(rt, stream, address, pings).await,
                None => Connection::over(rt, stream, address).await,
            };
            connected
                .map(|connection| connection.named(endpoint))
                .map_err(|error| format!("connection error: desc = \"{error}\""))
        };
        let limited = timeout(&**rt, DIAL_LIMIT, connecting).await;
        limited.unwrap_or_else(|_| Err(format!("connection error: no connection to {} in time", endpoint.text)))
    }
}

/// The members of a cluster.
pub struct Members {
    rt: Rt,
    dialer: Dialer,
    links: Mutex<Vec<Arc<MemberConnection>>>,
    turn: AtomicUsize,
    /// Notified of each new connection, and of each failed attempt.
    news: Notify,
}

/// An endpoint with its connection.
struct MemberConnection {
    endpoint: Endpoint,
    state: Mutex<LinkState>,
    /// Dropped when the endpoint is removed.
    removal: Mutex<Option<watch::Sender<()>>>,
}

#[derive(Default)]
struct LinkState {
    connection: Option<Connection>,
    /// Why the last attempt to connect has failed.
    error: Option<String>,
}

impl MemberConnection {
    fn state(&self) -> MutexGuard<'_, LinkState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Members {
    /// Begins to connect to `endpoints`.
    pub fn new(rt: &Rt, dialer: Dialer, endpoints: Vec<Endpoint>) -> Arc<Self> {
        let members = Arc::new(Self {
            rt: rt.clone(),
            dialer,
            links: Mutex::default(),
            turn: AtomicUsize::new(0),
            news: Notify::new(),
        });
        members.replace(endpoints);
        members
    }

    /// Uses these endpoints from now on. Connections to those that stay are kept. Calls that are in flight on a removed
    /// endpoint continue.
    pub fn replace(self: &Arc<Self>, endpoints: Vec<Endpoint>) {
        let mut links = self.links();
        let mut old = std::mem::take(&mut *links);
        for endpoint in endpoints {
            if let Some(at) = old.iter().position(|link| link.endpoint == endpoint) {
                links.push(old.swap_remove(at));
                continue;
            }
            let (removal, removed) = watch::channel(());
            let link =
                Arc::new(MemberConnection { endpoint, state: Mutex::default(), removal: Mutex::new(Some(removal)) });
            links.push(Arc::clone(&link));
            let (members, reactor) = (Arc::clone(self), links.len() % self.rt.reactor_count());
            let start = move || -> BoxFuture<'static, ()> { Box::pin(members.keep_connected(link, removed)) };
            self.rt.spawn_on(reactor, Box::new(start));
        }
        for link in old {
            link.removal.lock().unwrap_or_else(PoisonError::into_inner).take();
        }
    }

    /// The endpoints, as the operator or the cluster has written them.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.links().iter().map(|link| link.endpoint.text.clone()).collect()
    }

    async fn keep_connected(self: Arc<Self>, link: Arc<MemberConnection>, mut removed: watch::Receiver<()>) {
        let mut pause = PAUSE_MIN;
        let keeping = async {
            loop {
                match self.dialer.connect(&self.rt, &link.endpoint).await {
                    Ok(connection) => {
                        *link.state() = LinkState { connection: Some(connection.clone()), error: None };
                        self.news.notify_waiters();
                        connection.closed().await;
                        tracing::warn!(endpoint = link.endpoint.text, "lost the connection to a member");
                        link.state().connection = None;
                        pause = PAUSE_MIN;
                    }
                    Err(error) => {
                        tracing::debug!(endpoint = link.endpoint.text, error, "failed to connect to a member");
                        link.state().error = Some(error);
                        self.news.notify_waiters();
                    }
                }
                self.rt.sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        };
        select! {
            biased;
            // No value is ever sent, so this ends when the sender is dropped.
            _ = removed.changed() => {}
            () = keeping => {}
        }
    }

    /// A connection for the next call.
    ///
    /// # Errors
    /// `Unavailable`, if no member can be reached for a while.
    pub async fn connection(&self) -> Result<Connection, Status> {
        if let Some(connection) = self.next() {
            return Ok(connection);
        }
        let waiting = async {
            loop {
                let news = self.news.notified();
                pin!(news);
                // From here on no notification is missed.
                news.as_mut().enable();
                match self.next() {
                    Some(connection) => return connection,
                    None => news.await,
                }
            }
        };
        timeout(&*self.rt, PATIENCE, waiting).await.map_err(|_| {
            let error = self.links().iter().find_map(|link| link.state().error.clone());
            Status::unavailable(error.unwrap_or_else(|| "there is no connection to a member".into()))
        })
    }

    fn next(&self) -> Option<Connection> {
        let links = self.links();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let mut from_turn = (0..links.len()).map(|step| &links[turn.wrapping_add(step) % links.len()]);
        from_turn.find_map(|link| link.state().connection.clone().filter(|connection| !connection.is_closed()))
    }

    /// A new stream to a member, for HTTP/1, with the member's authority.
    pub(crate) async fn page_stream(&self) -> io::Result<(BoxStream, String)> {
        let links = self.links().clone();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let mut failed = io::Error::new(io::ErrorKind::NotFound, "there are no endpoints");
        for step in 0..links.len() {
            let endpoint = &links[turn.wrapping_add(step) % links.len()].endpoint;
            let connecting = self.dialer.stream(&self.rt, endpoint, self.dialer.page_tls.as_ref());
            match timeout(&*self.rt, DIAL_LIMIT, connecting).await {
                Ok(Ok((stream, _))) => return Ok((stream, endpoint.host())),
                Ok(Err(error)) => failed = error,
                Err(_) => failed = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(failed)
    }

    fn links(&self) -> MutexGuard<'_, Vec<Arc<MemberConnection>>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
