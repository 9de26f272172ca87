//! The members' settings in a random run. A soak fails if a field of [`MemberConfig`] has its default in every run.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::{AutoRepair, MemberConfig};
use quorate_sim_world::rng::Rng;
use quorate_store::watch::WatchLimits;
use quorate_types::AutoCompaction;

use super::Options;
use crate::cluster::edits::EditedState;
use crate::cluster::{Depth, settings};

/// Draws small limits for the members, so that events that are rare in production happen all the time. Each limit is
/// drawn on its own.
///
/// Limits that make a member commit to its database with every write, or write to its log when there is nothing to keep,
/// slow a run down most. So half of the short runs lack them, and so do long runs in core depth.
pub(super) fn draw(options: &Options, depth: Depth, is_long: bool, rng: &mut Rng) -> MemberConfig {
    let defaults = settings::defaults();
    let often = if is_long { depth == Depth::Full } else { rng.percent(50) };
    let heartbeat_ms = *rng.pick(if often && is_long { &[10, 50, 100, 100] } else { &[100] });
    MemberConfig {
        heartbeat_ms,
        election_ms: heartbeat_ms * *rng.pick(&[5, 10]),
        pre_vote: rng.percent(80),
        announces_commits: rng.percent(if often { 80 } else { 0 }),
        snapshot_count: *rng.pick(if options.membership { &[3, 3, 50] } else { &[3, 50, 1000, 10_000] }),
        snapshot_catchup_entries: *rng.pick(if options.membership { &[0, 10] } else { &[0, 10, 5000] }),
        flush_interval: Duration::from_millis(*rng.pick(if often {
            &[1, 100, 100, 1000, 1000, 1000, 20_000, 20_000]
        } else if options.membership {
            // A member that joins needs a snapshot only if the others have shortened their logs, which a flush allows.
            &[5000]
        } else {
            &[20_000]
        })),
        quiet_flush_interval: Duration::from_millis(*rng.pick(&[0, 0, 500, 5000])),
        pending_bytes_max: *rng.pick(if often { &[8 << 10, 256 << 10, 64 << 20] } else { &[256 << 10, 64 << 20] }),
        cache_bytes: *rng.pick(if often { &[64 << 10, 1 << 20, 64 << 20] } else { &[1 << 20, 64 << 20] }),
        wal_segment_bytes: *rng.pick(if often {
            &[4 << 10, 32 << 10, 1 << 20, 4_000_000]
        } else {
            &[32 << 10, 256 << 10]
        }),
        log_memory_bytes: *rng.pick(if often { &[256, 4 << 10, 64 << 20] } else { &[4 << 10, 64 << 20] }),
        commit_written_after: Duration::from_millis(*rng.pick(if often { &[1, 5, 100] } else { &[100, 500] })),
        compaction_batch_rows: *rng.pick(if often { &[1, 30, 100, 300, 1000, 1000] } else { &[300, 1000] }),
        compaction_interval: Duration::from_millis(*rng.pick(if often { &[1, 10, 200, 200] } else { &[10, 200] })),
        defragment_slice_bytes: *rng.pick(if often { &[300, 8 << 10, 8 << 20] } else { &[64 << 10, 8 << 20] }),
        watch_limits: if often && rng.percent(35) { draw_watch_limits(rng) } else { WatchLimits::default() },
        auto_compaction: draw_auto_compaction(rng),
        lease_checkpoint_interval: rng.percent(50).then(|| Duration::from_millis(rng.between(500, 5000))),
        inflight_bytes_max: *rng.pick(&[10 << 10, 1 << 20, defaults.inflight_bytes_max]),
        batch_delay_max: Duration::from_millis(*rng.pick(&[0, 0, 8])),
        unsafe_no_fsync: options.unsafe_no_fsync,
        ..defaults
    }
}

/// With at most this many rows in a step of a watch hub, and a busy processor, a compaction can overtake a watcher that
/// reads the history.
pub(super) const SMALL_STEP_ROWS: u64 = 5;

fn draw_watch_limits(rng: &mut Rng) -> WatchLimits {
    let step_rows_most = *rng.pick(&[SMALL_STEP_ROWS, SMALL_STEP_ROWS, SMALL_STEP_ROWS, 2000]);
    let mut up_to = |max: u64| rng.magnitude(1, max) as usize;
    let step_rows_max = up_to(step_rows_most);
    WatchLimits {
        stream_responses_max: up_to(1000),
        stream_bytes_max: up_to(1 << 20),
        held_bytes_max: up_to(1 << 20),
        response_revisions_max: up_to(1000),
        response_bytes_max: up_to(1 << 20),
        cursor_watchers_max: up_to(500),
        step_rows_max,
        step_bytes_max: up_to(1 << 20),
        step_told_max: up_to(10_000),
    }
}

fn draw_auto_compaction(rng: &mut Rng) -> Option<AutoCompaction> {
    let interval = Duration::from_millis(rng.between(200, 5000));
    match rng.below(10) {
        0 => Some(AutoCompaction::Periodic(Duration::from_millis(rng.between(1000, 15_000)))),
        // The number of kept revisions is often so small that a client or watcher that is a moment late finds its
        // revision compacted.
        1 | 2 => {
            let kept = if rng.percent(50) { 1 } else { rng.magnitude(1, 500) as i64 };
            Some(AutoCompaction::Revision { kept, interval })
        }
        _ => None,
    }
}

/// Draws how members find damage, and how they repair it.
pub(super) fn draw_healing(settings: &mut MemberConfig, loses_data: bool, rng: &mut Rng) {
    settings.auto_join = rng.percent(if loses_data { 60 } else { 15 });
    settings.auto_promote = settings.auto_join;
    if loses_data || settings.auto_join {
        settings.scrub_interval = Some(Duration::from_secs(*rng.pick(&[2, 5])));
    }
    if rng.percent(25) {
        settings.initial_corrupt_check = rng.percent(50);
        settings.corrupt_check_time = Some(Duration::from_secs(rng.between(2, 15)));
        settings.compact_hash_check_time = rng.percent(50).then(|| Duration::from_secs(rng.between(2, 15)));
        settings.auto_repair = *rng.pick(&[settings.auto_repair, AutoRepair::Diverged]);
    }
}

/// Draws the settings that few operators change. It comes last, because a memory limit lowers the other limits.
pub(super) fn draw_rare(settings: &mut MemberConfig, has_users: bool, may_move_log: bool, rng: &mut Rng) {
    settings.max_request_bytes *= *rng.pick(&[1, 1, 1, 4]);
    settings.max_learners = *rng.pick(&[1, 1, 2, 3]);
    settings.strict_reconfig_check = rng.percent(90);
    settings.revocations_go_first = rng.percent(25);
    settings.renewals_count_at_once = rng.percent(75);
    settings.warning_apply_duration = Duration::from_millis(*rng.pick(&[1, 100, 100]));
    settings.bootstrap_defrag_threshold_bytes = rng.percent(10).then(|| rng.magnitude(1, 1 << 20));
    settings.bcrypt_cost += u32::from(rng.percent(5));
    settings.has_free_peer_port = rng.percent(5);
    settings.bump_revision = rng.percent(20).then_some(1_000_000);
    settings.initial_cluster_token.push_str(if rng.percent(50) { "-2" } else { "" });
    for limit in [&mut settings.peer_limits.read, &mut settings.peer_limits.write] {
        *limit *= *rng.pick(&[1, 1, 1, 2]);
    }
    if !has_users && rng.percent(50) {
        settings.peer_secret = None;
    }
    if may_move_log && rng.percent(40) {
        settings.wal_dir = Some("/var/log/quorate/wal".into());
    }
    if settings.auto_join && rng.percent(30) {
        settings.desired = Some(Arc::new(EditedState));
    }
    if settings.auto_join && rng.percent(30) {
        settings.auto_join_instance = "first".to_owned();
    }
    if rng.percent(30) {
        settings.fit_into_memory(*rng.pick(&[4 << 20, 16 << 20, 64 << 20]));
    }
    // Only tools, and requests that must be refused anyway, have more operations.
    settings.max_txn_ops = *rng.pick(&[settings.max_txn_ops, 32]);
}
