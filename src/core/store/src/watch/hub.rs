//! The hub: the state machine that serves the watches of one reactor.
//!
//! A watcher is *in step* if it was sent every event up to the hub's revision. This file creates and ends watches, and
//! sends new events to the watchers in step. `catch_up` serves the others.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_runtime::{bug, invariant_in_tests, mark};
use quorate_types::Error;

use super::catch_up::HistoryCursor;
use super::event::{Event, Events, HeldBytes};
use super::gather::{GatheredEvents, Gathering, gather};
use super::interests::{Interests, WatchedKeys};
use super::limits::WatchLimits;
use super::reads::{HubReads, ReadFor};
use super::slots::Slots;
use super::stream::{HubResponse, HubStream, QueueRoom, Refusal};
use crate::error::StoreError;
use crate::view::{RecentRows, StoreReader};

/// A request for a watch.
#[derive(Clone, Debug, Default)]
pub struct NewWatch {
    /// The key, or the start of the range, as in a range request.
    pub key: Bytes,
    /// The end of the range, as in a range request: empty for one key, and one zero byte for all keys from `key` on.
    pub range_end: Bytes,
    /// The revision of the first events; 0 for the next revision.
    pub start_revision: i64,
    /// The id that the client chose; 0 if the stream assigns one.
    pub watch_id: i64,
    /// Send no puts.
    pub no_put: bool,
    /// Send no deletes.
    pub no_delete: bool,
    /// Send the previous key-value with each event.
    pub with_previous: bool,
    /// Send progress notifications when the watch has had no events for some time.
    pub progress_notify: bool,
    /// The client accepts a large response in fragments.
    pub fragment: bool,
    /// The watch must be refused with this error, because the client may not watch these keys.
    pub forbidden: Option<Error>,
    /// A recovery has given up the start revision, so the watch ends as if that were compacted.
    pub is_given_up: bool,
}

/// Identifies a stream of this hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(usize);

/// The numbers of streams, watchers and events of a hub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    /// The open streams.
    pub streams: usize,
    /// The watchers, including those that have ended because of a compaction and still have their id.
    pub watchers: usize,
    /// The watchers that are not in step.
    pub slow: usize,
    /// The events that wait to be sent.
    pub pending_events: usize,
}

/// The state of a watcher. The head of `watch/mod.rs` explains each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatcherState {
    InStep,
    Waiting,
    CatchingUp,
    Stalled,
    Compacted,
}

#[derive(Debug)]
pub(super) struct HubWatcher {
    pub(super) stream: StreamId,
    pub(super) id: i64,
    pub(super) keys: WatchedKeys,
    /// The start revision that the client asked for.
    pub(super) start_revision: i64,
    /// The first revision whose events are not queued yet. For a watcher in step, it is at most the next revision of
    /// the hub, unless the watch starts in the future.
    pub(super) next_revision: i64,
    pub(super) no_put: bool,
    pub(super) no_delete: bool,
    pub(super) with_previous: bool,
    pub(super) fragment: bool,
    /// `None` if the client wants no progress notifications. Otherwise true if no event was sent since the last
    /// interval began.
    pub(super) quiet: Option<bool>,
    pub(super) state: WatcherState,
}

impl HubWatcher {
    /// True if the watcher's filters (`no_put`, `no_delete`) let the event through.
    pub(super) fn passes(&self, event: &Event) -> bool {
        if event.is_delete() { !self.no_delete } else { !self.no_put }
    }
}

/// The watches of one reactor.
#[derive(Debug)]
pub struct WatchHub {
    pub(super) limits: WatchLimits,
    /// Every watcher in step was sent all events up to this revision.
    pub(super) revision: i64,
    pub(super) watchers: Slots<HubWatcher>,
    pub(super) streams: Slots<HubStream>,
    /// Shared with a read that is out.
    pub(super) in_step: Arc<Interests>,
    /// The watchers that wait for a cursor, ordered by their next revision.
    pub(super) waiting: BTreeSet<(i64, usize)>,
    pub(super) cursors: VecDeque<HistoryCursor>,
    pub(super) held: HeldBytes,
    pub(super) slow: usize,
    pub(super) reads: HubReads,
    /// The streams that have asked for their progress while the hub was behind, each with the revision then.
    progress_due: Vec<(StreamId, i64)>,
    pending_events: usize,
    /// The streams whose queue has gone from empty to non-empty since the last `take_woken`.
    woken: Vec<StreamId>,
    /// The events of the current revision for each interest. Empty between two revisions. Kept to reuse its memory.
    lists: Vec<Vec<Arc<Event>>>,
}

impl WatchHub {
    /// A hub without streams.
    pub fn new(limits: WatchLimits) -> Self {
        Self {
            limits,
            revision: 0,
            watchers: Slots::default(),
            streams: Slots::default(),
            in_step: Arc::default(),
            waiting: BTreeSet::new(),
            cursors: VecDeque::new(),
            held: HeldBytes::default(),
            slow: 0,
            reads: HubReads::default(),
            progress_due: Vec::new(),
            pending_events: 0,
            woken: Vec::new(),
            lists: Vec::new(),
        }
    }

    /// Another hub without streams. The events of both count together against [`WatchLimits::held_bytes_max`].
    pub fn sibling(&self) -> Self {
        Self { held: self.held.clone(), ..Self::new(self.limits) }
    }

    /// Opens a stream.
    pub fn open(&mut self) -> StreamId {
        StreamId(self.streams.insert(HubStream::default()))
    }

    /// Closes a stream and ends its watches.
    pub fn close(&mut self, stream: StreamId) {
        for watcher in std::mem::take(&mut self.streams[stream.0].watchers).into_values() {
            self.remove(watcher);
        }
        self.pending_events -= self.streams[stream.0].queued_events();
        self.streams.remove(stream.0);
        self.woken.retain(|woken| *woken != stream);
        self.progress_due.retain(|(due, _)| *due != stream);
        if self.streams.len() == 0 {
            invariant_in_tests!(
                (self.watchers.len(), self.slow, self.pending_events) == (0, 0, 0),
                "the counts of a hub without streams are 0"
            );
            invariant_in_tests!(
                self.in_step.is_empty() && self.waiting.is_empty() && self.cursors.is_empty(),
                "no watcher outlives its stream"
            );
        }
    }

    /// Creates a watch. The queued response says whether it was created or refused.
    pub fn create(&mut self, reader: &StoreReader, stream: StreamId, asked: NewWatch) -> Result<(), StoreError> {
        let recent = reader.recent();
        self.advance(reader, &recent)?;
        let revision = recent.revision;
        let refuse = |reason| HubResponse::Refused { reason, revision };
        if asked.start_revision < 0 {
            self.push(stream, refuse(Refusal::NegativeRevision));
            return Ok(());
        }
        if let Some(reason) = asked.forbidden {
            self.push(stream, refuse(Refusal::Forbidden(reason)));
            return Ok(());
        }
        let Some(keys) = WatchedKeys::from_request(asked.key, asked.range_end) else {
            self.push(stream, refuse(Refusal::EmptyRange));
            return Ok(());
        };
        let Some(watch_id) = self.streams[stream.0].id_for(asked.watch_id) else {
            self.push(stream, refuse(Refusal::DuplicateId));
            return Ok(());
        };
        let starts_in_past = (1..=revision).contains(&asked.start_revision);
        let keys = keys.detached();
        let watcher = self.watchers.insert(HubWatcher {
            stream,
            id: watch_id,
            keys,
            start_revision: asked.start_revision,
            next_revision: if starts_in_past { asked.start_revision } else { asked.start_revision.max(revision + 1) },
            no_put: asked.no_put,
            no_delete: asked.no_delete,
            with_previous: asked.with_previous,
            fragment: asked.fragment,
            quiet: asked.progress_notify.then_some(true),
            state: WatcherState::InStep,
        });
        self.streams[stream.0].watchers.insert(watch_id, watcher);
        if asked.is_given_up {
            self.watchers[watcher].state = WatcherState::Compacted;
            self.push(stream, HubResponse::Created { watch_id, revision });
            // Clients take 0 for no compaction.
            self.push(stream, HubResponse::Compacted { watch_id, compact_revision: recent.compacted.max(1) });
            return Ok(());
        }
        if starts_in_past {
            self.slow += 1;
            self.wait(watcher);
        } else {
            self.add_in_step(watcher);
        }
        self.push(stream, HubResponse::Created { watch_id, revision });
        Ok(())
    }

    /// Ends a watch. An unknown `watch_id` gets no response.
    pub fn cancel(&mut self, reader: &StoreReader, stream: StreamId, watch_id: i64) {
        if let Some(watcher) = self.streams[stream.0].watchers.remove(&watch_id) {
            self.remove(watcher);
            let revision = reader.recent().revision.max(self.revision);
            self.push(stream, HubResponse::Canceled { watch_id, revision });
        }
    }

    /// Responds to a client that asks for the progress of all its watches together. There is a response only if all of
    /// them are in step and have started.
    pub fn request_progress(&mut self, reader: &StoreReader, stream: StreamId) -> Result<(), StoreError> {
        let recent = reader.recent();
        self.advance(reader, &recent)?;
        if self.revision < recent.revision && self.reads.is_out() {
            self.progress_due.retain(|(due, _)| *due != stream);
            self.progress_due.push((stream, recent.revision));
        } else {
            self.report_progress(stream, recent.revision);
        }
        Ok(())
    }

    fn report_progress(&mut self, stream: StreamId, revision: i64) {
        let watchers = &self.streams[stream.0].watchers;
        let are_here = watchers.values().all(|watcher| self.is_at(*watcher, revision));
        if !watchers.is_empty() && are_here {
            self.push_progress(stream, None);
        }
    }

    /// Queues a progress notification for each watch that wants it, is in step, and has sent no event since the last
    /// call.
    pub fn tell_progress(&mut self, reader: &StoreReader, stream: StreamId) -> Result<(), StoreError> {
        let recent = reader.recent();
        self.advance(reader, &recent)?;
        let watchers: Vec<(i64, usize)> =
            self.streams[stream.0].watchers.iter().map(|(id, watcher)| (*id, *watcher)).collect();
        for (id, watcher) in watchers {
            let Some(quiet) = &mut self.watchers[watcher].quiet else { continue };
            if std::mem::replace(quiet, true) && self.is_at(watcher, recent.revision) {
                self.push_progress(stream, Some(id));
            }
        }
        Ok(())
    }

    /// Queues a progress notification for each watch that is in step and wants them, or `to_all` that are in step, even
    /// if the stream has no room. It is for a stream that ends: a client resumes a quiet watch after the last revision
    /// that it was told, and an old revision may be compacted.
    pub fn tell_last_progress(&mut self, stream: StreamId, to_all: bool) {
        for (id, watcher) in self.streams[stream.0].watchers.clone() {
            if (to_all || self.watchers[watcher].quiet.is_some()) && self.is_at(watcher, self.revision) {
                self.push(stream, HubResponse::Progress { watch_id: Some(id), revision: self.revision });
            }
        }
    }

    /// True if the watcher was sent everything up to `revision`, and if the hub has reached the watcher's start.
    fn is_at(&self, watcher: usize, revision: i64) -> bool {
        let watcher = &self.watchers[watcher];
        let is_in_step = watcher.state == WatcherState::InStep || bug!("progress-ahead-of-the-events");
        let has_begun = watcher.start_revision <= self.revision && watcher.next_revision <= self.revision + 1;
        is_in_step && self.revision >= revision && has_begun
    }

    /// Queues a progress notification after all events up to the hub's revision. Does nothing if the stream has no
    /// room.
    fn push_progress(&mut self, stream: StreamId, watch_id: Option<i64>) {
        if self.streams[stream.0].has_room(self.room()) {
            self.push(stream, HubResponse::Progress { watch_id, revision: self.revision });
        }
    }

    /// Moves responses from the queue of a stream to `taken`, until `taken` has `responses_max` responses or `bytes_max`
    /// bytes of events were moved. Call it again once they are sent, until it moves nothing. Stalled watchers may continue
    /// then, so call [`WatchHub::has_work`] afterwards.
    pub fn take(&mut self, stream: StreamId, responses_max: usize, bytes_max: usize, taken: &mut Vec<HubResponse>) {
        let (mut bytes, taken_before) = (0, taken.len());
        while taken.len() < responses_max && bytes < bytes_max {
            let Some(response) = self.streams[stream.0].pop() else { break };
            if let HubResponse::Events { watch_id, events, with_previous, .. } = &response {
                bytes += events.bytes(*with_previous);
                self.pending_events -= events.len();
                if let Some(watcher) = self.streams[stream.0].watchers.get(watch_id) {
                    let quiet = &mut self.watchers[*watcher].quiet;
                    *quiet = quiet.map(|_| false);
                }
            }
            taken.push(response);
        }
        self.streams[stream.0].is_sending = taken.len() > taken_before;
        let half = self.room();
        let half = QueueRoom { responses: half.responses / 2, bytes: half.bytes / 2 };
        if !self.streams[stream.0].stalled.is_empty() && self.takes_events(stream, half) {
            for watcher in std::mem::take(&mut self.streams[stream.0].stalled) {
                self.wait(watcher);
            }
        }
    }

    /// True if [`WatchHub::step`] has work to do even if the store has not changed.
    pub fn has_work(&self) -> bool {
        let is_catching_up = !self.waiting.is_empty() || !self.cursors.is_empty();
        self.reads.has_untaken() || is_catching_up && !self.reads.is_out()
    }

    /// Sends new events to the watchers in step, and gives one cursor its turn. True if there is more work to do at
    /// once.
    pub fn step(&mut self, reader: &StoreReader) -> Result<bool, StoreError> {
        if self.watchers.len() == 0 {
            return Ok(false);
        }
        let (recent, before) = (reader.recent(), self.revision);
        self.advance(reader, &recent)?;
        self.catch_up(reader, &recent)?;
        invariant_in_tests!(self.revision >= before, "the hub's revision never falls");
        invariant_in_tests!(
            (self.waiting.len() + self.cursors.len()..=self.watchers.len()).contains(&self.slow),
            "each watcher that is behind is counted"
        );
        Ok((before + 1..recent.revision).contains(&self.revision) || self.has_work())
    }

    /// Returns the streams whose queue has gone from empty to non-empty since the last call.
    pub fn take_woken(&mut self) -> Vec<StreamId> {
        std::mem::take(&mut self.woken)
    }

    /// The size of all events that still exist: in queues, in batches, and in responses that were taken and not yet
    /// dropped.
    pub fn held_bytes(&self) -> usize {
        self.held.bytes()
    }

    /// The current numbers of streams, watchers and events.
    pub fn counts(&self) -> WatchCounts {
        WatchCounts {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            slow: self.slow,
            pending_events: self.pending_events,
        }
    }

    /// Sends new events to the watchers in step: all of them, or as many as one step allows.
    fn advance(&mut self, reader: &StoreReader, recent: &RecentRows) -> Result<(), StoreError> {
        if recent.revision <= self.revision || self.is_held_by_a_read() {
            return Ok(());
        }
        if self.in_step.is_empty() {
            self.revision = recent.revision;
            return Ok(());
        }
        let from = self.revision + 1;
        let is_jump = bug!("watcher-goes-back-after-a-snapshot") && recent.revision > from + 20;
        if is_jump || from < recent.rows.complete_from() {
            // Some of these rows may be deleted: a received snapshot has replaced the state, or a compaction was faster
            // than this hub. So the watchers must catch up. `catch_up` then tells each watcher that needs a deleted row
            // that its revision is compacted.
            mark!("watchers_in_step_must_catch_up");
            self.revision = recent.revision;
            for watcher in Arc::make_mut(&mut self.in_step).drain() {
                let next = &mut self.watchers[watcher].next_revision;
                if !bug!("watcher-goes-back-after-a-snapshot") {
                    *next = from.max(*next);
                }
                if bug!("future-watch-begins-after-a-snapshot") {
                    *next = (*next).min(recent.revision + 1);
                }
                if *next <= recent.revision {
                    self.slow += 1;
                    self.wait(watcher);
                } else {
                    self.add_in_step(watcher);
                }
            }
            return Ok(());
        }
        let (interests, revisions) = (&self.in_step, from..=recent.revision);
        let (held, limits, leaves_previous) = (&self.held, self.limits, self.reads.leaves_previous);
        let gathering = Gathering { reader, recent, interests, held, limits, revisions, leaves_previous };
        match gather(gathering.clone(), self.reads.may_wait())? {
            Some(gathered) => self.tell_in_step(&gathered),
            None => self.reads.hand_out(ReadFor::InStep, gathering),
        }
        Ok(())
    }

    /// Sends events to the watchers in step. They are those of the revisions that follow the hub's.
    pub(super) fn tell_in_step(&mut self, gathered: &GatheredEvents) {
        invariant_in_tests!(gathered.through > self.revision, "each read for the watchers in step takes them further");
        for events in gathered.revisions() {
            self.tell_revision(events);
        }
        self.revision = gathered.through;
        while let Some(at) = self.progress_due.iter().position(|(_, revision)| *revision <= self.revision) {
            let (stream, revision) = self.progress_due.remove(at);
            self.report_progress(stream, revision);
        }
    }

    /// Sends the events of one revision to the watchers in step.
    fn tell_revision<'a>(&mut self, events: impl Iterator<Item = (&'a Arc<Event>, &'a [usize])>) {
        let mut lists = std::mem::take(&mut self.lists);
        let mut wanting: Vec<usize> = Vec::new();
        let mut revision = 0;
        for (event, interests) in events {
            revision = event.revision();
            // An interest is missing if its last watcher has stalled at an earlier revision.
            for interest in interests.iter().filter(|interest| self.in_step.try_interest(**interest).is_some()) {
                if lists.len() <= *interest {
                    lists.resize_with(interest + 1, Vec::new);
                }
                if lists[*interest].is_empty() {
                    wanting.push(*interest);
                }
                lists[*interest].push(event.clone());
            }
        }
        invariant_in_tests!(revision > self.revision, "each revision is sent once");
        let mut stalled = Vec::new();
        for interest in wanting {
            let events = Events::new(std::mem::take(&mut lists[interest]));
            let watchers = std::mem::take(&mut Arc::make_mut(&mut self.in_step).interest_mut(interest).watchers);
            for watcher in &watchers {
                if self.watchers[*watcher].next_revision > revision {
                    continue;
                }
                if self.tell(*watcher, events.clone(), revision) {
                    let next = &mut self.watchers[*watcher].next_revision;
                    *next = if bug!("watcher-goes-back-after-a-snapshot") { *next } else { revision + 1 };
                } else {
                    // The watcher resumes at this revision. Its next revision may have been lower, but the revisions in
                    // between have no event for it.
                    self.watchers[*watcher].next_revision = revision;
                    stalled.push(*watcher);
                }
            }
            Arc::make_mut(&mut self.in_step).interest_mut(interest).watchers = watchers;
        }
        self.lists = lists;
        for watcher in stalled {
            mark!("watcher_in_step_stalls");
            let HubWatcher { keys, with_previous, .. } = &self.watchers[watcher];
            Arc::make_mut(&mut self.in_step).remove(keys, watcher, *with_previous);
            self.slow += 1;
            self.stall(watcher);
        }
    }

    /// Queues a response with the events that pass the watcher's filters. Does nothing if none passes. False if the
    /// stream has no room.
    pub(super) fn tell(&mut self, watcher: usize, events: Events, revision: i64) -> bool {
        let to = &self.watchers[watcher];
        let events = if to.no_put || to.no_delete { events.filtered(|event| to.passes(event)) } else { events };
        if events.is_empty() {
            return true;
        }
        if !self.has_room(watcher) {
            return false;
        }
        invariant_in_tests!(
            matches!(to.state, WatcherState::InStep | WatcherState::CatchingUp),
            "a watcher that waits or has ended gets no event"
        );
        invariant_in_tests!(
            events.iter().next().is_some_and(|first| (to.next_revision..=revision).contains(&first.revision())),
            "a watcher gets no event twice, and none from the future"
        );
        let HubWatcher { stream, id, with_previous, fragment, .. } = *to;
        self.pending_events += events.len();
        self.push(stream, HubResponse::Events { watch_id: id, revision, events, with_previous, fragment });
        true
    }

    /// True if the watcher's stream can take another response.
    pub(super) fn has_room(&self, watcher: usize) -> bool {
        self.takes_events(self.watchers[watcher].stream, self.room())
    }

    /// True if the stream's queue is within `room`. While the hub is full, the stream must also have sent all that it
    /// took. Otherwise each stream whose client has stopped would keep one more response.
    fn takes_events(&self, stream: StreamId, room: QueueRoom) -> bool {
        let stream = &self.streams[stream.0];
        stream.has_room(room) && !(stream.is_sending && self.is_full())
    }

    fn is_full(&self) -> bool {
        self.held.bytes() >= self.limits.held_bytes_max
    }

    /// The current limits for the queue of each stream.
    fn room(&self) -> QueueRoom {
        if self.is_full() {
            return QueueRoom { responses: 0, bytes: 0 };
        }
        QueueRoom { responses: self.limits.stream_responses_max, bytes: self.limits.stream_bytes_max }
    }

    /// Queues a response without checking for room, and records the stream as woken if its queue was empty.
    pub(super) fn push(&mut self, stream: StreamId, response: HubResponse) {
        if self.streams[stream.0].push(response) {
            self.woken.push(stream);
        }
    }

    /// Puts a watcher in step: from now on it is sent each revision at once.
    pub(super) fn add_in_step(&mut self, watcher: usize) {
        invariant_in_tests!(self.watchers[watcher].next_revision > self.revision, "a watcher in step lacks no event");
        let HubWatcher { keys, with_previous, state, .. } = &mut self.watchers[watcher];
        *state = WatcherState::InStep;
        Arc::make_mut(&mut self.in_step).add(keys, watcher, *with_previous);
    }

    /// Lets a watcher wait for a cursor. It must have left its previous state.
    fn wait(&mut self, watcher: usize) {
        invariant_in_tests!(self.slow > self.waiting.len(), "a watcher that waits is counted as slow");
        self.watchers[watcher].state = WatcherState::Waiting;
        self.waiting.insert((self.watchers[watcher].next_revision, watcher));
    }

    /// Stalls a watcher: nothing more is queued for it until its client has read. It must have left its previous state.
    pub(super) fn stall(&mut self, watcher: usize) {
        invariant_in_tests!(self.slow > 0, "a stalled watcher is counted as slow");
        self.watchers[watcher].state = WatcherState::Stalled;
        self.streams[self.watchers[watcher].stream.0].stalled.insert(watcher);
    }

    /// Ends a watcher because its next revision is compacted. If its stream has no room for that response, the watcher
    /// is stalled instead.
    pub(super) fn end_compacted(&mut self, watcher: usize, compact_revision: i64) {
        if bug!("slow-watcher-skips-what-was-compacted") {
            self.watchers[watcher].next_revision = self.revision + 1;
            self.slow -= 1;
            return self.add_in_step(watcher);
        }
        invariant_in_tests!(
            self.watchers[watcher].next_revision < compact_revision,
            "a compaction ends only the watchers that it has overtaken"
        );
        if !self.has_room(watcher) {
            mark!("compacted_watcher_stalls");
            self.stall(watcher);
            return;
        }
        let HubWatcher { stream, id, state, .. } = &mut self.watchers[watcher];
        *state = WatcherState::Compacted;
        let (stream, watch_id) = (*stream, *id);
        self.slow -= 1;
        self.push(stream, HubResponse::Compacted { watch_id, compact_revision });
    }

    /// Removes a watcher. Its stream must no longer refer to it.
    fn remove(&mut self, watcher: usize) {
        let HubWatcher { stream, keys, next_revision, with_previous, state, .. } = self.watchers.remove(watcher);
        match state {
            WatcherState::InStep => Arc::make_mut(&mut self.in_step).remove(&keys, watcher, with_previous),
            WatcherState::Waiting => {
                let has_waited = self.waiting.remove(&(next_revision, watcher));
                invariant_in_tests!(has_waited, "the revision of a waiting watcher does not change");
            }
            WatcherState::CatchingUp => self.take_off_cursor(watcher, &keys, with_previous),
            WatcherState::Stalled => {
                let was_stalled = self.streams[stream.0].stalled.remove(&watcher);
                invariant_in_tests!(was_stalled, "a stream knows its stalled watchers");
            }
            WatcherState::Compacted => {}
        }
        self.slow -= usize::from(!matches!(state, WatcherState::InStep | WatcherState::Compacted));
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        let mut slow = 0;
        let in_step = self.in_step.watchers();
        for (number, watcher) in self.watchers.iter() {
            let stream = &self.streams[watcher.stream.0];
            assert_eq!(stream.watchers.get(&watcher.id), Some(&number));
            assert_eq!(in_step.contains(&number), watcher.state == WatcherState::InStep);
            assert_eq!(self.waiting.contains(&(watcher.next_revision, number)), watcher.state == WatcherState::Waiting);
            assert_eq!(stream.stalled.contains(&number), watcher.state == WatcherState::Stalled);
            let on_cursors = self.cursors.iter().filter(|cursor| cursor.has(number)).count();
            assert_eq!(on_cursors, usize::from(watcher.state == WatcherState::CatchingUp));
            slow += usize::from(!matches!(watcher.state, WatcherState::InStep | WatcherState::Compacted));
        }
        assert_eq!(self.slow, slow);
        assert_eq!(
            in_step.len(),
            self.watchers.iter().filter(|(_, watcher)| watcher.state == WatcherState::InStep).count()
        );
        let queued: usize = self.streams.iter().map(|(_, stream)| stream.queued_events()).sum();
        assert_eq!(self.pending_events, queued);
        self.streams.iter().for_each(|(_, stream)| stream.check_invariants());
        assert!(self.lists.iter().all(Vec::is_empty));
    }
}
