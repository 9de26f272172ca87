//! Turns what the logs tell into the steps of a timeline.

use std::collections::BTreeSet;

use quorate_explain::{Cause, ClusterLogs, Down, Ending, Exit, Micros, Proof, Reach, SECOND, Standing, Trouble, count};

use super::cast::Cast;

/// A scenario has at most this many acts, those around the likely cause.
const ACTS_MAX: usize = 12;

/// The quota in a scenario.
const QUOTA_BYTES: u64 = 1_000_000;

/// A put of this size leaves too little room for the alarm to clear itself.
const FILLING_BYTES: u64 = QUOTA_BYTES / 5 * 4;

/// The next put exceeds the quota only just. etcd's file keeps copies of both values, which must fit into the cure's quota.
const EXCEEDING_BYTES: u64 = QUOTA_BYTES / 4;

/// A usual sync of the simulated disk takes about this many microseconds.
const SYNC: Micros = 600;

/// The time after the last event in which its consequences are still measured.
const AFTERMATH: Micros = 4 * SECOND;

/// The time for two elections with the longest timeout, so that a file can be played with any settings.
pub const SERVES_WITHIN_SECS: u64 = 240;

/// A pause between two steps is cut to this time. A longer one changes nothing, and would only cost time.
pub fn pause_max(logs: &ClusterLogs) -> Micros {
    (30 * SECOND).max(12 * logs.election_timeout)
}

/// One line of the timeline.
pub struct Step {
    /// Its time in the logs.
    pub at: Micros,
    /// Its words.
    pub deed: String,
    /// The log line from which it comes.
    pub proof: Option<Proof>,
    /// For an expectation: what happened then.
    pub outcome: Option<String>,
    /// Why it failed when it was played.
    pub unmet: Option<String>,
}

/// The steps of one trouble, one restart or one change of members.
#[derive(Default)]
struct Act {
    steps: Vec<Step>,
    /// The member to which it happens.
    member: Option<usize>,
    /// True if that member takes no part afterwards.
    is_final: bool,
}

impl Act {
    fn on(member: usize) -> Self {
        Self { member: Some(member), ..Self::default() }
    }

    fn at(mut self, at: Micros, deed: impl Into<String>, proof: Option<Proof>) -> Self {
        self.steps.push(Step { at, deed: deed.into(), proof, outcome: None, unmet: None });
        self
    }

    fn then(self, deed: impl Into<String>) -> Self {
        let at = self.until();
        self.at(at, deed, None)
    }

    fn expecting(self, condition: impl AsRef<str>, outcome: impl Into<String>) -> Self {
        let mut act = self.then(format!("expect {}", condition.as_ref()));
        act.steps.last_mut().expect("one was just added").outcome = Some(outcome.into());
        act
    }

    /// Ends a fault at `until`. One that outlasts the logs stays until the scenario ends.
    fn ending(self, until: Option<Micros>, deed: impl Into<String>) -> Self {
        match until {
            Some(until) => self.at(until, deed, None),
            None => self,
        }
    }

    fn losing(self, machine: &str) -> Self {
        Self { is_final: true, ..self.then(format!("lose {machine}")) }
    }

    fn from(&self) -> Micros {
        self.steps.first().map_or(0, |step| step.at)
    }

    fn until(&self) -> Micros {
        self.steps.last().map_or(0, |step| step.at)
    }
}

/// The `option` lines.
pub fn settings(logs: &ClusterLogs) -> Vec<String> {
    let mut settings = Vec::new();
    let election = logs.election_timeout as u64 / 1000;
    // A member refuses an election timeout of less than five heartbeats.
    let heartbeat = logs.setting("heartbeat-interval").unwrap_or(100).min(election / 5).max(1);
    settings.extend([format!("heartbeat-interval {heartbeat}"), format!("election-timeout {}", election.max(5))]);
    let is_old = |program: &str| {
        ["etcd 2.", "etcd 3.0.", "etcd 3.1.", "etcd 3.2.", "etcd 3.3.", "etcd 3.4."]
            .iter()
            .any(|old| program.starts_with(old))
    };
    let has_old_default = logs.members.iter().filter_map(|member| member.program()).any(is_old);
    settings.push(format!("pre-vote {}", logs.setting("pre-vote").map_or(!has_old_default, |value| value != 0)));
    let is_fast = logs.setting("fast-failover").map_or(!is_etcd(logs), |value| value != 0);
    settings.extend((!is_fast).then(|| "fast-failover false".to_owned()));
    settings.extend(
        logs.setting("snapshot-count").filter(|count| *count > 0).map(|count| format!("snapshot-count {count}")),
    );
    if logs.troubles.iter().any(|trouble| trouble.cause == Cause::QuotaFull) {
        settings.push(format!("quota-backend-bytes {QUOTA_BYTES}"));
    }
    settings
}

fn is_etcd(logs: &ClusterLogs) -> bool {
    logs.members.iter().filter_map(|member| member.program()).all(|program| program.starts_with("etcd"))
}

/// For logs of etcd: how long slow disks have stalled the cluster. Quorate's leader does not wait for its own.
pub fn stall_of_etcd(logs: &ClusterLogs) -> Micros {
    let harms = logs.harms.iter().filter(|harm| harm.reach == Reach::Cluster && is_etcd(logs));
    harms.filter(|harm| logs.troubles[harm.trouble].cause == Cause::SlowDisk).map(|harm| harm.length()).sum()
}

/// False if the simulator cannot play the likely cause, so that a broken budget has another reason.
pub fn plays_cause(logs: &ClusterLogs, cast: &Cast) -> bool {
    logs.cause().is_none_or(|cause| of_trouble(logs, cast, cause).is_some())
}

/// The steps in their order, and what was left out.
pub fn steps(logs: &ClusterLogs, cast: &Cast) -> (Vec<Step>, Vec<String>) {
    let (mut acts, mut left_out) = (Vec::new(), BTreeSet::new());
    for trouble in &logs.troubles {
        match of_trouble(logs, cast, trouble) {
            Some(act) if act.steps.is_empty() => {}
            Some(act) => acts.push(act),
            None if trouble.is_open() => _ = left_out.insert("harm whose cause the logs lack".to_owned()),
            None => _ = left_out.insert(trouble.cause.title().to_owned()),
        }
    }
    for (at, member) in logs.members.iter().enumerate() {
        let Some(machine) = cast.machine(at) else { continue };
        acts.extend(member.downs.iter().filter_map(|down| of_down(logs, at, &machine, down)));
        acts.extend(changes(logs, at, &machine));
    }
    acts.sort_by_key(Act::from);
    // A member that crashes again and again has done its harm with the first crash.
    let cause = logs.cause().map_or(logs.end, |cause| {
        let own = logs.harms.iter().filter(|harm| logs.troubles[harm.trouble].cause == cause.cause);
        own.map(|harm| harm.from).find(|from| cause.from - from < pause_max(logs)).unwrap_or(cause.from).min(cause.from)
    });
    let first =
        acts.partition_point(|act| act.from() < cause).saturating_sub(3).min(acts.len().saturating_sub(ACTS_MAX));
    if acts.len() > ACTS_MAX {
        left_out.insert(format!("{} further from the cause", count(acts.len() - ACTS_MAX, "event")));
    }
    let mut acts: Vec<Act> = acts.into_iter().skip(first).take(ACTS_MAX).collect();
    // Every run ends with a cluster that serves, so a majority must stay.
    let mut gone = BTreeSet::new();
    acts.retain(|act| match act.member {
        Some(member) if gone.contains(&member) => false,
        Some(_) if act.is_final && 2 * (gone.len() + 1) >= cast.initial => {
            left_out.insert("the loss of a majority for good".to_owned());
            false
        }
        member => {
            gone.extend(member.filter(|_| act.is_final));
            true
        }
    });
    let ends: Vec<_> = acts.iter().filter(|act| act.is_final).map(|act| (act.member, act.from())).collect();
    for act in acts.iter_mut().filter(|act| !act.is_final) {
        act.steps.retain(|step| !ends.iter().any(|(member, end)| *member == act.member && step.at >= *end));
    }
    (timeline(logs, cast, acts), Vec::from_iter(left_out))
}

/// Puts the leader of the logs in place before each act.
fn timeline(logs: &ClusterLogs, cast: &Cast, mut acts: Vec<Act>) -> Vec<Step> {
    acts.retain(|act| !act.steps.is_empty());
    let (mut steps, mut end, mut calm_since) = (Vec::new(), logs.begin, Micros::MIN);
    for act in acts {
        // A member needs five election timeouts to learn how regular its leader is.
        let from = act.from() - if steps.is_empty() { 6 * logs.election_timeout } else { SECOND };
        let leader = logs.leader_at(act.from() - SECOND / 2).and_then(|leader| cast.machine(leader));
        if let Some(leader) = leader.filter(|_| calm_since < from - SECOND && cast.initial > 1) {
            steps.extend(Act::default().at(from, format!("try move leader to {leader}"), None).steps);
        }
        // A step that is still to come, such as the return of a member, does not disturb a transfer.
        calm_since = act.from().max(calm_since);
        calm_since = act.steps.iter().map(|step| step.at).filter(|at| *at < logs.end).fold(calm_since, Micros::max);
        end = end.max(act.until());
        steps.extend(act.steps);
    }
    steps.retain(|step| step.deed != "wait" || step.proof.is_some());
    steps.sort_by_key(|step| step.at);
    // What happens after the logs cannot be compared with them.
    let goes_on =
        logs.troubles.iter().any(|trouble| !trouble.is_over && trouble.matters() && trouble.cause != Cause::ClockDrift)
            || logs.members.iter().any(|member| {
                member.downs.last().is_some_and(|down| down.until.is_none() && down.exit != Exit::Stopped)
            });
    let last = match goes_on {
        true => Act::default().at(logs.end.max(end), "wait", None),
        false => Act::default().at(end + AFTERMATH, format!("expect all serves within {SERVES_WITHIN_SECS}s"), None),
    };
    steps.into_iter().chain(last.steps).collect()
}

/// `None` if the simulator cannot play the trouble. An act without steps is not needed.
fn of_trouble(logs: &ClusterLogs, cast: &Cast, trouble: &Trouble) -> Option<Act> {
    let (from, proof) = (trouble.from, trouble.proofs.first().copied());
    let (until, end) =
        (if trouble.is_over { trouble.until } else { logs.end }, trouble.is_over.then_some(trouble.until));
    let member = trouble.members.first().copied();
    let is_away = matches!(trouble.cause, Cause::FrozenMember | Cause::MemberDown | Cause::MemberUnreachable);
    let is_played_as_down =
        member.is_some_and(|member| logs.members[member].downs.iter().any(|down| down.from == from));
    let one = || Some((Act::on(member?), cast.machine(member?)?));
    // A member finds its data gone or damaged just after a start. They were so before it.
    let starts = member.iter().flat_map(|member| &logs.members[*member].downs).filter_map(|down| down.until);
    let before_start = starts.filter(|start| (from - 10 * SECOND..=from).contains(start)).max().unwrap_or(from);
    let act = match trouble.cause {
        _ if !trouble.matters() && !is_away => return Some(Act::default()),
        // Slow requests are the effect of something, which the logs may lack.
        _ if trouble.is_open() => return None,
        Cause::MemberCrashed
        | Cause::OutOfMemory
        | Cause::BadConfiguration
        | Cause::DiskError
        | Cause::Panic
        | Cause::RestartLoop => {
            return Some(Act::default());
        }
        Cause::MemberDown if is_played_as_down => return Some(Act::default()),
        // The initial members are not started at the same instant.
        _ if is_away && !trouble.matters() && logs.leader_at(from).is_none() && trouble.is_over => {
            return Some(Act::default());
        }
        Cause::MemberDown => {
            one().map(|(act, m)| act.at(from, format!("kill {m}"), proof).ending(end, format!("start {m}")))?
        }
        Cause::FrozenMember => {
            let all =
                trouble.members.iter().map(|member| cast.machine(*member)).collect::<Option<Vec<_>>>()?.join(", ");
            Act::on(member?).at(from, format!("pause {all}"), proof).ending(end, format!("resume {all}"))
        }
        Cause::TlsFailure if trouble.until == from && trouble.is_over => return None,
        Cause::MemberUnreachable | Cause::TlsFailure | Cause::UnresolvedName => {
            let mut act = Act::default();
            for member in &trouble.members {
                let proof = proof.filter(|_| act.steps.is_empty());
                act = act.at(from, format!("isolate {}", cast.machine(*member)?), proof);
            }
            act.ending(end, "heal")
        }
        Cause::Partition | Cause::OneWayLink => {
            let mut act = Act::default();
            for &(sender, receiver) in &trouble.links {
                let (a, b, proof) =
                    (cast.machine(sender)?, cast.machine(receiver)?, proof.filter(|_| act.steps.is_empty()));
                act = match trouble.cause {
                    _ if trouble.is_of_large_packets() => act.at(from, format!("cut large packets {a} -> {b}"), proof),
                    Cause::Partition if sender > receiver => act,
                    Cause::Partition => act.at(from, format!("partition {a} from {b}"), proof),
                    _ => act.at(from, format!("cut {a} -> {b}"), proof),
                };
            }
            act.ending(end, "heal")
        }
        Cause::SlowDisk => {
            let (act, m) = one()?;
            let percent = trouble.amount.clamp(SECOND / 10, 30 * SECOND) / SYNC / 10 * 1000;
            act.at(from, format!("slow disk of {m} to {percent}%"), proof).ending(end, format!("heal disk of {m}"))
        }
        // The simulator can only slow all links.
        Cause::SlowNetwork if trouble.members.is_empty() => {
            let latency = trouble.amount / 1000;
            let slow = format!("network latency {}ms spread {}ms", latency * 7 / 8, latency / 4);
            Act::default().at(from, slow, proof).ending(end, "heal network")
        }
        // The absences of its members are troubles of their own. If the logs show none, there is nothing to play.
        Cause::LostMajority => {
            let is_absent = |member: &usize| {
                let is_its = |other: &Trouble| other.cause != Cause::LostMajority && other.members.contains(member);
                !logs.members[*member].downs.is_empty() || logs.troubles.iter().any(is_its)
            };
            return trouble.members.iter().any(is_absent).then(Act::default);
        }
        Cause::QuotaFull => Act::default()
            .at(from, format!("try put large = 1 padded to {FILLING_BYTES} bytes"), proof)
            .at(from, format!("try put large = 2 padded to {EXCEEDING_BYTES} bytes"), None)
            .at(until, "disarm alarms", None),
        Cause::DiskFull => {
            let (act, m) = one()?;
            let mut act = act.at(from, format!("leave 1024 bytes on disk of {m}"), proof);
            if is_played_as_down {
                act = act.expecting(format!("{m} ended within 5s"), format!("{m} ended"));
            }
            return Some(act.ending(end, format!("free disk of {m}")));
        }
        Cause::ClockDrift => {
            let (act, m) = one()?;
            // It changes nothing else, so its time does not matter.
            let at = logs.cause().map_or(logs.end, |cause| cause.from.min(logs.end));
            act.at(at, format!("move clock of {m} by {:+}ms", trouble.amount.clamp(-YEAR, YEAR) / 1000), proof)
        }
        Cause::WipedMember => {
            let (act, m) = one()?;
            let act = act.at(before_start, format!("wipe {m}"), proof);
            return Some(
                act.expecting(format!("start {m} fails"), format!("{m} could not take part again")).losing(&m),
            );
        }
        Cause::CorruptData => {
            let (act, m) = one()?;
            let act = act.at(before_start, format!("stop {m}"), proof).then(format!("flip a bit in the log of {m}"));
            return Some(act.expecting(format!("start {m} fails"), format!("{m} refused its files")).losing(&m));
        }
        Cause::LostWrites => {
            let (act, m) = one()?;
            let act = act.at(before_start, format!("take an image of {m}"), proof).then(format!("start {m}"));
            let act = act.then(format!("expect {m} serves within {SERVES_WITHIN_SECS}s")).then("put 20 keys");
            return Some(act.then(format!("put back the image of {m}")).then(format!("try start {m}")).losing(&m));
        }
        Cause::ForeignCluster if member.is_some_and(|at| logs.members[at].standing == Standing::Clone) => return None,
        Cause::ForeignCluster => {
            // A stranger has the URLs of this cluster only if it takes the place of a member.
            let is_follower = |at: &usize| cast.machine(*at).is_some() && logs.leader_at(from) != Some(*at);
            let member = member
                .filter(|at| cast.machine(*at).is_some())
                .or_else(|| (0..logs.members.len()).rfind(is_follower))?;
            let m = cast.machine(member)?;
            let act = Act::on(member)
                .at(from, format!("lose {m}"), proof)
                .then(format!("start {m} with --initial-cluster-token=other"));
            let act = act.expecting(
                format!("log of all but {m} has \"cluster ID mismatch\" within 10s"),
                "the members refused the stranger",
            );
            return Some(act.at(until, "wait", None).losing(&m));
        }
        Cause::RemovedMember => {
            let (act, m) = one().filter(|_| member.is_some_and(|member| logs.members[member].left.is_some()))?;
            return Some(
                act.at(from, format!("kill {m}"), proof)
                    .expecting(format!("start {m} fails with \"removed\""), format!("{m} was refused")),
            );
        }
        Cause::TwoLeaders | Cause::ForcedNewCluster => return None,
        Cause::SlowNetwork | Cause::Overload | Cause::Unknown => return None,
        Cause::FileLimit | Cause::LargeReads | Cause::BlockedStart => return None,
        Cause::UnequalSettings | Cause::Defragmentation | Cause::Compaction => return None,
    };
    Some(act)
}

const YEAR: Micros = 365 * 86_400 * SECOND;

/// A stop or a crash, and the next start.
fn of_down(logs: &ClusterLogs, member: usize, machine: &str, down: &Down) -> Option<Act> {
    let is_missed =
        |trouble: &Trouble| trouble.members.contains(&member) && trouble.until >= down.from && trouble.matters();
    let is_shutdown = down.until.is_none() && down.exit == Exit::Stopped && !logs.troubles.iter().any(is_missed);
    let has_left = logs.members[member].left.is_some_and(|left| left <= down.from + SECOND);
    if is_shutdown || has_left || down.exit == Exit::Failed(Ending::DiskFull) {
        return None;
    }
    let verb = match down.exit {
        Exit::Stopped => "stop",
        _ if logs.was_silent(down) => "crash",
        _ => "kill",
    };
    let act = Act::on(member).at(down.from, format!("{verb} {machine}"), Some(down.proof));
    Some(down.until.into_iter().fold(act, |act, until| act.at(until, format!("start {machine}"), down.back)))
}

/// The addition, the promotion and the removal of a member.
fn changes(logs: &ClusterLogs, member: usize, machine: &str) -> Vec<Act> {
    let (own, mut acts) = (&logs.members[member], Vec::new());
    if let Some(joined) = own.joined {
        let learner = if own.learner_until.is_some() { " as learner" } else { "" };
        acts.push(Act::on(member).at(joined, format!("add {machine}{learner}"), None).then(format!("start {machine}")));
        let promoted = own.learner_until.filter(|at| (joined..=logs.end).contains(at));
        acts.extend(promoted.map(|at| Act::on(member).at(at, format!("promote {machine}"), None)));
    }
    if let Some(left) = own.left {
        let act = Act::on(member).at(left.max(logs.begin - 5 * SECOND), format!("remove {machine}"), None);
        acts.push(act.then(format!("expect {machine} ended with \"removed\" within 20s")));
    }
    acts
}
