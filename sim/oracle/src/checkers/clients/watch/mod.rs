//! The checker `watch`: every watch gets what etcd guarantees. Each watch is compared with the replayed history (see
//! [`Replay`]).
//!
//! A watch gets every change to its keys from its start revision on: each once, in the order of revisions, all changes
//! of one revision together, with the exact rows, and nothing else (etcd calls this *ordered, unique, reliable,
//! atomic*). It can be resumed from any revision: then it gets all events from that revision on, or it is cancelled
//! because they were compacted (*resumable*). A response without events means that everything up to its revision was
//! sent (*bookmarkable*). In detail:
//!
//! - The first response says that the watch was created, with the id that was asked for. If the start revision is 0,
//!   the watch begins after some revision that the member had reached by then. It may miss revisions up to and
//!   including the header revision of that response, but nothing after its first event.
//! - No event and no progress comes from below the start revision.
//! - Events come in the order in which the transaction made them, where that order is known. Filters leave out puts or
//!   deletions.
//! - `prev_kv` is the row at the revision before. It is empty if the key is new, and may be empty if that revision was
//!   compacted.
//! - Fragments come only if they were asked for, and are joined before everything else is checked.
//! - A cancellation has a reason: the client asked for it, the request is invalid, the next events were compacted, the
//!   user has no right to the keys, or the watch starts in the future of a recovered cluster.
//! - When all faults are over, every change arrives within the recovery limit.

mod event;
#[cfg(test)]
mod tests;

use event::ExpectedEvents;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::Event;
use quorate_sim_world::clock::SimTime;
use quorate_types::Error;

use crate::checkers::case::Truth;
use crate::checkers::{Case, Evidence, judges};
use crate::history::access::is_about_rights;
use crate::history::is_filled;
use crate::history::watch::{WatchHistory, event_revision, is_progress};

/// Checks that every watch gets what etcd guarantees.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    if evidence.watches.is_empty() {
        return Ok(());
    }
    let Ok(truth) = case.truth() else { return Ok(()) };
    for watch in &evidence.watches {
        let verdict = WatchJudge::new(watch, evidence, truth).judge();
        verdict.map_err(|what| format!("{what}: {}", watch.describe()))?;
    }
    Ok(())
}

/// Goes through the responses of one watch.
struct WatchJudge<'a> {
    watch: &'a WatchHistory,
    evidence: &'a Evidence,
    truth: &'a Truth<'a>,
    /// The events that the watch must get, by revision.
    expected: Vec<ExpectedEvents<'a>>,
    /// The index of the next events in `expected`.
    next: usize,
    id: Option<i64>,
    /// The start revision is 0, and no event has shown yet where the watch began.
    may_begin_earlier: bool,
    /// Everything up to this revision was sent.
    told: i64,
    header_revision: i64,
    fragments: Vec<Event>,
    canceled: bool,
}

impl<'a> WatchJudge<'a> {
    fn new(watch: &'a WatchHistory, evidence: &'a Evidence, truth: &'a Truth<'a>) -> Self {
        let first = watch.request.start_revision.max(0);
        // The watch cannot get revisions from before its start, nor those that were made after its end.
        let among = if first == 0 { begun_at_or_after(watch) } else { first }..=truth.existence.newest(watch.end);
        let mut expected = event::expected(watch, &truth.replay, among);
        expected.retain(|events| {
            let is_judged = !events.are_overwritten()
                || !truth.may_be_compacted(events.revision - 1, watch.end)
                || watch.events().any(|(_, event)| event_revision(event) == Some(events.revision));
            judges!("watch: revisions", is_judged)
        });
        Self {
            watch,
            evidence,
            truth,
            expected,
            next: 0,
            id: None,
            may_begin_earlier: first == 0,
            told: (first - 1).max(0),
            header_revision: 0,
            fragments: Vec::new(),
            canceled: false,
        }
    }

    fn judge(mut self) -> Result<(), String> {
        for (at, response) in &self.watch.responses {
            self.on_response(*at, response)?;
        }
        self.check_in_time()
    }

    fn on_response(&mut self, at: SimTime, response: &pb::WatchResponse) -> Result<(), String> {
        if self.canceled {
            return Err(format!("a response after the end: {response:?}"));
        }
        if response.created != self.id.is_none() {
            let when = if response.created { "created twice" } else { "a response before it was created" };
            return Err(format!("{when}: {response:?}"));
        }
        if response.compact_revision != 0 && !response.canceled {
            return Err(format!("a compacted watch goes on: {response:?}"));
        }
        if response.created {
            return self.on_created(at, response);
        }
        let for_all = response.watch_id == NO_ID && is_progress(response);
        if self.id != Some(response.watch_id) && !for_all {
            return Err(format!("a response of another watch: {response:?}"));
        }
        if response.canceled {
            return self.on_canceled(at, response);
        }
        self.check_header(at, response)?;
        if is_progress(response) {
            return self.on_progress(response);
        }
        if response.fragment && !self.watch.request.fragment {
            return Err(format!("a fragment that was not asked for: {response:?}"));
        }
        self.fragments.extend(response.events.iter().cloned());
        if response.fragment {
            return Ok(());
        }
        let events = std::mem::take(&mut self.fragments);
        self.on_events(at, response, &events)
    }

    fn on_created(&mut self, at: SimTime, response: &pb::WatchResponse) -> Result<(), String> {
        let request = &self.watch.request;
        self.id = Some(response.watch_id);
        if response.canceled {
            return self.on_canceled(at, response);
        }
        if request.start_revision < 0 || self.watch.is_of_nothing() {
            return Err(format!("it must be refused: {response:?}"));
        }
        if request.watch_id != 0 && request.watch_id != response.watch_id {
            return Err(format!("another id than was asked for: {response:?}"));
        }
        if !response.events.is_empty() || response.fragment {
            return Err(format!("events in the response that creates it: {response:?}"));
        }
        // Later headers may contain an older revision, because this response does not wait for events that are on their
        // way.
        let revision = header(response)?.revision;
        self.check_begun(at, revision)?;
        if self.may_begin_earlier {
            self.next = self.expected.partition_point(|expected| expected.revision <= revision);
        }
        Ok(())
    }

    fn check_header(&mut self, at: SimTime, response: &pb::WatchResponse) -> Result<(), String> {
        let header = header(response)?;
        if !is_filled(header) {
            return Err(format!("a header is not filled: {response:?}"));
        }
        if header.revision < self.header_revision {
            return Err(format!("the revision went back from {}: {response:?}", self.header_revision));
        }
        self.header_revision = header.revision;
        self.check_begun(at, header.revision)
    }

    /// Checks that `revision` may have existed at `at`. A watch may lag behind, so an old revision is fine.
    fn check_begun(&self, at: SimTime, revision: i64) -> Result<(), String> {
        self.truth.check_told(revision, SimTime::default(), at)
    }

    /// Handles a response that says that everything up to its revision was sent.
    fn on_progress(&mut self, response: &pb::WatchResponse) -> Result<(), String> {
        if !self.fragments.is_empty() {
            return Err(format!("progress between fragments: {response:?}"));
        }
        let revision = self.header_revision;
        if revision < self.watch.request.start_revision {
            return Err(format!("progress below the start revision: {response:?}"));
        }
        if let Some(missing) = self.expected.get(self.next).filter(|missing| missing.revision <= revision) {
            return Err(format!(
                "progress at revision {revision}, but these events are missing: {}",
                missing.describe()
            ));
        }
        self.may_begin_earlier = false;
        self.told = self.told.max(revision);
        Ok(())
    }

    fn on_events(&mut self, at: SimTime, response: &pb::WatchResponse, events: &[Event]) -> Result<(), String> {
        let decoded = event::decode(events)?;
        for told in decoded.chunk_by(|left, right| left.revision() == right.revision()) {
            let revision = told[0].revision();
            if revision > self.header_revision {
                return Err(format!("an event is newer than its header: {response:?}"));
            }
            if std::mem::take(&mut self.may_begin_earlier) {
                let at = self.expected.partition_point(|expected| expected.revision < revision);
                self.next = self.next.min(at);
            }
            let Some(expected) = self.expected.get_mut(self.next) else {
                return Err(format!("told of revision {revision}, which is not for it, or was told already"));
            };
            if expected.revision > revision {
                let why = if revision <= self.told { "again, or late" } else { "though it is not for it" };
                return Err(format!(
                    "told of revision {revision} {why}, but its next event must be {}",
                    expected.describe()
                ));
            }
            if expected.revision < revision {
                return Err(format!("told of revision {revision}, but not of {} before", expected.describe()));
            }
            expected.told_at = Some(at);
            let expected = &self.expected[self.next];
            expected.check(told, &self.watch.request, |revision| self.truth.may_be_compacted(revision, at))?;
            self.check_begun(at, revision)?;
            self.told = revision;
            self.next += 1;
        }
        Ok(())
    }

    fn on_canceled(&mut self, at: SimTime, response: &pb::WatchResponse) -> Result<(), String> {
        self.canceled = true;
        let request = &self.watch.request;
        if !response.events.is_empty() {
            return Err(format!("events in the response that ends it: {response:?}"));
        }
        if response.compact_revision != 0 {
            let compacted = response.compact_revision;
            // After a recovery, a watch from the future is taken to remember lost revisions.
            let is_recovered = self.evidence.losses.iter().any(|loss| loss.at <= at) && request.start_revision > 2;
            if is_recovered && self.truth.existence.by(request.start_revision - 1) > self.watch.start {
                return Ok(());
            }
            let asked = self.truth.compactions.iter().any(|by| by.revision == compacted && by.start <= at);
            return if !asked {
                Err(format!("no call has compacted at {compacted}: {response:?}"))
            } else if compacted <= self.told + 1 {
                Err(format!("cancelled by a compaction at {compacted}, though it needs nothing below: {response:?}"))
            } else {
                Ok(())
            };
        }
        // The checker `rights` judges cancellations about rights.
        if is_about_rights(&response.cancel_reason) && !self.evidence.auth.is_empty() {
            return Ok(());
        }
        let refused = response.created
            && ((request.start_revision < 0 && response.cancel_reason == Error::Compacted.message())
                || (self.watch.is_of_nothing() && response.cancel_reason == EMPTY_RANGE)
                || (self.shares_its_id() && response.cancel_reason == DUPLICATE_ID));
        if refused || self.watch.cancel_asked.is_some_and(|asked| asked <= at) {
            return Ok(());
        }
        Err(format!("cancelled without a reason: {response:?}"))
    }

    /// True if the client has used this id before on the same stream.
    fn shares_its_id(&self) -> bool {
        let id = self.watch.request.watch_id;
        let same = |other: &&WatchHistory| {
            let taken = other.responses.first().map(|(_, response)| response.watch_id);
            other.stream == self.watch.stream && (other.request.watch_id == id || taken == Some(id))
        };
        id != 0 && self.evidence.watches.iter().filter(same).count() > 1
    }

    /// Checks that the healed cluster sent everything in time.
    fn check_in_time(&self) -> Result<(), String> {
        let evidence = self.evidence;
        let due = |existed: SimTime| {
            let from = existed.max(evidence.healed_at).max(self.watch.start);
            from.plus_nanos(evidence.recovery_limit_ns)
        };
        // A watch whose client stopped listening before the deadline proves nothing.
        let is_late = |due: SimTime, told_at: Option<SimTime>| {
            due < self.watch.end && told_at.is_none_or(|told_at| told_at > due)
        };
        if self.id.is_none() && is_late(due(SimTime::default()), None) {
            return Err(format!("not created by {}", due(SimTime::default())));
        }
        if self.id.is_none() || self.canceled {
            return Ok(());
        }
        // If the start revision was 0, the revisions before `begun` precede the watch, so their events are not
        // required.
        let begun = self.expected.iter().position(|expected| expected.told_at.is_some()).unwrap_or(self.next);
        for expected in &self.expected[begun..] {
            let due = due(self.truth.existence.by(expected.revision));
            if is_late(due, expected.told_at) {
                return Err(format!("not told by {due} of {}", expected.describe()));
            }
        }
        Ok(())
    }
}

/// For a watch with start revision 0: the lowest revision from which it may begin. That is the revision in its first
/// response, or the revision of its first event if that is lower.
fn begun_at_or_after(watch: &WatchHistory) -> i64 {
    let created = watch.responses.iter().find_map(|(_, response)| Some(response.header.as_ref()?.revision));
    let told = watch.events().next().and_then(|(_, event)| event_revision(event));
    created.into_iter().chain(told).min().unwrap_or(0)
}

/// The watch id in responses for all watches of a stream, and for a refused watch.
const NO_ID: i64 = -1;

/// etcd's reason for refusing a watch whose range contains no key.
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
/// etcd's reason for refusing an id that is in use.
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

fn header(response: &pb::WatchResponse) -> Result<&pb::ResponseHeader, String> {
    response.header.as_ref().ok_or_else(|| format!("a response without a header: {response:?}"))
}
