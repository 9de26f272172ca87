//! Reacts to a new membership or cluster version: updates the transport's peers, logs the change, and stops this member
//! if it must not go on. It runs at the start, after each entry that changes either of them, and after a snapshot is
//! installed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_runtime::{Rt, tunable};
use quorate_store::View;
use quorate_types::MemberId;

use super::report::MembershipReporter;
use crate::peers::Peers;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;

/// A removed member serves its peers for this long after it has applied its removal.
const REMOVED_STOPS_AFTER: Duration = Duration::from_secs(1);

/// Reacts to each new membership that the apply loop has published.
pub struct MembershipFollower {
    pub rt: Rt,
    pub own: MemberId,
    pub peers: Peers,
    pub reporter: MembershipReporter,
    pub status: Arc<PublishedStatus>,
    pub stopping: Arc<StopSignal>,
}

impl MembershipFollower {
    /// Connects to the members of `view` and to no others, and logs what has changed. Stops this member if it was
    /// removed, or if the cluster speaks a version that it does not know.
    pub fn follow(&mut self, view: &View) {
        self.peers.follow(view.members(), view.removed());
        if self.reporter.look(view) {
            self.status.tell_version_news();
        }
        // After a downgrade, the log still has the entry that set the higher version. A new member of the older release
        // would stop at that entry, so new members get a snapshot instead. After a compaction, it has values that are gone.
        let joins_by_snapshot = view.has_seen_downgrade() || view.compact_revision().0 > 0;
        self.status.joins_by_snapshot.store(joins_by_snapshot, Ordering::Release);
        if let Some(version) = self.reporter.too_new() {
            let reason = format!(
                "invalid downgrade; server version is lower than determined cluster version: this is {}, the cluster speaks \
                 {version}. Run a newer version on this data directory",
                self.reporter.own_version().in_the_log()
            );
            self.stopping.fail(reason);
        }
        let is_removed = view.removed().binary_search(&self.own).is_ok();
        if is_removed && !self.stopping.is_asked() && self.stopping.set_leaving() {
            tracing::info!(local_member_id = %self.own, "this member was removed from the cluster; it stops in a moment");
            // The other members should still hear that this member has applied its removal (etcd
            // `server/etcdserver/server.go`).
            let (rt, stopping) = (self.rt.clone(), Arc::clone(&self.stopping));
            self.rt.spawn(Box::pin(async move {
                rt.sleep(tunable!("removed-stop-delay", REMOVED_STOPS_AFTER, ms = 100..=2_000)).await;
                stopping.ask_removed();
            }));
        }
    }
}
