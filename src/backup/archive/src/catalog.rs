//! What an archive holds, as far as the names of its objects tell.

use std::fmt;

use quorate_runtime::invariant_in_tests;
use quorate_types::ClusterId;
use quorate_types::lineage::Lineage;

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::names::{PieceName, SeriesId, SeriesName, Stamp, Turn};
use crate::order::Order;
use crate::times::Utc;

/// Stands for the cluster of a series whose name in `series/` is lost.
const UNKNOWN: ClusterId = ClusterId(0);

/// Members apply an entry at different moments, and etcd lets their clocks differ by this much without a warning.
const CLOCK_SLACK_MS: u64 = 1000;

/// All series of an archive.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// The series, by their turns.
    pub series: Vec<Series>,
}

/// A chain of pieces with its snapshots.
#[derive(Clone, Debug)]
pub struct Series {
    /// Its id.
    pub id: SeriesId,
    /// The cluster that has written it; 0 unless the series [is named](Series::is_named).
    pub cluster: ClusterId,
    /// When it was last written.
    pub turn: Turn,
    /// The complete snapshots, by their entries. Without one, nothing can be restored.
    pub snapshots: Vec<Stamp>,
    /// The pieces, by their last entries. They may overlap.
    pub pieces: Vec<PieceName>,
    /// The last entry at a writer's last check, with the latest time at which the cluster was known to have that state.
    pub head: Option<Stamp>,
}

/// A state of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The last entry.
    pub index: u64,
    /// The revision.
    pub revision: i64,
    /// A time at which the cluster had this state, in milliseconds since 1970.
    pub time_ms: u64,
}

impl From<Stamp> for Moment {
    fn from(Stamp { index, revision, time_ms, .. }: Stamp) -> Self {
        Self { index, revision, time_ms }
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} at {}", self.revision, Utc(self.time_ms))
    }
}

impl Catalog {
    /// Lists an archive.
    pub async fn read(archive: &Archive) -> Result<Self, ArchiveError> {
        // In this order, because a series gets its name before its folder.
        let (mut series, mut folders, names) = (Vec::new(), archive.folders().await?, archive.series().await?);
        let order = Order::read(archive).await?;
        for name in &names {
            folders.remove(&name.id);
            series.push(Series::read(archive, *name, &order).await?);
        }
        for id in folders {
            let unnamed = Series::read(archive, SeriesName { id, cluster: UNKNOWN }, &order).await?;
            // A late upload can leave a piece in a series that the retention has removed.
            let is_newest = names.iter().all(|name| order.turn(name.id) <= unnamed.turn);
            if !unnamed.snapshots.is_empty() || (is_newest && !unnamed.pieces.is_empty()) {
                series.push(unnamed);
            }
        }
        series.sort_by_key(|series| (series.turn, series.last_stamp().map(|last| last.index)));
        Ok(Self { series })
    }
}

impl Series {
    async fn read(
        archive: &Archive,
        SeriesName { id, cluster }: SeriesName,
        order: &Order,
    ) -> Result<Self, ArchiveError> {
        // In this order, because the pieces up to a head or a snapshot are written before it.
        let (head, snapshots) = (archive.head(id).await?, archive.snapshots(id).await?);
        // A bucket with versions keeps a marker for each piece that the retention has removed. Some servers give up on them.
        let pieces = archive.pieces(id, snapshots.first().map_or(0, |first| first.index)).await?;
        let mut series = Self { id, cluster, turn: order.turn(id), snapshots, pieces, head };
        let promised: Vec<_> = series.snapshots.iter().skip(1).chain(&head).map(|stamp| stamp.index).collect();
        for index in promised {
            if series.pieces.last().is_none_or(|piece| piece.last.index < index) {
                series.pieces.extend(archive.pieces(id, index).await?);
            }
        }
        if !series.holes().is_empty() {
            // The retention may have removed the first snapshots and their pieces meanwhile.
            let first = archive.snapshots(id).await?.first().copied();
            series.snapshots.retain(|snapshot| Some(*snapshot) >= first);
        }
        Ok(series)
    }

    /// False if only the folder of the series is left, so that its cluster is unknown.
    pub fn is_named(&self) -> bool {
        self.cluster != UNKNOWN
    }

    /// The state of the first snapshot, and the last state. `None` without a snapshot.
    pub fn span(&self) -> Option<(Moment, Moment)> {
        Some(((*self.snapshots.first()?).into(), self.end()?))
    }

    /// The last state.
    pub fn end(&self) -> Option<Moment> {
        let ends = self.pieces.last().map(|piece| &piece.last).into_iter().chain(self.snapshots.last());
        ends.max_by_key(|end| end.index).map(|end| self.at_its_latest(*end))
    }

    /// The last state of which the series has a trace, even if its objects are lost.
    pub fn reached(&self) -> Option<Moment> {
        self.head.map(Moment::from).into_iter().chain(self.end()).max_by_key(|end| end.index)
    }

    /// The first and the last state of each stretch that can be restored. A hole ends one, and a snapshot begins the next.
    pub fn stretches(&self) -> Vec<(Moment, Moment)> {
        let mut stretches: Vec<(Moment, Moment)> = Vec::new();
        for snapshot in &self.snapshots {
            if stretches.last().is_none_or(|(_, end)| end.index < snapshot.index) {
                let extend = |end: Stamp, piece: &PieceName| if piece.follows(end.index) { piece.last } else { end };
                stretches.push(((*snapshot).into(), self.at_its_latest(self.pieces.iter().fold(*snapshot, extend))));
            }
        }
        invariant_in_tests!(
            stretches.iter().all(|(start, end)| start.index <= end.index),
            "a stretch includes its snapshot"
        );
        invariant_in_tests!(stretches.len() <= 1 || !self.holes().is_empty(), "only a hole ends a stretch");
        stretches
    }

    /// True if the last snapshot is later than all pieces, which no writer leaves behind.
    pub(crate) fn is_cut(&self) -> bool {
        self.snapshots.last().map(|last| last.index) > self.pieces.last().map(|piece| piece.last.index)
    }

    /// The state after an entry, with the latest time at which the cluster is known to have had it.
    fn at_its_latest(&self, entry: Stamp) -> Moment {
        let later = self.snapshots.iter().chain(&self.head).filter(|later| later.index == entry.index);
        Moment { time_ms: later.map(|later| later.time_ms).fold(entry.time_ms, u64::max), ..entry.into() }
    }

    /// The ranges of entries after the first snapshot that no piece has.
    pub fn holes(&self) -> Vec<(u64, u64)> {
        let Some((start, end)) = self.span() else { return Vec::new() };
        let mut ranges: Vec<_> = self.pieces.iter().map(|piece| (piece.first, piece.last.index)).collect();
        ranges.sort_unstable();
        let (mut holes, mut next) = (Vec::new(), start.index + 1);
        for (first, last) in ranges.into_iter().chain([(end.index + 1, end.index)]) {
            if first > next {
                holes.push((next, first - 1));
            }
            next = next.max(last + 1);
        }
        invariant_in_tests!(
            holes.iter().all(|&(first, last)| start.index < first && first <= last && last <= end.index),
            "a hole has entries, and lies within the series"
        );
        holes
    }

    /// The last piece's end. A series that has lost its pieces ends with its snapshot.
    fn last_stamp(&self) -> Option<Stamp> {
        self.pieces.last().map(|piece| piece.last).or(self.snapshots.last().copied())
    }

    /// The lineage up to the last piece. A stored lineage ends where its last term begins, so that term is taken to go on.
    async fn whole_lineage(&self, archive: &Archive) -> Result<Lineage, ArchiveError> {
        let mut lineage = archive.lineage(self.id).await?;
        lineage.reach(self.last_stamp().map_or(0, |last| last.index), lineage.end().1);
        Ok(lineage)
    }

    /// The lineage up to the last piece, with the term that this piece has if it can be read. The store may have lost the
    /// lineage of that term.
    async fn checked_lineage(&self, archive: &Archive) -> Result<Lineage, ArchiveError> {
        let Some(name) = self.pieces.last() else { return self.whole_lineage(archive).await };
        let Some((last, _)) = readable(archive.piece(self.id, *name).await)?.and_then(|mut piece| piece.records.pop())
        else {
            return self.whole_lineage(archive).await;
        };
        let mut lineage = archive.lineage(self.id).await?;
        lineage.reach(last.index, last.term);
        Ok(lineage)
    }

    /// True if the lineages of the two series conflict.
    pub(crate) async fn conflicts_with(&self, other: &Series, archive: &Archive) -> Result<bool, ArchiveError> {
        Ok(self.whole_lineage(archive).await?.conflict(&other.whole_lineage(archive).await?).is_some()
            && self.checked_lineage(archive).await?.conflict(&other.checked_lineage(archive).await?).is_some())
    }

    /// True if the two series are certainly of different logs.
    pub(crate) async fn differs_from(&self, other: &Series, archive: &Archive) -> Result<bool, ArchiveError> {
        for (one, other) in [(self, other), (other, self)] {
            if let Some(end) = one.last_stamp()
                && readable(other.agrees_with(end, archive).await)?.flatten() == Some(false)
            {
                return Ok(true);
            }
        }
        self.conflicts_with(other, archive).await
    }

    /// The last state of this series of which a name tells, and which `other` is proven to have had too.
    pub(crate) async fn last_shared(&self, other: &Series, archive: &Archive) -> Result<Option<Moment>, ArchiveError> {
        let common_end = self.whole_lineage(archive).await?.common_end(&other.whole_lineage(archive).await?);
        let shared = self.stamps().filter(|stamp| Some(stamp.index) <= common_end);
        Ok(shared.max_by_key(|stamp| stamp.index).map(Moment::from))
    }

    /// True if this series is known to have been written after `other`.
    pub fn is_after(&self, other: &Series) -> bool {
        self.turn > other.turn
    }

    /// The states that names tell of, by their entries.
    fn moments(&self) -> Vec<Moment> {
        let mut moments = Vec::from_iter(self.stamps().chain(self.head).map(Moment::from));
        moments.sort_by_key(|moment| (moment.index, moment.time_ms));
        moments
    }

    /// Says where the times of this series run back, if its names show that.
    pub fn clock_fault(&self) -> Option<String> {
        let moments = self.moments();
        let [before, after] =
            moments.array_windows().find(|[before, after]| after.time_ms + CLOCK_SLACK_MS < before.time_ms)?;
        Some(format!("in series {} the time runs back, from {before} to {after}: check the members' clocks", self.id))
    }

    /// Fails if an entry after `reached`, which is the last one before a later time than `time_ms`, has an earlier time.
    pub fn check_time(&self, time_ms: u64, reached: Moment) -> Result<(), ArchiveError> {
        let later = self
            .moments()
            .into_iter()
            .rfind(|later| later.index > reached.index && later.time_ms + CLOCK_SLACK_MS <= time_ms);
        later.map_or(Ok(()), |later| {
            Err(ArchiveError::Refused(format!(
                "the time runs back in the archive, because a clock was wrong. {} may mean {reached} (entry {}) or {later} \
                 (entry {}): ask for a revision or an index",
                Utc(time_ms), reached.index, later.index
            )))
        })
    }

    /// True if both series are of one log, as far as the archive can tell.
    pub async fn shares_log_with(&self, other: &Series, archive: &Archive) -> Result<bool, ArchiveError> {
        let (Some(own_end), Some(other_end)) = (self.last_stamp(), other.last_stamp()) else { return Ok(false) };
        if self.cluster != other.cluster || self.conflicts_with(other, archive).await? {
            return Ok(false);
        }
        let (end, shorter, longer) =
            if own_end.index <= other_end.index { (own_end, self, other) } else { (other_end, other, self) };
        if let Some(agrees) = longer.agrees_with(end, archive).await? {
            return Ok(agrees);
        }
        // A log that began anew would have lower indexes in the later series.
        let is_earlier = shorter.id.number < longer.id.number
            || longer.is_after(shorter)
            || (longer.id.number == shorter.id.number && longer.is_proven_to_contain(shorter, archive).await?);
        let goes_on_with = |next: Option<Stamp>| is_earlier && next.is_some_and(|next| end.revision <= next.revision);
        // If the shorter series ends in a hole of the longer one, go back to the last entry that both have.
        let (mut lacking, mut having, mut index) = (longer, shorter, end.index);
        while let Some(before) = lacking.stamps().filter(|it| it.index < index).max_by_key(|it| it.index) {
            match having.agrees_with(before, archive).await {
                Ok(None) => (lacking, having, index) = (having, lacking, before.index),
                Ok(Some(agrees)) => {
                    let after = longer.stamps().filter(|it| it.index > end.index).min_by_key(|it| it.index);
                    return Ok(agrees && goes_on_with(after));
                }
                Err(error @ ArchiveError::Store { .. }) => return Err(error),
                // A piece that is damaged, or needs an old key, proves nothing.
                Err(_) => break,
            }
        }
        // Nothing can be compared, so there must be a gap between them.
        Ok(goes_on_with(longer.stamps().next()))
    }

    async fn is_proven_to_contain(&self, other: &Series, archive: &Archive) -> Result<bool, ArchiveError> {
        let others = other.whole_lineage(archive).await?;
        Ok(others.id() != 0 && self.whole_lineage(archive).await?.contains(&others))
    }

    /// The entries that names tell of: the ends of the pieces, and then the snapshots.
    pub(crate) fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.pieces.iter().map(|piece| piece.last).chain(self.snapshots.iter().copied())
    }

    /// Whether this series has the fingerprint of `entry`; `None` if it lacks that entry.
    async fn agrees_with(&self, entry: Stamp, archive: &Archive) -> Result<Option<bool>, ArchiveError> {
        if let Some(stamp) = self.stamps().find(|stamp| stamp.index == entry.index) {
            return Ok(Some(stamp.fingerprint == entry.fingerprint));
        }
        let name = self.pieces.iter().find(|piece| (piece.first..=piece.last.index).contains(&entry.index));
        let Some(name) = name else { return Ok(None) };
        let records = archive.piece(self.id, *name).await?.records;
        Ok(Some(records.iter().any(|(record, found)| (record.index, *found) == (entry.index, entry.fingerprint))))
    }
}

/// `None` for a piece that is damaged or needs a key, which proves nothing.
fn readable<T>(read: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
    match read {
        Err(error @ ArchiveError::Store { .. }) => Err(error),
        read => Ok(read.ok()),
    }
}
