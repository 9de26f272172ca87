//! The rows of a response that are chosen and measured, but not read yet.
//!
//! A list takes 16 bytes for a row of any size. So the API can tell a client the length of a response, and then read
//! its rows piece by piece as the client takes them. A list holds no key index.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;
use quorate_proto::etcdserverpb::response_op::Response as OpResponse;
use quorate_proto::etcdserverpb::{DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse};
use quorate_runtime::invariant_in_tests;

use super::revision::RowRevision;
use crate::apply::response::Response;
use crate::error::StoreError;
use crate::rows::Rows;
use crate::rows::row_reader::{ListShape, RowReader};

/// Rows in the order in which a response has them.
pub struct RowList {
    rows: Rows,
    /// A compaction up to this revision deletes none of the listed rows.
    kept_until: i64,
    listed: VecDeque<ListedRow>,
    /// The number of rows for each operation that has some. Ranges, puts and deletes are numbered as they are executed.
    counts: Vec<(u32, usize)>,
    /// Its rivals are the rows that the client reads, with other pages of the same range.
    shape: ListShape,
}

#[derive(Clone, Copy)]
struct ListedRow {
    main: i64,
    sub: u32,
    len: u32,
}

impl ListedRow {
    fn revision(&self) -> RowRevision {
        RowRevision::new(self.main, self.sub)
    }
}

/// What it takes to make a [`RowList`], as far as the index tells at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListCost {
    /// The keys to look at.
    pub keys: usize,
    /// The memory for that.
    pub memory_bytes: usize,
}

impl ListCost {
    /// The memory for a key while it is chosen, sorted and listed.
    const KEY_BYTES: usize = 64;

    pub(crate) fn of(keys: usize) -> Self {
        Self { keys, memory_bytes: keys * Self::KEY_BYTES }
    }
}

impl std::iter::Sum for ListCost {
    fn sum<I: Iterator<Item = Self>>(costs: I) -> Self {
        costs.fold(Self::default(), |sum, cost| Self {
            keys: sum.keys + cost.keys,
            memory_bytes: sum.memory_bytes + cost.memory_bytes,
        })
    }
}

impl fmt::Debug for RowList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} listed rows", self.listed.len())
    }
}

impl RowList {
    /// An empty list. `rows` must have all rows that are added.
    pub(crate) fn new(rows: Rows) -> Self {
        Self { rows, kept_until: i64::MAX, listed: VecDeque::new(), counts: Vec::new(), shape: ListShape::default() }
    }

    /// Adds the rows of an operation. They are visible at the revision `at`, or newer, and are a part of a range of
    /// `range_rows`. Blocks on the disk.
    pub(crate) fn add(
        &mut self,
        operation: u32,
        at: i64,
        range_rows: usize,
        rows: impl ExactSizeIterator<Item = RowRevision>,
    ) -> Result<(), StoreError> {
        self.keep_until(at);
        invariant_in_tests!(
            self.counts.last().is_none_or(|(last, _)| *last < operation),
            "operations are listed in their order"
        );
        self.counts.push((operation, rows.len()));
        let before = self.listed.len();
        self.listed.extend(rows.map(|row| ListedRow { main: row.main, sub: row.sub, len: 0 }));
        // The rows lie in the order of their revisions, so in that order each page is read once.
        let mut added = Vec::from_iter(self.listed.range_mut(before..));
        added.sort_unstable_by_key(|row| row.revision());
        // Small rows are read to be measured. The cache keeps them until they are sent, unless they are too many.
        self.shape.listed_rows += added.len();
        self.shape.is_later_page = range_rows > added.len();
        let mut reader = RowReader::new(&self.rows, ListShape { rivals: added.len(), ..self.shape });
        for row in added {
            row.len = u32::try_from(reader.len_of(row.revision())?).expect("the database takes no row of 4 GiB");
        }
        self.shape = ListShape { rivals: self.shape.rivals + range_rows, ..reader.shape };
        Ok(())
    }

    pub(crate) fn keep_until(&mut self, revision: i64) {
        self.kept_until = self.kept_until.min(revision);
    }

    /// The length of each encoded row.
    pub fn lengths(&self) -> impl ExactSizeIterator<Item = usize> {
        self.listed.iter().map(|row| row.len as usize)
    }

    /// The number of rows that the list had for an operation when it was made.
    pub fn count_of(&self, operation: u32) -> usize {
        self.counts.binary_search_by_key(&operation, |(number, _)| *number).map_or(0, |at| self.counts[at].1)
    }

    /// The memory of the list itself.
    pub fn memory_bytes(&self) -> usize {
        self.listed.capacity() * size_of::<ListedRow>()
    }

    /// Keeps only the first `count` rows of a single range.
    pub fn truncate(&mut self, count: usize) {
        self.listed.truncate(count);
        self.counts.iter_mut().for_each(|(_, rows)| *rows = count.min(*rows));
    }

    /// Moves the first `count` rows to a list of their own, for [`RowList::read`].
    pub fn take_first(&mut self, count: usize) -> Self {
        let listed = self.listed.drain(..count).collect();
        if self.listed.len() < self.listed.capacity() / 2 {
            self.listed.shrink_to_fit();
        }
        Self { rows: self.rows.clone(), kept_until: self.kept_until, listed, counts: Vec::new(), shape: self.shape }
    }

    /// Reads from `rows` from now on, unless their compaction may have deleted a listed row.
    pub(crate) fn move_to(&mut self, rows: Rows, compacted: i64) -> bool {
        let has_all = compacted <= self.kept_until;
        if has_all {
            self.rows = rows;
        }
        has_all
    }

    /// Reads the rows, each when it is asked for. Blocks on the disk.
    pub fn read(&self) -> impl DoubleEndedIterator<Item = Result<Bytes, StoreError>> {
        let mut reader = RowReader::new(&self.rows, self.shape);
        self.listed.iter().map(move |row| reader.get(row.revision(), row.len as usize))
    }

    /// Reads all rows into the response for which they were listed. Blocks on the disk.
    pub fn fill(&self, response: &mut impl KeyResponse) -> Result<(), StoreError> {
        self.fill_from(&mut 0, &mut self.read().collect::<Result<Vec<_>, _>>()?.into_iter(), response.as_response());
        Ok(())
    }

    fn fill_from(&self, operation: &mut u32, rows: &mut std::vec::IntoIter<Bytes>, response: ResponseMut<'_>) {
        let count = self.count_of(*operation);
        match response {
            ResponseMut::Txn(txn) => {
                return ResponseMut::of_txn(txn).for_each(|op| self.fill_from(operation, rows, op));
            }
            _ if count == 0 => {}
            ResponseMut::Range(range) => range.kvs = rows.take(count).collect(),
            ResponseMut::Put(put) => put.prev_kv = rows.next().expect("it was counted"),
            ResponseMut::Delete(delete) => delete.prev_kvs = rows.take(count).collect(),
        }
        *operation += 1;
    }
}

/// A response that may have rows.
pub enum ResponseMut<'a> {
    /// The response to a range.
    Range(&'a mut RangeResponse),
    /// The response to a put.
    Put(&'a mut PutResponse),
    /// The response to a delete.
    Delete(&'a mut DeleteRangeResponse),
    /// The response to a transaction.
    Txn(&'a mut TxnResponse),
}

impl<'a> ResponseMut<'a> {
    /// The responses to the operations of a transaction.
    pub(super) fn of_txn(txn: &'a mut TxnResponse) -> impl Iterator<Item = Self> {
        txn.responses.iter_mut().filter_map(|op| op.response.as_mut()).map(KeyResponse::as_response)
    }
}

/// The response to a range, a put, a delete or a transaction.
pub trait KeyResponse {
    /// Tells which of them it is.
    fn as_response(&mut self) -> ResponseMut<'_>;
}

macro_rules! key_responses {
    ($($variant:ident $type:ident),*) => {$(
        impl KeyResponse for $type {
            fn as_response(&mut self) -> ResponseMut<'_> {
                ResponseMut::$variant(self)
            }
        }
    )*};
}

key_responses!(Range RangeResponse, Put PutResponse, Delete DeleteRangeResponse, Txn TxnResponse);

impl KeyResponse for OpResponse {
    fn as_response(&mut self) -> ResponseMut<'_> {
        match self {
            Self::ResponseRange(range) => ResponseMut::Range(range),
            Self::ResponsePut(put) => ResponseMut::Put(put),
            Self::ResponseDeleteRange(delete) => ResponseMut::Delete(delete),
            Self::ResponseTxn(txn) => ResponseMut::Txn(txn),
        }
    }
}

/// Only for the response to an entry that has left something unread.
impl KeyResponse for Response {
    fn as_response(&mut self) -> ResponseMut<'_> {
        match self {
            Self::Put(put) => ResponseMut::Put(put),
            Self::DeleteRange(delete) => ResponseMut::Delete(delete),
            Self::Txn(txn) => ResponseMut::Txn(txn),
            other => unreachable!("{other:?} has no rows"),
        }
    }
}
