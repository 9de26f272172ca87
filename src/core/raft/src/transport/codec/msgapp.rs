//! The stream `msgapp` (etcd's version 2): appends, without the fields that the receiver can compute from earlier
//! frames.
//!
//! All numbers are u64 and big-endian. The first byte of a frame tells its type:
//!
//! - `00` is a link heartbeat. Nothing follows.
//! - `01` carries entries: their number, then the size and the bytes of each, then the commit index. The message around
//!   them is left out. Its sender and receiver are the two ends of the stream, and its term and index follow from the
//!   frames before.
//! - `02` carries a full message: its size and its bytes.
//!
//! Both ends keep the same state, a term and an index. The state is (0, 0) on a new connection. A full frame sets the
//! term to that of its message, and the index to that of the last entry (or of the message, if it has no entries). A
//! frame `01` adds the number of its entries to the index.
//!
//! So a leader that continues its stream sends `01`, even for a new commit index alone. After a change of term, for a
//! probe, or to send entries again, it sends `02`. The state belongs to the connection. Every frame changes it, even if
//! Raft refuses the message. Messages that are posted or sent on the other stream do not change it.

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use quorate_proto::raftpb;
use quorate_types::MemberId;

use super::{CodecError, Frame, Limits, ReceivedBytes, checked_size, decode_message};

const LINK_HEARTBEAT: u8 = 0;
const ENTRIES: u8 = 1;
const FULL: u8 = 2;

/// Term and index of the last entry that the frames so far have carried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct StreamPosition {
    term: u64,
    index: u64,
}

impl StreamPosition {
    /// The state after a full frame.
    fn after(message: &raftpb::Message) -> Self {
        let index = message.entries.last().map_or(message.index(), raftpb::Entry::index);
        Self { term: message.term(), index }
    }
}

/// Writes frames of the stream `msgapp`.
#[derive(Debug, Default)]
pub struct MsgAppEncoder {
    position: StreamPosition,
}

impl MsgAppEncoder {
    /// Appends a message to `out`.
    pub fn message(&mut self, message: &raftpb::Message, out: &mut BytesMut) {
        if self.continues(message) { self.entries(message, out) } else { self.full(message, out) }
    }

    /// Appends a link heartbeat to `out`.
    pub fn link_heartbeat(&self, out: &mut BytesMut) {
        out.put_u8(LINK_HEARTBEAT);
    }

    /// True if the reader can rebuild `message` from its entries and commit index alone.
    fn continues(&self, message: &raftpb::Message) -> bool {
        message.r#type() == raftpb::MessageType::MsgApp
            && message.index() == self.position.index
            && message.log_term() == self.position.term
            && message.log_term() == message.term()
            && message.context.is_none()
            && message.snapshot.is_none()
            && !message.reject()
            && message.reject_hint() == 0
            && message.vote() == 0
            && message.index().checked_add(message.entries.len() as u64).is_some()
    }

    fn entries(&mut self, message: &raftpb::Message, out: &mut BytesMut) {
        let entries_bytes: usize = message.entries.iter().map(|entry| 8 + entry.encoded_len()).sum();
        out.reserve(1 + 8 + entries_bytes + 8);
        out.put_u8(ENTRIES);
        out.put_u64(message.entries.len() as u64);
        for entry in &message.entries {
            out.put_u64(entry.encoded_len() as u64);
            entry.encode(out).expect("a buffer that grows has room");
        }
        out.put_u64(message.commit());
        self.position.index += message.entries.len() as u64;
    }

    fn full(&mut self, message: &raftpb::Message, out: &mut BytesMut) {
        let len_bytes = message.encoded_len();
        out.reserve(1 + 8 + len_bytes);
        out.put_u8(FULL);
        out.put_u64(len_bytes as u64);
        message.encode(out).expect("a buffer that grows has room");
        self.position = StreamPosition::after(message);
    }
}

/// Reads frames of the stream `msgapp`.
#[derive(Debug)]
pub struct MsgAppDecoder {
    local: MemberId,
    remote: MemberId,
    limits: Limits,
    position: StreamPosition,
    arrived: ReceivedBytes,
    awaited: NextField,
    /// The entries of the current frame that have arrived so far.
    entries: Vec<raftpb::Entry>,
    entries_bytes: u64,
}

/// The field of a frame that the decoder expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextField {
    Type,
    FullSize,
    Full { size_bytes: usize },
    Count,
    EntrySize { missing: u64 },
    Entry { missing: u64, size_bytes: usize },
    Commit,
}

impl MsgAppDecoder {
    /// Creates a decoder for a new stream, on which `remote` sends to `local`.
    pub fn new(local: MemberId, remote: MemberId, limits: Limits) -> Self {
        Self {
            local,
            remote,
            limits,
            position: StreamPosition::default(),
            arrived: ReceivedBytes::default(),
            awaited: NextField::Type,
            entries: Vec::new(),
            entries_bytes: 0,
        }
    }

    /// Adds received bytes.
    pub fn push(&mut self, bytes: Bytes) {
        self.arrived.push(bytes);
    }

    /// True if the bytes so far end with a whole frame.
    pub fn is_between_frames(&self) -> bool {
        self.awaited == NextField::Type && self.arrived.len_bytes() == 0
    }

    /// Returns the next whole frame, or `None` until more bytes arrive.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, CodecError> {
        loop {
            self.awaited = match self.awaited {
                NextField::Type => match self.arrived.take_u8() {
                    None => return Ok(None),
                    Some(LINK_HEARTBEAT) => return Ok(Some(Frame::LinkHeartbeat)),
                    Some(ENTRIES) => NextField::Count,
                    Some(FULL) => NextField::FullSize,
                    Some(other) => return Err(CodecError::UnknownFrame(other)),
                },
                NextField::FullSize => {
                    let Some(size_bytes) = self.arrived.take_u64() else { return Ok(None) };
                    NextField::Full { size_bytes: checked_size(size_bytes, &self.limits)? }
                }
                NextField::Full { size_bytes } => {
                    let Some(encoded) = self.arrived.take(size_bytes) else { return Ok(None) };
                    self.awaited = NextField::Type;
                    let message = decode_message(encoded, &self.limits)?;
                    self.position = StreamPosition::after(&message);
                    return Ok(Some(Frame::Message(message)));
                }
                NextField::Count => {
                    let Some(count) = self.arrived.take_u64() else { return Ok(None) };
                    if count > self.limits.entries_max as u64 {
                        return Err(CodecError::TooManyEntries { count, limit: self.limits.entries_max });
                    }
                    self.entries_bytes = 0;
                    next_entry(count)
                }
                NextField::EntrySize { missing } => {
                    let Some(size_bytes) = self.arrived.take_u64() else { return Ok(None) };
                    self.entries_bytes = self.entries_bytes.saturating_add(size_bytes);
                    checked_size(self.entries_bytes, &self.limits)?;
                    NextField::Entry { missing, size_bytes: checked_size(size_bytes, &self.limits)? }
                }
                NextField::Entry { missing, size_bytes } => {
                    let Some(encoded) = self.arrived.take(size_bytes) else { return Ok(None) };
                    let entry = raftpb::Entry::decode(encoded)
                        .map_err(|error| CodecError::Garbage(format!("an entry: {error}")))?;
                    self.entries.push(entry);
                    next_entry(missing - 1)
                }
                NextField::Commit => {
                    let Some(commit) = self.arrived.take_u64() else { return Ok(None) };
                    self.awaited = NextField::Type;
                    return self.rebuild(commit).map(|message| Some(Frame::Message(message)));
                }
            }
        }
    }

    fn rebuild(&mut self, commit: u64) -> Result<raftpb::Message, CodecError> {
        let before = self.position;
        let entries = std::mem::take(&mut self.entries);
        self.position.index = before.index.checked_add(entries.len() as u64).ok_or(CodecError::IndexOverflow)?;
        Ok(raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgApp as i32),
            to: Some(self.local.0),
            from: Some(self.remote.0),
            term: Some(before.term),
            log_term: Some(before.term),
            index: Some(before.index),
            entries,
            commit: Some(commit),
            ..Default::default()
        })
    }
}

/// The field that comes next when `missing` entries of the frame have not arrived yet.
fn next_entry(missing: u64) -> NextField {
    if missing == 0 { NextField::Commit } else { NextField::EntrySize { missing } }
}
