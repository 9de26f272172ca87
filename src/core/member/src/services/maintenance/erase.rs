//! Removes compacted values from all files of this member, within an hour by itself, and at once for
//! `quoratectl reclaim --erase`.
//!
//! A trim or a defragmentation leaves none in the database. The log has each value until its segment goes, and a segment goes only
//! when the database durably holds an entry of a later one. So entries without an effect are proposed until that is so.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::disk::remove_all;
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_runtime::{Rt, bug, mark, tunable};
use quorate_types::{Error, LogIndex, Revision};

use super::defragment::Defragmenter;
use crate::calls::proposer::Proposer;
use crate::config::MemberConfig;
use crate::data::files::kept;
use crate::shared::messages::{ApplyCommand, DefragmentError, RaftCommand};

const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// Four steps are enough, unless the disk is slow to prepare a segment.
const STEPS_MAX: u32 = 300;

/// The time between two rounds of [`Eraser::run`]. A compacted value is gone after two of them, and the log still serves a
/// follower that is behind by less than one.
const ROUND: Duration = Duration::from_secs(20 * 60);
/// The first round comes after this part of that time, and so does one that follows a failure.
const SHORT_ROUND_PART: u32 = 20;

/// Defragments, and then has the raft loop remove the log's segments.
pub struct Eraser {
    pub defragmenter: Defragmenter,
    pub proposer: Arc<Proposer>,
    pub raft_commands: mpsc::UnboundedSender<RaftCommand>,
}

impl Eraser {
    /// Erases in rounds, without end. If there was a compaction, a round *seals* the log's segments with a snapshot record
    /// after them. The next round removes them.
    pub async fn run(&self) {
        let Defragmenter { reader, disk_room, apply_commands, .. } = &self.defragmenter;
        let round = || tunable!("erase-round", ROUND, ms = 3_000..=60_000);
        // The last process may have sealed segments. The log was opened after them, so no entry need be given up.
        let mut sealed_at = (reader.view().compact_revision() > Revision(0)).then_some(LogIndex(0));
        let (mut sealed_for, mut pause) = (Revision(0), round() / SHORT_ROUND_PART);
        loop {
            disk_room.rt.sleep(std::mem::replace(&mut pause, round())).await;
            if let Some(index) = sealed_at.take() {
                mark!("log_expired");
                // The loops end only when the member stops.
                let _ = self.raft_commands.send(RaftCommand::ExpireLog(index));
                let _ = apply_commands.send(ApplyCommand::Trim);
            }
            let compacted = reader.view().compact_revision();
            if compacted > sealed_for {
                match self.seal().await {
                    Ok(Some(index)) => (sealed_at, sealed_for) = (Some(index), compacted),
                    // A member without a quorum or without room says so elsewhere.
                    Ok(None) | Err(_) => pause /= SHORT_ROUND_PART,
                }
            }
        }
    }

    /// Returns the index of a snapshot record that follows all present segments; `None` if no new segment begins.
    async fn seal(&self) -> Result<Option<LogIndex>, Error> {
        if !self.defragmenter.disk_room.can_spare_a_segment().await {
            return Ok(None);
        }
        let last = *self.segments().await?.end();
        for _ in 0..STEPS_MAX {
            if let Some(index) = self.ask(|reply| RaftCommand::SealSegments(last, reply)).await? {
                return Ok(Some(index));
            }
            self.step().await?;
        }
        Ok(None)
    }

    /// Returns when no file has a value that was compacted before the call. Fails at the end if a copy may have one.
    pub async fn erase(&self) -> Result<(), DefragmentError> {
        self.defragmenter.linearizer.linearize().await?;
        let last = *self.segments().await?.end();
        self.defragmenter.defragment().await?;
        let removed = self
            .defragmenter
            .disk_room
            .on_worker(|rt, config| kept::places(config).iter().try_for_each(|kept| remove_all(&**rt, kept)));
        removed
            .await
            .map_err(|error| DefragmentError::Failed(format!("the files that were moved aside: {error}").into()))?;
        self.shed_to(last).await?;
        let why = match self.defragmenter.disk_room.on_worker(copies).await {
            Ok(copies) if copies.is_empty() => return Ok(()),
            // `quorate_client::reclaim` knows the first words, and does not try again.
            Ok(copies) => format!("copies of its earlier files remain; remove {}", copies.join(" and ")),
            Err(error) => format!("cannot look for copies of its earlier files: {error}"),
        };
        Err(DefragmentError::Failed(why.into()))
    }

    /// Returns when the log has none of its present segments.
    pub async fn shed_log(&self) -> Result<(), DefragmentError> {
        self.shed_to(*self.segments().await?.end()).await
    }

    async fn shed_to(&self, last: u64) -> Result<(), DefragmentError> {
        for _ in 0..STEPS_MAX {
            if *self.segments().await?.start() > last || bug!("erased-value-stays-in-the-log") {
                mark!("log_erased");
                return Ok(());
            }
            // The loops end only when the member stops, and then the proposal fails.
            let _ = self.raft_commands.send(RaftCommand::ShedSegments(last));
            self.step().await?;
        }
        Err(DefragmentError::Failed("the log still has its old segments: is there room for a new one?".into()))
    }

    /// Has a further entry written to the log and to the database.
    async fn step(&self) -> Result<(), Error> {
        self.proposer.propose_nothing().await?;
        let _ = self.defragmenter.apply_commands.send(ApplyCommand::Flush);
        self.defragmenter.disk_room.rt.sleep(tunable!("erase-step-interval", STEP_INTERVAL, ms = 10..=200)).await;
        Ok(())
    }

    async fn segments(&self) -> Result<RangeInclusive<u64>, Error> {
        self.ask(RaftCommand::Segments).await
    }

    async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> RaftCommand) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        self.raft_commands.send(command(reply)).map_err(|_gone| Error::Stopped)?;
        response.await.map_err(|_gone| Error::Stopped)
    }
}

/// The copies that a conversion, an etcd or an operator has left beside the member's files. They may be the only way
/// back, so only the operator removes them.
fn copies(rt: &Rt, config: &MemberConfig) -> io::Result<Vec<String>> {
    let places: [(_, &[&str]); 4] = [
        (config.data_dir.clone(), &["member.", "member-", "member_"]),
        (config.member_dir(), &["snap.", "wal."]),
        (config.snap_dir(), &["snap.", "db.left-by-etcd", "db.kept"]),
        (config.wal_path(), &["log."]),
    ];
    // `--wal-dir`, or the target of a link, may have such a name too.
    let in_use = [rt.real_path(&config.snap_dir())?, rt.real_path(&config.wal_path())?];
    let mut found = Vec::new();
    for (dir, prefixes) in places {
        for name in rt.list_dir(&dir)?.iter().filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix))) {
            let path = dir.join(name);
            if !rt.real_path(&path).is_ok_and(|real| in_use.iter().any(|used| used.starts_with(&real))) {
                found.push(path.display().to_string());
            }
        }
    }
    Ok(found)
}
