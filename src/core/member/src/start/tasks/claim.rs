//! Asks the leader for the leadership, if this member should have it. `background` spawns the task. There are two reasons:
//!
//! - The leader's `--leader-priority` is lower. The lead only moves upwards, and only to a member that has no reason to
//!   give it away again.
//! - The leader is an etcd 3.6 or later in a cluster that has used the v2 API. Its snapshots lack the v2 keys. A member that
//!   has some refuses them, and a new member would never get any.
//!
//! The follower asks, because it knows its own health best, and because every leader grants the request, also an etcd.

use std::sync::Arc;

use quorate_runtime::clock::{self, MonoTime};
use quorate_runtime::{mark, select};
use quorate_types::{MemberId, Term};

use crate::peers::report::{self, Question};
use crate::services::parts::MemberParts;
use crate::shared::messages::RaftCommand;
use crate::status::health::Fitness;

/// The leader takes no write for an election timeout if a transfer fails, so the next try is this many timeouts later.
const RETRY_TIMEOUTS: u32 = 10;

/// A member uses its priority once it has been connected and without a trouble for this many election timeouts.
const STEADY_TIMEOUTS: u32 = 5;

/// Runs until the member stops.
pub async fn run(parts: Arc<MemberParts>) {
    let claimant = Claimant { parts: &parts, known: None };
    select! {
        biased;
        () = parts.core.stopping.asked() => {}
        () = Box::pin(claimant.run()) => {}
    }
}

struct Claimant<'a> {
    parts: &'a MemberParts,
    /// A term, and the priority of its leader. That leader knows the priority of this member.
    known: Option<(Term, i32)>,
}

impl Claimant<'_> {
    async fn run(mut self) {
        let (core, election) = (&self.parts.core, self.parts.core.config.election_timeout());
        loop {
            core.rt.sleep(election).await;
            let raft = core.status.raft();
            let votes = core.reader.view().conf_state().voters.contains(&core.own.0);
            let Some(leader) = raft.leader.filter(|leader| votes && *leader != core.own) else { continue };
            // Only a member that has caught up can take over.
            let (is_for_v2, limit) = match self.needs_v2_lead(leader) {
                true => (true, core.config.request_timeout()),
                false if self.outranks(raft.term, leader).await => (false, election / 2),
                false => continue,
            };
            let has_caught_up = clock::timeout(&*core.rt, limit, self.parts.linearizer.linearize()).await == Ok(Ok(()));
            if !has_caught_up || core.status.raft().term != raft.term || core.status.health.findings().is_retiring {
                continue;
            }
            if is_for_v2 {
                tracing::info!("asking etcd for the leadership, because its snapshots would lack the v2 keys");
            } else {
                mark!("lead_claimed_by_priority");
                tracing::info!(leader_id = %leader, "asking for the leadership, because the leader has a lower priority");
            }
            let _ = self.parts.leadership.raft_commands.send(RaftCommand::TransferLeader(core.own));
            core.rt.sleep((RETRY_TIMEOUTS - 1) * election).await;
        }
    }

    fn needs_v2_lead(&self, leader: MemberId) -> bool {
        let core = &self.parts.core;
        self.parts.transport.skips_v2(leader)
            && core.status.health.findings().own != Fitness::Unfit
            && core.reader.view().v2_key_count().is_some()
    }

    /// True if this member has the higher priority, and would serve the cluster as well as `leader` does.
    async fn outranks(&mut self, term: Term, leader: MemberId) -> bool {
        let (core, transport) = (&self.parts.core, &self.parts.transport);
        let (own, steady) = (core.config.leader_priority, STEADY_TIMEOUTS * core.config.election_timeout());
        let is_steady = || {
            let (findings, is_old) = (core.status.health.findings(), |at: MonoTime| core.rt.mono_now() - at >= steady);
            !findings.is_pausing
                && findings.troubled_at.is_none_or(is_old)
                && transport.active_since(leader).is_some_and(is_old)
        };
        if self.known.is_some_and(|(known, its)| known == term && (its >= own || !is_steady())) {
            return false;
        }
        let urls = core.reader.view().members().iter().find(|it| it.id == leader).map(|it| it.peer_urls.clone());
        let (urls, question) = (urls.unwrap_or_default(), Question::PriorityOf(core.own, own));
        let Some(report) = report::ask(&core.rt, &urls, &question, core.config.peer_dial_timeout()).await else {
            return false;
        };
        let office = report.office.unwrap_or_default();
        self.known = Some((term, office.priority));
        // Raft passes no messages on, so a voter that only the leader reaches would be cut off.
        let is_reached = |id: &u64| *id == core.own.0 || transport.active_since(MemberId(*id)).is_some();
        office.priority < own && !office.is_pausing && office.reaches.iter().all(is_reached) && is_steady()
    }
}
