//! Compares the settings that the members have logged at their starts.

use std::collections::BTreeMap;

use super::trouble::LAG;
use super::{Cause, Gravity, Trouble, names};
use crate::cluster_logs::ClusterLogs;
use crate::event::Micros;
use crate::member::{Member, Proof};
use crate::words::count;

/// The flags that should be equal on all members.
const SHARED: [&str; 5] =
    ["election-timeout", "heartbeat-interval", "pre-vote", "quota-backend-bytes", "max-request-bytes"];

/// A sentence about the flags and versions that differ between the voters at this time.
pub fn differences(logs: &ClusterLogs, at: Micros) -> Option<String> {
    let of = |what: String, value: &dyn Fn(&Member) -> Option<(u64, String)>| {
        let mut by_value = BTreeMap::<_, Vec<usize>>::new();
        for (member, own) in logs.members.iter().enumerate().filter(|(_, own)| own.votes_at(at)) {
            value(own).into_iter().for_each(|value| by_value.entry(value).or_default().push(member));
        }
        let values =
            Vec::from_iter(by_value.iter().map(|((_, value), all)| format!("{value} on {}", names(logs, all))));
        (values.len() > 1).then(|| format!("{what} is {}", values.join(", ")))
    };
    let flag =
        |flag| of(format!("--{flag}"), &|own| own.setting(flag, at).map(|set| (set.value, set.value.to_string())));
    let version = of("the version".to_owned(), &|own| Some((0, own.program_at(at)?.to_owned())));
    let all = Vec::from_iter(SHARED.into_iter().filter_map(flag).chain(version));
    (!all.is_empty()).then(|| format!("The settings differ: {}.", all.join("; ")))
}

/// The campaigns of members whose election timeout is too short for their leader's heartbeats.
pub fn find(logs: &ClusterLogs) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    for (member, own) in logs.members.iter().enumerate() {
        let early = Vec::from_iter(logs.campaigns(member).filter_map(|(proof, event)| {
            let leader = logs.leader_at(event.at - 1).filter(|leader| logs.members[*leader].runs_at(event.at))?;
            let timeout = own.setting("election-timeout", event.at)?;
            let heartbeat = logs.members[leader].setting("heartbeat-interval", event.at)?;
            (timeout.value / 2 < heartbeat.value).then_some((event.at, proof, timeout, leader, heartbeat.value))
        }));
        for run in early.chunk_by(|one, next| next.0 - one.0 < 6 * LAG) {
            let ((from, proof, timeout, leader, heartbeat), until) = (run[0], run[run.len() - 1].0);
            let what = format!(
                "{} has an election timeout of {} ms, but the leader {} has one of {} ms, and sends a heartbeat every \
                 {heartbeat} ms. So {0} began {}.",
                own.name,
                timeout.value,
                logs.name(leader),
                logs.timeout_of(leader, from) / 1000,
                count(run.len(), "election")
            );
            let gravity = if run.len() >= 3 { Gravity::Fault } else { Gravity::Warning };
            let start = Some(Proof { member, event: timeout.event }).filter(|at| !logs.event(*at).text.is_empty());
            let trouble = Trouble::new(Cause::UnequalSettings, vec![member], (from, until), gravity, what);
            let trouble = trouble.shown_by(start.into_iter().chain([proof]));
            troubles.push(Trouble { is_over: logs.end - until > LAG, ..trouble });
        }
    }
    troubles
}
