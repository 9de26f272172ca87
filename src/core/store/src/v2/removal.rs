//! Removes nodes: one that a client deletes, or all that have expired. A directory is removed with its whole content.
//!
//! A removal can cover a million keys. So it is done in slices, and other tasks run between them. Until the last slice
//! is done, readers see the state from before the entry.

use std::sync::Arc;

use quorate_runtime::{mark, tunable};

use super::apply::V2Outcome;
use super::event::{Action, Event};
use super::nodes::{KeyedNode, Nodes};
use super::path;
use super::record::NodeRecord;
use super::state::V2State;
use super::statistics::count;
use super::watch;
use crate::error::StoreError;
use crate::mvcc::limits::SLICE_ROWS;

/// A removal in progress. It may take several slices.
pub(crate) struct Removal {
    /// The node that is being removed, if there is one.
    current: Option<NodeRemoval>,
    /// All nodes that expire at or before this time are removed, one after the other. `None` if a client deletes a
    /// single node.
    expired_at: Option<i64>,
}

struct NodeRemoval {
    path: String,
    record: Arc<NodeRecord>,
    event: Event,
    /// The level of the content that is removed next.
    level: usize,
    /// The key of the last removed row on that level.
    after: Option<Arc<[u8]>>,
    /// The watched keys below the node that were removed so far.
    watched: Vec<String>,
}

impl Removal {
    /// Prepares the removal of all keys that expire at or before `now`.
    pub(super) fn of_expired(now: i64) -> Self {
        Self { current: None, expired_at: Some(now) }
    }

    /// Prepares the removal of one node. `index` is the store's index before the removal.
    pub(super) fn of_node(
        state: &V2State,
        action: Action,
        path: &str,
        record: Arc<NodeRecord>,
        index: u64,
        now: i64,
    ) -> Self {
        Self { current: Some(NodeRemoval::new(state, action, path, record, index, now)), expired_at: None }
    }

    /// Removes the next nodes. Returns the response once all are removed.
    pub(super) fn step(&mut self, state: &mut V2State) -> Result<Option<V2Outcome>, StoreError> {
        let mut budget = tunable!("apply-slice-rows", SLICE_ROWS, 1..=50);
        loop {
            if let Some(current) = &mut self.current {
                if !current.step(state, &mut budget)? {
                    mark!("v2_removal_in_slices");
                    return Ok(None);
                }
                let NodeRemoval { event, watched, .. } = self.current.take().expect("matched above");
                state.complete(&event, watched);
                let counters = &state.counters;
                count(match event.action {
                    Action::Expire => &counters.expire_count,
                    Action::CompareAndDelete => &counters.compare_and_delete_success,
                    _ => &counters.delete_success,
                });
                if self.expired_at.is_none() {
                    return Ok(Some(V2Outcome::Event(Box::new(event))));
                }
            }
            let Some(now) = self.expired_at else { return Ok(Some(V2Outcome::Done)) };
            let Some((_, path)) = state.expirations.first().filter(|(at, _)| *at <= now).cloned() else {
                return Ok(Some(V2Outcome::Done));
            };
            if budget == 0 {
                return Ok(None);
            }
            let later = || {
                let path = path.clone();
                move |nodes: &Nodes| nodes.get(&path)
            };
            let Some(record) = state.lookup.read(&state.nodes, |nodes| nodes.get(&path), later)? else {
                return Ok(None);
            };
            mark!("v2_key_expired");
            let record = record.expect("a node that expires exists");
            self.current = Some(NodeRemoval::new(state, Action::Expire, &path, record, state.index, now));
        }
    }
}

impl NodeRemoval {
    fn new(state: &V2State, action: Action, path: &str, record: Arc<NodeRecord>, index: u64, now: i64) -> Self {
        let prev_node = record.to_node(path, state.time, now);
        let node = super::Node {
            key: path.to_owned(),
            is_dir: record.is_dir(),
            modified_index: index + 1,
            created_index: record.created_index,
            ..super::Node::default()
        };
        let event = Event { action, node, prev_node: Some(prev_node), index: index + 1, is_refresh: false };
        Self { path: path.to_owned(), record, event, level: path::levels(path) + 1, after: None, watched: Vec::new() }
    }

    /// Removes up to `budget` nodes: first the content, level by level, and then the node itself. True once it is gone.
    fn step(&mut self, state: &mut V2State, budget: &mut usize) -> Result<bool, StoreError> {
        while self.record.is_dir() {
            let content = path::row_key_at(self.level, &path::as_prefix(&self.path));
            let (after, count_max) = (self.after.clone(), *budget);
            let read = move |nodes: &Nodes| next_nodes(nodes, content, after.as_deref(), count_max);
            let Some((mut batch, is_full)) = state.lookup.read(&state.nodes, read.clone(), || read)? else {
                return Ok(false);
            };
            let is_level_empty = self.after.is_none() && batch.is_empty();
            *budget = budget.saturating_sub(batch.len());
            let watchers = Arc::clone(&state.watchers);
            let watchers = watch::lock(&watchers);
            for (key, record) in &batch {
                let path = path::path_of(key).expect("each row was written with the key of a node");
                if watchers.has(path) {
                    self.watched.push(path.to_owned());
                }
                state.set_node(path, Some(record), None);
            }
            drop(watchers);
            if is_full {
                self.after = batch.pop().map(|(key, _)| key).or(self.after.take());
                return Ok(false);
            }
            if is_level_empty {
                break;
            }
            (self.level, self.after) = (self.level + 1, None);
        }
        state.set_node(&self.path, Some(&self.record), None);
        *budget = budget.saturating_sub(1);
        Ok(true)
    }
}

/// Up to `count_max` nodes of a scan, and whether there were that many. A slice that continues after a pause has another
/// budget than the one that asked.
fn next_nodes(
    nodes: &Nodes,
    prefix: Vec<u8>,
    after: Option<&[u8]>,
    count_max: usize,
) -> Result<(Vec<KeyedNode>, bool), StoreError> {
    let (mut scan, mut batch) = (nodes.scan(prefix, after)?, Vec::new());
    while batch.len() < count_max
        && let Some(node) = scan.next()?
    {
        batch.push(node);
    }
    let is_full = batch.len() == count_max;
    Ok((batch, is_full))
}
