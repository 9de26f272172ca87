//! Reads the entries after a snapshot, in order. An entry is returned only after every piece that has it was compared
//! with the others. A damaged piece does no harm if other pieces have its entries.

use std::collections::VecDeque;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};

use crate::archive::Archive;
use crate::catalog::Series;
use crate::error::ArchiveError;
use crate::format::{Fingerprint, Piece, Record};
use crate::names::{PieceName, SeriesId, Stamp};

/// Pieces that are fetched at the same time.
const FETCHED_AT_ONCE: usize = 16;

/// The entries of a series after one of its snapshots.
pub struct Records {
    series: SeriesId,
    /// The pieces that were not merged yet, by their first entries. `fetched` has their contents in the same order.
    names: VecDeque<PieceName>,
    fetched: BoxStream<'static, Result<Piece, ArchiveError>>,
    /// The last entry that was returned, and the fingerprint at it.
    at: (u64, Fingerprint),
    /// The entries that follow `at`.
    merged: VecDeque<(Record, Fingerprint)>,
    /// The last entry of the series.
    end: u64,
    /// The first entry at which pieces differ, and one of these pieces.
    fork: Option<(u64, PieceName)>,
    /// The errors of pieces that were passed over, each with the piece's last entry.
    damage: Vec<(u64, ArchiveError)>,
}

impl Records {
    /// Begins after `snapshot`.
    pub fn after(archive: &Archive, series: &Series, snapshot: Stamp) -> Self {
        let mut names: Vec<_> =
            series.pieces.iter().filter(|name| name.last.index >= snapshot.index).copied().collect();
        names.sort_by_key(|name| name.first);
        let (archive, id) = (archive.clone(), series.id);
        let fetch = move |name| {
            let archive = archive.clone();
            async move { archive.piece(id, name).await }
        };
        Self {
            series: id,
            fetched: stream::iter(names.clone()).map(fetch).buffered(FETCHED_AT_ONCE).boxed(),
            names: names.into(),
            at: (snapshot.index, snapshot.fingerprint),
            merged: VecDeque::new(),
            end: series.end().map_or(0, |end| end.index),
            fork: None,
            damage: Vec::new(),
        }
    }

    /// The next entry; `None` after the last one of the series.
    pub async fn next(&mut self) -> Result<Option<Record>, ArchiveError> {
        let wanted = self.at.0 + 1;
        while let Some(name) = self.names.pop_front_if(|name| name.first <= wanted) {
            match self.fetched.next().await.expect("each name is fetched") {
                Ok(piece) => self.merge(name, piece),
                // After a change of keys, the piece before the first new snapshot has the old ones.
                Err(error) if error.is_damage() || matches!(error, ArchiveError::Encrypted { .. }) => {
                    self.damage.push((name.last.index, error));
                }
                Err(error) => return Err(error),
            }
        }
        if let Some((index, name)) = self.fork.filter(|(index, _)| *index <= wanted) {
            return Err(ArchiveError::Forked { index, name: format!("{}/{name}", self.series.changes()) });
        }
        if let Some((record, fingerprint)) = self.merged.pop_front() {
            self.at = (record.index, fingerprint);
            return Ok(Some(record));
        }
        if wanted > self.end {
            return Ok(None);
        }
        Err(match self.damage.iter().position(|(last, _)| *last >= wanted) {
            Some(at) => self.damage.remove(at).1,
            None => ArchiveError::Missing {
                first: wanted,
                last: self.names.front().map_or(self.end, |next| next.first - 1),
            },
        })
    }

    /// The errors of the damaged pieces whose entries were not needed so far.
    pub fn passed_over(self) -> impl Iterator<Item = ArchiveError> {
        self.damage.into_iter().map(|(_, error)| error)
    }

    fn merge(&mut self, name: PieceName, piece: Piece) {
        let before = (name.first - 1, piece.before, None);
        let entries = piece.records.into_iter().map(|(record, fingerprint)| (record.index, fingerprint, Some(record)));
        for (index, fingerprint, record) in [before].into_iter().chain(entries) {
            let Some(ahead) = index.checked_sub(self.at.0) else { continue };
            let known = match ahead {
                0 => Some(self.at.1),
                _ => self.merged.get(ahead as usize - 1).map(|(_, known)| *known),
            };
            match known {
                Some(known) if known != fingerprint => {
                    self.fork = self.fork.into_iter().chain([(index, name)]).min();
                    return;
                }
                Some(_) => {}
                None => self.merged.extend(record.map(|record| (record, fingerprint))),
            }
        }
    }
}
