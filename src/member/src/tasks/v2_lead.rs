//! Takes the lead from an etcd 3.6 or later in a cluster that has used the v2 API. `background` spawns the task.
//!
//! The snapshots of such a leader lack the v2 keys. A member that has some refuses them, and a new member would never get any.

use std::sync::Arc;

use quorate_runtime::clock;

use crate::health::Fitness;
use crate::messages::RaftCommand;
use crate::parts::MemberParts;

/// The leader takes no write for an election timeout if a transfer fails, so the next try is this many timeouts later.
const RETRY_TIMEOUTS: u32 = 10;

/// Runs until the member stops.
pub async fn take_from_etcd(parts: Arc<MemberParts>) {
    let (core, election) = (&parts.core, parts.core.config.election_timeout());
    let is_due = || {
        core.status.leader().is_some_and(|leader| parts.transport.skips_v2(leader))
            && core.status.health.findings().own != Fitness::Unfit
            && core.reader.view().conf_state().voters.contains(&core.own.0)
            && core.reader.view().v2_key_count().is_some()
    };
    let mut pause = election;
    while clock::timeout(&*core.rt, std::mem::replace(&mut pause, election), core.stopping.asked()).await.is_err() {
        // Only a member that has caught up can take over.
        if is_due() && parts.linearizer.linearize().await.is_ok() && is_due() {
            tracing::info!("asking etcd for the leadership, because its snapshots would lack the v2 keys");
            let _ = parts.leadership.raft_commands.send(RaftCommand::TransferLeader(core.own));
            pause = RETRY_TIMEOUTS * election;
        }
    }
}
