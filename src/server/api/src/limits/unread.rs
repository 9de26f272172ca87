//! The rest of a response whose rows are still in the store. `large_response` has it read piece by piece.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::encoding::encode_varint;
use quorate_http_server::grpc;
use quorate_member::{Member, ReadLength, Ticket};
use quorate_runtime::{invariant_in_tests, mark, work};
use quorate_store::{ReadError, RowList};
use tonic::Status;

use crate::grpc::parts::{Part, field_bytes};
use crate::limits::hold::{Hold, Holder};
use crate::limits::turns::Turn;

/// So many rows are a short read.
const SHORT_ROWS: usize = 16;

/// The rows that a response lacks, and what is needed to read them.
pub struct Listed {
    pub rows: RowList,
    pub hold: Hold,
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
}

impl Holder for Listed {
    fn renewed(&mut self) -> &mut Hold {
        if self.member.store_reader().renew(&mut self.rows) {
            self.hold.renew();
        }
        &mut self.hold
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
        self.memory_bytes
    }

    /// The next bytes of the response in pieces of `piece_bytes`, which a worker reads, and the rest if there is one.
    pub async fn read(mut self, piece_bytes: usize) -> Result<(VecDeque<Bytes>, Option<Self>), Status> {
        mark!("answer_read_as_it_is_sent");
        self.listed.turn.iter().for_each(|turn| turn.waits_for_client(false));
        let length = if self.listed.rows.lengths().len() <= SHORT_ROWS { ReadLength::Short } else { ReadLength::Long };
        let (left_bytes, list_bytes) = (self.left_bytes, self.listed.rows.memory_bytes());
        self.listed.renewed();
        let (taken, count) = self.take_parts();
        let list = self.listed.rows.take_first(count);
        self.memory_bytes -= list_bytes - self.listed.rows.memory_bytes();
        let size_bytes = left_bytes - self.left_bytes;
        invariant_in_tests!(
            (self.left_bytes == 0) == self.parts.is_empty(),
            "the length of a response is that of its parts"
        );
        invariant_in_tests!(
            self.left_bytes > 0 || self.listed.rows.lengths().len() == 0,
            "each listed row has a place in the response"
        );
        // Each row is copied and freed while the processor's cache has it.
        let encode = move || {
            let (mut rows, mut head) = (list.read(), Vec::new());
            let mut encoded = PieceWriter { piece_bytes, left_bytes: size_bytes, pieces: Vec::new() };
            for part in taken {
                match part {
                    Part::Bytes(bytes) => encoded.put(&bytes),
                    Part::Rows { tag, .. } => {
                        let row = rows.next().expect("it was counted")?;
                        head.clear();
                        head.push(tag);
                        encode_varint(row.len() as u64, &mut head);
                        encoded.put(&head);
                        encoded.put(&row);
                    }
                }
            }
            invariant_in_tests!(encoded.left_bytes == 0, "each row has its measured length");
            Ok(encoded.pieces.into_iter().map(Bytes::from).collect())
        };
        let Listed { member, caller, failed, .. } = &self.listed;
        let ticket = Ticket { size_bytes, caller: *caller };
        let read = member.on_reader_for(ticket, length, encode).await.map_err(grpc::status)?;
        let read = read.map_err(|error| failed(member, error))?;
        if self.left_bytes == 0 {
            self.listed.turn.take().into_iter().for_each(Turn::finish);
        }
        Ok((read, (self.left_bytes > 0).then_some(self)))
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

/// Cuts a known number of bytes into pieces.
struct PieceWriter {
    piece_bytes: usize,
    left_bytes: usize,
    pieces: Vec<Vec<u8>>,
}

impl PieceWriter {
    fn put(&mut self, mut bytes: &[u8]) {
        work::on_bytes(bytes.len());
        while !bytes.is_empty() {
            if self.pieces.last().is_none_or(|last| last.len() == self.piece_bytes) {
                self.pieces.push(Vec::with_capacity(self.piece_bytes.min(self.left_bytes)));
            }
            let piece = self.pieces.last_mut().expect("added above");
            let (now, later) = bytes.split_at(bytes.len().min(self.piece_bytes - piece.len()));
            piece.extend_from_slice(now);
            self.left_bytes = self.left_bytes.checked_sub(now.len()).expect("each row has its measured length");
            bytes = later;
        }
    }
}
