//! Serves a listener for clients with the HTTP server of `quorate_http_server`.

use quorate_http_server::server::{ServerOptions, serve_placed};
use quorate_runtime::sync::watch;
use quorate_runtime::{BoxFuture, Rt, net};

use crate::limits::windows::windows;
use crate::service::ApiService;

/// Serves the clients of a member. See [`serve_placed`]. If the member has peers, no client runs on the reactor of the
/// raft loop, so that no request can delay a heartbeat.
pub fn serve_member(
    rt: Rt,
    listener: Box<dyn net::Listener>,
    service: ApiService,
    shutdown: watch::Receiver<bool>,
    options: ServerOptions,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let service = service.for_listener(&listener.local_address());
        let own = service.clone();
        let make = move |remote: &net::Address, certificate, go_away| {
            service.for_client(remote, certificate).for_connection(go_away)
        };
        let windows = windows(own.budget_bytes());
        serve_placed(rt, listener, make, shutdown, options, windows, &move |is_alone| is_alone && own.has_no_peers())
            .await;
    })
}
