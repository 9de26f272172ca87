//! The Maintenance service, with which operators inspect and maintain one member: status, alarms, hashes,
//! defragmentation, downgrade. Snapshots are in [`crate::services::snapshot`].
//!
//! If clients must log in, all calls need the role `root`, except those that read the status or list alarms.

use std::sync::Arc;
use std::time::Duration;

use quorate_http_server::grpc::status;
use quorate_member::DefragmentError;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeInfo, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, InternalRaftRequest,
    MoveLeaderRequest, MoveLeaderResponse, ResponseHeader, StatusRequest, StatusResponse,
};
use quorate_runtime::{select, tunable};
use quorate_types::{Error, MemberId, Revision};
use tonic::Status;

use crate::pages::version::storage_version;
use crate::services::Handled;
use crate::services::grpc_health::NotServing;
use crate::state::Api;

/// How often a status that waits looks at the member again.
const CATCH_UP_POLL: Duration = Duration::from_millis(20);

/// A status waits this many times for the term of a new leader to reach the disk. After that it names no leader.
const TERM_POLLS_MAX: usize = 50;

impl Api {
    /// True if the member has found a leader since its start, and nothing keeps it from becoming ready. After a power
    /// failure it may lack entries that it had applied before, so its status would look well and yet go back.
    fn is_catching_up(&self) -> bool {
        let member = &self.member;
        let is_ill = || member.stepped_aside().is_some() || member.unwritable().is_some() || member.damage().is_some();
        !member.is_ready() && member.raft_status().leader.is_some() && !is_ill()
    }

    /// Maintenance.Status. Every member responds for itself, even a learner and even without a leader.
    pub fn status(self: Arc<Self>, _: StatusRequest) -> Handled<StatusResponse> {
        Box::pin(async move {
            self.require_login().await?;
            let mut polls = 0..TERM_POLLS_MAX;
            let is_writing_a_term = || self.member.durable_raft_status().leader != self.member.raft_status().leader;
            while self.is_catching_up() || is_writing_a_term() && polls.next().is_some() {
                select! {
                    biased;
                    () = self.stopped() => return Err(status(Error::Stopped)),
                    () = self.rt.sleep(tunable!("catch-up-look-interval", CATCH_UP_POLL, ms = 5..=200)) => {}
                }
            }
            let raft = self.member.durable_raft_status();
            let view = self.member.view();
            let mut header = Some(ResponseHeader { revision: view.revision().0, ..Default::default() });
            self.fill(&mut header);
            let leaderless = raft.leader.is_none().then(|| Error::NoLeader.message().to_owned());
            let aside = self.member.stepped_aside().map(str::to_owned);
            let alarms = view.alarms().iter().map(alarm_text);
            let damage = self.member.damage().map(|what| format!("the database waits for a repair: {what}"));
            let errors =
                leaderless.into_iter().chain(aside).chain(alarms).chain(self.member.unwritable()).chain(damage);
            let errors = errors.collect();
            Ok(StatusResponse {
                header,
                version: self.member.config().server_version.to_owned(),
                db_size: clamped(view.db_size_bytes()),
                leader: raft.leader.map_or(0, |leader| leader.0),
                raft_index: raft.committed.0,
                raft_term: raft.term.0,
                raft_applied_index: raft.applied.0,
                errors,
                db_size_in_use: clamped(view.db_size_in_use_bytes()),
                is_learner: raft.is_learner,
                storage_version: storage_version(view.cluster_version()).unwrap_or_default().to_owned(),
                // etcd reports the value of `--quota-backend-bytes`, which is negative if there is no quota.
                db_size_quota: self.member.config().quota_bytes.map_or(-1, clamped),
                downgrade_info: Some(DowngradeInfo {
                    enabled: view.downgrade_target().is_some(),
                    target_version: view.downgrade_target().unwrap_or_default().to_owned(),
                }),
            })
        })
    }

    /// Maintenance.MoveLeader. The response has no header. `limit` is the client's time limit, if it has one.
    pub fn move_leader(
        self: Arc<Self>,
        request: MoveLeaderRequest,
        limit: Option<Duration>,
    ) -> Handled<MoveLeaderResponse> {
        Box::pin(async move {
            self.require_admin().await?;
            self.member.move_leader(MemberId(request.target_id), limit).await.map_err(status)?;
            Ok(MoveLeaderResponse::default())
        })
    }

    /// Maintenance.Alarm. As in etcd, a request that only lists alarms goes through the log, too.
    pub fn alarm(self: Arc<Self>, request: AlarmRequest) -> Handled<AlarmResponse> {
        Box::pin(async move {
            match AlarmAction::try_from(request.action) {
                Ok(AlarmAction::Get) => self.require_login().await?,
                _ => self.require_admin().await?,
            }
            self.propose(InternalRaftRequest { alarm: Some(request), ..Default::default() }).await
        })
    }

    /// Maintenance.HashKV. Hashes the keys of this member, so that other members and operators can compare the data of
    /// members.
    pub fn hash_kv(self: Arc<Self>, request: HashKvRequest) -> Handled<HashKvResponse> {
        Box::pin(async move {
            self.require_admin().await?;
            let hashed = self.member.hash_kv(Revision(request.revision)).await;
            let hashed = hashed.map_err(|failure| self.read_failed(failure))?;
            let mut header = Some(ResponseHeader { revision: hashed.current_revision.0, ..Default::default() });
            self.fill(&mut header);
            Ok(HashKvResponse {
                header,
                hash: hashed.hash,
                compact_revision: hashed.compact_revision.0,
                hash_revision: hashed.hash_revision.0,
            })
        })
    }

    /// Maintenance.Hash. Hashes the whole state, for tests.
    pub fn hash(self: Arc<Self>, _: HashRequest) -> Handled<HashResponse> {
        Box::pin(async move {
            self.require_admin().await?;
            let (hash, revision) = self.member.hash().await.map_err(|failure| self.read_failed(failure))?;
            let mut header = Some(ResponseHeader { revision: revision.0, ..Default::default() });
            self.fill(&mut header);
            Ok(HashResponse { header, hash })
        })
    }

    /// Maintenance.Defragment. The response has no header.
    pub fn defragment(self: Arc<Self>, _: DefragmentRequest) -> Handled<DefragmentResponse> {
        Box::pin(async move { self.defragment_or_erase(false).await })
    }

    /// Maintenance.Defragment, after which the log's old segments go too if `erases` is true.
    pub(crate) async fn defragment_or_erase(self: Arc<Self>, erases: bool) -> Result<DefragmentResponse, Status> {
        self.require_admin().await?;
        tracing::info!("starting defragment");
        let unwell = self.unwell_in_defragmentation.then(|| NotServing::begin(&self.unwell));
        let done = if erases { self.member.erase().await } else { self.member.defragment().await };
        drop(unwell);
        match done {
            Ok(()) => {
                tracing::info!("finished defragment");
                Ok(DefragmentResponse::default())
            }
            Err(error) => {
                tracing::warn!(%error, "failed to defragment");
                Err(match error {
                    DefragmentError::Refused(error) => status(error),
                    DefragmentError::Failed(text) => Status::unknown(&*text),
                })
            }
        }
    }

    /// Maintenance.Downgrade.
    pub fn downgrade(self: Arc<Self>, request: DowngradeRequest) -> Handled<DowngradeResponse> {
        Box::pin(async move {
            self.require_admin().await?;
            let done = match DowngradeAction::try_from(request.action) {
                Ok(DowngradeAction::Validate) => self.member.check_downgrade(&request.version).await,
                Ok(DowngradeAction::Enable) => self.member.enable_downgrade(&request.version).await,
                Ok(DowngradeAction::Cancel) => match self.member.cancel_downgrade().await {
                    // etcd reports success to the client and only logs this error.
                    Err(error @ Error::NoInflightDowngrade) => {
                        tracing::warn!(%error, "failed to cancel downgrade");
                        Ok(())
                    }
                    done => done,
                },
                Err(_) => return Err(Status::unknown("etcdserver: unknown method")),
            };
            if let Err(error) = done {
                tracing::warn!(%error, "reject downgrade request");
                return Err(status(error));
            }
            let mut header = None;
            self.fill(&mut header);
            Ok(DowngradeResponse { header, version: self.member.cluster_version().unwrap_or_default() })
        })
    }
}

/// An alarm in protobuf's text format.
fn alarm_text(raised: &AlarmMember) -> String {
    format!("memberID:{} alarm:{}", raised.member_id, raised.alarm().as_str_name())
}

fn clamped(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::AlarmType;

    use super::*;

    #[test]
    fn alarms_have_etcds_text() {
        let raised = AlarmMember { member_id: 10501334649042878790, alarm: AlarmType::Nospace as i32 };
        assert_eq!(alarm_text(&raised), "memberID:10501334649042878790 alarm:NOSPACE");
    }
}
