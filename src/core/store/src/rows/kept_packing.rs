//! Lets a copy of the database keep the compression of large groups of rows. Compressing them again would take most of the
//! copy's time, and gain little. All other rows are packed anew, so the copy has no base of a compacted row.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_runtime::mark;

use crate::database::cursor::PieceCursors;
use crate::database::format::StoredRow;
use crate::error::StoreError;
use crate::mvcc::revision::RowRevision;
use crate::rows::DurableRows;
use crate::rows::packing::{self, PackedRow, Packing};
use crate::rows::pending::KeyValueRow;

/// The groups that are being copied. It must be given all rows in their order, and none may be deleted meanwhile.
pub(crate) struct KeptGroups {
    /// False if the counts in the table `base` may be wrong.
    keeps_any: bool,
    /// The kept bases, with the number of their followers that are still to come.
    awaited: BTreeMap<RowRevision, u64>,
}

impl KeptGroups {
    pub(crate) fn new(keeps_any: bool) -> Self {
        Self { keeps_any, awaited: BTreeMap::new() }
    }

    /// Reads the next row, and how it is stored if that is kept.
    pub(crate) fn read(
        &mut self,
        from: &DurableRows,
        revision: RowRevision,
        stored: &StoredRow<'_>,
        cursors: &mut PieceCursors,
    ) -> Result<(KeyValueRow, Option<Packing>), StoreError> {
        let row = |encoded| KeyValueRow { revision, tombstone: stored.is_tombstone(), encoded };
        let packed = match stored {
            StoredRow::Plain { encoded, .. } => return Ok((row(Bytes::copy_from_slice(encoded)), None)),
            StoredRow::Packed(packed) => packed,
        };
        let Some(followers) = self.followers_if_kept(from, revision, packed.base)? else {
            return Ok((row(from.unpack(revision, packed, Some(cursors))?.into()), None));
        };
        mark!("packing_kept_in_a_copy");
        let stored = Bytes::from(from.stored_bytes(revision, packed, Some(cursors))?.into_owned());
        let encoded = from.unpack(revision, &PackedRow { inline: &stored, ..*packed }, None)?;
        let base = packed.base.filter(|base| *base != revision);
        Ok((row(encoded.into()), Some(Packing { stored, base, followers })))
    }

    /// The number of the row's own followers. `None` if its group is not kept.
    fn followers_if_kept(
        &mut self,
        from: &DurableRows,
        row: RowRevision,
        base: Option<RowRevision>,
    ) -> Result<Option<u64>, StoreError> {
        let Some(base) = base.filter(|_| self.keeps_any) else { return Ok(None) };
        if base == row {
            let followers = Some(from.followers_of(base)?).filter(|count| *count >= packing::busy_base_followers());
            self.awaited.extend(followers.map(|count| (base, count)));
            return Ok(followers);
        }
        let Some(count) = self.awaited.remove(&base) else { return Ok(None) };
        self.awaited.extend((count > 1).then_some((base, count - 1)));
        Ok(Some(0))
    }

    /// After the last row: a base whose followers have not all come.
    pub(crate) fn unfinished(&self) -> Option<RowRevision> {
        self.awaited.keys().next().copied()
    }
}
