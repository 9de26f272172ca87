//! Alarms, the quota and its trend, and compaction.

use std::collections::BTreeSet;

use quorate_types::HumanBytes;

use crate::doctor::facts::{Facts, MemberFacts};
use crate::doctor::finding::Finding;
use crate::doctor::finding::Level::{Critical, Warning};
use crate::doctor::look::Look;
use crate::layout::{NextCommand, listed, span};

const NEAR_PERCENT: u64 = 80;
const HOUR: f64 = 3600.0;
const DAY: f64 = 24.0 * HOUR;

/// A history is long from this many revisions on, or if it has a quarter of the quota.
const LONG_REVISIONS: f64 = 10_000.0;

/// How a member's database grows.
pub struct Growth {
    /// The rate.
    pub bytes_a_second: f64,
    /// The time until the quota is reached at this rate.
    pub secs_left: f64,
    /// It is a trouble if less time than this is left.
    horizon_secs: f64,
    /// The time over which the rate was measured.
    pub measured_secs: f64,
}

/// The growth of the database, if it grows and has a quota.
///
/// The sample shows a sudden flood. But it may be a burst, and the next compaction may take it away, so it counts only
/// for a short time ahead. Without compactions, all that was put since the start has stayed: that rate counts for a week.
pub fn growth(facts: &Facts, member: &MemberFacts) -> Option<Growth> {
    let [first, last] = member.looks.as_ref().ok()?;
    let free_bytes = last.quota_bytes()?.saturating_sub(last.used_bytes()) as f64;
    let at = |bytes: f64, measured_secs: f64, horizon_secs| {
        let bytes_a_second = bytes / measured_secs;
        (bytes_a_second >= 1.0).then(|| Growth {
            bytes_a_second,
            secs_left: free_bytes / bytes_a_second,
            horizon_secs,
            measured_secs,
        })
    };
    let is_compacted = is_compacted(facts, last);
    let grown_bytes = last.used_bytes().saturating_sub(first.used_bytes()) as f64;
    let sampled = at(grown_bytes, last.at - first.at, if is_compacted { 600.0 } else { HOUR });
    let since_start = last.uptime(facts.now_secs()).filter(|secs| *secs > HOUR && !is_compacted).and_then(|secs| {
        let put_bytes = last.metrics.value("etcd_debugging_mvcc_total_put_size_in_bytes")?;
        at(put_bytes.min(last.used_bytes() as f64), secs, 7.0 * DAY)
    });
    let both = sampled.filter(|_| last.revision() > first.revision()).into_iter().chain(since_start);
    both.min_by(|one, other| (one.secs_left / one.horizon_secs).total_cmp(&(other.secs_left / other.horizon_secs)))
}

/// True unless there was no compaction for a day, or none ever, and none is configured.
fn is_compacted(facts: &Facts, look: &Look) -> bool {
    let value = |name| look.metrics.value(name).filter(|value| *value > 0.0);
    if look.settings().get("auto-compaction-retention").is_some_and(|kept| kept != "0") || look.compacts_when_full() {
        return true;
    }
    if let Some(last) = value("etcd_debugging_mvcc_db_compaction_last") {
        return facts.now_secs() - last < DAY;
    }
    // etcd 3.4 has only this count. A member that has started recently has seen nothing yet.
    let is_young = look.uptime(facts.now_secs()).is_none_or(|secs| secs < DAY);
    value("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count").is_some()
        || (is_young && value("etcd_debugging_mvcc_compact_revision").is_some())
}

/// The size of the database in percent of the quota.
pub fn percent(look: &Look) -> Option<u64> {
    Some(look.size_bytes().saturating_mul(100) / look.quota_bytes()?)
}

pub(super) fn judge(facts: &Facts, found: &mut Vec<Finding>) {
    // A member that is cut off may know alarms that are over.
    let has_leader = facts.members.iter().any(MemberFacts::has_leader);
    let current = facts.responding().filter(|(_, look)| look.has_leader() == has_leader);
    let raised = |kind| -> BTreeSet<u64> { current.clone().flat_map(|(_, look)| look.alarms(kind)).collect() };
    let (corrupt, without_space) = (raised("CORRUPT"), raised("NOSPACE"));
    if !corrupt.is_empty() {
        let names: Vec<String> = corrupt.iter().filter(|id| **id != 0).map(|id| facts.name_of(*id)).collect();
        let who = if names.is_empty() { "a member".to_owned() } else { listed(&names) };
        let text = format!(
            "The cluster refuses requests: the alarm CORRUPT says that {who} has other data than the rest. Replace that \
             member, and then disarm the alarm. Members of Quorate with --auto-repair=diverged do both by themselves."
        );
        found.push(Finding::new(Critical, "corrupt", names, text).then(NextCommand::own("doctor --hashes")));
    }
    let make_room = |finding: Finding| {
        let reclaim = NextCommand::own("reclaim").confirmed().remark("drops all history, and frees the space");
        let save = super::snapshot(facts, "history.db").remark("if deleted keys may be needed");
        finding.then(NextCommand::own("du").remark("what fills it")).then(save).then(reclaim)
    };
    let near: Vec<_> = facts.responding().filter(|(_, look)| percent(look) >= Some(NEAR_PERCENT)).collect();
    let sizes = near.iter().max_by_key(|(it, look)| (without_space.contains(&it.listed.id), percent(look))).map(
        |(member, look)| {
            let [size, quota, used] =
                [look.size_bytes(), look.quota_bytes().unwrap_or(0), look.used_bytes()].map(HumanBytes);
            format!("The database of {} has {size}, with {used} in use, and its quota is {quota}.", member.name())
        },
    );
    if !without_space.is_empty() {
        let names: Vec<String> = without_space.iter().map(|id| facts.name_of(*id)).collect();
        let cause = sizes.unwrap_or_else(|| {
            "No database is near its quota: a disk is nearly full (look at `df` there), or room was made and the alarm \
             was not disarmed."
                .into()
        });
        let text = format!("The cluster refuses writes: there is an alarm NOSPACE for {}. {cause}", listed(&names));
        return found.push(make_room(Finding::new(Critical, "no-space", names, text)));
    }
    if let Some(sizes) = sizes {
        let names = near.iter().map(|(member, _)| member.name()).collect();
        found.push(make_room(Finding::new(Warning, "quota-near", names, sizes + " At the quota, writes are refused.")));
    }
    let growing = facts.members.iter().filter_map(|member| Some((member, growth(facts, member)?)));
    let urgent = growing.filter(|(_, growth)| growth.secs_left < growth.horizon_secs);
    if let Some((member, growth)) = urgent.min_by(|(_, one), (_, other)| one.secs_left.total_cmp(&other.secs_left)) {
        let text = format!(
            "The database of {} has grown by {} a second in the last {}. At this rate it reaches its quota in {}.",
            member.name(),
            HumanBytes(growth.bytes_a_second as u64),
            span(growth.measured_secs),
            span(growth.secs_left)
        );
        found.push(
            Finding::new(Warning, "quota-trend", vec![member.name()], text)
                .then(NextCommand::own("du").remark("what fills it")),
        );
    }
    if !facts.responding().any(|(_, look)| is_compacted(facts, look)) {
        found.extend(facts.responding().find_map(|(_, look)| long_history(look)).map(make_room));
    }
}

fn long_history(look: &Look) -> Option<Finding> {
    let compacted = look.metrics.value("etcd_debugging_mvcc_compact_revision")?;
    let (revisions, keys) =
        (look.revision() as f64 - compacted.max(0.0), look.metrics.value("etcd_debugging_mvcc_keys_total")?);
    let is_large = look.quota_bytes().is_some_and(|quota| look.used_bytes() >= quota / 4);
    let when =
        if compacted > 0.0 { "There was no compaction for more than a day" } else { "There was never a compaction" };
    let text = format!(
        "{when}, so the database keeps {revisions} revisions. The number of keys is {keys}. Set \
         --auto-compaction-retention, for example to 1h. In Kubernetes the API server compacts: look at its log."
    );
    let is_long = revisions >= 10.0 * keys.max(1.0) && (revisions >= LONG_REVISIONS || is_large);
    is_long.then(|| Finding::new(Warning, "no-compaction", Vec::new(), text))
}
