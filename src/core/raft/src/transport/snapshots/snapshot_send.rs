//! Sends a snapshot to a peer in one POST.
//!
//! The body is the Raft message, as a frame of the codec [`message`](crate::transport::codec::message), and then the database up
//! to the end of the body (`upload`).
//!
//! However the transfer ends, the member is told ([`Inbox::snapshot_sent`](crate::transport::Inbox::snapshot_sent)). The member
//! must pass that on to Raft, because Raft sends nothing else to the follower until then.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_proto::raftpb;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{select, tunable};
use quorate_types::HumanBytes;

use crate::transport::codec::message::MessageEncoder;
use crate::transport::connection::{CallError, Connection};
use crate::transport::inbox::SnapshotWay;
use crate::transport::peer::Peer;
use crate::transport::peer_response::check_response;
use crate::transport::request_body::RequestBody;
use crate::transport::settings::{PATH_PACKED_SNAPSHOT, PATH_SNAPSHOT};
use crate::transport::snapshots::upload::{SnapshotBody, Upload, UploadProgress};

/// A failure is reported no sooner than this after the transfer began. Raft would try again at each heartbeat.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Reports the end of a transfer exactly once, also if the task of the transfer is dropped.
pub struct SendReport {
    peer: Arc<Peer>,
    begun_at: MonoTime,
    reported: bool,
}

impl SendReport {
    /// Reports that a transfer to `peer` begins.
    pub fn new(peer: Arc<Peer>) -> Self {
        let begun_at = peer.rt().mono_now();
        peer.local().inbox.transfer_begins(SnapshotWay::Sent, peer.id());
        Self { peer, begun_at, reported: false }
    }

    fn done(mut self, ok: bool) {
        self.tell(ok);
    }

    fn tell(&mut self, ok: bool) {
        self.reported = true;
        let (inbox, id) = (&self.peer.local().inbox, self.peer.id());
        inbox.transfer_ends(SnapshotWay::Sent, id, ok, self.peer.rt().mono_now() - self.begun_at);
        inbox.snapshot_sent(id, ok);
    }
}

impl Drop for SendReport {
    fn drop(&mut self) {
        if !self.reported {
            self.tell(false);
        }
    }
}

/// Sends one snapshot and reports the result.
pub async fn send(report: SendReport, message: raftpb::Message, body: Box<dyn SnapshotBody>) {
    let peer = report.peer.clone();
    let (snapshot_index, remote_peer_id, bytes) = (index_of(&message), peer.id(), body.len_bytes());
    let size = HumanBytes(bytes);
    tracing::info!(snapshot_index, %remote_peer_id, bytes, %size, "sending database snapshot");
    match post(&peer, &message, body).await {
        Ok(()) => {
            tracing::info!(snapshot_index, %remote_peer_id, bytes, %size, "sent database snapshot");
            peer.activate();
            report.done(true);
        }
        Err(error) => {
            tracing::warn!(snapshot_index, %remote_peer_id, bytes, %size, %error, "failed to send database snapshot");
            peer.on_post_failed("snapshot", "post", error);
            peer.count_send_failure();
            peer.report_unreachable();
            peer.rt()
                .sleep_until(report.begun_at + tunable!("snapshot-retry-delay", RETRY_AFTER, ms = 20..=1_000))
                .await;
            report.done(false);
        }
    }
}

fn index_of(message: &raftpb::Message) -> u64 {
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    metadata.map_or(0, raftpb::SnapshotMetadata::index)
}

async fn post(peer: &Peer, message: &raftpb::Message, body: Box<dyn SnapshotBody>) -> Result<(), CallError> {
    let local = peer.local();
    let url = peer.urls.pick().map_err(CallError::Unusable)?;
    let progress = Arc::new(UploadProgress::new(peer.rt().clone()));
    let result = async {
        let mut connection = Connection::dial(peer.rt(), url.clone(), local.dial_limit()).await?;
        let mut head = BytesMut::new();
        MessageEncoder.message(message, &mut head);
        let path = if body.is_packed() { PATH_PACKED_SNAPSHOT } else { PATH_SNAPSHOT };
        // On a shared worker, two followers that catch up from a slow disk would each take twice as long.
        let worker = peer.rt().background_worker("peer-snapshot");
        let upload = Upload::new(head.freeze(), body, worker, progress.clone());
        let body = RequestBody::Upload(Box::new(upload));
        let request = local.with_lineage(local.headers.post(&url, path, "application/octet-stream", body));
        let response = select! {
            biased;
            response = connection.call_patiently(request) => response?,
            limit = progress.stalled() => return Err(CallError::Timeout(limit)),
        };
        check_response(peer, &mut connection, response).await
    }
    .await;
    peer.count_sent(usize::try_from(progress.sent_bytes()).unwrap_or(usize::MAX));
    if result.is_err() {
        peer.urls.failed(&url);
    }
    result
}
