//! Changes the cluster's members: adds, removes, updates and promotes them.
//!
//! Each change is a Raft entry of a kind of its own, and one change is made at a time:
//!
//! 1. *Check.* The member that gets the request checks two things that cannot be checked when the entry is applied:
//!    that the change will not cost the cluster its quorum (`rules`), and that a learner has caught up before it is
//!    promoted. Only the leader knows the latter, so other members pass a promotion on to the leader's peer port
//!    (`promotion`).
//! 2. *Propose.* That member proposes a `ConfChange` whose context is the member in etcd's JSON (`context`), and waits
//!    until that is applied. The raft loop may hold the change while another one is under way, or while a leader that
//!    is to be removed hands leadership over.
//! 3. *Apply.* When the change is committed, each member asks its store whether the change is valid after all earlier
//!    ones. A change that is refused never reaches Raft's configuration.
//! 4. *Follow.* The client gets the refusal, or the new list of members. Every member connects to a new member, and
//!    ends its streams to a removed one (`follow`). The removed member sees its own removal in the log, or hears of it
//!    from the others, and stops for good.
//!
//! Source: etcd `server/etcdserver/server.go`.

pub mod context;
pub mod follow;
pub mod promotion;
pub mod report;
mod rules;
pub mod standbys;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus::{IntCounter, IntCounterVec};
use quorate_proto::raftpb::{ConfChange, ConfChangeType};
use quorate_raft::transport::Transport;
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_runtime::{Rt, bug, invariant_in_tests, mark, tunable};
use quorate_store::{Member as StoredMember, Response, StoreReader};
use quorate_types::{Error, LogIndex, MemberId};

use crate::calls::proposer::Proposer;
use crate::config::MemberConfig;
use crate::ids;
use crate::peers::report::{Question, Reply, ask};
use crate::shared::messages::RaftCommand;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;
use context::ConfChangeContext;
use promotion::{NoResponse, ask_to_promote, refusal_text};

/// Pause before the leader is asked for a promotion again.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A learner may be promoted once it has this share of the leader's log, in percent.
const READY_PERCENT: u64 = 90;

/// How long a promotion waits until everything committed is applied (etcd `server/etcdserver/v3_server.go`,
/// `applyTimeout`).
const APPLY_LIMIT: Duration = Duration::from_secs(1);

/// Pause between two checks of the applied index.
const APPLY_LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// What a new member becomes.
#[derive(Debug, PartialEq, Eq)]
pub enum Seat {
    /// It does not vote.
    Learner,
    /// It votes at once.
    Voter,
    /// A voter, but only if the cluster still has this many when the leader takes the change. Two members that each
    /// keep the quorum as it is would raise it together.
    VoterBeside(RangeInclusive<usize>),
}

/// Changes the cluster's members.
pub struct Reconfigurer {
    pub rt: Rt,
    pub config: Arc<MemberConfig>,
    pub own: MemberId,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub transport: Arc<Transport>,
    pub proposer: Arc<Proposer>,
    pub raft_commands: mpsc::UnboundedSender<RaftCommand>,
    pub stopping: Arc<StopSignal>,
    /// Counts learners that became voters while this member led.
    pub promotions: IntCounter,
    /// Counts promotions that this member refused as the leader, by reason.
    pub promotions_failed: IntCounterVec,
}

impl Reconfigurer {
    /// Adds a member that is reached at `peer_urls`. Returns it, and all members.
    ///
    /// # Errors
    /// See [`Member::add_member`](crate::Member::add_member).
    pub async fn add(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<(StoredMember, Vec<StoredMember>), Error> {
        let seat = if is_learner { Seat::Learner } else { Seat::Voter };
        self.add_as(ids::added_member_id(&peer_urls, self.rt.wall_now()), peer_urls, seat, false).await
    }

    /// Adds a member like [`Reconfigurer::add`], with the given id. A member that `replaces` one whose removal has just
    /// passed the strict check is not checked again: a refusal would leave the cluster without both.
    pub async fn add_as(
        &self,
        id: MemberId,
        peer_urls: Vec<String>,
        seat: Seat,
        replaces: bool,
    ) -> Result<(StoredMember, Vec<StoredMember>), Error> {
        let is_learner = seat == Seat::Learner;
        let member = StoredMember { id, peer_urls, is_learner, name: String::new(), client_urls: Vec::new() };
        if self.config.strict_reconfig_check && !replaces {
            rules::may_add(&self.health(), &member)?;
        }
        let change_type = match is_learner {
            true => ConfChangeType::ConfChangeAddLearnerNode,
            false => ConfChangeType::ConfChangeAddNode,
        };
        let mut context = ConfChangeContext::of(&member);
        if let Seat::VoterBeside(voters) = seat {
            context.if_voters = Some(voters);
        }
        if is_learner {
            let members = self.reader.view().members().to_vec();
            context.standbys = Box::pin(standbys::for_a_new_learner(&self.rt, &self.config, &members)).await;
            context.standbys.inspect(|_| mark!("learner_added_beside_a_standby"));
        }
        let members = self.configure(change_type, id, Some(context.encode())).await?;
        Ok((member, members))
    }

    /// Removes a member for good. Returns the members that are left.
    ///
    /// # Errors
    /// As [`Reconfigurer::add`].
    pub async fn remove(&self, id: MemberId) -> Result<Vec<StoredMember>, Error> {
        rules::keeps_a_voter(self.reader.view().members(), id)?;
        if self.config.strict_reconfig_check {
            rules::may_remove(&self.health(), id)?;
        }
        self.configure(ConfChangeType::ConfChangeRemoveNode, id, None).await
    }

    /// Gives a member other peer URLs. Returns all members.
    ///
    /// # Errors
    /// As [`Reconfigurer::add`].
    pub async fn update(&self, id: MemberId, peer_urls: Vec<String>) -> Result<Vec<StoredMember>, Error> {
        let context = ConfChangeContext::update(id, &peer_urls).encode();
        self.configure(ConfChangeType::ConfChangeUpdateNode, id, Some(context)).await
    }

    /// Makes a voter of a learner that has caught up. If this member does not lead, it asks the leader, and passes the
    /// client's `token` on. Returns all members.
    ///
    /// # Errors
    /// See [`Member::promote_member`](crate::Member::promote_member).
    pub async fn promote(&self, token: Option<&str>, id: MemberId) -> Result<Vec<StoredMember>, Error> {
        match self.promote_and_count(id).await {
            Err(Error::NotLeader) => self.promote_at_leader(token, id).await,
            result => result,
        }
    }

    /// Calls `promote_here`, and counts its result in the metrics if this member leads.
    async fn promote_and_count(&self, id: MemberId) -> Result<Vec<StoredMember>, Error> {
        let result = self.promote_here(id).await;
        match &result {
            Ok(_) => self.promotions.inc(),
            Err(Error::NotLeader) => {}
            Err(error) => self.promotions_failed.with_label_values(&[refusal_text(*error)]).inc(),
        }
        result
    }

    /// Asks the leader for the promotion until it responds, or until the request's time is over.
    async fn promote_at_leader(&self, token: Option<&str>, id: MemberId) -> Result<Vec<StoredMember>, Error> {
        let rt = &self.rt;
        let deadline = rt.mono_now() + self.config.request_timeout();
        // A try without a response may take effect, so a later refusal does not prove that nothing has changed.
        let mut is_unsure = false;
        let outcome = |response: Result<_, Error>, is_unsure| {
            response.map_err(|error| if is_unsure { Error::TimeoutDueToConnectionLost } else { error })
        };
        loop {
            if self.stopping.is_asked() {
                return Err(Error::Stopped);
            }
            let leader = self.status.leader();
            if rt.mono_now() >= deadline {
                return Err(if leader.is_some() || is_unsure { Error::Timeout } else { Error::NoLeader });
            }
            match leader {
                // This member was elected while it looked for the leader.
                Some(leader) if leader == self.own => match self.promote_and_count(id).await {
                    Err(Error::NotLeader) => {}
                    other => return outcome(other, is_unsure),
                },
                leader => {
                    for url in self.peer_urls_of(leader) {
                        match ask_to_promote(rt, &url, token, id, deadline - rt.mono_now()).await {
                            Ok(response) => return outcome(response, is_unsure),
                            Err(NoResponse::Sent) => is_unsure = true,
                            Err(NoResponse::NotSent) => {}
                        }
                    }
                }
            }
            rt.sleep(tunable!("membership-retry-delay", RETRY_AFTER, ms = 10..=300)).await;
        }
    }

    fn peer_urls_of(&self, id: Option<MemberId>) -> Vec<String> {
        let view = self.reader.view();
        let member = view.members().iter().find(|member| Some(member.id) == id);
        member.map(|member| member.peer_urls.clone()).unwrap_or_default()
    }

    /// Makes a voter of a learner, if this member leads and the learner has caught up.
    async fn promote_here(&self, id: MemberId) -> Result<Vec<StoredMember>, Error> {
        self.check_learner_is_ready(id).await?;
        if self.config.strict_reconfig_check {
            rules::may_promote(self.reader.view().members(), id)?;
        }
        let context = ConfChangeContext::promotion(id).encode();
        self.configure(ConfChangeType::ConfChangeAddNode, id, Some(context)).await
    }

    async fn check_learner_is_ready(&self, id: MemberId) -> Result<(), Error> {
        // The promotion must see everything that was committed before it, above all the entry that has added the
        // learner.
        self.wait_until_applied(self.status.raft().committed).await?;
        let (reply, response) = oneshot::channel();
        self.raft_commands.send(RaftCommand::Progress(reply)).map_err(|_gone| Error::Stopped)?;
        let progress = response.await.map_err(|_gone| Error::Stopped)?;
        let matched = |id| progress.iter().find(|peer| peer.id == id).map(|peer| peer.matched.0);
        let leader = matched(self.own).ok_or(Error::NotLeader)?;
        let learner = matched(id).ok_or(Error::MemberNotFound)?;
        // A voter is refused for being one when the change is applied, however far behind it is.
        let stored = self.reader.view().members().iter().find(|member| member.id == id && member.is_learner).cloned();
        let Some(stored) = stored else { return Ok(()) };
        // One that has stepped aside is silent, but may have nearly all of the log.
        if progress.iter().any(|peer| peer.id == id && !peer.is_active)
            && ask(&self.rt, &stored.peer_urls, &Question::STATE, self.config.election_timeout())
                .await
                .is_some_and(|it| it.reply == Reply::NoRoom)
        {
            tracing::warn!(learner_id = %id, "rejecting promote learner: its volume is nearly full");
            return Err(Error::LearnerNotReady);
        }
        if learner * 100 < leader * READY_PERCENT && !bug!("learner-promoted-unseen") {
            tracing::warn!(
                local_member_id = %self.own,
                learner_id = %id,
                learner_match = learner,
                leader_match = leader,
                ready_percent_threshold = READY_PERCENT,
                "rejecting promote learner: learner is not ready"
            );
            return Err(Error::LearnerNotReady);
        }
        Ok(())
    }

    async fn wait_until_applied(&self, index: LogIndex) -> Result<(), Error> {
        let rt = &self.rt;
        let deadline = rt.mono_now() + tunable!("membership-apply-limit", APPLY_LIMIT, ms = 100..=2_000);
        while self.status.raft().applied < index {
            if self.stopping.is_asked() {
                return Err(Error::Stopped);
            }
            if rt.mono_now() >= deadline {
                return Err(Error::TimeoutWaitAppliedIndex);
            }
            rt.sleep(tunable!("membership-look-interval", APPLY_LOOK_INTERVAL, ms = 2..=100)).await;
        }
        Ok(())
    }

    /// The input of `rules`: the members, and how long this member has been connected to each of them.
    fn health(&self) -> rules::ClusterHealth {
        let now = self.rt.mono_now();
        let members = self.reader.view().members().to_vec();
        let reached = members
            .iter()
            .filter_map(|member| self.transport.active_since(member.id).map(|since| (member.id, now - since)))
            .collect();
        rules::ClusterHealth { own: self.own, members, reached }
    }

    /// Proposes a membership change. Returns the members after it.
    async fn configure(
        &self,
        change_type: ConfChangeType,
        id: MemberId,
        context: Option<Bytes>,
    ) -> Result<Vec<StoredMember>, Error> {
        let change = ConfChange { id: None, r#type: Some(change_type as i32), node_id: Some(id.0), context };
        match self.proposer.propose_conf_change(change).await? {
            Response::Members(members) => {
                invariant_in_tests!(
                    members.iter().any(|member| member.id == id)
                        != (change_type == ConfChangeType::ConfChangeRemoveNode),
                    "the caller gets the members after its own change"
                );
                tracing::info!(
                    local_member_id = %self.own,
                    raft_conf_change = change_type.as_str_name(),
                    raft_conf_change_node_id = %id,
                    "applied a configuration change through raft"
                );
                Ok(members)
            }
            other => unreachable!("the response to a membership change has the members, not {other:?}"),
        }
    }
}
