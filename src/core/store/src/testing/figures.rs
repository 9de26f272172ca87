//! The numbers that the store provides for metrics: operations, compactions, and open reads.

use std::time::Duration;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::*;
use quorate_types::Revision;

use super::{TestBench, entry};
use crate::{Command, Finished, Operations, StoreOptions};

fn put(key: &'static str, value: &'static str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() }
}

fn puts(key: &'static str, value: &'static str, lease: i64) -> Command {
    entry(|request| request.put = Some(put(key, value, lease)))
}

fn txn(operations: Vec<Request>) -> TxnRequest {
    let success = operations.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

fn range(key: &'static str) -> Request {
    Request::RequestRange(RangeRequest { key: key.into(), ..RangeRequest::default() })
}

#[test]
fn an_entry_with_several_operations_also_counts_as_a_transaction() {
    let mut bench = TestBench::new(StoreOptions::default());
    let mut done = |command| {
        let outcome = bench.apply(command);
        (bench.store.take_operations(), outcome.result.is_ok())
    };
    let put_one = Operations { puts: 1, put_bytes: 5, ..Operations::default() };
    assert_eq!(done(puts("ab", "123", 0)), (put_one, true));
    assert_eq!(done(Command::Empty), (Operations::default(), true), "each operation is returned once");
    assert_eq!(done(puts("ab", "123", 7)), (Operations::default(), false), "there is no such lease");
    assert_eq!(
        done(entry(|request| request.txn = Some(txn(vec![Request::RequestPut(put("ab", "123", 0))])))),
        (put_one, true)
    );

    let nested = txn(vec![Request::RequestPut(put("c", "", 0)), range("c")]);
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "b".into(), ..DeleteRangeRequest::default() };
    let outer = txn(vec![range("ab"), Request::RequestTxn(nested), Request::RequestDeleteRange(delete)]);
    let expected = Operations { ranges: 2, puts: 1, put_bytes: 1, deletes: 1, txns: 1 };
    assert_eq!(done(entry(|request| request.txn = Some(outer))), (expected, true));

    let grant = LeaseGrantRequest { id: 7, ttl: 60 };
    assert_eq!(done(entry(|request| request.lease_grant = Some(grant))), (Operations::default(), true));
    done(puts("x", "", 7));
    done(puts("y", "", 7));
    let revoke = LeaseRevokeRequest { id: 7 };
    let expected = Operations { deletes: 2, txns: 1, ..Operations::default() };
    assert_eq!(done(entry(|request| request.lease_revoke = Some(revoke))), (expected, true));
}

#[test]
fn a_compaction_reports_its_deleted_rows_and_its_duration() {
    let mut bench = TestBench::new(StoreOptions { compaction_batch_rows: 2, ..StoreOptions::default() });
    for value in ["1", "2", "3", "4", "5", "6"] {
        bench.apply(puts("k", value, 0));
    }
    let compaction = CompactionRequest { revision: 7, physical: false };
    bench.apply(entry(|request| request.compaction = Some(compaction)));
    let began_at = bench.now;
    let finished = bench.run_jobs().expect("a healthy disk");
    let Some(Finished::Compacted(compacted)) = finished.last() else { panic!("{finished:?}") };
    assert_eq!((compacted.revision, compacted.rows), (Revision(7), 5));
    let hash = bench.store.reader().view().hash_kv(Revision(7)).expect("it is known").hash;
    assert_eq!(compacted.hash, Some(hash));
    // Three batches, with a pause after each of the first two.
    assert!(compacted.took >= 2 * StoreOptions::default().compaction_interval, "{:?}", compacted.took);
    assert!(compacted.took <= bench.now - began_at);
    assert!(bench.store.index_walks() >= 1, "{}", bench.store.index_walks());
}

#[test]
fn a_read_transaction_is_open_until_its_last_view_is_dropped() {
    let mut bench = TestBench::new(StoreOptions::default());
    let newest = bench.store.open_reads();
    let held = bench.store.reader().view();
    assert_eq!(bench.store.open_reads(), newest, "the same as the store's own");
    bench.apply(puts("k", "v", 0));
    bench.run_jobs().expect("a healthy disk");
    assert_eq!(bench.store.open_reads(), newest + 1);
    drop(held);
    assert_eq!(bench.store.open_reads(), newest);
    assert_eq!(bench.store.reader().view().key_count(), 1);
}

/// Each job takes 25 ms, as two syncs do on a network volume. Meanwhile 10,000 rows a second replace older ones.
#[test]
fn a_compaction_deletes_faster_than_writes_add_rows() {
    let mut bench = TestBench::new(StoreOptions::default());
    let write = |bench: &mut TestBench, rows| (0..rows).for_each(|_| drop(bench.apply(puts("k", "v", 0))));
    write(&mut bench, 10_000);
    let compaction = CompactionRequest { revision: 10_000, physical: false };
    bench.apply(entry(|request| request.compaction = Some(compaction)));
    let in_use_bytes = |bench: &TestBench| bench.store.reader().view().db_size_in_use_bytes();
    let (mut written, mut has_begun, full_bytes) = (0, false, in_use_bytes(&bench));
    while bench.store.reader().view().finished_compact_revision() < Revision(10_000) {
        let job = bench.store.take_job(bench.now);
        // In tests, the hash before it takes thousands of jobs.
        has_begun |= in_use_bytes(&bench) < full_bytes;
        let (outcome, millis) = job.map_or((None, 1), |job| (Some(job.run(&bench.disk)), 25));
        let rows = if has_begun { 10 * millis } else { 0 };
        write(&mut bench, rows);
        (written, bench.now) = (written + rows, bench.now + Duration::from_millis(millis));
        outcome
            .into_iter()
            .for_each(|outcome| drop(bench.store.finish_job(outcome, bench.now).expect("a healthy disk")));
    }
    assert!(written < 10_000, "{written} rows were written while 10,000 were deleted");
}

#[test]
fn only_comparisons_of_many_keys_and_deletions_cost_more_than_their_bytes() {
    let mut bench = TestBench::new(StoreOptions::default());
    for key in ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"] {
        bench.apply(puts(key, "v", 0));
    }
    let cost = |compared_end: &'static str, operation| {
        let compare = Compare { key: "a".into(), range_end: compared_end.into(), ..Compare::default() };
        let compare = Compare { result: compare::CompareResult::NotEqual as i32, ..compare };
        let txn = Some(TxnRequest { compare: vec![compare], ..txn(vec![operation]) });
        let request = InternalRaftRequest { txn, ..Default::default() };
        let cost = bench.store.reader().view().apply_cost(&request);
        let is_plain = compared_end.is_empty() && cost.written_keys == 0;
        assert_eq!(crate::ApplyCost::if_plain(&request), is_plain.then_some(cost));
        (cost.awaited_keys, cost.written_keys)
    };
    let list = || Request::RequestRange(RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() });
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "f".into(), prev_kv: false };
    assert_eq!([cost("", list()), cost("z", list())], [(0, 0), (10, 0)]);
    assert_eq!(cost("", Request::RequestDeleteRange(delete)), (0, 5));
}
