//! What calls and streams ask a [`Member`] about its health.

use futures_util::stream::{FuturesUnordered, StreamExt as _};

use crate::Member;
use crate::peers::report::{self, Question};
use crate::status::health::Health;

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

    /// Asks the other members at all their URLs. True if one has had all commits within the last election timeout, which
    /// no survivor of a lost quorum has.
    pub async fn finds_current_peer(&self) -> bool {
        let (core, members) = (&self.parts.core, self.view().members().to_vec());
        let (election, question) = (core.config.election_timeout(), Question::STATE);
        let mut asking = FuturesUnordered::new();
        for peer in members.iter().filter(|member| member.id != core.own) {
            for url in peer.peer_urls.iter().chain(&peer.client_urls) {
                asking.push(report::ask_at(&core.rt, url, &question, election));
            }
        }
        while let Some(report) = asking.next().await {
            let told = report.ok().and_then(|report| report.age);
            if told.is_some_and(|told| told.cluster == core.cluster_id && told.age < election) {
                return true;
            }
        }
        false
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
