//! Plays the events of a scenario with other settings, and measures what the cluster's users would have noticed.
//!
//! The expectations of a scenario describe it as it is written, and one that fails ends the run. So both sides of a
//! comparison play the events without the expectations, and for the same time.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_report::Role;

use super::page::healed_at;
use super::{Observed, Report};
use crate::history::Outcome;
use crate::scenario::{Deed, Patience, Scenario, Setting, TimelineCall, TimelineLine, WantedResult, When};
use crate::world::clock::SimTime;

/// If clients wait longer than this and none of them gets an answer, the cluster is without service.
pub const OUTAGE_MIN: Duration = Duration::from_millis(500);

/// A scenario without this workload gets clients with it, because service is measured by calls.
const MEASURING_WORKLOAD: &str = "register";
const MEASURING_CLIENTS: usize = 3;

/// The longest mean pause between two calls of a client.
const THINK_MAX: Duration = Duration::from_millis(100);

/// Returns the events of `scenario`, with `changes` to its settings.
pub fn events_of(scenario: &Scenario, changes: &[Setting]) -> Scenario {
    let mut scenario = Scenario { lines: without_expectations(&scenario.lines, changes), ..scenario.clone() };
    scenario.settings.retain(|setting| changes.iter().all(|change| change.name != setting.name));
    scenario.settings.extend_from_slice(changes);
    let load = &mut scenario.load;
    if !load.clients.contains(&Some(MEASURING_WORKLOAD)) {
        load.clients.extend([Some(MEASURING_WORKLOAD); MEASURING_CLIENTS]);
    }
    load.think = if load.think.is_zero() { THINK_MAX } else { load.think.min(THINK_MAX) };
    scenario
}

fn without_expectations(lines: &[TimelineLine], changes: &[Setting]) -> Vec<TimelineLine> {
    let mut kept = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        let mut line = line.clone();
        let mut pause = None;
        match &mut line.deed {
            Deed::Expect(_, patience) => {
                // The expectation's time passes in full, unless the next event has a time of its own.
                let is_passive =
                    |deed: &Deed| matches!(deed, Deed::Expect(..) | Deed::LetWho(..) | Deed::LetNumber(..));
                let is_timed = |line: &TimelineLine| matches!(line.when, When::At(..));
                let next = lines[index + 1..].iter().find(|line| is_timed(line) || !is_passive(&line.deed));
                if let Patience::Within(time) | Patience::During(_, time) = *patience {
                    pause = Some(time).filter(|_| !next.is_some_and(is_timed));
                }
                line.deed = Deed::Wait;
            }
            // Only expectations use these numbers, and the member may be down now.
            Deed::LetNumber(..) => line.deed = Deed::Wait,
            Deed::Call { call, wanted, .. } => {
                if matches!(wanted, WantedResult::Failure(_)) {
                    *wanted = WantedResult::Anything;
                }
                match call {
                    TimelineCall::Get { is, .. } => *is = None,
                    TimelineCall::Start(_, flags) => {
                        flags.retain(|flag| changes.iter().all(|change| change.name != flag.name));
                    }
                    _ => {}
                }
            }
            Deed::Repeat(_, inner) => *inner = without_expectations(inner, changes),
            Deed::OneOf(lists) => lists.iter_mut().for_each(|list| *list = without_expectations(list, changes)),
            _ => {}
        }
        let waiting = pause.map(|time| TimelineLine { when: When::After(time, time), ..line.clone() });
        kept.push(line);
        kept.extend(waiting);
    }
    kept
}

/// What users have noticed of a run, from its first leader until its faults were over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Impact {
    /// How often a new leader was elected.
    pub elections: u64,
    /// The beginning and the end of each time without service: see [`OUTAGE_MIN`].
    pub outages: Vec<(SimTime, SimTime)>,
}

impl Impact {
    /// Measures a run.
    pub fn of(report: &Report, observed: &Observed) -> Self {
        let end = healed_at(report);
        let roles = observed.members.values().flat_map(|course| &course.roles);
        let leading = roles.filter(|(at, (role, _))| *role == Role::Leader && *at <= end);
        let terms: BTreeSet<_> = leading.clone().map(|(_, (_, term))| term).collect();
        let first_leader = leading.map(|(at, _)| *at).min().unwrap_or_default();
        let calls = observed.calls.iter().filter(|call| call.needs_quorum);
        let calls: Vec<_> = calls.map(|call| (call.start, call.end, call.outcome == Outcome::Answered(()))).collect();
        Self { elections: terms.len().saturating_sub(1) as u64, outages: outages(&calls, first_leader, end) }
    }

    /// The length of each outage, in seconds.
    pub fn seconds(&self) -> impl Iterator<Item = f64> {
        self.outages.iter().map(|(from, to)| to.since(*from).as_secs_f64())
    }
}

/// The times between the first answer and `end` in which no call was answered. A call is its start, its end, and
/// whether it was answered. If there was no answer at all, the outage lasts from `begin`.
fn outages(calls: &[(SimTime, SimTime, bool)], begin: SimTime, end: SimTime) -> Vec<(SimTime, SimTime)> {
    let mut answers: Vec<_> = calls.iter().filter(|call| call.2 && call.1 < end).map(|call| call.1).collect();
    answers.sort();
    if answers.is_empty() {
        answers.push(begin);
    }
    answers.push(end);
    let is_long = |&(from, to): &(SimTime, SimTime)| to.since(from) > OUTAGE_MIN;
    let gaps = answers.windows(2).map(|pair| (pair[0], pair[1])).filter(is_long);
    // A gap counts from the moment at which a client waits. One that waits for a connection has no call yet.
    let waited = |(from, to): (SimTime, SimTime)| {
        let first = calls.iter().filter(|call| call.1 > from && call.0 < to).map(|call| call.0).min();
        (first.unwrap_or(from).max(from), to)
    };
    gaps.map(waited).filter(is_long).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_lasts_from_the_first_call_that_waits_to_the_next_answer() {
        let at = |ms: u64| SimTime::from_nanos(ms * 1_000_000);
        // The pause before 2000 is the clients' own. The answer at 9500 comes after the end.
        let calls = [(0, 1000, true), (2000, 2010, true), (2100, 3000, false), (3100, 4000, true), (4050, 9500, true)];
        let calls = calls.map(|(start, end, is_answered)| (at(start), at(end), is_answered));
        assert_eq!(outages(&calls, at(900), at(6000)), [(at(2100), at(4000)), (at(4050), at(6000))]);
        assert_eq!(outages(&[], at(900), at(6000)), [(at(900), at(6000))]);
    }
}
