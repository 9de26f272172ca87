//! What readers see of entries that are applied, and not yet published.

use quorate_proto::etcdserverpb as pb;

use super::{TestBench, entry};
use crate::StoreOptions;

#[test]
fn watchers_are_never_ahead_of_the_next_read() {
    let put = || entry(|request| request.put = Some(pb::PutRequest { key: "a".into(), ..Default::default() }));
    for was_read in [false, true] {
        let mut bench = TestBench::new(StoreOptions::default());
        let reader = bench.store.reader();
        bench.apply(put());
        if was_read {
            reader.view();
        }
        bench.apply_unpublished(put());
        assert_eq!(reader.recent().revision, reader.view().revision().0);
        bench.store.publish();
        assert_eq!(reader.recent().revision, 3);
    }
}
