//! Compares `HashKV` with the hashes of etcd.
//!
//! The expected numbers come from etcd's `mvcc` package (go.etcd.io/etcd/server/v3 at v3.7.3). A Go program ran the
//! same script with it. It printed the result of `HashStorage().HashByRev`, and `HashStorage().Hashes` after each
//! compaction:
//!
//! ```go
//! s := mvcc.NewStore(zap.NewNop(), backend.NewDefaultBackend(zap.NewNop(), path), lessor, mvcc.StoreConfig{})
//! hash, current, err := s.HashStorage().HashByRev(revision)
//! ```

use quorate_proto::etcdserverpb::*;
use quorate_types::{Error, Revision};

use super::disk::MemoryDisk;
use super::{TestBench, entry, snapshots};
use crate::{HashKv, ReadError, StoreOptions, View};

/// Most lines are entries. `hash R = H at C of N` means: `HashKV` of revision R is H, with compact revision C, at the
/// current revision N. `left` is the newest hash that a compaction has left.
const SCRIPT: &str = "
grant 7
put a 1
put b 2
put a 3
del a
put a 4 7
txn put:c:x put:d:y del:b
put e
del c e
put long LONG
hash 0 = 786959715 at -1 of 10
hash 5 = 1346927904 at -1 of 10
hash 1 = 1084519789 at -1 of 10
compact 3
left 1827592406 from -1 to 3
hash 2 = compacted
hash 3 = 1827592406 at -1 of 10
hash 4 = 1107643163 at 3 of 10
hash 5 = 4041628511 at 3 of 10
hash 6 = 4007443289 at 3 of 10
hash 7 = 2310657273 at 3 of 10
hash 8 = 989537954 at 3 of 10
hash 9 = 3594711782 at 3 of 10
hash 10 = 1984238494 at 3 of 10
hash 11 = future
put b again
del a
put f 1
del f
compact 13
left 605092185 from 3 to 13
hash 12 = compacted
hash 13 = 605092185 at 3 of 14
hash 14 = 1716169929 at 13 of 14
hash 15 = future
del long
put f 2
compact 15
left 844373793 from 13 to 15
hash 14 = compacted
hash 15 = 844373793 at 13 of 16
hash 16 = 2498142167 at 15 of 16
del e
del b
del f
compact 18
left 2471319330 from 15 to 18
hash 17 = compacted
hash 18 = 2471319330 at 15 of 19
hash 19 = 523865475 at 18 of 19
put x y
compact 19
left 1569598481 from 18 to 19
hash 18 = 2471319330 at 15 of 20
hash 19 = 1569598481 at 18 of 20
hash 20 = 3512201010 at 19 of 20
";

fn number<T: std::str::FromStr>(word: &str) -> T {
    word.parse().unwrap_or_else(|_| panic!("{word} is no number"))
}

fn put(words: &[&str]) -> PutRequest {
    let value = match words.get(1) {
        Some(&"LONG") => "long ".repeat(2000),
        value => value.copied().unwrap_or_default().to_owned(),
    };
    PutRequest {
        key: words[0].to_owned().into(),
        value: value.into(),
        lease: words.get(2).map_or(0, |lease| number(lease)),
        ..PutRequest::default()
    }
}

fn delete(words: &[&str]) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: words[0].to_owned().into(),
        range_end: words.get(1).copied().unwrap_or_default().to_owned().into(),
        ..DeleteRangeRequest::default()
    }
}

fn txn(words: &[&str]) -> TxnRequest {
    let op = |word: &&str| {
        let words: Vec<_> = word.split(':').collect();
        let request = match words[0] {
            "put" => request_op::Request::RequestPut(put(&words[1..])),
            _ => request_op::Request::RequestDeleteRange(delete(&words[1..])),
        };
        RequestOp { request: Some(request) }
    };
    TxnRequest { success: words.iter().map(op).collect(), ..TxnRequest::default() }
}

fn ask(bench: &TestBench, revision: i64) -> String {
    match bench.store.reader().view().hash_kv(Revision(revision)) {
        Ok(HashKv { hash, hash_revision, compact_revision, current_revision }) => {
            assert_eq!(hash_revision.0, if revision == 0 { current_revision.0 } else { revision });
            format!("{hash} at {compact_revision} of {current_revision}")
        }
        Err(ReadError::Refused(Error::Compacted)) => "compacted".into(),
        Err(ReadError::Refused(Error::FutureRev)) => "future".into(),
        Err(error) => panic!("{error}"),
    }
}

/// Runs the script, and calls `jobs` after each entry.
fn run(jobs: impl FnMut(&mut TestBench)) {
    run_script(SCRIPT, jobs);
}

fn run_script(script: &str, mut jobs: impl FnMut(&mut TestBench)) {
    let mut bench = TestBench::new(StoreOptions { compaction_batch_rows: 2, ..StoreOptions::default() });
    for line in script.lines().filter(|line| !line.is_empty()) {
        let words: Vec<_> = line.split(' ').collect();
        let outcome = match words[0] {
            "grant" => bench.apply(entry(|request| {
                request.lease_grant = Some(LeaseGrantRequest { id: number(words[1]), ttl: 60 });
            })),
            "put" => bench.apply(entry(|request| request.put = Some(put(&words[1..])))),
            "del" => bench.apply(entry(|request| request.delete_range = Some(delete(&words[1..])))),
            "txn" => bench.apply(entry(|request| request.txn = Some(txn(&words[1..])))),
            "compact" => {
                let outcome = bench.apply(entry(|request| {
                    request.compaction = Some(CompactionRequest { revision: number(words[1]), physical: true });
                }));
                bench.run_jobs().expect("a healthy disk");
                outcome
            }
            "left" => {
                let left = *bench.store.reader().view().compaction_hashes().last().expect("a hash");
                let told = (left.hash, left.compact_revision.0, left.hash_revision.0);
                assert_eq!(told, (number(words[1]), number(words[3]), number(words[5])), "{line}");
                continue;
            }
            "bump" => {
                bench = bumped(&bench, number(words[1]));
                jobs(&mut bench);
                continue;
            }
            "defragment" => {
                bench.store.defragment();
                bench.run_jobs().expect("a healthy disk");
                bench.store.defragmented().expect("it has ended").expect("a healthy disk");
                continue;
            }
            "flush" => {
                bench.run_jobs().expect("a healthy disk");
                continue;
            }
            "compact-at-once" => {
                compacted_at(&mut bench, number(words[1]));
                continue;
            }
            "restart" => {
                bench = bench.reopen().expect("an undamaged file");
                continue;
            }
            _ => {
                let (_, expected) = line.split_once(" = ").expect("a response");
                assert_eq!(ask(&bench, number(words[1])), expected, "{line}");
                continue;
            }
        };
        outcome.result.unwrap_or_else(|error| panic!("{line}: {error}"));
        jobs(&mut bench);
    }
}

/// The state after `etcdutl snapshot restore --bump-revision AMOUNT --mark-compacted` of a snapshot.
fn bumped(bench: &TestBench, amount: i64) -> TestBench {
    let view = bench.store.reader().view();
    let mut contents = snapshots::contents(&snapshots::exported(&view));
    let mut at = (view.revision().0 + amount).to_be_bytes().to_vec();
    at.extend_from_slice(b"_\0\0\0\0\0\0\0\0");
    for (name, pairs) in &mut contents {
        match &name[..] {
            b"key" => pairs.push((at.clone(), Vec::new())),
            b"meta" => {
                pairs.retain(|(key, _)| key != b"scheduledCompactRev");
                pairs.push((b"scheduledCompactRev".to_vec(), at.clone()));
                pairs.sort();
            }
            _ => {}
        }
    }
    snapshots::bench_of(snapshots::file_of(&contents), bench.options.clone(), bench.now)
}

/// The output of the Go program for a database whose revision was bumped twice with the code of `etcdutl`
/// (`modifyLatestRevision`), with restarts in between.
const BUMPED_SCRIPT: &str = "
put a 1
put b 2
put a 3
del b
hash 0 = 1125682900 at -1 of 5
bump 1000
hash 0 = 4091983411 at 1005 of 1005
hash 1005 = 4091983411 at 1005 of 1005
hash 1004 = compacted
put a 4
del a
hash 1005 = 4091983411 at 1005 of 1007
hash 1006 = 2687680287 at 1005 of 1007
hash 1007 = 12109981 at 1005 of 1007
flush
restart
hash 1007 = 12109981 at 1005 of 1007
defragment
hash 1007 = 12109981 at 1005 of 1007
compact 1006
left 2687680287 from 1005 to 1006
hash 1006 = 2687680287 at 1005 of 1007
hash 1007 = 2963462460 at 1006 of 1007
put c 1
compact 1008
left 450715563 from 1006 to 1008
hash 1007 = compacted
hash 1008 = 450715563 at 1006 of 1008
bump 50
hash 0 = 2703449220 at 1058 of 1058
put d 1
hash 1059 = 1235395792 at 1058 of 1059
del c
del d
compact 1061
left 1536544306 from 1058 to 1061
hash 1061 = 1536544306 at 1058 of 1061
flush
restart
hash 0 = 190782113 at 1061 of 1061
";

#[test]
fn hashes_equal_those_of_etcd() {
    run(|_| {});
}

/// Each member may get its state from a snapshot of another one. So every store and every snapshot must keep this row.
#[test]
fn the_row_of_a_bumped_revision_is_kept_and_counted_as_etcd_does() {
    run_script(BUMPED_SCRIPT, |_| {});
    run_script(BUMPED_SCRIPT, |bench| drop(bench.run_jobs().expect("a healthy disk")));
    run_script(BUMPED_SCRIPT, |bench| {
        let view = bench.store.reader().view();
        let (_, copy) =
            snapshots::import(&MemoryDisk::default(), snapshots::exported(&view)).expect("a valid snapshot");
        let copy = copy.reader().view();
        for revision in view.compact_revision().0.max(1)..=view.revision().0 {
            // A snapshot does not contain the hashes that compactions have left.
            if view.compaction_hash(Revision(revision)).is_none() {
                let hash = |view: &View| view.hash_kv(Revision(revision)).expect("kept");
                assert_eq!(hash(&copy), hash(&view), "revision {revision}");
            }
        }
    });
}

#[test]
fn no_request_finds_the_row_of_a_bumped_revision() {
    let mut bench = bumped(&written(3), 1000);
    let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    let found = bench.store.reader().view().range(&all).expect("a kept revision");
    assert_eq!((found.count, found.kvs.len()), (1, 1));
    let delete = DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..DeleteRangeRequest::default() };
    bench.apply(entry(|request| request.delete_range = Some(delete)));
    let found = bench.store.reader().view().range(&all).expect("a kept revision");
    assert_eq!((found.count, found.header.expect("a header").revision), (0, 1005));
}

#[test]
fn hashes_do_not_depend_on_where_rows_are_stored() {
    run(|bench| drop(bench.run_jobs().expect("a healthy disk")));
    let mut writes = 0;
    run(|bench| {
        writes += 1;
        // Now one generation is sealed, and another one is active.
        if writes % 3 == 0 {
            bench.now = bench.store.next_job_at().unwrap_or(bench.now).max(bench.now);
            if let Some(job) = bench.store.take_job(bench.now) {
                bench.store.finish_job(job.run(&bench.disk), bench.now).expect("a healthy disk");
            }
        }
    });
}

fn compacted_at(bench: &mut TestBench, revision: i64) {
    bench
        .apply(entry(|request| request.compaction = Some(CompactionRequest { revision, physical: false })))
        .result
        .expect("between the last compaction and now");
}

fn written(count: usize) -> TestBench {
    let mut bench = TestBench::new(StoreOptions { compaction_batch_rows: 2, ..StoreOptions::default() });
    for number in 0..count {
        bench.apply(entry(|request| request.put = Some(put(&["k", &number.to_string()]))));
    }
    bench
}

/// The hash of a revision just before its compaction equals the hash that the compaction leaves.
#[test]
fn a_compaction_leaves_the_hash_that_its_revision_had_before() {
    let mut bench = written(40);
    for revision in [5, 6, 20, 41] {
        let before = bench.store.reader().view().hash_kv(Revision(revision)).expect("kept");
        compacted_at(&mut bench, revision);
        bench.run_jobs().expect("a healthy disk");
        assert_eq!(bench.store.reader().view().hash_kv(Revision(revision)).expect("left"), before);
    }
}

#[test]
fn the_ten_newest_compaction_hashes_are_kept() {
    let mut bench = written(40);
    for revision in 2..=20 {
        compacted_at(&mut bench, revision);
        bench.run_jobs().expect("a healthy disk");
    }
    let view = bench.store.reader().view();
    assert!(view.compaction_hashes().iter().map(|left| left.hash_revision.0).eq(11..=20));
}

/// The output of the Go program for several compactions in direct succession.
const QUICK_SCRIPT: &str = "
put a 1
put b 2
put c 3
put a 4
del b
put a 5
put d 6
del d
put a 7
put b 8
put c 9
del a
put e 10
put e 11
compact-at-once 7
compact-at-once 13
hash 7 = 2976032173 at -1 of 15
hash 13 = 441548563 at 7 of 15
hash 14 = 3518482673 at 13 of 15
hash 15 = 218933991 at 13 of 15
flush
left 441548563 from 7 to 13
hash 7 = 2976032173 at -1 of 15
hash 13 = 441548563 at 7 of 15
put f 12
del c
compact-at-once 15
compact-at-once 16
compact-at-once 17
flush
left 1697665524 from 16 to 17
hash 13 = 441548563 at 7 of 17
hash 15 = 218933991 at 13 of 17
hash 16 = 1608969934 at 15 of 17
hash 17 = 1697665524 at 16 of 17
hash 0 = 3345683031 at 17 of 17
";

/// etcd completes each of these compactions within a millisecond. Here only the newest one deletes rows, and it does so
/// later.
#[test]
fn compactions_in_quick_succession_leave_the_hashes_of_etcd() {
    run_script(QUICK_SCRIPT, |_| {});
}

#[test]
fn a_large_store_hashes_its_compactions_only_after_one_was_asked_for() {
    let mut bench = written(40);
    let put = PutRequest { key: "large".into(), value: vec![7; 65 << 20].into(), ..PutRequest::default() };
    bench.apply(entry(|request| request.put = Some(put))).result.expect("within the quota");
    compacted_at(&mut bench, 10);
    bench.run_jobs().expect("a healthy disk");
    let view = bench.store.reader().view();
    assert!(view.compaction_hashes().is_empty());
    assert_eq!(view.hash_kv(Revision(10)).unwrap().compact_revision, Revision(10), "as after a restart");
    compacted_at(&mut bench, 20);
    bench.run_jobs().expect("a healthy disk");
    assert_eq!(bench.store.reader().view().hash_kv(Revision(20)).unwrap().compact_revision, Revision(10));
}
