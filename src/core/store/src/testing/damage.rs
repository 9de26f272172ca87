//! Damaged database files. The store must never return wrong data, and its errors must name the damage.

use std::path::Path;

use quorate_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse,
};
use quorate_runtime::disk::Disk;
use quorate_types::{LogIndex, Revision};

use super::disk::{MemoryDisk, Rng};
use super::{FILE, TestBench, entry};
use crate::{Finished, ReadError, Store, StoreError, StoreOptions};

/// A store with some data of each kind in its file, and no pending rows.
fn filled() -> TestBench {
    let mut bench = TestBench::new(StoreOptions::default());
    bench.apply(entry(|request| request.lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 60 })));
    bench.apply(entry(|request| {
        request.alarm = Some(AlarmRequest { action: 1, member_id: 5, alarm: 9 });
    }));
    for number in 0..60u8 {
        let put = PutRequest {
            key: format!("key-{:02}", number % 20).into(),
            value: vec![number; 50].into(),
            lease: if number == 50 { 7 } else { 0 },
            ..PutRequest::default()
        };
        bench.apply(entry(|request| request.put = Some(put)));
    }
    bench.apply(entry(|request| {
        request.compaction = Some(CompactionRequest { revision: 30, physical: true });
    }));
    // The trim after the compaction does not run, so the file also has free pages with old content.
    let mut finished = Vec::new();
    while !matches!(finished.last(), Some(Finished::Compacted(_))) {
        bench.now = bench.now.max(bench.store.next_job_at().expect("the compaction has not ended"));
        if let Some(job) = bench.store.take_job(bench.now) {
            finished = bench.store.finish_job(job.run(&bench.disk), bench.now).expect("a healthy disk");
        }
    }
    bench
}

fn everything(revision: i64) -> RangeRequest {
    RangeRequest { key: vec![0].into(), range_end: vec![0].into(), revision, ..RangeRequest::default() }
}

/// Reads all keys at all revisions.
fn read_all(store: &Store) -> Result<Vec<RangeResponse>, StoreError> {
    let view = store.reader().view();
    let mut responses = Vec::new();
    for revision in view.compact_revision().0..=view.revision().0 {
        // A list reads with cursors, and a range through redb.
        let listed = |(mut response, rows): (_, crate::RowList)| Ok(rows.fill(&mut response).map(|()| response)?);
        let response = match revision % 2 {
            0 => view.list_range(&everything(revision)).and_then(listed),
            _ => view.range(&everything(revision)),
        };
        responses.push(response.map_err(|error| match error {
            ReadError::Damaged(error) | ReadError::Closed(error) => error,
            ReadError::Refused(error) => panic!("{error}"),
        })?);
    }
    Ok(responses)
}

/// Closes the store properly and returns its disk.
fn closed(bench: TestBench) -> (MemoryDisk, StoreOptions) {
    let TestBench { disk, options, store, .. } = bench;
    drop(store);
    (disk, options)
}

#[test]
fn a_flipped_bit_never_leads_to_wrong_data() {
    let bench = filled();
    let truth = read_all(&bench.store).expect("undamaged");
    let (disk, options) = closed(bench);
    let image = disk.contents(Path::new(FILE));
    let interesting: Vec<usize> = image
        .chunks(512)
        .enumerate()
        .filter(|(_, sector)| sector.iter().any(|byte| *byte != 0))
        .flat_map(|(sector, _)| sector * 512..(sector + 1) * 512)
        .collect();
    let mut rng = Rng(11);
    let (mut refused_open, mut refused_read, mut harmless) = (0, 0, 0);
    for _ in 0..1500 {
        disk.set_contents(Path::new(FILE), image.clone());
        let offset = interesting[rng.below(interesting.len() as u64) as usize];
        disk.flip(Path::new(FILE), offset, 1 << rng.below(8));
        match Store::open_on(&disk, Path::new(FILE), options.clone()) {
            Err(error) => {
                assert!(error.to_string().starts_with(FILE), "{error}");
                refused_open += 1;
            }
            Ok(store) => match read_all(&store) {
                Err(error) => {
                    assert!(matches!(&error, StoreError::Damaged { .. }), "{error}");
                    assert!(error.to_string().contains("row "), "{error}");
                    refused_read += 1;
                }
                Ok(responses) => {
                    assert!(responses == truth, "byte {offset}");
                    assert_eq!(store.applied().0, LogIndex(63));
                    harmless += 1;
                }
            },
        }
    }
    assert!(refused_open > 30 && refused_read > 30, "{refused_open} {refused_read} {harmless}");
}

/// The revisions of the rows that a scan finds.
fn scanned(store: &Store, from: i64, until: i64) -> Result<Vec<i64>, StoreError> {
    let (mut scan, mut rows) = (store.reader().view().rows().scan_from(from, until)?, Vec::new());
    while scan.next(|row| rows.push(row.revision.main))?.is_some() {}
    Ok(rows)
}

#[test]
fn a_flipped_bit_never_shortens_a_scan() {
    let bench = filled();
    let hash = |store: &Store| store.reader().view().hash_kv(Revision(0));
    let truth = hash(&bench.store).expect("undamaged");
    let (disk, options) = closed(bench);
    let image = disk.contents(Path::new(FILE));
    let mut refused = 0;
    // One bit raises the revision in a row's key above the newest one. The other lowers it, which misleads a search.
    let offsets = (0..image.len()).filter(|at| (30..=61).contains(&image[*at]) && image[*at - 1] == 0);
    for (offset, bit) in offsets.flat_map(|offset| [(offset, 64), (offset, 32)]) {
        disk.set_contents(Path::new(FILE), image.clone());
        disk.flip(Path::new(FILE), offset, bit);
        let Ok(store) = Store::open_on(&disk, Path::new(FILE), options.clone()) else { continue };
        match hash(&store) {
            Ok(found) => assert_eq!(found, truth, "byte {offset}"),
            Err(_) => refused += 1,
        }
        for (from, rows) in (30..=61).filter_map(|from| Some((from, scanned(&store, from, 61).ok()?))) {
            assert_eq!(rows, Vec::from_iter(from..=61), "byte {offset}");
        }
    }
    assert!(refused >= 2 * 31, "{refused}");
}

#[test]
fn an_outdated_page_never_shortens_a_scan() {
    const PAGE_BYTES: usize = 4096;
    let has_row_61 = |page: &[u8]| page.windows(50).any(|bytes| bytes == [59; 50]);
    // With few new rows, the outdated page is the last one of the table. With many, other pages follow it.
    for last in [64u8, 200] {
        let mut bench = filled();
        let old = bench.disk.contents(Path::new(FILE));
        for revision in 62..=last {
            let put = PutRequest { key: "new".into(), value: vec![revision; 50].into(), ..PutRequest::default() };
            bench.apply(entry(|request| request.put = Some(put)));
        }
        bench.run_jobs().expect("a healthy disk");
        let (disk, options) = closed(bench);
        let mut image = disk.contents(Path::new(FILE));
        let outdated = old.chunks(PAGE_BYTES).find(|page| has_row_61(page)).expect("the row was written");
        image.chunks_mut(PAGE_BYTES).filter(|page| has_row_61(page)).for_each(|page| page.copy_from_slice(outdated));
        disk.set_contents(Path::new(FILE), image);
        let store = Store::open_on(&disk, Path::new(FILE), options).expect("values are not read at start");
        let error = scanned(&store, 60, last.into()).expect_err("rows are missing");
        assert!(error.to_string().contains("row 62") && error.to_string().contains("missing"), "{error}");
    }
}

/// A store with rows in the tables that only a sum or a count protects.
pub(super) fn with_a_lease_and_events() -> TestBench {
    let mut bench = super::v2::with_v2_keys();
    bench.apply(entry(|request| request.lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 60 })));
    bench.apply(entry(|request| request.alarm = Some(AlarmRequest { action: 1, member_id: 5, alarm: 9 })));
    bench.run_jobs().expect("a healthy disk");
    bench
}

#[test]
fn a_flipped_bit_never_changes_the_state_unnoticed() {
    let bench = with_a_lease_and_events();
    let truth = bench.store.replicated();
    let (disk, options) = closed(bench);
    let image = disk.contents(Path::new(FILE));
    let (mut refused, mut harmless) = (0, 0);
    // The lowest bit can turn a count of rows, or the flag that a table has a root, into 0.
    for offset in (0..image.len()).filter(|at| !matches!(image[*at], 0 | 255)) {
        disk.set_contents(Path::new(FILE), image.clone());
        disk.flip(Path::new(FILE), offset, 1);
        match Store::open_on(&disk, Path::new(FILE), options.clone()).map(|store| store.replicated()) {
            Ok(found) if found.v2.is_readable() => {
                assert_eq!(found, truth, "byte {offset}");
                harmless += 1;
            }
            _ => refused += 1,
        }
    }
    assert!(refused > 500 && harmless > 500, "{refused} {harmless}");
}

/// The offsets of the bytes that are not zero in the pages that list freed pages. A leaf has its kind, the number of its
/// entries, the end of each value, and then the keys; here keys have 16 bytes, and a value has room for 200 or 400 pages.
fn in_lists_of_freed_pages(image: &[u8]) -> Vec<usize> {
    let is_in_a_list = |at: &usize| {
        let page = &image[at - at % 4096..];
        let (count, end) = (u16::from_le_bytes([page[2], page[3]]), u16::from_le_bytes([page[4], page[5]]));
        page[0] == 1 && [200, 400].iter().any(|pages| u32::from(end) == 4 + u32::from(count) * 20 + 2 + 8 * pages)
    };
    let offsets: Vec<usize> =
        (0..image.len()).filter(|at| !matches!(image[*at], 0 | 255)).filter(is_in_a_list).collect();
    assert!(!offsets.is_empty());
    offsets
}

fn flush_a_put(bench: &mut TestBench) -> Result<(), StoreError> {
    let put = PutRequest { key: "x".into(), value: "y".into(), ..PutRequest::default() };
    bench.apply(entry(|request| request.put = Some(put)));
    bench.run_jobs().map(drop)
}

/// Over such damage redb panics twice in one commit, which aborts the process.
#[test]
fn damage_in_a_list_of_freed_pages_is_found_at_the_start() {
    let (disk, options) = closed(filled());
    let image = disk.contents(Path::new(FILE));
    let mut refused = 0;
    for offset in in_lists_of_freed_pages(&image) {
        disk.set_contents(Path::new(FILE), image.clone());
        disk.flip(Path::new(FILE), offset, 0x40);
        // A store that opens commits when it is dropped.
        if let Err(error) = Store::open_on(&disk, Path::new(FILE), options.clone()) {
            let place = format!("redb's own tables, at offset {}", offset - offset % 4096);
            assert!(error.is_damage() && error.to_string().contains(&place), "{error}");
            refused += 1;
        }
    }
    assert!(refused > 0);
}

#[test]
fn a_defragmentation_salvages_the_rows_beside_a_damaged_list_of_freed_pages() {
    let bench = filled();
    let (rows, now) = (read_all(&bench.store).unwrap(), bench.now);
    let ((disk, options), path) = (closed(bench), Path::new(FILE));
    let image = disk.contents(path);
    let is_refused = |offset: &usize| {
        disk.set_contents(path, image.clone());
        disk.flip(path, *offset, 0x01);
        Store::open_on(&disk, path, options.clone()).is_err()
    };
    in_lists_of_freed_pages(&image).into_iter().rfind(is_refused).unwrap();

    let store = Store::open_on(&disk, path, StoreOptions { salvages: true, ..options.clone() }).unwrap();
    let mut bench = TestBench { disk, options, store, now };
    bench.store.defragment();
    bench.run_jobs().unwrap();
    assert_eq!(read_all(&bench.reopen().unwrap().store).unwrap(), rows);
}

#[test]
fn damage_in_a_list_of_freed_pages_of_an_open_store_fails_the_flush() {
    let uncached = || {
        let mut bench = TestBench::new(StoreOptions { cache_bytes: 0, ..StoreOptions::default() });
        (0..3).for_each(|_| flush_a_put(&mut bench).expect("undamaged"));
        bench
    };
    let mut refused = 0;
    for offset in in_lists_of_freed_pages(&uncached().disk.contents(Path::new(FILE))) {
        let mut bench = uncached();
        bench.disk.flip(Path::new(FILE), offset, 0x40);
        if let Err(error) = flush_a_put(&mut bench) {
            assert!(error.is_damage() && error.to_string().contains("has changed"), "{error}");
            refused += 1;
        }
    }
    assert!(refused > 0);
}

#[test]
fn a_damaged_value_is_reported_and_other_rows_stay_readable() {
    let bench = filled();
    let (disk, options) = closed(bench);
    let image = disk.contents(Path::new(FILE));
    let needle = [59u8; 50];
    let places: Vec<usize> =
        (0..image.len() - needle.len()).filter(|at| image[*at..*at + needle.len()] == needle).collect();
    assert!(!places.is_empty());
    for place in places {
        disk.flip(Path::new(FILE), place + 3, 0x10);
    }
    let store = Store::open_on(&disk, Path::new(FILE), options).expect("values are not read at start");
    let view = store.reader().view();
    let get = |key: &'static str| view.range(&RangeRequest { key: key.into(), ..RangeRequest::default() });
    assert_eq!(get("key-18").expect("undamaged").kvs.len(), 1);
    let Err(ReadError::Damaged(error)) = get("key-19") else { panic!("a damaged value was returned") };
    let text = error.to_string();
    assert!(
        text.starts_with("member/snap/db: damaged: table key, row 61.0: checksum mismatch in 71 bytes at offset "),
        "{text}"
    );
    assert!(text.contains("Nothing was changed or repaired."), "{text}");
}

#[test]
fn files_that_are_not_databases_are_refused_and_not_changed() {
    for (contents, what) in [
        (Vec::new(), "the file is empty"),
        (b"no database at all".repeat(1000), "damaged"),
        (filled_image()[..5000].to_vec(), "damaged"),
    ] {
        let (disk, options) = closed(filled());
        disk.set_contents(Path::new(FILE), contents.clone());
        let Err(error) = Store::open_on(&disk, Path::new(FILE), options) else { panic!("opened") };
        assert!(error.to_string().contains(what), "{error}");
        assert!(error.to_string().contains("restore this member from a snapshot"), "{error}");
        assert!(disk.contents(Path::new(FILE)) == contents, "nothing is written over a damaged file");
    }
}

fn filled_image() -> Vec<u8> {
    closed(filled()).0.contents(Path::new(FILE))
}

#[test]
fn creating_a_store_never_overwrites_a_file() {
    let (disk, options) = closed(filled());
    let before = disk.contents(Path::new(FILE));
    assert!(matches!(Store::create_on(&disk, Path::new(FILE), options), Err(StoreError::Io { .. })));
    assert!(disk.contents(Path::new(FILE)) == before);
}

#[test]
fn a_crash_while_creating_leaves_a_complete_file_or_none() {
    let mut seen = [false; 2];
    for operations in 0..200 {
        for seed in 0..3 {
            let disk = MemoryDisk::default();
            disk.fail_after(operations);
            let created = Store::create_on(&disk, Path::new(FILE), StoreOptions::default());
            let whole = created.is_ok();
            disk.fail_after(0);
            drop(created);
            disk.power_cycle(&mut Rng(seed));
            let exists = disk.exists(Path::new(FILE)).expect("power is back");
            assert!(exists || !whole, "created, and lost");
            seen[usize::from(exists)] = true;
            let store = if exists {
                Store::open_on(&disk, Path::new(FILE), StoreOptions::default()).expect("a whole file")
            } else {
                Store::create_on(&disk, Path::new(FILE), StoreOptions::default()).expect("another attempt")
            };
            assert_eq!(store.applied().0, LogIndex(0));
            if whole {
                return assert_eq!(seen, [true, true]);
            }
        }
    }
    panic!("creating a file takes more than 200 operations");
}

#[test]
fn after_a_failed_flush_the_store_refuses_everything() {
    let mut bench = filled();
    bench.apply(entry(|request| {
        request.put = Some(PutRequest { key: "x".into(), value: "y".into(), ..PutRequest::default() });
    }));
    bench.disk.fail_after(2);
    let Err(StoreError::Io { .. }) = bench.run_jobs() else { panic!("the disk has failed") };
    assert_eq!(bench.store.next_job_at(), None);
    let next = bench.store.applied().0.next();
    let term = bench.store.applied().1;
    assert!(matches!(bench.store.start(next, term, crate::Command::Empty), Err(StoreError::Poisoned)));
    // Readers still have the last published view. Its pending rows are in memory.
    let view = bench.store.reader().view();
    let get = RangeRequest { key: "x".into(), ..RangeRequest::default() };
    assert_eq!(view.range(&get).expect("pending").kvs.len(), 1);
}
