//! The order in which a write without a response made its changes. `Replay::new` chooses it, because the checker
//! `watch` needs it.
//!
//! A transaction can change a key twice, because etcd's check for duplicate keys misses some cases in nested
//! transactions. Both changes have the same revision, and a watch gets both, but the store shows only the last one. So
//! each write that may have made the revision gives its own order of changes. If the orders differ, the order that
//! agrees with all watches is taken.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::mvccpb::{Event, KeyValue};

use crate::history::watch::{WatchHistory, event_revision};
use crate::model::KeyChanges;

/// The changes of one revision, in a possible order.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ChangeOrder {
    pub(super) changes: KeyChanges,
    /// True if the changes are in the order in which they were made. Otherwise they are in the order of keys.
    pub(super) is_known: bool,
}

impl ChangeOrder {
    /// True if this order agrees with the events that `watch` received for `revision`.
    fn agrees(&self, watch: &WatchHistory, revision: i64) -> bool {
        let filters: Vec<FilterType> = watch.request.filters().collect();
        let wanted = self.changes.iter().filter(|(key, row)| {
            let filter = if row.is_some() { FilterType::Noput } else { FilterType::Nodelete };
            watch.covers(key) && !filters.contains(&filter)
        });
        let mut wanted: Vec<(Bytes, bool)> = wanted.map(|(key, row)| (key.clone(), row.is_none())).collect();
        let mut told = told(watch, revision);
        if !self.is_known {
            wanted.sort();
            told.sort();
        }
        // If the stream ended within the revision, the watch got only the first changes.
        if has_passed(watch, revision) { wanted == told } else { wanted.starts_with(&told) }
    }
}

/// True if `watch` must have received all events of `revision`: it began at or before that revision, and received an
/// event of a later revision.
fn has_passed(watch: &WatchHistory, revision: i64) -> bool {
    let told: Vec<i64> = watch.events().filter_map(|(_, event)| event_revision(event)).collect();
    let has_begun = (1..=revision).contains(&watch.request.start_revision) || told.iter().any(|told| *told <= revision);
    has_begun && told.iter().any(|told| *told > revision)
}

/// The keys of the events at `revision`, and whether each was deleted.
fn told(watch: &WatchHistory, revision: i64) -> Vec<(Bytes, bool)> {
    let row = |event: &Event| Some((KeyValue::decode(event.kv.clone()).ok()?, event.r#type != 0));
    let rows = watch.events().filter_map(|(_, event)| row(event));
    rows.filter(|(row, _)| row.mod_revision == revision).map(|(row, deleted)| (row.key, deleted)).collect()
}

/// The order that agrees with all watches, or the first one if none does.
pub(super) fn choose(mut orders: Vec<ChangeOrder>, watches: &[WatchHistory], revision: i64) -> ChangeOrder {
    let agrees = |order: &ChangeOrder| watches.iter().all(|watch| order.agrees(watch, revision));
    let chosen = if orders.len() > 1 { orders.iter().position(agrees).unwrap_or(0) } else { 0 };
    orders.swap_remove(chosen)
}
