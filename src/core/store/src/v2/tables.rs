//! The tables of the database for v2 keys. They exist from the first v2 key on.
//!
//! | table | key | value after the checksum |
//! |---|---|---|
//! | `v2_node` | level u16, path | [`NodeRecord`] |
//! | `v2_expiration` | the key of a node that expires | the time i64 |
//! | `v2_event` | index u64 | [`EventRecord`] |
//! | `meta` | `v2` | [`StoreRecord`] |

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message as _;
use quorate_runtime::bug;
use redb::{ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition, WriteTransaction};

use super::clock::ClusterTime;
use super::event::Event;
use super::history::V2History;
use super::nodes::{DurableNodes, Nodes, weight_bytes};
use super::path;
use super::record::{EventRecord, NodeRecord, StoreRecord};
use super::state::{NodeTotals, V2Flush, V2State};
use crate::database::format::{self, V2, V2_EVENT_TABLE, V2_EXPIRATION_TABLE, V2_NODE_TABLE};
use crate::database::{sum, tables};
use crate::error::{FileName, StoreError};

pub(super) const NODE: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new(V2_NODE_TABLE);
const EXPIRATION: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new(V2_EXPIRATION_TABLE);
const EVENT: TableDefinition<'static, u64, &[u8]> = TableDefinition::new(V2_EVENT_TABLE);

/// A table whose keys and values are bytes, open for writing.
type BytesTable<'a> = redb::Table<'a, &'static [u8], &'static [u8]>;

/// Opens the nodes for readers, in the transaction that also reads all other rows.
pub(crate) fn open_nodes(
    transaction: &ReadTransaction,
    file: &FileName,
    reads: Arc<()>,
) -> Result<Arc<DurableNodes>, StoreError> {
    let table =
        transaction.open_table(NODE).map_err(|error| StoreError::database(file, "opening table v2_node", error))?;
    let sum = transaction.open_table(tables::META).and_then(|meta| Ok(sum::stored(&meta, V2)?));
    let sum = sum.map_err(|error| StoreError::database(file, "reading table meta", error))?;
    Ok(Arc::new(DurableNodes { table, sum, file: file.clone(), _reads: reads }))
}

fn put_expiration(table: &mut BytesTable<'_>, key: &[u8], at: i64) -> Result<(), redb::Error> {
    table.insert(key, &format::sealed(V2_EXPIRATION_TABLE, key, &at.to_be_bytes())[..])?;
    Ok(())
}

/// Writes nodes into a database that has none of them yet.
pub(crate) fn put_nodes(
    transaction: &WriteTransaction,
    nodes: impl Iterator<Item = (Vec<u8>, NodeRecord)>,
) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(NODE)?;
    let mut expirations = transaction.open_table(EXPIRATION)?;
    for (key, record) in nodes {
        table.insert(&key[..], &format::sealed(V2_NODE_TABLE, &key, &record.encode_to_vec())[..])?;
        if let Some(at) = record.expiration {
            put_expiration(&mut expirations, &key, at)?;
        }
    }
    Ok(())
}

/// Writes events of the history.
pub(crate) fn put_events<'a>(
    transaction: &WriteTransaction,
    events: impl Iterator<Item = &'a Event>,
) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(EVENT)?;
    for event in events {
        let payload = EventRecord::from(event).encode_to_vec();
        let value = format::sealed(V2_EVENT_TABLE, &event.index.to_be_bytes(), &payload);
        table.insert(event.index, &value[..])?;
    }
    Ok(())
}

/// Writes the record `v2`, which has the store's index, time and totals. Without a `sum` it reads all nodes, and
/// without the number of `events` it counts them.
pub(crate) fn put_record(
    transaction: &WriteTransaction,
    file: &FileName,
    record: &StoreRecord,
    sum: Option<u64>,
    events: Option<u64>,
) -> Result<(), StoreError> {
    let count = || {
        Ok(transaction
            .open_table(EVENT)?
            .range(record.history_from..)?
            .try_fold(0, |count, row| row.map(|_| count + 1))?)
    };
    let events = events.map_or_else(count, Ok);
    let events = events.map_err(|error: redb::Error| StoreError::database(file, "reading table v2_event", error))?;
    let sum = sum.map_or_else(|| transaction.open_table(NODE).and_then(|nodes| Ok(sum::of_table(&nodes)?)), Ok);
    let sum = sum.map_err(|error| StoreError::database(file, "reading table v2_node", error))?;
    tables::put_meta(transaction, file, V2, &[record.encode_to_vec(), sum::encode(sum, Some(events))].concat())
}

impl V2Flush {
    /// Writes everything that has changed.
    pub(crate) fn write(&self, transaction: &WriteTransaction, file: &FileName) -> Result<(), StoreError> {
        let sum = self.put(transaction).map_err(|error| StoreError::database(file, "writing v2 keys", error))?;
        let events = (!bug!("v2-history-not-written")).then_some(self.history.count);
        put_record(transaction, file, &self.record, sum, events)
    }

    /// Returns the new sum of the nodes, if the old one is known.
    fn put(&self, transaction: &WriteTransaction) -> Result<Option<u64>, redb::Error> {
        let mut sum = sum::stored(&transaction.open_table(tables::META)?, V2)?;
        let mut nodes = transaction.open_table(NODE)?;
        let mut expirations = transaction.open_table(EXPIRATION)?;
        // Most stores have no key that expires. Then no old expirations need to be removed.
        let had_expirations = !expirations.is_empty()?;
        for (key, record) in self.nodes.iter() {
            let new = record.as_ref().map(|record| format::sealed(V2_NODE_TABLE, key, &record.encode_to_vec()));
            let old = match &new {
                Some(new) => nodes.insert(&**key, &new[..])?,
                None => nodes.remove(&**key)?,
            };
            let (added, removed) =
                (new.map_or(0, |new| sum::of_row(&new)), old.map_or(0, |old| sum::of_row(old.value())));
            sum = sum.map(|sum| sum.wrapping_add(added).wrapping_sub(removed));
            match record.as_ref().and_then(|record| record.expiration) {
                Some(at) => put_expiration(&mut expirations, key, at)?,
                None if had_expirations => drop(expirations.remove(&**key)?),
                None => {}
            }
        }
        drop((nodes, expirations));
        if !bug!("v2-history-not-written") {
            put_events(transaction, self.history.added.iter().map(|event| &event.event))?;
        }
        transaction.open_table(EVENT)?.retain_in(..self.history.from, |_, _| false)?;
        Ok(sum)
    }
}

/// Copies all v2 keys into the file of a defragmentation. Verifies each row.
pub(crate) fn copy(
    reading: &ReadTransaction,
    transaction: &WriteTransaction,
    path: &FileName,
) -> Result<(), StoreError> {
    let failed = |error: redb::Error| StoreError::database(path, "copying v2 keys", error);
    for (definition, name) in [(NODE, V2_NODE_TABLE), (EXPIRATION, V2_EXPIRATION_TABLE)] {
        let from = reading.open_table(definition).map_err(|error| failed(error.into()))?;
        let mut to = transaction.open_table(definition).map_err(|error| failed(error.into()))?;
        for row in from.iter().map_err(|error| failed(error.into()))? {
            let (key, value) = row.map_err(|error| failed(error.into()))?;
            if format::opened(name, key.value(), value.value()).is_none() {
                return Err(StoreError::damaged(
                    path,
                    format!("table {name}, {}: checksum mismatch", shown(key.value())),
                ));
            }
            to.insert(key.value(), value.value()).map_err(|error| failed(error.into()))?;
        }
    }
    let from = reading.open_table(EVENT).map_err(|error| failed(error.into()))?;
    let mut to = transaction.open_table(EVENT).map_err(|error| failed(error.into()))?;
    for row in from.iter().map_err(|error| failed(error.into()))? {
        let (key, value) = row.map_err(|error| failed(error.into()))?;
        to.insert(key.value(), value.value()).map_err(|error| failed(error.into()))?;
    }
    Ok(())
}

/// The path in a row's key, for messages.
fn shown(key: &[u8]) -> String {
    String::from_utf8_lossy(key.get(2..).unwrap_or_default()).into_owned()
}

/// Reads the state from a database. Loads the expirations and the history, and checks the sum of the nodes.
/// `payload` is the record `v2`.
pub(crate) fn restore(
    transaction: &ReadTransaction,
    file: &FileName,
    payload: &[u8],
    nodes: Arc<DurableNodes>,
) -> Result<V2State, StoreError> {
    let failed = |error: redb::Error| StoreError::database(file, "reading v2 keys", error);
    let damaged = |table: &str, what: String| StoreError::damaged(file, format!("table {table}, {what}"));
    let record = StoreRecord::decode(payload).map_err(|error| damaged("meta", format!("v2: {error}")))?;
    let count = nodes.table.len().map_err(|error| failed(error.into()))?;
    if count != record.nodes {
        return Err(damaged(V2_NODE_TABLE, format!("{count} rows, and {} were written", record.nodes)));
    }
    nodes.check_sum()?;
    let mut expirations = BTreeSet::new();
    let table = transaction.open_table(EXPIRATION).map_err(|error| failed(error.into()))?;
    for row in table.iter().map_err(|error| failed(error.into()))? {
        let (key, value) = row.map_err(|error| failed(error.into()))?;
        let at = format::opened(V2_EXPIRATION_TABLE, key.value(), value.value()).and_then(|at| at.try_into().ok());
        let (Some(path), Some(at)) = (path::path_of(key.value()), at) else {
            return Err(damaged(V2_EXPIRATION_TABLE, format!("{}: checksum mismatch", shown(key.value()))));
        };
        expirations.insert((i64::from_be_bytes(at), path.to_owned()));
    }
    if expirations.len() as u64 != record.expirations {
        let what = format!("{} rows, and {} were written", expirations.len(), record.expirations);
        return Err(damaged(V2_EXPIRATION_TABLE, what));
    }
    let mut events = Vec::new();
    let table = transaction.open_table(EVENT).map_err(|error| failed(error.into()))?;
    for row in table.iter().map_err(|error| failed(error.into()))? {
        let (key, value) = row.map_err(|error| failed(error.into()))?;
        let index = key.value();
        let event = format::opened(V2_EVENT_TABLE, &index.to_be_bytes(), value.value())
            .and_then(|payload| EventRecord::decode(payload).ok()?.into_event());
        match event.filter(|event| event.index == index) {
            Some(event) => events.push(event),
            None => return Err(damaged(V2_EVENT_TABLE, format!("event {index}: checksum mismatch"))),
        }
    }
    events.retain(|event| event.index >= record.history_from);
    if !events.is_sorted_by(|first, next| first.index < next.index) {
        return Err(damaged(V2_EVENT_TABLE, "the rows are out of order".to_owned()));
    }
    if let Some(written) = sum::events_in_record(payload).filter(|written| *written != events.len() as u64) {
        return Err(damaged(V2_EVENT_TABLE, format!("{} rows, and {written} were written", events.len())));
    }
    let state = V2State {
        is_used: true,
        index: record.index,
        nodes: Nodes::of_database(Some(nodes)),
        totals: NodeTotals { nodes: record.nodes, bytes: record.node_bytes },
        expirations,
        time: ClusterTime { last: record.time, date_offset: record.date_offset },
        history: V2History::restore(events, record.history_from, record.index),
        readers: record.readers().into(),
        ..V2State::default()
    };
    state.with_logins()
}

/// Compares the rows of all nodes with the other tables. Adds a sentence for each fault, until there are `faults_max`.
pub(crate) fn verify(
    reading: &ReadTransaction,
    faults: &mut Vec<String>,
    faults_max: usize,
) -> Result<(), redb::Error> {
    let (nodes, expirations) = (reading.open_table(NODE)?, reading.open_table(EXPIRATION)?);
    let (mut found, mut expiring) = (NodeTotals::default(), 0);
    for row in nodes.iter()? {
        let (key, value) = row?;
        let key = key.value();
        let record = format::opened(V2_NODE_TABLE, key, value.value()).and_then(|value| NodeRecord::decode(value).ok());
        let (Some(path), Some(record)) = (path::path_of(key), record) else {
            faults.push(format!("table v2_node, {}: checksum mismatch", shown(key)));
            if faults.len() >= faults_max {
                return Ok(());
            }
            continue;
        };
        let parent = path::parent(path);
        if !path::is_fixed(parent) && nodes.get(&path::row_key(parent)[..])?.is_none() {
            faults.push(format!("table v2_node, {path}: is in no directory"));
        }
        let at = record.expiration.map(|at| format::sealed(V2_EXPIRATION_TABLE, key, &at.to_be_bytes()));
        if expirations.get(key)?.as_ref().map(|value| value.value()) != at.as_deref() {
            faults.push(format!("table v2_node, {path}: differs from table v2_expiration"));
        }
        if faults.len() >= faults_max {
            return Ok(());
        }
        expiring += u64::from(at.is_some());
        found.nodes += 1;
        found.bytes += weight_bytes(path, &record);
    }
    if expirations.len()? != expiring {
        faults.push("table v2_expiration has keys that do not exist".to_owned());
    }
    let record = reading.open_table(tables::META)?.get(V2)?.map(|value| value.value().to_vec());
    let record = record.as_deref().and_then(|value| format::opened(format::META_TABLE, V2.as_bytes(), value));
    let written = record.and_then(|payload| StoreRecord::decode(payload).ok());
    let written = written.map(|record| NodeTotals { nodes: record.nodes, bytes: record.node_bytes });
    if written != Some(found) {
        faults.push(format!("its v2 keys are {found:?}, and its record says {written:?}"));
    }
    Ok(())
}
