//! What an archive tells about recoveries: the revisions above which a cluster must begin, and the entry that has raised them.

use quorate_types::ClusterId;
use quorate_types::lineage::Lineage;

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::format::Record;
use crate::names::SeriesId;

/// Each is 0 if there is no such series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Highest {
    /// Of all series.
    pub of_all: i64,
    /// The revision and the index, of the series of a given member's lineage and of all that follow them. Entries about v2
    /// keys make no revision.
    pub of_lineage: (i64, u64),
}

impl Archive {
    /// The highest revisions, for a member of `cluster` with `lineage`. Reads only the end of each series, and tries once.
    pub async fn highest(mut self, cluster: ClusterId, lineage: &Lineage) -> Result<Highest, ArchiveError> {
        self.insists = false;
        let (mut highest, mut has_begun) = (Highest::default(), false);
        for name in self.series().await? {
            let head = self.head(name.id).await?;
            let pieces = self.pieces(name.id, head.map_or(0, |head| head.index)).await?;
            let ends = pieces.iter().map(|piece| piece.last).chain(head);
            let (revision, index) = ends.map(|end| (end.revision, end.index)).max().unwrap_or_default();
            // A member that has just joined may not know its lineage yet.
            let is_own =
                name.cluster == cluster && lineage.id() != 0 && !self.lineage(name.id).await?.is_unrelated_to(lineage);
            // A restored cluster that has followed this one has served the same clients, but has indexes of its own.
            has_begun |= is_own;
            highest.of_all = highest.of_all.max(revision);
            if has_begun {
                highest.of_lineage = highest.of_lineage.max((revision, if is_own { index } else { 0 }));
            }
        }
        Ok(highest)
    }

    /// The entries of the first piece of `series` that reaches `revision`, even one from before its first snapshot. Empty if
    /// that piece is missing or damaged.
    pub async fn records_at(&self, series: SeriesId, revision: i64) -> Result<Vec<Record>, ArchiveError> {
        let pieces = self.pieces(series, 0).await?;
        let Some(name) = pieces.into_iter().find(|piece| piece.last.revision >= revision) else {
            return Ok(Vec::new());
        };
        match self.piece(series, name).await {
            Err(error) if error.is_damage() => Ok(Vec::new()),
            piece => Ok(piece?.records.into_iter().map(|(record, _)| record).collect()),
        }
    }
}
