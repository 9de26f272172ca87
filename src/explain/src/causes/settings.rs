//! Compares the settings that the members have logged at their starts.

use std::collections::BTreeMap;

use super::trouble::LAG;
use super::{Cause, Gravity, Trouble, names};
use crate::event::{Kind, Micros};
use crate::member::Proof;
use crate::night::Night;
use crate::words::count;

/// The flags that should be equal on all members.
const SHARED: [&str; 4] = ["election-timeout", "heartbeat-interval", "pre-vote", "quota-backend-bytes"];

/// A sentence about the flags that differ between the voters at this time.
pub fn differences(night: &Night, at: Micros) -> Option<String> {
    let of = |flag: &str| {
        let mut by_value = BTreeMap::<u64, Vec<usize>>::new();
        for (member, own) in night.members.iter().enumerate().filter(|(_, own)| own.votes_at(at)) {
            own.setting(flag, at).into_iter().for_each(|set| by_value.entry(set.value).or_default().push(member));
        }
        let values = Vec::from_iter(by_value.iter().map(|(value, all)| format!("{value} on {}", names(night, all))));
        (values.len() > 1).then(|| format!("--{flag} is {}", values.join(", ")))
    };
    let all = Vec::from_iter(SHARED.into_iter().filter_map(of));
    (!all.is_empty()).then(|| format!("The settings differ: {}.", all.join("; ")))
}

/// The campaigns of members whose election timeout ends before the leader's second heartbeat is due.
pub fn find(night: &Night) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    for (member, own) in night.members.iter().enumerate() {
        let campaigns = night.lines_of(member).filter(|(_, event)| event.fact.kind == Kind::Campaign);
        let early = Vec::from_iter(campaigns.filter_map(|(proof, event)| {
            let leader = night.leader_at(event.at - 1).filter(|leader| night.members[*leader].runs_at(event.at))?;
            let timeout = own.setting("election-timeout", event.at)?;
            let heartbeat = night.members[leader].setting("heartbeat-interval", event.at)?;
            (timeout.value / 2 < heartbeat.value).then_some((event.at, proof, timeout, leader, heartbeat.value))
        }));
        for run in early.chunk_by(|one, next| next.0 - one.0 < 6 * LAG) {
            let ((from, proof, timeout, leader, heartbeat), until) = (run[0], run[run.len() - 1].0);
            let what = format!(
                "{} has an election timeout of {} ms, but the leader {} sends a heartbeat only every {heartbeat} ms. \
                 So {0} began {}.",
                own.name,
                timeout.value,
                night.name(leader),
                count(run.len(), "election")
            );
            let gravity = if run.len() >= 3 { Gravity::Fault } else { Gravity::Warning };
            let start = Some(Proof { member, event: timeout.event }).filter(|at| !night.event(*at).text.is_empty());
            let trouble = Trouble::new(Cause::UnequalSettings, vec![member], (from, until), gravity, what);
            let trouble = trouble.shown_by(start.into_iter().chain([proof]));
            troubles.push(Trouble { is_over: night.end - until > LAG, harm: until - from, ..trouble });
        }
    }
    troubles
}
