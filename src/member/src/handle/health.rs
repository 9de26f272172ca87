//! What calls and streams ask a [`Member`] about its health.

use crate::Member;
use crate::health::Health;

/// The member's health.
impl Member {
    /// True while this member is cut off or far behind, and the other members may well have a quorum without it.
    pub fn is_out_of_touch(&self) -> bool {
        !matches!(self.parts.core.status.health.get(), Health::Serving | Health::Unreadable)
    }

    /// True while this member has stepped aside, or is proven to be far behind a cluster that it hears.
    pub fn is_stale(&self) -> bool {
        matches!(self.parts.core.status.health.get(), Health::Stale | Health::Aside)
    }

    /// True while a peer proves that the cluster goes on without this member.
    pub fn is_bypassed(&self) -> bool {
        self.ends_streams(true)
    }

    /// True while a stream that waits for commits must end. `client_resumes` is true if its client is known to continue
    /// the stream elsewhere, without a loss.
    pub fn ends_streams(&self, client_resumes: bool) -> bool {
        self.parts.core.status.health.get().ends_streams(client_resumes)
    }

    /// False if a peer has compacted revisions that this member lacks, so that a watch could not move there.
    pub fn peers_have_next_revision(&self) -> bool {
        let compacted = self.parts.core.status.health.findings().compacted_at_peers;
        compacted.0 <= self.view().revision().0 + 1
    }

    /// Completes while this member [ends such a stream](Member::ends_streams).
    pub async fn until_streams_end(&self, client_resumes: bool) {
        let mut changed = self.parts.core.status.health.changed.subscribe();
        // The sender lives in `self`, so waiting cannot fail.
        let _ = changed.wait_for(|()| self.ends_streams(client_resumes)).await;
    }
}
