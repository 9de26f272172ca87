//! Serves the clients of a started member, and stops everything in its order.

use std::convert::Infallible;
use std::future::pending;
use std::mem::take;
use std::sync::Arc;

use quorate_api::{Api, ApiService, Traffic, serve_member};
use quorate_member::{Member, StopReason};
use quorate_reconciler::Reconciler;
use quorate_runtime::net::Address;
use quorate_runtime::sync::{oneshot, watch};
use quorate_runtime::{BoxFuture, Rt, invariant_in_tests, select, spawn};

use crate::config::ServerConfig;
use crate::listeners::BoundListener;

type OnReady<'a> = Box<dyn FnOnce() + Send + 'a>;

/// A started member that serves its peers. [`Server::serve`] does the rest of its life.
pub struct Server {
    pub(crate) rt: Rt,
    pub(crate) config: Box<ServerConfig>,
    pub(crate) member: Member,
    pub(crate) reconciler: Reconciler,
    pub(crate) handlers: Arc<Api>,
    pub(crate) api: ApiService,
    /// The listeners for clients, until they serve.
    pub(crate) waiting: Vec<(Traffic, BoundListener)>,
    pub(crate) clients: Serving,
    /// For peers and for metrics.
    pub(crate) others: Serving,
}

impl Server {
    /// The member.
    pub fn member(&self) -> &Member {
        &self.member
    }

    /// The handlers behind the listeners, for calls without a connection.
    pub fn handlers(&self) -> &Arc<Api> {
        &self.handlers
    }

    /// Serves until `asked` completes or the member stops by itself, and then stops. Returns when all files and
    /// listeners are closed. `on_ready` is called once the member belongs to a working cluster, if it ever does.
    pub fn serve<'a>(self, asked: BoxFuture<'a, ()>, on_ready: OnReady<'a>) -> BoxFuture<'a, StopReason> {
        Box::pin(self.serve_and_stop(asked, on_ready))
    }

    async fn serve_and_stop(mut self, asked: BoxFuture<'_, ()>, on_ready: OnReady<'_>) -> StopReason {
        let (member, reconciler) = (self.member.clone(), self.reconciler.clone());
        let is_asked = select! {
            biased;
            () = async { asked.await; reconciler.until_spared().await } => true,
            () = member.stopping() => false,
            never = self.serve_clients(on_ready) => match never {},
        };
        self.stop(is_asked).await
    }

    async fn serve_clients(&mut self, on_ready: OnReady<'_>) -> Infallible {
        self.member.ready_or_without_quorum().await;
        if self.member.is_stopping() {
            return pending().await;
        }
        let mut ports = Vec::new();
        for (traffic, BoundListener { listener, has_plain, has_tls }) in take(&mut self.waiting) {
            let address = listener.local_address();
            if !self.member.is_ready() {
                tracing::warn!(
                    %address,
                    "no leader since the start: answering requests for status, members, health and metrics; others wait"
                );
            }
            ports.push(ClientPort { traffic: traffic.name(), address, has_plain, has_tls });
            let (service, options) = (self.api.for_traffic(traffic).holding_until_ready(), &self.config.connections);
            self.clients
                .spawn(&self.rt, |stop| serve_member(self.rt.clone(), listener, service, stop, options.clone()));
        }
        self.member.ready().await;
        if self.member.is_stopping() {
            return pending().await;
        }
        ports.iter().for_each(ClientPort::log_ready);
        on_ready();
        // A removed member serves its peers for a moment more, but its clients should connect to other members at once.
        self.member.leaving().await;
        self.drain();
        pending().await
    }

    fn drain(&self) {
        self.api.drain();
        self.clients.stop.send_replace(true);
    }

    /// Stops the servers for clients, then the member, then the servers for peers.
    async fn stop(mut self, is_asked: bool) -> StopReason {
        self.log("closing etcd server");
        self.waiting.clear();
        if is_asked {
            // Clients are still served here. Their requests go to the new leader through this member.
            self.member.transfer_leadership().await;
        }
        self.drain();
        self.clients.ended().await;
        invariant_in_tests!(self.clients.tasks.is_empty(), "the member stops only after its clients' calls have ended");
        self.member.stop();
        let reason = self.reconciler.stopped().await;
        invariant_in_tests!(self.member.is_stopping(), "the peers are served until the member stops");
        self.others.stop.send_replace(true);
        self.others.ended().await;
        if let Some(tracer) = &self.config.api.tracer {
            tracer.flush().await;
        }
        self.log("closed etcd server");
        reason
    }

    fn log(&self, message: &'static str) {
        let member = &self.config.member;
        tracing::info!(
            name = member.name,
            data_dir = member.data_dir.display().to_string(),
            advertise_peer_urls = ?member.advertise_peer_urls,
            advertise_client_urls = ?member.advertise_client_urls,
            "{message}"
        );
    }
}

/// The tasks of listeners that stop together.
#[derive(Default)]
pub(crate) struct Serving {
    /// `true` asks them to stop.
    stop: watch::Sender<bool>,
    tasks: Vec<oneshot::Receiver<()>>,
}

impl Serving {
    pub(crate) fn spawn<F>(&mut self, rt: &Rt, serve: impl FnOnce(watch::Receiver<bool>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        invariant_in_tests!(!*self.stop.borrow(), "no listener begins after the stop");
        self.tasks.push(spawn::spawn_with_result(&**rt, serve(self.stop.subscribe())));
    }

    async fn ended(&mut self) {
        for task in take(&mut self.tasks) {
            // An error means that the task panicked, and that is logged already.
            let _ = task.await;
        }
    }
}

/// What the log says about a listener for clients.
struct ClientPort {
    traffic: &'static str,
    address: Address,
    has_plain: bool,
    has_tls: bool,
}

impl ClientPort {
    fn log_ready(&self) {
        let (traffic, address) = (self.traffic, &self.address);
        tracing::info!("ready to serve client requests");
        if self.has_plain {
            tracing::info!(traffic, %address, "serving client traffic insecurely; this is strongly discouraged!");
        }
        if self.has_tls {
            tracing::info!(traffic, %address, "serving client traffic securely");
        }
    }
}
