//! One peer: its URLs, its state, and the choice between a stream and a POST for each message to it.
//!
//! An append goes to the stream `msgapp` if the peer reads that stream. Every other message goes to the stream
//! `message`. If the peer does not read `message`, these messages are posted.
//!
//! A *remote* is a sender that is not in this member's list of members. It reads no streams of this member, and this
//! member reads no streams of the remote. Messages to it are posted until it is added as a member.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{Rt, bug, mark};
use quorate_types::MemberId;

use super::codec::StreamKind;
use super::local::LocalMember;
use super::old_form::PeerProgram;
use super::outbox::{Outbox, PushResult};
use super::probe::probe_results::{ProbeResults, RoundTrips};
use super::queue::{ByteLimit, PostQueue};
use super::url::UrlPicker;

/// The state and the counters of a peer, for metrics and health checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// False if the peer has only sent messages, and was not added as a member.
    pub is_member: bool,
    /// Since when the peer has been reachable without a known failure. `None` after a failure.
    pub active_since: Option<MonoTime>,
    /// How often the peer has become unreachable.
    pub disconnects: u64,
    /// The peer reads this member's stream `message`.
    pub reads_messages: bool,
    /// The peer reads this member's stream `msgapp`.
    pub reads_appends: bool,
    /// Bytes of Raft messages that were written to the peer.
    pub sent_bytes: u64,
    /// Bytes of Raft messages that were read from the peer.
    pub received_bytes: u64,
    /// Messages to the peer that were dropped or refused.
    pub send_failures: u64,
    /// Messages from the peer that were dropped, because Raft's queue was full or they made no sense.
    pub receive_failures: u64,
    /// The smoothed round-trip time, from probing.
    pub round_trip: Option<Duration>,
    /// All round-trip times of probes.
    pub round_trips: RoundTrips,
    /// This member's clock minus the peer's, in nanoseconds, from probing.
    pub clock_difference_ns: Option<i128>,
    /// The last probe got a response.
    pub probe_ok: bool,
}

/// The state of one peer, which all its tasks share.
pub struct Peer {
    local: Arc<LocalMember>,
    id: MemberId,
    pub(super) urls: UrlPicker,
    message: Outbox,
    msgapp: Outbox,
    pub(super) pipeline: PostQueue,
    activity: Mutex<Reachability>,
    /// When the last frame of a [`Carrier`](super::Carrier) came from the peer, in nanoseconds of the monotonic clock.
    pub(super) heard_at_ns: AtomicU64,
    pub(super) probed: Mutex<ProbeResults>,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    send_failures: AtomicU64,
    receive_failures: AtomicU64,
}

#[derive(Debug, Default)]
struct Reachability {
    since: Option<MonoTime>,
    disconnects: u64,
    /// The program that has dialed a stream last.
    program: Option<PeerProgram>,
}

impl Peer {
    pub(super) fn new(local: Arc<LocalMember>, id: MemberId, urls: &[String]) -> Self {
        let budget = Arc::new(ByteLimit::new(local.config.limits.queued_bytes_max));
        let write_limit = local.config.limits.wait.write;
        Self {
            id,
            urls: UrlPicker::new(urls),
            message: Outbox::new(budget.clone(), write_limit),
            msgapp: Outbox::new(budget.clone(), write_limit),
            pipeline: PostQueue::new(budget),
            activity: Mutex::default(),
            heard_at_ns: AtomicU64::new(0),
            probed: Mutex::default(),
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            send_failures: AtomicU64::new(0),
            receive_failures: AtomicU64::new(0),
            local,
        }
    }

    pub(super) fn id(&self) -> MemberId {
        self.id
    }

    pub(super) fn local(&self) -> &Arc<LocalMember> {
        &self.local
    }

    pub(super) fn rt(&self) -> &Rt {
        &self.local.rt
    }

    pub(super) fn outbox(&self, kind: StreamKind) -> &Outbox {
        match kind {
            StreamKind::Message => &self.message,
            StreamKind::MsgApp => &self.msgapp,
        }
    }

    /// Puts `message` into the right queue. False if something was lost: this message, or those that waited for a stuck
    /// stream.
    pub(super) fn push(&self, message: raftpb::Message, now: MonoTime) -> bool {
        let mut whole = true;
        let mut message = message;
        let kinds: &[StreamKind] = match message.r#type() {
            raftpb::MessageType::MsgApp => &[StreamKind::MsgApp, StreamKind::Message],
            _ => &[StreamKind::Message],
        };
        for kind in kinds {
            message = match self.outbox(*kind).push(message, now) {
                PushResult::Queued => return whole,
                PushResult::Full => {
                    mark!("peer_queue_full");
                    return self.count_send_failure();
                }
                PushResult::NotAttached(message) => message,
                PushResult::Stuck(message) => {
                    self.deactivate(kind.name(), "write", "the peer reads nothing");
                    whole = false;
                    message
                }
            };
        }
        match self.pipeline.push(message) {
            true => whole,
            false => self.count_send_failure(),
        }
    }

    /// Wakes the streams that have new messages. Called after each batch.
    pub(super) fn wake(&self) {
        self.message.wake();
        self.msgapp.wake();
    }

    /// Ends the streams to this peer for good.
    pub(super) fn close(&self) {
        self.message.close();
        self.msgapp.close();
    }

    fn activity(&self) -> MutexGuard<'_, Reachability> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The program that has last dialed a stream of this member under the peer's id.
    pub(super) fn program(&self) -> Option<PeerProgram> {
        self.activity().program
    }

    /// `None` while the peer reads no stream: another program may have taken its place.
    pub(super) fn reads_raises(&self) -> Option<bool> {
        self.message.is_attached().then(|| self.program() == Some(PeerProgram::Quorate))
    }

    pub(super) fn set_program(&self, program: PeerProgram) {
        self.activity().program = Some(program);
    }

    /// Marks the peer as active, because an exchange with it has succeeded.
    pub(super) fn activate(&self) {
        let now = self.rt().mono_now();
        let mut activity = self.activity();
        if activity.since.is_none() {
            activity.since = Some(now);
            drop(activity);
            tracing::info!(peer_id = %self.id, "peer became active");
        }
    }

    /// Marks the peer as inactive, because an exchange with it has failed. The arguments go to the log.
    pub(super) fn deactivate(&self, channel: &str, action: &str, reason: impl std::fmt::Display) {
        let mut activity = self.activity();
        if activity.since.take().is_some() {
            activity.disconnects += 1;
            drop(activity);
            let error = format!("failed to {action} {} on {channel} ({reason})", self.id);
            tracing::warn!(peer_id = %self.id, error, "peer became inactive (message send to peer failed)");
        } else {
            drop(activity);
            tracing::debug!(peer = %self.id, channel, action, %reason, "peer is still inactive");
        }
    }

    /// Notes that a post has failed. A peer that reads a stream stays active, because no later post may come to tell that
    /// it is well. The streams notice by themselves if it is not.
    pub(super) fn on_post_failed(&self, channel: &str, action: &str, reason: impl std::fmt::Display) {
        if self.message.is_attached() {
            tracing::debug!(peer = %self.id, channel, action, %reason, "a post has failed, but the peer reads its stream");
        } else {
            self.deactivate(channel, action, reason);
        }
    }

    /// Since when the peer has been reachable without a known failure. `None` while it is inactive.
    pub(super) fn active_since(&self) -> Option<MonoTime> {
        let difference_ns = self.status(true).clock_difference_ns.unwrap_or(0);
        if bug!("another-time-counts-as-ill") && difference_ns.abs() > 1_000_000_000 {
            return None;
        }
        self.activity().since
    }

    /// Tells Raft that a message to this peer was lost, or may have been.
    pub(super) fn report_unreachable(&self) {
        self.local.inbox.unreachable(self.id);
    }

    pub(super) fn count_sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn count_received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Changes with each byte from the peer, or with each frame of a carrier.
    pub(super) fn heard(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed).wrapping_add(self.heard_at_ns.load(Ordering::Relaxed))
    }

    /// Counts a lost message. Always returns false, so that a caller can count and report the loss in one expression.
    pub(super) fn count_send_failure(&self) -> bool {
        self.send_failures.fetch_add(1, Ordering::Relaxed);
        false
    }

    /// Counts a message from this peer that was dropped.
    pub(super) fn count_receive_failure(&self) {
        self.receive_failures.fetch_add(1, Ordering::Relaxed);
    }

    /// A copy of the peer's state and counters. Only `Transport` knows `is_member`, so it passes the value in.
    pub(super) fn status(&self, is_member: bool) -> PeerStatus {
        let (active_since, disconnects) = {
            let activity = self.activity();
            (activity.since, activity.disconnects)
        };
        let probed = self.probed.lock().unwrap_or_else(PoisonError::into_inner);
        PeerStatus {
            is_member,
            active_since,
            disconnects,
            reads_messages: self.message.is_attached(),
            reads_appends: self.msgapp.is_attached(),
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            send_failures: self.send_failures.load(Ordering::Relaxed),
            receive_failures: self.receive_failures.load(Ordering::Relaxed),
            round_trip: probed.smoothed(),
            round_trips: probed.round_trips(),
            clock_difference_ns: probed.clock_difference_ns(),
            probe_ok: probed.is_ok(),
        }
    }
}
