//! The transport: carries Raft's messages between members, with the protocol of etcd's rafthttp.
//!
//! Each pair of members has four long-lived HTTP streams. Each member dials two of them, and *the member that dials
//! reads*. So a message to a peer travels in the body of a response to that peer's GET.
//!
//! The way of a message:
//!
//! 1. The raft loop calls [`Transport::send`] with the messages of one `Ready`. `peer` queues appends for the stream
//!    `msgapp`, and all other messages for the stream `message`. If the peer reads no suitable stream, the message is
//!    sent as an HTTP POST (`pipeline`). `send` never waits. If a queue is full, the message is dropped, and Raft is
//!    told that the peer is unreachable.
//! 2. After the batch each stream with new messages is woken once. Its body (`response_body`) takes them from the queue
//!    (`outbox`) and encodes them ([`codec`]) into one buffer, which the connection writes.
//! 3. On the other member a task (`reader`) has dialed the stream (`connection`). It decodes the frames and passes the
//!    messages to [`Inbox::deliver`].
//!
//! Other traffic:
//!
//! - Snapshots have connections of their own (`snapshot_send`, `snapshot_receive`).
//! - `probe` measures round trips and the difference of clocks.
//! - `old_form` wraps the entries that a member of etcd cannot read.
//! - `handler` responds to everything that peers ask of this member.
//! - Instead of streams, a [`Carrier`] can deliver the messages (`frames`).
//!
//! A stream that has nothing to send sends a link heartbeat three times in 5 s. So a stream that is silent for the read
//! limit, at least 5 s, is dead. After any failure of a stream or post, its connection is closed, Raft is told, and the
//! member tries again. Raft tolerates the loss of any message.
//!
//! Each task belongs to one peer and ends with it. All time and all bytes come through the runtime, so the same code
//! runs over sockets and in the simulation.

pub mod codec;
mod connection;
mod frames;
mod handler;
mod headers;
mod inbox;
mod local;
mod old_form;
mod outbox;
mod peer;
mod peer_response;
mod pipeline;
mod probe;
mod queue;
mod reader;
mod request_body;
mod response_body;
mod settings;
mod snapshots;
mod url;
mod wait_limit;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_proto::raftpb;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, select};
use quorate_types::MemberId;

pub use connection::{CallError, Connection};
pub use frames::{CarriedFrame, Carrier, Refusal};
pub use headers::{EtcdVersion, OLDEST_PEER, READS_V2};
pub use inbox::{Full, Inbox, ReceivedSnapshot, SavedIn, SnapshotWay};
pub use old_form::{PeerProgram, unwrap_entries};
pub use peer::PeerStatus;
pub use probe::probe_results::RoundTrips;
pub use request_body::RequestBody;
pub use response_body::ResponseBody;
pub(crate) use settings::QUEUED_BYTES_DEFAULT;
pub use settings::{LINK_HEARTBEAT_INTERVAL, PEER_LIMIT_MIN, PeerLimits, TransportConfig, TransportLimits};
pub use snapshots::snapshot_receive::RECEIVED_SUFFIX;
pub use snapshots::upload::SnapshotBody;
pub use url::{PeerAddress, PeerUrl};

use codec::StreamKind;
use local::LocalMember;
use peer::Peer;

/// The largest number of unknown senders whose URLs are remembered, so that they can get a response.
const REMOTES_MAX: usize = 64;

/// The transport of one member.
pub struct Transport {
    local: Arc<LocalMember>,
    peers: Mutex<PeerList>,
}

#[derive(Default)]
struct PeerList {
    stopped: bool,
    by_id: BTreeMap<MemberId, RunningPeer>,
}

/// A peer with the switch that ends its tasks.
struct RunningPeer {
    peer: Arc<Peer>,
    /// The tasks end when this is set to true or dropped.
    stop: watch::Sender<bool>,
    /// True for a peer that [`Transport::add_peer`] has added. False for an unknown sender.
    is_member: bool,
}

impl RunningPeer {
    fn start(local: &Arc<LocalMember>, id: MemberId, urls: &[String]) -> Self {
        let handle = Self {
            peer: Arc::new(Peer::new(local.clone(), id, urls)),
            stop: watch::channel(false).0,
            is_member: false,
        };
        if local.carrier.is_none() {
            for _ in 0..pipeline::WORKERS {
                handle.spawn(pipeline::work(handle.peer.clone()));
            }
        }
        handle
    }

    fn become_member(&mut self) {
        self.is_member = true;
        if self.peer.local().carrier.is_some() {
            self.spawn(frames::frame_send::keep_in_touch(self.peer.clone()));
        } else {
            for kind in [StreamKind::MsgApp, StreamKind::Message] {
                self.spawn(reader::read(self.peer.clone(), kind));
            }
        }
        self.spawn(probe::probe(self.peer.clone()));
    }

    /// Runs `task` until this handle is dropped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        spawn_until(self.peer.rt(), self.stop.subscribe(), task);
    }
}

/// Runs `task` until `stop` is true or its sender is dropped.
fn spawn_until(rt: &Rt, mut stop: watch::Receiver<bool>, task: impl Future<Output = ()> + Send + 'static) {
    rt.spawn(Box::pin(async move {
        select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = task => {}
        }
    }));
}

impl Drop for RunningPeer {
    fn drop(&mut self) {
        self.peer.close();
        self.stop.send_replace(true);
    }
}

impl Transport {
    /// Creates a transport without peers.
    pub fn new(rt: Rt, config: TransportConfig, inbox: Arc<dyn Inbox>) -> Arc<Self> {
        Self::with_carrier(rt, config, inbox, None)
    }

    /// Creates a transport without peers. If there is a `carrier`, it delivers the messages instead of streams and
    /// posts.
    pub fn with_carrier(
        rt: Rt,
        config: TransportConfig,
        inbox: Arc<dyn Inbox>,
        carrier: Option<Arc<dyn Carrier>>,
    ) -> Arc<Self> {
        let local = LocalMember::new(rt, config, inbox, carrier);
        Arc::new(Self { local: Arc::new(local), peers: Mutex::default() })
    }

    fn peers(&self) -> MutexGuard<'_, PeerList> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds another member: dials its streams, probes it, and lets it read the streams of this member. Does nothing if
    /// the peer was added before, or if `id` is this member. The tasks run on the calling reactor.
    pub fn add_peer(&self, id: MemberId, urls: Vec<String>) {
        let mut peers = self.peers();
        if peers.stopped || id == self.local.config.id {
            return;
        }
        let handle = peers.by_id.entry(id).or_insert_with(|| RunningPeer::start(&self.local, id, &urls));
        if !handle.is_member {
            // An unknown sender may have become a member. The URLs in the member list replace the URLs that it sent.
            handle.peer.urls.update(&urls);
            handle.become_member();
            tracing::info!(remote_peer_id = %id, remote_peer_urls = ?urls, "added remote peer");
        }
    }

    /// Remembers a sender that is not a known member, so that messages can be posted to it.
    fn add_remote(&self, id: MemberId, urls: Vec<String>) {
        if id == self.local.config.id || id == MemberId(0) || self.local.inbox.is_removed(id) {
            return;
        }
        let mut peers = self.peers();
        if peers.stopped || peers.by_id.contains_key(&id) {
            return;
        }
        if peers.by_id.values().filter(|handle| !handle.is_member).count() >= REMOTES_MAX {
            tracing::warn!(from = %id, "an unknown sender is not remembered: there are too many");
            return;
        }
        tracing::info!(from = %id, ?urls, "an unknown member sends to us; it can be answered at its URLs");
        peers.by_id.insert(id, RunningPeer::start(&self.local, id, &urls));
    }

    /// Replaces the URLs of a peer. Its open streams stay. Does nothing if the peer is unknown.
    pub fn update_peer(&self, id: MemberId, urls: Vec<String>) {
        if let Some(handle) = self.peers().by_id.get(&id) {
            handle.peer.urls.update(&urls);
            tracing::info!(updated_remote_peer_id = %id, updated_remote_peer_urls = ?urls, "updated remote peer");
        }
    }

    /// Removes a peer: its streams end, and the messages that wait for it are dropped. Does nothing if the peer is
    /// unknown.
    pub fn remove_peer(&self, id: MemberId) {
        let removed = self.peers().by_id.remove(&id);
        if removed.is_some() {
            tracing::info!(removed_remote_peer_id = %id, "removed remote peer");
        }
    }

    fn peer(&self, id: MemberId) -> Option<Arc<Peer>> {
        self.peers().by_id.get(&id).map(|handle| handle.peer.clone())
    }

    fn member(&self, id: MemberId) -> Option<Arc<Peer>> {
        self.peers().by_id.get(&id).filter(|handle| handle.is_member).map(|handle| handle.peer.clone())
    }

    fn is_stopped(&self) -> bool {
        self.peers().stopped
    }

    /// Sends each message to its receiver. Messages that use the same stream to one peer stay in order.
    ///
    /// Never blocks. If a queue is full, the message is dropped, and [`Inbox::unreachable`] is called before this
    /// returns. Messages without a receiver, or to an unknown one, are dropped without a report. A `MsgSnap` is dropped
    /// and reported as failed, because it needs [`Transport::send_snapshot`].
    pub fn send(&self, messages: Vec<raftpb::Message>) {
        if messages.is_empty() {
            return;
        }
        let now = self.local.rt.mono_now();
        let mut lost = BTreeSet::new();
        let mut misplaced = Vec::new();
        {
            let peers = self.peers();
            let mut carried = Vec::new();
            for message in messages {
                let to = MemberId(message.to());
                let Some(handle) = peers.by_id.get(&to) else { continue };
                if message.r#type() == raftpb::MessageType::MsgSnap {
                    misplaced.push(to);
                } else if self.local.carrier.is_some() {
                    carried.push(message);
                } else if !handle.peer.push(message, now) {
                    lost.insert(to);
                }
            }
            lost.extend(frames::frame_send::send_each(carried, |to| &peers.by_id[&to].peer));
            // `wake` does nothing for a peer that got no message.
            peers.by_id.values().for_each(|handle| handle.peer.wake());
        }
        for peer in lost {
            tracing::debug!(%peer, "messages were dropped: the peer does not take them fast enough");
            self.local.inbox.unreachable(peer);
        }
        for peer in misplaced {
            tracing::error!(%peer, "a snapshot without its database was dropped");
            self.local.inbox.snapshot_sent(peer, false);
        }
    }

    /// Sends a snapshot, which is a `MsgSnap` with metadata and a database. A worker reads the chunks of `body`.
    ///
    /// [`Inbox::snapshot_sent`] reports the end, even if the peer is unknown or is removed meanwhile.
    pub fn send_snapshot(&self, message: raftpb::Message, body: Box<dyn SnapshotBody>) {
        let to = MemberId(message.to());
        let found = {
            let peers = self.peers();
            let member = peers.by_id.get(&to).filter(|handle| handle.is_member);
            member.map(|handle| (handle.peer.clone(), handle.stop.subscribe()))
        };
        match found {
            Some((peer, stop)) => {
                let report = snapshots::snapshot_send::SendReport::new(peer);
                spawn_until(&self.local.rt, stop, snapshots::snapshot_send::send(report, message, body));
            }
            None => {
                tracing::warn!(peer = %to, "a snapshot was not sent: the peer is unknown");
                self.local.inbox.snapshot_sent(to, false);
            }
        }
    }

    /// Since when the member `id` has been reachable without a failure. `None` if the last attempt has failed, or the
    /// member is unknown.
    pub fn active_since(&self, id: MemberId) -> Option<MonoTime> {
        self.member(id).and_then(|peer| peer.active_since())
    }

    /// A member that was an etcd when it last dialed a stream of this member, with its release.
    pub fn etcd_member(&self) -> Option<(MemberId, EtcdVersion)> {
        let peers = self.peers();
        peers.by_id.iter().find_map(|(id, handle)| match handle.peer.program() {
            Some(PeerProgram::Etcd(version)) => Some((*id, version)),
            _ => None,
        })
    }

    /// True if `peer` is an etcd whose snapshots lack the keys of the v2 API.
    pub fn skips_v2(&self, peer: MemberId) -> bool {
        self.peer(peer).and_then(|peer| peer.program()).is_some_and(PeerProgram::skips_v2)
    }

    /// True if Quorate has dialed the last stream of `peer`. etcd reads no [packed](SnapshotBody::is_packed) snapshots.
    pub fn reads_packed_snapshots(&self, peer: MemberId) -> bool {
        self.peer(peer).is_some_and(|peer| peer.program() == Some(PeerProgram::Quorate))
    }

    /// Whether `peer` applies the entry that raises the revision, as etcd does not. `None` while its program is unknown.
    pub fn reads_raises(&self, peer: MemberId) -> Option<bool> {
        // A carrier connects only members of this program.
        if self.local.carrier.is_some() { Some(true) } else { self.peer(peer)?.reads_raises() }
    }

    /// For each other member, a counter that changes whenever something arrives from it.
    pub fn heard(&self) -> Vec<(MemberId, u64)> {
        let peers = self.peers();
        peers
            .by_id
            .iter()
            .filter(|(_, handle)| handle.is_member)
            .map(|(id, handle)| (*id, handle.peer.heard()))
            .collect()
    }

    /// The status of each peer, in order of their ids.
    pub fn status(&self) -> BTreeMap<MemberId, PeerStatus> {
        let peers: Vec<_> = {
            let peers = self.peers();
            peers.by_id.iter().map(|(id, handle)| (*id, handle.peer.clone(), handle.is_member)).collect()
        };
        peers.into_iter().map(|(id, peer, is_member)| (id, peer.status(is_member))).collect()
    }

    /// Ends all streams and tasks for good. Transfers that are under way are reported as failed.
    pub fn stop(&self) {
        let handles = {
            let mut peers = self.peers();
            peers.stopped = true;
            std::mem::take(&mut peers.by_id)
        };
        drop(handles);
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").field("id", &self.local.config.id).finish_non_exhaustive()
    }
}
