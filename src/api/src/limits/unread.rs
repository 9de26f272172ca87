//! The rest of a response whose rows are still in the store. `large_answer` has it read piece by piece.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_member::{Member, ReadLength, Ticket};
use quorate_runtime::mark;
use quorate_serve::grpc;
use quorate_store::{ReadError, RowList, StoreError};
use tonic::Status;

use crate::grpc::parts::{Part, Parts, field_bytes};
use crate::limits::turns::Turn;

/// So many rows are a short read.
const SHORT_ROWS: usize = 16;

/// The rows that a response lacks, and what is needed to read them.
pub struct Listed {
    pub rows: RowList,
    pub member: Member,
    /// The client, for the queue of the workers.
    pub caller: Option<u64>,
    pub turn: Option<Turn>,
    /// Makes the error of a read that has failed.
    pub failed: fn(&Member, ReadError) -> Status,
}

impl Listed {
    /// The size of the rows in a response.
    pub fn size_bytes(&self) -> usize {
        self.rows.lengths().map(field_bytes).sum()
    }

    /// The memory for sending the rows, if `read_bytes` are read at a time: the list, one read, and the end of the
    /// read before it.
    pub fn memory_bytes(&self, read_bytes: usize) -> usize {
        let one_read = self.rows.lengths().map(field_bytes).max().unwrap_or(0).max(read_bytes);
        self.rows.memory_bytes() + self.size_bytes().min(one_read + read_bytes / 4)
    }

    /// Lets go of an old state of the store, if that is possible.
    pub fn renew(&mut self) {
        self.member.store_reader().renew(&mut self.rows);
    }

    /// Runs `read` on a worker, with the first `count` rows.
    pub async fn read<T: Send + 'static>(
        &mut self,
        count: usize,
        read: impl FnOnce(RowList) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Status> {
        let length = if self.rows.lengths().len() <= SHORT_ROWS { ReadLength::Short } else { ReadLength::Long };
        let ticket = Ticket { size_bytes: self.rows.lengths().take(count).sum(), caller: self.caller };
        let rows = self.rows.take_first(count);
        let read = self.member.on_reader_for(ticket, length, move || read(rows)).await.map_err(grpc::status)?;
        read.map_err(|error| (self.failed)(&self.member, error.into()))
    }
}

/// The parts of a response that are not ready to send.
pub struct Unread {
    parts: VecDeque<Part>,
    pub listed: Listed,
    read_bytes: usize,
    /// The size of all parts.
    left_bytes: usize,
    memory_bytes: usize,
}

impl Unread {
    /// `parts` have a place for each listed row. About `read_bytes` are read at a time.
    pub fn new(parts: VecDeque<Part>, listed: Listed, read_bytes: usize) -> Self {
        let encoded_bytes: usize = parts.iter().map(Part::encoded_bytes).sum();
        let left_bytes = encoded_bytes + listed.size_bytes();
        Self { memory_bytes: encoded_bytes + listed.memory_bytes(read_bytes), parts, listed, read_bytes, left_bytes }
    }

    pub fn left_bytes(&self) -> usize {
        self.left_bytes
    }

    /// The memory that the rest takes at most.
    pub fn memory_bytes(&self) -> usize {
        if self.left_bytes == 0 { 0 } else { self.memory_bytes }
    }

    /// The next bytes of the response.
    pub async fn read(&mut self) -> Result<VecDeque<Bytes>, Status> {
        mark!("answer_read_as_it_is_sent");
        let list_bytes = self.listed.rows.memory_bytes();
        let (taken, count) = self.take_parts();
        let encode = move |list: RowList| {
            let (mut rows, mut encoded) = (list.read(), Parts::default());
            for part in taken {
                match part {
                    Part::Bytes(bytes) => encoded.bytes(bytes),
                    Part::Rows { tag, .. } => encoded.row(tag, rows.next().expect("it was counted")?),
                }
            }
            Ok(encoded.into_bytes())
        };
        let read = self.listed.read(count, encode).await;
        self.memory_bytes -= list_bytes - self.listed.rows.memory_bytes();
        read
    }

    /// Takes the parts for one read, a part for each row. Also returns the number of rows.
    fn take_parts(&mut self) -> (Vec<Part>, usize) {
        let (mut taken, mut rows, mut rows_bytes) = (Vec::new(), 0, 0);
        let mut lengths = self.listed.rows.lengths().map(field_bytes);
        while let Some(part) = self.parts.pop_front() {
            let Part::Rows { tag, count } = part else {
                self.left_bytes -= part.encoded_bytes();
                self.memory_bytes -= part.encoded_bytes();
                taken.push(part);
                continue;
            };
            let bytes = lengths.next().expect("each place has its row");
            if rows > 0 && rows_bytes + bytes > self.read_bytes {
                self.parts.push_front(part);
                break;
            }
            if count > 1 {
                self.parts.push_front(Part::Rows { tag, count: count - 1 });
            }
            (rows, rows_bytes) = (rows + 1, rows_bytes + bytes);
            taken.push(Part::Rows { tag, count: 1 });
        }
        self.left_bytes -= rows_bytes;
        (taken, rows)
    }
}
