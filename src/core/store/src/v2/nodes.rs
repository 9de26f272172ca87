//! Finds nodes: among the changes that are not in the database yet, among the rows that were written last, or in the
//! database.
//!
//! Only a limited number of nodes is in memory. So a million keys take little more memory than a thousand, and a start
//! does not load the nodes.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use prost::Message as _;
use redb::{AccessGuard, Range, ReadOnlyTable};

use super::overlay::{OverlayMap, OverlayPosition};
use super::path;
use super::recent::RecentNodes;
use super::record::NodeRecord;
use crate::database::format::{self, V2_NODE_TABLE};
use crate::database::sum;
use crate::error::{FileName, StoreError, guarded};

/// The bytes that a row counts in addition to its path and its value, in the sizes that operators see.
const NODE_OVERHEAD_BYTES: usize = 64;

/// The size of a node, for the quota.
pub(super) fn weight_bytes(path: &str, record: &NodeRecord) -> u64 {
    (NODE_OVERHEAD_BYTES + path.len() + record.value.as_ref().map_or(0, String::len)) as u64
}

/// Changed nodes by the keys of their rows; `None` for a removed node.
pub(crate) type ChangedNodes = OverlayMap<Option<Arc<NodeRecord>>>;

/// The nodes in the database, as one read transaction sees them.
pub(crate) struct DurableNodes {
    pub(crate) table: ReadOnlyTable<&'static [u8], &'static [u8]>,
    /// The sum that was written with the table, if any; see `sum`.
    pub(super) sum: Option<u64>,
    pub(crate) file: FileName,
    /// Keeps the database open, also after another one has replaced it.
    pub(crate) _reads: Arc<()>,
}

impl DurableNodes {
    fn failed(&self, error: impl Into<redb::Error>) -> StoreError {
        StoreError::database(&self.file, "reading table v2_node", error)
    }

    fn decode(&self, key: &[u8], value: &[u8]) -> Result<Arc<NodeRecord>, StoreError> {
        let payload = format::opened(V2_NODE_TABLE, key, value).and_then(|payload| NodeRecord::decode(payload).ok());
        payload.map(Arc::new).ok_or_else(|| {
            let path = String::from_utf8_lossy(key.get(2..).unwrap_or_default());
            StoreError::damaged(&self.file, format!("table v2_node, {path}: checksum mismatch"))
        })
    }

    fn get(&self, key: &[u8]) -> Result<Option<Arc<NodeRecord>>, StoreError> {
        guarded(&self.file, "reading table v2_node", || {
            let value = self.table.get(key).map_err(|error| self.failed(error))?;
            match value {
                Some(value) => self.decode(key, value.value()).map(Some),
                None => self.check_absent(key).map(|()| None),
            }
        })
    }

    /// Checks the rows on both sides of `key`, which was not found. A damaged key that misleads a search is one of them.
    fn check_absent(&self, key: &[u8]) -> Result<(), StoreError> {
        let before = self.table.range(..=key).map_err(|error| self.failed(error))?.next_back();
        let after = self.table.range(key..).map_err(|error| self.failed(error))?.next();
        for (row, side) in [(before, Ordering::Less), (after, Ordering::Greater)] {
            let Some((found, value)) = row.transpose().map_err(|error| self.failed(error))? else { continue };
            self.check_row(found.value(), value.value())?;
            if found.value().cmp(key) != side {
                return Err(StoreError::damaged(&self.file, "table v2_node: its keys are out of order"));
            }
        }
        Ok(())
    }

    fn check_row(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        if format::opened(V2_NODE_TABLE, key, value).is_some() { Ok(()) } else { self.decode(key, value).map(drop) }
    }

    /// Fails unless the table has exactly the rows that were written last. Reads all of them.
    pub(super) fn check_sum(&self) -> Result<(), StoreError> {
        let Some(written) = self.sum else { return Ok(()) };
        let found = guarded(&self.file, "reading table v2_node", || {
            sum::of_table(&self.table).map_err(|error| self.failed(error))
        })?;
        if found == written {
            Ok(())
        } else {
            Err(StoreError::damaged(&self.file, "table v2_node: checksum mismatch over all rows"))
        }
    }
}

/// All nodes that one view, or the writer, can see.
#[derive(Clone, Default)]
pub(crate) struct Nodes {
    /// Changes since the last flush began.
    active: ChangedNodes,
    /// The changes that are being flushed.
    sealed: Option<ChangedNodes>,
    /// Nodes that are in the database.
    recent: RecentNodes,
    /// `None` if the database has no v2 keys.
    durable: Option<Arc<DurableNodes>>,
}

impl Nodes {
    /// The nodes of a database, without any changes in memory.
    pub(super) fn of_database(durable: Option<Arc<DurableNodes>>) -> Self {
        Self { durable, ..Self::default() }
    }

    /// The node at a clean path; `None` if there is none.
    pub(super) fn get(&self, path: &str) -> Result<Option<Arc<NodeRecord>>, StoreError> {
        if path::is_fixed(path) {
            return Ok(Some(Arc::default()));
        }
        let levels = path::levels(path);
        if levels > path::LEVELS_MAX {
            return Ok(None);
        }
        let key = path::row_key_at(levels, path);
        for changes in self.pending() {
            if let Some(found) = changes.get(&key) {
                return Ok(found.clone());
            }
        }
        if let Some(found) = self.recent.get(&key) {
            return Ok(found.clone());
        }
        self.durable.as_ref().map_or(Ok(None), |durable| durable.get(&key))
    }

    /// Fails if the database has outdated rows. Reads all of them.
    pub(super) fn check_sum(&self) -> Result<(), StoreError> {
        self.durable.as_ref().map_or(Ok(()), |durable| durable.check_sum())
    }

    /// Changes or removes a node.
    pub(super) fn set(&mut self, path: &str, record: Option<NodeRecord>) {
        self.active.insert(path::row_key(path), record.map(Arc::new));
    }

    /// Caches a node that [`Nodes::get`] has found, because it will be needed again soon.
    pub(super) fn keep(&mut self, path: &str, record: &Arc<NodeRecord>) {
        if !path::is_fixed(path) {
            self.recent.keep(&path::row_key(path), record);
        }
    }

    /// Iterates over the nodes whose rows have keys that begin with `prefix`, in order. Skips all keys up to and
    /// including `after`.
    pub(super) fn scan(&self, prefix: Vec<u8>, after: Option<&[u8]>) -> Result<NodeScan<'_>, StoreError> {
        let place = |changes: &ChangedNodes| match after {
            None => changes.place_of(&prefix),
            Some(after) => changes.place_of(&[after, &[0][..]].concat()),
        };
        let pending = self.pending().map(|changes| (changes, place(changes))).collect();
        let durable = match &self.durable {
            None => None,
            Some(durable) => {
                // The look-up finds a damaged key that would make the scan begin too late.
                durable.get(after.unwrap_or(&prefix))?;
                let from = after.map_or(Bound::Included(&prefix[..]), Bound::Excluded);
                let rows = guarded(&durable.file, "reading table v2_node", || {
                    let rows = durable.table.range::<&[u8]>((from, Bound::Unbounded));
                    rows.map_err(|error| durable.failed(error))
                })?;
                let mut scan = DurableScan { durable, rows, next: None };
                scan.advance()?;
                Some(scan)
            }
        };
        Ok(NodeScan { prefix, pending, durable })
    }

    /// Iterates over the content of a directory.
    pub(super) fn children(&self, dir: &str) -> Result<NodeScan<'_>, StoreError> {
        self.children_after(dir, None)
    }

    /// Iterates over the content of a directory that follows the row `after`.
    pub(super) fn children_after(&self, dir: &str, after: Option<&[u8]>) -> Result<NodeScan<'_>, StoreError> {
        self.scan(path::row_key_at(path::levels(dir) + 1, &path::as_prefix(dir)), after)
    }

    /// The changes in memory, newest first.
    fn pending(&self) -> impl Iterator<Item = &ChangedNodes> {
        [Some(&self.active), self.sealed.as_ref()].into_iter().flatten()
    }

    /// Seals the changes for a flush.
    pub(super) fn seal(&mut self) -> ChangedNodes {
        assert!(self.sealed.is_none(), "one flush at a time");
        let sealed = std::mem::take(&mut self.active);
        self.sealed = (!sealed.is_empty()).then(|| sealed.clone());
        sealed
    }

    /// Takes the recent nodes out, to add the sealed changes to them. Until [`Nodes::flushed`] gets them back, readers
    /// use the database instead.
    pub(super) fn take_recent(&mut self) -> (RecentNodes, ChangedNodes) {
        (std::mem::take(&mut self.recent), self.sealed.clone().unwrap_or_default())
    }

    /// Records that the sealed changes are in the database. `recent` contains them.
    pub(super) fn flushed(&mut self, durable: Option<Arc<DurableNodes>>, recent: RecentNodes) {
        self.durable = durable;
        self.sealed = None;
        self.recent = recent;
    }

    /// Replaces the read transaction by another one with the same nodes.
    pub(super) fn replace_durable(&mut self, durable: Option<Arc<DurableNodes>>) {
        self.durable = durable;
    }
}

type DurableRow = (AccessGuard<'static, &'static [u8]>, AccessGuard<'static, &'static [u8]>);

/// A scan over the rows of the database that reads one row ahead.
struct DurableScan<'a> {
    durable: &'a DurableNodes,
    rows: Range<'static, &'static [u8], &'static [u8]>,
    next: Option<DurableRow>,
}

impl DurableScan<'_> {
    fn advance(&mut self) -> Result<(), StoreError> {
        let Self { durable, rows, next } = self;
        *next = guarded(&durable.file, "reading table v2_node", || {
            let row = rows.next().transpose().map_err(|error| durable.failed(error))?;
            // A damaged key could end the scan early.
            row.iter().try_for_each(|(key, value)| durable.check_row(key.value(), value.value()))?;
            Ok(row)
        })?;
        Ok(())
    }
}

/// A node, and the key of its row.
pub(super) type KeyedNode = (Arc<[u8]>, Arc<NodeRecord>);

/// An iterator over nodes.
pub(super) struct NodeScan<'a> {
    prefix: Vec<u8>,
    /// Newest first.
    pending: Vec<(&'a ChangedNodes, OverlayPosition)>,
    durable: Option<DurableScan<'a>>,
}

impl NodeScan<'_> {
    /// The next node, with the key of its row. `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<KeyedNode>, StoreError> {
        loop {
            let mut lowest: Option<Arc<[u8]>> = None;
            for (changes, place) in &self.pending {
                if let Some((key, _, _)) = changes.at(*place)
                    && lowest.as_ref().is_none_or(|lowest| key < lowest)
                {
                    lowest = Some(Arc::clone(key));
                }
            }
            if let Some((key, _)) = self.durable.as_ref().and_then(|durable| durable.next.as_ref())
                && lowest.as_ref().is_none_or(|lowest| key.value() < &**lowest)
            {
                lowest = Some(key.value().into());
            }
            let Some(key) = lowest.filter(|lowest| lowest.starts_with(&self.prefix)) else { return Ok(None) };
            // The newest change counts. Older changes of this key are skipped.
            let mut found = None;
            for (changes, place) in &mut self.pending {
                if let Some((_, record, next)) = changes.at(*place).filter(|(found, _, _)| **found == key) {
                    found.get_or_insert_with(|| record.clone());
                    *place = next;
                }
            }
            if let Some(durable) = &mut self.durable
                && let Some((_, value)) = durable.next.as_ref().filter(|(found, _)| found.value() == &*key)
            {
                if found.is_none() {
                    found = Some(Some(durable.durable.decode(&key, value.value())?));
                }
                durable.advance()?;
            }
            if let Some(Some(record)) = found {
                return Ok(Some((key, record)));
            }
        }
    }
}
