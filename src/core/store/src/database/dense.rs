//! Inserts and removes entries so that the pages of a table stay full.
//!
//! Rows are only appended, so room that a deletion leaves in a page is never used again. redb itself joins pages only
//! when they are two thirds empty.

use std::ops::Bound;

use quorate_runtime::{mark, tunable};
use redb::{CursorMut, ReadableTable, Table};

/// A removal writes the entries behind it anew, up to this many bytes. Further removals within that reach join it.
const REACH_BYTES: usize = 8 << 10;

type BytesTable<'t, const N: usize> = Table<'t, &'static [u8; N], &'static [u8]>;

/// Inserts entries in rising order into one gap of a table.
pub(crate) struct Inserter<'t, const N: usize>(Option<CursorMut<'t, &'static [u8; N], &'static [u8]>>);

impl<'t, const N: usize> Inserter<'t, N> {
    /// Begins in the gap where `first` belongs.
    pub(crate) fn new(table: &'t mut BytesTable<'_, N>, first: &[u8; N]) -> Result<Self, redb::Error> {
        Ok(Self(Some(table.lower_bound_mut(Bound::Included(first))?)))
    }

    /// Inserts the next entry. Fails if it does not belong into the gap.
    pub(crate) fn push(&mut self, key: &[u8; N], value: &[u8]) -> Result<(), redb::Error> {
        Ok(self.0.as_mut().expect("only the end takes the cursor").insert_before(key, value)?)
    }

    /// Writes the last page.
    pub(crate) fn finish(mut self) -> Result<(), redb::Error> {
        Ok(self.0.take().map_or(Ok(()), CursorMut::close)?)
    }
}

impl<const N: usize> Drop for Inserter<'_, N> {
    fn drop(&mut self) {
        // After a panic over a damaged page, the cursor's destructor would panic again, and so abort the process.
        if std::thread::panicking() {
            std::mem::forget(self.0.take());
        }
    }
}

/// Removes the entries with these rising keys, and shows each to `removed`. Returns the first key that is missing; the
/// transaction must not be committed then.
pub(crate) fn remove<const N: usize>(
    table: &mut BytesTable<'_, N>,
    mut keys: &[[u8; N]],
    mut removed: impl FnMut(&[u8; N], &[u8]),
) -> Result<Option<[u8; N]>, redb::Error> {
    let reach_bytes = tunable!("repack-reach-bytes", REACH_BYTES, 0..=8 << 10);
    let mut kept: Vec<([u8; N], Vec<u8>)> = Vec::new();
    while let Some(&first) = keys.first() {
        let (mut last, mut behind_bytes) = (None, 0);
        for entry in table.range::<&[u8; N]>(&first..)? {
            let (key, value) = entry?;
            let (key, value) = (key.value(), value.value());
            match keys.split_first() {
                Some((next, rest)) if next == key => {
                    removed(key, value);
                    (keys, behind_bytes) = (rest, 0);
                }
                Some((next, _)) if next < key => return Ok(Some(*next)),
                _ => {
                    behind_bytes += N + value.len();
                    if behind_bytes > reach_bytes {
                        break;
                    }
                    kept.push((*key, value.to_vec()));
                }
            }
            last = Some(*key);
        }
        let Some(last) = last else { return Ok(Some(first)) };
        table.retain_in::<&[u8; N], _>(&first..=&last, |_, _| false)?;
        if !kept.is_empty() {
            mark!("neighbours_repacked");
            let mut inserter = Inserter::new(table, &first)?;
            for (key, value) in kept.drain(..) {
                inserter.push(&key, &value)?;
            }
            inserter.finish()?;
        }
    }
    Ok(None)
}
