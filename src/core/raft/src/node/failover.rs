//! Replaces a lost leader sooner than Raft's random timer would.
//!
//! A follower *doubts* its leader when the leader's process is gone, or when the leader has been silent for too long
//! (`silence`). It forgets the leader and asks for pre-votes at once. The others respond only if they have lost the
//! leader too, so a hiccup that one follower sees changes nothing.
//!
//! Followers doubt at nearly the same moment, and would split the vote. So they have an order: the best log first, then the highest [`Rank`],
//! and then the lowest id. A member withdraws when a better rival asks, and responds to a lesser rival with its own request.
//!
//! All of this only decides when to ask for pre-votes, which is always safe. Raft's own timer keeps running, and is alone
//! again after two election timeouts.

use std::cmp::Reverse;

use quorate_runtime::{bug, invariant_in_tests, mark};
use quorate_types::MemberId;
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, StateRole};

use super::Node;
use super::silence::Gaps;

/// The context of a request for pre-votes whose sender follows the order. etcd ignores it.
const IN_ORDER: &[u8] = b"InOrder";

/// Ticks until a request for pre-votes is repeated. Its receivers may have believed in the leader the last time.
const RETRY_TICKS: usize = 2;

/// When a follower doubts a silent leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// As soon as the election timeout has passed.
    WholeTimeout,
    /// Sooner, if the leader's messages have come regularly.
    Adaptive,
}

/// How much the operator wants a member to lead. A request for pre-votes has it in its unused `reject_hint`, where 0 is
/// no rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rank(u64);

impl Rank {
    /// Among equal priorities the shorter election timeout wins, as it would in etcd.
    pub fn new(priority: i32, election_ms: u64) -> Self {
        let haste = u64::from(u32::MAX).saturating_sub(election_ms).max(1);
        Self(u64::from(priority.abs_diff(i32::MIN)) << 32 | haste)
    }
}

#[derive(Debug)]
pub(super) struct Failover {
    patience: Patience,
    rank: Rank,
    gaps: Gaps,
    /// The leader whose message came last.
    followed: Option<Followed>,
    /// A leader that was doubted for its silence, and has been replaced since.
    replaced: Option<Followed>,
}

#[derive(Clone, Copy, Debug)]
struct Followed {
    id: u64,
    term: u64,
    silent_ticks: usize,
    doubt: Option<Doubt>,
}

#[derive(Clone, Copy, Debug)]
struct Doubt {
    is_gone: bool,
    ticks: usize,
    /// The value of `ticks` at which this member asks again.
    asks_at: usize,
}

impl Node {
    /// Switches the fast failover on. From now on, proposals that go to the leader are also bound to its term: see
    /// [`Node::binds_proposals_to`].
    pub fn fail_over_fast(&mut self, patience: Patience, rank: Rank) {
        let gaps = Gaps::new(self.election_ticks);
        self.failover = Some(Failover { patience, rank, gaps, followed: None, replaced: None });
    }

    /// Reports that the process of `peer` has ended: its streams are closed, and its port refuses connections.
    pub fn on_gone(&mut self, peer: MemberId) {
        if self.followed().is_some_and(|followed| followed.id == peer.0) && !bug!("dead-leader-waited-for") {
            mark!("leader_found_gone");
            self.doubt(true);
            self.keep_election_timeout();
        }
    }

    /// Reports that this member has missed ticks, because it did not get the processor. Its leader may fare alike.
    pub fn on_missed_ticks(&mut self, count: usize) {
        if let Some(failover) = &mut self.failover {
            failover.gaps.note(count + 1);
        }
    }

    /// The leader that this member has followed in the current term, whether or not it still believes in it.
    fn followed(&mut self) -> Option<&mut Followed> {
        let term = self.raw.raft.term;
        self.failover.as_mut()?.followed.as_mut().filter(|followed| followed.term == term)
    }

    /// True if this member has forgotten a leader that it has heard within the election timeout.
    pub(super) fn doubts_early(&self) -> bool {
        let followed = self.failover.as_ref().and_then(|failover| failover.followed);
        followed.is_some_and(|leader| leader.doubt.is_some() && leader.silent_ticks < self.election_ticks)
    }

    /// The ticks of silence after which this member doubts its leader. `None` if only Raft's random timer counts.
    pub fn silence_limit_ticks(&self) -> Option<usize> {
        let failover = self.failover.as_ref()?;
        match failover.patience {
            // The first tick may come right after the message.
            Patience::WholeTimeout => Some(self.election_ticks + 1),
            Patience::Adaptive => failover.gaps.limit_ticks(),
        }
    }

    pub(super) fn tick_failover(&mut self) {
        let election_ticks = self.election_ticks;
        let Some(failover) = &mut self.failover else { return };
        if failover.followed.is_some() || self.raw.raft.state == StateRole::Leader {
            failover.gaps.tick();
        }
        for leader in [&mut failover.followed, &mut failover.replaced].into_iter().flatten() {
            leader.silent_ticks += 1;
        }
        let limit_ticks = self.silence_limit_ticks();
        let Some(followed) = self.followed() else { return };
        if let Some(doubt) = &mut followed.doubt {
            doubt.ticks += 1;
            if doubt.ticks == doubt.asks_at && doubt.ticks < 2 * election_ticks {
                self.stand();
            }
        } else if limit_ticks == Some(followed.silent_ticks) {
            mark!("leader_found_silent");
            self.doubt(false);
        }
    }

    fn doubt(&mut self, is_gone: bool) {
        // Without pre-votes one follower could depose the leader.
        if !self.raw.raft.promotable() || !self.raw.raft.pre_vote {
            return;
        }
        if let Some(followed) = self.followed().filter(|followed| followed.doubt.is_none()) {
            followed.doubt = Some(Doubt { is_gone, ticks: 0, asks_at: 0 });
            self.stand();
        }
    }

    fn ask_again_after(&mut self, ticks: usize) {
        let doubt = self.followed().and_then(|followed| followed.doubt.as_mut()).expect("only a doubter asks");
        doubt.asks_at = doubt.ticks + ticks;
    }

    /// Forgets the leader, and asks for pre-votes if this member may lead.
    fn stand(&mut self) {
        invariant_in_tests!(self.raw.raft.pre_vote, "a doubt alone raises no term");
        self.ask_again_after(RETRY_TICKS);
        // Only a member of a second cluster with the same id can claim this member's term.
        if self.raw.raft.state == StateRole::Leader {
            return;
        }
        self.raw.raft.leader_id = INVALID_ID;
        if !self.may_lead() {
            return;
        }
        let sent = self.raw.raft.msgs.len();
        if bug!("doubter-skips-the-pre-vote") {
            return self.raw.raft.campaign(raft::CAMPAIGN_TRANSFER);
        }
        // An error would mean that this member may not campaign.
        let _ = self.raw.campaign();
        let rank = self.rank();
        let new = self.raw.raft.msgs[sent..].iter_mut();
        for request in new.filter(|message| message.get_msg_type() == MessageType::MsgRequestPreVote) {
            request.set_context(IN_ORDER.into());
            request.set_reject_hint(rank);
        }
    }

    fn rank(&self) -> u64 {
        self.failover.as_ref().map_or(0, |failover| failover.rank.0)
    }

    /// Looks at a peer's message before Raft does. Returns false if Raft must not get it.
    pub(super) fn failover_accepts(&mut self, message: &Message) -> bool {
        let term = self.raw.raft.term;
        let Some(failover) = &mut self.failover else { return true };
        if let Some(old) = failover.followed.take_if(|followed| followed.term < term) {
            failover.replaced = Some(old).filter(|old| old.doubt.is_some_and(|doubt| !doubt.is_gone));
        }
        if let Some(replaced) = failover.replaced.take_if(|replaced| replaced.id == message.from) {
            failover.gaps.note_replaced(replaced.silent_ticks);
        }
        match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot if message.term >= term => {
                if let Some(followed) = failover.followed.filter(|followed| followed.term == message.term) {
                    failover.gaps.note(followed.silent_ticks);
                }
                failover.followed =
                    Some(Followed { id: message.from, term: message.term, silent_ticks: 0, doubt: None });
                true
            }
            MessageType::MsgRequestPreVote if message.term == term + 1 => self.meet_rival(message),
            _ => true,
        }
    }

    /// Decides which of two members goes on asking for pre-votes. Returns false if the rival gets no response.
    fn meet_rival(&mut self, request: &Message) -> bool {
        let election_ticks = self.election_ticks;
        let doubt = self.followed().and_then(|followed| followed.doubt);
        if doubt.is_none_or(|doubt| doubt.ticks >= 2 * election_ticks) {
            return true;
        }
        // A rival without a rank goes by the ids alone, and both must come to the same result.
        let rank = if request.reject_hint == 0 { 0 } else { self.rank() };
        let raft = &mut self.raw.raft;
        let goes_first = (request.reject_hint, Reverse(request.from)) > (rank, Reverse(raft.id));
        let (own, rivals) =
            ((raft.raft_log.last_term(), raft.raft_log.last_index()), (request.log_term, request.index));
        let follows_order = request.context == IN_ORDER;
        if rivals > own || rivals == own && (goes_first || !follows_order) {
            if raft.state == StateRole::PreCandidate {
                mark!("doubter_withdraws");
                let elapsed = raft.election_elapsed;
                raft.become_follower(raft.term, INVALID_ID);
                raft.election_elapsed = elapsed;
            }
            // The rival needs a round trip and a sync of its vote.
            self.ask_again_after(election_ticks / 2);
            return true;
        }
        if raft.state != StateRole::PreCandidate {
            return true;
        }
        self.stand();
        !follows_order
    }
}
