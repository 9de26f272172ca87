//! Decides on the cluster's version: the version whose log entries every member can read. `background` spawns the task.
//!
//! The cluster's version is the lowest version of all members' servers, without the patch number. It is an entry of the
//! log. The leader asks every member for its server's version (`GET /version` at the peer port) when it begins to lead,
//! when the members change, and every four seconds. Then it decides:
//!
//! - While a member does not respond, the version stays. Exception: a new cluster, which has no version yet, gets the
//!   oldest version (3.0), so that it can begin.
//! - Otherwise the cluster's version rises to the lowest version of all members. It never falls by itself, because the
//!   log may have entries that only members of the present version can read.
//! - If an operator has asked for a downgrade (`downgrade`), the version falls by one minor version. Then members of
//!   the older version can replace the others. The downgrade ends when all members have the older version; after that
//!   the version may rise again.
//!
//! Source: etcd `server/etcdserver/version/monitor.go`, `server.go` (`monitorClusterVersions`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_proto::membershippb::ClusterVersionSetRequest;
use quorate_runtime::{Rt, bug, clock, select, tunable};
use quorate_store::{Member as StoredMember, StoreReader, View};
use quorate_types::{Error, MemberId};

use crate::calls::proposer::Proposer;
use crate::config::version::Version;
use crate::peers::report::{self, Question};
use crate::services::versions::downgrade::Downgrades;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;

/// The longest time between two rounds of questions.
const LOOK_INTERVAL: Duration = Duration::from_secs(4);

/// The version of a new cluster while a member does not respond.
pub(crate) const OLDEST: Version = Version { major: 3, minor: 0 };

/// The cluster's next version; `None` if it stays. `lowest` is the lowest version of all members, and `None` while a
/// member does not respond. `down_to` is the target of a downgrade.
fn decide(current: Option<Version>, lowest: Option<Version>, down_to: Option<Version>) -> Option<Version> {
    match (current, lowest, down_to) {
        (None, lowest, _) => Some(lowest.unwrap_or(OLDEST)),
        (Some(_), None, _) => None,
        (Some(current), Some(lowest), Some(target)) => {
            // Every present member must be able to read the log under the lower version.
            (target.next_minor() == current && target.next_minor() == lowest).then_some(target)
        }
        (Some(current), Some(lowest), None) => (current.major == lowest.major && current < lowest).then_some(lowest),
    }
}

/// The task that decides on the cluster's version while this member leads.
pub struct VersionMonitor {
    pub rt: Rt,
    pub own: MemberId,
    /// The etcd release that this member claims to be.
    pub server_version: &'static str,
    /// How long another member may take to tell its version.
    pub request_timeout: Duration,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub proposer: Arc<Proposer>,
    pub downgrades: Downgrades,
    pub stopping: Arc<StopSignal>,
}

impl VersionMonitor {
    /// Runs until the member stops.
    pub async fn run(self) {
        let mut news = self.status.version_news.subscribe();
        loop {
            select! {
                biased;
                () = self.stopping.asked() => return,
                // The sender lives in `self`.
                _ = clock::timeout(&*self.rt, tunable!("version-look-interval", LOOK_INTERVAL, ms = 500..=4_000), news.changed()) => {}
            }
            if self.status.is_leader() {
                select! {
                    biased;
                    () = self.stopping.asked() => return,
                    () = self.look() => {}
                }
            }
        }
    }

    async fn look(&self) {
        let view = self.reader.view();
        let current = view.cluster_version().and_then(Version::parse);
        let versions = self.versions(view.members()).await;
        let lowest = versions.as_ref().and_then(|versions| versions.iter().min().copied());
        let down_to = view.downgrade_target().and_then(Version::parse);
        if let (Some(versions), Some(target)) = (&versions, down_to)
            && versions.iter().all(|version| *version == target)
        {
            tracing::info!(cluster_version = %target, "the cluster has been downgraded");
            if let Err(error) = self.downgrades.cancel().await {
                // The next round comes to the same result.
                tracing::warn!(%error, "failed to cancel downgrade");
            }
            return;
        }
        let Some(version) = decide(current, lowest, down_to) else { return };
        let term = self.status.raft().term;
        if !self.is_unchanged(&view).await {
            return;
        }
        match current {
            None => tracing::info!(cluster_version = %version, "setting up initial cluster version using v3 API"),
            Some(from) => tracing::info!(%from, to = %version, "updating cluster version using v3 API"),
        }
        let request = InternalRaftRequest {
            cluster_version_set: Some(ClusterVersionSetRequest { ver: version.in_the_log() }),
            ..InternalRaftRequest::default()
        };
        match self.proposer.propose_in(term, request).await {
            Err(Error::NotLeader) => {}
            Ok(_) => tracing::info!(cluster_version = %version, "cluster version is updated"),
            Err(Error::Stopped) => tracing::warn!("aborting cluster version update; server is stopped"),
            // The next round comes to the same result.
            Err(error) => tracing::warn!(%error, "failed to update cluster version"),
        }
    }

    /// True if what was decided on `old` still holds. Asking can take seconds, in which another leader may have decided.
    async fn is_unchanged(&self, old: &View) -> bool {
        if self.downgrades.linearizer.linearize().await.is_err() || !self.status.is_leader() {
            return false;
        }
        let new = self.reader.view();
        let ids = |view: &View| Vec::from_iter(view.members().iter().map(|member| member.id));
        (new.cluster_version(), new.downgrade_target(), ids(&new))
            == (old.cluster_version(), old.downgrade_target(), ids(old))
    }

    /// The versions of all members' servers; `None` if a member does not respond.
    async fn versions(&self, members: &[StoredMember]) -> Option<Vec<Version>> {
        let asking = members.iter().map(async |member| match member.id == self.own {
            true => Some(Version::of_release(self.server_version)),
            false => self.version_of(member).await,
        });
        let told = join_all(asking).await;
        if bug!("silent-members-have-no-version") {
            return Some(told.into_iter().flatten().collect());
        }
        told.into_iter().collect()
    }

    /// The version of another member's server; `None`, and a warning, if none of its URLs tells one.
    async fn version_of(&self, member: &StoredMember) -> Option<Version> {
        for url in &member.peer_urls {
            match self.ask(url).await {
                Ok(version) => {
                    let parsed = Version::parse(&version);
                    match parsed {
                        None => tracing::warn!(
                            remote_member_id = %member.id,
                            remote_member_version = version,
                            "failed to parse server version of remote member"
                        ),
                        Some(parsed) if parsed > Version::of_release(self.server_version) => tracing::warn!(
                            local_member_version = self.server_version,
                            remote_member_id = %member.id,
                            remote_member_version = version,
                            "leader found higher-versioned member"
                        ),
                        Some(_) => {}
                    }
                    return parsed;
                }
                Err(error) => {
                    tracing::warn!(address = url, remote_member_id = %member.id, error, "failed to reach the peer URL");
                }
            }
        }
        tracing::warn!(remote_member_id = %member.id, "failed to get version");
        None
    }

    async fn ask(&self, url: &str) -> Result<String, String> {
        let report = report::ask_at(&self.rt, url, &Question::Release, self.request_timeout).await?;
        report.release.ok_or_else(|| "its response names no version".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(text: &str) -> Option<Version> {
        Version::parse(text)
    }

    #[test]
    fn the_version_is_the_lowest_and_only_rises() {
        let decided =
            |current: &str, lowest: &str| decide(version(current), version(lowest), None).map(Version::in_the_log);
        assert_eq!(decided("", "3.7.1").as_deref(), Some("3.7.0"));
        assert_eq!(decided("", "3.6.12").as_deref(), Some("3.6.0"));
        // A member does not respond: a new cluster gets a version all the same, and another cluster keeps its version.
        assert_eq!(decided("", "").as_deref(), Some("3.0.0"));
        assert_eq!(decided("3.6.0", ""), None);
        assert_eq!(decided("3.0.0", "3.7.1").as_deref(), Some("3.7.0"));
        assert_eq!(decided("3.6.0", "3.7.1").as_deref(), Some("3.7.0"));
        assert_eq!(decided("3.7.0", "3.7.1"), None);
        assert_eq!(decided("3.7.0", "3.6.1"), None);
        assert_eq!(decided("3.7.0", "4.0.0"), None);
    }

    #[test]
    fn a_downgrade_lowers_the_version_by_one_minor_version() {
        let decided = |current: &str, lowest: &str, target: &str| {
            decide(version(current), version(lowest), version(target)).map(Version::in_the_log)
        };
        assert_eq!(decided("3.7.0", "3.7.1", "3.6.0").as_deref(), Some("3.6.0"));
        // The version is lowered already, and some members have the older version.
        assert_eq!(decided("3.6.0", "3.7.1", "3.6.0"), None);
        assert_eq!(decided("3.6.0", "3.6.4", "3.6.0"), None);
        // A member does not respond, or is too old, or the target is two versions below.
        assert_eq!(decided("3.7.0", "", "3.6.0"), None);
        assert_eq!(decided("3.7.0", "3.6.0", "3.6.0"), None);
        assert_eq!(decided("3.7.0", "3.7.0", "3.5.0"), None);
    }
}
