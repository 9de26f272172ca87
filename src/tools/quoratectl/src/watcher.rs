//! A watch that survives broken connections.

use quorate_client::WatchStream;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tonic::{Code, Response, Status};

use crate::client::{CallError, GrpcClient};

/// Watches keys. If the connection breaks, the watch goes on at another server, after the last event that it has
/// received.
pub struct Watcher {
    client: GrpcClient,
    /// The request that creates the watch. Its start revision advances, so that a new stream repeats no event.
    request: WatchCreateRequest,
    stream: Option<WatchStream>,
}

impl Watcher {
    /// Prepares a watch. It begins with the first call of [`Watcher::next`].
    pub fn new(client: &GrpcClient, request: WatchCreateRequest) -> Self {
        Self { client: client.within(None), request, stream: None }
    }

    /// Asks the server up to which revision all events were sent. The response is a response without events.
    pub fn request_progress(&self) {
        if let Some(stream) = &self.stream {
            stream.request_progress();
        }
    }

    /// Waits for the next response. It has events, reports progress, or says why the server has cancelled the watch.
    pub async fn next(&mut self) -> Result<WatchResponse, CallError> {
        loop {
            if self.stream.is_none() {
                let request = &self.request;
                let begin = self.client.read(async |link| {
                    Ok(Response::new(WatchStream::with_watch(link.connection(), true, request.clone()).await?))
                });
                self.stream = Some(begin.await?);
            }
            let response = match &mut self.stream {
                Some(stream) => stream.next().await,
                None => Ok(None),
            };
            match response {
                Ok(Some(response)) => {
                    if let Some(response) = self.received(response) {
                        return Ok(response);
                    }
                }
                Ok(None) => self.begin_again(),
                Err(status) if is_temporary(&status) => self.begin_again(),
                Err(status) => return Err(status.into()),
            }
        }
    }

    fn begin_again(&mut self) {
        self.stream = None;
        self.client.reconnect();
    }

    /// Records the revision at which a new stream must go on. Returns `None` for the confirmation that the watch was
    /// created.
    fn received(&mut self, response: WatchResponse) -> Option<WatchResponse> {
        let revision = response.header.unwrap_or_default().revision;
        if response.canceled {
            return Some(response);
        }
        if response.created {
            if self.request.start_revision == 0 {
                self.request.start_revision = revision + 1;
            }
            return None;
        }
        let last = response.events.last().map(|event| crate::output::decoded(&event.kv).mod_revision);
        self.request.start_revision = self.request.start_revision.max(last.unwrap_or(revision) + 1);
        Some(response)
    }
}

fn is_temporary(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Internal)
}
