//! The stream `message`: each frame is a length (u64, big-endian) and an encoded message.
//!
//! A link heartbeat is a heartbeat message without sender and receiver. The upload of a snapshot begins with a frame in
//! this format, too.

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use quorate_proto::raftpb;

use super::{CodecError, Frame, Limits, ReceivedBytes, checked_size, decode_message, into_frame};

/// A link heartbeat as etcd 3.7 writes it: two bytes, with the type alone.
const LINK_HEARTBEAT: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 2, 8, 8];

/// Writes frames of the stream `message`. It has no state, because no frame depends on another.
#[derive(Debug)]
pub struct MessageEncoder;

impl MessageEncoder {
    /// Appends a message to `out`.
    pub fn message(&self, message: &raftpb::Message, out: &mut BytesMut) {
        let len_bytes = message.encoded_len();
        out.reserve(8 + len_bytes);
        out.put_u64(len_bytes as u64);
        message.encode(out).expect("a buffer that grows has room");
    }

    /// Appends a link heartbeat to `out`.
    pub fn link_heartbeat(&self, out: &mut BytesMut) {
        out.extend_from_slice(LINK_HEARTBEAT);
    }
}

/// Reads frames of the stream `message`.
#[derive(Debug)]
pub struct MessageDecoder {
    limits: Limits,
    arrived: ReceivedBytes,
    /// The size of the current frame, once it is known.
    size_bytes: Option<usize>,
}

impl MessageDecoder {
    /// Creates a decoder for a new stream.
    pub fn new(limits: Limits) -> Self {
        Self { limits, arrived: ReceivedBytes::default(), size_bytes: None }
    }

    /// Adds received bytes.
    pub fn push(&mut self, bytes: Bytes) {
        self.arrived.push(bytes);
    }

    /// Returns the next whole frame, or `None` until more bytes arrive.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, CodecError> {
        let size_bytes = match self.size_bytes {
            Some(size_bytes) => size_bytes,
            None => {
                let Some(size_bytes) = self.arrived.take_u64() else { return Ok(None) };
                *self.size_bytes.insert(checked_size(size_bytes, &self.limits)?)
            }
        };
        let Some(encoded) = self.arrived.take(size_bytes) else { return Ok(None) };
        self.size_bytes = None;
        Ok(Some(into_frame(decode_message(encoded, &self.limits)?)))
    }

    /// True if the bytes so far end with a whole frame.
    pub fn is_between_frames(&self) -> bool {
        self.size_bytes.is_none() && self.arrived.len_bytes() == 0
    }
}
