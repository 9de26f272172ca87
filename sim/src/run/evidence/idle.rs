//! Once the clients are gone, whatever a member counts must add up: calls hold nothing, and gauges and quotas agree with a
//! recount.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use quorate_sim_oracle::checkers::judges;
use quorate_sim_world::clock;
use quorate_sim_world::process::whose;
use quorate_store::RowLengths;

use crate::cluster::{Cluster, MemberMachine};
use crate::run::RECOVERY_LIMIT;

/// What the quota counts of a store without rows.
const EMPTY_BYTES: i64 = 16 << 10;

/// Says what never adds up. A member's own tasks go on, so it is enough that each count is right at some moment.
pub(super) async fn miscounted(cluster: &Cluster) -> Option<String> {
    let wrong_now = || BTreeMap::from_iter(cluster.members().iter().filter_map(|of| wrong_counts(of)).flatten());
    for of in cluster.members() {
        let Some(view) = of.member().map(|member| member.view()) else { continue };
        // The limits of the index's nodes differ between machines.
        whose::of(of.machine, Box::pin(async move { view.check_index() })).await;
    }
    let (deadline, mut wrong) = (clock::now().plus(RECOVERY_LIMIT), wrong_now());
    while !wrong.is_empty() && clock::now() < deadline {
        clock::sleep(Duration::from_millis(300)).await;
        wrong = wrong_now().into_iter().filter(|(what, _)| wrong.contains_key(what)).collect();
    }
    judges!("audit: idle clusters", true);
    (!wrong.is_empty()).then(|| format!("{RECOVERY_LIMIT:?} after the last client, as (counted, right): {wrong:?}"))
}

/// Each count of a member that is wrong now, with its value and the right one.
fn wrong_counts(machine: &MemberMachine) -> Option<Vec<(String, (i64, i64))>> {
    let (member, api) = (machine.member()?, machine.server()?.api);
    let (view, families) = (member.view(), member.metrics().registry().gather());
    let series = |name: &str| families.iter().find(|of| of.name() == name).map_or(&[][..], |of| of.get_metric());
    let mut counts = Vec::from_iter(api.in_use().into_iter().map(|(what, held)| (what.to_owned(), held as i64, 0)));
    for (name, right) in [
        ("etcd_server_proposals_pending", 0),
        ("etcd_server_snapshot_apply_in_progress_total", 0),
        ("etcd_network_snapshot_send_inflights_total", 0),
        ("etcd_network_snapshot_receive_inflights_total", 0),
        ("etcd_disk_defrag_inflight", 0),
        ("etcd_debugging_mvcc_watch_stream_total", 0),
        ("etcd_debugging_mvcc_watcher_total", 0),
        ("etcd_debugging_mvcc_slow_watcher_total", 0),
        ("etcd_debugging_mvcc_pending_events_total", 0),
        // The writer's own transaction counts once for rows, and once for v2 keys.
        ("etcd_mvcc_db_open_read_transactions", 1 + i64::from(view.v2_key_count().is_some())),
        ("etcd_server_proposals_committed_total", view.applied().0.0 as i64),
        ("etcd_server_proposals_applied_total", view.applied().0.0 as i64),
        ("etcd_debugging_mvcc_current_revision", view.revision().0),
        ("etcd_debugging_mvcc_compact_revision", view.compact_revision().0),
        ("etcd_debugging_mvcc_keys_total", view.key_count() as i64),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", view.db_size_in_use_bytes() as i64),
    ] {
        counts.push((name.to_owned(), series(name).iter().map(|of| of.get_gauge().get_value() as i64).sum(), right));
    }
    // Other checkers report rows that cannot be read.
    let recount = |prefix: &str| {
        let mut sum = 0;
        let add = |key: &[u8], bytes: u64| {
            sum += if key.starts_with(prefix.as_bytes()) { bytes as i64 } else { 0 };
            ControlFlow::Continue(())
        };
        view.visit_sizes(&[(prefix.as_bytes(), vec![0])], &RowLengths::default(), add).ok().map(|_| sum)
    };
    for of in series("quorate_prefix_bytes") {
        let (prefix, counted) = (of.get_label()[0].value(), of.get_gauge().get_value() as i64);
        counts.extend(recount(prefix).map(|right| (format!("bytes of {prefix}"), counted, right)));
    }
    if view.finished_compact_revision() == view.compact_revision() && view.v2_key_count() <= Some(0) {
        let counted = member.store_reader().in_use_bytes() as i64;
        counts.extend(recount("").map(|rows| ("bytes in the quota".to_owned(), counted, EMPTY_BYTES + rows)));
    }
    let wrong = counts.into_iter().filter(|(_, counted, right)| counted != right);
    Some(wrong.map(|(what, counted, right)| (format!("{}: {what}", machine.name), (counted, right))).collect())
}
