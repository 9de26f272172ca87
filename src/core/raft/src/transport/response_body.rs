//! Bodies of this member's responses to peers: a short text, or a stream of messages without end.
//!
//! The body of a stream takes its messages from `outbox`. If the connection breaks, the body reports the peer as
//! unreachable.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use quorate_proto::raftpb;
use quorate_runtime::BoxFuture;

use super::codec::{Encoder, StreamKind};
use super::old_form::PeerProgram;
use super::outbox::PolledBatch;
use super::peer::Peer;
use super::settings::LINK_HEARTBEAT_INTERVAL;

/// Long frames are passed to the connection in pieces of this size. Each piece that the connection takes shows that the
/// peer is still reading, so a slow connection does not count as a stuck one.
const PIECE_BYTES: usize = 1 << 20;

/// The body of a response under `/raft`.
pub struct ResponseBody(ResponseContent);

enum ResponseContent {
    Whole(Bytes),
    Stream(Box<StreamBody>),
}

impl ResponseBody {
    /// Creates a body from a short text, or an empty one.
    pub(super) fn whole(bytes: impl Into<Bytes>) -> Self {
        Self(ResponseContent::Whole(bytes.into()))
    }

    /// Creates a body that streams messages to a peer.
    pub(super) fn stream(body: StreamBody) -> Self {
        Self(ResponseContent::Stream(Box::new(body)))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut self.0 {
            ResponseContent::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            ResponseContent::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            ResponseContent::Stream(stream) => Pin::new(&mut **stream).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.0, ResponseContent::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            ResponseContent::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            ResponseContent::Stream(_) => SizeHint::default(),
        }
    }
}

impl fmt::Debug for ResponseBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            ResponseContent::Whole(bytes) => f.debug_tuple("Whole").field(bytes).finish(),
            ResponseContent::Stream(stream) => f.debug_tuple("Stream").field(stream).finish(),
        }
    }
}

/// The body of a response to a peer's GET: frames without end, until the peer dials again or is removed.
pub struct StreamBody {
    peer: Arc<Peer>,
    kind: StreamKind,
    /// The program that reads this stream.
    program: PeerProgram,
    number: u64,
    encoder: Encoder,
    heartbeat: BoxFuture<'static, ()>,
    /// The buffer for messages from the outbox. It is empty between two polls, and is kept to avoid allocations.
    batch: Vec<raftpb::Message>,
    /// The part of the encoded frames that is not passed on yet.
    rest: Bytes,
}

impl StreamBody {
    /// Attaches a new body to one stream of `peer`. `None` if the peer was removed meanwhile.
    pub fn attach(peer: Arc<Peer>, kind: StreamKind, program: PeerProgram) -> Option<Self> {
        peer.set_program(program);
        let (number, replaced) = peer.outbox(kind).attach()?;
        if replaced {
            log_writer(&peer, kind, "closed");
            peer.report_unreachable();
        }
        log_writer(&peer, kind, "established");
        peer.activate();
        let heartbeat = peer.rt().sleep(LINK_HEARTBEAT_INTERVAL);
        let encoder = Encoder::new(kind);
        Some(Self { kind, program, number, encoder, heartbeat, batch: Vec::new(), rest: Bytes::new(), peer })
    }

    /// Returns the next bytes to write; `None` at the end of the stream.
    pub(crate) fn poll_bytes(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let now = self.peer.rt().mono_now();
        if !self.rest.is_empty() {
            let is_attached = self.peer.outbox(self.kind).goes_on(self.number, now);
            return Poll::Ready(is_attached.then(|| self.next_piece()));
        }
        let mut out = BytesMut::new();
        if self.heartbeat.as_mut().poll(context).is_ready() {
            self.encoder.link_heartbeat(&mut out);
            self.heartbeat = self.peer.rt().sleep(LINK_HEARTBEAT_INTERVAL);
        }
        match self.peer.outbox(self.kind).poll_batch(self.number, now, context, &mut self.batch) {
            PolledBatch::Ended => return Poll::Ready(None),
            // If `out` holds a heartbeat, it is returned now, and the next call polls the new timer.
            PolledBatch::Nothing if out.is_empty() => return Poll::Pending,
            PolledBatch::Nothing => {}
            PolledBatch::Some { bytes } => {
                out.reserve(bytes);
                for mut message in self.batch.drain(..) {
                    self.program.adapt(&mut message.entries);
                    self.encoder.message(&message, &mut out);
                }
            }
        }
        self.rest = out.freeze();
        Poll::Ready(Some(self.next_piece()))
    }

    fn next_piece(&mut self) -> Bytes {
        let piece = self.rest.split_to(self.rest.len().min(PIECE_BYTES));
        self.peer.count_sent(piece.len());
        piece
    }
}

/// Logs etcd's line about a stream to `peer` that was `established`, `closed` or `lost`.
fn log_writer(peer: &Peer, kind: StreamKind, event: &str) {
    tracing::info!(
        stream_writer_type = kind.log_name(),
        local_member_id = %peer.local().config.id,
        remote_peer_id = %peer.id(),
        "{event} TCP streaming connection with remote peer"
    );
}

impl Body for StreamBody {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.poll_bytes(context).map(|bytes| bytes.map(|bytes| Ok(Frame::data(bytes))))
    }
}

impl Drop for StreamBody {
    fn drop(&mut self) {
        // The body was still attached, so the connection has broken. Messages that the connection had taken may be
        // lost, so Raft is told even if the outbox is empty.
        if self.peer.outbox(self.kind).detach(self.number) {
            log_writer(&self.peer, self.kind, "lost");
            self.peer.deactivate(self.kind.name(), "write", "the connection is gone");
            self.peer.report_unreachable();
        }
    }
}

impl fmt::Debug for StreamBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamBody")
            .field("peer", &self.peer.id())
            .field("kind", &self.kind)
            .field("number", &self.number)
            .finish_non_exhaustive()
    }
}
