//! Tests that watches through the gRPC proxy share a member's watch, and get each event exactly once.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_client::WatchStream;
use quorate_proto::etcdserverpb::{CompactionRequest, WatchCreateRequest, WatchResponse};
use quorate_proto::mvccpb::KeyValue;
use quorate_types::Error;

use super::served::{ServedProxy, options, with_proxy};

/// The member's metric that counts watches.
const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";

fn below(prefix: &'static str, end: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: prefix.into(), range_end: end.into(), ..Default::default() }
}

impl ServedProxy {
    async fn open(&self) -> WatchStream {
        WatchStream::open(&self.connection, false).await.unwrap()
    }

    async fn next(&self, stream: &mut WatchStream) -> WatchResponse {
        self.within("a response", stream.next()).await.unwrap().expect("the stream goes on")
    }

    /// The revisions of the next `count` events.
    async fn revisions(&self, stream: &mut WatchStream, count: usize) -> Vec<i64> {
        let mut revisions = Vec::new();
        while revisions.len() < count {
            let events = self.next(stream).await.events;
            revisions.extend(events.iter().map(|event| KeyValue::decode(event.kv.clone()).unwrap().mod_revision));
        }
        revisions
    }
}

#[test]
fn watches_of_one_prefix_share_a_watch_of_the_member() {
    with_proxy(options(), 1, async |served, _| {
        let mut streams = Vec::new();
        for _ in 0..20 {
            let mut stream = served.open().await;
            for watch_id in 0..50 {
                stream.create(below("a", "b"));
                let created = served.next(&mut stream).await;
                assert_eq!((created.created, created.watch_id), (true, watch_id));
            }
            streams.push(stream);
        }
        assert_eq!(served.metric(WATCHERS), 1.0);
        let revision = served.put("a1", "x").await;
        for stream in &mut streams {
            assert_eq!(served.revisions(stream, 50).await, [revision; 50]);
        }
        drop(streams);
        served.until("no watch is left", async || served.metric(WATCHERS) == 0.0).await;
    });
}

#[test]
fn a_watch_begins_after_the_writes_that_its_client_has_seen() {
    with_proxy(options(), 1, async |served, _| {
        let mut early = served.open().await;
        early.create(below("a", ""));
        served.next(&mut early).await;
        for _ in 0..50 {
            let before = served.put("a", "x").await;
            let mut stream = served.open().await;
            stream.create(below("a", ""));
            let created = served.next(&mut stream).await;
            assert_eq!(created.header.unwrap().revision, before);
            let after = served.put("a", "y").await;
            assert_eq!(served.revisions(&mut stream, 1).await, [after]);
        }
    });
}

#[test]
fn a_watch_of_the_past_joins_the_others_when_it_has_caught_up() {
    with_proxy(options(), 1, async |served, _| {
        let first = served.put("a", "0").await;
        let mut now = served.open().await;
        now.create(below("a", ""));
        served.next(&mut now).await;
        let mut past = served.open().await;
        past.create(WatchCreateRequest { start_revision: first, prev_kv: true, ..below("a", "") });
        served.next(&mut past).await;
        assert_eq!(served.revisions(&mut past, 1).await, [first]);
        served.until("both share a watch", async || served.metric(WATCHERS) == 1.0).await;
        let second = served.put("a", "1").await;
        assert_eq!(served.revisions(&mut now, 1).await, [second]);
        let event = served.next(&mut past).await.events.remove(0);
        assert_eq!(KeyValue::decode(event.prev_kv).unwrap().value, "0");
    });
}

#[test]
fn watches_go_on_without_a_gap_or_a_duplicate_when_their_member_ends() {
    with_proxy(options(), 4, async |served, mut ports| {
        let mut stream = served.open().await;
        for _ in 0..3 {
            stream.create(below("a", "b"));
            served.next(&mut stream).await;
        }
        let mut expected = Vec::new();
        while ports.len() > 1 {
            for _ in 0..20 {
                expected.push(served.put("a", "x").await);
            }
            // The connections to this port are cut off.
            drop(ports.pop());
            served.rt.sleep(Duration::from_millis(20)).await;
        }
        expected.push(served.put("a", "last").await);
        let mut found = served.revisions(&mut stream, 3 * expected.len()).await;
        found.sort_unstable();
        assert_eq!(found, expected.iter().flat_map(|revision| [*revision; 3]).collect::<Vec<_>>());
    });
}

#[test]
fn a_client_that_does_not_read_stops_no_others() {
    with_proxy(options(), 1, async |served, _| {
        let (mut slow, mut fast) = (served.open().await, served.open().await);
        for stream in [&mut slow, &mut fast] {
            stream.create(below("a", "b"));
            served.next(stream).await;
        }
        let value = Bytes::from(vec![0; 500_000]);
        let mut expected = Vec::new();
        // This is more data than the windows of the streams and the feed can hold.
        for _ in 0..100 {
            expected.push(served.put("a", value.clone()).await);
            assert_eq!(served.revisions(&mut fast, 1).await, expected[expected.len() - 1..]);
        }
        assert_eq!(served.revisions(&mut slow, expected.len()).await, expected);
    });
}

#[test]
fn a_compacted_start_is_refused_as_by_a_member() {
    with_proxy(options(), 1, async |served, _| {
        served.put("a", "0").await;
        let revision = served.put("a", "1").await;
        served.kv().compact(CompactionRequest { revision, physical: false }).await.unwrap();
        let mut stream = served.open().await;
        stream.create(WatchCreateRequest { start_revision: 1, ..below("a", "") });
        assert!(served.next(&mut stream).await.created);
        let refused = served.next(&mut stream).await;
        assert_eq!((refused.canceled, refused.compact_revision, refused.watch_id), (true, revision, 0));
        stream.create(WatchCreateRequest { start_revision: -1, ..below("a", "") });
        let refused = served.next(&mut stream).await;
        assert_eq!((refused.watch_id, refused.cancel_reason.as_str()), (-1, Error::Compacted.message()));
    });
}

#[test]
fn progress_tells_the_newest_revision() {
    with_proxy(options(), 1, async |served, _| {
        let mut stream = served.open().await;
        stream.create(below("a", ""));
        stream.create(below("b", ""));
        served.next(&mut stream).await;
        served.next(&mut stream).await;
        let revision = served.put("c", "x").await;
        stream.request_progress();
        let progress = served.next(&mut stream).await;
        assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, revision));
        stream.cancel(0);
        let canceled = served.next(&mut stream).await;
        assert_eq!((canceled.watch_id, canceled.canceled), (0, true));
    });
}
