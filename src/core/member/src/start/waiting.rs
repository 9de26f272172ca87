//! Logs what a member waits for until it can serve. `background` spawns the task.
//!
//! A cluster serves once a majority of its voters is connected. The first of three members waits for the second,
//! however long that takes. A member that joins waits until the leader sends it the log. The log lines tell the
//! operator which members are missing.

use std::sync::Arc;
use std::time::Duration;

use quorate_raft::transport::Transport;
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, select};
use quorate_store::StoreReader;
use quorate_types::MemberId;

use crate::shared::Core;
use crate::status::PublishedStatus;
use crate::status::until_ready;
use crate::stopping::StopSignal;

/// Time until the first line. By then the other members are usually there.
const FIRST_AFTER: Duration = Duration::from_secs(5);

/// Time between two lines.
const THEN_EVERY: Duration = Duration::from_secs(30);

/// See [`Member::ready_or_without_quorum`](crate::Member::ready_or_without_quorum). A member that has a leader and
/// catches up goes on waiting, so that clients with several endpoints use the other members.
pub async fn until_ready_or_without_quorum(core: &Core, ready: watch::Receiver<bool>) {
    loop {
        select! {
            biased;
            () = until_ready(ready.clone()) => return,
            // An election begins after at most two election timeouts.
            () = core.rt.sleep(2 * core.config.election_timeout()) => {}
        }
        if core.status.leader().is_none() {
            return;
        }
    }
}

/// The task that logs what a member waits for until it can serve.
pub struct StartReporter {
    pub rt: Rt,
    pub own: MemberId,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub transport: Arc<Transport>,
    pub stopping: Arc<StopSignal>,
    pub ready: watch::Receiver<bool>,
}

impl StartReporter {
    /// Runs until the member is ready, or stops.
    pub async fn run(self) {
        let mut pause = FIRST_AFTER;
        loop {
            select! {
                biased;
                () = self.stopping.asked() => return,
                () = until_ready(self.ready.clone()) => return,
                () = self.rt.sleep(pause) => {}
            }
            self.report();
            pause = THEN_EVERY;
        }
    }

    fn report(&self) {
        let view = self.reader.view();
        let reached = self.transport.status();
        let voters = view.members().iter().filter(|voter| !voter.is_learner);
        let is_there = |id| id == self.own || reached.get(&id).is_some_and(|peer| peer.active_since.is_some());
        let (there, missing): (Vec<_>, Vec<_>) = voters.partition(|voter| is_there(voter.id));
        let quorum = (there.len() + missing.len()) / 2 + 1;
        if view.members().iter().all(|known| known.id != self.own) {
            tracing::warn!(
                local_member_id = %self.own,
                "waiting for the cluster's leader to send the log: this member is joining, and has no data yet"
            );
        } else if there.len() < quorum {
            let missing: Vec<String> = missing.iter().map(|voter| voter.peer_urls.join(",")).collect();
            tracing::warn!(
                local_member_id = %self.own,
                connected_voters = there.len(),
                needed_voters = quorum,
                missing_peer_urls = ?missing,
                "waiting for other members: the cluster serves once a majority of its voters is connected"
            );
        } else {
            tracing::warn!(
                local_member_id = %self.own,
                leader = ?self.status.leader(),
                "waiting for the cluster to elect a leader and to apply this member's name"
            );
        }
    }
}
