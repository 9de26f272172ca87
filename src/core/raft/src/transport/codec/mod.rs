//! The two frame formats in which Raft messages travel on a stream between members.
//!
//! A stream is a sequence of frames with nothing in between. A frame may begin and end anywhere in the pieces that the
//! connection delivers. The format [`message`] can carry every message. The format [`msgapp`] carries appends, and
//! leaves out the fields that the receiver can compute from earlier frames.
//!
//! An encoder appends frames to a buffer. A decoder takes the received bytes ([`Decoder::push`]) and returns whole
//! frames ([`Decoder::next_frame`]). A decoder never allocates memory for a size or count that a peer claims. It
//! refuses numbers above [`Limits`], and below the limits its memory grows only with the bytes that have really
//! arrived.
//!
//! After an error the stream must end, because the decoder cannot find the beginning of the next frame.

pub mod message;
pub mod msgapp;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes, BytesMut};
use prost::Message as _;
use quorate_proto::raftpb;
use quorate_types::MemberId;

use message::{MessageDecoder, MessageEncoder};
use msgapp::{MsgAppDecoder, MsgAppEncoder};

/// One of the two streams that a member reads from each peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamKind {
    /// The stream for every kind of message.
    Message,
    /// The stream for appends only.
    MsgApp,
}

impl StreamKind {
    /// The name in etcd's log lines.
    pub(super) fn log_name(self) -> &'static str {
        match self {
            StreamKind::Message => "stream Message",
            StreamKind::MsgApp => "stream MsgApp v2",
        }
    }

    /// The name of the stream in URL paths.
    pub const fn name(self) -> &'static str {
        match self {
            StreamKind::Message => "message",
            StreamKind::MsgApp => "msgapp",
        }
    }
}

/// The largest frame. Members of etcd refuse any longer message (`server/etcdserver/api/rafthttp/msg_codec.go`), so no
/// member sends one. Every member must read all messages up to this size: another member may accept larger requests
/// from its clients than this one does, and this one still has to follow.
pub const FRAME_BYTES_MAX: usize = 512 << 20;

/// Limits above which a decoder refuses a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of one frame.
    pub frame_bytes_max: usize,
    /// Entries of one message. etcd fills a message with up to 1 MiB of entries, and no entry is shorter than 4 bytes.
    pub entries_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { frame_bytes_max: FRAME_BYTES_MAX, entries_max: 1 << 18 }
    }
}

/// A peer has sent bytes that no member would send.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// A frame is larger than the limit.
    #[error("a frame of {size_bytes} bytes is above the limit of {limit_bytes}")]
    FrameTooLarge {
        /// The size that the frame claims, as far as it was read.
        size_bytes: u64,
        /// The limit, [`Limits::frame_bytes_max`].
        limit_bytes: usize,
    },
    /// A message has more entries than the limit allows.
    #[error("a message of {count} entries is above the limit of {limit}")]
    TooManyEntries {
        /// The number of entries that the frame claims.
        count: u64,
        /// The limit, [`Limits::entries_max`].
        limit: usize,
    },
    /// A frame of the stream `msgapp` begins with an unknown type.
    #[error("no frame begins with byte {0:#04x}")]
    UnknownFrame(u8),
    /// The bytes of a message or an entry cannot be decoded.
    #[error("not a raft message: {0}")]
    Garbage(String),
    /// The log index that both ends of the stream `msgapp` track has overflowed a `u64`.
    #[error("the entries of this stream count past the largest log index")]
    IndexOverflow,
    /// The stream ended inside a frame.
    #[error("the stream ended inside a frame")]
    Cut,
}

/// One frame of a stream.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "nearly all frames are messages, and each is taken apart at once")]
pub enum Frame {
    /// Shows that the connection is alive. Raft does not see it.
    LinkHeartbeat,
    /// A message for Raft.
    Message(raftpb::Message),
}

/// Writes frames in either format. For `msgapp` it keeps the term and index of the stream, so it serves one connection
/// only.
#[derive(Debug)]
pub enum Encoder {
    /// Writes the format [`message`].
    Message(MessageEncoder),
    /// Writes the format [`msgapp`].
    MsgApp(MsgAppEncoder),
}

impl Encoder {
    /// Creates an encoder for a new connection.
    pub fn new(kind: StreamKind) -> Self {
        match kind {
            StreamKind::Message => Encoder::Message(MessageEncoder),
            StreamKind::MsgApp => Encoder::MsgApp(MsgAppEncoder::default()),
        }
    }

    /// Appends a message to `out`.
    pub fn message(&mut self, message: &raftpb::Message, out: &mut BytesMut) {
        match self {
            Encoder::Message(encoder) => encoder.message(message, out),
            Encoder::MsgApp(encoder) => encoder.message(message, out),
        }
    }

    /// Appends a link heartbeat to `out`.
    pub fn link_heartbeat(&self, out: &mut BytesMut) {
        match self {
            Encoder::Message(encoder) => encoder.link_heartbeat(out),
            Encoder::MsgApp(encoder) => encoder.link_heartbeat(out),
        }
    }
}

/// Reads frames in either format.
#[derive(Debug)]
pub enum Decoder {
    /// Reads the format [`message`].
    Message(MessageDecoder),
    /// Reads the format [`msgapp`].
    MsgApp(MsgAppDecoder),
}

impl Decoder {
    /// Creates a decoder for a new connection, on which `remote` sends to `local`. The format [`msgapp`] leaves these
    /// two ids out.
    pub fn new(kind: StreamKind, local: MemberId, remote: MemberId, limits: Limits) -> Self {
        match kind {
            StreamKind::Message => Decoder::Message(MessageDecoder::new(limits)),
            StreamKind::MsgApp => Decoder::MsgApp(MsgAppDecoder::new(local, remote, limits)),
        }
    }

    /// Adds received bytes.
    pub fn push(&mut self, bytes: Bytes) {
        match self {
            Decoder::Message(decoder) => decoder.push(bytes),
            Decoder::MsgApp(decoder) => decoder.push(bytes),
        }
    }

    /// Returns the next whole frame, or `None` until more bytes arrive. After an error the decoder must not be used
    /// again.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, CodecError> {
        match self {
            Decoder::Message(decoder) => decoder.next_frame(),
            Decoder::MsgApp(decoder) => decoder.next_frame(),
        }
    }

    /// Checks the end of the stream: it is an error if it ended inside a frame.
    pub fn finish(&self) -> Result<(), CodecError> {
        let between_frames = match self {
            Decoder::Message(decoder) => decoder.is_between_frames(),
            Decoder::MsgApp(decoder) => decoder.is_between_frames(),
        };
        if between_frames { Ok(()) } else { Err(CodecError::Cut) }
    }
}

/// Bytes that were received and not decoded yet, in the pieces in which they came.
#[derive(Debug, Default)]
pub struct ReceivedBytes {
    pieces: VecDeque<Bytes>,
    len_bytes: usize,
}

impl ReceivedBytes {
    /// Adds received bytes.
    pub fn push(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.len_bytes += piece.len();
            self.pieces.push_back(piece);
        }
    }

    /// The number of bytes that are not taken yet.
    pub fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// Removes and returns a big-endian number of 8 bytes. `None` if fewer bytes are there.
    pub(crate) fn take_u64(&mut self) -> Option<u64> {
        let mut number = [0; 8];
        self.take_into(&mut number).then(|| u64::from_be_bytes(number))
    }

    /// Removes and returns one byte.
    pub(crate) fn take_u8(&mut self) -> Option<u8> {
        let mut byte = [0; 1];
        self.take_into(&mut byte).then_some(byte[0])
    }

    /// Removes and returns `len_bytes` bytes, or `None` if fewer are there. They are copied into memory of exactly that
    /// size, because Raft keeps them for a long time, and they must not keep a whole connection buffer alive.
    pub fn take(&mut self, len_bytes: usize) -> Option<Bytes> {
        if self.len_bytes < len_bytes {
            return None;
        }
        let mut taken = vec![0; len_bytes];
        let whole = self.take_into(&mut taken);
        quorate_runtime::invariant_in_tests!(whole, "the bytes that were counted are there");
        Some(taken.into())
    }

    /// Removes and returns the first piece without copying it.
    pub(crate) fn take_piece(&mut self) -> Option<Bytes> {
        let piece = self.pieces.pop_front()?;
        self.len_bytes -= piece.len();
        Some(piece)
    }

    fn take_into(&mut self, mut target: &mut [u8]) -> bool {
        if self.len_bytes < target.len() {
            return false;
        }
        self.len_bytes -= target.len();
        while !target.is_empty() {
            let piece = self.pieces.front_mut().expect("`len_bytes` counts the bytes of all pieces");
            let taken = piece.len().min(target.len());
            let (now, later) = target.split_at_mut(taken);
            piece.copy_to_slice(now);
            target = later;
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
        true
    }
}

/// Converts a size that a peer has sent. It is an error if it is above the limit.
fn checked_size(size_bytes: u64, limits: &Limits) -> Result<usize, CodecError> {
    match usize::try_from(size_bytes) {
        Ok(size) if size <= limits.frame_bytes_max => Ok(size),
        _ => Err(CodecError::FrameTooLarge { size_bytes, limit_bytes: limits.frame_bytes_max }),
    }
}

/// Decodes a message, but first checks its number of entries against the limit: an empty entry takes two bytes on the
/// wire, but fifty in memory.
pub(crate) fn decode_message(encoded: Bytes, limits: &Limits) -> Result<raftpb::Message, CodecError> {
    let count = count_entries(&encoded)?;
    if count > limits.entries_max {
        return Err(CodecError::TooManyEntries { count: count as u64, limit: limits.entries_max });
    }
    raftpb::Message::decode(encoded).map_err(|error| CodecError::Garbage(error.to_string()))
}

/// Counts how often the field `entries` occurs in an encoded message.
fn count_entries(mut encoded: &[u8]) -> Result<usize, CodecError> {
    const ENTRIES_FIELD: u64 = 7;
    let mut count = 0;
    while !encoded.is_empty() {
        let key = take_varint(&mut encoded)?;
        let value_bytes = match key & 7 {
            0 => {
                take_varint(&mut encoded)?;
                0
            }
            1 => 8,
            2 => {
                count += usize::from(key >> 3 == ENTRIES_FIELD);
                take_varint(&mut encoded)?
            }
            5 => 4,
            wire_type => return Err(CodecError::Garbage(format!("a field of wire type {wire_type}"))),
        };
        encoded = usize::try_from(value_bytes)
            .ok()
            .and_then(|value_bytes| encoded.get(value_bytes..))
            .ok_or_else(|| CodecError::Garbage("a field is longer than the message".to_owned()))?;
    }
    Ok(count)
}

fn take_varint(encoded: &mut &[u8]) -> Result<u64, CodecError> {
    prost::encoding::decode_varint(encoded).map_err(|error| CodecError::Garbage(error.to_string()))
}

/// Tells link heartbeats from messages. A link heartbeat is a heartbeat without sender and receiver. Some releases of
/// etcd write these fields as 0 and others omit them, so both forms are accepted.
fn into_frame(message: raftpb::Message) -> Frame {
    let is_link_heartbeat = message.r#type() == raftpb::MessageType::MsgHeartbeat
        && message.from.unwrap_or(0) == 0
        && message.to.unwrap_or(0) == 0;
    if is_link_heartbeat { Frame::LinkHeartbeat } else { Frame::Message(message) }
}
