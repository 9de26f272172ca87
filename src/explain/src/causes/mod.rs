//! Finds what went wrong, and weighs it by the harm that it did.

mod absences;
mod kinds;
mod links;
mod majority;
mod processes;
mod rules;
mod warnings;

use std::collections::BTreeMap;

pub use kinds::Cause;

use crate::event::{Kind, Micros, SECOND};
use crate::leaders::{self, Election};
use crate::member::Proof;
use crate::night::Night;
use crate::words::list;

/// An election counts as much harm as this time without a leader.
const ELECTION_HARM: Micros = 2 * SECOND;

/// One thing that went wrong, once.
#[derive(Clone, Debug)]
pub struct Trouble {
    /// Its kind.
    pub cause: Cause,
    /// The members that it struck.
    pub members: Vec<usize>,
    /// When it began.
    pub from: Micros,
    /// When it ended, or when the logs show it last.
    pub until: Micros,
    /// True if the logs show its end.
    pub is_over: bool,
    /// The longest sync of a slow disk, or how far a clock is ahead.
    pub amount: Micros,
    /// The links that failed: who sent, and who did not hear it.
    pub links: Vec<(usize, usize)>,
    /// The lines that show it, the best first.
    pub proofs: Vec<Proof>,
    /// The number of elections that it explains.
    pub elections: usize,
    /// What it was, in a sentence or two.
    pub(crate) what: String,
    /// What the logs leave open about it.
    pub(crate) doubt: Option<String>,
    pub(crate) gravity: Gravity,
    harm: Micros,
}

/// How much a trouble counts if it has caused no election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Gravity {
    /// It is a part of another trouble, or it happens in healthy clusters too.
    Normal,
    /// A warning that is never blamed.
    Slight,
    /// A warning that is named if there is nothing else.
    Warning,
    /// The cluster had a member less, or a link.
    Fault,
    /// It stays until an operator acts.
    Lasting,
    /// Writes were refused, or data were lost.
    Grave,
    /// A rule of Raft was broken.
    Violation,
}

/// Troubles of one kind and of the same members.
#[derive(Clone, Copy, Debug)]
pub struct Finding {
    /// The index of the worst of them in [`Night::troubles`].
    pub worst: usize,
    /// How many there were.
    pub times: usize,
    /// The number of elections that they explain.
    pub elections: usize,
}

/// The troubles, by what they are to blame for.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The likely cause. There is none if the cluster was healthy.
    pub cause: Option<Finding>,
    /// Other faults, the worst first.
    pub also: Vec<Finding>,
    /// Warnings that caused nothing.
    pub harmless: Vec<Finding>,
}

impl Trouble {
    fn new(cause: Cause, members: Vec<usize>, (from, until): (Micros, Micros), gravity: Gravity, what: String) -> Self {
        let (links, proofs, until) = (Vec::new(), Vec::new(), until.max(from));
        Self {
            cause,
            members,
            from,
            until,
            is_over: true,
            amount: 0,
            links,
            proofs,
            elections: 0,
            what,
            doubt: None,
            gravity,
            harm: 0,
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

    /// True if its members took no part in the cluster, although their processes were not seen to end.
    pub(crate) fn is_absence(&self) -> bool {
        matches!(self.cause, Cause::FrozenMember | Cause::MemberDown | Cause::MemberUnreachable)
    }

    /// True if it is a fault or has done harm.
    pub fn matters(&self) -> bool {
        self.gravity >= Gravity::Warning
    }
}

fn names(night: &Night, members: &[usize]) -> String {
    list(members.iter().map(|&member| night.name(member)))
}

/// Sets the troubles, the outages and the verdict of `night`.
pub(crate) fn find(night: &mut Night) {
    let mut troubles = processes::find(night);
    let (absences, complaints) = absences::find(night);
    let away = absences::Away::of(night, &absences);
    let warnings = warnings::find(night, &away);
    troubles.extend(links::find(night, &complaints, &away, &warnings));
    troubles.extend(rules::check(night));
    let spans = absences.iter().filter(|trouble| trouble.is_absence());
    let spans: Vec<_> =
        spans.map(|trouble| (trouble.members[0], trouble.from, trouble.is_over.then_some(trouble.until))).collect();
    night.outages = leaders::outages(night, &spans);
    troubles.extend(absences.into_iter().chain(warnings).chain(majority::find(night, &away)));
    let unexplained = share_out_elections(night, &mut troubles);
    majority::take_over_harm(&mut troubles);
    let unknown = majority::unexplained(night, &unexplained, &troubles);
    troubles.extend(unknown);
    troubles.sort_by_key(|trouble| trouble.from);
    night.verdict = verdict(&troubles);
    night.troubles = troubles;
}

/// Adds each unplanned election to the harm of the troubles that explain it. Returns the elections that none explains.
fn share_out_elections(night: &Night, troubles: &mut [Trouble]) -> Vec<Election> {
    let elections: Vec<&Election> = night.elections.iter().filter(|election| !election.is_planned).collect();
    // The rank of the first trouble that explains each election. Slowness is often the effect of something else.
    let rank = |trouble: &Trouble| u8::from(matches!(trouble.cause, Cause::Overload | Cause::SlowNetwork));
    let mut ranks = vec![None; elections.len()];
    troubles.sort_by_key(rank);
    let after = 3 * night.election_timeout + 2 * SECOND;
    for trouble in troubles.iter_mut().filter(|trouble| trouble.cause.causes_elections()) {
        let first = elections.partition_point(|election| election.at < trouble.from - SECOND);
        for (election, taken) in elections[first..].iter().zip(&mut ranks[first..]) {
            // A stalled leader logs its warning afterwards, and a member that was cut off disturbs when it is back.
            if election.missed > trouble.until + after {
                break;
            }
            if taken.is_none_or(|taken| taken == rank(trouble)) && explains(night, trouble, election) {
                *taken = Some(rank(trouble));
                trouble.elections += 1;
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
    let logged = |member: usize, kind| {
        night.members[member].logged(kind, election.missed - 3 * night.election_timeout, election.at)
    };
    let is_of_leader = election.previous.is_some_and(|previous| trouble.members.contains(&previous));
    let lacked_followers = election.previous.is_some_and(|previous| logged(previous, Kind::QuorumLost));
    let is_of_all = trouble.members.iter().all(|&member| night.members[member].id == 0);
    match trouble.cause {
        Cause::Partition | Cause::OneWayLink | Cause::SlowNetwork | Cause::LostMajority | Cause::ForcedNewCluster => {
            true
        }
        _ => {
            is_of_leader
                || is_of_all
                || lacked_followers
                || trouble
                    .members
                    .iter()
                    .any(|&member| logged(member, Kind::Campaign) && trouble.cause != Cause::Overload)
        }
    }
}

fn verdict(troubles: &[Trouble]) -> Verdict {
    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    for (at, trouble) in troubles.iter().enumerate().filter(|(_, trouble)| trouble.gravity > Gravity::Normal) {
        groups.entry((trouble.cause, &trouble.members)).or_default().push(at);
    }
    let weight = |gravity, harm: Micros| {
        harm.saturating_add(match gravity {
            Gravity::Normal | Gravity::Slight => 0,
            Gravity::Warning => 1,
            Gravity::Fault => SECOND,
            Gravity::Lasting => 60 * SECOND,
            Gravity::Grave => 600 * SECOND,
            Gravity::Violation => Micros::MAX / 2,
        })
    };
    let mut findings = Vec::new();
    for group in groups.into_values() {
        let own_weight = |at: &usize| {
            (weight(troubles[*at].gravity, troubles[*at].harm), troubles[*at].amount.abs(), usize::MAX - at)
        };
        let worst = group.iter().copied().max_by_key(own_weight).expect("a group has a trouble");
        let harm = group.iter().fold(0, |sum: Micros, &at| sum.saturating_add(troubles[at].harm));
        let elections = group.iter().map(|&at| troubles[at].elections).sum();
        findings.push((weight(troubles[worst].gravity, harm), Finding { worst, times: group.len(), elections }));
    }
    findings.sort_by_key(|(weight, finding)| (-weight, troubles[finding.worst].cause, troubles[finding.worst].from));
    let mut verdict = Verdict::default();
    for (_, finding) in findings {
        match troubles[finding.worst].gravity {
            gravity if gravity >= Gravity::Warning && verdict.cause.is_none() => verdict.cause = Some(finding),
            gravity if gravity >= Gravity::Fault => verdict.also.push(finding),
            _ => verdict.harmless.push(finding),
        }
    }
    verdict
}
