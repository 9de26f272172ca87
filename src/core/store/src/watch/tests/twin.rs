//! Random writes, compactions and requests against a simple model of the history.
//!
//! Each watch must get its events in order, completely, without repetition, and with all events of a revision in one
//! response. Previous values and progress notifications must be correct. A watch may end only if its next revision is
//! compacted.
//!
//! The model is a list of all events. What a watch must get follows from a walk through the whole list.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use super::small_steps;
use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::index::KeyRange;
use crate::testing::{TestBench, entry};
use crate::watch::{HubResponse, NewWatch, StreamId, WatchHub, WatchLimits};
use crate::{Command, StoreOptions};

#[derive(Clone, Debug)]
enum HubTestStep {
    /// One transaction. A key without a value is deleted.
    Write(Vec<(u8, Option<u8>)>),
    DeleteRange(u8, Vec<u8>),
    /// A compaction this number of revisions below the current one.
    Compact(i64),
    Jobs,
    /// The member receives a snapshot of another member, which has also applied these writes. If the flag is set, that
    /// member has compacted up to its current revision.
    Install(Vec<(u8, Option<u8>)>, bool),
    Open,
    Close(usize),
    Create(usize, WatchOptions),
    Cancel(usize, i64),
    Progress(usize),
    Tick(usize),
    Work(usize),
    Take(usize, usize),
}

#[derive(Clone, Debug)]
struct WatchOptions {
    key: u8,
    range_end: Vec<u8>,
    /// The start revision, relative to the current one. `None` is 0 in the request.
    start: Option<i64>,
    id: i64,
    no_put: bool,
    no_delete: bool,
    with_previous: bool,
}

fn key() -> impl Strategy<Value = u8> {
    b'a'..b'g'
}

fn range_end() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![3 => Just(vec![]), 2 => key().prop_map(|key| vec![key]), 2 => Just(vec![0])]
}

fn writes() -> impl Strategy<Value = Vec<(u8, Option<u8>)>> {
    let write = (key(), prop_oneof![3 => any::<u8>().prop_map(Some), 1 => Just(None)]);
    prop::collection::btree_map(key(), write.prop_map(|(_, value)| value), 1..4)
        .prop_map(|map| map.into_iter().collect())
}

fn asked() -> impl Strategy<Value = WatchOptions> {
    let start = prop_oneof![2 => Just(None), 4 => (-30..4i64).prop_map(Some)];
    let id = prop_oneof![4 => Just(0), 1 => 1..4i64];
    (key(), range_end(), start, id, 0..8u8, any::<bool>()).prop_map(
        |(key, range_end, start, id, filters, with_previous)| WatchOptions {
            key,
            range_end,
            start,
            id,
            no_put: filters == 0,
            no_delete: filters == 1,
            with_previous,
        },
    )
}

fn step() -> impl Strategy<Value = HubTestStep> {
    prop_oneof![
        12 => writes().prop_map(HubTestStep::Write),
        2 => (key(), range_end()).prop_map(|(key, end)| HubTestStep::DeleteRange(key, end)),
        2 => (0..12i64).prop_map(HubTestStep::Compact),
        1 => Just(HubTestStep::Jobs),
        1 => (writes(), any::<bool>()).prop_map(|(writes, compacts)| HubTestStep::Install(writes, compacts)),
        1 => Just(HubTestStep::Open),
        1 => (0..4usize).prop_map(HubTestStep::Close),
        6 => (0..4usize, asked()).prop_map(|(stream, asked)| HubTestStep::Create(stream, asked)),
        1 => (0..4usize, 0..5i64).prop_map(|(stream, id)| HubTestStep::Cancel(stream, id)),
        3 => (0..4usize).prop_map(HubTestStep::Progress),
        2 => (0..4usize).prop_map(HubTestStep::Tick),
        6 => (1..4usize).prop_map(HubTestStep::Work),
        5 => (0..4usize, 1..9usize).prop_map(|(stream, count)| HubTestStep::Take(stream, count)),
    ]
}

/// An event in the model.
#[derive(Clone, Debug, PartialEq)]
struct ExpectedEvent {
    revision: i64,
    key: Vec<u8>,
    /// Create revision, version and value; `None` for a delete.
    put: Option<(i64, i64, Vec<u8>)>,
    previous: Option<(i64, Vec<u8>)>,
}

/// All events, in order.
#[derive(Default)]
struct WriteHistory {
    events: Vec<ExpectedEvent>,
    revision: i64,
    /// For each live key: create revision, version, mod revision and value.
    alive: BTreeMap<Vec<u8>, (i64, i64, i64, Vec<u8>)>,
}

impl WriteHistory {
    fn write(&mut self, writes: &[(Vec<u8>, Option<u8>)]) {
        let revision = self.revision + 1;
        for (key, value) in writes {
            let old = self.alive.get(key).cloned();
            let previous = old.clone().map(|(_, _, changed, value)| (changed, value));
            let put = match value {
                None if old.is_none() => continue,
                None => {
                    self.alive.remove(key);
                    None
                }
                Some(value) => {
                    let (create, version) = old.map_or((revision, 1), |(create, version, ..)| (create, version + 1));
                    self.alive.insert(key.clone(), (create, version, revision, vec![*value]));
                    Some((create, version, vec![*value]))
                }
            };
            self.events.push(ExpectedEvent { revision, key: key.clone(), put, previous });
            self.revision = revision;
        }
    }
}

/// One watch, and what it was sent so far.
#[derive(Debug)]
struct ExpectedWatch {
    asked: WatchOptions,
    start: i64,
    /// The position in the history of the next event to compare.
    next: usize,
    /// The watch has ended, so no response may come.
    ended: bool,
}

impl ExpectedWatch {
    fn wants(&self, event: &ExpectedEvent) -> bool {
        let key = [self.asked.key];
        event.revision >= self.start
            && KeyRange::from_request(&key, &self.asked.range_end).contains(&event.key)
            && !(if event.put.is_some() { self.asked.no_put } else { self.asked.no_delete })
    }

    /// Skips events that the watch does not want, up to and including revision `through`. False if there is one that it
    /// wants.
    fn skips_through(&mut self, history: &WriteHistory, through: i64) -> bool {
        while let Some(event) = history.events.get(self.next).filter(|event| event.revision <= through) {
            if self.wants(event) {
                return false;
            }
            self.next += 1;
        }
        true
    }
}

struct TestClient {
    id: StreamId,
    watches: BTreeMap<i64, ExpectedWatch>,
    /// The requests without a response, in order.
    asked: Vec<(WatchOptions, i64)>,
    cancels: Vec<i64>,
}

struct HubTest {
    bench: TestBench,
    entries: Vec<Command>,
    hub: WatchHub,
    limits: WatchLimits,
    history: WriteHistory,
    compacted: i64,
    clients: Vec<TestClient>,
    told: usize,
}

impl HubTest {
    fn new(limits: WatchLimits) -> Self {
        Self {
            bench: TestBench::new(StoreOptions::default()),
            entries: Vec::new(),
            hub: WatchHub::new(limits),
            limits,
            history: WriteHistory { revision: 1, ..WriteHistory::default() },
            compacted: -1,
            clients: Vec::new(),
            told: 0,
        }
    }

    fn apply(&mut self, command: Command) {
        self.entries.push(command.clone());
        assert!(self.bench.apply(command).result.is_ok());
    }

    fn transaction(writes: &[(u8, Option<u8>)]) -> Command {
        let ops = writes.iter().map(|(key, value)| {
            let key = Bytes::copy_from_slice(&[*key]);
            RequestOp {
                request: Some(match value {
                    Some(value) => Request::RequestPut(PutRequest {
                        key,
                        value: Bytes::copy_from_slice(&[*value]),
                        ..Default::default()
                    }),
                    None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
                }),
            }
        });
        let txn = TxnRequest { success: ops.collect(), ..Default::default() };
        entry(|request| request.txn = Some(txn))
    }

    fn note_writes(&mut self, writes: &[(u8, Option<u8>)]) {
        let writes: Vec<_> = writes.iter().map(|(key, value)| (vec![*key], *value)).collect();
        self.history.write(&writes);
    }

    fn step(&mut self, step: HubTestStep) {
        let reader = self.bench.store.reader();
        match step {
            HubTestStep::Write(writes) => {
                self.note_writes(&writes);
                self.apply(Self::transaction(&writes));
            }
            HubTestStep::DeleteRange(key, range_end) => {
                let range = KeyRange::from_request(std::slice::from_ref(&key), &range_end);
                let keys: Vec<_> = self
                    .history
                    .alive
                    .keys()
                    .filter(|key| range.contains(key))
                    .map(|key| (key.clone(), None))
                    .collect();
                self.history.write(&keys);
                let delete = DeleteRangeRequest {
                    key: Bytes::copy_from_slice(&[key]),
                    range_end: range_end.clone().into(),
                    prev_kv: false,
                };
                self.apply(entry(|request| request.delete_range = Some(delete)));
            }
            HubTestStep::Compact(below) => {
                let revision = self.history.revision - below;
                if revision > self.compacted.max(0) {
                    self.compacted = revision;
                    let compaction = CompactionRequest { revision, physical: false };
                    self.apply(entry(|request| request.compaction = Some(compaction)));
                }
            }
            HubTestStep::Jobs => {
                self.bench.run_jobs().unwrap();
            }
            HubTestStep::Install(writes, compacts) => self.install(&writes, compacts),
            HubTestStep::Open if self.clients.len() < 4 => {
                let id = self.hub.open();
                self.clients.push(TestClient { id, watches: BTreeMap::new(), asked: Vec::new(), cancels: Vec::new() });
            }
            HubTestStep::Open => {}
            HubTestStep::Work(steps) => {
                for _ in 0..steps {
                    self.hub.step(&reader).unwrap();
                }
            }
            HubTestStep::Close(client) if client < self.clients.len() => {
                let client = self.clients.remove(client);
                self.hub.close(client.id);
            }
            HubTestStep::Create(client, asked) if client < self.clients.len() => self.create(client, asked),
            HubTestStep::Cancel(client, id) if client < self.clients.len() => {
                self.clients[client].cancels.push(id);
                self.hub.cancel(&reader, self.clients[client].id, id);
            }
            HubTestStep::Progress(client) if client < self.clients.len() => {
                self.hub.request_progress(&reader, self.clients[client].id).unwrap();
            }
            HubTestStep::Tick(client) if client < self.clients.len() => {
                self.hub.tell_progress(&reader, self.clients[client].id).unwrap();
            }
            HubTestStep::Take(client, count) if client < self.clients.len() => self.take(client, count),
            _ => {}
        }
        self.hub.check_invariants();
    }

    fn install(&mut self, writes: &[(u8, Option<u8>)], compacts: bool) {
        let mut ahead = TestBench::new(StoreOptions::default());
        self.note_writes(writes);
        self.entries.push(Self::transaction(writes));
        if compacts && self.history.revision > self.compacted.max(0) {
            self.compacted = self.history.revision;
            let compaction = CompactionRequest { revision: self.compacted, physical: false };
            self.entries.push(entry(|request| request.compaction = Some(compaction)));
        }
        for command in &self.entries {
            assert!(ahead.apply(command.clone()).result.is_ok());
        }
        ahead.run_jobs().unwrap();
        self.bench.succeed_with(ahead);
    }

    fn create(&mut self, client: usize, asked: WatchOptions) {
        let start = asked.start.map_or(0, |start| (self.history.revision + start).max(1));
        let new = NewWatch {
            key: Bytes::copy_from_slice(&[asked.key]),
            range_end: asked.range_end.clone().into(),
            start_revision: start,
            watch_id: asked.id,
            no_put: asked.no_put,
            no_delete: asked.no_delete,
            with_previous: asked.with_previous,
            progress_notify: true,
            ..NewWatch::default()
        };
        self.clients[client].asked.push((asked, start));
        self.hub.create(&self.bench.store.reader(), self.clients[client].id, new).unwrap();
    }

    fn take(&mut self, client: usize, count: usize) {
        let mut taken = Vec::new();
        self.hub.take(self.clients[client].id, count, usize::MAX, &mut taken);
        for response in taken {
            self.check(client, response);
        }
    }

    fn check(&mut self, client: usize, response: HubResponse) {
        let (history, current) = (&self.history, self.history.revision);
        let client = &mut self.clients[client];
        match response {
            HubResponse::Created { watch_id, revision } => {
                let (asked, start) = client.asked.remove(0);
                assert!(asked.id == 0 || asked.id == watch_id);
                assert!(revision <= current);
                let start = if start == 0 { revision + 1 } else { start };
                let old = client.watches.insert(watch_id, ExpectedWatch { asked, start, next: 0, ended: false });
                assert!(old.is_none(), "the id was free");
            }
            HubResponse::Refused { .. } => {
                let (asked, _) = client.asked.remove(0);
                let is_empty = asked.range_end.len() == 1 && asked.range_end[0] != 0 && asked.range_end[0] <= asked.key;
                assert!(is_empty || client.watches.contains_key(&asked.id), "{asked:?}");
            }
            HubResponse::Canceled { watch_id, .. } => {
                assert!(client.cancels.contains(&watch_id));
                assert!(client.watches.remove(&watch_id).is_some());
            }
            HubResponse::Compacted { watch_id, compact_revision } => {
                let watch = client.watches.get_mut(&watch_id).expect("a watch of the stream");
                assert!(!watch.ended && compact_revision <= self.compacted);
                // A revision between the start of the watch and the compacted revision may be deleted.
                assert!(watch.start < compact_revision);
                watch.ended = true;
            }
            HubResponse::Progress { watch_id, revision } => {
                assert!(revision <= current);
                for (_, watch) in client.watches.iter_mut().filter(|(id, _)| watch_id.is_none_or(|only| only == **id)) {
                    assert!(!watch.ended && watch.start <= revision + i64::from(watch.asked.start.is_none()));
                    assert!(
                        watch.skips_through(history, revision),
                        "a progress notification came before {:?}",
                        history.events[watch.next]
                    );
                }
            }
            HubResponse::Events { watch_id, revision, events, with_previous, .. } => {
                let watch = client.watches.get_mut(&watch_id).expect("a watch of the stream");
                assert!(!watch.ended && !events.is_empty() && with_previous == watch.asked.with_previous);
                let mut last = 0;
                let mut revisions = 0;
                for event in events.iter() {
                    revisions += usize::from(event.revision() > last);
                    last = event.revision();
                    watch.skips_through(history, last);
                    let expected = &history.events[watch.next];
                    watch.next += 1;
                    let fields = KeyValueRef::parse(event.kv()).unwrap();
                    assert_eq!((fields.key, fields.mod_revision), (&expected.key[..], expected.revision));
                    assert_eq!(event.is_delete(), expected.put.is_none());
                    if let Some((create, version, value)) = &expected.put {
                        let told = (fields.create_revision, fields.version, fields.value);
                        assert_eq!(told, (*create, *version, &value[..]));
                    }
                    if with_previous && !event.prev_kv().is_empty() {
                        let told = KeyValueRef::parse(event.prev_kv()).unwrap();
                        assert_eq!(Some((told.mod_revision, told.value.to_vec())), expected.previous);
                    } else if with_previous && expected.previous.is_some() {
                        assert!(last - 1 < self.compacted, "the previous value is missing");
                    }
                }
                assert!(revisions <= self.limits.response_revisions_max);
                assert!(last <= revision && revision <= current);
                if let Some(next) = history.events.get(watch.next) {
                    assert!(next.revision > last || !watch.wants(next), "a revision is split over two responses");
                }
                self.told += events.len();
            }
        }
    }

    /// Checks that every watch gets all its events in the end.
    fn finish(&mut self) {
        let reader = self.bench.store.reader();
        for _ in 0..1000 {
            while self.hub.step(&reader).unwrap() {}
            for client in 0..self.clients.len() {
                self.take(client, usize::MAX);
                // This take gets nothing, and so tells the hub that the responses are sent.
                self.take(client, usize::MAX);
            }
            if !self.hub.has_work() {
                break;
            }
        }
        self.hub.check_invariants();
        assert_eq!(self.hub.counts().slow, 0, "all are in step");
        for client in &mut self.clients {
            for watch in client.watches.values_mut().filter(|watch| !watch.ended) {
                assert!(
                    watch.skips_through(&self.history, i64::MAX),
                    "an event is missing: {:?}",
                    self.history.events[watch.next]
                );
            }
        }
        for client in std::mem::take(&mut self.clients) {
            self.hub.close(client.id);
        }
        assert_eq!(self.hub.counts(), crate::watch::WatchCounts::default());
        assert_eq!(self.hub.held_bytes(), 0, "no events remain");
    }
}

fn limits() -> impl Strategy<Value = WatchLimits> {
    (1..8usize, 1..200usize, 1..4000usize, 1..5usize, 1..100usize).prop_map(
        |(stream_responses_max, stream_bytes_max, held_bytes_max, response_revisions_max, response_bytes_max)| {
            WatchLimits {
                stream_responses_max,
                stream_bytes_max,
                held_bytes_max,
                response_revisions_max,
                response_bytes_max,
                ..small_steps()
            }
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 400, ..Default::default() })]
    #[test]
    fn every_watch_gets_its_events_completely_and_in_order(limits in limits(), steps in prop::collection::vec(step(), 1..160)) {
        let mut world = HubTest::new(limits);
        world.step(HubTestStep::Open);
        steps.into_iter().for_each(|step| world.step(step));
        world.finish();
    }
}
