//! A client's streams of watches and of renewals.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::{KeepAliveStream, WatchStream};
use quorate_proto::etcdserverpb as pb;
use quorate_sim_oracle::history::lease::{LeaseRequest, LeaseResponse};
use quorate_sim_oracle::history::{Outcome, Ticket};
use quorate_sim_world::clock;

use super::{SimClient, Watched};
use crate::workloads::calling::fields;
use crate::workloads::watch::OpenStream;

impl SimClient {
    /// Opens a watch stream to a member. `None` if the member does not respond in time.
    pub(crate) async fn watch_stream(&mut self, require_leader: bool) -> Option<WatchStream> {
        let link = self.connect().await;
        let to = Arc::clone(self.stage.cluster.machine(self.linked_to));
        let process = to.starts();
        let opening = async {
            let connection = link.connection(&self.rt).await?;
            let stream = WatchStream::open(&connection.signed(), require_leader).await.ok()?;
            Some((connection, stream))
        };
        match clock::within(self.options.timeout, opening).await.flatten() {
            Some((connection, stream)) => {
                self.watched = Some(Watched { _connection: connection, to, process });
                Some(stream)
            }
            None => {
                self.link = None;
                None
            }
        }
    }

    /// Keeps the newest watch stream open for [`SimClient::listen_on`].
    pub(in crate::workloads) fn keep_watching(&mut self, stream: OpenStream) {
        self.kept = self.watched.take().map(|watched| (stream, watched));
    }

    /// True if the client has kept a stream to a process that is still a member. A machine without power tells its clients nothing.
    pub(crate) fn keeps_watching(&self) -> bool {
        let serves =
            |Watched { to, process, .. }: &Watched| to.is_running() && !to.is_spare() && to.starts() == *process;
        self.kept.as_ref().is_some_and(|(_, watched)| serves(watched))
    }

    /// Reads the kept stream for `time`, and closes it.
    pub(crate) async fn listen_on(&mut self, time: Duration) {
        let is_alive = self.keeps_watching();
        if let Some((mut stream, _watched)) = self.kept.take() {
            if is_alive {
                stream.listen(self, time).await;
            }
            stream.close(self);
        }
    }

    /// Opens a watch stream that requires a leader, and creates a watch on it. True if the watch was created.
    pub(crate) async fn watches_with_leader(&mut self) -> bool {
        let Some(mut stream) = self.watch_stream(true).await else { return false };
        stream.create(pb::WatchCreateRequest { key: self.key(), ..Default::default() });
        let Some(Ok(Some(response))) = clock::within(self.options.timeout, stream.next()).await else { return false };
        if response.canceled {
            self.hear(&response.cancel_reason);
        }
        response.created && !response.canceled
    }

    /// Opens a keep-alive stream to a member. `None` if the member does not respond in time.
    pub(crate) async fn keep_alive_stream(&mut self) -> Option<KeepAliveStream> {
        let link = self.connect().await;
        let opening = async {
            let connection = link.connection(&self.rt).await?;
            KeepAliveStream::open(&connection.signed()).await.ok()
        };
        let stream = clock::within(self.options.timeout, opening).await.flatten();
        if stream.is_none() {
            self.link = None;
        }
        stream
    }

    /// Sends a renewal of lease `id` on a stream, and records its beginning.
    pub(crate) fn begin_keep_alive(&mut self, stream: &KeepAliveStream, id: i64) -> Ticket<LeaseRequest> {
        let request = pb::LeaseKeepAliveRequest { id };
        fields::note_streamed("LeaseKeepAliveRequest", &request);
        let ticket = self.recorder.begin(self.number, LeaseRequest::KeepAlive(request));
        stream.renew(id);
        ticket
    }

    /// Waits for the next response on the stream, and records it as the outcome of `ticket`. Responses come in the
    /// order of the renewals, so `ticket` must be the earliest renewal without a response. With `is_broken` no response
    /// will come, and the outcome is unknown.
    pub(crate) async fn end_keep_alive(
        &mut self,
        stream: &mut KeepAliveStream,
        ticket: Ticket<LeaseRequest>,
        is_broken: bool,
    ) -> Outcome<LeaseResponse> {
        let result = if is_broken { None } else { clock::within(self.options.timeout, stream.next()).await };
        let ended = || tonic::Status::unavailable("the stream ended without a response");
        let response = result
            .map(|response| response.and_then(|response| response.ok_or_else(ended)).map(LeaseResponse::KeepAlive));
        self.end_call(ticket, response)
    }
}
