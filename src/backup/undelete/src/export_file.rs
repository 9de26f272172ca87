//! The file of `export` and `import`. docs/format.md describes it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::Bytes;
use prost::Message;
use quorate_proto::mvccpb::KeyValue;
use quorate_types::io_error_text;

use crate::past::UndeleteError;

const MAGIC: &[u8; 4] = b"QREX";
const VERSION: u32 = 1;
const START_BYTES: usize = 8;

/// The kinds of blocks.
const HEAD: u8 = 1;
const PAGE: u8 = 2;
const END: u8 = 3;

/// The kind and the length before a block's body.
const FRAME_BYTES: usize = 5;
const CHECKSUM_BYTES: usize = 4;
/// So that a damaged length cannot take all memory.
const BODY_BYTES_MAX: usize = 256 << 20;

/// What a file was exported from.
#[derive(Clone, PartialEq, Message)]
pub struct ExportHead {
    /// All keys begin with this. It is not empty.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The revision at which the keys were read.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The cluster's id; 0 if it is unknown, as for a snapshot.
    #[prost(uint64, tag = "3")]
    pub cluster_id: u64,
}

/// Some keys, in order.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Page {
    /// Encoded `KeyValue`s, as servers send them.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub pairs: Vec<Bytes>,
    /// The granted TTL of each lease of these keys, in seconds; 0 if the lease had ended.
    #[prost(btree_map = "int64, int64", tag = "2")]
    pub ttls: BTreeMap<i64, i64>,
}

#[derive(Clone, PartialEq, Message)]
struct End {
    #[prost(uint64, tag = "1")]
    keys: u64,
}

fn start() -> Vec<u8> {
    [*MAGIC, VERSION.to_be_bytes()].concat()
}

/// Writes a file from its head to its end.
pub(crate) struct FileWriter<'a> {
    out: &'a mut dyn Write,
    checksum: u32,
    keys: u64,
}

impl<'a> FileWriter<'a> {
    pub fn begin(out: &'a mut dyn Write, head: &ExportHead) -> Result<Self, UndeleteError> {
        out.write_all(&start()).map_err(unwritten)?;
        let mut writer = Self { out, checksum: crc32c::crc32c(&start()), keys: 0 };
        writer.block(HEAD, head).map(|()| writer)
    }

    pub fn page(&mut self, page: &Page) -> Result<(), UndeleteError> {
        self.keys += page.pairs.len() as u64;
        self.block(PAGE, page)
    }

    pub fn end(mut self) -> Result<(), UndeleteError> {
        self.block(END, &End { keys: self.keys })
    }

    fn block(&mut self, kind: u8, body: &impl Message) -> Result<(), UndeleteError> {
        let len = body.encoded_len();
        if len > BODY_BYTES_MAX {
            return Err(UndeleteError::Other("a value has more than 256 MiB, which an export cannot hold".to_owned()));
        }
        let mut block = Vec::with_capacity(FRAME_BYTES + len + CHECKSUM_BYTES);
        block.push(kind);
        block.extend((len as u32).to_be_bytes());
        body.encode(&mut block).expect("a vector grows");
        self.checksum = crc32c::crc32c_append(self.checksum, &block);
        block.extend(self.checksum.to_be_bytes());
        self.out.write_all(&block).map_err(unwritten)
    }
}

fn unwritten(error: io::Error) -> UndeleteError {
    UndeleteError::Other(format!("cannot write the file: {}", io_error_text(&error)))
}

trait Source: Read + Seek {}
impl<T: Read + Seek> Source for T {}

/// A file whose checksums were right when it was opened. Each later reading checks them again.
pub struct ExportFile {
    source: RefCell<Box<dyn Source>>,
    /// The name in errors.
    name: String,
    len_bytes: u64,
    first_page: Position,
    /// Where the keys are from.
    pub head: ExportHead,
    /// The number of keys.
    pub keys: u64,
}

/// The start of a block, with the checksum before it.
#[derive(Clone, Copy, Default)]
struct Position {
    offset: u64,
    checksum: u32,
}

impl ExportFile {
    /// True if a file with these first bytes is an export of any version.
    pub fn is_start(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }

    /// Reads the whole file once. `name` is for errors.
    pub fn open(mut source: impl Read + Seek + 'static, name: &str) -> Result<Self, UndeleteError> {
        let (len_bytes, mut first) = (source.seek(SeekFrom::End(0)), Vec::new());
        let len_bytes = len_bytes.map_err(|error| unread(name, &error))?;
        let read = source.rewind().and_then(|()| (&mut source).take(START_BYTES as u64).read_to_end(&mut first));
        read.map_err(|error| unread(name, &error))?;
        if first != start() {
            return Err(UndeleteError::Other(match first.strip_prefix(MAGIC).and_then(|rest| rest.try_into().ok()) {
                Some(version) => format!(
                    "{name} has the format {}, and this program reads the format {VERSION}: use a newer quoratectl",
                    u32::from_be_bytes(version)
                ),
                None => {
                    format!("{name} is not a file of `export`: a snapshot or an archive needs `export --from` first")
                }
            }));
        }
        let mut at = Position { offset: START_BYTES as u64, checksum: crc32c::crc32c(&first) };
        let (source, head) = (RefCell::new(Box::new(source) as Box<dyn Source>), ExportHead::default());
        let mut file = Self { source, name: name.to_owned(), len_bytes, first_page: at, head, keys: 0 };
        file.head = match file.block(&mut at)? {
            (HEAD, body) => ExportHead::decode(body).ok().filter(|head| !head.prefix.is_empty()),
            _ => None,
        }
        .ok_or_else(|| file.damaged("it has no head"))?;
        file.first_page = at;
        loop {
            match file.block(&mut at)? {
                (PAGE, _) => {}
                (END, body) if at.offset == len_bytes => {
                    file.keys = End::decode(body).map_err(|_| file.damaged("its end is not valid"))?.keys;
                    return Ok(file);
                }
                (END, _) => return Err(file.damaged(&format!("other data follows its end at byte {}", at.offset))),
                _ => return Err(file.damaged(&format!("the block before byte {} is unknown", at.offset))),
            }
        }
    }

    /// The keys page by page, in order, with the TTLs of their leases.
    pub(crate) fn pages(&self) -> impl Iterator<Item = Result<(Vec<KeyValue>, BTreeMap<i64, i64>), UndeleteError>> {
        let (mut at, mut last, mut count) = (self.first_page, Bytes::new(), 0);
        let mut next = move || {
            let offset = at.offset;
            let invalid = || self.damaged(&format!("the keys at byte {offset} are not valid"));
            let Page { pairs, ttls } = match self.block(&mut at)? {
                (PAGE, body) => Page::decode(body).map_err(|_| invalid())?,
                _ if count == self.keys => return Ok(None),
                _ => return Err(self.damaged(&format!("it has {count} of {} keys", self.keys))),
            };
            let pairs =
                pairs.into_iter().map(KeyValue::decode).collect::<Result<Vec<_>, _>>().map_err(|_| invalid())?;
            let is_valid = |pair: &KeyValue| {
                pair.key.starts_with(&self.head.prefix) && (pair.lease == 0 || ttls.contains_key(&pair.lease))
            };
            let is_sorted = pairs.first().is_some_and(|first| first.key > last)
                && pairs.is_sorted_by(|one, next| one.key < next.key);
            if !is_sorted || !pairs.iter().all(is_valid) {
                return Err(invalid());
            }
            (last, count) = (pairs[pairs.len() - 1].key.clone(), count + pairs.len() as u64);
            Ok(Some((pairs, ttls)))
        };
        std::iter::from_fn(move || next().transpose())
    }

    /// Reads the kind and the body of the block at `at`, and moves `at` to the next one.
    fn block(&self, at: &mut Position) -> Result<(u8, Bytes), UndeleteError> {
        let (mut source, mut frame) = (self.source.borrow_mut(), [0; FRAME_BYTES]);
        let cut = || self.damaged(&format!("the block at byte {} is cut off", at.offset));
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof => cut(),
            _ => unread(&self.name, &error),
        };
        source.seek(SeekFrom::Start(at.offset)).and_then(|_| source.read_exact(&mut frame)).map_err(failed)?;
        let [kind, len @ ..] = frame;
        let len = u32::from_be_bytes(len) as usize;
        let end = at.offset + (FRAME_BYTES + len + CHECKSUM_BYTES) as u64;
        if len > BODY_BYTES_MAX || end > self.len_bytes {
            return Err(cut());
        }
        let mut body = vec![0; len + CHECKSUM_BYTES];
        source.read_exact(&mut body).map_err(failed)?;
        let checksum = crc32c::crc32c_append(crc32c::crc32c_append(at.checksum, &frame), &body[..len]);
        if body[len..] != checksum.to_be_bytes() {
            return Err(self.damaged(&format!("the block at byte {} has a wrong checksum", at.offset)));
        }
        *at = Position { offset: end, checksum };
        Ok((kind, Bytes::from(body).slice(..len)))
    }

    fn damaged(&self, why: &str) -> UndeleteError {
        UndeleteError::Other(format!("{} is damaged or incomplete, as {why}: copy or export it again", self.name))
    }
}

fn unread(name: &str, error: &io::Error) -> UndeleteError {
    UndeleteError::Other(format!("cannot read {name}: {}", io_error_text(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &[u8] = include_bytes!("../fixtures/format-1.export");

    type Pages = Vec<(Vec<KeyValue>, BTreeMap<i64, i64>)>;

    fn read(bytes: &[u8]) -> Result<(ExportHead, Pages), String> {
        let file = ExportFile::open(io::Cursor::new(bytes.to_vec()), "f").map_err(|error| error.to_string())?;
        let pages = file.pages().collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        Ok((file.head, pages))
    }

    fn written(head: &ExportHead, pages: &Pages) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = FileWriter::begin(&mut bytes, head).unwrap();
        for (pairs, ttls) in pages {
            let pairs = pairs.iter().map(|pair| pair.encode_to_vec().into()).collect();
            writer.page(&Page { pairs, ttls: ttls.clone() }).unwrap();
        }
        writer.end().unwrap();
        bytes
    }

    #[test]
    fn the_first_format_is_read_and_written() {
        let (head, pages) = read(FIXTURE).unwrap();
        assert_eq!((&head.prefix[..], head.revision), (&b"/t/"[..], 4));
        let [(pairs, ttls)] = &pages[..] else { panic!("{pages:?}") };
        let found = Vec::from_iter(pairs.iter().map(|pair| (&pair.key[..], &pair.value[..], ttls.get(&pair.lease))));
        assert_eq!(
            found,
            [(&b"/t/a"[..], &b"1"[..], None), (b"/t/ended", b"3", Some(&0)), (b"/t/leased", b"2", Some(&600))]
        );
        assert_eq!(written(&head, &pages), FIXTURE);
    }

    #[test]
    fn each_cut_and_each_changed_bit_is_refused_when_the_file_is_opened() {
        let opens = |bytes: &[u8]| ExportFile::open(io::Cursor::new(bytes.to_vec()), "f").is_ok();
        for at in 0..FIXTURE.len() {
            assert!(!opens(&FIXTURE[..at]), "cut at {at}");
            for bit in 0..8 {
                let mut changed = FIXTURE.to_vec();
                changed[at] ^= 1 << bit;
                assert!(!opens(&changed), "bit {bit} of byte {at}");
            }
        }
        assert!(read(&FIXTURE.repeat(2)).unwrap_err().contains("other data follows"));
        assert!(read(b"QREX\0\0\0\x02").unwrap_err().contains("has the format 2"));
        assert!(read(b"{}").unwrap_err().contains("not a file of `export`"));
    }

    #[test]
    fn keys_out_of_order_or_outside_the_prefix_are_refused() {
        let (head, pages) = read(FIXTURE).unwrap();
        let harms: [fn(&mut Pages); 5] = [
            |pages| pages[0].0.reverse(),
            |pages| pages.push(pages[0].clone()),
            |pages| pages[0].0[2].key = "/u/other".into(),
            |pages| pages[0].1.clear(),
            |pages| pages[0].0.clear(),
        ];
        for harm in harms {
            let mut harmed = pages.clone();
            harm(&mut harmed);
            assert!(read(&written(&head, &harmed)).unwrap_err().contains("are not valid"), "{harmed:?}");
        }
    }
}
