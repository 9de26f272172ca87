//! Revokes leases that have ended, and writes checkpoints, while this member leads. `background` spawns the task.
//!
//! Each revocation is an entry of its own, which deletes the lease's keys as one revision. At most a thousand leases
//! are revoked in a second.
//!
//! Before each batch of revocations, a quorum must confirm that this member still leads. A leader that was deposed
//! without knowing it may count a lease as ended although the new leader has renewed it.
//!
//! Source: etcd `server/etcdserver/server.go` (`revokeExpiredLeases`), `server/lease/lessor.go`
//! (`revokeExpiredLeases`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use prometheus::IntCounter;
use quorate_proto::etcdserverpb::{InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};
use quorate_runtime::{Rt, bug, mark, select, tunable};
use quorate_store::{Response, StoreReader};
use quorate_types::{Error, LeaseId, Term};

use super::lessor::{Lessor, now};
use crate::audit::{AuditLine, AuditLog};
use crate::calls::linearizer::Linearizer;
use crate::calls::proposer::Proposer;
use crate::services::auth::root_header;
use crate::status::PublishedStatus;
use crate::status::ahead::LeaseDecision;
use crate::stopping::StopSignal;

/// Time between two batches.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// The most leases in one entry of checkpoints (etcd `server/lease/lessor.go`, `maxLeaseCheckpointBatchSize`).
const CHECKPOINTS_MAX: usize = 1000;

/// The most leases that are revoked in one batch.
const BATCH_MAX: usize = 500;

/// The task that revokes leases and writes checkpoints while this member leads.
pub struct LeaseRevoker {
    pub rt: Rt,
    pub lessor: Arc<Lessor>,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub linearizer: Arc<Linearizer>,
    pub proposer: Arc<Proposer>,
    pub stopping: Arc<StopSignal>,
    /// Counts the leases that this member revoked because they had ended.
    pub expired: IntCounter,
    pub audit: Option<AuditLog>,
}

impl LeaseRevoker {
    /// Runs until the member stops.
    pub async fn run(self) {
        loop {
            select! {
                biased;
                () = self.stopping.asked() => return,
                () = self.rt.sleep(tunable!("lease-look-interval", LOOK_INTERVAL, ms = 50..=500)) => {}
                () = self.lessor.wake.notified() => {}
            }
            select! {
                biased;
                () = self.stopping.asked() => return,
                () = self.look() => {}
            }
        }
    }

    async fn look(&self) {
        let leads_in = self.lessor.counts_in(&self.status);
        let is_stale = bug!("lease-revoked-by-a-stale-leader");
        if leads_in.is_none() && !is_stale {
            Box::pin(self.hand_over()).await;
            self.lessor.handed.send_replace(());
            // This member may lead again by now.
            if self.status.leads_in().is_none() {
                self.lessor.end();
            }
            return;
        }
        if self.lessor.lock().has_ended(now(&self.rt)) {
            let confirmed =
                self.linearizer.linearize().await.is_ok() && self.lessor.counts_in(&self.status) == leads_in;
            if confirmed || is_stale {
                let only_in = leads_in.filter(|_| !is_stale);
                let batch_max = tunable!("leases-ended-at-once", BATCH_MAX, 5..=500);
                let applied = self.status.raft().applied;
                let ended = self.lessor.lock().take_ended(now(&self.rt), batch_max);
                let decision = |id| only_in.map(|term| LeaseDecision { term, applied, ids: vec![id] });
                join_all(ended.into_iter().map(|id| self.revoke(decision(id), id))).await;
            }
        }
        if let Some(term) = leads_in {
            self.write_checkpoints(term).await;
        }
    }

    async fn revoke(&self, decision: Option<LeaseDecision>, id: LeaseId) {
        let lease_revoke = Some(LeaseRevokeRequest { id: id.0 });
        let header = root_header(&self.reader);
        let request = InternalRaftRequest { header, lease_revoke, ..InternalRaftRequest::default() };
        match self.proposer.propose_decided(decision.map(Box::new), Box::new(request)).await {
            Ok(response) => {
                mark!("lease_ended");
                self.expired.inc();
                if let (Some(audit), Response::LeaseRevoke(response)) = (&self.audit, response) {
                    let revision = response.header.map_or(0, |header| header.revision);
                    let line = AuditLine { operation: "LeaseExpiry", lease: id.0, revision, ..AuditLine::default() };
                    audit.record(self.rt.wall_now(), &line);
                }
            }
            // A client has revoked it, or another member leads now.
            Err(Error::LeaseNotFound | Error::NotLeader | Error::Stopped) => {}
            Err(error) => tracing::warn!(lease_id = %id, error = %error, "failed to revoke lease"),
        }
    }

    /// Writes the time that leases have left to the log, for as many leases as fit into one entry.
    async fn write_checkpoints(&self, term: Term) {
        let checkpoints_max = tunable!("checkpoints-at-once", CHECKPOINTS_MAX, 1..=100);
        let applied = self.status.raft().applied;
        let due = self.lessor.lock().take_checkpoints(now(&self.rt), checkpoints_max);
        if due.is_empty() {
            return;
        }
        mark!("checkpoints_written");
        let checkpoints =
            due.iter().map(|(id, left_secs)| LeaseCheckpoint { id: id.0, remaining_ttl: *left_secs }).collect();
        let decision = LeaseDecision { term, applied, ids: due.iter().map(|(id, _)| *id).collect() };
        if let Err(error) = propose_checkpoints(&self.proposer, decision, checkpoints).await {
            tracing::debug!(error = %error, "could not write checkpoints of leases; trying again later");
        }
        // After an error, too, the checkpoints may be in the log.
        let ids = due.into_iter().map(|(id, _)| id);
        self.lessor.checkpointed(ids, now(&self.rt));
    }
}

/// Puts checkpoints into the log, if the decision still holds.
pub async fn propose_checkpoints(
    proposer: &Proposer,
    decision: LeaseDecision,
    checkpoints: Vec<LeaseCheckpoint>,
) -> Result<(), Error> {
    let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
    let request = InternalRaftRequest { lease_checkpoint, ..InternalRaftRequest::default() };
    proposer.propose_decided(Some(Box::new(decision)), Box::new(request)).await.map(drop)
}
