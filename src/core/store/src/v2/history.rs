//! The last events, for watches that begin at an earlier index.
//!
//! As in etcd, the history covers the last 1,000 indexes of the whole store. Changes of members also take an index, but
//! have no event here. Events with very large values can shorten the history. All members then drop the same events.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_runtime::tunable;

use super::event::Event;
use super::path;

/// The number of indexes that the history covers. Must be equal on all members.
const HISTORY_LEN: u64 = 1000;

/// The largest size of all events together. Must be equal on all members.
const HISTORY_BYTES_MAX: usize = 64 << 20;

/// An event that the history and watchers share.
#[derive(Debug)]
pub(super) struct SharedEvent {
    pub(super) event: Event,
    bytes: usize,
    /// The size of all events that are in memory.
    total_bytes: Arc<AtomicUsize>,
}

impl SharedEvent {
    /// The size of all events that are in memory.
    pub(super) fn total_bytes(&self) -> &AtomicUsize {
        &self.total_bytes
    }
}

impl Drop for SharedEvent {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Events in the order of their indexes. Views share the list.
pub(super) type Events = Arc<VecDeque<Arc<SharedEvent>>>;

/// The last events of the v2 store, in the order of their indexes.
#[derive(Debug)]
pub(crate) struct V2History {
    events: Events,
    bytes: usize,
    /// All events from this index on are here, unless they are older than [`HISTORY_LEN`].
    from: u64,
    /// Events from this index on are not in the database yet.
    new_from: u64,
    total_bytes: Arc<AtomicUsize>,
}

/// The changes that one flush makes to the history in the database.
#[derive(Debug, Default)]
pub(crate) struct HistoryChanges {
    /// The events that were added.
    pub(super) added: Vec<Arc<SharedEvent>>,
    /// Events below this index are removed.
    pub(super) from: u64,
    /// The number of events that the database has afterwards.
    pub(super) count: u64,
}

impl Default for V2History {
    fn default() -> Self {
        Self { events: Events::default(), bytes: 0, from: 1, new_from: 1, total_bytes: Arc::default() }
    }
}

impl V2History {
    /// The history as the database has it.
    pub(super) fn restore(events: Vec<Event>, from: u64, index: u64) -> Self {
        let mut history = Self { from, ..Self::default() };
        for event in events {
            let index = event.index;
            history.push(event, index);
        }
        history.new_from = index + 1;
        history
    }

    /// The first index that a watch may ask for. `index` is the store's current index.
    pub(super) fn start(&self, index: u64) -> u64 {
        self.from.max((index + 1).saturating_sub(tunable!("v2-history-indexes", HISTORY_LEN, 5..=1000, scope = All)))
    }

    /// Adds an event, and drops those that no longer fit. `index` is the store's index after the event.
    pub(super) fn push(&mut self, event: Event, index: u64) -> Arc<SharedEvent> {
        let bytes = event.weight_bytes();
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
        let event = Arc::new(SharedEvent { event, bytes, total_bytes: Arc::clone(&self.total_bytes) });
        Arc::make_mut(&mut self.events).push_back(Arc::clone(&event));
        self.bytes += bytes;
        while self.bytes > HISTORY_BYTES_MAX && self.events.len() > 1 {
            self.from = self.events[0].event.index + 1;
            self.forget_first();
        }
        self.forget_old(index);
        event
    }

    /// Drops the events that are too old. `index` is the store's current index.
    pub(super) fn forget_old(&mut self, index: u64) {
        let start = self.start(index);
        while self.events.front().is_some_and(|first| first.event.index < start) {
            self.forget_first();
        }
    }

    fn forget_first(&mut self) {
        let first = Arc::make_mut(&mut self.events).pop_front();
        self.bytes -= first.map_or(0, |event| event.bytes);
    }

    /// The events from `since` on that a watch of `key` gets.
    pub(super) fn matching(
        &self,
        key: &str,
        is_recursive: bool,
        since: u64,
    ) -> impl Iterator<Item = &Arc<SharedEvent>> {
        let (below, key) = (path::as_prefix(key), key.to_owned());
        let first = self.events.partition_point(|event| event.event.index < since);
        self.events.range(first..).filter(move |event| {
            let event = &event.event;
            let changed = &event.node.key;
            !event.is_refresh
                && (*changed == key
                    || is_recursive && changed.starts_with(&below)
                    || event.removes_dir() && key.starts_with(&path::as_prefix(changed)))
        })
    }

    /// All events.
    pub(super) fn events(&self) -> Events {
        Arc::clone(&self.events)
    }

    /// Returns what has changed since the last call, for a flush. `index` is the last index.
    pub(super) fn take_changes(&mut self, index: u64) -> HistoryChanges {
        let first = self.events.partition_point(|event| event.event.index < self.new_from);
        self.new_from = index + 1;
        let from = self.start(index);
        let count = self.events.len() - self.events.partition_point(|event| event.event.index < from);
        HistoryChanges { added: self.events.range(first..).cloned().collect(), from, count: count as u64 }
    }
}
