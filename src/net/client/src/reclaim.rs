//! Makes room in a cluster of Quorate or etcd: compacts, defragments each member, and disarms the NOSPACE alarm.
//!
//! 1. [`plan`] only reads. It refuses if the work would do harm.
//! 2. [`reclaim`] takes one voter at a time, the leader last. It asks the member for the compaction, which returns once
//!    that member has deleted the rows, also if another member has compacted before. Then the member defragments.
//! 3. Alarms are disarmed last, and only if every member that responds has room. Otherwise the next write would raise
//!    them again.
//!
//! Each step may be repeated, and none is recorded outside the cluster. So after an interruption it is enough to start
//! again.

use std::time::Duration;

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, DefragmentRequest, DefragmentResponse, Member, StatusResponse,
};
use quorate_runtime::Rt;
use quorate_types::Error;

const ERASE: &str = "quorate-erase";
/// With this error a member has erased all that it may. Another attempt would only defragment it again.
const COPIES_REMAIN: &str = "copies of its earlier files remain";

/// A step that changes something is tried this often.
const ATTEMPTS: u32 = 3;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A member of Quorate whose disk is nearly full raises its alarm again within this time.
const ALARM_RETURNS_WITHIN: Duration = Duration::from_millis(1500);

/// The calls that are needed. An error is the server's message, or why there is no response.
pub trait ClusterCalls {
    /// Lists the members, linearizably.
    fn members(&mut self) -> impl Future<Output = Result<Vec<Member>, String>>;

    /// Calls `Maintenance.Alarm` at any member.
    fn alarms(&mut self, request: AlarmRequest) -> impl Future<Output = Result<Vec<AlarmMember>, String>>;

    /// The status of `member`. A quota that is not positive is unknown, or there is none.
    fn status(&mut self, member: &Member) -> impl Future<Output = Result<StatusResponse, String>>;

    /// Asks `member` for a physical compaction.
    fn compact(&mut self, member: &Member, revision: i64) -> impl Future<Output = Result<(), String>>;

    /// Defragments `member`.
    fn defragment(&mut self, member: &Member) -> impl Future<Output = Result<(), String>>;

    /// True if `defragment` sends [`erase_request`]. Then learners have a turn too.
    fn erases(&self) -> bool {
        false
    }
}

/// The request for a defragmentation after which no file of the member has a compacted value.
pub fn erase_request() -> tonic::Request<DefragmentRequest> {
    let mut request = tonic::Request::new(DefragmentRequest {});
    request.metadata_mut().insert(ERASE, tonic::metadata::MetadataValue::from_static("true"));
    request
}

/// True if the member has understood [`erase_request`]. etcd only defragments.
pub fn has_erased(response: &tonic::Response<DefragmentResponse>) -> bool {
    response.metadata().contains_key(ERASE)
}

/// Why nothing is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The cluster did not list its members or its alarms.
    NoCluster(String),
    /// There is a CORRUPT alarm. A compaction would remove the history that shows which member is wrong.
    Corrupt,
    /// This voter does not respond, and the work can wait because there is no alarm. An etcd does not serve while it
    /// defragments, so the cluster could lose its quorum.
    Absent(Member, String),
}

/// A member before and after its turn.
#[derive(Clone, Debug)]
pub struct MemberRoom {
    /// The member.
    pub member: Member,
    /// Its status at the time of the plan. `None` if it did not respond.
    pub before: Option<StatusResponse>,
    /// Its status after its turn.
    pub after: Option<StatusResponse>,
    /// Why it was not defragmented, although it is a voter. Learners refuse to defragment.
    pub error: Option<String>,
}

impl MemberRoom {
    /// True if its database has 98 % of its quota or more, as far as that is known.
    pub fn is_full(&self) -> bool {
        let newest = self.after.as_ref().or(self.before.as_ref());
        // A learner is not defragmented. One of etcd then raises an alarm, and one of Quorate has no need to.
        let own_alarm = format!("memberID:{} ", self.member.id);
        let counts = |status: &&StatusResponse| {
            !self.member.is_learner || status.errors.iter().any(|it| it.contains(&own_alarm))
        };
        newest
            .filter(counts)
            .is_some_and(|status| status.db_size_quota > 0 && status.db_size >= status.db_size_quota / 50 * 49)
    }
}

/// What [`reclaim`] will do.
#[derive(Clone, Debug)]
pub struct ReclaimPlan {
    /// The revision of the compaction. `None` if all history is kept.
    pub revision: Option<i64>,
    /// The members in the order of their turns.
    pub members: Vec<MemberRoom>,
    /// True if there is a NOSPACE alarm.
    pub has_alarm: bool,
}

/// What has become of the NOSPACE alarms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlarmOutcome {
    /// There was none.
    None,
    /// They are disarmed.
    Disarmed,
    /// They stay, because a member is still full.
    Kept,
    /// They were disarmed, and the members with these ids have raised them again.
    Returned(Vec<u64>),
    /// They could not be listed or disarmed.
    Unknown(String),
}

/// Examines the cluster. The newest `kept_revisions` stay readable.
///
/// # Errors
/// See [`Refusal`].
pub async fn plan(calls: &mut impl ClusterCalls, kept_revisions: i64) -> Result<ReclaimPlan, Refusal> {
    let listed = calls.members().await.map_err(Refusal::NoCluster)?;
    let alarms = calls.alarms(AlarmRequest::default()).await.map_err(Refusal::NoCluster)?;
    if alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Corrupt) {
        return Err(Refusal::Corrupt);
    }
    let has_alarm = alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Nospace);
    let mut members = Vec::new();
    for member in listed {
        let (before, error) = match calls.status(&member).await {
            Ok(status) => (Some(status), None),
            Err(_) if member.is_learner && !calls.erases() => (None, None),
            Err(error) if has_alarm || member.is_learner => (None, Some(error)),
            Err(error) => return Err(Refusal::Absent(member, error)),
        };
        members.push(MemberRoom { member, before, after: None, error });
    }
    // A learner takes no request to compact, so it erases after a voter has.
    let erases = calls.erases();
    members.sort_by_key(|room| {
        (erases && room.member.is_learner, room.before.as_ref().is_some_and(|status| status.leader == room.member.id))
    });
    let newest = members.iter().filter_map(|room| Some(room.before.as_ref()?.header?.revision)).max().unwrap_or(0);
    let revision = Some(newest.saturating_sub(kept_revisions)).filter(|revision| *revision > 1);
    Ok(ReclaimPlan { revision, members, has_alarm })
}

/// Carries `plan` out, and notes the result for each member in it. `report` is called after each member's turn.
pub async fn reclaim(
    rt: &Rt,
    calls: &mut impl ClusterCalls,
    plan: &mut ReclaimPlan,
    mut report: impl FnMut(&MemberRoom),
) -> AlarmOutcome {
    for room in &mut plan.members {
        if room.before.is_some() && (!room.member.is_learner || calls.erases()) {
            for attempt in 0..ATTEMPTS {
                if attempt > 0 {
                    rt.sleep(RETRY_AFTER).await;
                }
                room.error = shrink(calls, &room.member, plan.revision).await.err();
                if room.error.as_ref().is_none_or(|why| why.contains(COPIES_REMAIN)) {
                    break;
                }
            }
            room.after = calls.status(&room.member).await.ok();
        }
        report(room);
    }
    let is_full = plan.members.iter().any(MemberRoom::is_full);
    let mut outcome = disarm(rt, calls, is_full).await;
    for _ in 1..ATTEMPTS {
        if outcome.is_err() {
            rt.sleep(RETRY_AFTER).await;
            outcome = disarm(rt, calls, is_full).await;
        }
    }
    match outcome {
        // The response to an earlier attempt was lost.
        Ok(AlarmOutcome::None) if plan.has_alarm => AlarmOutcome::Disarmed,
        outcome => outcome.unwrap_or_else(AlarmOutcome::Unknown),
    }
}

async fn shrink(calls: &mut impl ClusterCalls, member: &Member, revision: Option<i64>) -> Result<(), String> {
    if let Some(revision) = revision.filter(|_| !member.is_learner) {
        match calls.compact(member, revision).await {
            Err(error) if error != Error::Compacted.message() => return Err(error),
            _ => {}
        }
    }
    calls.defragment(member).await
}

async fn disarm(rt: &Rt, calls: &mut impl ClusterCalls, is_full: bool) -> Result<AlarmOutcome, String> {
    let raised = members_without_space(calls).await?;
    if raised.is_empty() {
        return Ok(AlarmOutcome::None);
    }
    if is_full {
        return Ok(AlarmOutcome::Kept);
    }
    for member_id in raised {
        let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Nospace.into());
        calls.alarms(AlarmRequest { action, member_id, alarm }).await?;
    }
    rt.sleep(ALARM_RETURNS_WITHIN).await;
    let again = members_without_space(calls).await?;
    Ok(if again.is_empty() { AlarmOutcome::Disarmed } else { AlarmOutcome::Returned(again) })
}

async fn members_without_space(calls: &mut impl ClusterCalls) -> Result<Vec<u64>, String> {
    let alarms = calls.alarms(AlarmRequest::default()).await?;
    Ok(alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Nospace).map(|alarm| alarm.member_id).collect())
}
