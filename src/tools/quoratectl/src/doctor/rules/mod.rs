//! Judges the facts. Each file has the rules of one subject, and docs/troubleshooting.md lists their thresholds.

mod archive;
mod healing;
mod members;
mod migration;
mod pace;
mod prefix_limits;
mod security;
mod settings;
pub mod space;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use super::facts::{Facts, MemberFacts};
use super::finding::Finding;
use super::look::Look;
use crate::layout::NextCommand;

/// All findings, the worst first. Within a level, causes stand before their effects.
pub fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    for rules in [
        members::judge,
        healing::judge,
        space::judge,
        prefix_limits::judge,
        archive::judge,
        pace::judge,
        settings::judge,
        security::judge,
        migration::judge,
    ] {
        rules(facts, &mut found);
    }
    found.sort_by_key(|finding| Reverse(finding.level));
    found
}

/// The command that shows the end of a member's log. A member that does not respond is taken to be like the others.
fn log_of(facts: &Facts, member: &MemberFacts) -> NextCommand {
    let look = member.look().or_else(|| facts.responding().map(|(_, look)| look).next());
    let units = match look.and_then(Look::is_quorate) {
        Some(true) => "--unit=quorate",
        Some(false) => "--unit=etcd",
        None => "--unit=quorate --unit=etcd",
    };
    NextCommand::other(&format!("journalctl {units} --lines=30")).remark(format!("on {}", member.name()))
}

/// The command that saves a snapshot as `file`. The command takes only one endpoint, so it names the newest member.
fn snapshot(facts: &Facts, file: &str) -> NextCommand {
    let save = NextCommand::own(&format!("snapshot save {file}"));
    let rank = |(_, look): &(&MemberFacts, &Look)| (!look.is_learner(), look.has_leader(), look.committed());
    match facts.responding().max_by_key(rank) {
        Some((member, _)) => save.at_one(&member.endpoint),
        None => save,
    }
}
