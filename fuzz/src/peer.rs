//! Fuzz target `peer`: decodes damaged streams between members.
//!
//! Half of the inputs are arbitrary bytes, the others are valid streams with changes. The decoder must not panic, and
//! its memory must be proportional to the input. It must return the same frames and the same error, however the stream
//! is split into pieces.

use bytes::{Bytes, BytesMut};
use quorate_proto::raftpb;
use quorate_raft::transport::codec::{CodecError, Decoder, Encoder, Frame, Limits, StreamKind};
use quorate_types::MemberId;

use crate::allocation::largest_during;
use crate::input::FuzzInput;

const LIMITS: Limits = Limits { frame_bytes_max: 1 << 20, entries_max: 1024 };

/// Allowance for buffers that do not depend on the input.
const FIXED_BYTES: usize = 64 << 10;

/// Runs the target on one input.
pub fn run(input: &[u8]) {
    let mut source = FuzzInput::new(input);
    let kind = if source.byte().is_multiple_of(2) { StreamKind::Message } else { StreamKind::MsgApp };
    let stream = if source.byte().is_multiple_of(2) { arbitrary(&mut source) } else { changed(kind, &mut source) };
    let piece_bytes = 1 + stream.len() / 7;
    let (outcome, largest_bytes) = largest_during(|| decode(kind, &stream, piece_bytes));
    // A decoded entry takes more memory than its shortest encoding.
    let limit_bytes = FIXED_BYTES + 64 * stream.len();
    assert!(largest_bytes <= limit_bytes, "{largest_bytes} bytes allocated at once for {} bytes", stream.len());
    assert_eq!(outcome, decode(kind, &stream, 1));
    assert_eq!(outcome, decode(kind, &stream, stream.len().max(1)));
}

/// Returns the frames. A link heartbeat has one byte, so it is `None`, which takes little memory.
fn decode(kind: StreamKind, stream: &[u8], piece_bytes: usize) -> (Vec<Option<Box<Frame>>>, Result<(), CodecError>) {
    let mut decoder = Decoder::new(kind, MemberId(1), MemberId(2), LIMITS);
    let mut frames = Vec::new();
    for piece in stream.chunks(piece_bytes) {
        decoder.push(Bytes::copy_from_slice(piece));
        loop {
            match decoder.next_frame() {
                Ok(Some(frame)) => frames.push((frame != Frame::LinkHeartbeat).then(|| Box::new(frame))),
                Ok(None) => break,
                Err(error) => return (frames, Err(error)),
            }
        }
    }
    let end = decoder.finish();
    (frames, end)
}

/// Generates arbitrary bytes, mixed with small 8-byte numbers that can pass for sizes and counts.
fn arbitrary(source: &mut FuzzInput<'_>) -> Vec<u8> {
    let mut stream = Vec::new();
    while !source.is_empty() {
        match source.byte() % 3 {
            0 => stream.push(source.byte() % 4),
            1 => stream.extend(u64::from(source.byte() % 64).to_be_bytes()),
            _ => {
                let len_bytes = usize::from(source.byte() % 64);
                stream.extend(source.bytes(len_bytes));
            }
        }
    }
    stream
}

fn changed(kind: StreamKind, source: &mut FuzzInput<'_>) -> Vec<u8> {
    let mut encoder = Encoder::new(kind);
    let mut stream = BytesMut::new();
    let mut index = 0;
    for _ in 0..1 + source.byte() % 12 {
        let message = message(source, &mut index);
        encoder.message(&message, &mut stream);
        if source.byte() < 30 {
            encoder.link_heartbeat(&mut stream);
        }
    }
    let mut stream = stream.to_vec();
    while !source.is_empty() {
        let start = source.below(stream.len());
        let end = (start + source.below(40)).min(stream.len());
        match source.byte() % 16 {
            0..=1 if !stream.is_empty() => stream[start] ^= 1 << (source.byte() % 8),
            2 => stream.truncate(start),
            3 => stream.copy_within(start..end, 0),
            4 => {
                stream.drain(start..end);
            }
            _ => {}
        }
    }
    stream
}

/// Generates a message. Most of them are consecutive appends, as Raft sends them.
fn message(source: &mut FuzzInput<'_>, index: &mut u64) -> raftpb::Message {
    let entries: Vec<_> = (1..=u64::from(source.byte() % 4))
        .map(|nth| {
            let data_bytes = usize::from(source.byte() % 32);
            let data = Some(Bytes::copy_from_slice(source.bytes(data_bytes)));
            raftpb::Entry { r#type: None, term: Some(1), index: Some(*index + nth), data }
        })
        .collect();
    let message_type = if source.byte() < 200 { 3 } else { i32::from(source.byte()) };
    let message = raftpb::Message {
        r#type: Some(message_type),
        from: Some(2),
        to: Some(1),
        term: Some(1),
        log_term: Some(1),
        index: Some(*index),
        commit: Some(*index),
        ..Default::default()
    };
    *index += entries.len() as u64;
    raftpb::Message { entries, ..message }
}
