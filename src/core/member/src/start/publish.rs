//! Publishes this member's name and client URLs to the cluster, by an entry of the log.
//!
//! A member is ready to serve once its name is in the membership. It does not wait for the cluster's version
//! (`cluster_version`), because that may depend on an initial member that does not respond.
//!
//! Source: etcd `server/etcdserver/server.go` (`publishV3`).

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_proto::membershippb;
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, select, tunable};
use quorate_types::{ClusterId, MemberId};

use crate::calls::proposer::Proposer;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;

/// Pause before trying again.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The task that publishes this member's name and client URLs.
pub struct Publisher {
    pub rt: Rt,
    pub own: MemberId,
    pub cluster_id: ClusterId,
    pub name: String,
    pub client_urls: Vec<String>,
    pub proposer: Arc<Proposer>,
    pub status: Arc<PublishedStatus>,
    pub stopping: Arc<StopSignal>,
    /// Set once the member may serve.
    pub ready: watch::Sender<bool>,
}

impl Publisher {
    /// Returns false if the member stops first.
    pub async fn publish(&self) -> bool {
        let attributes = membershippb::ClusterMemberAttrSetRequest {
            member_id: self.own.0,
            member_attributes: Some(membershippb::Attributes {
                name: self.name.clone(),
                client_urls: self.client_urls.clone(),
            }),
        };
        let request =
            InternalRaftRequest { cluster_member_attr_set: Some(attributes), ..InternalRaftRequest::default() };
        if !self.propose_until_applied(&request).await {
            return false;
        }
        tracing::info!(
            local_member_id = %self.own,
            cluster_id = %self.cluster_id,
            name = self.name,
            "published local member to cluster through raft"
        );
        true
    }

    /// Returns false if the member stops before the request is applied.
    async fn propose_until_applied(&self, request: &InternalRaftRequest) -> bool {
        loop {
            let outcome = select! {
                biased;
                outcome = self.proposer.propose(request.clone()) => outcome,
                // The snapshot may contain the entry, and then no response comes. A second entry does no harm.
                () = self.status.snapshot_installed.notified() => continue,
            };
            match outcome {
                Ok(_) => return true,
                Err(error) if !self.stopping.is_asked() => {
                    tracing::warn!(error = %error, "could not publish this member's name and client URLs yet; trying again");
                    self.rt.sleep(tunable!("publish-retry-delay", RETRY_AFTER, ms = 10..=500)).await;
                }
                Err(_) => return false,
            }
        }
    }
}
