//! Writes the log: one batch at a time goes to the log's worker, while the next one gathers. The raft loop owns the
//! writer.
//!
//! So a batch grows with the load: when a write comes back, everything that has gathered goes into the next one, with
//! one sync.
//!
//! A write begins only when the volume has room for it. Until then it counts as under way, as on a hanging disk. Only a member
//! that has stepped aside may wait for long, because deletions and alarms wait behind that write.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_proto::raftpb;
use quorate_raft::wal::{Batch, Wal, WalError, WriteCost};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::spawn::{self, Worker, WorkerGone};
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_runtime::{BoxFuture, Rt, invariant_in_tests, tunable};
use quorate_types::{GoDuration, LogIndex, MemberId, Term};

use crate::raft_loop::log_write::{self, NextWrite};
use crate::shared::messages::RaftToApply;

/// If the last write had one entry and was faster than this, the next write of one entry runs on the raft loop's own
/// thread. That saves the hand-over to the log's thread and back. With a single client, the raft loop has nothing else
/// to do meanwhile.
const SHORT_WRITE: Duration = Duration::from_micros(400);

/// A longer write with its sync is logged, as in etcd.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// The time between two attempts of a write that lacks room.
const ROOM_INTERVAL: Duration = Duration::from_millis(100);

/// Owns the log, and runs one write of it at a time.
pub struct LogWriter {
    rt: Rt,
    worker: Arc<dyn Worker>,
    to_apply: mpsc::UnboundedSender<RaftToApply>,
    /// The idle log, or the write under way. `None` only while a method replaces it.
    state: Option<LogWriteState>,
    /// The content of the next write.
    pub next: NextWrite,
    /// The number of the segment that the last write ended in.
    pub segment_seq: u64,
    /// See [`Wal::segment_index`].
    pub segment_index: LogIndex,
    /// The term on the disk after the last write.
    pub term: Term,
    /// The vote on the disk after the last write.
    pub vote: MemberId,
    /// See [`Wal::last_index`], after the last write.
    pub last_index: LogIndex,
    /// How many segments there were after the last write.
    segment_count: usize,
    last: LastWrite,
    /// When the write under way began, without the pauses of the process.
    writing_since: Option<MonoTime>,
    writes_count: u64,
    /// `writes_count` when [`LogWriter::watch_for_quiet`] was last called.
    writes_before_quiet: u64,
    wait_for_room: Arc<WaitForRoom>,
}

/// The ways in which a write that lacks room ends.
#[derive(Default)]
struct WaitForRoom {
    /// The member stops, and nothing is written.
    is_given_up: AtomicBool,
    /// The write begins all the same. If it fails, the member stops, and its next start does not have those entries.
    is_over: AtomicBool,
}

enum LogWriteState {
    Idle(Box<Wal>),
    Writing(BoxFuture<'static, Result<(Box<Wal>, FinishedWrite), WorkerGone>>),
}

/// The size and duration of the last write. They predict whether the next write will be short.
struct LastWrite {
    entries: usize,
    took: Duration,
}

/// A write that has ended.
pub struct FinishedWrite {
    pub result: Result<(), WalError>,
    /// True if the member stops, and nothing was written because there was no room.
    pub is_given_up: bool,
    /// Each `ReadyWork` up to this number is durable now.
    pub number: u64,
    pub cost: WriteCost,
    /// True if the write has run on the raft loop's own thread.
    pub is_short: bool,
    /// True if the write was to be synced.
    syncs: bool,
    /// See [`NextWrite::release_to`]: what the write has left to the next one.
    release_to: LogIndex,
    /// Messages that had to wait for this write.
    pub messages: Vec<raftpb::Message>,
    /// The snapshot that was installed with this write, if there was one.
    pub installed: Option<(LogIndex, Term)>,
}

impl LogWriter {
    /// Writes `wal` on `worker`. The apply loop is asked to switch databases when a snapshot is installed.
    pub fn new(rt: Rt, worker: Arc<dyn Worker>, wal: Box<Wal>, to_apply: mpsc::UnboundedSender<RaftToApply>) -> Self {
        Self {
            rt,
            worker,
            to_apply,
            segment_seq: wal.end().segment_seq,
            segment_index: wal.segment_index(),
            term: Term(wal.hard_state().term()),
            vote: MemberId(wal.hard_state().vote()),
            last_index: wal.last_index(),
            segment_count: wal.segment_count(),
            state: Some(LogWriteState::Idle(wal)),
            next: NextWrite::default(),
            last: LastWrite { entries: 0, took: Duration::MAX },
            writing_since: None,
            writes_count: 0,
            writes_before_quiet: 0,
            wait_for_room: Arc::default(),
        }
    }

    /// The numbers of the segments that existed after the last write.
    pub fn segments(&self) -> RangeInclusive<u64> {
        self.segment_seq + 1 - self.segment_count as u64..=self.segment_seq
    }

    /// True if no write is under way.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, Some(LogWriteState::Idle(_)))
    }

    /// A number that only the write under way has.
    pub(crate) fn write_number(&self) -> Option<u64> {
        self.writing_since.map(|_| self.writes_count)
    }

    /// How long the write under way has taken; zero if there is none.
    pub(crate) fn write_age(&self, now: MonoTime) -> Duration {
        self.writing_since.map_or(Duration::ZERO, |since| now - since)
    }

    /// Notes that the whole process has stood still for `pause`. That is not the disk's fault.
    pub(crate) fn on_pause(&mut self, pause: Duration, now: MonoTime) {
        self.writing_since = self.writing_since.map(|since| (since + pause).min(now));
    }

    /// Waits until the write under way has ended; for ever if there is none. May be cancelled and called again.
    pub async fn written(&mut self) -> Result<FinishedWrite, WorkerGone> {
        let Some(LogWriteState::Writing(write)) = &mut self.state else { return std::future::pending().await };
        let (wal, finished) = write.await?;
        assert!(wal.end().segment_seq >= self.segment_seq, "the numbers of segments rise");
        (self.segment_seq, self.segment_count) = (wal.end().segment_seq, wal.segment_count());
        self.segment_index = wal.segment_index();
        if finished.result.is_ok() {
            invariant_in_tests!(
                finished.is_given_up || finished.installed.is_none() || wal.is_synced(),
                "an installed snapshot is durable"
            );
            self.term = Term(wal.hard_state().term());
            (self.vote, self.last_index) = (MemberId(wal.hard_state().vote()), wal.last_index());
        }
        self.state = Some(LogWriteState::Idle(wal));
        self.writing_since = None;
        self.next.release_to = self.next.release_to.max(finished.release_to);
        if finished.syncs {
            self.last.took = finished.cost.writing + finished.cost.syncing;
            if self.last.took > SLOW_SYNC {
                let (took, expected_duration) = (GoDuration::from(self.last.took), GoDuration::from(SLOW_SYNC));
                tracing::warn!(%took, %expected_duration, "slow fdatasync");
            }
        }
        Ok(finished)
    }

    /// Starts the next write, unless one is under way. Returns the number of the newest `ReadyWork` that the write
    /// makes durable. `sends_heartbeats` says that the raft loop's thread must not wait for the disk.
    pub fn start(&mut self, sends_heartbeats: bool) -> Option<u64> {
        let wal = match self.state.take().expect("never left empty") {
            LogWriteState::Idle(wal) => wal,
            writing @ LogWriteState::Writing(_) => {
                self.state = Some(writing);
                return None;
            }
        };
        let mut next = std::mem::take(&mut self.next);
        let (number, messages) = (next.number, std::mem::take(&mut next.messages));
        invariant_in_tests!(messages.is_empty() || next.is_due(), "messages wait only for a write that they need");
        // The last write must have had one entry, too: under load, a single entry is only the beginning of a large
        // batch.
        let is_short = next.entries.len() == 1
            && self.last.entries == 1
            && self.last.took < tunable!("short-write-time", SHORT_WRITE, ms = 0..=5)
            && !sends_heartbeats;
        if next.is_due() {
            // A write of only a commit index says nothing about the load, so it does not count.
            self.last.entries = next.entries.len();
        }
        self.writes_count += 1;
        let syncs = next.syncs();
        let installed = next.install.as_ref().map(|metadata| (LogIndex(metadata.index()), Term(metadata.term())));
        let (worker, to_apply) = (Arc::clone(&self.worker), self.to_apply.clone());
        let (rt, wait) = (self.rt.clone(), Arc::clone(&self.wait_for_room));
        self.writing_since = Some(self.rt.mono_now());
        self.state = Some(LogWriteState::Writing(Box::pin(async move {
            let (mut wal, result) = write_when_it_fits(&rt, &*worker, wal, next, is_short, &wait).await?;
            let (is_given_up, cost) = (result.is_none(), wal.take_cost());
            let result = result.unwrap_or(Ok(LogIndex(0)));
            let (release_to, result) = (result.as_ref().copied().unwrap_or_default(), result.map(drop));
            let finished =
                FinishedWrite { result, is_given_up, number, cost, is_short, syncs, release_to, messages, installed };
            if let (Some((index, _)), Ok(()), false) = (installed, &finished.result, is_given_up) {
                let (reply, switched) = oneshot::channel();
                let _ = to_apply.send(RaftToApply::Install { index, reply });
                // An error means that the store failed, and the member stops.
                switched.await.map_err(|_gone| WorkerGone)?;
            }
            Ok((wal, finished))
        })));
        Some(number)
    }

    /// Lets a write that lacks room end, because the member stops.
    pub(crate) fn stop_waiting_for_room(&self) {
        self.wait_for_room.is_given_up.store(true, Ordering::Relaxed);
    }

    /// Says whether the write under way may still wait for room.
    pub(crate) fn let_wait_for_room(&self, may_wait: bool) {
        self.wait_for_room.is_over.store(!may_wait, Ordering::Relaxed);
    }

    /// True if the log is idle and a commit index waits for the next write.
    pub(crate) fn has_commit_to_write(&self) -> bool {
        self.is_idle() && self.next.hard_state.is_some()
    }

    /// Begins to watch for a quiet time; see [`LogWriter::was_quiet`].
    pub fn watch_for_quiet(&mut self) {
        self.writes_before_quiet = self.writes_count;
    }

    /// True if no write was started since [`LogWriter::watch_for_quiet`].
    pub fn was_quiet(&self) -> bool {
        self.writes_count == self.writes_before_quiet
    }

    /// Writes the commit index before a clean stop, for other tools that read the log.
    ///
    /// Writes nothing if a received snapshot still waits for its write: the commit index and the entries lie beyond the
    /// log's end then. The leader has no confirmation of that snapshot, and sends it again.
    pub(crate) async fn write_last(mut self) {
        let NextWrite { hard_state, entries, release_to, snapshot_record, install, .. } = self.next;
        // No start would continue the removal of segments. If a record waits, `release_to` holds only after it.
        let release_to = Some(release_to).filter(|to| *to > LogIndex(0) && snapshot_record.is_none());
        if install.is_none()
            && let Some(LogWriteState::Idle(mut wal)) = self.state.take()
            && (hard_state.is_some() || release_to.is_some())
        {
            let written = spawn::run_on(&*self.worker, move || {
                if hard_state.is_some() {
                    wal.append(&Batch { hard_state, entries, sync: true })?;
                    invariant_in_tests!(
                        wal.hard_state().commit() <= wal.last_index().0,
                        "the WAL has every committed entry"
                    );
                }
                release_to.map_or(Ok(()), |to| wal.release_below(to))
            });
            if let Ok(Err(error)) = written.await {
                tracing::warn!(error = %error, "the last write of the log failed");
            }
        }
    }
}

/// Writes `next` on `worker` as soon as the volume has room for it. The result is `None` if it is given up before.
async fn write_when_it_fits(
    rt: &Rt,
    worker: &dyn Worker,
    mut wal: Box<Wal>,
    mut next: NextWrite,
    is_short: bool,
    wait: &WaitForRoom,
) -> Result<(Box<Wal>, Option<Result<LogIndex, WalError>>), WorkerGone> {
    let mut has_waited = false;
    loop {
        let is_over = has_waited && wait.is_over.load(Ordering::Relaxed);
        let job = move || {
            let lacking_bytes = next.lacking_bytes(&wal);
            let result = (lacking_bytes == 0 || is_over).then(|| log_write::write(&mut wal, std::mem::take(&mut next)));
            (wal, next, lacking_bytes, result)
        };
        let (lacking_bytes, result);
        (wal, next, lacking_bytes, result) = match is_short && !has_waited {
            true => spawn::run_short_on(worker, job).await?,
            false => spawn::run_on(worker, job).await?,
        };
        if result.is_some() || wait.is_given_up.load(Ordering::Relaxed) {
            return Ok((wal, result));
        }
        if !std::mem::replace(&mut has_waited, true) {
            tracing::warn!(lacking_bytes, "no room on the disk: the log will be written when there is room");
        }
        rt.sleep(ROOM_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use futures_util::FutureExt as _;
    use quorate_proto::walpb;
    use quorate_raft::wal::test_disk::TestDisk;
    use quorate_raft::wal::{SnapshotPosition, WalOptions};

    use super::*;

    /// Stops a writer with `next` still to write, over a log of the entries 1 to 9, of which 8 are committed. Returns
    /// the commit index that the next start finds.
    fn commit_after_a_stop(next: NextWrite) -> u64 {
        let (dir, rt) = (Path::new("/log"), TestDisk::default().rt());
        let options = WalOptions { segment_bytes: 1 << 16, unsafe_no_fsync: false };
        let mut wal = Wal::create(rt.clone(), dir, walpb::Metadata::default(), options).unwrap();
        wal.append(&Batch { hard_state: hard_state(8), entries: (1..=9).map(entry).collect(), sync: true }).unwrap();
        let mut writer = LogWriter::new(rt.clone(), rt.worker("wal"), Box::new(wal), mpsc::unbounded_channel().0);
        writer.next = next;
        writer.write_last().now_or_never().expect("the test's disk runs a job at once");
        let (_wal, recovered) = Wal::open(rt, dir, SnapshotPosition::START, LogIndex(0), options).unwrap();
        recovered.hard_state.commit()
    }

    fn entry(index: u64) -> raftpb::Entry {
        raftpb::Entry { term: Some(3), index: Some(index), ..raftpb::Entry::default() }
    }

    fn hard_state(commit: u64) -> Option<raftpb::HardState> {
        Some(raftpb::HardState { term: Some(3), vote: Some(2), commit: Some(commit) })
    }

    #[test]
    fn a_pause_of_the_process_does_not_count_as_time_of_the_write() {
        let (rt, second) = (TestDisk::default().rt(), Duration::from_secs(1));
        let options = WalOptions { segment_bytes: 1 << 16, unsafe_no_fsync: false };
        let wal = Wal::create(rt.clone(), Path::new("/log"), walpb::Metadata::default(), options).unwrap();
        let mut writer = LogWriter::new(rt.clone(), rt.worker("wal"), Box::new(wal), mpsc::unbounded_channel().0);
        let at = |secs: u32| MonoTime::from_nanos(0) + secs * second;
        writer.writing_since = Some(at(1));
        writer.on_pause(5 * second, at(8));
        assert_eq!(writer.write_age(at(8)), 2 * second);
        writer.on_pause(5 * second, at(9));
        assert_eq!(writer.write_age(at(9)), Duration::ZERO, "the pause began before the write");
    }

    #[test]
    fn a_stop_writes_the_last_commit_index() {
        assert_eq!(commit_after_a_stop(NextWrite { hard_state: hard_state(9), ..NextWrite::default() }), 9);
    }

    /// Raft accepts a snapshot while a write is under way, and the member stops before the next write begins.
    #[test]
    fn a_stop_before_the_write_of_a_snapshot_leaves_a_log_that_can_be_opened() {
        for entries in [vec![], vec![entry(51)]] {
            let install = Some(raftpb::SnapshotMetadata { conf_state: None, index: Some(50), term: Some(3) });
            let next = NextWrite { hard_state: hard_state(50), entries, install, ..NextWrite::default() };
            assert_eq!(commit_after_a_stop(next), 8);
        }
    }
}
