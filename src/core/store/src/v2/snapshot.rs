//! v2 keys in a snapshot file. They have a bucket of their own, which etcd ignores. The bucket exists only if there was
//! ever a v2 key.
//!
//! | key | value |
//! |---|---|
//! | `e`, index u64 | [`EventRecord`] |
//! | `n`, level u16, path | [`NodeRecord`] |
//! | `s` | [`StoreRecord`] |

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quorate_types::usage::UsageTally;
use redb::WriteTransaction;

use super::event::Event;
use super::history::Events;
use super::nodes::{Nodes, weight_bytes};
use super::path;
use super::record::{EventRecord, NodeRecord, StoreRecord};
use super::state::NodeTotals;
use super::tables;
use crate::error::{FileName, StoreError};

const EVENT: u8 = b'e';
const NODE: u8 = b'n';
const STORE: u8 = b's';

/// The number of nodes that are read at a time, unless their values are large.
const PAGE_LEN: usize = if cfg!(test) { 3 } else { 500 };
const PAGE_BYTES: u64 = 1 << 20;

/// Produces the key-value pairs of the bucket, in order. A clone continues at the position of the original.
#[derive(Clone)]
pub(crate) struct V2Snapshot {
    record: Option<StoreRecord>,
    /// The next event.
    event: usize,
    events: Events,
    nodes: Nodes,
    page: VecDeque<(Arc<[u8]>, Arc<NodeRecord>)>,
    /// The key of the last node in a page.
    after: Option<Arc<[u8]>>,
    is_last_page: bool,
}

/// A key and its value, as the snapshot has them.
type KeyValue = (Vec<u8>, Vec<u8>);

impl V2Snapshot {
    /// Starts at the first pair of the bucket.
    pub(super) fn new(record: StoreRecord, nodes: Nodes, events: Events) -> Self {
        let (page, after) = (VecDeque::new(), None);
        Self { record: Some(record), event: 0, events, nodes, page, after, is_last_page: false }
    }

    /// The next pair. `None` after the last one.
    pub(crate) fn next(&mut self) -> Result<Option<KeyValue>, StoreError> {
        if let Some(event) = self.events.get(self.event) {
            self.event += 1;
            let key = [&[EVENT][..], &event.event.index.to_be_bytes()].concat();
            return Ok(Some((key, EventRecord::from(&event.event).encode_to_vec())));
        }
        if self.page.is_empty() && !self.is_last_page {
            self.read_page()?;
        }
        if let Some((key, record)) = self.page.pop_front() {
            return Ok(Some(([&[NODE][..], &*key].concat(), record.encode_to_vec())));
        }
        Ok(self.record.take().map(|record| (vec![STORE], record.encode_to_vec())))
    }

    fn read_page(&mut self) -> Result<(), StoreError> {
        if self.after.is_none() {
            self.nodes.check_sum()?;
        }
        let mut scan = self.nodes.scan(Vec::new(), self.after.as_deref())?;
        let mut bytes = 0;
        while self.page.len() < PAGE_LEN && bytes < PAGE_BYTES {
            match scan.next()? {
                Some(node) => {
                    bytes += weight_bytes("", &node.1);
                    self.page.push_back(node);
                }
                None => {
                    self.is_last_page = true;
                    break;
                }
            }
        }
        drop(scan);
        self.after = self.page.back().map(|(key, _)| Arc::clone(key));
        Ok(())
    }
}

/// Counts a pair of the bucket, if it is a file of a client. The error says what is wrong with the pair.
pub(crate) fn count_pair(tally: &mut UsageTally, key: &[u8], value: &[u8]) -> Result<(), String> {
    let Some((&NODE, row_key)) = key.split_first() else { return Ok(()) };
    let path = path::path_of(row_key).ok_or("not a path")?;
    let record = NodeRecord::decode(value).map_err(|error| error.to_string())?;
    if let Some(key) = path.strip_prefix("/1").filter(|key| key.starts_with('/') && !record.is_dir()) {
        tally.add_v2(key, weight_bytes(path, &record));
    }
    Ok(())
}

/// Takes the pairs of the bucket, and writes them to a new database.
#[derive(Default)]
pub(crate) struct V2Import {
    record: Option<StoreRecord>,
    nodes: Vec<(Vec<u8>, NodeRecord)>,
    events: Vec<Event>,
    last_event: u64,
    copied: NodeTotals,
    expirations: u64,
}

impl V2Import {
    /// Adds a pair. The error says what is wrong with it. Returns the approximate memory that the pair takes until
    /// it is written. The caller adds up these sizes to limit a batch.
    pub(crate) fn add(&mut self, key: &Bytes, value: Bytes) -> Result<usize, String> {
        let (kind, rest) = key.split_first().ok_or("an empty key")?;
        let bytes = 2 * key.len() + value.len() + size_of::<NodeRecord>();
        match *kind {
            EVENT => {
                let event = EventRecord::decode(value).ok().and_then(EventRecord::into_event).ok_or("not an event")?;
                if event.index.to_be_bytes() != rest || event.index <= self.last_event {
                    return Err(format!("holds event {}", event.index));
                }
                self.last_event = event.index;
                self.events.push(event);
            }
            NODE => {
                let path = path::path_of(rest).filter(|path| !path::is_fixed(path)).ok_or("not a path")?;
                if path::levels(path) > path::LEVELS_MAX {
                    return Err(format!("has more than {} levels", path::LEVELS_MAX));
                }
                let record = NodeRecord::decode(value).map_err(|error| error.to_string())?;
                self.copied.nodes += 1;
                self.copied.bytes += weight_bytes(path, &record);
                self.expirations += u64::from(record.expiration.is_some());
                self.nodes.push((rest.to_vec(), record));
            }
            STORE => {
                let record = StoreRecord::decode(value).map_err(|error| error.to_string())?;
                let found = (self.copied, self.expirations);
                let totals = NodeTotals { nodes: record.nodes, bytes: record.node_bytes };
                if (totals, record.expirations) != found || self.last_event > record.index {
                    return Err(format!("does not agree with the nodes before it: {found:?}"));
                }
                self.record = Some(record);
            }
            _ => return Err("unknown".to_owned()),
        }
        Ok(bytes)
    }

    /// Writes what was added since the last call.
    pub(crate) fn write(&mut self, transaction: &WriteTransaction, to: &FileName) -> Result<(), StoreError> {
        let mut write = || {
            tables::put_nodes(transaction, self.nodes.drain(..))?;
            tables::put_events(transaction, std::mem::take(&mut self.events).iter())
        };
        write().map_err(|error| StoreError::database(to, "writing v2 keys", error))
    }

    /// Writes the store's record. A restore gives its `bump`, which the index takes like the revision. Its cluster has new
    /// members, so the list of members that can read v2 entries is cleared. False if the bucket was not complete.
    pub(crate) fn finish(
        self,
        transaction: &WriteTransaction,
        to: &FileName,
        bump: Option<u64>,
    ) -> Result<bool, StoreError> {
        let Some(mut record) = self.record else { return Ok(false) };
        if let Some(bump) = bump {
            record.readers.clear();
            record.index += bump;
        }
        tables::put_record(transaction, to, &record, None, None)?;
        Ok(true)
    }
}
