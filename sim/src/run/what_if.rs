//! Gives a scenario other settings, so that its cost can be compared.
//!
//! The expectations of a scenario without a budget describe it as it is written, and one that fails ends the run. So both
//! sides of a comparison play its events without the expectations, and for the same time.

use crate::cluster::settings::Setting;
use crate::scenario::Scenario;
use crate::timeline::{Condition, Deed, Patience, TimelineCall, TimelineLine, WantedResult, When};

/// Returns `scenario` with `changes` to its settings.
pub fn with_settings(scenario: &Scenario, changes: &[Setting]) -> Scenario {
    let mut scenario = scenario.clone();
    scenario.settings.retain(|setting| changes.iter().all(|change| change.name != setting.name));
    scenario.settings.extend_from_slice(changes);
    without_flags(&mut scenario.lines, changes);
    scenario
}

/// Returns the events of `scenario`, with `changes` to its settings. Its runs are measured.
pub fn events_of(scenario: &Scenario, changes: &[Setting]) -> Scenario {
    let mut scenario = with_settings(scenario, changes);
    if scenario.budget.is_none() {
        // A first line that waits for the cluster holds with any settings.
        let waits = |line: &TimelineLine| matches!(line.deed, Deed::Expect(Condition::Serves(_), Patience::Within(_)));
        let events = scenario.lines.split_off(usize::from(scenario.lines.first().is_some_and(waits)));
        scenario.lines.extend(without_expectations(&events));
        scenario.budget = Some(Vec::new());
    }
    scenario
}

fn without_flags(lines: &mut [TimelineLine], changes: &[Setting]) {
    for line in lines {
        match &mut line.deed {
            Deed::Call { call: TimelineCall::Start(_, flags), .. } => {
                flags.retain(|flag| changes.iter().all(|change| change.name != flag.name));
            }
            Deed::Repeat(_, inner) => without_flags(inner, changes),
            Deed::OneOf(lists) => lists.iter_mut().for_each(|list| without_flags(list, changes)),
            _ => {}
        }
    }
}

fn without_expectations(lines: &[TimelineLine]) -> Vec<TimelineLine> {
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
                if let TimelineCall::Get { is, .. } = call {
                    *is = None;
                }
            }
            Deed::Repeat(_, inner) => *inner = without_expectations(inner),
            Deed::OneOf(lists) => lists.iter_mut().for_each(|list| *list = without_expectations(list)),
            _ => {}
        }
        let waiting = pause.map(|time| TimelineLine { when: When::After(time, time), ..line.clone() });
        kept.push(line);
        kept.extend(waiting);
    }
    kept
}
