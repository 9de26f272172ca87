//! The state that all tasks of one transport share: runtime, settings, and the inbox that leads to Raft.
//!
//! Every received message except a snapshot reaches Raft through `LocalMember::deliver`, which drops the types that no
//! peer may send.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_runtime::Rt;
use quorate_runtime::spawn::Worker;
use quorate_types::MemberId;
use quorate_types::lineage::Lineage;

use super::frames::Carrier;
use super::headers::{self, OwnHeaders};
use super::inbox::{Full, Inbox};
use super::old_form::unwrap_entries;
use super::settings::TransportConfig;

/// The time limit for connecting is this plus the election timeout.
const DIAL_LIMIT: Duration = Duration::from_secs(1);

/// The runtime, settings and inbox of this member, which the tasks of the transport share.
pub(super) struct LocalMember {
    pub(super) rt: Rt,
    pub(super) config: TransportConfig,
    pub(super) headers: OwnHeaders,
    pub(super) own_urls: Arc<[String]>,
    pub(super) inbox: Arc<dyn Inbox>,
    /// If set, carries messages instead of streams and posts.
    pub(super) carrier: Option<Arc<dyn Carrier>>,
    pub(super) worker: OnceLock<Arc<dyn Worker>>,
    /// The number of snapshots that are being received.
    pub(super) transfers: AtomicUsize,
    /// Counts received snapshots. The count is part of each snapshot's file name.
    pub(super) received_count: AtomicU64,
    /// The term of the last heartbeat. Raft would drop a snapshot of an earlier term.
    pub(super) leader_term: AtomicU64,
}

impl LocalMember {
    pub(super) fn new(
        rt: Rt,
        config: TransportConfig,
        inbox: Arc<dyn Inbox>,
        carrier: Option<Arc<dyn Carrier>>,
    ) -> Self {
        Self {
            rt,
            headers: OwnHeaders::new(&config),
            own_urls: config.peer_urls.clone().into(),
            config,
            inbox,
            carrier,
            worker: OnceLock::new(),
            transfers: AtomicUsize::new(0),
            received_count: AtomicU64::new(0),
            leader_term: AtomicU64::new(0),
        }
    }

    /// The longest wait for a connection to a peer.
    pub(super) fn dial_limit(&self) -> Duration {
        DIAL_LIMIT + self.config.election_timeout
    }

    /// The longest wait for a response or for more bytes from a peer.
    pub(super) fn read_limit(&self) -> Duration {
        self.config.limits.wait.read
    }

    /// The worker that writes received snapshots. Most members never need it, so it is started on first use.
    pub(super) fn worker(&self) -> &Arc<dyn Worker> {
        self.worker.get_or_init(|| self.rt.background_worker("peer-snapshot"))
    }

    /// Delivers a message to Raft. As in etcd, messages that a member only sends to itself are dropped. A `MsgSnap` is
    /// refused here, because Raft cannot use it without its database, which `snapshot_receive` delivers.
    pub(super) fn deliver(&self, mut message: raftpb::Message) -> Result<(), &'static str> {
        if is_local(&message) {
            tracing::debug!(message_type = message.r#type.unwrap_or(0), "dropped a message that no member sends");
            return Ok(());
        }
        if message.r#type() == raftpb::MessageType::MsgSnap {
            return Err("a snapshot came without its database");
        }
        if message.r#type() == raftpb::MessageType::MsgHeartbeat {
            self.leader_term.store(message.term(), Ordering::Relaxed);
        }
        unwrap_entries(&mut message.entries);
        self.inbox.deliver(message).map_err(|Full| "Raft's queue is full, or the member stops")
    }

    /// Adds this member's lineage to a request for a peer.
    pub(super) fn with_lineage<B>(&self, mut request: http::Request<B>) -> http::Request<B> {
        // Simulated members may leave it out, as etcd does.
        if quorate_runtime::tunable!("history-headers", 1_u64, 0..=1, scope = All) == 0 {
            return request;
        }
        let lineage = self.inbox.lineage().encode().try_into().expect("digits and punctuation are a valid header");
        request.headers_mut().insert(headers::LINEAGE, lineage);
        request
    }

    /// Checks the cluster, the release and the lineage of a request's sender. The error is the text of the refusal.
    pub(super) fn check_sender(&self, sent: &http::HeaderMap) -> Result<(), &'static str> {
        headers::check_compatible(sent, &self.config).inspect_err(|why| {
            // Another cluster counts this very member as one of its own.
            let to = headers::text(sent, &headers::TO).and_then(headers::parse_member_id);
            if *why == headers::CLUSTER_ID_MISMATCH && to == Some(self.config.id) {
                self.inbox.other_lineage(headers::text(sent, &headers::PEER_URLS).unwrap_or(""));
            }
        })?;
        let Some(theirs) = headers::text(sent, &headers::LINEAGE).and_then(Lineage::decode) else { return Ok(()) };
        let (own, from) =
            (self.inbox.lineage(), headers::text(sent, &headers::FROM).and_then(headers::parse_member_id));
        // A member that a forced start has left behind is refused later, and so learns of its removal.
        let is_removed = || !own.is_unrelated_to(&theirs) && from.is_some_and(|from| self.inbox.is_removed(from));
        if own.conflict(&theirs).is_none() {
            self.inbox.peer_lineage(theirs);
            return Ok(());
        }
        self.inbox.other_lineage(headers::text(sent, &headers::PEER_URLS).unwrap_or(""));
        if is_removed() { Ok(()) } else { Err("another lineage") }
    }

    /// Checks that a posted message is for this member, and that its sender was not removed from the cluster.
    pub(super) fn check_addressed(&self, message: &raftpb::Message) -> Result<(), String> {
        let (from, to) = (MemberId(message.from()), MemberId(message.to()));
        if self.inbox.is_removed(from) {
            return Err(format!("its sender {from} was removed from the cluster"));
        }
        if to != self.config.id {
            return Err(format!("it is for {to}, and this is {}", self.config.id));
        }
        Ok(())
    }
}

fn is_local(message: &raftpb::Message) -> bool {
    use raftpb::MessageType as Type;
    let Ok(message_type) = Type::try_from(message.r#type.unwrap_or(0)) else { return true };
    matches!(
        message_type,
        Type::MsgHup
            | Type::MsgBeat
            | Type::MsgUnreachable
            | Type::MsgSnapStatus
            | Type::MsgCheckQuorum
            | Type::MsgStorageAppend
            | Type::MsgStorageAppendResp
            | Type::MsgStorageApply
            | Type::MsgStorageApplyResp
    )
}
