//! The task that watches the free space. `background` starts the task. It measures the free space at regular times, and
//! whenever a flush finds less than the reserve free.
//!
//! A member that lacks room *steps aside* if the others can go on without it: it gives up leadership, and then takes no
//! message of Raft, as if it were cut off. Otherwise it takes part, and raises the NOSPACE alarm. It asks again at each
//! look, so it comes back if another voter fails, and takes its alarm back if that voter returns.
//!
//! The task takes this member's alarm back, whoever has raised it, once the quota has room and the disk is no reason for it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{Rt, mark, select};
use quorate_store::StoreReader;
use quorate_types::MemberId;

use super::others::{self, Others};
use super::{CLOSE_LOOK_INTERVAL, DiskRoom, LOOK_INTERVAL, is_raised_by, reserve_bytes, stand_in};
use crate::calls::linearizer::Linearizer;
use crate::calls::proposer::Proposer;
use crate::config::MemberConfig;
use crate::services::maintenance::quota;
use crate::status::PublishedStatus;
use crate::status::health::Room;
use crate::stopping::StopSignal;

/// The quota must have had room for this long. Scripts that compact and then disarm expect to find the alarm.
const ROOM_LASTS: Duration = Duration::from_secs(2);

/// The others have this many election timeouts to find a leader without this member.
const ELECTION_TIMEOUTS_MAX: u32 = 4;

/// The task that acts when the disk is nearly full, and when there is room again.
pub struct DiskRoomMonitor {
    pub rt: Rt,
    pub own: MemberId,
    pub config: Arc<MemberConfig>,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub linearizer: Arc<Linearizer>,
    pub proposer: Arc<Proposer>,
    pub stopping: Arc<StopSignal>,
}

/// What the task knows from its earlier looks.
struct MonitorState {
    /// When this member last proposed the alarm for its disk.
    raised_at: Option<MonoTime>,
    /// When the quota last lacked room.
    full_at: Option<MonoTime>,
    /// Since when the others have had room, but no leader.
    leaderless_since: Option<MonoTime>,
    /// The lowest `dbSizeInUse` since this member was last needed without room. `None` if it was not, or has room again.
    needed_at_bytes: Option<u64>,
}

impl DiskRoomMonitor {
    /// Runs until the member stops.
    pub async fn run(self) {
        let worker = self.rt.worker("disk-room");
        let room = DiskRoom { rt: self.rt.clone(), config: Arc::clone(&self.config), worker };
        select! {
            biased;
            () = self.stopping.asked() => {}
            () = self.watch(&room) => {}
            () = stand_in::for_unable_members(&self) => {}
        }
    }

    async fn watch(&self, room: &DiskRoom) {
        let mut had_failed = false;
        let mut state = MonitorState { raised_at: None, full_at: None, leaderless_since: None, needed_at_bytes: None };
        let mut interval = CLOSE_LOOK_INTERVAL;
        loop {
            select! {
                biased;
                () = self.rt.sleep(interval) => {}
                // Fast clients can write more than the reserve between two looks.
                () = self.status.disk_is_short.notified() => {}
            }
            interval = LOOK_INTERVAL;
            match self.look(room, &mut state).await {
                Ok(free_bytes) => {
                    had_failed = false;
                    let grows = !self.is_raised() && self.room() != Room::Spared;
                    if free_bytes < 4 * reserve_bytes(&self.config) && grows {
                        interval = CLOSE_LOOK_INTERVAL;
                    }
                }
                Err(error) => {
                    // While its looks fail, this member cannot take its alarm back. So the others must be free to.
                    self.status.is_needed_without_room.store(false, Ordering::Relaxed);
                    if !std::mem::replace(&mut had_failed, true) {
                        tracing::warn!(error = %error, "cannot watch the room on the disk; trying again");
                    }
                }
            }
        }
    }

    /// Steps aside or returns, and raises the alarm or takes it back, if that is due. Returns the free bytes.
    async fn look(&self, room: &DiskRoom, state: &mut MonitorState) -> io::Result<u64> {
        stand_in::for_removed_members(self).await;
        let reserve_bytes = reserve_bytes(&self.config);
        let free_bytes = room.free_bytes().await?;
        if self.status.has_exceeded_quota.swap(false, Ordering::Relaxed) || !self.quota_has_room() {
            state.full_at = Some(self.rt.mono_now());
        }
        let before = self.room();
        // An alarm from before the start is for the disk, unless the quota explains it.
        let has_lacked = before != Room::Enough || state.full_at.is_none() && self.is_raised();
        let lacks_room = free_bytes < if has_lacked { 2 * reserve_bytes } else { reserve_bytes };
        // Set before the others are asked: of two members that fill up together, at least one learns of the other.
        let taking_part = if lacks_room { Room::Short } else { Room::Enough };
        if before != Room::Spared {
            self.set_room(taking_part);
        }
        let is_needed = if lacks_room { self.is_needed(state).await } else { Some(true) };
        let Some(is_needed) = is_needed else { return Ok(free_bytes) };
        self.status.is_needed_without_room.store(lacks_room && is_needed, Ordering::Relaxed);
        let in_use_bytes = self.reader.view().db_size_in_use_bytes();
        let lowest_bytes = state.needed_at_bytes.map(|bytes| bytes.min(in_use_bytes));
        state.needed_at_bytes = if is_needed { lacks_room.then_some(in_use_bytes) } else { lowest_bytes };
        // A full cluster is being emptied, and the others have got room first. This member must hear the rest.
        let hears_on = lowest_bytes.is_some_and(|bytes| in_use_bytes < bytes + reserve_bytes / 4);
        if is_needed && before == Room::Spared {
            self.set_room(taking_part);
            let reason = if lacks_room { "the others are no majority without it" } else { "there is room again" };
            tracing::info!(free_bytes, reason, "this member takes part in its cluster again");
        }
        if lacks_room && is_needed {
            self.raise(state, free_bytes).await;
        } else if self.is_raised() && state.full_at.is_none_or(|at| self.rt.mono_now() - at >= ROOM_LASTS) {
            let why = if lacks_room { "the others can go on alone" } else { "there is room again" };
            tracing::info!(member_id = %self.own, free_bytes, in_use_bytes, "{why}: taking the NOSPACE alarm back");
            match state.full_at {
                Some(_) => mark!("quota_alarm_taken_back"),
                None => mark!("disk_alarm_taken_back"),
            }
            self.propose_alarm(AlarmAction::Deactivate, self.own).await;
        } else if lacks_room && !hears_on {
            self.step_aside(state, free_bytes).await;
        }
        Ok(free_bytes)
    }

    /// True if the cluster has no majority with room without this member. `None` while that is unclear.
    async fn is_needed(&self, state: &mut MonitorState) -> Option<bool> {
        let members = self.reader.view().members().to_vec();
        if members.iter().find(|member| member.id == self.own).is_some_and(|own| own.is_learner) {
            // One that has stepped aside does not hear of its promotion. But only voters are asked for a vote.
            return Some(self.status.was_asked_to_vote.load(Ordering::Relaxed));
        }
        let others = others::ask(&self.rt, &[self.own], members.clone(), self.config.peer_dial_timeout()).await;
        let (now, since) = (self.rt.mono_now(), state.leaderless_since.take());
        match others {
            Others::Majority => return Some(false),
            Others::TooFew => {}
            Others::Leaderless => {
                let since = *state.leaderless_since.insert(since.unwrap_or(now));
                if now - since <= ELECTION_TIMEOUTS_MAX * self.config.election_timeout() {
                    return None;
                }
            }
        }
        Some(!Box::pin(others::ask_through(&self.rt, self.own, &members, &self.config)).await)
    }

    async fn raise(&self, state: &mut MonitorState, free_bytes: u64) {
        // A member that does not know the members yet may be a learner.
        if self.is_raised() || self.reader.view().members().iter().all(|it| it.id != self.own || it.is_learner) {
            return;
        }
        tracing::warn!(
            free_bytes,
            reserve_bytes = reserve_bytes(&self.config),
            "the disk is nearly full: raising the NOSPACE alarm; it is taken back when twice the reserve is free"
        );
        mark!("disk_alarm_raised");
        self.propose_alarm(AlarmAction::Activate, self.own).await;
        state.raised_at = Some(self.rt.mono_now());
    }

    async fn step_aside(&self, state: &mut MonitorState, free_bytes: u64) {
        if self.room() == Room::Spared {
            return;
        }
        // From then on this member would not learn that its alarm stands, and an etcd does not take it back. The proposing
        // member gives a proposal up after the request timeout, and so does the leader to which it was forwarded.
        let may_come = state.raised_at.is_some_and(|at| self.rt.mono_now() - at < 3 * self.config.request_timeout());
        if may_come && (self.linearizer.linearize().await.is_err() || self.is_raised()) {
            return;
        }
        mark!("member_steps_aside");
        tracing::warn!(
            free_bytes,
            reserve_bytes = reserve_bytes(&self.config),
            "the disk is nearly full: this member stops serving until twice the reserve is free"
        );
        self.set_room(Room::Spared);
        // The others may need an election now.
        state.leaderless_since = None;
    }

    /// Only this task changes it.
    fn room(&self) -> Room {
        self.status.health.findings().room
    }

    fn set_room(&self, room: Room) {
        self.status.health.findings().room = room;
    }

    /// True if this member's NOSPACE alarm stands.
    fn is_raised(&self) -> bool {
        is_raised_by(&self.reader, self.own)
    }

    pub(super) fn quota_has_room(&self) -> bool {
        quota::has_room(&self.config, &self.reader)
    }

    pub(super) async fn propose_alarm(&self, action: AlarmAction, accused: MemberId) {
        if let Err(error) = self.proposer.propose_alarm(action, AlarmType::Nospace, accused).await {
            tracing::warn!(%error, "could not change the NOSPACE alarm; trying again");
        }
    }
}
