//! A batch is one response of a member to a feed (a shared watch at that member): events, or a progress notification.
//! Many client watches share a batch, so its events are encoded once for all watches with the same filters.

use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::message;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest};
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};

use super::super::namespace::Namespace;

/// The number of the field `events` in a watch response.
const EVENTS: u32 = 11;

/// One response that a feed has received from a member.
pub struct FeedBatch {
    pub header: ResponseHeader,
    pub news: News,
}

pub enum News {
    Events(Box<BatchEvents>),
    /// All events up to the header's revision were received.
    Progress {
        /// True if the proxy has requested this notification. False if the member has sent it periodically.
        is_asked: bool,
    },
}

impl FeedBatch {
    /// The first revision that this batch does not cover.
    pub fn next_revision(&self) -> i64 {
        match &self.news {
            News::Events(events) => events.last_revision() + 1,
            News::Progress { .. } => self.header.revision + 1,
        }
    }

    /// The approximate memory that the batch takes.
    pub fn bytes(&self) -> usize {
        match &self.news {
            News::Events(events) => {
                events.list.iter().map(|(_, event)| event.kv.len() + event.prev_kv.len() + 64).sum()
            }
            News::Progress { .. } => 64,
        }
    }
}

/// Which parts of events a watch wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedEvents {
    previous: bool,
    puts: bool,
    deletes: bool,
}

impl WantedEvents {
    /// The filters and the `prev_kv` flag of a client's request.
    pub fn of(create: &WatchCreateRequest) -> Self {
        let leaves_out = |kind: FilterType| create.filters.contains(&(kind as i32));
        Self {
            previous: create.prev_kv,
            puts: !leaves_out(FilterType::Noput),
            deletes: !leaves_out(FilterType::Nodelete),
        }
    }

    fn number(self) -> usize {
        usize::from(self.previous) | usize::from(self.puts) << 1 | usize::from(self.deletes) << 2
    }
}

/// Events with their revisions, in order.
pub struct BatchEvents {
    list: Vec<(i64, Event)>,
    /// The encoded events, by [`WantedEvents::number`].
    encoded: [OnceLock<Bytes>; 8],
}

impl BatchEvents {
    /// Wraps the events from a member, and removes the namespace prefix from their keys.
    pub fn new(events: Vec<Event>, namespace: &Namespace) -> Self {
        let with_revision = |mut event: Event| {
            let revision = KeyValue::decode(event.kv.clone()).unwrap_or_default().mod_revision;
            namespace.unwrap_row(&mut event.kv);
            namespace.unwrap_row(&mut event.prev_kv);
            (revision, event)
        };
        Self { list: events.into_iter().map(with_revision).collect(), encoded: Default::default() }
    }

    fn last_revision(&self) -> i64 {
        self.list.last().map_or(0, |(revision, _)| *revision)
    }

    /// The events from revision `from` on, as fields of a watch response. Empty if the watch wants none of them.
    pub fn encoded(&self, wants: WantedEvents, from: i64) -> Bytes {
        let are_all_newer = self.list.first().is_some_and(|(revision, _)| *revision >= from);
        if are_all_newer {
            self.encoded[wants.number()].get_or_init(|| self.encode(wants, from)).clone()
        } else {
            self.encode(wants, from)
        }
    }

    fn encode(&self, wants: WantedEvents, from: i64) -> Bytes {
        let mut fields = BytesMut::new();
        for (_, event) in self.list.iter().filter(|(revision, _)| *revision >= from) {
            let is_wanted = if event.r#type() == EventType::Delete { wants.deletes } else { wants.puts };
            if is_wanted && (wants.previous || event.prev_kv.is_empty()) {
                message::encode(EVENTS, event, &mut fields);
            } else if is_wanted {
                message::encode(EVENTS, &Event { prev_kv: Bytes::new(), ..event.clone() }, &mut fields);
            }
        }
        fields.freeze()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::WatchResponse;

    use super::*;

    fn event(kind: EventType, key: &'static str, mod_revision: i64) -> Event {
        let row = |key: &'static str| {
            Bytes::from(KeyValue { key: key.into(), mod_revision, ..Default::default() }.encode_to_vec())
        };
        Event { r#type: kind as i32, kv: row(key), prev_kv: row(key) }
    }

    #[test]
    fn a_watch_gets_the_events_that_it_wants_from_its_revision_on() {
        let all = || {
            vec![event(EventType::Put, "p/a", 5), event(EventType::Delete, "p/b", 6), event(EventType::Put, "p/c", 6)]
        };
        let events = BatchEvents::new(all(), &Namespace::new("p/"));
        assert_eq!(events.last_revision(), 6);
        let keys = |wants, from| {
            let response = WatchResponse::decode(events.encoded(wants, from)).unwrap();
            let key = |row: Bytes| String::from_utf8(KeyValue::decode(row).unwrap().key.into()).unwrap();
            response.events.into_iter().map(|event| (key(event.kv), key(event.prev_kv))).collect::<Vec<_>>()
        };
        let (everything, no_previous) = (
            WantedEvents { previous: true, puts: true, deletes: true },
            WantedEvents { previous: false, puts: true, deletes: false },
        );
        let pair = |key: &str| (key.to_owned(), key.to_owned());
        assert_eq!(keys(everything, 0), [pair("a"), pair("b"), pair("c")]);
        assert_eq!(keys(everything, 6), [pair("b"), pair("c")]);
        assert_eq!(keys(no_previous, 5), [("a".to_owned(), String::new()), ("c".to_owned(), String::new())]);
        assert!(events.encoded(everything, 7).is_empty());
    }
}
