//! The reads and writes of pages that pass redb's own: cursors, and gathered pages.

use std::collections::BTreeMap;
use std::path::Path;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_runtime::disk::{Disk as _, OpenMode};

use super::FILE;
use super::disk::MemoryDisk;
use crate::StoreOptions;
use crate::database::backend::open_database;
use crate::database::cursor::{Commit, Cursor};
use crate::database::format::{self, KEY_TABLE, RowKey};
use crate::database::gathered_pages::GatheredPages;
use crate::mvcc::revision::RowRevision;
use crate::rows::KEY;
use crate::rows::row_cache::RowCache;
use crate::sync::Arc;

fn key(number: u16) -> RowKey {
    format::row_key(RowRevision::new((number / 3).into(), (number % 3).into()))
}

/// A run of keys that get values of this length, or are removed.
fn change() -> impl Strategy<Value = (u16, u16, Option<usize>)> {
    (0..1500_u16, 1..600_u16, prop::option::weighted(0.7, prop_oneof![0..40_usize, 900..1100_usize, 3000..9000_usize]))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 32, ..Default::default() })]

    #[test]
    fn a_cursor_finds_what_redb_has_stored(
        changes in prop::collection::vec(change(), 1..6),
        walks in prop::collection::vec((0..2200_u16, 0..200_u16, 1..5_usize), 20),
        cache_bytes in prop_oneof![Just(0), Just(8 << 20)],
    ) {
        let options = StoreOptions { unsafe_no_fsync: true, ..StoreOptions::default() }.backend();
        let database = open_database(&MemoryDisk::default(), Path::new(FILE), OpenMode::CreateNew, &options).unwrap();
        let (cache, mut model) = (Arc::new(RowCache::new(cache_bytes)), BTreeMap::new());
        for (round, (first, count, len)) in changes.into_iter().enumerate() {
            let writing = database.begin_write().unwrap();
            let mut table = writing.open_table(KEY).unwrap();
            for key in (first..first + count).map(key) {
                let Some(len) = len else {
                    drop((table.remove(&key).unwrap(), model.remove(&key)));
                    continue;
                };
                let value = [&key[..], &vec![round as u8; len]].concat();
                table.insert(&key, &value[..]).unwrap();
                model.insert(key, value);
            }
            drop(table);
            writing.commit().unwrap();

            let (commit, mut cursor) = (Commit::last(database.file(), &cache), Cursor::new(KEY_TABLE));
            for &(first, count, step) in &walks {
                for key in (first..first + count).step_by(step).map(key) {
                    prop_assert!(cursor.get(&commit, &key).unwrap() == model.get(&key).map(|value| &value[..]));
                }
                cursor.keep_leaf(&commit);
                cursor.seek(&commit, &key(first)).unwrap();
                let mut expected = model.range(key(first)..).map(|(key, value)| (&key[..], &value[..]));
                for _ in 0..=count {
                    prop_assert!(cursor.next(&commit).unwrap() == expected.next());
                }
            }
        }
    }

    #[test]
    fn gathered_pages_are_read_back_as_they_were_written(
        steps in prop::collection::vec((any::<bool>(), 0..40_usize, 0..3_u32), 1..80),
        held_pages in 0..50_usize,
    ) {
        const PAGE: usize = 512;
        let file = MemoryDisk::default().open(Path::new(FILE), OpenMode::CreateNew).unwrap();
        let (gathered, mut model) = (GatheredPages::new(held_pages * PAGE), vec![0; 44 * PAGE]);
        file.set_len(model.len() as u64).unwrap();
        for (number, (writes, page, order)) in steps.into_iter().enumerate() {
            let (offset, mut bytes) = (page * PAGE, vec![number as u8 + 1; PAGE << order]);
            if writes {
                gathered.write(&*file, &bytes, offset as u64).unwrap();
                model[offset..][..bytes.len()].copy_from_slice(&bytes);
            } else {
                gathered.before_read(&*file, offset as u64, bytes.len()).unwrap();
                file.read_exact_at(&mut bytes, offset as u64).unwrap();
                prop_assert!(bytes == model[offset..][..bytes.len()]);
            }
        }
        gathered.before_sync(&*file).unwrap();
        let mut whole = vec![0; model.len()];
        file.read_exact_at(&mut whole, 0).unwrap();
        prop_assert!(whole == model);
    }
}
