//! Works out the events that a watch must receive for each revision, and compares them with the events that it
//! received.

use std::ops::RangeInclusive;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_sim_world::clock::SimTime;

use crate::checkers::decode_row;
use crate::checkers::replay::{MadeRevision, Replay};
use crate::history::watch::WatchHistory;
use crate::model::Model;

/// The changes of one revision that concern a watch.
pub(super) struct ExpectedEvents<'a> {
    pub(super) revision: i64,
    /// When the watch got the events.
    pub(super) told_at: Option<SimTime>,
    changes: Vec<Change<'a>>,
    made: &'a MadeRevision<'a>,
    model: &'a Model,
}

/// A change, with its place among all changes of its revision.
type Change<'a> = (usize, &'a [u8], Option<&'a KeyValue>);

/// A decoded event.
#[derive(Debug)]
pub(super) struct ToldEvent {
    kind: i32,
    row: KeyValue,
    previous: Option<KeyValue>,
}

impl ToldEvent {
    /// The revision of the event.
    pub(super) fn revision(&self) -> i64 {
        self.row.mod_revision
    }
}

/// Decodes the rows of events.
pub(super) fn decode(events: &[Event]) -> Result<Vec<ToldEvent>, String> {
    let decode = |event: &Event| {
        let row = |bytes: &bytes::Bytes| decode_row(bytes).map_err(|error| format!("{error}: {event:?}"));
        let previous = (!event.prev_kv.is_empty()).then(|| row(&event.prev_kv)).transpose()?;
        Ok(ToldEvent { kind: event.r#type, row: row(&event.kv)?, previous })
    };
    events.iter().map(decode).collect()
}

/// The events that `watch` must receive for the revisions in `among`.
pub(super) fn expected<'a>(
    watch: &WatchHistory,
    replay: &'a Replay<'a>,
    among: RangeInclusive<i64>,
) -> Vec<ExpectedEvents<'a>> {
    let filters: Vec<FilterType> = watch.request.filters().collect();
    let revisions = replay.from(*among.start()).take_while(|(revision, _)| revision <= among.end());
    let expected = revisions.map(|(revision, made)| {
        let wanted = made.changes.iter().enumerate().filter(|(_, (key, row))| {
            let filter = if row.is_some() { FilterType::Noput } else { FilterType::Nodelete };
            watch.covers(key) && !filters.contains(&filter)
        });
        let changes = wanted.map(|(place, (key, row))| (place, &key[..], row.as_ref())).collect();
        ExpectedEvents { revision, told_at: None, changes, made, model: &replay.model }
    });
    expected.filter(|expected| !expected.changes.is_empty()).collect()
}

impl ExpectedEvents<'_> {
    /// Compares the events of this revision with `told`. `may_be_compacted` tells if a revision may have been
    /// compacted, so that its rows may be missing.
    pub(super) fn check(
        &self,
        told: &[ToldEvent],
        request: &pb::WatchCreateRequest,
        may_be_compacted: impl Fn(i64) -> bool,
    ) -> Result<(), String> {
        let mut told: Vec<&ToldEvent> = told.iter().collect();
        if !self.made.is_in_order {
            // The order of the changes is unknown, so each key is in the list once, in the order of keys.
            told.sort_by(|left, right| left.row.key.cmp(&right.row.key));
        }
        let mut changes = self.changes.clone();
        if told.len() != changes.len() && may_be_compacted(self.revision - 1) {
            // A compaction at this revision leaves only the last change of each key. etcd does the same.
            changes.retain(|change| self.is_last(change));
        }
        if told.len() != changes.len() {
            return Err(format!("told of {} changes, {told:?}, of {}", told.len(), self.describe()));
        }
        for (told, &(_, key, row)) in told.iter().zip(&changes) {
            let deleted = KeyValue { key: key.to_vec().into(), mod_revision: self.revision, ..Default::default() };
            let (kind, right) = row.map_or((EventType::Delete, &deleted), |row| (EventType::Put, row));
            if told.kind != kind as i32 || told.row != *right {
                return Err(format!("told {told:?}, and it was {kind:?} {right:?}, by {}", self.made.describe()));
            }
            let is_new = row.is_some_and(|row| row.create_revision == self.revision);
            let before = self.model.at(key, self.revision - 1).filter(|_| request.prev_kv && !is_new);
            let excused = told.previous.is_none() && may_be_compacted(self.revision - 1);
            if told.previous != before && !excused {
                return Err(format!("a wrong prev_kv: {told:?}, and it was {before:?}"));
            }
        }
        Ok(())
    }

    /// True if no later change of the revision has the same key, not even one that the watch's filters leave out.
    fn is_last(&self, (place, key, _): &Change) -> bool {
        self.made.changes[place + 1..].iter().all(|(later, _)| later != key)
    }

    /// True if a compaction at this revision leaves none of these changes.
    pub(super) fn are_overwritten(&self) -> bool {
        !self.changes.iter().any(|change| self.is_last(change))
    }

    /// A description for a report.
    pub(super) fn describe(&self) -> String {
        let change = |(_, key, row): &Change| match row {
            Some(row) => format!("{row:?}"),
            None => format!("{:?} deleted", String::from_utf8_lossy(key)),
        };
        let changes: Vec<_> = self.changes.iter().map(change).collect();
        format!("revision {} [{}]", self.revision, changes.join(", "))
    }
}
