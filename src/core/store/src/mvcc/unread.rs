//! The parts of a write's response that were not in memory, or are large: previous values, and a transaction's ranges.
//!
//! They change no state, so the entry does not wait for them. Only the member whose client has asked reads them, on a
//! worker. Each part keeps the keys as they were at its place in the entry.

use std::fmt;

use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_runtime::{invariant_in_tests, mark};

use super::KeptKeys;
use super::range;
use super::revision::RowRevision;
use super::row_list::{KeyResponse, ListCost, ResponseMut, RowList};
use crate::apply::response::Response;
use crate::error::{ReadError, StoreError};
use crate::rows::Rows;

/// What the response to one operation lacks.
pub(crate) enum UnreadPart {
    Previous(Rows, Vec<RowRevision>),
    Range(KeptKeys, Box<RangeRequest>),
}

/// What the response to an entry lacks; see [`Store::take_unread`](crate::Store::take_unread).
#[derive(Default)]
pub struct UnreadResponse {
    /// Each part with the number of its operation. Ranges, puts and deletes are numbered as they are executed.
    parts: Vec<(u32, UnreadPart)>,
    /// The revision before the entry.
    begin: i64,
}

impl fmt::Debug for UnreadResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} unread parts", self.parts.len())
    }
}

impl UnreadResponse {
    pub(crate) fn add(&mut self, begin: i64, operation: u32, part: UnreadPart) {
        invariant_in_tests!(
            self.parts.last().is_none_or(|(last, _)| *last < operation && self.begin == begin),
            "the parts are of one entry, and in its order"
        );
        self.begin = begin;
        self.parts.push((operation, part));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// True if each part is about one key.
    pub fn is_small(&self) -> bool {
        self.parts.iter().all(|(_, part)| match part {
            UnreadPart::Previous(_, revisions) => revisions.len() == 1,
            UnreadPart::Range(_, request) => request.range_end.is_empty(),
        })
    }

    /// What [`UnreadResponse::list`] takes.
    pub fn cost(&self) -> ListCost {
        let cost = |(_, part): &(u32, UnreadPart)| match part {
            UnreadPart::Previous(_, revisions) => ListCost::of(revisions.len()),
            UnreadPart::Range(keys, request) => range::cost(&keys.snapshot(), request),
        };
        self.parts.iter().map(cost).sum()
    }

    /// What [`UnreadResponse::list`] takes besides, for keys without values. Walks the index.
    pub fn key_bytes(&self) -> usize {
        let key_bytes = |(_, part): &(u32, UnreadPart)| match part {
            UnreadPart::Previous(..) => 0,
            UnreadPart::Range(keys, request) => range::key_bytes(&keys.snapshot(), request),
        };
        self.parts.iter().map(key_bytes).sum()
    }

    /// Completes `response`, which is the entry's response. Blocks on the disk.
    pub fn fill(self, response: &mut Response) -> Result<(), StoreError> {
        self.list(response)?.fill(response)
    }

    /// Completes `response`, which belongs to the entry, except for the rows in the returned list. Blocks on the disk.
    pub fn list(&self, response: &mut impl KeyResponse) -> Result<RowList, StoreError> {
        mark!("answer_read_after_its_entry");
        let mut ranges = Vec::new();
        flatten(response.as_response(), &mut ranges);
        // The last part has the rows of all earlier ones.
        let mut list = RowList::new(match &self.parts.last().expect("something is unread").1 {
            UnreadPart::Previous(rows, _) => rows.clone(),
            UnreadPart::Range(keys, _) => keys.rows.clone(),
        });
        // A later operation of the entry may have replaced a row that a range has seen.
        list.keep_until(self.begin);
        for (operation, part) in &self.parts {
            let operation = *operation;
            match part {
                UnreadPart::Previous(_, revisions) => {
                    list.add(operation, self.begin, revisions.len(), revisions.iter().copied())?
                }
                UnreadPart::Range(keys, request) => {
                    let response = ranges[operation as usize].take().expect("the operation is a range");
                    *response =
                        range::list(&keys.snapshot(), request, operation, &mut list).map_err(of_checked_range)?;
                }
            }
        }
        Ok(list)
    }
}

/// Adds an element for each operation: its response if it is a range.
fn flatten<'a>(response: ResponseMut<'a>, ranges: &mut Vec<Option<&'a mut RangeResponse>>) {
    match response {
        ResponseMut::Range(range) => ranges.push(Some(range)),
        ResponseMut::Put(_) | ResponseMut::Delete(_) => ranges.push(None),
        ResponseMut::Txn(txn) => ResponseMut::of_txn(txn).for_each(|op| flatten(op, ranges)),
    }
}

/// The error of a range whose revision was checked before its transaction began.
pub(super) fn of_checked_range(error: ReadError) -> StoreError {
    match error {
        ReadError::Damaged(error) | ReadError::Closed(error) => error,
        ReadError::Refused(error) => unreachable!("the range was checked before: {error}"),
    }
}
