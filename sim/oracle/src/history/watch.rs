//! Recorded watches, for the checker `watch`.

use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::loss::DeclaredLoss;

use super::contains;

/// One watch, from the request that created it to the last response that its client read. If a client resumes a watch
/// on another stream, that is another watch.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchHistory {
    /// The number of the client.
    pub client: u64,
    /// The number of the stream, which no other stream has. Watches on one stream share its ids.
    pub stream: u64,
    /// The request that created the watch.
    pub request: pb::WatchCreateRequest,
    /// When the client sent the request.
    pub start: SimTime,
    /// Every response with its time. A response for all watches of a stream is recorded for each watch that had been
    /// created.
    pub responses: Vec<(SimTime, pb::WatchResponse)>,
    /// When the client asked to end the watch.
    pub cancel_asked: Option<SimTime>,
    /// When the client stopped listening: the stream broke, the client left it, or the run ended.
    pub end: SimTime,
}

/// A single zero byte. It is the smallest key, and as the end of a range it means "everything from the key on".
pub const ZERO: &[u8] = b"\0";

impl WatchHistory {
    /// Every event of the watch with its time.
    pub fn events(&self) -> impl Iterator<Item = (SimTime, &Event)> {
        self.responses.iter().flat_map(|(at, response)| response.events.iter().map(move |event| (*at, event)))
    }

    /// The part of the watch that `loss` has left valid. The survivor may lack entries that make no revision, such as
    /// compactions. So the part ends before the survivor's revision, and before a cancellation.
    pub(super) fn before(mut self, loss: &DeclaredLoss) -> Self {
        if self.start < loss.at {
            let is_valid = |response: &pb::WatchResponse| {
                !response.canceled && response.header.as_ref().is_none_or(|header| header.revision < loss.revision)
            };
            let valid = self.responses.iter().take_while(|(at, response)| *at < loss.at && is_valid(response)).count();
            self.responses.truncate(valid);
            self.end = self.end.min(loss.at);
        }
        self
    }

    /// True if the watch covers the key `name`. As in etcd, an empty key in the request means the smallest key.
    pub(crate) fn covers(&self, name: &[u8]) -> bool {
        contains(self.first_key(), &self.request.range_end, name)
    }

    /// True if the watched range can contain no key. etcd refuses such a watch.
    pub(crate) fn is_of_nothing(&self) -> bool {
        let end = &self.request.range_end[..];
        !end.is_empty() && end != ZERO && self.first_key() >= end
    }

    fn first_key(&self) -> &[u8] {
        if self.request.key.is_empty() { ZERO } else { &self.request.key }
    }

    /// A description for a report: the client, the times and the request in one line, then the newest responses.
    pub fn describe(&self) -> String {
        const SHOWN_MAX: usize = 3;
        let hidden = self.responses.len().saturating_sub(SHOWN_MAX);
        let shown = self.responses[hidden..].iter().map(|(at, response)| format!("\n    {at} {response:?}"));
        let end = if self.end == SimTime::NEVER { String::new() } else { self.end.to_string() };
        format!(
            "client {} stream {} {}..{end} {:?}, {} responses, the last:{}",
            self.client,
            self.stream,
            self.start,
            self.request,
            self.responses.len(),
            shown.collect::<String>()
        )
    }
}

/// The revision of an event, or `None` if its row does not decode.
pub(crate) fn event_revision(event: &Event) -> Option<i64> {
    Some(KeyValue::decode(event.kv.clone()).ok()?.mod_revision)
}

/// True if the response only tells the progress of a watch.
pub fn is_progress(response: &pb::WatchResponse) -> bool {
    !response.created && !response.canceled && response.events.is_empty() && !response.fragment
}
