//! Spawns the tasks that run beside the raft loop and the apply loop until the member stops.
//!
//! | task | what it does |
//! |---|---|
//! | `watches` | tells watchers of changes, one task for each reactor |
//! | `publish` | tells the cluster this member's name and client URLs; after a recovery, the raise comes first |
//! | `cluster_version` | decides on the cluster's version |
//! | `waiting` | logs what a member that cannot serve yet waits for |
//! | `corruption` | compares the members' rows |
//! | `disk_room` | steps aside or raises the NOSPACE alarm while the disk is nearly full |
//! | `survey` | asks the other voters how fit they are, while this leader has a trouble |
//! | `files_guard` | stops the member if its files are removed |
//! | `leases` | revokes leases that have ended |
//! | `v2` | lets v2 keys expire |
//! | `claim` | takes the lead from a member of lower priority, or from an etcd that lacks the v2 keys |
//! | `auto_compaction`, `full_quotas` | compact without being asked |
//! | `erase` | removes compacted values from the log |
//! | `backup` | writes a snapshot for a tool that asks for one in the data directory |
//! | `prefix_limits` | reads the limits of prefixes, and counts their bytes |
//! | `defragment` | defragments once after the start, if the settings say so |

use std::sync::{Arc, Weak};

use quorate_runtime::select;
use quorate_runtime::sync::watch;

use crate::backup::BackupResponder;
use crate::data::raise::Recovery;
use crate::services::leases::LeaseRevoker;
use crate::services::maintenance::auto_compaction::AutoCompactor;
use crate::services::maintenance::corruption::CorruptionMonitor;
use crate::services::maintenance::disk_room::DiskRoom;
use crate::services::maintenance::disk_room::monitor::DiskRoomMonitor;
use crate::services::maintenance::{defragment, files_guard};
use crate::services::parts::MemberParts;
use crate::services::v2::ExpiryProposer;
use crate::services::versions::cluster_version::VersionMonitor;
use crate::shared::Core;
use crate::start::publish::Publisher;
use crate::start::tasks::{claim, survey};
use crate::start::waiting::StartReporter;

/// Spawns all tasks. `ready` is set once the member may serve, which is after the raise of a `recovery`.
pub fn spawn(
    parts: &Arc<MemberParts>,
    ready: watch::Sender<bool>,
    pinned: Weak<files_guard::PinnedDirs>,
    recovery: Recovery,
) {
    let Core { rt, config, metrics, .. } = &parts.core;
    let (own, cluster_id) = (parts.core.own, parts.core.cluster_id);
    let (status, stopping) = (|| Arc::clone(&parts.core.status), || Arc::clone(&parts.core.stopping));
    let reader = || parts.core.reader.clone();
    let (proposer, linearizer) = (|| Arc::clone(&parts.proposer), || Arc::clone(&parts.linearizer));

    parts.watches.drive(rt, &reader(), &parts.readers, &stopping(), &status());
    let publisher = Publisher {
        rt: rt.clone(),
        own,
        cluster_id,
        name: config.name.clone(),
        client_urls: config.advertise_client_urls.clone(),
        proposer: proposer(),
        status: status(),
        stopping: stopping(),
        ready,
    };
    super::recovery::announce(parts, &recovery);
    let starting = Arc::clone(parts);
    rt.spawn(Box::pin(async move {
        select! {
            biased;
            () = starting.core.stopping.asked() => {}
            () = Box::pin(super::recovery::run(&starting, recovery, publisher)) => {}
        }
    }));
    let version_monitor = VersionMonitor {
        rt: rt.clone(),
        own,
        server_version: config.server_version,
        request_timeout: config.request_timeout(),
        status: status(),
        reader: reader(),
        proposer: proposer(),
        downgrades: parts.downgrades.clone(),
        stopping: stopping(),
    };
    rt.spawn(Box::pin(version_monitor.run()));
    let start_reporter = StartReporter {
        rt: rt.clone(),
        own,
        status: status(),
        reader: reader(),
        transport: Arc::clone(&parts.transport),
        stopping: stopping(),
        ready: parts.ready.clone(),
    };
    rt.spawn(Box::pin(start_reporter.run()));
    let corruption_monitor = CorruptionMonitor {
        rt: rt.clone(),
        own,
        cluster_id,
        check_newest_every: config.corrupt_check_time,
        check_compactions_every: config.compact_hash_check_time,
        request_timeout: config.request_timeout(),
        status: status(),
        reader: reader(),
        hasher: parts.hasher.clone(),
        linearizer: linearizer(),
        proposer: proposer(),
        stopping: stopping(),
    };
    rt.spawn(Box::pin(corruption_monitor.run()));
    let disk_room_monitor = DiskRoomMonitor {
        rt: rt.clone(),
        own,
        config: Arc::clone(config),
        status: status(),
        reader: reader(),
        linearizer: linearizer(),
        proposer: proposer(),
        stopping: stopping(),
    };
    rt.spawn(Box::pin(disk_room_monitor.run()));
    rt.spawn(Box::pin(survey::run(Arc::clone(parts))));
    let room = DiskRoom { rt: rt.clone(), config: Arc::clone(config), worker: rt.worker("files-guard") };
    rt.spawn(Box::pin(files_guard::guard(room, pinned, stopping())));
    let lease_revoker = LeaseRevoker {
        rt: rt.clone(),
        lessor: Arc::clone(&parts.leases.lessor),
        status: status(),
        reader: reader(),
        linearizer: linearizer(),
        proposer: proposer(),
        stopping: stopping(),
        expired: metrics.leases_expired.clone(),
        audit: config.audit.clone(),
    };
    rt.spawn(Box::pin(lease_revoker.run()));
    let expiry_proposer = ExpiryProposer {
        rt: rt.clone(),
        status: status(),
        proposer: proposer(),
        raft_commands: parts.leadership.raft_commands.clone(),
        clock: Arc::clone(&parts.v2.clock),
        readers: Arc::clone(&parts.v2.readers),
        stopping: stopping(),
    };
    rt.spawn(Box::pin(expiry_proposer.run()));
    rt.spawn(Box::pin(claim::run(Arc::clone(parts))));
    let auto_compactor = AutoCompactor {
        rt: rt.clone(),
        kept: config.auto_compaction,
        status: status(),
        reader: reader(),
        proposer: proposer(),
        stopping: stopping(),
    };
    rt.spawn(Box::pin(auto_compactor.run()));
    if config.compacts_when_full {
        rt.spawn(Box::pin(Arc::clone(&parts.full_quotas).run(parts.prefix_limits.clone(), proposer())));
    }
    let erasing = Arc::clone(parts);
    rt.spawn(Box::pin(async move {
        select! {
            biased;
            () = erasing.core.stopping.asked() => {}
            () = erasing.eraser.run() => {}
        }
    }));
    let backup_responder = BackupResponder {
        disk_room: parts.defragmenter.disk_room.clone(),
        cluster_id,
        reader: reader(),
        linearizer: linearizer(),
        metrics: metrics.database.clone(),
        stopping: stopping(),
    };
    rt.spawn(Box::pin(backup_responder.run()));
    if let Some(limits) = parts.prefix_limits.clone() {
        rt.spawn(Box::pin(crate::services::prefix_limits::run(
            limits,
            parts.core.clone(),
            linearizer(),
            parts.ready.clone(),
        )));
    }
    if let Some(threshold_bytes) = config.bootstrap_defrag_threshold_bytes {
        rt.spawn(Box::pin(defragment::at_start(parts.defragmenter.clone(), threshold_bytes)));
    }
}
