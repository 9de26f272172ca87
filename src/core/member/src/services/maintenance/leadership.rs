//! Hands leadership to another voter, because an operator asks for it or because this member stops.
//!
//! The leader first sends its successor all entries that the successor lacks. Meanwhile the leader takes no proposals;
//! they are held, and go to the new leader (`held`). Then it tells the successor to begin an election at once. The
//! voters accept this election although they have a leader. All of it takes a round trip or two. If there is no new
//! leader after an election timeout, Raft gives up and the old leader goes on. This module then asks Raft again, until
//! its caller's deadline.
//!
//! Source: etcd `server/etcdserver/server.go` (`MoveLeader`, `TryTransferLeadershipOnShutdown`), `util.go`
//! (`longestConnected`).

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::transport::Transport;
use quorate_runtime::clock::{MonoTime, timeout};
use quorate_runtime::sync::mpsc;
use quorate_runtime::{Rt, bug, tunable};
use quorate_store::StoreReader;
use quorate_types::{Error, MemberId};

use crate::config::MemberConfig;
use crate::services::leases::Lessor;
use crate::shared::messages::RaftCommand;
use crate::status::PublishedStatus;

/// Pause between two checks whether the leader has changed.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// A member that stops waits this many election timeouts until its successor has the times of leases. That takes some
/// round trips.
const LEASE_TIMEOUTS: u32 = 3;

/// Hands this member's leadership to another voter.
pub struct LeadershipTransfer {
    pub rt: Rt,
    pub config: Arc<MemberConfig>,
    pub own: MemberId,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub transport: Arc<Transport>,
    pub lessor: Arc<Lessor>,
    pub raft_commands: mpsc::UnboundedSender<RaftCommand>,
}

impl LeadershipTransfer {
    /// Hands leadership to `to`, and waits until `to` leads. Waits for at most `limit`, and never longer than the
    /// request timeout.
    ///
    /// # Errors
    /// `NotLeader` if this member does not lead; `BadLeaderTransferee` if `to` is no voter; `TimeoutLeaderTransfer` if
    /// `to` did not take over in time.
    pub async fn move_leader(&self, to: MemberId, limit: Option<Duration>) -> Result<(), Error> {
        if !self.status.is_leader() {
            return Err(Error::NotLeader);
        }
        if !self.reader.view().members().iter().any(|member| member.id == to && !member.is_learner) {
            return Err(Error::BadLeaderTransferee);
        }
        let longest = self.config.request_timeout();
        self.transfer_to(to, limit.unwrap_or(longest).min(longest)).await?;
        self.lessor.hand_over_now();
        Ok(())
    }

    /// Hands leadership over before a clean stop, while this member still serves. Does nothing unless this member leads
    /// and there are other voters.
    ///
    /// The voters are tried in turn until one takes over, by their priority, and then beginning with the voter that has
    /// been connected for the longest time. Gives up after an election timeout.
    pub async fn transfer_leadership(&self) {
        self.status.health.findings().is_retiring = true;
        let leader = self.status.leader();
        let skip = |why: &'static str| {
            let leader = leader.unwrap_or_default();
            tracing::info!(local_member_id = %self.own, current_leader_member_id = %leader, "{why}");
        };
        if leader != Some(self.own) {
            return skip("skipped leadership transfer; local server is not leader");
        }
        let view = self.reader.view();
        let voters = view.members().iter().filter(|member| !member.is_learner);
        if voters.clone().count() < 2 {
            return skip("skipped leadership transfer for single voting member cluster");
        }
        let priority = |id| Reverse(self.status.health.findings().priorities.get(&id).copied().unwrap_or(0));
        let mut candidates: Vec<(Reverse<i32>, MonoTime, MemberId)> =
            voters.filter_map(|it| Some((priority(it.id), self.transport.active_since(it.id)?, it.id))).collect();
        candidates.sort_unstable();
        let limit = self.config.election_timeout();
        let mut failure = Error::Unhealthy;
        // Each candidate gets an equal share of the time. A candidate that responds needs only a small part of its
        // share.
        let share = limit / u32::try_from(candidates.len().max(1)).unwrap_or(u32::MAX);
        for (.., candidate) in candidates {
            match self.transfer_to(candidate, share).await {
                Ok(()) => {
                    let _ = timeout(&*self.rt, limit * LEASE_TIMEOUTS, self.lessor.hand_over_now().changed()).await;
                    // Members that do not know the new leader yet send their proposals here, and this member passes
                    // them on. These proposals would be lost if this member stopped now.
                    return self.rt.sleep(Duration::from_millis(self.config.heartbeat_ms)).await;
                }
                Err(error) => failure = error,
            }
        }
        tracing::warn!(local_member_id = %self.own, error = %failure, "leadership transfer failed");
    }

    async fn transfer_to(&self, to: MemberId, limit: Duration) -> Result<(), Error> {
        let rt = &self.rt;
        let started = rt.mono_now();
        let (deadline, mut ask_at) = (started + limit, started);
        tracing::info!(
            local_member_id = %self.own,
            current_leader_member_id = %self.own,
            transferee_member_id = %to,
            "leadership transfer starting"
        );
        while self.status.leader() != Some(to) {
            let now = rt.mono_now();
            if now >= deadline {
                return Err(Error::TimeoutLeaderTransfer);
            }
            if now >= ask_at {
                self.raft_commands.send(RaftCommand::TransferLeader(to)).map_err(|_gone| Error::Stopped)?;
                ask_at = now + self.config.election_timeout();
                if bug!("lead-moved-when-asked") {
                    return Ok(());
                }
            }
            rt.sleep(tunable!("transfer-look-interval", LOOK_INTERVAL, ms = 2..=50)).await;
        }
        tracing::info!(
            local_member_id = %self.own,
            old_leader_member_id = %self.own,
            new_leader_member_id = %to,
            took_ms = (rt.mono_now() - started).as_millis() as u64,
            "leadership transfer finished"
        );
        Ok(())
    }
}
