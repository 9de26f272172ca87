//! The checker `equal_states`: after the same entry all members hold the same state, and still do after a restart. That
//! covers members, removed ids, Raft's configuration, the cluster's version, alarms, users and roles, and leases with
//! their keys. Compactions at the same revision leave the same hash.
//!
//! Members report these parts to `quorate_runtime::witness`.

use quorate_runtime::witness::StateReport;

use crate::checkers::Case;

/// Checks that all members hold the same state after the same entry.
pub fn check(case: &Case) -> Result<(), String> {
    // The list has each different state once, sorted by part and entry.
    let differs = |pair: &&[StateReport]| {
        (pair[0].number, pair[0].part) == (pair[1].number, pair[1].part) && pair[0].state != pair[1].state
    };
    let mut different = case.evidence.states.windows(2).filter(differs);
    let Some([one, other]) = different.next() else { return Ok(()) };
    let who = match one.member == other.member {
        true => format!("{:x} held different states", one.member),
        false => format!("{:x} and {:x} differ", one.member, other.member),
    };
    Err(format!(
        "{} {}: {who}: {}, but {}; and {} more differences",
        one.part,
        one.number,
        one.state,
        other.state,
        different.count()
    ))
}

#[cfg(test)]
mod tests {
    use quorate_runtime::witness;

    use super::*;
    use crate::checkers::Evidence;

    /// Every part of the state, with a value that several members report.
    const TRUE: &[(&str, &str)] = &[
        ("Raft's configuration after entry", "voters 1 2 3"),
        ("alarms after entry", "NOSPACE of 2"),
        ("cluster version, and the one to go down to, after entry", "3.7.0"),
        ("hash of the compaction at revision", "1234"),
        ("leases and their keys after entry", "7: 10 s, k001 k002"),
        ("members after entry", "m1 m2 m3"),
        ("removed members after entry", "4 5"),
        ("revision, compact revision and number of keys after entry", "9 3 2"),
    ];

    fn told(by: &[(u64, u64, &'static str, &str)]) -> Vec<StateReport> {
        by.iter().for_each(|(member, index, part, state)| witness::holds(*member, *index, part, state));
        let held = witness::held();
        witness::take();
        held
    }

    fn verdict(states: Vec<StateReport>) -> Result<(), String> {
        check(&Case::of(&Evidence { states, ..Evidence::default() }))
    }

    #[test]
    fn a_difference_in_one_part_is_reported_and_a_later_entry_may_change_all_parts() {
        let members = |of: &[u64], index| -> Vec<_> {
            of.iter()
                .flat_map(move |member| TRUE.iter().map(move |(part, state)| (*member, index, *part, *state)))
                .collect()
        };
        let mut history = members(&[1, 2, 3], 8);
        history.extend(TRUE.iter().map(|(part, _)| (1, 16, *part, "something new")));
        assert_eq!(verdict(told(&history)), Ok(()));
        for (place, (part, _)) in TRUE.iter().enumerate() {
            let mut falsified = history.clone();
            falsified[TRUE.len() + place].3 = "";
            let found = verdict(told(&falsified)).unwrap_err();
            assert!(found.starts_with(part) && found.contains(" 8: 1 and 2 differ"), "{found}");
        }
    }

    #[test]
    fn a_member_that_loses_state_over_a_restart_is_reported() {
        let found = verdict(told(&[(1, 8, "alarms", "NOSPACE of 2"), (1, 8, "alarms", "")])).unwrap_err();
        assert!(found.contains("1 held different states"), "{found}");
    }
}
