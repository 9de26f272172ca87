//! Finds the series that this member's log belongs to, and appends pieces to it.
//!
//! A piece begins directly after an entry that the series is known to have. So a series gets no hole, whichever
//! members write at the same time, and whichever of their calls take effect. An entry stays in the backlog until a listing has
//! shown it, so a piece that the store has accepted and dropped is written again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::{bug, invariant_in_tests, mark, tunable};
use quorate_types::MemberId;
use quorate_types::lineage::Lineage;

use super::{Archiver, Position, ownership, secrecy, turns};
use crate::backlog::Chunk;
use crate::error::ArchiveError;
use crate::format::Record;
use crate::format::Version;
use crate::names::{self, PieceName, SeriesId, SeriesName, Stamp};

/// About the size of the largest piece.
const PIECE_BYTES: usize = 4 << 20;
/// The time between two looks while something is amiss, and while all is well. Long intervals between pieces stretch both.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(4);
const CALM_LOOK_EVERY: Duration = Duration::from_secs(10);
const LOOK_INTERVALS: u32 = 8;
/// Something is amiss if an entry waits this much longer than the interval between pieces.
const USUAL_DELAY: Duration = Duration::from_secs(2);
/// A member stands in after this many looks at which the archive lacked its entries and had no new ones.
const STALLED_LOOKS: u32 = 2;
/// For this time after an election every member writes. The new leader may just have started, and then lacks the entries
/// that the old one had not archived.
const HELP_TIME: Duration = Duration::from_secs(5);
/// For this time a new leader waits for such help, before it begins a series.
const HELP_AWAITED: Duration = Duration::from_secs(3);
/// Only this many of the newest series are examined.
const CANDIDATES: usize = 3;
/// The pause after a failure, at least.
const FAILURE_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct PieceWriter<'a> {
    of: &'a Archiver,
    /// Only series with a higher id may be joined.
    floor: Option<SeriesId>,
    /// True until a forced member has begun a series.
    joins_none: bool,
    /// The series of all clusters, as they were last listed.
    all: Vec<SeriesName>,
    /// A series that this member has tried to begin. The store may have taken its name although the call failed, and readers
    /// take a name without objects for a loss.
    attempted: Option<SeriesId>,
    /// The outline of the lineage that this member has written last, with its series.
    told: Option<(SeriesId, Lineage)>,
    /// The end of the last piece that this member has written or seen.
    end: Option<(SeriesId, Stamp)>,
    /// True if the last look found all well. The next one then lists only the own series.
    is_calm: bool,
    looked_at: Option<MonoTime>,
    stalled_looks: u32,
    stands_in: bool,
    /// The term and the leader at the last step, and since when they are so.
    leadership: (u64, Option<MemberId>),
    leadership_since: MonoTime,
}

impl<'a> PieceWriter<'a> {
    pub fn new(of: &'a Archiver, was_forced: bool) -> Self {
        Self {
            of,
            floor: None,
            joins_none: was_forced,
            all: Vec::new(),
            attempted: None,
            told: None,
            end: None,
            is_calm: false,
            looked_at: None,
            stalled_looks: 0,
            stands_in: false,
            leadership: (0, None),
            leadership_since: of.rt.mono_now(),
        }
    }

    pub async fn run(&mut self) {
        let (rt, mut has_failed) = (&self.of.rt, false);
        loop {
            let mut next = rt.mono_now() + self.of.settings.interval;
            match self.step().await {
                Ok(()) if std::mem::take(&mut has_failed) => tracing::info!("the archive can be reached again"),
                Ok(()) => {}
                Err(error) => {
                    self.of.failed(!std::mem::replace(&mut has_failed, true), "changes", &error);
                    (self.looked_at, self.is_calm, next) = (
                        None,
                        false,
                        next.max(rt.mono_now() + tunable!("archive-piece-pause", FAILURE_PAUSE, ms = 20..=500)),
                    );
                }
            }
            rt.sleep_until(next).await;
        }
    }

    /// Writes what the series lacks, and its head. Each member does that when it stops, because all may be stopping.
    pub async fn finish(&mut self) -> Result<(), ArchiveError> {
        if !ownership::owns(self.of) {
            return Ok(());
        }
        if self.unseen_since().is_some() {
            self.is_calm = false;
            self.look().await?;
            self.write().await?;
        }
        let own = self.of.position().map(|position| position.series);
        let Some((series, end)) = self.end.filter(|(series, _)| Some(*series) == own) else { return Ok(()) };
        // Without it, the pieces since the last check could be lost without a trace.
        if self.of.archive.head(series).await?.is_none_or(|head| head.index < end.index) {
            self.of.put_head(series, end).await?;
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<(), ArchiveError> {
        let Archiver { rt, backlog, source, settings, own, is_writing, .. } = self.of;
        secrecy::check(self.of).inspect_err(|_| is_writing.store(false, Ordering::Relaxed))?;
        if let Some(Position { series, .. }) = self.of.position().filter(|position| position.is_lost) {
            mark!("archive_series_lost");
            tracing::error!(%series, "the archive has lost objects that the last state needs; a new series will begin");
            self.of.losses.fetch_add(1, Ordering::Relaxed);
            self.of.take(None, 0, false);
        }
        let (leader, was_writing) = (source.leader(), is_writing.load(Ordering::Relaxed));
        let leadership = (source.term(), leader);
        let has_changed = std::mem::replace(&mut self.leadership, leadership) != leadership;
        if has_changed {
            self.leadership_since = rt.mono_now();
        }
        if !ownership::owns(self.of) {
            is_writing.store(false, Ordering::Relaxed);
            (self.looked_at, self.is_calm, self.stands_in) = (None, false, false);
            return Ok(());
        }
        // A leader that has lost its quorum still has entries to write.
        let leads = leader == Some(*own) || (leader.is_none() && was_writing);
        let has_work = self.of.is_in_doubt() || self.unseen_since().is_some() || backlog.skipped().is_some();
        let has_news = self.of.wants_look.swap(false, Ordering::Relaxed) || has_changed || (leads && !was_writing);
        self.is_calm &= !has_news && !self.of.is_in_doubt();
        let look_every = match self.is_calm {
            true => CALM_LOOK_EVERY.min(settings.check_interval()),
            false => LOOK_EVERY.max(settings.interval.saturating_mul(LOOK_INTERVALS)),
        };
        if has_news || (has_work && self.looked_at.is_none_or(|at| rt.mono_now() - at >= look_every)) {
            self.look().await?;
        }
        let writes = leads || self.stands_in;
        if writes != is_writing.swap(writes, Ordering::Relaxed) {
            let message = if writes { "this member writes the archive" } else { "another member writes the archive" };
            tracing::info!(is_leader = leads, "{message}");
        }
        let since_election = rt.mono_now() - self.leadership_since;
        let helps = since_election < HELP_TIME && self.can_continue();
        if !(writes || helps) || backlog.is_empty() {
            return Ok(());
        }
        if writes && !self.can_continue() {
            // Only a member that has all committed entries can tell that no series is of its log.
            source
                .catch_up()
                .await
                .map_err(|error| ArchiveError::Refused(format!("a new series needs a quorum: {error}")))?;
            self.is_calm = false;
            self.look().await?;
            if !self.can_continue() && !backlog.is_empty() {
                let may_get_help = leads && !self.all.is_empty() && !self.joins_none && source.has_peers();
                if may_get_help && since_election < HELP_AWAITED {
                    return Ok(());
                }
                // The newer series may be that of a new owner.
                ownership::read(self.of).await?;
                if !ownership::owns(self.of) {
                    return Ok(());
                }
                secrecy::look(self.of, &self.all).await?;
                self.begin_series().await?;
            }
        }
        self.write().await
    }

    /// When the oldest entry was applied that no listing has shown.
    fn unseen_since(&self) -> Option<MonoTime> {
        self.of.backlog.since_after(self.of.position().map_or(0, |position| position.seen))
    }

    fn can_continue(&self) -> bool {
        let (backlog, first) = (&self.of.backlog, self.of.backlog.range().0);
        // A piece names the fingerprint before it, which a member does not know right after a snapshot of its leader.
        let links = |position: Position| !position.has_pieces || backlog.fingerprint(position.tail).is_some();
        self.of
            .position()
            .is_some_and(|position| position.tail >= first || (position.tail + 1 == first && links(position)))
    }

    /// Finds out which series is of this member's log, how far it reaches, and whether another member writes it.
    async fn look(&mut self) -> Result<(), ArchiveError> {
        let (of, began_at) = (self.of, self.of.rt.mono_now());
        if !self.is_calm {
            self.all = of.archive.series().await?;
            let (floor, joins) = (self.floor, !self.joins_none);
            let is_newer = |name: &&SeriesName| joins && name.cluster == of.cluster && Some(name.id) > floor;
            let newer: Vec<_> = self.all.iter().rev().filter(is_newer).take(CANDIDATES).map(|name| name.id).collect();
            for series in newer {
                if self.join(series).await? {
                    break;
                }
            }
        }
        self.look_for_skipped().await?;
        let others = self.follow().await?;
        if of.position().is_some() {
            secrecy::mark(of).await?;
        }
        let leader = of.source.leader();
        if others.iter().any(|other| Some(*other) == leader || *other < of.own) {
            self.stands_in = false;
        }
        let (waits_since, is_bare) = (self.unseen_since(), of.is_in_doubt());
        let was_waiting = waits_since.zip(self.looked_at).is_some_and(|(since, looked_at)| since < looked_at);
        self.is_calm =
            !is_bare && waits_since.is_none_or(|since| began_at - since < of.settings.interval + USUAL_DELAY);
        self.stalled_looks = if (was_waiting || is_bare) && others.is_empty() { self.stalled_looks + 1 } else { 0 };
        // An idle leader may still be writing the first snapshot, which takes longer than a piece.
        let patience = if was_waiting { STALLED_LOOKS } else { STALLED_LOOKS * 40 };
        if self.stalled_looks >= patience && !self.stands_in && !of.is_writing.load(Ordering::Relaxed) {
            mark!("archive_written_by_a_follower");
            self.stands_in = true;
        }
        self.looked_at = Some(began_at);
        Ok(())
    }

    /// After a leader's snapshot, no fingerprint is known until the next request. So the index alone must do.
    async fn look_for_skipped(&self) -> Result<(), ArchiveError> {
        let Archiver { archive, backlog, cluster, .. } = self.of;
        let Some((index, _)) = backlog.skipped() else { return Ok(()) };
        let Some(newest) = archive.series_in_order().await?.into_iter().rfind(|name| name.cluster == *cluster) else {
            return Ok(());
        };
        if !archive.pieces(newest.id, index).await?.is_empty() && !archive.snapshots(newest.id).await?.is_empty() {
            backlog.skipped_is_archived(index);
        }
        Ok(())
    }

    /// Takes `series` as this member's if it can be continued, and its pieces prove that it is of the same log.
    async fn join(&mut self, series: SeriesId) -> Result<bool, ArchiveError> {
        let Archiver { archive, backlog, .. } = self.of;
        let page = archive.names(&series.changes(), names::from_index(backlog.range().0 - 1), |_| true).await?;
        let ends = page.iter().filter_map(|name| PieceName::parse(name)).map(|piece| piece.last);
        let verdicts: Vec<_> = ends.filter_map(|end| Some((end.index, self.agrees_with(end)?))).collect();
        let Some(&(tail, _)) = verdicts.first().filter(|_| verdicts.iter().all(|(_, agrees)| *agrees)) else {
            return Ok(false);
        };
        // A member that has started from an old copy of its directory agrees up to its start, and must not fork the series.
        if !verdicts.iter().any(|(index, _)| backlog.has_request_by(*index)) {
            let end = archive.pieces(series, tail).await?.pop();
            if end.and_then(|end| self.agrees_with(end.last)) != Some(true) {
                return Ok(false);
            }
        }
        mark!("archive_series_joined");
        tracing::info!(%series, "the archive has a series of this member's log");
        // One entry less, so that the look goes on with this piece, and sees who has written it.
        self.of.take(Some(series), tail - 1, true);
        self.floor = Some(series);
        self.withdraw().await;
        Ok(true)
    }

    /// Whether this member's log has the fingerprint of `end`; `None` if it does not know that entry.
    fn agrees_with(&self, end: Stamp) -> Option<bool> {
        Some(self.of.backlog.fingerprint(end.index)? == end.fingerprint)
    }

    /// Reads the new names of this member's series. Returns the other members that have added pieces without a hole.
    async fn follow(&mut self) -> Result<Vec<MemberId>, ArchiveError> {
        let (of, mut others) = (self.of, Vec::new());
        let Some(Position { series, mut seen, .. }) = of.position() else { return Ok(others) };
        let pieces = of.archive.pieces(series, seen + 1).await?;
        if let Some(next) = pieces.first().filter(|next| next.first > seen + 1) {
            // No state needs the entries before the first snapshot, and the retention may have removed them unseen.
            let first = of.archive.snapshots(series).await?.first().map(|first| first.index);
            if first.is_some_and(|first| first + 1 >= next.first) && next.first - 1 <= of.backlog.range().1 {
                seen = next.first - 1;
            }
        }
        for PieceName { first, last } in pieces {
            let (kept, applied) = of.backlog.range();
            if last.index <= applied && self.agrees_with(last) == Some(false) {
                tracing::warn!(%series, index = last.index, "another cluster writes to this series of the archive");
                of.take(None, 0, false);
                return Ok(Vec::new());
            }
            if first > seen + 1 && (seen + 1 >= kept || last.index > applied) {
                // This member can fill the hole.
                continue;
            }
            if last.writer != of.own && !others.contains(&last.writer) {
                others.push(last.writer);
            }
            if last.index > applied {
                break;
            }
            if first > seen + 1 {
                // A check will tell whether the last state needs the hole's entries.
                of.take(Some(series), last.index, true);
            }
            (seen, self.end) = (last.index, Some((series, last)));
        }
        // Right after a leader's snapshot no piece can be matched, so an unseen one is not known to be lost.
        if of.backlog.range().1 == 0 {
            self.change(|position| position.tail = seen);
        }
        if of.position().is_some_and(|position| position.tail > seen) {
            of.doubt(of.backlog.since_after(seen).unwrap_or(of.started_at));
        }
        self.change(|position| {
            invariant_in_tests!(seen >= position.seen, "what a listing has shown stays seen");
            if (position.seen + 1..=seen).contains(&position.dropped) {
                of.wants_check.store(true, Ordering::Relaxed);
            }
            if position.tail > seen {
                mark!("archive_piece_written_again");
                let error = format!("series {series} lacks entries that the store has accepted, from {} on", seen + 1);
                of.failed(position.dropped <= position.seen, "changes", &error);
                position.dropped = position.tail;
            }
            position.has_pieces |= seen > position.seen;
            (position.tail, position.seen) = (seen, seen);
        });
        of.backlog.archived(seen);
        Ok(others)
    }

    fn change(&self, change: impl FnOnce(&mut Position)) {
        change(self.of.knowledge().position.as_mut().expect("only the writer of pieces leaves a series"));
    }

    async fn begin_series(&mut self) -> Result<(), ArchiveError> {
        let of = self.of;
        // Above the own last series too: the archive may have been emptied, and other members join only later series.
        let highest = self.all.last().map(|name| name.id).max(self.floor);
        if self.attempted < highest {
            self.withdraw().await;
        }
        let number = highest.map_or(0, |id| id.number).saturating_add(1);
        let id = *self.attempted.get_or_insert_with(|| SeriesId { number, salt: of.rt.random_u64() as u32 });
        of.announce(id).await?;
        // A snapshot of the leader may have arrived meanwhile.
        if of.backlog.is_empty() {
            self.withdraw().await;
            return Ok(());
        }
        self.attempted = None;
        let tail = of.backlog.range().0 - 1;
        match of.position().filter(|old| old.tail < tail) {
            Some(old) => {
                mark!("archive_gap");
                of.losses.fetch_add(1, Ordering::Relaxed);
                let (first, last) = (old.tail + 1, tail);
                tracing::warn!(series = %id, first, last, "entries were dropped before the archive had them; a new series begins");
            }
            None => tracing::info!(series = %id, "a new series of the archive begins"),
        }
        of.take(Some(id), tail, false);
        (self.floor, self.joins_none) = (Some(id), false);
        Ok(())
    }

    /// Removes the name of the attempted series. Nobody has written to that: members join only a series with pieces.
    async fn withdraw(&mut self) {
        let Some(id) = self.attempted.take() else { return };
        let name = SeriesName { id, cluster: self.of.cluster };
        if let Err(error) = self.of.archive.delete(format!("{}/{name}", names::SERIES)).await {
            tracing::info!(series = %id, %error, "the name of an unused series may stay in the archive");
        }
    }

    /// Before the first piece in a series and in each term: tells whose log this is, that its series is the last one, and
    /// whether it must be encrypted.
    /// Leaves the series, and returns false, if it goes on after `tail` with entries that this log has lost.
    async fn introduce(&mut self, series: SeriesId, tail: u64) -> Result<bool, ArchiveError> {
        let (of, lineage) = (self.of, self.of.source.claimant().lineage);
        let told = Some((series, lineage.outline()));
        if self.told != told {
            if let Some(end) = of.archive.pieces(series, tail + 1).await?.pop()
                && self.agrees_with(end.last) != Some(true)
                && let Some(why) = lineage.conflict(&of.archive.lineage_up_to(series, end.last.index).await?)
            {
                tracing::warn!(%series, why, "another cluster writes to this series of the archive");
                of.take(None, 0, false);
                return Ok(false);
            }
            secrecy::look(of, if self.told.is_none() { &self.all } else { &[] }).await?;
            secrecy::mark(of).await?;
            if self.told.as_ref().is_none_or(|(told, _)| *told != series) {
                // A series that has lost its name still has its folder.
                let mut all = Vec::from_iter(of.archive.folders().await?);
                all.extend(self.all.iter().map(|name| name.id));
                turns::take(of, series, all).await?;
            }
            // Never the same name twice, because some stores replace nothing.
            let name = format!("{}-{:08x}", names::from_index(lineage.end().0), of.rt.random_u64() as u32);
            of.put(format!("{}/{name}", series.lineages()), Version::Two, vec![lineage.encode().into()]).await?;
            self.told = told;
        }
        Ok(true)
    }

    /// Appends the entries that were applied so far.
    async fn write(&mut self) -> Result<(), ArchiveError> {
        let (of, end) = (self.of, self.of.backlog.range().1);
        while let Some(Position { series, tail, .. }) = of.position().filter(|position| position.tail < end) {
            let chunks = of.backlog.chunks_from(tail + 1, PIECE_BYTES);
            if chunks.is_empty() || !self.can_continue() || !self.introduce(series, tail).await? {
                break;
            }
            let own = of.own;
            let (name, body) = of.on_worker(move || piece_of(chunks, tail + 1, own)).await;
            invariant_in_tests!(name.first == tail + 1 && name.last.index > tail, "a piece continues its series");
            invariant_in_tests!(
                self.agrees_with(name.last) != Some(false),
                "the name of a piece has the fingerprint of this member's log"
            );
            let (version, body) = of.encrypted(body).await;
            of.first_written.fetch_min(name.last.index, Ordering::Relaxed);
            let written = of.put(format!("{}/{name}", series.changes()), version, body).await;
            if !bug!("archive-piece-taken-as-written") {
                written?;
            }
            self.end = Some((series, name.last));
            self.change(|position| {
                (position.tail, position.has_pieces) = (name.last.index, true);
                if bug!("archive-piece-taken-as-written") {
                    position.seen = position.tail;
                }
            });
        }
        Ok(())
    }
}

/// The name and the body of the piece with the records of `chunks` from the entry `first` on.
fn piece_of(chunks: Vec<Chunk>, first: u64, writer: MemberId) -> (PieceName, Vec<Bytes>) {
    const OWN: &str = "the backlog has encoded these records";
    let (head, tail) = (&chunks[0], &chunks[chunks.len() - 1]);
    assert!((head.first..=head.last).contains(&first), "the first chunk has the first entry");
    invariant_in_tests!(chunks.is_sorted_by(|one, next| one.last + 1 == next.first), "a piece has no gap");
    let (mut before, mut records) = (head.before, head.records.clone());
    for index in head.first..first {
        before = before.then(&Record::decode(index, &mut records).expect(OWN));
    }
    let (mut fingerprint, mut rest, mut last) = (tail.before, tail.records.clone(), None);
    for index in tail.first..=tail.last {
        let record = Record::decode(index, &mut rest).expect(OWN);
        fingerprint = fingerprint.then(&record);
        last = Some(Stamp { index, fingerprint, revision: record.revision, time_ms: record.time_ms, writer });
    }
    invariant_in_tests!(rest.is_empty(), "the name of a piece covers all its records");
    let later = chunks[1..].iter().map(|chunk| chunk.records.clone());
    let body = [Bytes::copy_from_slice(&before.0.to_be_bytes()), records].into_iter().chain(later).collect();
    (PieceName { last: last.expect("a chunk has a record"), first }, body)
}
