//! Keeps the transport's peers the same as the cluster's members.

pub(crate) mod incoming;
pub mod late_heartbeats;
pub mod peer_http;
pub(crate) mod peer_inbox;
pub(crate) mod peer_outbox;
pub(crate) mod peer_statistics;
pub(crate) mod report;
pub(crate) mod snapshot_sender;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::transport::Transport;
use quorate_runtime::{Rt, tunable};
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;

/// How long a removed member keeps the streams that it has.
const REMOVED_LINGERS_FOR: Duration = Duration::from_millis(500);

/// The transport's peers.
///
/// A removed member keeps its streams for a moment. The messages in them may tell it that its last entries are
/// committed, among them its own removal. Then the callers that wait on the removed member get their responses.
pub struct Peers {
    rt: Rt,
    transport: Arc<Transport>,
    own: MemberId,
    known: BTreeMap<MemberId, Vec<String>>,
    /// The peers that the cluster has listed for a joiner. Each stays here until the joiner's own membership has it.
    told: BTreeMap<MemberId, Vec<String>>,
    /// Members that must not become peers, even if a membership that is not up to date still has them.
    dropped: Vec<MemberId>,
}

impl Peers {
    /// Makes peers of the members in `told` at once. The members in `dropped` never become peers.
    pub fn new(
        rt: Rt,
        transport: Arc<Transport>,
        own: MemberId,
        told: Vec<StoredMember>,
        dropped: Vec<MemberId>,
    ) -> Self {
        let told: BTreeMap<_, _> = told.into_iter().map(|peer| (peer.id, peer.peer_urls)).collect();
        for (id, urls) in &told {
            transport.add_peer(*id, urls.clone());
        }
        Self { rt, transport, own, known: BTreeMap::new(), told, dropped }
    }

    /// Makes the peers the same as `members`. Members in `removed` are no peers any more.
    pub fn follow(&mut self, members: &[StoredMember], removed: &[MemberId]) {
        let gone: Vec<MemberId> =
            self.known.keys().copied().filter(|id| members.iter().all(|member| member.id != *id)).collect();
        for id in gone {
            self.known.remove(&id);
            let (rt, transport) = (self.rt.clone(), Arc::clone(&self.transport));
            self.rt.spawn(Box::pin(async move {
                rt.sleep(tunable!("removed-linger-time", REMOVED_LINGERS_FOR, ms = 10..=1_000)).await;
                // A removed id never returns, so no new member loses its peer here.
                transport.remove_peer(id);
            }));
        }
        let wanted = |member: &&StoredMember| member.id != self.own && !self.dropped.contains(&member.id);
        for member in members.iter().filter(wanted) {
            // While a joiner replays the log, its membership may not have all members that it was told of. The missing
            // members stay peers until the log removes them.
            let told = self.told.remove(&member.id);
            match self.known.get(&member.id).or(told.as_ref()) {
                Some(urls) if *urls == member.peer_urls => {}
                Some(_) => self.transport.update_peer(member.id, member.peer_urls.clone()),
                None => self.transport.add_peer(member.id, member.peer_urls.clone()),
            }
            self.known.insert(member.id, member.peer_urls.clone());
        }
        for (id, _) in self.told.extract_if(.., |id, _| removed.binary_search(id).is_ok()) {
            self.transport.remove_peer(id);
        }
    }
}
