//! Finds what went wrong, and which of that did the harm.
//!
//! What the members log about themselves comes first: their ends, their pauses, their maintenance, their settings and their
//! warnings. The network gets only what none of these explains. `harm` measures what clients have suffered, and `blame`
//! gives each interval of that its cause.

mod absences;
mod blame;
mod changes;
mod details;
mod harm;
mod healing;
mod incidents;
mod kinds;
mod links;
mod majority;
mod measured;
mod pauses;
mod processes;
mod refusals;
mod rules;
mod settings;
mod stalls;
mod startups;
mod trouble;
mod warnings;

pub use kinds::Cause;
pub(crate) use kinds::Reason;
pub use trouble::{Finding, Harm, Incident, Reach, Trouble, Verdict};
pub(crate) use trouble::{Gravity, Stall};

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster_logs::ClusterLogs;
use crate::event::{Kind, Micros};
use crate::leaders;
use crate::member::Proof;
use crate::words::list;

impl Trouble {
    fn new(cause: Cause, members: Vec<usize>, (from, until): (Micros, Micros), gravity: Gravity, what: String) -> Self {
        Self { cause, members, from, until: until.max(from), is_over: true, what, gravity, ..Self::default() }
    }

    fn shown_by(mut self, proofs: impl IntoIterator<Item = Proof>) -> Self {
        for proof in proofs {
            if self.proofs.len() < 6 && !self.proofs.contains(&proof) {
                self.proofs.push(proof);
            }
        }
        self
    }

    fn because(self, reason: Reason) -> Self {
        Self { reason: Some(reason), ..self }
    }

    fn doubting(self, doubt: impl Into<String>) -> Self {
        Self { doubt: Some(doubt.into()), ..self }
    }

    fn advising(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }

    /// Adds what the text of an error states.
    fn detailed(self, detail: Option<details::Detail>) -> Self {
        let Some(detail) = detail else { return self };
        Self { cause: detail.cause, what: format!("{} {}", self.what, detail.what), ..self }.advising(detail.advice)
    }

    /// What an operator can do. A step that destroys data names its member, or is left out.
    pub(crate) fn advice(&self, logs: &ClusterLogs) -> String {
        let advice = self.advice.as_deref().unwrap_or(self.words().2);
        let member = match self.members[..] {
            [member] if logs.members[member].id != 0 && logs.members.len() > 1 => &logs.members[member],
            _ => return advice.to_owned(),
        };
        let (name, id) = (&member.name, member.id);
        let anew = "with an empty data directory and --initial-cluster-state=existing";
        let disarm = if self.is_alarm { " Then run `alarm disarm`." } else { "" };
        let is_alike = |other: &Trouble| other.cause == self.cause && other.members != self.members;
        match self.cause {
            _ if self.reason == Some(Reason::OtherDirectory) => advice.to_owned(),
            // Several members with this trouble may have the only copies that are left.
            _ if self.gravity < Gravity::Grave || logs.troubles.iter().any(is_alike) => advice.to_owned(),
            Cause::WipedMember | Cause::CorruptData | Cause::LostWrites | Cause::DiskError => format!(
                "{advice} If the others serve without {name}: `member remove {id:x}`, `member add`, and start {name} {anew}.{disarm}"
            ),
            _ => advice.to_owned(),
        }
    }

    /// Its kind for programs, a few words for a heading, and the usual advice.
    pub(crate) fn words(&self) -> (&'static str, &'static str, &'static str) {
        self.reason.map_or(self.cause.words(), Reason::words)
    }

    /// True if the logs show only its effect, and not its reason.
    pub(crate) fn is_symptom(&self) -> bool {
        self.reason.is_none() && self.cause.is_symptom()
    }

    /// True if it only describes harm: the logs show neither its reason nor a member that was missing.
    pub fn is_open(&self) -> bool {
        self.reason.is_none() && matches!(self.cause, Cause::Overload | Cause::Unknown)
    }

    /// True if it slows down a member or a link, or takes it away. Other troubles leave Raft alone.
    fn strikes(&self) -> bool {
        use Cause::*;
        match self.cause {
            ClockDrift | QuotaFull | TwoLeaders | LostMajority | Overload | Unknown => false,
            // A refused client, or a name that resolves a moment later, deposes no leader.
            TlsFailure | UnresolvedName | FileLimit | ForeignCluster | RemovedMember | BlockedStart => {
                self.gravity >= Gravity::Fault
            }
            _ => self.reason != Some(Reason::Clone),
        }
    }

    /// True if it strikes `member`, or one of its links.
    fn involves(&self, member: usize) -> bool {
        self.members.is_empty() || self.members.contains(&member)
    }

    /// True if it is a link on which only large messages are lost.
    pub fn is_of_large_packets(&self) -> bool {
        self.reason == Some(Reason::StuckStreams)
    }

    /// True if its members took no part in the cluster, although their processes were not seen to end.
    pub(crate) fn is_absence(&self) -> bool {
        matches!(self.cause, Cause::FrozenMember | Cause::MemberDown | Cause::MemberUnreachable)
    }

    /// True if it is the time after a signal to stop, which the member has logged.
    pub fn is_stop(&self, logs: &ClusterLogs) -> bool {
        self.cause == Cause::MemberDown
            && self.proofs.first().is_some_and(|proof| logs.event(*proof).fact.kind == Kind::Stopping)
    }

    /// When it ended, or else the logs.
    fn end(&self, logs: &ClusterLogs) -> Micros {
        if self.is_over { self.until } else { logs.end }
    }

    /// True if it is a fault or has done harm.
    pub fn matters(&self) -> bool {
        self.gravity >= Gravity::Warning
    }
}

fn names(logs: &ClusterLogs, members: &[usize]) -> String {
    list(members.iter().map(|&member| logs.name(member)))
}

/// Sets the troubles, the harm and the verdict of `logs`, and drops what was over before `since`.
pub(crate) fn find(logs: &mut ClusterLogs, since: Micros) {
    logs.stalls = harm::stalls(logs);
    let mut troubles = processes::find(logs);
    let maintenance = stalls::maintenance(logs);
    let (mut absences, complaints) = absences::find(logs);
    absences.retain(|absence| !maintenance.iter().any(|work| stalls::blocks(work, absence)));
    let away = absences::Away::of(logs, &absences);
    let warnings = [maintenance, settings::find(logs), warnings::find(logs, &away)].concat();
    troubles.extend(links::find(logs, &complaints, &away, &warnings));
    troubles.extend(rules::check(logs).into_iter().chain(warnings).chain(pauses::joined(logs, absences)));
    healing::find(logs, &mut troubles);
    troubles.extend(measured::network(logs, &troubles));
    let absent = troubles
        .iter()
        .filter(|trouble| trouble.is_absence() && trouble.gravity != Gravity::Slight && !trouble.is_stop(logs));
    let absent =
        absent.flat_map(|it| it.members.iter().map(|&member| (member, it.from, it.is_over.then_some(it.until))));
    logs.outages = leaders::outages(logs, &Vec::from_iter(absent));
    troubles.iter_mut().for_each(|trouble| changes::of_peer_url(logs, trouble));
    troubles.iter_mut().for_each(|trouble| changes::of_directory(logs, trouble));
    let mut harms = blame::find(logs, &mut troubles);
    troubles.extend(startups::find(logs, &troubles));
    troubles.extend(refusals::find(logs));
    troubles.extend(warnings::floods(logs, &away, &troubles));
    logs.begin = logs.begin.max(since);
    logs.outages.retain(|(_, until)| *until >= since);
    // The last election before that time tells who leads.
    logs.elections.drain(..logs.elections.partition_point(|election| election.at < since).saturating_sub(1));
    logs.stalls.retain(|stall| stall.until >= since);
    harms.retain(|harm| harm.until >= since);
    let blamed = BTreeSet::from_iter(harms.iter().map(|harm| harm.trouble));
    let mut kept =
        Vec::from_iter(troubles.into_iter().enumerate().filter(|(at, it)| it.until >= since || blamed.contains(at)));
    kept.sort_by_key(|(_, trouble)| trouble.from);
    let places = BTreeMap::from_iter(kept.iter().enumerate().map(|(now, (before, _))| (*before, now)));
    harms.iter_mut().for_each(|harm| harm.trouble = places[&harm.trouble]);
    (logs.troubles, logs.harms) = (kept.into_iter().map(|(_, trouble)| trouble).collect(), harms);
    (logs.incidents, logs.verdict) = incidents::find(logs);
    logs.differences = settings::differences(logs, logs.cause().map_or(logs.end, |cause| cause.until));
}
