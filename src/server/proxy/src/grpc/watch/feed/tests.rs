//! Tests how a feed gives batches to its readers, and when it drops them.

use futures_util::FutureExt as _;
use prost::Message as _;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_runtime_tokio::TokioRuntime;

use super::super::super::namespace::Namespace;
use super::super::batch::{BatchEvents, News};
use super::*;

fn feed(from: i64) -> Feed {
    let subject = FeedSubject { user: CallerIdentity::Anonymous, key: "a".into(), range_end: Bytes::new() };
    Feed::new(subject, Caller::default(), from, true)
}

/// A batch with one event.
fn batch(mod_revision: i64, value_bytes: usize) -> FeedBatch {
    let row = KeyValue { key: "a".into(), value: vec![0; value_bytes].into(), mod_revision, ..Default::default() };
    let event = Event { kv: row.encode_to_vec().into(), ..Default::default() };
    let events = BatchEvents::new(vec![event], &Namespace::default());
    FeedBatch { header: ResponseHeader::default(), news: News::Events(Box::new(events)) }
}

fn taken(feed: &Feed, reader: u64) -> Option<i64> {
    match feed.take(reader) {
        FeedPoll::Batch(batch) => Some(batch.next_revision() - 1),
        _ => None,
    }
}

#[test]
fn each_reader_gets_each_batch_once_and_then_it_is_dropped() {
    TokioRuntime::run(1, async |_| {
        let (feed, bell) = (feed(5), Arc::new(Bell::default()));
        let (first, second) = (feed.join(1, &bell), feed.join(2, &bell));
        assert_eq!(feed.push(batch(5, 0)).await, 2);
        feed.push(batch(6, 0)).await;
        assert_eq!((bell.next(), bell.next(), bell.next()), (Some(1), Some(2), None));
        assert_eq!([(); 3].map(|()| taken(&feed, first)), [Some(5), Some(6), None]);
        assert!(feed.covers(5), "the second reader has not taken them");
        assert_eq!(taken(&feed, second), Some(5));
        assert!(!feed.covers(5) && feed.covers(6));
        assert_eq!(feed.leave(second), 1);
        assert!(!feed.covers(6) && feed.covers(7));
        assert_eq!(feed.position().unwrap().1, 7);
        assert_eq!((feed.leave(first), feed.position().is_none()), (0, true));
    });
}

#[test]
fn a_full_feed_waits_for_its_fastest_reader_only() {
    TokioRuntime::run(1, async |_| {
        let (feed, bell) = (feed(1), Arc::new(Bell::default()));
        let (fast, slow) = (feed.join(1, &bell), feed.join(2, &bell));
        for revision in 1..=4 {
            feed.push(batch(revision, BYTES_MAX / 5)).await;
        }
        let waiting = feed.push(batch(5, BYTES_MAX / 2)).now_or_never();
        assert!(waiting.is_none(), "no reader has taken the first batch");
        assert_eq!([(); 4].map(|()| taken(&feed, fast)), [1, 2, 3, 4].map(Some));
        feed.push(batch(5, BYTES_MAX / 2)).await;
        assert_eq!(taken(&feed, fast), Some(5));
        assert!(matches!(feed.take(slow), FeedPoll::TooSlow));
        assert_eq!(feed.leave(slow), 1);
        assert!(feed.covers(6));
    });
}

#[test]
fn the_end_comes_after_the_last_batch() {
    TokioRuntime::run(1, async |_| {
        let (feed, bell) = (feed(1), Arc::new(Bell::default()));
        let reader = feed.join(1, &bell);
        feed.push(batch(1, 0)).await;
        let end = FeedEnd::Compacted { header: ResponseHeader::default(), revision: 9 };
        feed.end(end.clone());
        assert_eq!(taken(&feed, reader), Some(1));
        assert!(matches!(feed.take(reader), FeedPoll::Ended(found) if found == end));
        assert!(!feed.covers(10));
    });
}
