//! Large rows: the space that they take and give back, power failures, and damage.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use quorate_types::Revision;

use super::disk::{MemoryDisk, Rng};
use super::snapshots::{bench_of, contents, exported, file_from, file_of, import};
use super::{FILE, TestBench, entry};
use crate::maintenance::verify::verify_on;
use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::revision::RowRevision;
use crate::{ReadError, Store, StoreOptions};

pub(super) fn random(rng: &mut Rng, len: usize) -> Vec<u8> {
    (0..len.div_ceil(8)).flat_map(|_| rng.next().to_le_bytes()).take(len).collect()
}

/// A value that can be compressed a little by itself, and much with another one of its kind.
pub(super) fn object(rng: &mut Rng, len: usize) -> Vec<u8> {
    let words = &mut Rng(1);
    let mut value: Vec<u8> = (0..len / 16).flat_map(|_| random(&mut Rng(words.below(200)), 16)).collect();
    value.extend(random(rng, len / 50));
    value
}

pub(super) fn put(bench: &mut TestBench, key: &str, value: Vec<u8>) {
    let put = PutRequest { key: key.to_owned().into(), value: value.into(), ..PutRequest::default() };
    assert!(bench.apply(entry(|request| request.put = Some(put))).result.is_ok());
}

pub(super) fn delete(bench: &mut TestBench, key: &str) {
    let delete = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
    bench.apply(entry(|request| request.delete_range = Some(delete)));
}

pub(super) fn compact(bench: &mut TestBench) {
    let revision = bench.store.revision().0;
    bench.apply(entry(|request| request.compaction = Some(CompactionRequest { revision, physical: false })));
}

pub(super) fn uncached() -> TestBench {
    TestBench::new(StoreOptions { cache_bytes: 0, ..StoreOptions::default() })
}

pub(super) fn values(store: &Store) -> Result<BTreeMap<String, Vec<u8>>, ReadError> {
    let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    let pair = |kv: &bytes::Bytes| {
        let fields = KeyValueRef::parse(kv).unwrap();
        (String::from_utf8(fields.key.to_vec()).unwrap(), fields.value.to_vec())
    };
    Ok(store.reader().view().range(&all)?.kvs.iter().map(pair).collect())
}

/// Closes the store, examines every byte of its file, and opens it again.
pub(super) fn verified(bench: TestBench) -> TestBench {
    let TestBench { disk, options, store, now } = bench;
    drop(store);
    assert_eq!(verify_on(&disk, Path::new(FILE)).unwrap(), [""; 0]);
    let store = Store::open_on(&disk, Path::new(FILE), options.clone()).unwrap();
    TestBench { disk, options, store, now }
}

/// Rows of each form: plain, inline, with a base, in parts and in blocks. The first base is compacted.
pub(super) fn with_large_rows() -> TestBench {
    let (mut bench, rng) = (uncached(), &mut Rng(5));
    for number in 0..20 {
        put(&mut bench, &format!("/registry/pods/{}", number % 18), object(rng, 16_000));
    }
    for number in 0..2 {
        put(&mut bench, &format!("/registry/nodes/{number}"), object(rng, 6000));
    }
    for len in [10, 1500, 4000, 9000] {
        put(&mut bench, &format!("/registry/secrets/{len}"), random(rng, len));
    }
    compact(&mut bench);
    bench.run_jobs().unwrap();
    bench
}

/// The bytes on the disk for a byte in use, without the 100 kB that each file may have.
fn space_per_byte(bench: &TestBench) -> f64 {
    bench.store.file_bytes().saturating_sub(100_000) as f64 / bench.store.reader().view().db_size_in_use_bytes() as f64
}

#[test]
fn similar_objects_take_a_tenth_of_their_size() {
    let (mut bench, rng) = (uncached(), &mut Rng(1));
    (0..300).for_each(|number| put(&mut bench, &format!("/registry/pods/{number}"), object(rng, 16_000)));
    let pending = values(&bench.store).unwrap();
    bench.run_jobs().unwrap();
    assert!(space_per_byte(&bench) < 0.1, "{}", space_per_byte(&bench));
    assert!(values(&bench.store).unwrap() == pending);
}

#[test]
fn a_compacted_value_does_not_stay_as_a_dictionary() {
    for len in [1200, 3000, 20_000] {
        let (mut bench, rng) = (uncached(), &mut Rng(1));
        // Only a row that can be compressed becomes a base.
        let (head, own, shared) = ([random(rng, len), vec![1; len / 2]].concat(), random(rng, 64), random(rng, 64));
        put(&mut bench, "/a/base", [&own[..], &head, &shared].concat());
        put(&mut bench, "/a/twin", [&random(rng, 64)[..], &head, &shared].concat());
        (0..20).for_each(|number| put(&mut bench, &format!("/a/{number}"), [&head[..], &random(rng, 64)].concat()));
        let mut left = values(&bench.store).unwrap();
        bench.run_jobs().unwrap();
        let (mut old_views, base) = (Vec::new(), RowRevision::new(2, 0));
        for (key, secret) in [("/a/base", &own), ("/a/twin", &shared)] {
            old_views.push((bench.store.reader().view(), key, left.remove(key).unwrap()));
            delete(&mut bench, key);
            compact(&mut bench);
            bench.run_jobs().unwrap();
            let rows = bench.store.reader().view().rows().durable();
            let dictionary = rows.pieces().unwrap().dictionary(&rows, base).unwrap();
            assert!(!dictionary.windows(8).any(|bytes| secret.windows(8).any(|part| part == bytes)), "{len}: {key}");
        }
        assert!(values(&bench.store).unwrap() == left);
        for (view, key, value) in old_views {
            let read = view.range(&RangeRequest { key: key.into(), ..RangeRequest::default() }).unwrap();
            assert!(KeyValueRef::parse(&read.kvs[0]).unwrap().value == value, "{len}: {key}");
        }
        assert!(values(&verified(bench).store).unwrap() == left);
    }
}

#[test]
fn a_compacted_value_leaves_the_file() {
    let cases = [(10, false), (2000, false), (20_000, false), (10, true)];
    for ((len, restarts), has_holes) in cases.into_iter().flat_map(|case| [(case, true), (case, false)]) {
        let (mut bench, rng) = (uncached(), &mut Rng(1));
        if !has_holes {
            bench.disk.lack_holes();
        }
        let (head, secret) = ([random(rng, len), vec![1; len / 2]].concat(), random(rng, 64));
        put(&mut bench, "/a/secret", [&secret[..], &head].concat());
        (0..3).for_each(|number| put(&mut bench, &format!("/a/{number}"), [&head[..], &random(rng, 64)].concat()));
        bench.run_jobs().unwrap();
        let has_it = |bench: &TestBench| bench.disk.contents(Path::new(FILE)).windows(64).any(|bytes| bytes == secret);
        assert!(has_it(&bench), "{len}");
        delete(&mut bench, "/a/secret");
        compact(&mut bench);
        if restarts {
            // It stops after the compaction, and before the trim.
            loop {
                bench.now = bench.now.max(bench.store.next_job_at().unwrap());
                let Some(job) = bench.store.take_job(bench.now) else { continue };
                let finished = bench.store.finish_job(job.run(&bench.disk), bench.now).unwrap();
                if finished.iter().any(|job| matches!(job, crate::Finished::Compacted(_))) {
                    break;
                }
            }
            bench = bench.reopen().unwrap();
            assert!(has_it(&bench));
            put(&mut bench, "/b", vec![0]);
        }
        bench.run_jobs().unwrap();
        assert!(!has_it(&bench), "{len}, holes: {has_holes}");
    }
}

#[test]
fn an_urgent_trim_waits_for_no_read_and_spares_its_pages() {
    let (mut bench, rng) = (uncached(), &mut Rng(1));
    let secret = random(rng, 64);
    let has_it = |bench: &TestBench| bench.disk.contents(Path::new(FILE)).windows(64).any(|bytes| bytes == secret);
    put(&mut bench, "/secret", [&secret[..], &random(rng, 20_000)].concat());
    (0..40).for_each(|number| put(&mut bench, &format!("/a/{number}"), random(rng, 5000)));
    bench.run_jobs().unwrap();
    let mut view = bench.store.reader().view();
    delete(&mut bench, "/secret");
    // Each read begins before the last one ends.
    for round in 0..3 {
        (0..40).for_each(|number| put(&mut bench, &format!("/a/{number}"), random(rng, 5000)));
        compact(&mut bench);
        bench.run_jobs().unwrap();
        view = if round < 2 { bench.store.reader().view() } else { view };
        put(&mut bench, "/b", vec![round]);
    }
    assert!(bench.store.has_old_reads());
    let written_bytes = bench.store.file_bytes();
    bench.store.trim_soon();
    bench.run_jobs().unwrap();
    assert!(bench.store.file_bytes() < written_bytes && !has_it(&bench));
    let all = RangeRequest { key: "/a/".into(), range_end: "/a0".into(), ..RangeRequest::default() };
    assert_eq!(view.range(&all).unwrap().kvs.len(), 40);
}

/// A store with rows of each form, followers of living and of compacted bases, and pending rows; and its packed snapshot.
fn packed_snapshot() -> (TestBench, Vec<u8>) {
    let (mut bench, rng) = (with_large_rows(), &mut Rng(7));
    (0..150).for_each(|number| put(&mut bench, &format!("/registry/jobs/{number}"), object(rng, 16_000)));
    delete(&mut bench, "/registry/jobs/3");
    bench.run_jobs().unwrap();
    put(&mut bench, "/registry/jobs/pending", object(rng, 16_000));
    let view = bench.store.reader().view();
    let file = file_from(view.snapshot_source().export_packed().unwrap(), &view);
    (bench, file)
}

#[test]
fn a_packed_snapshot_is_small_and_gives_the_same_store() {
    let (bench, file) = packed_snapshot();
    let plain = exported(&bench.store.reader().view());
    assert!(file.len() * 4 < plain.len(), "{} of {} bytes", file.len(), plain.len());
    let mut copy = verified(bench_of(file, bench.options.clone(), bench.now));
    assert!(exported(&copy.store.reader().view()) == plain);
    // The bases go with their last followers, which were imported in other transactions.
    values(&copy.store).unwrap().keys().for_each(|key| delete(&mut copy, key));
    compact(&mut copy);
    copy.run_jobs().unwrap();
    assert!(verified(copy).store.file_bytes() < 100_000);
}

#[test]
fn a_packed_snapshot_whose_rows_do_not_fit_together_is_refused() {
    let whole = contents(&packed_snapshot().1);
    let rows = &whole.last().unwrap().1;
    let base = rows.iter().position(|(_, value)| value.starts_with(&[1, 0, 0, 0, 63])).unwrap();
    type Change = fn(&mut Vec<(Vec<u8>, Vec<u8>)>, usize);
    let changes: [(Change, &str); 5] = [
        (|rows, base| drop(rows.remove(base)), "its dictionary is missing"),
        (|rows, base| drop(rows.remove(base + 1)), "a follower is missing"),
        (|rows, base| _ = rows[base + 1].1.pop(), "an impossible record"),
        (|rows, base| rows[base + 1].1[0] = 2, "neither plain nor packed"),
        (|rows, base| rows[base + 1].0.push(b't'), "a packed deletion"),
    ];
    for (change, wanted) in changes {
        let mut changed = whole.clone();
        change(&mut changed.last_mut().unwrap().1, base);
        let error = import(&MemoryDisk::default(), file_of(&changed)).err().expect(wanted).to_string();
        assert!(error.contains(wanted), "{error}");
    }
}

#[test]
fn space_comes_back_when_every_second_key_is_compacted() {
    for len in [300, 900, 1100, 2100, 5000, 17_000, 100_000] {
        let (mut bench, rng, count) = (uncached(), &mut Rng(1), (4_000_000 / len).min(4000));
        (0..count).for_each(|number| put(&mut bench, &format!("{number:04}"), random(rng, len)));
        bench.run_jobs().unwrap();
        assert!(space_per_byte(&bench) < 1.3, "{len} bytes, at first: {}", space_per_byte(&bench));
        (0..count).step_by(2).for_each(|number| delete(&mut bench, &format!("{number:04}")));
        let (db_size, left) = (bench.store.reader().view().db_size_bytes(), values(&bench.store).unwrap());
        compact(&mut bench);
        bench.run_jobs().unwrap();
        assert!(space_per_byte(&bench) < 1.3, "{len} bytes: {}", space_per_byte(&bench));
        assert_eq!(bench.store.reader().view().db_size_bytes(), db_size, "dbSize is that of etcd");
        assert!(values(&verified(bench).store).unwrap() == left);
    }
}

#[test]
fn an_old_view_keeps_its_rows_and_delays_the_trim() {
    let (mut bench, rng) = (uncached(), &mut Rng(1));
    (0..50).for_each(|number| put(&mut bench, &format!("{number}"), random(rng, 17_000)));
    bench.run_jobs().unwrap();
    let old = bench.store.reader().view();
    let hash = old.hash_kv(Revision(0)).unwrap().hash;
    (0..50).for_each(|number| delete(&mut bench, &format!("{number}")));
    compact(&mut bench);
    bench.run_jobs().unwrap();
    assert_eq!(old.hash_kv(Revision(0)).unwrap().hash, hash);
    drop(old);
    bench.run_jobs().unwrap();
    assert!(bench.store.file_bytes() < 100_000, "{}", bench.store.file_bytes());
}

#[test]
fn pages_that_an_old_view_has_kept_come_back_without_a_compaction() {
    let (mut bench, rng) = (uncached(), &mut Rng(1));
    let old = bench.store.reader().view();
    for _ in 0..300 {
        put(&mut bench, "key", random(rng, 10));
        bench.run_jobs().unwrap();
    }
    assert!(bench.store.file_bytes() > 2_000_000, "{}", bench.store.file_bytes());
    drop(old);
    bench.run_jobs().unwrap();
    assert!(bench.store.file_bytes() < 300_000, "{}", bench.store.file_bytes());
}

/// Writes come between the jobs of compactions and trims, and the power fails in between.
#[test]
fn no_power_failure_and_no_trim_loses_a_flushed_row() {
    for seed in 0..12 {
        let (mut bench, rng) = (uncached(), &mut Rng(seed));
        let mut at_index = BTreeMap::from([(0, BTreeMap::new())]);
        for _ in 0..4 {
            bench.disk.fail_after(200 + rng.below(1500));
            'powered: loop {
                let mut now = at_index[&bench.store.applied().0.0].clone();
                let (key, len) = (format!("/a/{}/{}", rng.below(2), rng.below(12)), 100 << rng.below(9));
                match rng.below(12) {
                    0 => compact(&mut bench),
                    1..4 => (delete(&mut bench, &key), now.remove(&key)).0,
                    _ => {
                        let value = if key.starts_with("/a/0") { random(rng, len) } else { object(rng, len) };
                        now.insert(key.clone(), value.clone());
                        put(&mut bench, &key, value);
                    }
                }
                at_index.insert(bench.store.applied().0.0, now);
                for _ in 0..rng.below(8).saturating_sub(4) * 3 {
                    let Some(at) = bench.store.next_job_at() else { break };
                    bench.now = bench.now.max(at);
                    let Some(job) = bench.store.take_job(bench.now) else { continue };
                    if bench.store.finish_job(job.run(&bench.disk), bench.now).is_err() {
                        break 'powered;
                    }
                }
            }
            let (durable, TestBench { disk, options, store, now }) = (bench.store.durable_index(), bench);
            drop(store);
            disk.power_cycle(rng);
            let store = Store::open_on(&disk, Path::new(FILE), options.clone()).unwrap();
            bench = verified(TestBench { disk, options, store, now });
            assert!(bench.store.applied().0 >= durable, "seed {seed}");
            assert!(values(&bench.store).unwrap() == at_index[&bench.store.applied().0.0], "seed {seed}");
        }
    }
}

#[test]
fn damage_in_a_block_is_reported_with_its_offset() {
    let (mut bench, value) = (uncached(), random(&mut Rng(1), 17_000));
    put(&mut bench, "key", value.clone());
    bench.run_jobs().unwrap();
    let image = bench.disk.contents(Path::new(FILE));
    let places: Vec<_> = (0..image.len() - 32).filter(|at| image[*at..].starts_with(&value[9000..9032])).collect();
    let [place] = places[..] else { panic!("the value is at {places:?}") };
    bench.disk.flip(Path::new(FILE), place, 1);
    let bench = bench.reopen().unwrap();
    let text = values(&bench.store).unwrap_err().to_string();
    let after =
        text.strip_prefix("member/snap/db: damaged: table block, row 2.0: checksum mismatch in 16360 bytes at offset ");
    let offset: usize = after.and_then(|after| after.split('.').next()?.parse().ok()).expect(&text);
    assert!((offset..offset + 16_360).contains(&place), "{text}");
    let TestBench { disk, store, .. } = bench;
    let export = store.reader().view().snapshot().unwrap();
    let error = std::iter::repeat(()).scan(export, |export, ()| export.next_chunk().transpose()).find_map(Result::err);
    assert_eq!(error.unwrap().to_string(), text);
    drop(store);
    let faults = verify_on(&disk, Path::new(FILE)).unwrap();
    assert!(faults.len() == 1 && text.contains(&faults[0]), "{faults:?}");
}

#[test]
fn a_flipped_bit_in_a_packed_row_never_leads_to_wrong_data() {
    let bench = with_large_rows().reopen().unwrap();
    let truth = values(&bench.store).unwrap();
    let TestBench { disk, options, store, .. } = bench;
    drop(store);
    let (image, rng, mut refused) = (disk.contents(Path::new(FILE)), &mut Rng(3), 0);
    let used: Vec<usize> = (0..image.len()).filter(|at| image[*at] != 0).collect();
    for _ in 0..300 {
        disk.set_contents(Path::new(FILE), image.clone());
        disk.flip(Path::new(FILE), used[rng.below(used.len() as u64) as usize], 1 << rng.below(8));
        match Store::open_on(&disk, Path::new(FILE), options.clone()).map(|store| values(&store)) {
            Ok(Ok(found)) => assert!(found == truth),
            _ => refused += 1,
        }
    }
    assert!(refused > 50, "{refused}");
}

#[test]
fn a_quiet_store_waits_with_its_flush_until_much_is_pending_or_a_compaction_needs_it() {
    for hurry in [|bench: &mut TestBench| put(bench, "large", vec![1; 1 << 20]), compact] {
        let mut bench = uncached();
        put(&mut bench, "a", vec![1]);
        bench.run_jobs().unwrap();
        put(&mut bench, "b", vec![1]);
        assert_eq!(bench.store.next_job_at(), Some(bench.now + bench.options.quiet_flush_interval));
        hurry(&mut bench);
        assert_eq!(bench.store.next_job_at(), Some(bench.now + bench.options.flush_interval));
    }
}

#[test]
fn a_defragmentation_after_a_compaction_does_not_wait_for_the_interval_of_flushes() {
    let mut bench = uncached();
    put(&mut bench, "a", vec![1]);
    bench.run_jobs().unwrap();
    compact(&mut bench);
    assert!(bench.store.next_job_at() > Some(bench.now));
    bench.store.defragment();
    assert!(bench.store.next_job_at().is_some_and(|at| at <= bench.now));
}

#[test]
fn a_second_count_of_sizes_reads_no_row() {
    let bench = with_large_rows();
    let count = |known: &crate::RowLengths| {
        let mut sum = 0;
        let add = |_: &[u8], bytes| {
            sum += bytes;
            std::ops::ControlFlow::Continue(())
        };
        bench.store.reader().view().visit_sizes(&[(b"\0", vec![0])], known, add).map(|lengths| (sum, lengths))
    };
    let (sum, lengths) = count(&crate::RowLengths::default()).unwrap();
    bench.disk.fail_after(0);
    assert!(count(&crate::RowLengths::default()).is_err());
    assert_eq!(count(&lengths).unwrap().0, sum);
}
