//! Entries of members with a later version.

use quorate_proto::etcdserverpb as pb;
use quorate_types::Term;

use super::{TestBench, entry};
use crate::{Command, StoreError, StoreOptions};

fn put() -> Command {
    entry(|request| request.put = Some(pb::PutRequest { key: "a".into(), ..Default::default() }))
}

#[test]
fn an_entry_of_an_unknown_kind_is_an_error_and_changes_nothing() {
    // A request of a later version. Its field is unknown here, so parsing has dropped it.
    let (command, said) = (entry(|_| {}), "entry 2 of the log is a request of an unknown kind");
    {
        let mut bench = TestBench::new(StoreOptions::default());
        bench.apply(put());
        let (index, revision) = (bench.store.applied().0, bench.store.revision());
        let error = bench.store.start(index.next(), Term(1), command.clone()).expect_err(said);
        assert!(matches!(error, StoreError::Unsupported { .. }) && error.to_string().starts_with(said), "{error}");
        // A second attempt fails too. The state before the entry can still be read and flushed.
        let again = bench.store.start(index.next(), Term(1), command).expect_err(said);
        assert_eq!(again.to_string(), error.to_string());
        bench.store.publish();
        bench.run_jobs().expect("a healthy disk");
        assert_eq!((bench.store.applied().0, bench.store.durable_index()), (index, index));
        assert_eq!(bench.store.revision(), revision);
    }
}
