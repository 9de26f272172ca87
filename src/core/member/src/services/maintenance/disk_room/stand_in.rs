//! Takes back the NOSPACE alarms of members that cannot do so themselves. It runs in the task of `monitor`.
//!
//! A member that is down cannot, and one without room may be stuck at a snapshot, and never see its own alarm.

use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_runtime::mark;
use quorate_store::Member as StoredMember;
use quorate_types::MemberId;

use super::monitor::DiskRoomMonitor;
use super::others::{self, Others};
use super::{LOOK_INTERVAL, is_raised_by};
use crate::peers::report::{self, Question, Reply};

/// Takes back the alarm of a member that is down or lacks room, when that member would. Never returns.
pub async fn for_unable_members(monitor: &DiskRoomMonitor) {
    loop {
        monitor.rt.sleep(LOOK_INTERVAL).await;
        let members = monitor.reader.view().members().to_vec();
        for accused in members.iter().filter(|member| member.id != monitor.own) {
            if is_raised_by(&monitor.reader, accused.id) && monitor.quota_has_room() {
                Box::pin(look_at(monitor, accused, &members)).await;
            }
        }
    }
}

async fn look_at(monitor: &DiskRoomMonitor, accused: &StoredMember, members: &[StoredMember]) {
    let (rt, limit) = (&monitor.rt, monitor.config.peer_dial_timeout());
    let trouble = match report::ask(rt, &accused.peer_urls, &Question::KeepsAlarm, limit).await {
        None => "is down",
        Some(response) if response.reply == Reply::NoRoom => "lacks room",
        // It takes its alarm back itself, or it would raise the alarm again at once.
        Some(_) => return,
    };
    if others::ask(rt, &[accused.id], members.to_vec(), limit).await == Others::Majority
        && monitor.linearizer.linearize().await.is_ok()
        && is_raised_by(&monitor.reader, accused.id)
        && monitor.quota_has_room()
    {
        tracing::info!(
            member_id = %accused.id,
            in_use_bytes = monitor.reader.in_use_bytes(),
            "taking back the NOSPACE alarm of a member that {trouble}: the others have room"
        );
        mark!("alarm_of_a_dead_member_taken_back");
        monitor.propose_alarm(AlarmAction::Deactivate, accused.id).await;
    }
}

/// The leader takes back any alarm of a removed member: no operator can make room for it. If a remaining member lacks
/// room too, it has raised an alarm of its own.
pub async fn for_removed_members(monitor: &DiskRoomMonitor) {
    if !monitor.status.is_leader() {
        return;
    }
    let view = monitor.reader.view();
    let is_removed = |accused: &MemberId| view.removed().binary_search(accused).is_ok();
    let raised = view.alarms().iter().filter(|raised| raised.alarm() == AlarmType::Nospace);
    for accused in raised.map(|raised| MemberId(raised.member_id)).filter(is_removed) {
        tracing::info!(removed_member_id = %accused, "taking back the NOSPACE alarm of a member that was removed");
        mark!("alarm_of_a_removed_member_taken_back");
        monitor.propose_alarm(AlarmAction::Deactivate, accused).await;
    }
}
