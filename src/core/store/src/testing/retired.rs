//! Reads through views of a database that was replaced or closed.

use std::path::Path;

use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest};

use super::TestBench;
use crate::{Command, ReadError, Store, StoreOptions, View};

/// A store with one row, which is in the database and not pending.
fn one_row(value: &'static str) -> TestBench {
    let mut bench = TestBench::new(StoreOptions { cache_bytes: 0, ..StoreOptions::default() });
    let put = PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() };
    bench.apply(Command::Request(Box::new(InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() })));
    bench.run_jobs().expect("a healthy disk");
    bench
}

fn read(view: &View) -> Result<usize, ReadError> {
    view.range(&RangeRequest { key: "k".into(), ..RangeRequest::default() }).map(|response| response.kvs.len())
}

#[test]
fn a_view_of_a_replaced_database_stays_readable() {
    let (mut bench, successor) = (one_row("old"), one_row("new"));
    let reader = bench.store.reader();
    let old = reader.view();
    let retired = bench.store.succeed_with(successor.store);
    assert!(retired.is_read());
    assert_eq!((read(&old).unwrap(), read(&reader.view()).unwrap()), (1, 1));
    drop(old);
    assert!(!retired.is_read(), "the new views are not of the old database");
}

#[test]
fn a_read_after_the_store_was_closed_is_not_reported_as_damage() {
    let TestBench { disk, options, store, .. } = one_row("value");
    drop(store);
    // Opens the store again, so that the row is in as few caches as possible.
    let open = || Store::open_on(&disk, Path::new(super::FILE), options.clone()).expect("nothing is wrong with it");
    let store = open();
    let view = store.reader().view();
    drop(store);
    // The read succeeds if the pages are still in memory.
    match read(&view) {
        Ok(rows) => assert_eq!(rows, 1),
        Err(ReadError::Closed(error)) => assert!(error.to_string().contains("closed"), "{error}"),
        Err(other) => panic!("a closed database was taken for something else: {other}"),
    }
    drop(view);
    assert_eq!(read(&open().reader().view()).unwrap(), 1);
}
