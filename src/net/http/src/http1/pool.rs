//! Keeps connections over HTTP/1.1 for later requests.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use quorate_runtime::Rt;
use quorate_runtime::clock::timeout;
use quorate_runtime::net::BoxStream;

use super::connection::{Connection, failure};

type Sender = SendRequest<Full<Bytes>>;

/// The most unused connections to one server, as in etcd's proxy.
const IDLE_MAX: usize = 128;

/// The unused connections to some servers. Clones share them.
#[derive(Clone)]
pub struct Pool {
    rt: Rt,
    response_limit: Option<Duration>,
    idle: Arc<Mutex<BTreeMap<String, Vec<Sender>>>>,
}

struct SendFailure {
    error: io::Error,
    /// True if the server has certainly not seen the request.
    was_not_sent: bool,
}

impl Pool {
    /// A pool without connections. Its requests wait at most `response_limit` for the head of their response.
    pub fn new(rt: &Rt, response_limit: Option<Duration>) -> Self {
        Self { rt: rt.clone(), response_limit, idle: Arc::default() }
    }

    /// Sends `request` over an unused connection to `server`, or else over the stream of `connecting`. Returns when the
    /// head of the response has come.
    ///
    /// A server may close an unused connection at any moment. Then the request is sent again if the server has certainly
    /// not seen it, or if it `is_repeatable`.
    pub async fn send(
        &self,
        server: &str,
        request: Request<Full<Bytes>>,
        is_repeatable: bool,
        connecting: impl Future<Output = io::Result<BoxStream>>,
    ) -> io::Result<Response<Incoming>> {
        while let Some(sender) = self.take_idle(server) {
            match self.send_over(sender, server, request.clone()).await {
                Err(failed) if failed.was_not_sent || is_repeatable => {}
                sent => return sent.map_err(|failed| failed.error),
            }
        }
        let connection = Connection::open(connecting.await?).await.map_err(|error| failure(&error))?;
        self.send_over(connection.spawn(&self.rt), server, request).await.map_err(|failed| failed.error)
    }

    async fn send_over(
        &self,
        mut sender: Sender,
        server: &str,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, SendFailure> {
        let sending = sender.send_request(request);
        let sent = match self.response_limit {
            None => sending.await,
            Some(limit) => timeout(&*self.rt, limit, sending)
                .await
                .map_err(|_| SendFailure { error: io::Error::other("no answer in time"), was_not_sent: false })?,
        };
        let response =
            sent.map_err(|error| SendFailure { error: failure(&error), was_not_sent: error.is_canceled() })?;
        let (pool, server) = (self.clone(), server.to_owned());
        self.rt.spawn(Box::pin(async move {
            // The connection is free again when the caller has read the whole response.
            if sender.ready().await.is_ok() {
                let mut idle = pool.idle();
                let idle = idle.entry(server).or_default();
                if idle.len() < IDLE_MAX {
                    idle.push(sender);
                }
            }
        }));
        Ok(response)
    }

    fn take_idle(&self, server: &str) -> Option<Sender> {
        let mut idle = self.idle();
        let senders = idle.get_mut(server)?;
        std::iter::from_fn(|| senders.pop()).find(Sender::is_ready)
    }

    fn idle(&self) -> MutexGuard<'_, BTreeMap<String, Vec<Sender>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
