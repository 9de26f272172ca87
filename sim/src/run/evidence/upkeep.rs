//! What a healed cluster must do without a command: give the lead to the highest priority, and compact the history that fills
//! a quota.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use prost::Message as _;
use quorate_member::Member;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_oracle::checkers::auto_compaction::kept_from_prefixes;
use quorate_sim_oracle::checkers::judges;
use quorate_sim_oracle::checkers::prefix_limits::{LIMIT_BYTES, TENANTS};
use quorate_sim_world::clock;
use quorate_store::RowLengths;

use crate::cluster::Cluster;

/// The longest pause after many changes of leader is 64 election timeouts, and there may be one for each priority.
const LIMIT: Duration = Duration::from_secs(200);

/// The lead must then stay for longer than the pause between two requests for it.
const STAYS: Duration = Duration::from_secs(12);

const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// The bytes of a row besides its encoded key-value.
const ROW_BYTES: u64 = 33;

/// Waits until all is done. Returns what is not.
pub(in crate::run) async fn undone(cluster: &Cluster) -> Option<String> {
    let began_at = clock::now();
    loop {
        let mut undone = wrong_leader(cluster).map(|what| (what, LIMIT));
        for member in running(cluster).filter(|member| member.config().compacts_when_full) {
            undone = undone.or_else(|| full_of_history(&member));
        }
        match undone {
            None => break,
            Some((what, limit)) if clock::now() >= began_at.plus(limit) => {
                return Some(format!("{limit:?} after the faults {what}"));
            }
            Some(_) => clock::sleep(LOOK_INTERVAL).await,
        }
    }
    if running(cluster).all(|member| member.config().leader_priority == 0) {
        return None;
    }
    judges!("audit: leaders by priority", true);
    let leader = cluster.leader();
    clock::sleep(STAYS).await;
    (cluster.leader() != leader)
        .then(|| format!("the lead has gone from {leader:?} to {:?} without a fault", cluster.leader()))
}

fn running(cluster: &Cluster) -> impl Iterator<Item = Member> {
    cluster.members().into_iter().filter_map(|machine| machine.member())
}

fn wrong_leader(cluster: &Cluster) -> Option<String> {
    let priority = |member: &Member| member.config().leader_priority;
    running(cluster).find(|member| priority(member) != 0)?;
    let may_lead = |member: &Member| !member.raft_status().is_learner && member.damage().is_none();
    let best = running(cluster).filter(may_lead).max_by_key(priority)?;
    let leader = cluster.leader().and_then(|leader| cluster.machine(leader).member());
    let (name, leads) = (&best.config().name, leader.as_ref().map(priority));
    (leads < Some(priority(&best)))
        .then(|| format!("the leader has the priority {leads:?}, and {name} has {}", priority(&best)))
}

/// A quota that history fills, as the manual defines it, and for how long it may stay so. The sizes come from other code than
/// the member's decision.
fn full_of_history(member: &Member) -> Option<(String, Duration)> {
    let (config, view) = (member.config(), member.view());
    // v2 keys count too, and have no history.
    let whole = config.quota_bytes.filter(|_| view.v2_key_count().is_none()).map(|limit| ("", limit, LIMIT));
    let kept = kept_from_prefixes(config.auto_compaction).filter(|_| config.prefix_rules.is_some());
    let tenants = TENANTS.into_iter().filter_map(|tenant| Some((tenant, LIMIT_BYTES, LIMIT + kept?)));
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let rows = view.range(&all).ok()?.kvs;
    let sized =
        rows.iter().map(|row| Some((KeyValue::decode(&row[..]).ok()?.key.to_vec(), ROW_BYTES + row.len() as u64)));
    let living: BTreeMap<Vec<u8>, u64> = sized.collect::<Option<_>>()?;
    whole.into_iter().chain(tenants).find_map(|(prefix, limit, within)| {
        let (mut stored, mut of_living) = (0, 0);
        let count = |key: &[u8], bytes| {
            if key.starts_with(prefix.as_bytes()) {
                stored += bytes;
                of_living += if living.contains_key(key) { bytes } else { 0 };
            }
            ControlFlow::Continue(())
        };
        view.visit_sizes(&[(b"\0", vec![0])], &RowLengths::default(), count).ok()?;
        let current: u64 =
            living.iter().filter(|(key, _)| key.starts_with(prefix.as_bytes())).map(|(_, bytes)| bytes).sum();
        let used = if prefix.is_empty() { view.db_size_in_use_bytes() } else { stored };
        let (history, overwritten) = (stored.saturating_sub(current), of_living.saturating_sub(current));
        // The deletions of the newest revision outlast a compaction, so the history must be clearly above the manual's share.
        let is_due = 4 * used > 3 * limit && 8 * overwritten > limit || 100 * used > 96 * limit && 10 * history > limit;
        let name = &config.name;
        is_due.then(|| (format!("{prefix:?} has {used} of {limit} bytes at {name}, and {history} are history"), within))
    })
}
