//! Work on many rows: lists, compactions and copies.

use std::time::Duration;

use quorate_proto::etcdserverpb::{AuthRoleAddRequest, RangeRequest};
use quorate_types::Revision;

use super::defragment::defragment;
use super::disk::Rng;
use super::large_rows::{compact, delete, object, put, random, uncached, values, verified};
use super::{TestBench, entry};
use crate::StoreOptions;
use crate::database::format::StoredRow;
use crate::mvcc::revision::RowRevision;

fn below(prefix: &str) -> RangeRequest {
    RangeRequest { key: format!("{prefix}/").into(), range_end: format!("{prefix}0").into(), ..RangeRequest::default() }
}

/// The base of each row.
fn bases(bench: &TestBench) -> Vec<Option<RowRevision>> {
    let mut scan = bench.store.reader().view().rows().scan(i64::MAX).unwrap();
    let base = |_, stored: StoredRow<'_>| if let StoredRow::Packed(packed) = stored { packed.base } else { None };
    std::iter::from_fn(|| scan.next_stored(base).unwrap()).collect()
}

#[test]
fn only_a_range_that_fits_or_a_first_page_goes_to_the_cache() {
    let (mut bench, rng) =
        (TestBench::new(StoreOptions { cache_bytes: 4 << 20, ..StoreOptions::default() }), &mut Rng(1));
    (0..10).for_each(|number| put(&mut bench, &format!("few/{number}"), random(rng, 2000)));
    (0..4000).for_each(|number| put(&mut bench, &format!("many/{number}"), random(rng, 2000)));
    bench.run_jobs().unwrap();
    let view = bench.store.reader().view();
    let first_page = RangeRequest { limit: 1, ..below("many") };
    let later_page = RangeRequest { limit: 10, revision: view.revision().0, ..below("many") };
    for request in [below("few"), below("many"), first_page, later_page] {
        view.list_range(&request).unwrap().1.read().for_each(|row| drop(row.unwrap()));
    }
    let is_cached = |main: &i64| view.rows().in_memory(RowRevision::new(*main, 0)).is_some();
    assert_eq!(Vec::from_iter((2..4012).filter(is_cached)), Vec::from_iter(2..13));
}

#[test]
fn a_flush_and_a_hash_take_many_pages_in_each_call() {
    const PAGES: usize = 500;
    let (mut bench, rng) = (TestBench::new(StoreOptions::default()), &mut Rng(1));
    (0..4 * PAGES).for_each(|number| put(&mut bench, &format!("a/{number}"), random(rng, 1000)));
    let [_, writes] = bench.disk.clone().calls_of(|| drop(bench.run_jobs().unwrap()));
    let bench = bench.reopen().unwrap();
    let [reads, _] = bench.disk.calls_of(|| _ = bench.store.reader().view().hash_kv(Revision(0)).unwrap());
    assert!(writes < PAGES / 8 && reads < PAGES / 4, "{writes} writes, {reads} reads");
}

#[test]
fn a_failed_write_of_pages_is_not_taken_for_a_failed_sync() {
    let advises_a_reboot = |operations| {
        let mut bench = TestBench::new(StoreOptions::default());
        put(&mut bench, "a", vec![1]);
        bench.disk.fail_after(operations);
        bench.run_jobs().is_err_and(|error| error.to_string().contains("reboot"))
    };
    assert!(!advises_a_reboot(0) && (1..20).any(advises_a_reboot));
}

#[test]
fn a_list_has_its_rows_also_if_they_were_compressed_after_they_were_measured() {
    let (mut bench, rng) = (uncached(), &mut Rng(1));
    (0..10).for_each(|number| put(&mut bench, &format!("a/raw/{number}"), random(rng, 1000 + 500 * number)));
    bench.run_jobs().unwrap();
    (0..10).for_each(|number| put(&mut bench, &format!("a/similar/{number}"), object(rng, 4000)));
    let view = bench.store.reader().view();
    let (expected, (_, mut list)) = (view.range(&below("a")).unwrap().kvs, view.list_range(&below("a")).unwrap());
    bench.run_jobs().unwrap();
    bench.store.reader().renew(&mut list);
    assert!(list.read().collect::<Result<Vec<_>, _>>().unwrap() == expected);
}

#[test]
fn a_defragmentation_keeps_large_groups_unless_their_base_is_compacted() {
    let (mut bench, rng) = (uncached(), &mut Rng(1));
    for kind in ["kept", "repacked"] {
        (0..30).for_each(|number| put(&mut bench, &format!("{kind}/{number}"), object(rng, 4000)));
    }
    ["kept/7", "repacked/0"].into_iter().for_each(|key| delete(&mut bench, key));
    compact(&mut bench);
    bench.run_jobs().unwrap();
    let before = values(&bench.store).unwrap();
    defragment(&mut bench);
    let bases = bases(&bench);
    assert_eq!(bases[..29], [Some(RowRevision::new(2, 0)); 29]);
    assert!(!bases.contains(&Some(RowRevision::new(32, 0))));
    assert!(values(&verified(bench).store).unwrap() == before);
}

#[test]
fn a_compaction_of_neighbours_pauses_less_than_one_of_scattered_or_large_rows() {
    let time_with = |stays_between: bool, len| {
        let mut bench = uncached();
        for number in 0..1600 {
            put(&mut bench, "changed", vec![1; len]);
            if stays_between {
                put(&mut bench, &format!("stays/{number}"), vec![1]);
            }
        }
        compact(&mut bench);
        let compacted = |finished| if let crate::Finished::Compacted(done) = finished { Some(done) } else { None };
        let done = bench.run_jobs().unwrap().into_iter().find_map(compacted).unwrap();
        assert_eq!(done.rows, 1599);
        done.took
    };
    let neighbours = time_with(false, 1) + Duration::from_millis(4);
    assert!(neighbours < time_with(true, 1));
    assert!(neighbours < time_with(false, 5000));
}

#[test]
fn scans_for_watchers_share_large_rows() {
    let (mut bench, rng) = (TestBench::new(StoreOptions::default()), &mut Rng(1));
    put(&mut bench, "a", random(rng, 5000));
    bench.run_jobs().unwrap();
    let view = bench.store.reader().view();
    let read =
        || view.rows().scan_from(2, 2).unwrap().sharing_large_rows().next(|row| row.to_bytes()).unwrap().unwrap();
    let (first, second) = (read(), read());
    assert_eq!(first.as_ptr(), second.as_ptr());
}

#[test]
fn a_new_role_copies_no_other_role() {
    let mut bench = uncached();
    let [before, after] = ["first", "second"].map(|name| {
        bench.apply(entry(|request| request.auth_role_add = Some(AuthRoleAddRequest { name: name.to_owned() })));
        bench.store.reader().auth()
    });
    assert_eq!((before.roles().size(), after.roles().size()), (1, 2));
    assert!(std::ptr::eq(&before.roles()["first"], &after.roles()["first"]));
}
