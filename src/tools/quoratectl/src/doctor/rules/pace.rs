//! Slow disks, members that are behind, reads that time out, frequent elections, and clocks.

use super::log_of;
use crate::doctor::facts::{Facts, MemberFacts};
use crate::doctor::finding::Finding;
use crate::doctor::finding::Level::{Critical, Warning};
use crate::layout::{NextCommand, listed, span};

/// A sync of the log should take some milliseconds. This is the default time between two heartbeats.
const SLOW_SYNC_SECS: f64 = 0.1;

/// Members warn of this difference between their clocks.
const CLOCK_SECS_MAX: f64 = 1.0;

pub fn judge(facts: &Facts, found: &mut Vec<Finding>) {
    found.extend(facts.members.iter().filter_map(|member| slow_disk(facts, member)));
    let newest = facts.responding().map(|(_, look)| look.committed()).max().unwrap_or(0);
    let behind =
        facts.responding().filter(|(member, look)| look.has_leader() && (facts.is_behind(member) || look.is_stale()));
    for (member, look) in behind.filter(|(member, _)| !facts.loses_snapshots(member)) {
        let text = format!(
            "{} is {} entries behind, and has not caught up during the sample. Its disk, its processor or its network is \
             too slow, or it is receiving a snapshot.{}",
            member.name(),
            newest.saturating_sub(look.applied()),
            if look.is_stale() { " It ends its clients' watches until it has caught up." } else { "" }
        );
        found.push(Finding::new(Warning, "lag", vec![member.name()], text).then(log_of(facts, member)));
    }
    let readers = facts.voters().filter(|member| member.has_leader());
    let slow: Vec<&MemberFacts> = readers.clone().filter(|member| !member.serves_reads).collect();
    if let Some(first) = slow.first() {
        let names: Vec<String> = slow.iter().map(|member| member.name()).collect();
        let text = format!("There is a leader, but a read of one key has timed out at {}.", listed(&names));
        let level = if slow.len() == readers.count() { Critical } else { Warning };
        found.push(Finding::new(level, "slow-reads", names, text).then(log_of(facts, first)));
    }
    found.extend(elections(facts));
    found.extend(facts.members.iter().filter_map(|member| clock(facts, member)));
}

fn slow_disk(facts: &Facts, member: &MemberFacts) -> Option<Finding> {
    let [first, last] = member.looks.as_ref().ok()?;
    let (all, slow, mean_secs) = (last.syncs().0, last.slow_syncs(), member.sync_secs()?);
    let seen = if all - first.syncs().0 >= 2.0 && mean_secs > SLOW_SYNC_SECS {
        format!("A sync of the log of {} takes {:.0} ms now.", member.name(), mean_secs * 1000.0)
    } else if slow >= 5.0 && slow >= all / 100.0 {
        format!("Since {} has started, {slow} of {all} syncs of its log took more than 128 ms.", member.name())
    } else {
        return None;
    };
    let text =
        format!("{seen} It should take less than 10 ms. Give the log a disk of its own, or find what else uses it.");
    let mut finding = Finding::new(Warning, "slow-disk", vec![member.name()], text);
    let is_fast =
        |other: &&MemberFacts| other.has_leader() && other.sync_secs().is_some_and(|secs| secs < mean_secs / 4.0);
    if let Some(faster) = facts.voters().find(is_fast).filter(|_| last.leads()) {
        let transfer = NextCommand::own(&format!("move-leader {:x}", faster.listed.id)).at(&member.endpoint);
        finding = finding.then(transfer.remark(format!("to {}", faster.name())));
    }
    Some(finding.then(NextCommand::other("iostat -x 1").remark(format!("on {}", member.name()))))
}

/// Restarts of all members, one after the other, cause fewer changes than this rule needs.
fn elections(facts: &Facts) -> Option<Finding> {
    facts.responding().find_map(|(member, look)| {
        let (changes, secs) =
            (look.metrics.value("etcd_server_leader_changes_seen_total")?, look.uptime(facts.now_secs())?);
        let text = format!(
            "{} has seen {changes} changes of the leader in {}. Clients wait during each. The cause is usually a slow \
             disk, a busy processor or a network that loses packets.",
            member.name(),
            span(secs)
        );
        let is_frequent = changes >= 6.0 && changes / secs > 3.0 / 3600.0;
        is_frequent.then(|| Finding::new(Warning, "elections", Vec::new(), text).then(log_of(facts, member)))
    })
}

/// A member's clock is wrong if it differs from that of another member, and no more clocks agree with it than with the
/// other. This machine's clock has a vote too.
fn clock(facts: &Facts, member: &MemberFacts) -> Option<Finding> {
    let own = member.look()?.clock?;
    let clocks = facts.responding().filter_map(|(other, look)| Some((other, look.clock?)));
    let differ = |one: (f64, f64), other: (f64, f64)| (one.0 - other.1).max(other.0 - one.1) > CLOCK_SECS_MAX;
    let votes = |clock| {
        clocks.clone().map(|(_, other)| other).chain([(0.0, 0.0)]).filter(|other| !differ(clock, *other)).count()
    };
    let (other, right) = clocks.clone().find(|(_, other)| differ(own, *other) && votes(*other) >= votes(own))?;
    let ahead_secs = (own.0 + own.1 - right.0 - right.1) / 2.0;
    let text = format!(
        "The clock of {} is {} {} that of {}. The data are safe, but certificates and signed tokens may be refused, and \
         the times in logs mislead.",
        member.name(),
        span(ahead_secs.abs()),
        if ahead_secs > 0.0 { "ahead of" } else { "behind" },
        other.name()
    );
    let next = NextCommand::other("timedatectl timesync-status").remark(format!("on {}", member.name()));
    Some(Finding::new(Warning, "clock", vec![member.name()], text).then(next))
}
