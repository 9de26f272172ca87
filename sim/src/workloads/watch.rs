//! The workload `watch`: clients have many watches on one stream. The watches use all options, and start now, in the
//! past or in the future. If the stream breaks, a client resumes its watches on another member, right after the last
//! revision that it received. The checker `watch` judges the events. Other workloads record their watches with its
//! `OpenStream`.
//!
//! At times a client is slow and stops reading for a while. Clients also make bad requests: they ask for ids that are
//! in use, for invalid ranges and for compacted revisions, and cancel watches that do not exist.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_client::WatchStream;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::select;
use quorate_sim_oracle::history::WatchTicket;
use quorate_sim_oracle::history::watch::is_progress;
use quorate_sim_world::rng::Rng;
use quorate_sim_world::{clock, lock};

use super::calling::fields;
use super::{SimClient, Workload};

/// Opens watch streams, one after another, with random watches on them.
pub struct Watch {
    /// The highest number of watches on a stream.
    watches_max: u64,
    /// The highest number of actions on one stream. Then the client opens another one.
    actions_max: u64,
    /// Odds, in percent, that a client's next action is to stop reading for a while.
    stalls_percent: u64,
    /// Odds, in percent, that a stream requires a leader.
    leader_percent: u64,
    /// True if a rude client has only one stream. It keeps it beyond the faults, and opens no other if it breaks.
    has_one_stream: bool,
}

impl Watch {
    /// Draws a request for a watch.
    pub(super) fn request(&self, client: &mut SimClient) -> pb::WatchCreateRequest {
        let newest = client.newest_revision();
        let start_revision = match client.rng.below(10) {
            0..4 => 0,
            4..7 => (newest - client.rng.magnitude(1, 200) as i64).max(1),
            7 => newest + client.rng.below(20) as i64,
            8 => lock(&client.knowledge).compacted.max(1),
            _ => client.rng.below(3) as i64 - 1,
        };
        let key = client.key();
        let range_end = match client.rng.below(6) {
            0..2 => Bytes::new(),
            2 => client.key(),
            _ => Bytes::from_static(b"\0"),
        };
        let filters = [pb::watch_create_request::FilterType::Noput, pb::watch_create_request::FilterType::Nodelete];
        let filters = filters.into_iter().filter(|_| client.rng.percent(10)).map(|filter| filter as i32).collect();
        pb::WatchCreateRequest {
            key: if client.rng.percent(20) { Bytes::new() } else { key },
            range_end,
            start_revision,
            progress_notify: client.rng.percent(30),
            filters,
            prev_kv: client.rng.percent(40),
            watch_id: if client.rng.percent(20) { client.rng.below(8) as i64 } else { 0 },
            fragment: client.rng.percent(30),
        }
    }

    /// Watches on one stream until it breaks or the actions are used up. Returns requests that resume its watches.
    async fn one_stream(
        &self,
        client: &mut SimClient,
        number: u64,
        resumed: Vec<pb::WatchCreateRequest>,
    ) -> Vec<pb::WatchCreateRequest> {
        let wants_leader = client.rng.percent(self.leader_percent);
        let Some(stream) = client.watch_stream(wants_leader).await else { return resumed };
        let mut open = OpenStream::new(client, stream, number);
        for request in resumed {
            open.ask(client, request);
        }
        let stays = self.has_one_stream && client.options.is_rude;
        for _ in 0..if stays { u64::MAX } else { self.actions_max } {
            if !client.goes_on() {
                if stays {
                    client.keep_watching(open);
                    return Vec::new();
                }
                break;
            }
            match client.rng.below(100) {
                draw if draw < self.stalls_percent => {
                    let pause = client.rng.between(50, 3000);
                    clock::sleep(Duration::from_millis(pause)).await;
                }
                _ if client.rng.percent(40) && (open.count() as u64) < self.watches_max => {
                    let request = self.request(client);
                    open.ask(client, request);
                }
                _ if client.rng.percent(20) => open.cancel(client),
                _ if client.rng.percent(50) => {
                    note_fields(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                    open.stream.request_progress();
                }
                _ => {
                    let key = client.key();
                    client.put(key).await;
                }
            }
            let mean = client.options.think;
            let pause = Duration::from_nanos(client.rng.between(1, mean.as_nanos() as u64 * 2));
            if !open.listen(client, pause).await {
                break;
            }
        }
        open.close(client)
    }
}

impl Workload for Watch {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            watches_max: rng.magnitude(1, 40),
            actions_max: rng.magnitude(5, 200),
            stalls_percent: rng.below(20),
            leader_percent: rng.below(100),
            has_one_stream: rng.percent(40),
        }
    }

    async fn run(&self, client: &mut SimClient) {
        let mut resumed = Vec::new();
        let mut streams = 0;
        while client.goes_on() {
            streams += 1;
            let number = client.number << 32 | streams;
            resumed = self.one_stream(client, number, resumed).await;
            client.think().await;
            if self.has_one_stream && client.options.is_rude && !resumed.is_empty() {
                return;
            }
        }
    }
}

/// An open watch stream. Its watches are recorded.
pub(super) struct OpenStream {
    stream: WatchStream,
    number: u64,
    /// The requested watches that are not yet created, in the order of the requests.
    requested: VecDeque<RequestedWatch>,
    /// The created watches, by id. A watch that ended because its revision was compacted stays here until the server
    /// has confirmed a cancellation.
    watches: BTreeMap<i64, CreatedWatch>,
}

struct RequestedWatch {
    ticket: WatchTicket,
    request: pb::WatchCreateRequest,
    /// The ids that the client has cancelled since this request. If the previous watch with such an id has already
    /// ended, the server may reuse the id for this watch. The cancellation then ends this watch.
    cancelled_ids: Vec<i64>,
}

struct CreatedWatch {
    ticket: WatchTicket,
    request: pb::WatchCreateRequest,
    /// The first revision that the client has not received yet, or 0 if that is not known.
    next_revision: i64,
    ended: bool,
}

impl OpenStream {
    /// A stream without watches, which `client` has just opened. `number` must be unique among all streams of the run.
    pub(super) fn new(client: &SimClient, stream: WatchStream, number: u64) -> Self {
        client.watches_as(number);
        Self { stream, number, requested: VecDeque::new(), watches: BTreeMap::new() }
    }

    fn count(&self) -> usize {
        self.requested.len() + self.watches.len()
    }

    /// Requests a watch, and records it.
    pub(super) fn ask(&mut self, client: &SimClient, request: pb::WatchCreateRequest) {
        let ticket = client.recorder.begin_watch(client.number, self.number, request.clone());
        note_fields(RequestUnion::CreateRequest(request.clone()));
        self.stream.create(request.clone());
        self.requested.push_back(RequestedWatch { ticket, request, cancelled_ids: Vec::new() });
    }

    /// Cancels a random watch of the stream, or an id that no watch has.
    fn cancel(&mut self, client: &mut SimClient) {
        let ids: Vec<i64> = self.watches.keys().copied().chain([99]).collect();
        let id = *client.rng.pick(&ids);
        if let Some(watching) = self.watches.get(&id) {
            client.recorder.cancel_watch(watching.ticket);
        }
        self.requested.iter_mut().for_each(|requested| requested.cancelled_ids.push(id));
        note_fields(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: id }));
        self.stream.cancel(id);
    }

    /// Reads responses for `time`. False if the stream broke.
    pub(super) async fn listen(&mut self, client: &SimClient, time: Duration) -> bool {
        let until = clock::sleep(time);
        quorate_runtime::pin!(until);
        loop {
            select! {
                biased;
                response = self.stream.next() => match response {
                    Ok(Some(response)) => self.take(client, response),
                    Ok(None) | Err(_) => return false,
                },
                () = &mut until => return true,
            }
        }
    }

    fn take(&mut self, client: &SimClient, response: pb::WatchResponse) {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        client.recorder.saw_revision(revision);
        if response.created {
            let Some(RequestedWatch { ticket, request, cancelled_ids }) = self.requested.pop_front() else { return };
            client.recorder.watched(ticket, response.clone());
            if cancelled_ids.contains(&response.watch_id) {
                client.recorder.cancel_watch(ticket);
            }
            if response.canceled {
                client.recorder.end_watch(ticket);
            } else {
                let next_revision = if request.start_revision > 0 { request.start_revision } else { revision + 1 };
                self.watches.insert(response.watch_id, CreatedWatch { ticket, request, next_revision, ended: false });
            }
            return;
        }
        if response.watch_id == -1 && is_progress(&response) {
            for watching in self.watches.values_mut().filter(|watching| !watching.ended) {
                client.recorder.watched(watching.ticket, response.clone());
                watching.next_revision = watching.next_revision.max(revision + 1);
            }
            return;
        }
        let Some(watching) = self.watches.get_mut(&response.watch_id) else { return };
        if !watching.ended {
            client.recorder.watched(watching.ticket, response.clone());
        }
        if response.canceled {
            client.recorder.end_watch(watching.ticket);
            watching.ended = true;
            if response.compact_revision == 0 {
                self.watches.remove(&response.watch_id);
            }
            return;
        }
        let last = response.events.last().and_then(|event| KeyValue::decode(event.kv.clone()).ok());
        // The next fragment may continue with events of the same revision.
        match last {
            Some(last) if response.fragment => watching.next_revision = watching.next_revision.max(last.mod_revision),
            Some(last) => watching.next_revision = watching.next_revision.max(last.mod_revision + 1),
            None => watching.next_revision = watching.next_revision.max(revision + 1),
        }
    }

    /// Ends the record of all watches on the stream. Returns the requests that resume them on another stream.
    pub(super) fn close(self, client: &SimClient) -> Vec<pb::WatchCreateRequest> {
        let mut resumed = Vec::new();
        for RequestedWatch { ticket, request, .. } in self.requested {
            client.recorder.end_watch(ticket);
            resumed.push(request);
        }
        for watching in self.watches.into_values().filter(|watching| !watching.ended) {
            client.recorder.end_watch(watching.ticket);
            resumed.push(pb::WatchCreateRequest { start_revision: watching.next_revision, ..watching.request });
        }
        resumed
    }
}

fn note_fields(request: RequestUnion) {
    fields::note_streamed("WatchRequest", &pb::WatchRequest { request_union: Some(request) });
}
