//! One stream of a hub: its watches by id, and the queue of responses. `hub` fills the queue, and the member takes the
//! responses from it in the same order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_runtime::invariant_in_tests;
use quorate_types::Error;

use super::event::{Event, Events};

/// A response on a stream.
#[derive(Clone, Debug)]
pub enum HubResponse {
    /// A watch was created.
    Created {
        /// The id of the watch.
        watch_id: i64,
        /// The current revision of the store.
        revision: i64,
    },
    /// A watch was refused.
    Refused {
        /// The reason.
        reason: Refusal,
        /// The current revision of the store.
        revision: i64,
    },
    /// A watch was cancelled at the client's request.
    Canceled {
        /// The id of the watch.
        watch_id: i64,
        /// The current revision of the store.
        revision: i64,
    },
    /// A watch has ended because its next revision is compacted.
    Compacted {
        /// The id of the watch.
        watch_id: i64,
        /// The compacted revision. The history begins there.
        compact_revision: i64,
    },
    /// All events up to this revision were sent.
    Progress {
        /// The id of the watch; `None` for all watches of the stream.
        watch_id: Option<i64>,
        /// The revision.
        revision: i64,
    },
    /// New events.
    Events {
        /// The id of the watch.
        watch_id: i64,
        /// For a watch in step, the revision of the events. For a watch that catches up, the current revision of the
        /// store.
        revision: i64,
        /// All events of one or more revisions.
        events: Events,
        /// Send the previous key-value with each event.
        with_previous: bool,
        /// The client accepts a large response in fragments.
        fragment: bool,
    },
}

impl HubResponse {
    /// The number of events in this response.
    pub fn events(&self) -> usize {
        match self {
            HubResponse::Events { events, .. } => events.len(),
            _ => 0,
        }
    }

    /// The events whose previous key-value is wanted and unread.
    pub fn lacking_previous(&self) -> impl Iterator<Item = &Event> {
        let events = match self {
            HubResponse::Events { events, with_previous: true, .. } => Some(events),
            _ => None,
        };
        events.into_iter().flat_map(Events::iter).filter(|event| event.is_previous_unread())
    }

    fn bytes(&self) -> usize {
        match self {
            HubResponse::Events { events, with_previous, .. } => events.bytes(*with_previous),
            _ => 0,
        }
    }
}

/// The reason why a watch was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The start revision is negative.
    NegativeRevision,
    /// The client may not watch these keys.
    Forbidden(Error),
    /// The end of the range is not above its start.
    EmptyRange,
    /// The id is used by another watch of the stream.
    DuplicateId,
}

/// The limits for the queue of a stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueRoom {
    pub(super) responses: usize,
    pub(super) bytes: usize,
}

/// One watch stream of a client: its watchers, and the queue of its responses.
#[derive(Debug, Default)]
pub(super) struct HubStream {
    /// The watchers by the id that the client knows.
    pub(super) watchers: BTreeMap<i64, usize>,
    /// The search for a free watch id begins here.
    next_id: i64,
    /// The watchers that are stalled because this queue is full.
    pub(super) stalled: BTreeSet<usize>,
    /// True from a take that got responses until a take that got none. The client may have stopped reading then.
    pub(super) is_sending: bool,
    queue: VecDeque<HubResponse>,
    queued_bytes: usize,
    queued_events: usize,
}

impl HubStream {
    /// The id for a new watch. `wanted` is the client's choice, and 0 lets the stream choose. `None` if the wanted id
    /// is in use.
    pub(super) fn id_for(&mut self, wanted: i64) -> Option<i64> {
        if wanted != 0 {
            return (!self.watchers.contains_key(&wanted)).then_some(wanted);
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Some(self.next_id - 1)
    }

    /// True if the queue is below both limits. An empty queue always has room.
    pub(super) fn has_room(&self, room: QueueRoom) -> bool {
        self.queue.is_empty() || (self.queue.len() < room.responses && self.queued_bytes < room.bytes)
    }

    /// Queues a response. True if the queue was empty before.
    pub(super) fn push(&mut self, response: HubResponse) -> bool {
        let was_empty = self.queue.is_empty();
        self.queued_events += response.events();
        self.queued_bytes += response.bytes();
        self.queue.push_back(response);
        was_empty
    }

    /// Takes the oldest response from the queue.
    pub(super) fn pop(&mut self) -> Option<HubResponse> {
        let response = self.queue.pop_front()?;
        self.queued_events -= response.events();
        self.queued_bytes -= response.bytes();
        invariant_in_tests!(
            !self.queue.is_empty() || (self.queued_events, self.queued_bytes) == (0, 0),
            "the events of a queue add up"
        );
        Some(response)
    }

    pub(super) fn queued_events(&self) -> usize {
        self.queued_events
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.queued_events, self.queue.iter().map(HubResponse::events).sum::<usize>());
        assert_eq!(self.queued_bytes, self.queue.iter().map(HubResponse::bytes).sum::<usize>());
    }
}
