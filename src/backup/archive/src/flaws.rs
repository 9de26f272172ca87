//! What an archive lacks, as far as its names and heads tell. Every command that reads an archive names these.

use std::collections::BTreeSet;
use std::fmt;

use quorate_types::ClusterId;

use crate::archive::Archive;
use crate::catalog::{Catalog, Moment, Series};
use crate::error::ArchiveError;
use crate::names::SeriesId;

/// Something that an archive lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The states between two others cannot be restored.
    Gap {
        /// The cluster.
        cluster: ClusterId,
        /// The last state before the gap.
        before: Moment,
        /// The first state after it.
        after: Moment,
    },
    /// The cluster had later states than the last one that can be restored.
    LostEnd {
        /// The cluster.
        cluster: ClusterId,
        /// The last state that can be restored.
        before: Moment,
        /// The last state of which there is a trace.
        reached: Moment,
    },
    /// The last series ends with a snapshot, and lacks the piece that is written before it. So any number of later pieces
    /// may be missing too.
    Cut {
        /// The series.
        series: SeriesId,
        /// The state of the snapshot.
        last: Moment,
    },
    /// A series has no snapshot, and other series are not known to have its states.
    Useless {
        /// The series.
        series: SeriesId,
    },
    /// A series has a folder, and no name in `series/`.
    Unnamed {
        /// The series.
        series: SeriesId,
    },
    /// The head of a series cannot be read, so the loss of its last pieces would not show.
    DamagedHead {
        /// The series.
        series: SeriesId,
    },
    /// A cluster went on from an earlier state, so some revisions have two meanings.
    Fork {
        /// The series that was given up.
        earlier: SeriesId,
        /// Its last state.
        end: Moment,
        /// The series that went on.
        later: SeriesId,
        /// Its first state.
        start: Moment,
    },
}

impl Flaw {
    /// True if states are known to be lost. After the other flaws they may be.
    pub fn loses_states(&self) -> bool {
        matches!(self, Self::Gap { .. } | Self::LostEnd { .. } | Self::Cut { .. })
    }

    /// True if changes after the revision `from`, up to the revision `to`, may be unknown because of this flaw.
    pub fn touches(&self, from: i64, to: i64) -> bool {
        match *self {
            Self::Gap { before, after, .. } => {
                from < after.revision && to > before.revision && before.revision < after.revision
            }
            Self::LostEnd { before: last, .. } | Self::Cut { last, .. } => to > last.revision,
            Self::Useless { .. } | Self::Unnamed { .. } | Self::DamagedHead { .. } | Self::Fork { .. } => false,
        }
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gap { before, after, .. } if before.revision == after.revision => write!(
                f,
                "the archive has a gap between {before} (entry {}) and {after} (entry {}), in which no v3 key has changed",
                before.index, after.index
            ),
            Self::LostEnd { before, reached, .. } if before.revision == reached.revision => write!(
                f,
                "the cluster reached entry {}, but a snapshot or a piece is missing; the last state before it is {before} (--to-index {})",
                reached.index, before.index
            ),
            Self::Gap { before, after, .. } => write!(f, "the archive has a gap between {before} and {after}"),
            Self::LostEnd { before, reached, .. } => write!(
                f,
                "the cluster reached {reached}, but a snapshot or a piece is missing; the last state before it is {before}"
            ),
            Self::Cut { series, last } => write!(
                f,
                "series {series} cannot end as it is listed: its last pieces are lost, or the server has cut the listing; \
                 the last state before them is {last}"
            ),
            Self::Useless { series } => write!(f, "series {series} cannot be restored: it has no complete snapshot"),
            Self::Unnamed { series } => write!(
                f,
                "series {series} has lost its name, so its cluster is unknown: --series {series} reads it, and an empty \
                 object series/{series}-CLUSTER names it again"
            ),
            Self::DamagedHead { series } => {
                write!(f, "{} is damaged, so it is unknown whether that series has lost its last pieces", series.head())
            }
            Self::Fork { earlier, end, later, start } => write!(
                f,
                "the history forks: series {earlier} reached {end}, and series {later} went on from {start} with other \
                 changes. For a state after the fork, choose one with --series"
            ),
        }
    }
}

impl Catalog {
    /// The flaws of one cluster's series, or those of each cluster.
    pub fn flaws(&self, cluster: Option<ClusterId>) -> Vec<Flaw> {
        let clusters: BTreeSet<_> = self.series.iter().map(|series| series.cluster).collect();
        let wanted = clusters.into_iter().filter(|one| cluster.is_none_or(|cluster| cluster == *one));
        let named = wanted.flat_map(|one| of_cluster(self.series.iter().filter(move |series| series.cluster == one)));
        let unnamed = self.series.iter().filter(|series| !series.is_named());
        named.chain(unnamed.map(|series| Flaw::Unnamed { series: series.id })).collect()
    }

    /// The flaws of [`Catalog::flaws`], and those that only objects show: damaged heads and forks.
    pub async fn all_flaws(&self, archive: &Archive, cluster: Option<ClusterId>) -> Result<Vec<Flaw>, ArchiveError> {
        let current = without_undone(archive, self.series.iter().collect()).await?;
        let current = Catalog { series: current.into_iter().cloned().collect() };
        let mut flaws = current.flaws(cluster);
        let wanted = current.series.iter().filter(|series| cluster.is_none_or(|cluster| cluster == series.cluster));
        for (at, later) in wanted.clone().enumerate() {
            if later.head.is_none() && archive.has_damaged_head(later.id).await? {
                flaws.push(Flaw::DamagedHead { series: later.id });
            }
            let others = wanted.clone().filter(|other| other.id != later.id && other.cluster == later.cluster);
            for earlier in others.filter(|other| later.snapshots.is_empty() && !other.is_after(later)) {
                let useless = Flaw::Useless { series: later.id };
                if !flaws.contains(&useless) && later.differs_from(earlier, archive).await? {
                    flaws.push(useless);
                }
            }
            for earlier in wanted.clone().take(at).filter(|earlier| earlier.cluster == later.cluster) {
                let (Some((_, end)), Some((start, _))) = (earlier.span(), later.span()) else { continue };
                let may_differ = start.index <= end.index || earlier.conflicts_with(later, archive).await?;
                if !may_differ || earlier.pieces.is_empty() || later.pieces.is_empty() {
                    continue;
                }
                match earlier.shares_log_with(later, archive).await {
                    Ok(false) => {
                        // A series to which the members have returned begins long before the fork.
                        let shared = later.last_shared(earlier, archive).await?;
                        let start = shared.filter(|shared| shared.index > start.index).unwrap_or(start);
                        flaws.push(Flaw::Fork { earlier: earlier.id, end, later: later.id, start });
                    }
                    Err(error @ ArchiveError::Store { .. }) => return Err(error),
                    // `verify` names a piece that is damaged or needs a key.
                    _ => {}
                }
            }
        }
        Ok(flaws)
    }
}

/// `all` without the forks that were undone before they had a snapshot. The cluster's history lacks none of their states.
pub(crate) async fn without_undone<'a>(
    archive: &Archive,
    all: Vec<&'a Series>,
) -> Result<Vec<&'a Series>, ArchiveError> {
    let mut kept = all.clone();
    for bare in all.iter().filter(|series| series.snapshots.is_empty()) {
        for resumed in all.iter().filter(|other| other.cluster == bare.cluster && !other.snapshots.is_empty()) {
            let has_returned = resumed.id.number <= bare.id.number && resumed.is_after(bare);
            if has_returned && resumed.differs_from(bare, archive).await? {
                kept.retain(|series| series.id != bare.id);
            }
        }
    }
    Ok(kept)
}

/// True if no state can be lost unnoticed with `bare`, which has no snapshot. Members leave such series behind.
fn is_spare<'a>(bare: &Series, all: &(impl Iterator<Item = &'a Series> + Clone)) -> bool {
    let Some((first, last)) = bare.pieces.first().zip(bare.reached()) else {
        // What it had would show as a gap between the others.
        let usable = || all.clone().filter(|series| !series.snapshots.is_empty());
        return usable().any(|series| series.id.number <= bare.id.number)
            && usable().any(|series| series.is_after(bare));
    };
    let mut stretches = all.clone().flat_map(Series::stretches);
    stretches.any(|(start, end)| start.revision <= first.last.revision && last.index <= end.index)
}

/// The flaws of series of one cluster.
pub(crate) fn of_cluster<'a>(all: impl Iterator<Item = &'a Series> + Clone) -> Vec<Flaw> {
    let useless = all.clone().filter(|series| series.snapshots.is_empty() && !is_spare(series, &all));
    let mut flaws: Vec<_> = useless.map(|series| Flaw::Useless { series: series.id }).collect();
    let mut stretches: Vec<_> =
        all.clone().flat_map(|series| series.stretches().into_iter().map(move |stretch| (stretch, series))).collect();
    stretches.sort_by_key(|((start, _), _)| start.index);
    let Some(&((_, mut before), mut last)) = stretches.first() else { return flaws };
    let cluster = last.cluster;
    for ((after, end), series) in stretches {
        // Entries without a revision may have changed v2 keys, users or leases.
        if after.index > before.index {
            flaws.push(Flaw::Gap { cluster, before, after });
        }
        if (end.index, series.turn) > (before.index, last.turn) {
            (before, last) = (end, series);
        }
    }
    match all
        .filter_map(Series::reached)
        .filter(|reached| reached.index > before.index)
        .max_by_key(|reached| reached.index)
    {
        Some(reached) => flaws.push(Flaw::LostEnd { cluster, before, reached }),
        None if last.is_cut() => flaws.push(Flaw::Cut { series: last.id, last: before }),
        None => {}
    }
    flaws
}
