//! The order in which the series were written, which tells the present lineage from one that a rollback has abandoned.
//!
//! A series begins with a higher number than all others. But members also return to an earlier series, as when a rollback is
//! undone, and two series can get one number. A writer whose series is not the only last one therefore records a later *turn*
//! for it. Two series with one turn have no order: neither a clock nor a salt gives them one.

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::names::{ORDER, SeriesId, SeriesName, Turn, TurnName};

/// The recorded turns of an archive, the oldest first.
pub(crate) struct Order(Vec<TurnName>);

impl Order {
    pub async fn read(archive: &Archive) -> Result<Self, ArchiveError> {
        archive.list(ORDER, String::new(), TurnName::parse).await.map(Self)
    }

    /// The records of `series`, the oldest first.
    pub fn records(&self, series: SeriesId) -> impl Iterator<Item = TurnName> {
        self.0.iter().copied().filter(move |name| name.series == series)
    }

    /// The last turn of `series`.
    pub fn turn(&self, series: SeriesId) -> Turn {
        self.records(series).map(|name| name.turn).fold(series.first_turn(), Turn::max)
    }

    /// The record that makes `series` the only last one of `all`; `None` if it is that already.
    pub fn claim(&self, series: SeriesId, all: impl Iterator<Item = SeriesId>) -> Option<TurnName> {
        let others = all.chain(self.0.iter().map(|name| name.series)).filter(|other| *other != series);
        let last = others.map(|other| self.turn(other)).max().filter(|last| *last >= self.turn(series))?;
        Some(TurnName { turn: Turn { count: last.count.saturating_add(1), ..last }, series })
    }
}

impl Archive {
    /// The names of the series, by their turns.
    pub(crate) async fn series_in_order(&self) -> Result<Vec<SeriesName>, ArchiveError> {
        let mut all = self.series().await?;
        if all.len() > 1 {
            let order = Order::read(self).await?;
            all.sort_by_key(|name| order.turn(name.id));
        }
        Ok(all)
    }
}
