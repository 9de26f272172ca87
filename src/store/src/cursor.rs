//! Looks up rising keys in a table without starting at the root for each of them.
//!
//! A step to the next entry costs a tenth of a look-up, but it may read a page that nobody needs. So a cursor steps only
//! if the wanted row is near.

use std::cmp::Ordering;

use redb::{AccessGuard, Range, ReadOnlyTable, StorageError};

use crate::format;
use crate::mvcc::revision::RowRevision;

/// So many steps cost as much as a look-up.
const STEPS_MAX: u64 = 8;

type Entries<const N: usize> = Range<'static, &'static [u8; N], &'static [u8]>;

/// A position in a table whose keys begin with the key of a row.
pub(crate) struct Cursor<const N: usize> {
    /// The key that was found last, and the entries after it.
    position: Option<([u8; N], Entries<N>)>,
    /// A row is near if it comes at most so many rows later.
    reach_rows: u64,
}

impl<const N: usize> Cursor<N> {
    /// A cursor for a table with an entry for each row.
    pub(crate) fn of_rows() -> Self {
        Self { position: None, reach_rows: STEPS_MAX }
    }

    /// The value of `key`. All calls must name the same table.
    pub(crate) fn get(
        &mut self,
        table: &ReadOnlyTable<&'static [u8; N], &'static [u8]>,
        key: &[u8; N],
    ) -> Result<Option<AccessGuard<'static, &'static [u8]>>, StorageError> {
        if let Some((last, entries)) = self.position.as_mut().filter(|(last, _)| last < key) {
            let rows = distance(row_of(last), row_of(key));
            let steps = if rows <= self.reach_rows { rows.clamp(1, STEPS_MAX) } else { 0 };
            for entry in entries.take(steps as usize) {
                let (found, value) = entry?;
                match found.value().cmp(key) {
                    Ordering::Less => {}
                    Ordering::Equal => {
                        *last = *key;
                        return Ok(Some(value));
                    }
                    Ordering::Greater => break,
                }
            }
        }
        let mut entries = table.range::<&[u8; N]>(key..)?;
        let value = entries.next().transpose()?.filter(|(found, _)| found.value() == key).map(|(_, value)| value);
        self.position = value.is_some().then_some((*key, entries));
        Ok(value)
    }
}

fn row_of<const N: usize>(key: &[u8; N]) -> RowRevision {
    format::row_revision(key.first_chunk().expect("it begins with the key of a row"))
}

/// How many rows later `to` comes, if no transaction has rows between the two that their numbers do not show.
pub(crate) fn distance(from: RowRevision, to: RowRevision) -> u64 {
    let subs = if from.main == to.main { to.sub.abs_diff(from.sub) } else { to.sub };
    to.main.abs_diff(from.main).saturating_add(subs.into())
}

/// The positions in the tables `block` and `part`.
pub(crate) struct PieceCursors {
    pub(crate) blocks: Cursor<16>,
    pub(crate) parts: Cursor<16>,
}

impl PieceCursors {
    /// Cursors for a reader of some rows.
    pub(crate) fn of_some_rows() -> Self {
        Self::reaching(1)
    }

    /// Cursors for a reader of all rows. It nearly always needs the next piece, however many small rows lie between.
    pub(crate) fn of_all_rows() -> Self {
        Self::reaching(u64::MAX)
    }

    fn reaching(reach_rows: u64) -> Self {
        Self { blocks: Cursor { position: None, reach_rows }, parts: Cursor { position: None, reach_rows } }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableDatabase as _};

    use super::*;
    use crate::rows::KEY;

    fn keys(count_max: usize) -> impl Strategy<Value = Vec<format::RowKey>> {
        let key = (1..40_i64, 0..3_u32).prop_map(|(main, sub)| format::row_key(RowRevision::new(main, sub)));
        prop::collection::vec(key, 0..count_max)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..Default::default() })]

        #[test]
        fn a_cursor_finds_what_a_look_up_finds(stored in keys(150), mut wanted in keys(100), sorted in 0..100_usize) {
            let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
            let writing = database.begin_write().unwrap();
            let mut table = writing.open_table(KEY).unwrap();
            stored.iter().for_each(|key| drop(table.insert(key, &key.repeat(50)[..]).unwrap()));
            drop(table);
            writing.commit().unwrap();
            let (table, stored) = (database.begin_read().unwrap().open_table(KEY).unwrap(), BTreeSet::from_iter(stored));
            let sorted = sorted.min(wanted.len());
            wanted[..sorted].sort_unstable();
            let mut cursor = Cursor::of_rows();
            for key in wanted {
                let found = cursor.get(&table, &key).unwrap().map(|value| value.value().to_vec());
                prop_assert_eq!(found, stored.contains(&key).then(|| key.repeat(50)));
            }
        }
    }
}
