//! Members whose process stood still.
//!
//! A healthy member can be silent for hours, so silence alone proves nothing. It proves a pause only where a running
//! member would have logged whatever the network did: a follower starts an election within two election timeouts after
//! its leader is gone, and a leader steps down as soon after its quorum is.

use std::collections::BTreeSet;

use super::trouble::{LAG, STALL};
use super::{Cause, Gravity, Trouble, names};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Event, Kind, Micros, Role, SECOND};
use crate::member::Proof;
use crate::words::span;

/// A time in which a member logs nothing.
#[derive(Clone, Copy)]
pub struct Silence {
    member: usize,
    /// Its last line before. After a minute without a line, this is the beginning of that minute.
    pub from: Micros,
    /// Its next line, or else the end of all logs.
    pub until: Micros,
    pub wake: Option<Proof>,
}

impl Silence {
    /// The silence of `member` at this time. `None` if a series of its lines is under way.
    pub fn at(logs: &ClusterLogs, member: usize, at: Micros) -> Option<Self> {
        let earliest = at - 60 * SECOND;
        let from = logs.members[member].between(earliest, at).map(|(_, event)| event.until).max().unwrap_or(earliest);
        let wake = logs.lines_between(member, at, Micros::MAX).next();
        let until = wake.map_or(logs.end, |(_, event)| event.at);
        (from < at).then_some(Self { member, from, until, wake: wake.map(|(proof, _)| proof) })
    }

    /// True if the member's election timer would have fired, had it heard no leader or no quorum from `since` on.
    pub fn outlasts_timer(&self, logs: &ClusterLogs, since: Micros) -> bool {
        // A member that breaks its silence by its timer only has a longer timeout than the logs show.
        let is_timer = |kind| matches!(kind, Kind::Campaign | Kind::QuorumLost | Kind::Became(Role::PreCandidate));
        let timeout = logs.timeout_of(self.member, since);
        self.until - self.from.max(since) > 2 * timeout + slack(logs) / 2
            && !self.wake.is_some_and(|wake| is_timer(logs.event(wake).fact.kind))
    }

    /// The trouble of a member that should have logged from `from` on. Others have reached it again at `back`.
    pub fn judge(&self, logs: &ClusterLogs, from: Micros, back: Option<Micros>) -> Trouble {
        let (member, woke) = (self.member, self.wake.map(|_| self.until));
        let (name, end) = (logs.name(member), back.into_iter().chain(woke).min());
        let role = if logs.leader_at(from) == Some(member) { "The leader " } else { "" };
        let from = from.max(self.from).min(end.unwrap_or(Micros::MAX));
        // A gap in an excerpt is silent too. A member that wakes up finds at once that it has missed something.
        let finds_out = logs.members[member].between(self.until, self.until + STALL).any(|(_, event)| {
            use Kind::*;
            let kind = event.fact.kind;
            let is_late = matches!(kind, SlowRequest | SlowSync | LateHeartbeat | TimedOut);
            is_late || matches!(kind, Unreachable(_) | Reachable | QuorumLost | LostLeader) || kind.is_from_peer()
        });
        let unreachable = |what: String, doubt: &str| {
            let times = (from, end.unwrap_or(logs.end));
            Trouble::new(Cause::MemberUnreachable, vec![member], times, Gravity::Fault, what).doubting(doubt)
        };
        let trouble = match end {
            Some(end) if finds_out && logs.members[member].shows_raft && self.until <= end + LAG / 2 => {
                paused(logs, vec![member], (from, end))
            }
            Some(end) => unreachable(
                format!(
                    "{role}{name} did not respond for about {}. Its log has no line of that time.",
                    span(end - from)
                ),
                "Whether it was paused or partitioned, and whether lines of its log are missing.",
            ),
            None => unreachable(
                format!("{role}{name} stopped responding, and has logged nothing since."),
                "Whether it is paused, its machine is gone, or its log was only cut off.",
            ),
        };
        let wake = self.wake.filter(|wake| woke == end && !logs.event(*wake).text.is_empty());
        Trouble { is_over: end.is_some(), ..trouble.shown_by(wake) }
    }
}

/// How far the times of two members' lines about one message may differ.
fn slack(logs: &ClusterLogs) -> Micros {
    if logs.members.iter().any(|own| own.is_coarse) { 3 * SECOND / 2 } else { SECOND / 2 }
}

/// The pauses that Raft's timers prove. Each has one member, and those of a member may overlap.
pub fn find(logs: &ClusterLogs) -> Vec<Trouble> {
    let mut campaigns = Vec::from_iter((0..logs.members.len()).flat_map(|member| logs.campaigns(member)));
    campaigns.sort_by_key(|(_, event)| event.at);
    let mut leaders = [late_leaders(logs, &campaigns), deposed_leaders(logs)].concat();
    leaders.sort_by_key(|trouble| trouble.from);
    let followers = idle_followers(logs, &campaigns, &leaders);
    let mut all = [all_at_once(logs), leaders, followers].concat();
    all.retain(|trouble| !logs.members[trouble.members[0]].measures);
    all
}

/// Leaders that report a late heartbeat, and that have logged no request for their vote meanwhile. A leader that only
/// waits for its disk logs such a request at once.
fn late_leaders(logs: &ClusterLogs, campaigns: &[(Proof, &Event)]) -> Vec<Trouble> {
    let late = logs.lines().filter(|(_, event)| event.fact.kind == Kind::LateHeartbeat && event.fact.is_long_wait());
    let judge = |(proof, late): (Proof, &Event)| {
        let from = late.at - late.fact.value;
        let (asked, campaign) = campaigns.get(campaigns.partition_point(|(_, event)| event.at < from))?;
        let silence = Silence::at(logs, proof.member, from + SECOND / 4)?;
        let is_missed = campaign.at + slack(logs) < silence.until && late.at - silence.until < SECOND / 2;
        (is_missed && logs.members[proof.member].shows_raft && !has_slow_disk(logs, &silence))
            .then(|| silence.judge(logs, from, None).shown_by([proof, *asked]))
    };
    late.filter_map(judge).collect()
}

/// Leaders that were replaced, and that did not step down in time.
fn deposed_leaders(logs: &ClusterLogs) -> Vec<Trouble> {
    let unplanned = logs.elections.iter().filter(|election| !election.is_planned);
    let found = unplanned.filter_map(|election| {
        let (member, lost) = (election.previous?, (election.missed + logs.election_timeout).min(election.at));
        let own = &logs.members[member];
        let silence = Silence::at(logs, member, lost).filter(|_| own.runs_at(lost) && own.runs_at(election.at))?;
        let is_late = silence.until > election.at && silence.outlasts_timer(logs, election.missed);
        let has_stepped_down = own.logged(Kind::QuorumLost, election.missed - logs.election_timeout, lost);
        (silence.wake.is_none() || (is_late && !has_stepped_down && !has_slow_disk(logs, &silence)))
            .then(|| silence.judge(logs, election.missed, None))
    });
    found.collect()
}

/// A pause that begins during a sync makes that one sync slow. A slow disk makes its neighbours slow too.
fn has_slow_disk(logs: &ClusterLogs, silence: &Silence) -> bool {
    let length = (silence.until - silence.from).min(LAG);
    let near = logs.members[silence.member].between(silence.from - length, silence.until + 3 * length);
    near.filter(|(_, event)| event.fact.kind == Kind::SlowSync).count() > 1
}

/// Followers whose leader is gone, and that neither start an election nor respond to that of another member.
fn idle_followers(logs: &ClusterLogs, campaigns: &[(Proof, &Event)], paused_leaders: &[Trouble]) -> Vec<Trouble> {
    let (mut troubles, slack) = (Vec::new(), slack(logs));
    for (member, own) in logs.members.iter().enumerate().filter(|(_, own)| own.shows_raft) {
        let mut judged_until = Micros::MIN;
        for &(asked, &Event { at, .. }) in campaigns.iter().filter(|(proof, _)| proof.member != member) {
            if at <= judged_until || !own.votes_at(at) || !own.runs_at(at) {
                continue;
            }
            let Some(leader) = logs.leader_at(at).filter(|leader| *leader != member) else { continue };
            let Some(silence) = Silence::at(logs, member, at) else { continue };
            let Some((began, gone, back)) = leaderless(logs, leader, at, paused_leaders) else { continue };
            let due = Silence { until: silence.until.min(back), ..silence };
            // A log that ends before the next election may be an excerpt.
            let is_whole = silence.wake.is_some() || logs.elections.last().is_some_and(|last| last.at < at);
            if is_whole && at + slack < due.until && due.outlasts_timer(logs, gone) {
                troubles.push(silence.judge(logs, began, None).shown_by([asked]));
                judged_until = silence.until;
            }
        }
    }
    troubles
}

/// If `leader` sends no heartbeats at this time: when its trouble began, when the heartbeats ended, and when they resume.
fn leaderless(logs: &ClusterLogs, leader: usize, at: Micros, paused: &[Trouble]) -> Option<(Micros, Micros, Micros)> {
    let own = &logs.members[leader];
    let elected = logs.elections[..logs.elections.partition_point(|election| election.at <= at)].last();
    let since = elected.map_or(Micros::MIN, |election| election.at).max(at - 60 * SECOND);
    if let Some((_, fall)) = own.between(since, at).find(|(_, event)| event.fact.kind == Kind::QuorumLost) {
        return Some((fall.at - 3 * logs.timeout_of(leader, at) / 2, fall.at, Micros::MAX));
    }
    if let Some(down) = own.down_near(at, 0, 0) {
        return Some((down.from, down.from, Micros::MAX));
    }
    let pause = paused[..paused.partition_point(|pause| pause.from <= at)].last()?;
    (pause.members == [leader] && at <= pause.end(logs)).then(|| (pause.from, pause.from, pause.end(logs)))
}

/// The stalls in which no member logged anything, so that none could miss another.
fn all_at_once(logs: &ClusterLogs) -> Vec<Trouble> {
    let (timeout, slack, mut troubles) = (logs.longest_timeout(), slack(logs).min(5 * SECOND / 4), Vec::new());
    for stall in &logs.stalls {
        let longest = logs.event(stall.proof);
        let (from, until) = (longest.at - longest.fact.value, longest.at);
        let running = (0..logs.members.len()).filter(|&member| logs.members[member].runs_at(from));
        let silence = |member| Silence::at(logs, member, from + slack).filter(|it| it.until > until - slack);
        let still = running.map(silence).collect::<Option<Vec<_>>>().filter(|_| until - from >= STALL.max(3 * slack));
        let Some(still) = still else { continue };
        let has_logged = |it: &Silence, kind| logs.members[it.member].logged(kind, until - slack, until + STALL);
        // Followers that run, and do not wait for their disks, would have replaced so late a leader.
        let is_late =
            |(_, event): (usize, &Event)| event.fact.kind == Kind::LateHeartbeat && event.fact.value > 2 * timeout;
        let is_spared = still.len() >= logs.voters_and_quorum(from).1
            && logs.leader_at(from) == logs.leader_at(until + 2 * timeout)
            && still.iter().any(|it| logs.members[it.member].between(until - slack, until + slack).any(is_late))
            && still.iter().any(|it| it.wake.is_some() && !has_logged(it, Kind::SlowSync));
        if is_spared {
            troubles.extend(still.iter().map(|it| paused(logs, vec![it.member], (from, until))));
        }
    }
    troubles
}

pub fn paused(logs: &ClusterLogs, members: Vec<usize>, (from, until): (Micros, Micros)) -> Trouble {
    let (role, were, they) = match members[..] {
        [member] => (if logs.leader_at(from) == Some(member) { "The leader " } else { "" }, "was", "it"),
        _ => ("", "were", "they"),
    };
    let (names, time) = (names(logs, &members), span(until - from));
    let what = format!("{role}{names} {were} frozen for about {time}: {they} sent nothing, and logged nothing.");
    let trouble = Trouble::new(Cause::FrozenMember, members, (from, until), Gravity::Fault, what);
    trouble.doubting("What paused it: a frozen process cannot log why.")
}

/// Makes one trouble of the members that woke up at the same moment.
pub fn joined(logs: &ClusterLogs, mut absences: Vec<Trouble>) -> Vec<Trouble> {
    let mut frozen = Vec::from_iter(absences.extract_if(.., |trouble| trouble.cause == Cause::FrozenMember));
    frozen.sort_by_key(|trouble| trouble.until);
    let is_same = |one: &Trouble, next: &Trouble| {
        next.until - one.until < SECOND && (one.gravity, next.gravity) == (Gravity::Fault, Gravity::Fault)
    };
    absences.extend(frozen.chunk_by(is_same).map(|all| {
        let members = Vec::from_iter(all.iter().map(|trouble| trouble.members[0]).collect::<BTreeSet<_>>());
        if members.len() == 1 {
            return all[0].clone();
        }
        let from = all.iter().map(|trouble| trouble.from).fold(all[0].from, Micros::min);
        let nth = |at: usize| all.iter().filter_map(move |trouble| trouble.proofs.get(at).copied());
        paused(logs, members, (from, all[0].until))
            .shown_by(nth(0).chain(nth(1)))
            .advising("Look for what their machines share: a host or a storage that paused, a snapshot of the VMs, or a CPU limit.")
    }));
    absences
}
