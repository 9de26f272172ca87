//! Follows the watches of a call from their creation to their end, for `quoratectl top` and for traces.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use prost::Message as _;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_store::watch::HubResponse;
use quorate_traces::Span;

use crate::state::{Api, ClientAddress};
use crate::top::tally::Counts;
use crate::top::watchers::{RecordedStream, Watched};
use crate::top::{touched, viewers};

const WATCH: &str = "watch";

/// The watches of one call.
pub struct WatchRecord {
    remote: ClientAddress,
    stream: RecordedStream,
    /// The watches that the hub has not responded to yet. It creates or refuses them in this order.
    asked: VecDeque<(Watched, Option<Span>)>,
    /// If the call is traced, the span of each watch.
    spans: BTreeMap<i64, Span>,
}

impl WatchRecord {
    pub fn new(api: &Api, remote: ClientAddress) -> Self {
        let stream = api.watchers.open(WATCH, viewers::client(&remote));
        Self { remote, stream, asked: VecDeque::new(), spans: BTreeMap::new() }
    }

    /// Records a request for a watch, before the hub gets it.
    pub fn ask(&mut self, api: &Api, create: &WatchCreateRequest) {
        let keys = touched::shared_prefix(&create.key, &create.range_end);
        api.count(&self.remote, WATCH, Some(keys), Counts::call(create.encoded_len(), 0, Duration::ZERO));
        self.asked.push_back((Watched::new(keys), api.watch_span(create)));
    }

    /// Records a request for the progress of all watches.
    pub fn ask_progress(&self, api: &Api) {
        api.count(&self.remote, "progress", None, Counts::call(0, 0, Duration::ZERO));
    }

    /// Records the responses that the client gets.
    pub fn on_responses(&mut self, api: &Api, responses: &[HubResponse]) {
        let (is_viewed, mut watches) = (api.top.is_viewed(), self.stream.watches());
        for response in responses {
            match response {
                HubResponse::Created { watch_id, .. } => {
                    let (watched, span) = self.asked.pop_front().expect("the hub responds to each request once");
                    watches.insert(*watch_id, watched, api.user_name());
                    self.spans.extend(span.map(|span| (*watch_id, span)));
                }
                HubResponse::Refused { .. } => drop(self.asked.pop_front()),
                HubResponse::Canceled { watch_id, .. } | HubResponse::Compacted { watch_id, .. } => {
                    watches.remove(*watch_id);
                    self.spans.remove(watch_id);
                }
                HubResponse::Events { watch_id, events, with_previous, .. } if is_viewed => {
                    let sizes = events
                        .iter()
                        .map(|event| event.kv().len() + usize::from(*with_previous) * event.prev_kv().len());
                    watches.sent(*watch_id, events.len(), sizes.sum());
                }
                HubResponse::Events { .. } | HubResponse::Progress { .. } => {}
            }
        }
    }
}
