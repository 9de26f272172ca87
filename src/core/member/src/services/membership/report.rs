//! Reports changes of the membership and of the cluster's version, in etcd's log lines and metrics, and in the audit
//! log.
//!
//! The reporter finds changes by comparing each membership with the last one that it has seen. So it also reports
//! changes that came with a snapshot.

use std::sync::Arc;

use quorate_runtime::Rt;
use quorate_store::{Member as StoredMember, View};
use quorate_types::{ClusterId, MemberId};

use crate::config::MemberConfig;
use crate::config::version::Version;
use crate::metrics::Metrics;
use crate::shared::Core;

/// Reports each difference from the last membership and cluster version that it has seen.
pub struct MembershipReporter {
    rt: Rt,
    config: Arc<MemberConfig>,
    own: MemberId,
    cluster_id: ClusterId,
    metrics: Metrics,
    own_version: Version,
    members: Vec<StoredMember>,
    version: Option<Version>,
}

impl MembershipReporter {
    /// Reports the membership that the database had at the start.
    pub fn begin(core: &Core) -> Self {
        let Core { rt, config, own, cluster_id, metrics, .. } = core.clone();
        let (own_version, view) = (Version::of_release(config.server_version), core.reader.view());
        let version = view.cluster_version().and_then(Version::parse);
        let reporter =
            Self { rt, config, own, cluster_id, metrics, own_version, members: view.members().to_vec(), version };
        for member in &reporter.members {
            tracing::info!(
                %cluster_id,
                local_member_id = %own,
                recovered_remote_peer_id = %member.id,
                recovered_remote_peer_urls = ?member.peer_urls,
                recovered_remote_peer_is_learner = member.is_learner,
                "recovered/added member from store"
            );
            reporter.metrics.set_known(own, member.id, true);
        }
        view.removed().iter().for_each(|id| reporter.metrics.set_known(own, *id, false));
        if let Some(version) = version {
            tracing::info!(cluster_version = %version, "set cluster version from store");
            reporter.metrics.set_cluster_version(&version.to_string());
        }
        reporter
    }

    /// Reports what has changed since the last call. Returns true if anything has.
    pub fn look(&mut self, view: &View) -> bool {
        let before = std::mem::replace(&mut self.members, view.members().to_vec());
        let mut is_new = before != self.members;
        let find = |members: &[StoredMember], id| members.iter().find(|member| member.id == id).cloned();
        for member in &before {
            match find(&self.members, member.id) {
                None => self.tell_removed(member),
                Some(now) => self.tell_changed(member, &now),
            }
        }
        for member in self.members.iter().filter(|member| find(&before, member.id).is_none()) {
            self.tell_added(member);
        }
        let version = view.cluster_version().and_then(Version::parse);
        if version != self.version
            && let Some(version) = version
        {
            self.tell_version(version);
            is_new = true;
        }
        is_new
    }

    /// The cluster's version, if it is newer than this member's.
    pub(crate) fn too_new(&self) -> Option<Version> {
        self.version.filter(|version| *version > self.own_version)
    }

    /// This member's own version.
    pub fn own_version(&self) -> Version {
        self.own_version
    }

    fn tell_added(&self, member: &StoredMember) {
        tracing::info!(
            cluster_id = %self.cluster_id,
            local_member_id = %self.own,
            added_peer_id = %member.id,
            added_peer_peer_urls = ?member.peer_urls,
            added_peer_is_learner = member.is_learner,
            "added member"
        );
        self.metrics.set_known(self.own, member.id, true);
        self.audit("MemberAdded", member);
    }

    fn tell_removed(&self, member: &StoredMember) {
        tracing::info!(
            cluster_id = %self.cluster_id,
            local_member_id = %self.own,
            removed_remote_peer_id = %member.id,
            removed_remote_peer_urls = ?member.peer_urls,
            removed_remote_peer_is_learner = member.is_learner,
            "removed member"
        );
        self.metrics.set_known(self.own, member.id, false);
        self.audit("MemberRemoved", member);
    }

    fn tell_changed(&self, before: &StoredMember, now: &StoredMember) {
        if before.is_learner && !now.is_learner {
            tracing::info!(
                cluster_id = %self.cluster_id,
                local_member_id = %self.own,
                promoted_member_id = %now.id,
                "promote member"
            );
            self.audit("MemberPromoted", now);
        }
        if before.peer_urls != now.peer_urls {
            tracing::info!(
                cluster_id = %self.cluster_id,
                local_member_id = %self.own,
                updated_remote_peer_id = %now.id,
                updated_remote_peer_urls = ?now.peer_urls,
                updated_remote_peer_is_learner = now.is_learner,
                "updated member"
            );
            self.audit("MemberUpdated", now);
        }
    }

    /// Each member records each change, because its cause may be a member that runs etcd, or one that has crashed since.
    fn audit(&self, operation: &str, member: &StoredMember) {
        let StoredMember { id, name, peer_urls, is_learner, .. } = member;
        let request = format_args!("ID:{id} name:{name:?} peerURLs:{peer_urls:?} isLearner:{is_learner}");
        self.config.audit_own(&self.rt, operation, request);
    }

    fn tell_version(&mut self, version: Version) {
        match self.version.replace(version) {
            None => tracing::info!(
                cluster_id = %self.cluster_id,
                local_member_id = %self.own,
                cluster_version = %version,
                "set initial cluster version"
            ),
            Some(from) => tracing::info!(
                cluster_id = %self.cluster_id,
                local_member_id = %self.own,
                %from,
                to = %version,
                "updated cluster version"
            ),
        }
        self.metrics.set_cluster_version(&version.to_string());
        tracing::info!(cluster_version = %version, "enabled capabilities for version");
    }
}
