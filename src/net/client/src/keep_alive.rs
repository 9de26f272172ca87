//! Renews leases over one streaming call. The server responds to each message in order.

use futures_util::stream;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use quorate_runtime::sync::mpsc;
use tonic::{Status, Streaming};

use crate::Connection;

/// A call of `LeaseKeepAlive`. Dropping it does not revoke its leases.
#[derive(Debug)]
pub struct KeepAliveStream {
    requests: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
}

impl KeepAliveStream {
    /// Begins the call.
    ///
    /// # Errors
    /// The server's error, or `Unavailable` if the connection is broken.
    pub async fn open(connection: &Connection) -> Result<Self, Status> {
        Self::begin(connection, None).await
    }

    /// Begins the call and asks the server to renew lease `id`. Use this with etcd servers: they send the response
    /// headers only after the first request.
    ///
    /// # Errors
    /// The server's error, or `Unavailable` if the connection is broken.
    pub async fn with_lease(connection: &Connection, id: i64) -> Result<Self, Status> {
        Self::begin(connection, Some(id)).await
    }

    async fn begin(connection: &Connection, first: Option<i64>) -> Result<Self, Status> {
        let (requests, asked) = mpsc::unbounded_channel();
        if let Some(id) = first {
            // The receiver exists, so this cannot fail.
            let _ = requests.send(LeaseKeepAliveRequest { id });
        }
        let asked = stream::unfold(asked, |mut asked| async { asked.recv().await.map(|request| (request, asked)) });
        let mut client = LeaseClient::with_origin(connection.clone(), connection.origin());
        let responses = client.lease_keep_alive(asked).await?.into_inner();
        Ok(Self { requests, responses })
    }

    /// Asks the server to renew lease `id`.
    pub fn renew(&self, id: i64) {
        // This fails only if the stream has ended. `next` then reports the end.
        let _ = self.requests.send(LeaseKeepAliveRequest { id });
    }

    /// The next response. A TTL of 0 means that the lease does not exist. `None` at the end of the stream.
    ///
    /// # Errors
    /// The status with which the stream ended.
    pub async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Status> {
        self.responses.message().await
    }
}
