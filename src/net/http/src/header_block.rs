//! Replaces invalid `:authority` fields in the header blocks of HTTP/2 (HPACK, RFC 7541).
//!
//! Clients made with Go's gRPC send the endpoint as `:authority` exactly as the user wrote it. For the endpoint
//! `http://127.0.0.1:2379`, etcdctl 3.4 sends `http://127.0.0.1:2379`, and `clientv3` 3.5.0 sends
//! `#initially=[http://127.0.0.1:2379]`. Neither is a valid authority. etcd's server accepts them, but the HTTP/2
//! parser used here ends such a stream with PROTOCOL_ERROR. So [`BlockWalker`] replaces each character of such a value
//! by an `x` before the parser sees them. No code routes requests by the authority, so any valid one will do.
//!
//! The replacement takes as many bytes as the original, so the lengths of frames and blocks stay right. If the original
//! was in HPACK's Huffman code, the replacement is plain text, and has fewer characters. The parser therefore counts
//! its entry in the dynamic table as smaller than the client does, and drops old entries later. That is harmless. A
//! later request that refers to the entry gets the replacement, and needs no repair.
//!
//! The walker keeps no tables. Each field tells its own length, and an `:authority` is recognised by its index 1 in the
//! static table or by its spelled-out name. A name that refers to the dynamic table is not looked up, because encoders
//! use the static table first. All other fields stay as they are.
//!
//! The authority filter (`authority`) gives the walker each header block that a client sends.

use hyper::http::uri::Authority;

use crate::huffman;

/// The byte that replaces each character of an invalid authority.
pub(crate) const STAND_IN: u8 = b'x';

const AUTHORITY_INDEX: u8 = 1;
const AUTHORITY: &[u8] = b":authority";
/// `:authority` in the Huffman code. HPACK allows only one padding, so the name has no other coded form.
const AUTHORITY_CODED: &[u8] = &[0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];

/// Finds the fields of one header block and repairs its `:authority`.
#[derive(Debug)]
pub(crate) struct BlockWalker {
    next: BlockPart,
    /// The last invalid authority.
    replaced: Option<String>,
}

/// The part of a field to which the next byte of the block belongs.
#[derive(Clone, Copy, Debug)]
enum BlockPart {
    Representation,
    /// The rest of an integer whose value is not needed.
    Integer {
        then: AfterSkipped,
    },
    Length {
        of: FieldString,
    },
    /// The rest of the length of a string.
    LengthRest {
        of: FieldString,
        coded: bool,
        length: u32,
        shift: u32,
    },
    /// A name with the same length as `:authority`, whose first `seen` bytes match it.
    Name {
        coded: bool,
        seen: usize,
    },
    /// The length of the value of an `:authority`.
    Authority,
    /// `left` more bytes of a string that is not needed.
    Skip {
        left: u32,
        then: AfterSkipped,
    },
    /// The block is malformed. The parser will refuse it.
    Lost,
}

/// The part that follows a skipped part.
#[derive(Clone, Copy, Debug)]
enum AfterSkipped {
    Representation,
    Value,
}

/// One of the two strings of a field.
#[derive(Clone, Copy, Debug)]
enum FieldString {
    Name,
    Value,
}

impl BlockWalker {
    /// A walker at the start of a block.
    pub(crate) fn new() -> Self {
        Self { next: BlockPart::Representation, replaced: None }
    }

    /// The invalid authority that was replaced since the last call, if there was one.
    pub(crate) fn take_replaced(&mut self) -> Option<String> {
        self.replaced.take()
    }

    /// Checks and repairs `bytes`, the block's next bytes. Returns how many bytes are done.
    ///
    /// The remaining bytes are the first part of an authority. The caller must pass them again, together with the bytes
    /// that follow. `in_frame` is how many bytes of the block are left in the frame, counted from the first of `bytes`.
    ///
    /// An authority that is divided between two frames is not repaired, because the first frame must not wait for the
    /// second one. Real clients do not send that: the authority is among the first fields of a block, and a frame has
    /// room for 16 KiB.
    pub(crate) fn walk(&mut self, bytes: &mut [u8], in_frame: usize) -> usize {
        assert!(bytes.len() <= in_frame, "{} bytes of a header block, but the frame has only {in_frame}", bytes.len());
        let mut done = 0;
        while done < bytes.len() {
            let byte = bytes[done];
            match self.next {
                BlockPart::Representation => {
                    self.next = representation(byte);
                    done += 1;
                }
                BlockPart::Integer { then } => {
                    if byte & 0x80 == 0 {
                        self.next = then.into();
                    }
                    done += 1;
                }
                BlockPart::Length { of } => {
                    let (coded, length) = (byte & 0x80 != 0, u32::from(byte & 0x7f));
                    self.next = match length {
                        0x7f => BlockPart::LengthRest { of, coded, length, shift: 0 },
                        _ => text(of, coded, length),
                    };
                    done += 1;
                }
                BlockPart::LengthRest { of, coded, length, shift } => {
                    let length = length + (u32::from(byte & 0x7f) << shift);
                    self.next = match (byte & 0x80 != 0, shift) {
                        (false, _) => text(of, coded, length),
                        (true, ..21) => BlockPart::LengthRest { of, coded, length, shift: shift + 7 },
                        (true, _) => BlockPart::Lost,
                    };
                    done += 1;
                }
                BlockPart::Name { coded, seen } => {
                    let name = authority_name(coded);
                    let left = name.len() - seen - 1;
                    self.next = if byte != name[seen] {
                        skip(left as u32, AfterSkipped::Value)
                    } else if left > 0 {
                        BlockPart::Name { coded, seen: seen + 1 }
                    } else {
                        BlockPart::Authority
                    };
                    done += 1;
                }
                BlockPart::Authority => match value_bytes(&bytes[done..]) {
                    Some(whole) if whole <= bytes.len() - done => {
                        self.repair(&mut bytes[done..done + whole]);
                        self.next = BlockPart::Representation;
                        done += whole;
                    }
                    // The rest of the authority will come in this frame.
                    Some(whole) if whole <= in_frame - done => return done,
                    None if bytes.len() < in_frame => return done,
                    _ => self.next = BlockPart::Length { of: FieldString::Value },
                },
                BlockPart::Skip { left, then } => {
                    let skipped = (bytes.len() - done).min(left as usize);
                    self.next = skip(left - skipped as u32, then);
                    done += skipped;
                }
                BlockPart::Lost => return bytes.len(),
            }
        }
        done
    }

    /// Replaces the value in `string` if it is not an authority. `string` is a whole HPACK string, with its length.
    fn repair(&mut self, string: &mut [u8]) {
        let value_at =
            if string[0] & 0x7f < 0x7f { 1 } else { 1 + integer_rest(&string[1..]).map_or(0, |rest| rest.0) };
        let is_coded = string[0] & 0x80 != 0;
        let value = &mut string[value_at..];
        let text = if is_coded { huffman::decode(value) } else { Some(value.to_vec()) };
        if value.is_empty() || text.as_deref().is_some_and(|text| Authority::try_from(text).is_ok()) {
            return;
        }
        value.fill(STAND_IN);
        string[0] &= 0x7f;
        let text = text.unwrap_or_else(|| "(not decodable)".into());
        self.replaced = Some(String::from_utf8_lossy(&text).into_owned());
    }
}

/// The length of the HPACK string at the start of `bytes`, with its length field. `None` if the length field is
/// incomplete, or longer than a real client would send.
fn value_bytes(bytes: &[u8]) -> Option<usize> {
    match bytes.first()? & 0x7f {
        0x7f => integer_rest(&bytes[1..]).map(|(rest_bytes, rest)| 1 + rest_bytes + 0x7f + rest),
        length => Some(1 + usize::from(length)),
    }
}

/// The continuation of an HPACK integer: how many bytes it has, and what they add to the prefix (RFC 7541, section
/// 5.1).
fn integer_rest(bytes: &[u8]) -> Option<(usize, usize)> {
    let last = bytes.iter().take(4).position(|byte| byte & 0x80 == 0)?;
    let rest = bytes[..=last].iter().rev().fold(0, |rest, byte| rest << 7 | usize::from(byte & 0x7f));
    Some((last + 1, rest))
}

impl From<AfterSkipped> for BlockPart {
    fn from(next: AfterSkipped) -> Self {
        match next {
            AfterSkipped::Representation => BlockPart::Representation,
            AfterSkipped::Value => BlockPart::Length { of: FieldString::Value },
        }
    }
}

/// The part that follows the first byte of a field (RFC 7541, section 6).
fn representation(byte: u8) -> BlockPart {
    let (index, index_max, then) = match byte {
        0x80.. => (byte & 0x7f, 0x7f, AfterSkipped::Representation), // indexed
        0x40.. => (byte & 0x3f, 0x3f, AfterSkipped::Value),          // literal, to be indexed
        0x20.. => (byte & 0x1f, 0x1f, AfterSkipped::Representation), // size of the dynamic table
        _ => (byte & 0x0f, 0x0f, AfterSkipped::Value),               // literal, not or never to be indexed
    };
    match (then, index) {
        (_, index) if index == index_max => BlockPart::Integer { then },
        (AfterSkipped::Value, 0) => BlockPart::Length { of: FieldString::Name },
        (AfterSkipped::Value, AUTHORITY_INDEX) => BlockPart::Authority,
        _ => then.into(),
    }
}

/// The part that follows the length of a string.
fn text(of: FieldString, coded: bool, length: u32) -> BlockPart {
    match of {
        FieldString::Name if length as usize == authority_name(coded).len() => BlockPart::Name { coded, seen: 0 },
        FieldString::Name => skip(length, AfterSkipped::Value),
        FieldString::Value => skip(length, AfterSkipped::Representation),
    }
}

fn skip(left: u32, then: AfterSkipped) -> BlockPart {
    if left == 0 { then.into() } else { BlockPart::Skip { left, then } }
}

fn authority_name(coded: bool) -> &'static [u8] {
    if coded { AUTHORITY_CODED } else { AUTHORITY }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `http://127.0.0.1:40085` as etcdctl sends it, with its length, and the replacement.
    const CODED: &[u8] = b"\x90\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x34\x00\x3c\xdf";
    const CODED_REPAIRED: &[u8] = b"\x10xxxxxxxxxxxxxxxx";

    fn walked(block: &[u8]) -> (Vec<u8>, Option<String>) {
        let mut bytes = block.to_vec();
        let in_frame = bytes.len();
        let mut walker = BlockWalker::new();
        assert_eq!(walker.walk(&mut bytes, in_frame), in_frame);
        (bytes, walker.take_replaced())
    }

    #[test]
    fn an_invalid_authority_is_replaced_in_every_encoding_and_other_fields_stay() {
        let plain: &[u8] = b"\x0ahttp://a:1";
        let plain_repaired: &[u8] = b"\x0axxxxxxxxxx";
        let long = [b"\x7f\x79https://".as_slice(), &[b'x'; 240]].concat();
        let long_repaired = [b"\x7f\x79".as_slice(), &[b'x'; 248]].concat();
        let name_coded = [b"\x40\x88".as_slice(), AUTHORITY_CODED].concat();
        /// A description, the bytes before the value, the value, and what the value becomes.
        type Case<'a> = (&'a str, &'a [u8], &'a [u8], &'a [u8]);
        let cases: [Case<'_>; 25] = [
            ("to be indexed", b"\x41", plain, plain_repaired),
            ("not to be indexed", b"\x01", plain, plain_repaired),
            ("never to be indexed", b"\x11", plain, plain_repaired),
            ("coded", b"\x41", CODED, CODED_REPAIRED),
            ("length of two bytes", b"\x41", &long, &long_repaired),
            ("name spelled out", b"\x00\x0a:authority", plain, plain_repaired),
            ("name spelled out, coded", &name_coded, CODED, CODED_REPAIRED),
            ("after indexed ones", b"\x83\x86\xff\x05", plain, plain),
            ("after indexed ones and a literal's index", b"\x83\x86\xff\x05\x41", plain, plain_repaired),
            ("after a new table size", b"\x3f\xe1\x1f\x20\x41", plain, plain_repaired),
            ("after a literal", b"\x44\x04/a/b\x41", plain, plain_repaired),
            ("after a literal of a large index", b"\x7f\x83\x01\x02xx\x0f\x2f\x01x\x41", plain, plain_repaired),
            ("after a literal with a name", b"\x40\x01n\x01v\x00\x00\x00\x41", plain, plain_repaired),
            ("after a name as long", b"\x40\x0a:authoritx\x01v\x41", plain, plain_repaired),
            ("another name", b"\x44", plain, plain),
            ("another name as long", b"\x40\x0a:authoritx", plain, plain),
            ("an authority indeed", b"\x41", b"\x07http:80", b"\x07http:80"),
            ("an address", b"\x41", b"\x0a[::1]:2379", b"\x0a[::1]:2379"),
            ("several endpoints", b"\x41", b"\x07a:1,b:1", b"\x07xxxxxxx"),
            ("a path", b"\x41", b"\x0c/run/etcd.so", b"\x0cxxxxxxxxxxxx"),
            ("not even text", b"\x41", b"\x02\xff\x00", b"\x02xx"),
            ("coded, and not even text", b"\x41", b"\x83\xff\xfe\x1f", b"\x03xxx"),
            ("no value", b"\x41\x00\x41\x80\x41", plain, plain_repaired),
            ("an absurd length", b"\x41\x7f\xff\xff\xff\xff\x01\x41", plain, plain),
            ("a length beyond the frame", b"\x41\x7f\x41", plain, plain),
        ];
        for (what, before, value, repaired) in cases {
            let (found, _) = walked(&[before, value, b"\x83\x84"].concat());
            assert_eq!(found, [before, repaired, b"\x83\x84"].concat(), "{what}");
        }
    }

    #[test]
    fn the_replaced_authority_can_be_read() {
        for (block, sent) in [
            (&b"\x41\x05a b:1"[..], Some("a b:1")),
            (&[b"\x41", CODED].concat(), Some("http://127.0.0.1:40085")),
            (b"\x41\x22#initially=[http://127.0.0.1:2379]", Some("#initially=[http://127.0.0.1:2379]")),
            (b"\x41\x03a:1", None),
        ] {
            assert_eq!(walked(block).1.as_deref(), sent);
        }
    }

    #[test]
    fn an_incomplete_authority_must_be_passed_again_unless_its_frame_ends() {
        let block = *b"\x83\x41\x09http://a:";
        for shown in 3..block.len() {
            let mut walker = BlockWalker::new();
            let mut bytes = block;
            let done = walker.walk(&mut bytes[..shown], block.len());
            assert_eq!((done, &bytes), (2, &block), "{shown} bytes shown");
            assert_eq!(walker.walk(&mut bytes[done..], block.len() - done), block.len() - done);
            assert_eq!(&bytes, b"\x83\x41\x09xxxxxxxxx");
        }
        // Here the frame ends before the authority does.
        let mut walker = BlockWalker::new();
        let mut bytes = block;
        assert_eq!(walker.walk(&mut bytes[..9], 9), 9);
        assert_eq!(walker.walk(&mut bytes[9..], 3), 3);
        assert_eq!(bytes, block);
    }
}
