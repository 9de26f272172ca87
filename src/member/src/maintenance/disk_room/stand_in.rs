//! Takes back the NOSPACE alarms of members that cannot do so themselves. It runs in the task of `monitor`.
//!
//! A member that is down cannot, and one without room may be stuck at a snapshot, and never see its own alarm.
//!
//! Of such a member, only an alarm for the disk is taken back, and the log does not tell that from one for the quota.
//! So the member tells the others (`others::tell_of_alarm`), and each of them keeps a note, as the member itself does.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{Rt, mark, select};
use quorate_types::MemberId;

use super::monitor::{DiskRoomMonitor, NOTE, remove_note, write_note};
use super::others::{self, Others};
use super::{DiskRoom, LOOK_INTERVAL, is_raised_by};
use crate::config::MemberConfig;
use crate::peers::report::{self, Question, Reply};

/// Takes back the disk's alarm of a member that is down or lacks room, when that member would. Never returns.
pub async fn for_unable_members(monitor: &DiskRoomMonitor, room: &DiskRoom) {
    let mut noted = loop {
        match room.on_worker(read_notes).await {
            Ok(noted) => break noted,
            Err(_) => monitor.rt.sleep(LOOK_INTERVAL).await,
        }
    };
    // When each alarm was last known to be for the disk.
    let mut known_at = BTreeMap::from_iter(noted.iter().map(|accused| (*accused, monitor.rt.mono_now())));
    let mut news = monitor.status.disk_alarms.subscribe();
    loop {
        select! {
            biased;
            () = monitor.rt.sleep(LOOK_INTERVAL) => {}
            // This member may be the only witness, and die soon.
            () = async { drop(news.wait_for(|told| !told.is_empty()).await) } => {}
        }
        let told = monitor.status.disk_alarms.send_replace(BTreeSet::new());
        known_at.extend(told.into_iter().map(|accused| (accused, monitor.rt.mono_now())));
        // The notes matter only after a restart, and the next look tries again.
        if let Err(error) = update_notes(room, &mut noted, known_at.keys().copied().collect()).await {
            tracing::debug!(%error, "cannot note which members have an alarm for their disks");
        }
        for (accused, at) in std::mem::take(&mut known_at) {
            known_at.extend(Box::pin(look_at(monitor, accused, at)).await.map(|at| (accused, at)));
        }
    }
}

/// Takes the alarm back if that is due. Returns the new `known_at`, or `None` if a later alarm may be for the quota.
async fn look_at(monitor: &DiskRoomMonitor, accused: MemberId, known_at: MonoTime) -> Option<MonoTime> {
    let (rt, limit) = (&monitor.rt, monitor.config.peer_dial_timeout());
    let (members, stands) = (monitor.reader.view().members().to_vec(), is_raised_by(&monitor.reader, accused));
    let trouble = match members.iter().find(|member| stands && member.id == accused) {
        Some(member) => match report::ask(rt, &member.peer_urls, &Question::KeepsAlarm, limit).await {
            None => Some("is down"),
            // It sees the cluster differently, and would raise the alarm again at once.
            Some(answer) if answer.reply == Reply::KeepsAlarm => return Some(rt.mono_now()),
            Some(answer) => (answer.reply == Reply::NoRoom).then_some("lacks room"),
        },
        None => None,
    };
    let Some(trouble) = trouble else {
        // As with the member's own note, an alarm may still be on its way through the log.
        let is_over = rt.mono_now() - known_at >= 3 * monitor.config.request_timeout()
            && is_confirmed(monitor, accused, stands).await;
        return (!is_over).then_some(known_at);
    };
    if others::ask(rt, &[accused], members, limit).await == Others::Majority
        && is_confirmed(monitor, accused, stands).await
        && !may_be_for_the_quota(monitor)
    {
        tracing::info!(member_id = %accused, "taking back the NOSPACE alarm of a member that {trouble}: the others have room");
        mark!("alarm_of_a_dead_member_taken_back");
        monitor.propose_alarm(AlarmAction::Deactivate, accused).await;
    }
    Some(rt.mono_now())
}

/// True if the quota would refuse a large request. A member that was down may have the note of an earlier alarm.
fn may_be_for_the_quota(monitor: &DiskRoomMonitor) -> bool {
    let needed_bytes = monitor.reader.view().db_size_bytes() + monitor.config.max_request_bytes as u64;
    monitor.config.quota_bytes.is_some_and(|quota_bytes| needed_bytes >= quota_bytes)
}

/// True if the newest state, too, says of the alarm that it `stands`, or that it does not.
async fn is_confirmed(monitor: &DiskRoomMonitor, accused: MemberId, stands: bool) -> bool {
    monitor.linearizer.linearize().await.is_ok() && is_raised_by(&monitor.reader, accused) == stands
}

async fn update_notes(room: &DiskRoom, noted: &mut BTreeSet<MemberId>, wanted: BTreeSet<MemberId>) -> io::Result<()> {
    for accused in &wanted ^ &*noted {
        let name = format!("{NOTE}.{:x}", accused.0);
        if wanted.contains(&accused) {
            room.on_worker(move |rt, config| write_note(rt, config, &name)).await?;
            noted.insert(accused);
        } else {
            room.on_worker(move |rt, config| remove_note(rt, config, &name)).await?;
            noted.remove(&accused);
        }
    }
    Ok(())
}

fn read_notes(rt: &Rt, config: &MemberConfig) -> io::Result<BTreeSet<MemberId>> {
    let id_in = |name: &String| u64::from_str_radix(name.strip_prefix(NOTE)?.strip_prefix('.')?, 16).ok();
    Ok(rt.list_dir(&config.member_dir())?.iter().filter_map(id_in).map(MemberId).collect())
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
