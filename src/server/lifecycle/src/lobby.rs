//! Responds on all ports while a starting member repairs its database or waits to join. The listeners are only lent for
//! that, so no port is closed between then and the member's service.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::LobbyPort;
use quorate_http::ConnectionLimit;
use quorate_http_server::server::serve_peers;
use quorate_member::Lobby;
use quorate_runtime::net::{Address, Incoming, Listener};
use quorate_runtime::sync::{Mutex, watch};
use quorate_runtime::{BoxFuture, Rt, join};

use crate::config::ServerConfig;

/// The connections of one kind of port. They carry one small request each.
const DESCRIPTORS: usize = 256;

/// A listener that several servers use, one after the other.
#[derive(Clone)]
pub struct LentListener {
    listener: Arc<Mutex<Box<dyn Listener>>>,
    address: Address,
    is_for_peers: bool,
    is_secure: bool,
}

impl LentListener {
    pub fn new(listener: Box<dyn Listener>, is_for_peers: bool, is_secure: bool) -> Self {
        Self { address: listener.local_address(), listener: Arc::new(Mutex::new(listener)), is_for_peers, is_secure }
    }

    /// The listener itself. No clone may be left.
    pub fn take_back(self) -> Box<dyn Listener> {
        Arc::into_inner(self.listener).expect("the lobby has ended").into_inner()
    }
}

impl Listener for LentListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async { self.listener.lock().await.accept().await })
    }

    fn local_address(&self) -> Address {
        self.address.clone()
    }
}

/// Serves whenever `lobby` is open. Never returns.
pub async fn serve(rt: &Rt, lobby: &Arc<Lobby>, listeners: &[LentListener], config: &ServerConfig) {
    let limits = config.member.peer_limits;
    loop {
        lobby.until_open_is(true).await;
        let (stop, [client_limit, peer_limit, _]) = (watch::Sender::new(false), ConnectionLimit::sharing(DESCRIPTORS));
        let servers = listeners.iter().map(|lent| {
            let port = LobbyPort {
                rt: rt.clone(),
                lobby: Arc::clone(lobby),
                server_version: config.member.server_version,
                is_for_peers: lent.is_for_peers,
                access: config.api.access.clone(),
                is_secure: lent.is_secure,
            };
            let limit = if lent.is_for_peers { &peer_limit } else { &client_limit };
            serve_peers(
                rt.clone(),
                limit.apply(Box::new(lent.clone())),
                port,
                stop.subscribe(),
                Duration::ZERO,
                (limits.read, limits.write),
            )
        });
        let closing = async {
            lobby.until_open_is(false).await;
            stop.send_replace(true);
        };
        join!(futures_util::future::join_all(servers), closing);
    }
}
