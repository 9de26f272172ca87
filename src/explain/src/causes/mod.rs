//! Finds what went wrong, and weighs it by the harm that it did.
//!
//! The stalls are measured first. What the members log about themselves comes next: their ends, their maintenance, their
//! settings and their warnings. The network gets only what none of these explains.

mod absences;
mod changes;
mod details;
mod incidents;
mod kinds;
mod links;
mod majority;
mod mending;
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
pub(crate) use stalls::doubt;
pub use trouble::{Finding, Incident, Trouble, Verdict};
pub(crate) use trouble::{Gravity, Stall};

use std::collections::BTreeSet;

use crate::event::{Event, Kind, Micros, SECOND};
use crate::leaders::{self, Election};
use crate::member::Proof;
use crate::night::Night;
use crate::words::list;

/// An election counts as much harm as this time without a leader.
const ELECTION_HARM: Micros = 2 * SECOND;

impl Trouble {
    fn new(cause: Cause, members: Vec<usize>, (from, until): (Micros, Micros), gravity: Gravity, what: String) -> Self {
        let (links, proofs, until) = (Vec::new(), Vec::new(), until.max(from));
        Self {
            cause,
            reason: None,
            members,
            from,
            until,
            is_over: true,
            amount: 0,
            lasts_until: None,
            links,
            proofs,
            elections: 0,
            what,
            doubt: None,
            advice: None,
            is_alarm: false,
            gravity,
            harm: 0,
            waited: 0,
        }
    }

    fn shown_by(mut self, proofs: impl IntoIterator<Item = Proof>) -> Self {
        for proof in proofs {
            if self.proofs.len() < 6 && !self.proofs.contains(&proof) {
                self.proofs.push(proof);
            }
        }
        self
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
    pub(crate) fn advice(&self, night: &Night) -> String {
        let advice = self.advice.as_deref().unwrap_or(self.words().2);
        let member = match self.members[..] {
            [member] if night.members[member].id != 0 && night.members.len() > 1 => &night.members[member],
            _ => return advice.to_owned(),
        };
        let (name, id) = (&member.name, member.id);
        let anew = "with an empty data directory and --initial-cluster-state=existing";
        let disarm = if self.is_alarm { " Then run `alarm disarm`." } else { "" };
        let is_alike = |other: &Trouble| other.cause == self.cause && other.members != self.members;
        match self.cause {
            _ if self.reason == Some(Reason::OtherDirectory) => advice.to_owned(),
            // Several members with this trouble may have the only copies that are left.
            _ if self.gravity < Gravity::Grave || night.troubles.iter().any(is_alike) => advice.to_owned(),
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

    /// True if its members took no part in the cluster, although their processes were not seen to end.
    pub(crate) fn is_absence(&self) -> bool {
        matches!(self.cause, Cause::FrozenMember | Cause::MemberDown | Cause::MemberUnreachable)
            && self.members.len() == 1
    }

    /// When it ended, or else the logs.
    fn end(&self, night: &Night) -> Micros {
        if self.is_over { self.until } else { night.end }
    }

    /// True if it is a fault or has done harm.
    pub fn matters(&self) -> bool {
        self.gravity >= Gravity::Warning
    }
}

fn names(night: &Night, members: &[usize]) -> String {
    list(members.iter().map(|&member| night.name(member)))
}

/// Sets the troubles, the outages and the verdict of `night`, and drops what was over before `since`.
pub(crate) fn find(night: &mut Night, since: Micros) {
    night.stalls = stalls::measure(night);
    let mut troubles = processes::find(night);
    let maintenance = stalls::maintenance(night);
    let (mut absences, complaints) = absences::find(night);
    absences.retain(|absence| !maintenance.iter().any(|work| stalls::blocks(work, absence)));
    let away = absences::Away::of(night, &absences);
    let warnings = [maintenance, settings::find(night), warnings::find(night, &away)].concat();
    troubles.extend(links::find(night, &complaints, &away, &warnings));
    troubles.extend(rules::check(night));
    let spans = absences.iter().filter(|trouble| trouble.is_absence());
    let spans: Vec<_> =
        spans.map(|trouble| (trouble.members[0], trouble.from, trouble.is_over.then_some(trouble.until))).collect();
    night.outages = leaders::outages(night, &spans);
    troubles.extend(pauses::joined(night, absences).into_iter().chain(warnings).chain(majority::find(night, &away)));
    troubles.iter_mut().for_each(|trouble| changes::of_peer_url(night, trouble));
    troubles.iter_mut().for_each(|trouble| changes::of_directory(night, trouble));
    mending::find(night, &mut troubles);
    let unexplained = share_out_elections(night, &mut troubles);
    majority::take_over_harm(&mut troubles);
    let unknown = majority::unexplained(night, &unexplained, &troubles);
    troubles.extend(unknown);
    stalls::share_out(night, &mut troubles);
    troubles.iter_mut().for_each(|trouble| changes::of_leader(night, trouble));
    for trouble in &mut troubles {
        trouble.until = trouble.until.max(trouble.lasts_until.unwrap_or(trouble.until));
    }
    troubles.extend(startups::find(night, &troubles));
    troubles.extend(refusals::find(night));
    troubles.extend(warnings::floods(night, &away, &troubles));
    warnings::stress_the_last(night, &mut troubles);
    troubles.extend(majority::open_campaign(night, &troubles));
    troubles.sort_by_key(|trouble| trouble.from);
    night.begin = night.begin.max(since);
    night.outages.retain(|(_, until)| *until >= since);
    // The last election before that time tells who leads.
    night.elections.drain(..night.elections.partition_point(|election| election.at < since).saturating_sub(1));
    troubles.retain(|trouble| trouble.until >= since);
    night.stalls.retain(|stall| stall.until >= since);
    (night.incidents, night.verdict) = incidents::find(&troubles);
    night.troubles = troubles;
    night.differences = settings::differences(night, night.cause().map_or(night.end, |cause| cause.until));
}

/// Adds each unplanned election to the harm of the troubles that explain it. Returns the elections that none explains.
fn share_out_elections(night: &Night, troubles: &mut [Trouble]) -> Vec<Election> {
    let elections: Vec<&Election> = night.elections.iter().filter(|election| !election.is_planned).collect();
    // The rank of the first trouble that explains each election. Slowness is often the effect of something else.
    let rank = |trouble: &Trouble| match trouble.cause {
        Cause::Overload | Cause::Unknown => 2,
        Cause::SlowNetwork | Cause::LargeReads | Cause::UnequalSettings | Cause::Defragmentation => 1,
        _ => 0,
    };
    let (mut ranks, mut counted) = (vec![None; elections.len()], BTreeSet::new());
    troubles.sort_by_key(rank);
    let after = 3 * night.longest_timeout() + 2 * SECOND;
    // A refused client or a name that resolves a moment later deposes no leader.
    let is_aside = |trouble: &Trouble| {
        matches!(trouble.cause, Cause::TlsFailure | Cause::UnresolvedName | Cause::FileLimit) && !trouble.matters()
    };
    for trouble in troubles.iter_mut().filter(|trouble| trouble.cause.causes_elections() && !is_aside(trouble)) {
        let first = elections.partition_point(|election| election.at < trouble.from - SECOND);
        for (election, taken) in elections[first..].iter().zip(&mut ranks[first..]) {
            // A stalled leader logs its warning afterwards, and a member that was cut off disturbs when it is back.
            if election.missed > trouble.until + after {
                break;
            }
            if taken.is_none_or(|taken| taken == rank(trouble)) && explains(night, trouble, election) {
                *taken = Some(rank(trouble));
                // Troubles of one kind and of the same members are added up later.
                trouble.elections += usize::from(counted.insert((election.at, trouble.cause, trouble.members.clone())));
                trouble.harm += ELECTION_HARM + election.at - election.missed;
                trouble.gravity = trouble.gravity.max(Gravity::Fault);
                if trouble.elections == 1 {
                    trouble.proofs.truncate(3);
                    *trouble = trouble.clone().shown_by(election.loss.into_iter().chain([election.proof]));
                }
            }
        }
    }
    elections.into_iter().zip(ranks).filter(|(_, rank)| rank.is_none()).map(|(election, _)| *election).collect()
}

fn explains(night: &Night, trouble: &Trouble, election: &Election) -> bool {
    use Cause::*;
    // A follower that was only slow disturbs no leader afterwards. One that was away does when it is back.
    let is_slow = matches!(trouble.cause, SlowDisk | Defragmentation | LargeReads | Overload);
    let (timeout, early) = (night.election_timeout, election.missed - 3 * night.election_timeout);
    let end = if is_slow { election.at.min(trouble.until + timeout + SECOND / 2) } else { election.at };
    let is_of_leader = election.previous.is_some_and(|previous| trouble.members.contains(&previous));
    let is_of_all = trouble.members.iter().all(|&member| night.members[member].id == 0);
    let before = night.elections[..night.elections.partition_point(|earlier| earlier.at < election.at)].last();
    // The election comes only when the followers are back, which may be long after their leader has stepped down.
    let since = before.map_or(Micros::MIN, |before| before.at).max(trouble.from - SECOND).min(early);
    let lacked_followers = trouble.members.iter().any(|&member| night.members[member].votes_at(election.missed))
        && election.previous.is_some_and(|previous| night.members[previous].logged(Kind::QuorumLost, since, end));
    let is_needed = is_of_leader || is_of_all || lacked_followers;
    let has_seen_it = |&at: &usize| {
        let mut lines = night.lines_between(at, election.at - SECOND, trouble.from);
        night.members[at].downs.iter().any(|down| down.from == trouble.from)
            && lines.any(|(_, event)| event.fact.kind == Kind::Leader && event.fact.term == election.term)
    };
    match trouble.cause {
        // An exit has not caused an election whose result the member has still logged.
        _ if election.at <= trouble.from + SECOND && trouble.members.iter().any(has_seen_it) => false,
        // The first election after a start is the last that the start or the end before it can cause.
        WipedMember | MemberCrashed if before.is_some_and(|before| before.at >= trouble.until - SECOND) => false,
        Partition | OneWayLink | SlowNetwork | LostMajority | ForcedNewCluster => true,
        // Requests time out because there is no leader.
        Unknown if stalls::is_slowness(night, trouble) => false,
        Overload | LargeReads => {
            // Requests are slow during any election. Only slowness that began before it can be its cause.
            let is_long = |event: &Event| match event.fact.kind {
                Kind::LateHeartbeat => event.fact.value >= timeout / 3,
                Kind::SlowRequest => {
                    event.fact.value >= timeout / 2 && event.at - event.fact.value < election.missed - timeout / 4
                }
                _ => false,
            };
            let member = trouble.members[0];
            let is_its = |event| trouble.cause == Overload || stalls::reads_explain(night, member, event);
            let mut lines = night.lines_between(member, election.missed - 10 * SECOND, election.at + 10 * SECOND);
            is_needed && lines.any(|(_, event)| is_long(event) && is_its(event))
        }
        _ => is_needed || trouble.members.iter().any(|&at| night.members[at].logged(Kind::Campaign, early, end)),
    }
}
