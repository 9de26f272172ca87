//! Finds the frames of an HTTP/2 connection in the bytes that its client sends.
//!
//! [`FrameWalker`] gets each byte once, in order, in pieces of any length. It tells which bytes of HEADERS and
//! CONTINUATION frames belong to a header block (RFC 9113, sections 4.1, 6.2 and 6.10), and skips all others by
//! counting.
//!
//! It validates nothing. The HTTP parser sees the same bytes and refuses a client that breaks the rules; after that it
//! does not matter what the walker finds. A connection that does not begin with HTTP/2's preface is skipped as a whole,
//! at the cost of one comparison per read.

/// The first bytes that the client of an HTTP/2 connection sends (RFC 9113, section 3.4).
pub(crate) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The length of the header that precedes the payload of each frame.
const FRAME_HEADER_BYTES: usize = 9;
const PRIORITY_BYTES: u8 = 5;

/// The type of frames that begin a call or end it.
pub(crate) const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const FLAG_PADDED: u8 = 0x8;
const FLAG_PRIORITY: u8 = 0x20;

/// Whether a connection speaks HTTP/2. The first bytes of its client decide that.
#[derive(Debug)]
pub(crate) enum Opening {
    /// The first `seen` bytes match the preface.
    Preface {
        seen: usize,
    },
    Http2,
    Other,
}

impl Opening {
    /// Takes the connection's next `bytes`, and returns how many of them come before the first frame. If the connection
    /// is not HTTP/2, that is all of them.
    pub(crate) fn pass(&mut self, bytes: &[u8]) -> usize {
        match self {
            Self::Http2 => 0,
            Self::Other => bytes.len(),
            Self::Preface { seen } => {
                let passed = bytes.len().min(PREFACE.len() - *seen);
                if bytes[..passed] != PREFACE[*seen..*seen + passed] {
                    *self = Self::Other;
                    return bytes.len();
                }
                *seen += passed;
                if *seen == PREFACE.len() {
                    *self = Self::Http2;
                }
                passed
            }
        }
    }
}

/// The header of a frame (RFC 9113, section 4.1).
#[derive(Clone, Copy)]
pub(crate) struct FrameHeader {
    pub(crate) payload_bytes: u32,
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
}

/// Collects the header of one frame from pieces of any length.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FrameHeaderReader {
    bytes: [u8; FRAME_HEADER_BYTES],
    seen: usize,
}

impl FrameHeaderReader {
    /// Takes the missing bytes of the header from the start of `bytes`.
    ///
    /// Returns how many bytes it took, and the header if it is complete. The next call then begins a new header.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> (usize, Option<FrameHeader>) {
        let taken = bytes.len().min(FRAME_HEADER_BYTES - self.seen);
        self.bytes[self.seen..self.seen + taken].copy_from_slice(&bytes[..taken]);
        self.seen += taken;
        if self.seen < FRAME_HEADER_BYTES {
            return (taken, None);
        }
        self.seen = 0;
        let [high, middle, low, kind, flags, stream @ ..] = self.bytes;
        let payload_bytes = u32::from_be_bytes([0, high, middle, low]);
        // The highest bit is reserved.
        let stream = u32::from_be_bytes(stream) & (u32::MAX >> 1);
        (taken, Some(FrameHeader { payload_bytes, kind, flags, stream }))
    }

    /// True if no byte of the next header has come yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.seen == 0
    }
}

/// Follows the frames that the client of one connection sends.
#[derive(Debug)]
pub(crate) struct FrameWalker {
    opening: Opening,
    next: FramePart,
    /// A HEADERS frame has begun, and no byte of its block has come yet.
    block_begins: bool,
}

/// The part of a frame to which the next byte belongs.
#[derive(Clone, Copy, Debug)]
enum FramePart {
    Header(FrameHeaderReader),
    PadLength { left: u32, priority: u8 },
    Priority { left: u32, priority: u8, padding: u8 },
    Block { left: u32, padding: u8 },
    Payload { left: u32 },
}

/// A run of bytes of the same kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ByteRun {
    /// This many bytes are outside any header block. The walker has advanced over them.
    Other(usize),
    /// Bytes of a header block. The walker does not advance over them until [`FrameWalker::pass_block`].
    Block {
        /// True if a new block begins here.
        begins: bool,
        /// How many bytes of the block are left in this frame; at least one.
        in_frame: usize,
    },
}

impl FrameWalker {
    /// A walker at the start of a connection.
    pub(crate) fn new() -> Self {
        Self { opening: Opening::Preface { seen: 0 }, next: payload(0), block_begins: false }
    }

    /// Returns the kind of the run with which `bytes` begin. `bytes` are the next bytes of the connection, and must not
    /// be empty.
    pub(crate) fn step(&mut self, bytes: &[u8]) -> ByteRun {
        assert!(!bytes.is_empty(), "a step needs at least one byte");
        let before_frames = self.opening.pass(bytes);
        if before_frames > 0 {
            return ByteRun::Other(before_frames);
        }
        let passed = match &mut self.next {
            FramePart::Payload { left } => {
                let passed = bytes.len().min(*left as usize);
                self.next = payload(*left - passed as u32);
                passed
            }
            FramePart::Header(reader) => {
                let (taken, header) = reader.take(bytes);
                if let Some(header) = header {
                    self.begin_frame(header);
                }
                taken
            }
            FramePart::PadLength { left, priority } => {
                self.next = lead(*left - 1, *priority, bytes[0]);
                1
            }
            FramePart::Priority { left, priority, padding } => {
                self.next = lead(*left - 1, *priority - 1, *padding);
                1
            }
            FramePart::Block { left, .. } => {
                return ByteRun::Block { begins: std::mem::take(&mut self.block_begins), in_frame: *left as usize };
            }
        };
        ByteRun::Other(passed)
    }

    /// Advances over `passed` bytes of a header block. Only allowed after a [`ByteRun::Block`].
    pub(crate) fn pass_block(&mut self, passed: usize) {
        let FramePart::Block { left, padding } = self.next else {
            panic!("not in a header block but at {:?}", self.next)
        };
        assert!(passed <= left as usize, "{passed} bytes of a header block, but the frame has only {left}");
        self.next = block(left - passed as u32, padding);
    }

    fn begin_frame(&mut self, FrameHeader { payload_bytes, kind, flags, .. }: FrameHeader) {
        let priority = if flags & FLAG_PRIORITY != 0 { PRIORITY_BYTES } else { 0 };
        if kind == HEADERS {
            self.block_begins = true;
        }
        self.next = match kind {
            HEADERS if flags & FLAG_PADDED != 0 && payload_bytes > 0 => {
                FramePart::PadLength { left: payload_bytes, priority }
            }
            HEADERS => lead(payload_bytes, priority, 0),
            CONTINUATION => block(payload_bytes, 0),
            _ => payload(payload_bytes),
        };
    }
}

/// The next part of a HEADERS frame of which `left` bytes remain: `priority` bytes before its block, and `padding`
/// bytes after it.
fn lead(left: u32, priority: u8, padding: u8) -> FramePart {
    match left.checked_sub(u32::from(priority) + u32::from(padding)) {
        // The padding is longer than the frame. The parser refuses such a frame.
        None => payload(left),
        Some(block_bytes) if priority == 0 => block(block_bytes, padding),
        Some(_) => FramePart::Priority { left, priority, padding },
    }
}

fn block(left: u32, padding: u8) -> FramePart {
    if left == 0 { payload(padding.into()) } else { FramePart::Block { left, padding } }
}

fn payload(left: u32) -> FramePart {
    if left == 0 { FramePart::Header(FrameHeaderReader::default()) } else { FramePart::Payload { left } }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The header blocks in `connection` if it comes in pieces of `piece_bytes`.
    fn blocks(connection: &[u8], piece_bytes: usize) -> Vec<Vec<u8>> {
        let mut walker = FrameWalker::new();
        let mut blocks = Vec::new();
        for mut piece in connection.chunks(piece_bytes) {
            while !piece.is_empty() {
                let passed = match walker.step(piece) {
                    ByteRun::Other(passed) => passed,
                    ByteRun::Block { begins, in_frame } => {
                        if begins {
                            blocks.push(Vec::new());
                        }
                        let passed = in_frame.min(piece.len());
                        blocks.last_mut().unwrap().extend_from_slice(&piece[..passed]);
                        walker.pass_block(passed);
                        passed
                    }
                };
                piece = &piece[passed..];
            }
        }
        blocks
    }

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1];
        frame.extend_from_slice(payload);
        frame
    }

    #[test]
    fn header_blocks_are_found_in_pieces_of_any_length() {
        /// A description, the frames, and the header blocks in them.
        type Case = (&'static str, Vec<Vec<u8>>, &'static [&'static [u8]]);
        let cases: [Case; 8] = [
            ("no block", vec![frame(0x4, 0, &[]), frame(0x6, 0, b"pingping")], &[]),
            ("plain", vec![frame(0x1, 0x4, b"block"), frame(0x0, 0x1, b"data")], &[b"block"]),
            ("padded", vec![frame(0x1, 0x8, b"\x03block..."), frame(0x1, 0x4, b"next")], &[b"block", b"next"]),
            ("priority", vec![frame(0x1, 0x20, b"12345block")], &[b"block"]),
            ("both", vec![frame(0x1, 0x28, b"\x0212345block.."), frame(0x9, 0, b"+more")], &[b"block+more"]),
            ("all in continuations", vec![frame(0x1, 0, b""), frame(0x9, 0, b""), frame(0x9, 0x4, b"b")], &[b"b"]),
            ("more padding than frame", vec![frame(0x1, 0x28, b"\x0712345block"), frame(0x1, 0, b"next")], &[b"next"]),
            ("padded and empty", vec![frame(0x1, 0x8, b""), frame(0x1, 0x8, b"\x00"), frame(0x1, 0, b"n")], &[b"n"]),
        ];
        for (what, frames, expected) in cases {
            let connection = [PREFACE.to_vec(), frames.concat()].concat();
            for piece_bytes in 1..=connection.len() {
                assert_eq!(blocks(&connection, piece_bytes), expected, "{what}, {piece_bytes} bytes a read");
            }
        }
    }

    #[test]
    fn a_connection_without_the_preface_has_no_header_blocks() {
        let frames = frame(0x1, 0x4, b"block");
        let http1 = [b"PRI /v3/kv HTTP/1.1\r\n\r\n".to_vec(), frames.clone()].concat();
        for piece_bytes in 1..=http1.len() {
            assert!(blocks(&http1, piece_bytes).is_empty());
            assert!(blocks(&frames, piece_bytes).is_empty());
        }
    }
}
