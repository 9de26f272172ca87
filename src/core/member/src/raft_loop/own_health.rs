//! Measures this member's symptoms, and carries out what `health::policy` decides.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{bug, mark};
use quorate_types::{GoDuration, MemberId};

use super::RaftLoop;
use crate::status::health::policy::{self, Patience, Peer, Reason, Symptoms};
use crate::status::health::proof::{Look, Proof};
use crate::status::health::{Fitness, Health};

/// A change of leader is remembered for this many election timeouts.
const REMEMBERED_TIMEOUTS: u32 = 300;
/// The longest pause between two transfers is two to this power, in election timeouts.
const DOUBLINGS_MAX: usize = 6;
/// The worst lag is remembered for one to two periods of this many election timeouts. Members with equally slow disks do
/// not wait at the same moments.
const LAG_PERIOD_TIMEOUTS: u32 = 10;

/// What the raft loop remembers of earlier ticks.
#[derive(Default)]
pub struct HealthRecord {
    /// The times of the last changes of leader, the newest last.
    changes: VecDeque<MonoTime>,
    /// The worst lag in the present period and in the one before it.
    worst_lags: [Duration; 2],
    period_began_at: Option<MonoTime>,
    /// The store's job that is out.
    job: Unchanged,
    /// The commit index, while this leader has entries beyond it.
    committed: Unchanged,
    was_stalled: bool,
    /// The longest write of the WAL that has ended since the last look.
    longest_write: Duration,
    first_look_at: Option<MonoTime>,
    proof: Proof,
    /// When the peers were last asked for a proof.
    asked_at: Option<MonoTime>,
}

/// A value at the last look, and since when it has been so.
#[derive(Default)]
struct Unchanged(Option<(u64, MonoTime)>);

impl Unchanged {
    /// Notes the present value, and returns for how long it has lasted.
    fn age(&mut self, now: MonoTime, value: Option<u64>) -> Duration {
        self.0 = value.map(|value| self.0.filter(|(known, _)| *known == value).unwrap_or((value, now)));
        self.0.map_or(Duration::ZERO, |(_, since)| now - since)
    }
}

impl HealthRecord {
    pub(crate) fn on_new_leader(&mut self, now: MonoTime) {
        if self.changes.len() == DOUBLINGS_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back(now);
    }

    pub(crate) fn on_written(&mut self, took: Duration) {
        self.longest_write = self.longest_write.max(took);
    }

    /// A transfer costs a moment without writes, and disks may take turns at being slow. So the pause before the next
    /// one doubles with each change of leader.
    fn is_pausing(&self, now: MonoTime, election: Duration) -> bool {
        let count = self.changes.iter().filter(|at| now - **at < REMEMBERED_TIMEOUTS * election).count();
        let is_recent = |at: &MonoTime| now - *at < election * (1 << count);
        count >= 2 && self.changes.back().is_some_and(is_recent) && !bug!("hand-overs-without-a-pause")
    }

    /// Notes the present lag, and returns the worst recent one.
    fn worst_lag(&mut self, now: MonoTime, lag: Duration, election: Duration) -> Duration {
        if self.period_began_at.is_none_or(|at| now - at >= LAG_PERIOD_TIMEOUTS * election) {
            (self.period_began_at, self.worst_lags) = (Some(now), [Duration::ZERO, self.worst_lags[0]]);
        }
        self.worst_lags[0] = self.worst_lags[0].max(lag);
        self.worst_lags[0].max(self.worst_lags[1])
    }
}

impl RaftLoop {
    /// Called at each tick, and after a write that `slow_disk` has found too slow. `faster_wal` is the voter that it
    /// names, with the time of the write.
    pub(super) fn look_at_health(&mut self, now: MonoTime, faster_wal: Option<(MemberId, Duration)>) {
        let (limits, shared) = (&self.context.limits, &self.context.status.health);
        let patience = Patience {
            election: limits.election,
            request: limits.request_timeout,
            heartbeat: limits.heartbeat,
            sends_clients_away: limits.fast_failover,
        };
        let since_start = now - *self.record.first_look_at.get_or_insert(now);
        let backlog = self.queues.backlog(limits.heartbeat).unwrap_or_default();
        // A job that waits for room does not hang, and the apply loop takes no job back during a long entry.
        let is_held =
            self.context.status.flush_lacks_bytes.load(Ordering::Relaxed) > 0 || backlog.stall >= limits.election;
        let job =
            Some(self.context.status.job_edges.load(Ordering::Relaxed)).filter(|edges| edges % 2 == 1 && !is_held);
        let hang = Some(self.record.job.age(now, job)).filter(|age| *age > limits.request_timeout);
        let committed = Some(self.raft_status.committed.0)
            .filter(|index| self.raft_status.is_leader && *index < self.node.last_index().0);
        let is_overdue = self.record.committed.age(now, committed) > limits.request_timeout;
        let stuck = if is_overdue { self.stuck_voters(now) } else { Vec::new() };
        let cannot_commit = !stuck.is_empty();
        shared.findings().stuck = stuck;
        let state_age = self.context.status.read_age.age(now, self.applied.0).unwrap_or(since_start);
        let (watchers_waited, peer_age) = {
            let mut findings = shared.findings();
            if let Some(at) = self.heard.committed_beyond(self.node.last_index()) {
                findings.note_current_peer(at, Duration::ZERO);
            }
            (findings.watchers_waited(now), findings.peer_age(now))
        };
        let own_age = state_age.max(watchers_waited);
        self.record.proof.note(
            now,
            Look { own_age, peer_age, has_leader: self.raft_status.leader.is_some() },
            &patience,
        );
        let is_due = self.record.asked_at.is_none_or(|at| now - at >= limits.election / 2);
        if patience.sends_clients_away && own_age > limits.election && is_due {
            self.record.asked_at = Some(now);
            shared.wants_survey.notify_one();
        }
        let symptoms = Symptoms {
            role: self.heard.role(&self.node),
            room: shared.findings().room,
            is_damaged: self.context.stopping.damage().is_some(),
            state_age,
            watchers_waited,
            proof: self.record.proof,
            backlog,
            // Peers begin their flush up to an interval later. If theirs hangs too, they report that by now.
            database_hangs: hang.is_some_and(|age| age > limits.request_timeout + limits.quiet_flush_interval),
            write_age: self.log.write_age(now),
            faster_wal: faster_wal.map(|(faster, _)| faster),
            cannot_commit,
            has_committed_in_term: self.raft_status.has_committed_in_term,
            is_pausing: self.record.is_pausing(now, limits.election),
        };
        let health = policy::health(&symptoms, &patience);
        let worst_lag = self.record.worst_lag(now, backlog.lag.max(hang.unwrap_or_default()), limits.election);
        let is_fit = health == Health::Serving && !symptoms.is_damaged;
        {
            let mut findings = shared.findings();
            findings.own = if is_fit { Fitness::Lags(worst_lag) } else { Fitness::Unfit };
            findings.is_pausing = symptoms.is_pausing;
            // A slow write may have begun and ended between two looks.
            let write_age = symptoms.write_age.max(std::mem::take(&mut self.record.longest_write));
            if policy::is_troubled(&Symptoms { write_age, ..symptoms }, &patience) {
                findings.troubled_at = Some(now);
            }
        }
        self.context.metrics.health_state.set(health.metric());
        let (before, is_aside) = (shared.replace(health), health == Health::Aside);
        if health != before {
            tell_of(health, own_age);
        }
        if (before == Health::Aside) != is_aside {
            self.node.stand_aside(is_aside);
            self.context.metrics.stepped_aside.set(is_aside.into());
        }
        self.log.let_wait_for_room(is_aside || symptoms.write_age < limits.request_timeout);
        let is_stalled = symptoms.backlog.stall >= limits.election;
        if is_stalled && !self.record.was_stalled {
            let stalled_ms = symptoms.backlog.stall.as_millis();
            tracing::warn!(
                stalled_ms,
                "committed entries cannot be applied: the database waits for its disk, or is busy"
            );
        }
        self.record.was_stalled = is_stalled;
        if policy::troubles(&symptoms, &patience).next().is_none() || !self.node.takes_proposals() {
            return;
        }
        shared.wants_survey.notify_one();
        if let Some((successor, reason)) = policy::successor(&symptoms, &self.peers(now), &patience) {
            let took = faster_wal.map_or(symptoms.write_age, |(_, took)| took);
            self.transfer_to(successor, reason, took);
        }
    }

    /// The voters that respond to this leader, but take no entries. Empty if a change of leader cannot help: that needs
    /// a follower that takes entries, and a silent voter, which that follower may reach.
    fn stuck_voters(&self, now: MonoTime) -> Vec<MemberId> {
        let voters = self.node.progress().into_iter().filter(|peer| !peer.is_learner && peer.id != self.context.own);
        let (heard, silent): (Vec<_>, Vec<_>) =
            voters.partition(|peer| self.heard.hears(peer.id, now, self.context.limits.request_timeout));
        let (taking, stuck): (Vec<_>, Vec<_>) =
            heard.into_iter().partition(|peer| peer.matched > self.raft_status.committed);
        if silent.is_empty() || taking.is_empty() {
            return Vec::new();
        }
        stuck.iter().map(|peer| peer.id).collect()
    }

    fn peers(&self, now: MonoTime) -> Vec<Peer> {
        let (findings, last) = (self.context.status.health.findings(), self.node.last_index());
        let voters = self.node.progress().into_iter().filter(|peer| !peer.is_learner && peer.id != self.context.own);
        let peers = voters.filter(|peer| peer.is_active).map(|peer| Peer {
            id: peer.id,
            priority: findings.priorities.get(&peer.id).copied().unwrap_or(0),
            has_committed: peer.matched >= self.raft_status.committed,
            has_all: peer.matched >= last,
            told: findings
                .peers
                .get(&peer.id)
                .map(|(asked_at, fitness)| (*fitness, now - *asked_at))
                .filter(|(_, age)| *age < self.context.limits.request_timeout),
            could_commit: peer.matched > self.raft_status.committed && findings.with_majority.contains(&peer.id),
        });
        peers.collect()
    }

    /// `write_took` is the time of the WAL's write, if that is the reason.
    fn transfer_to(&mut self, successor: MemberId, reason: Reason, write_took: Duration) {
        let why = match reason {
            Reason::WalHangs => {
                mark!("leader_with_a_hanging_disk_lets_go");
                "a write of the log hangs"
            }
            Reason::CannotCommit => "this member cannot commit entries, and another one reaches more voters",
            Reason::CannotApply => {
                mark!("leader_that_cannot_apply_lets_go");
                "this member cannot apply entries"
            }
            Reason::NoRoom => "this member's disk is nearly full",
            Reason::Damaged => "this member's database is damaged",
            Reason::DatabaseHangs => "a write of the database hangs",
            Reason::SlowWal => "this member's disk is much slower than the others'",
        };
        tracing::warn!(
            local_member_id = %self.context.own,
            transferee_member_id = %successor,
            stalled_ms = (reason == Reason::WalHangs).then_some(write_took.as_millis()),
            took = (reason == Reason::SlowWal).then(|| tracing::field::display(GoDuration::from(write_took))),
            "{why}: leadership is handed over"
        );
        self.node.transfer_leader(successor);
    }
}

/// Logs a change of health that ends streams. The monitor of the disk tells when the member steps aside.
fn tell_of(health: Health, age: Duration) {
    let waited = GoDuration::from(age);
    match health {
        Health::LeftOut | Health::Stale => {
            tracing::warn!(%waited, "the cluster goes on without this member: streams end, so that their clients move");
        }
        Health::Unreadable => {
            tracing::warn!(%waited, "a read for watchers hangs: streams end, so that their clients move")
        }
        Health::Serving | Health::OutOfTouch | Health::Aside => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(secs: u32) -> MonoTime {
        MonoTime::from_nanos(0) + secs * SECOND
    }

    #[test]
    fn the_pause_doubles_with_each_change_of_leader_and_ends_after_five_quiet_minutes() {
        let mut record = HealthRecord::default();
        let pause =
            |record: &HealthRecord, from| (from..).take_while(|secs| record.is_pausing(at(*secs), SECOND)).count();
        let pauses = [0, 1, 2, 3, 4, 5, 6, 310].map(|secs| {
            record.on_new_leader(at(secs));
            pause(&record, secs)
        });
        assert_eq!(pauses, [0, 4, 8, 16, 32, 64, 64, 0]);
    }

    #[test]
    fn a_lag_is_remembered_until_the_end_of_the_next_period() {
        let mut record = HealthRecord::default();
        let worst = [(0, 0), (9, 3), (10, 1), (19, 0), (20, 0), (30, 0)]
            .map(|(secs, lag_secs)| record.worst_lag(at(secs), lag_secs * SECOND, SECOND).as_secs());
        assert_eq!(worst, [0, 3, 3, 3, 1, 0]);
    }
}
