//! Raises the NOSPACE alarm for the quota, and says when it may go. `disk_room::monitor` takes it back.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmType, InternalRaftRequest};
use quorate_runtime::mark;
use quorate_store::{StoreReader, cost_bytes};
use quorate_types::{Error, MemberId};

use super::disk_room::is_raised_by;
use super::full_quotas::{FullQuotas, WHOLE};
use crate::calls::proposer::Proposer;
use crate::config::MemberConfig;
use crate::shared::Core;

/// Raises the alarm of the member `own`, which has applied an entry that did not fit. Does not wait until the alarm is
/// applied.
pub fn raise_alarm(proposer: &Arc<Proposer>, own: MemberId) {
    if !proposer.status.raft().is_learner {
        tell_of_alarm(proposer);
        proposer.raise_alarm(AlarmType::Nospace, own);
    }
}

fn tell_of_alarm(proposer: &Proposer) {
    tracing::warn!("message exceeded backend quota; raising alarm");
    proposer.status.has_exceeded_quota.store(true, Ordering::Relaxed);
}

/// Decides on a `request` that does not fit. Unless a compaction makes room, it is refused and the alarm is raised.
pub async fn when_full(
    core: &Core,
    proposer: &Proposer,
    full_quotas: &FullQuotas,
    request: &InternalRaftRequest,
) -> Result<(), Error> {
    mark!("quota_used_up");
    if !core.reader.view().refuses_for_space(request) {
        full_quotas.until_room(WHOLE, cost_bytes(request), || core.reader.check_quota(request)).await;
        if core.reader.check_quota(request) {
            return Ok(());
        }
    }
    // The client gets its error even if this fails. The next write that exceeds the quota will try again.
    if !is_raised_by(&core.reader, core.own) {
        tell_of_alarm(proposer);
        if let Err(error) = proposer.propose_alarm(AlarmAction::Activate, AlarmType::Nospace, core.own).await {
            tracing::warn!(%error, "failed to raise the NOSPACE alarm");
        }
    }
    Err(Error::NoSpace)
}

/// Twice the largest request, or a quarter of a small quota. With less room the alarm would come and go although nothing was
/// freed.
fn room_bytes(config: &MemberConfig, quota_bytes: u64) -> u64 {
    (2 * config.max_request_bytes as u64).min(quota_bytes / 4)
}

/// True if the quota is no reason for an alarm.
pub fn has_room(config: &MemberConfig, reader: &StoreReader) -> bool {
    config.quota_bytes.is_none_or(|quota_bytes| reader.in_use_bytes() + room_bytes(config, quota_bytes) <= quota_bytes)
}

/// The room at which the NOSPACE alarm goes, if there is one.
pub fn room_for_an_alarm(config: &MemberConfig, reader: &StoreReader) -> Option<u64> {
    let quota_bytes = config.quota_bytes?;
    let is_raised = reader.view().alarms().iter().any(|raised| raised.alarm() == AlarmType::Nospace);
    is_raised.then(|| room_bytes(config, quota_bytes))
}
