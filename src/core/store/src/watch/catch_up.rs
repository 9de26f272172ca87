//! Sends the history to watchers that start in the past or have fallen behind, until they are *in step*: they were sent
//! every event up to the hub's revision.
//!
//! A *cursor* reads the history once for a group of watchers that need it from about the same revision on. Each turn of
//! a cursor reads a few rows from the newest state, and then drops that state. So no old view of the database is kept,
//! however long the history is. The events for each watcher are collected in its batch. A batch becomes a response when
//! it has 1000 revisions (etcd's number), when it has enough bytes, or when the cursor has reached the current
//! revision. Then the group is in step.
//!
//! If the stream of a watcher has no room for the batch, the watcher leaves its cursor, and the batch is dropped. Its
//! next revision has not changed, so it will get these events later. If the next revision of a watcher is compacted,
//! the watcher is told so.
//!
//! Cursors take turns. Only a few cursors may read long histories at the same time. One more is reserved for watchers
//! that need only the last few thousand revisions, so these do not wait behind the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_runtime::{bug, invariant_in_tests, mark, tunable};

use super::event::{Event, Events};
use super::gather::{GatheredEvents, Gathering, gather};
use super::hub::{HubWatcher, WatchHub, WatcherState};
use super::interests::{Interests, WatchedKeys};
use super::reads::ReadFor;
use crate::error::StoreError;
use crate::view::{RecentRows, StoreReader};

/// The number of cursors that may read a long history at the same time.
const LONG_CURSORS_MAX: usize = 3;
/// Watchers whose next revisions differ by less than this number share a cursor.
const NEAR_REVISIONS: i64 = if cfg!(test) { 20 } else { 10_000 };

/// The events collected for the next response to a watcher.
#[derive(Debug, Default)]
struct EventBatch {
    events: Vec<Arc<Event>>,
    bytes: usize,
    /// The number of revisions with matching rows, including revisions whose events were all filtered out.
    revisions: usize,
    last_revision: i64,
}

/// A reader of the history for a group of watchers.
#[derive(Debug)]
pub(super) struct HistoryCursor {
    /// The next revision to read.
    next_revision: i64,
    /// Shared with a read that is out.
    interests: Arc<Interests>,
    watchers: BTreeMap<usize, EventBatch>,
    /// The cursor started near the current revision.
    is_short: bool,
    /// The read that is out is for this cursor.
    pub(super) is_read_for: bool,
    /// The cursor's last read reached the hub's revision, but the hub has gone on meanwhile.
    pub(super) is_arriving: bool,
}

impl HistoryCursor {
    #[cfg(test)]
    pub(super) fn has(&self, watcher: usize) -> bool {
        self.watchers.contains_key(&watcher)
    }
}

impl WatchHub {
    /// Assigns cursors to waiting watchers, and gives the next cursor its turn.
    pub(super) fn catch_up(&mut self, reader: &StoreReader, recent: &RecentRows) -> Result<(), StoreError> {
        if self.reads.is_out() {
            return Ok(());
        }
        self.end_those_compacted(recent.compacted);
        self.start_cursors();
        let Some(mut cursor) = self.cursors.pop_front() else { return Ok(()) };
        let until = self.revision;
        invariant_in_tests!(cursor.next_revision >= recent.compacted, "no cursor reads compacted history");
        if cursor.next_revision <= until {
            let (interests, revisions) = (&cursor.interests, cursor.next_revision..=until);
            let (held, limits, leaves_previous) = (&self.held, self.limits, self.reads.leaves_previous);
            let gathering = Gathering { reader, recent, interests, held, limits, revisions, leaves_previous };
            let Some(gathered) = gather(gathering.clone(), self.reads.may_wait())? else {
                self.reads.hand_out(ReadFor::Cursor { until }, gathering);
                self.cursors.push_back(HistoryCursor { is_read_for: true, ..cursor });
                return Ok(());
            };
            self.add_to_batches(&mut cursor, &gathered);
        }
        self.end_turn(cursor);
        Ok(())
    }

    /// Ends the turn of the cursor whose read was out. All its watchers may have gone meanwhile.
    pub(super) fn finish_turn(
        &mut self,
        until: i64,
        read: Result<GatheredEvents, StoreError>,
    ) -> Result<(), StoreError> {
        let Some(at) = self.cursors.iter().position(|cursor| cursor.is_read_for) else { return Ok(()) };
        self.cursors[at].is_read_for = false;
        let (gathered, mut cursor) = (read?, self.cursors.remove(at).expect("it was found"));
        cursor.is_arriving = gathered.through == until;
        self.add_to_batches(&mut cursor, &gathered);
        self.end_turn(cursor);
        Ok(())
    }

    /// Ends the watchers whose next revision is compacted: those that wait, and those on a cursor.
    fn end_those_compacted(&mut self, compacted: i64) {
        while let Some((next_revision, watcher)) = self.waiting.first().copied()
            && next_revision < compacted
        {
            self.waiting.pop_first();
            self.end_compacted(watcher, compacted);
        }
        let mut cursors = std::mem::take(&mut self.cursors);
        for cursor in cursors.iter_mut().filter(|cursor| cursor.next_revision < compacted) {
            let watchers: Vec<usize> = cursor.watchers.keys().copied().collect();
            for watcher in watchers {
                // The events in the batch were read before the compaction, so they can still be sent.
                if !self.tell_batch(cursor, watcher) {
                    continue;
                }
                let next_revision = &mut self.watchers[watcher].next_revision;
                *next_revision = cursor.next_revision.max(*next_revision);
                if *next_revision < compacted {
                    mark!("watcher_catching_up_is_compacted");
                    self.leave(cursor, watcher);
                    self.end_compacted(watcher, compacted);
                }
            }
            cursor.next_revision = compacted;
        }
        cursors.retain(|cursor| !cursor.watchers.is_empty());
        self.cursors = cursors;
    }

    fn start_cursors(&mut self) {
        let near_revisions = tunable!("watch-near-revisions", NEAR_REVISIONS, 1..=1000);
        while let Some((first, _)) = self.waiting.first().copied() {
            let is_short = first > self.revision - near_revisions;
            let long = self.cursors.iter().filter(|cursor| !cursor.is_short).count();
            let from = if is_short {
                if self.cursors.iter().any(|cursor| cursor.is_short) {
                    return;
                }
                first
            } else if long < tunable!("watch-long-cursors", LONG_CURSORS_MAX, 1..=3) {
                first
            } else if let Some((near, _)) = self.waiting.range((self.revision - near_revisions + 1, 0)..).next()
                && !self.cursors.iter().any(|cursor| cursor.is_short)
            {
                *near
            } else {
                mark!("watcher_waits_for_a_cursor");
                return;
            };
            let is_short = from > self.revision - near_revisions;
            if !is_short {
                mark!("watcher_begins_far_back");
            }
            let group: Vec<(i64, usize)> = self
                .waiting
                .range((from, 0)..(from + near_revisions, 0))
                .take(self.limits.cursor_watchers_max)
                .copied()
                .collect();
            let mut cursor = HistoryCursor {
                next_revision: from,
                interests: Arc::default(),
                watchers: BTreeMap::new(),
                is_short,
                is_read_for: false,
                is_arriving: false,
            };
            for (next_revision, watcher) in group {
                self.waiting.remove(&(next_revision, watcher));
                let HubWatcher { keys, with_previous, state, .. } = &mut self.watchers[watcher];
                invariant_in_tests!(*state == WatcherState::Waiting, "a watcher is on one cursor at most");
                *state = WatcherState::CatchingUp;
                Arc::make_mut(&mut cursor.interests).add(keys, watcher, *with_previous);
                cursor.watchers.insert(watcher, EventBatch::default());
            }
            self.cursors.push_back(cursor);
        }
    }

    /// Gives the watchers of a cursor the events of its next revisions.
    fn add_to_batches(&mut self, cursor: &mut HistoryCursor, gathered: &GatheredEvents) {
        invariant_in_tests!(gathered.through >= cursor.next_revision, "each turn takes a cursor further");
        for (event, interests) in gathered.events() {
            // A watcher may leave the cursor during this loop, and its interest may go with it. So the interests are
            // looked up again for each event.
            let watchers: Vec<usize> = interests
                .iter()
                .filter_map(|interest| cursor.interests.try_interest(*interest))
                .flat_map(|interest| interest.watchers.iter().copied())
                .collect();
            for watcher in watchers {
                self.add_to_batch(cursor, watcher, event);
            }
        }
        cursor.next_revision = gathered.through + 1 + i64::from(bug!("catching-up-skips-a-revision"));
    }

    /// Puts the watchers of a cursor in step if it has reached the hub's revision. Otherwise it waits for its next turn.
    fn end_turn(&mut self, mut cursor: HistoryCursor) {
        let watchers: Vec<usize> = cursor.watchers.keys().copied().collect();
        if cursor.next_revision <= self.revision {
            if self.held.bytes() >= self.limits.held_bytes_max {
                mark!("batches_are_told_early");
                for watcher in watchers {
                    self.tell_batch(&mut cursor, watcher);
                }
            }
            self.cursors.extend((!cursor.watchers.is_empty()).then_some(cursor));
            return;
        }
        invariant_in_tests!(!self.reads.is_out(), "no watcher arrives while a read has the old interests");
        for watcher in watchers {
            if self.tell_batch(&mut cursor, watcher) {
                let next_revision = &mut self.watchers[watcher].next_revision;
                *next_revision = cursor.next_revision.max(*next_revision);
                self.leave(&mut cursor, watcher);
                self.slow -= 1;
                self.add_in_step(watcher);
            }
        }
    }

    /// Adds an event to the batch of a watcher, unless the event is before the watcher's next revision.
    fn add_to_batch(&mut self, cursor: &mut HistoryCursor, watcher: usize, event: &Arc<Event>) {
        let revision = event.revision();
        let to = &self.watchers[watcher];
        if revision < to.next_revision {
            return;
        }
        let Some(batch) = cursor.watchers.get(&watcher) else { return };
        invariant_in_tests!(revision >= batch.last_revision, "the events of a batch are in order");
        if revision > batch.last_revision {
            let is_full =
                batch.revisions >= self.limits.response_revisions_max || batch.bytes >= self.limits.response_bytes_max;
            if is_full && !self.tell_batch(cursor, watcher) {
                return;
            }
            // No events are collected for a stream without room.
            if cursor.watchers[&watcher].events.is_empty() && !self.has_room(watcher) {
                self.watchers[watcher].next_revision = revision;
                self.leave(cursor, watcher);
                self.stall(watcher);
                return;
            }
        }
        let to = &self.watchers[watcher];
        let batch = cursor.watchers.get_mut(&watcher).expect("the watcher is on this cursor");
        if revision > batch.last_revision {
            batch.revisions += 1;
            batch.last_revision = revision;
        }
        if to.passes(event) {
            batch.bytes += event.kv().len() + if to.with_previous { event.prev_kv().len() } else { 0 };
            batch.events.push(event.clone());
        }
    }

    /// Queues the batch of a watcher as a response. False if its stream has no room. Then the watcher has left the
    /// cursor without these events, and is stalled.
    fn tell_batch(&mut self, cursor: &mut HistoryCursor, watcher: usize) -> bool {
        let batch = std::mem::take(cursor.watchers.get_mut(&watcher).expect("the watcher is on this cursor"));
        if batch.revisions == 0 {
            return true;
        }
        invariant_in_tests!(batch.last_revision >= self.watchers[watcher].next_revision, "a watcher never goes back");
        invariant_in_tests!(batch.last_revision <= self.revision, "a cursor never passes the hub");
        if !batch.events.is_empty() && !self.tell(watcher, Events::new(batch.events), self.revision) {
            mark!("watcher_catching_up_stalls");
            self.leave(cursor, watcher);
            self.stall(watcher);
            return false;
        }
        self.watchers[watcher].next_revision = batch.last_revision + 1;
        true
    }

    /// Removes a watcher from the cursor. The caller must then give it another state.
    fn leave(&mut self, cursor: &mut HistoryCursor, watcher: usize) {
        let HubWatcher { keys, with_previous, .. } = &self.watchers[watcher];
        Arc::make_mut(&mut cursor.interests).remove(keys, watcher, *with_previous);
        cursor.watchers.remove(&watcher);
    }

    /// Removes a closed watcher from its cursor.
    pub(super) fn take_off_cursor(&mut self, watcher: usize, keys: &WatchedKeys, with_previous: bool) {
        if let Some(cursor) = self.cursors.iter_mut().find(|cursor| cursor.watchers.contains_key(&watcher)) {
            Arc::make_mut(&mut cursor.interests).remove(keys, watcher, with_previous);
            cursor.watchers.remove(&watcher);
        }
        self.cursors.retain(|cursor| !cursor.watchers.is_empty());
    }
}
