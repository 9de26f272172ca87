//! A discovery server with the protocol of etcd's public discovery service, for members that cannot or should not reach
//! that service.
//!
//! It keeps its tokens in one file (`journal`), which a single task writes (`store`). `registry` has the rules, and
//! `routes` the routes.

pub(crate) mod journal;
mod registry;
mod routes;
mod store;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use quorate_http::{HyperStream, Timer};
use quorate_runtime::net::{Incoming, Listener};
use quorate_runtime::sync::Semaphore;
use quorate_runtime::{Rt, pin, select};

use routes::DiscoveryRoutes;
use store::{RegistryStore, RegistryWriter};

/// The limit on open connections. Connections beyond it are closed at once.
const CONNECTIONS_MAX: usize = 4096;
/// How long a client may take to send the head of a request. The limit also applies to the idle time between requests.
const HEAD_LIMIT: Duration = Duration::from_secs(30);

/// Limits on the number and the age of the tokens that the server keeps.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The largest number of tokens. At this limit, a request for a new token is refused.
    pub tokens_max: usize,
    /// The age at which tokens expire. Only the time in which the server runs counts.
    pub age_max: Duration,
}

/// A discovery server that has read its data and does not accept connections yet.
pub struct DiscoveryServer {
    rt: Rt,
    dir: PathBuf,
    writer: RegistryWriter,
    routes: Arc<DiscoveryRoutes>,
}

impl DiscoveryServer {
    /// Reads the data in `dir`. `advertise_url` is the URL at which clients reach the server.
    ///
    /// # Errors
    /// The data cannot be read. The text names the file.
    pub async fn open(rt: &Rt, dir: &Path, advertise_url: &str, limits: &Limits) -> Result<Self, String> {
        let (store, writer) = RegistryStore::open(rt, dir, limits).await?;
        let advertise_url = advertise_url.trim_end_matches('/').to_owned();
        let routes = Arc::new(DiscoveryRoutes { rt: rt.clone(), pace: Default::default(), store, advertise_url });
        Ok(Self { rt: rt.clone(), dir: dir.to_owned(), writer, routes })
    }

    /// Serves clients until the disk fails, and returns the reason.
    pub async fn serve(self, mut listener: Box<dyn Listener>) -> String {
        let Self { rt, dir, writer, routes } = self;
        let advertise_url = routes.advertise_url.as_str();
        tracing::info!(address = %listener.local_address(), advertise_url, data_dir = %dir.display(), "serving discovery");
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let writing = writer.run();
        pin!(writing);
        loop {
            let accepted = select! {
                biased;
                error = &mut writing => return format!("{}: {error}", dir.display()),
                accepted = listener.accept() => accepted,
            };
            let incoming = match accepted {
                Ok(incoming) => incoming,
                Err(error) => {
                    tracing::debug!(%error, "a connection was not accepted");
                    continue;
                }
            };
            let Ok(place) = places.clone().try_acquire_owned() else {
                tracing::warn!(peer = %incoming.peer_address(), "closed a connection, because there are too many");
                continue;
            };
            let (own_rt, routes) = (rt.clone(), routes.clone());
            rt.spawn(Box::pin(async move {
                serve_one(&own_rt, incoming, routes).await;
                drop(place);
            }));
        }
    }
}

async fn serve_one(rt: &Rt, incoming: Box<dyn Incoming>, routes: Arc<DiscoveryRoutes>) {
    let peer = incoming.peer_address();
    let stream = match incoming.into_stream() {
        Ok(stream) => stream,
        Err(error) => return tracing::debug!(%peer, %error, "the connection failed before it was served"),
    };
    let service = service_fn(move |request| {
        let routes = routes.clone();
        async move { Ok::<_, Infallible>(routes.handle(request).await) }
    });
    let mut builder = http1::Builder::new();
    // No `Date` header is sent, because hyper would take the date from the host's clock.
    builder.timer(Timer::new(rt.clone())).header_read_timeout(HEAD_LIMIT).auto_date_header(false);
    if let Err(error) = builder.serve_connection(HyperStream::new(stream), service).await {
        tracing::debug!(%peer, %error, "the connection ended with an error");
    }
}
