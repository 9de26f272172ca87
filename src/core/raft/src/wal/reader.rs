//! Reads one segment, record by record, through a window.
//!
//! A window is one buffer that holds many records. The reader returns slices of it, so no entry is copied, and an entry
//! that the caller keeps holds no more memory than its window. The reader compares each length in the file with the
//! length of the file before it allocates.
//!
//! Recovery (`recover`, `tail`) and the reader of old entries (`entries`) read all segments through it.

use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use quorate_runtime::disk::{File, OpenMode};
use quorate_runtime::{Rt, mark, tunable};

use super::WalError;
use super::record::{FRAME_BYTES, LengthField, Record, RecordType};

/// The size of a window: large enough to need few reads, small enough that one kept entry does not hold much memory.
const WINDOW_BYTES: u64 = 256 << 10;

/// The result of reading at the reader's offset.
#[derive(Debug)]
pub(super) enum NextRecord {
    /// An intact record. The reader's offset is now at its end.
    Record(Record),
    /// No further record: the file ends, or the next length field is zero. The reader has not moved.
    End,
    /// Bytes that are not a record, or whose checksum does not continue the chain. The text says what is wrong. The
    /// reader has not moved.
    Bad(String),
}

/// One open segment.
pub(super) struct SegmentReader {
    path: PathBuf,
    file: Box<dyn File>,
    len_bytes: u64,
    offset_bytes: u64,
    window: Bytes,
    window_at: u64,
}

impl SegmentReader {
    /// Opens the segment at `path`, with the offset at its first record.
    pub(super) fn open(rt: &Rt, path: &Path, mode: OpenMode) -> Result<Self, WalError> {
        let file = rt.open(path, mode).map_err(WalError::io("open", path))?;
        let len_bytes = file.len_bytes().map_err(WalError::io("read the length of", path))?;
        Ok(Self { path: path.to_path_buf(), file, len_bytes, offset_bytes: 0, window: Bytes::new(), window_at: 0 })
    }

    /// The path of the segment.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The length that the file had when it was opened.
    pub(super) fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    /// From here on the file has only zeros that were never written.
    pub(super) fn written_len_bytes(&self) -> Result<u64, WalError> {
        self.file.written_len_bytes().map_err(WalError::io("measure", &self.path))
    }

    /// Where the next record begins.
    pub(super) fn offset_bytes(&self) -> u64 {
        self.offset_bytes
    }

    /// Continues at `offset_bytes`, the end of a record that an earlier reader has verified.
    pub(super) fn skip_to(&mut self, offset_bytes: u64) {
        assert!(offset_bytes <= self.len_bytes, "a segment is not cut before its last record");
        self.offset_bytes = offset_bytes;
    }

    /// Ends the reading and returns the open file, so that the writer can append to it.
    pub(super) fn into_file(self) -> Box<dyn File> {
        self.file
    }

    /// Reads the next record. Its checksum must continue `chain`, which is then set to that checksum. A crc record is
    /// returned unchecked: its correct value depends on its position in the log, which only the caller knows.
    pub(super) fn step(&mut self, chain: &mut Option<u32>) -> Result<NextRecord, WalError> {
        let left_bytes = self.len_bytes - self.offset_bytes;
        if left_bytes < FRAME_BYTES as u64 {
            return Ok(NextRecord::End);
        }
        let length_field = self.read(self.offset_bytes, FRAME_BYTES)?.get_u64_le();
        if length_field == 0 {
            return Ok(NextRecord::End);
        }
        let Some(frame) = LengthField::parse(length_field) else {
            return Ok(NextRecord::Bad(format!("{length_field:#x} is no record length")));
        };
        if frame.total_bytes() as u64 > left_bytes {
            return Ok(NextRecord::Bad(format!(
                "a record of {} bytes does not fit into the {left_bytes} left in the file",
                frame.record_bytes
            )));
        }
        let record_at = self.offset_bytes + FRAME_BYTES as u64;
        let Some(record) = Record::parse(&self.read(record_at, frame.record_bytes)?) else {
            return Ok(NextRecord::Bad("the record's fields are not those of a record".to_owned()));
        };
        if record.kind != Some(RecordType::Crc) {
            let Some(before) = *chain else {
                return Ok(NextRecord::Bad("the segment does not begin with a crc record".to_owned()));
            };
            let computed = crc32c::crc32c_append(before, &record.data);
            if computed != record.crc {
                return Ok(NextRecord::Bad(format!(
                    "crc mismatch: expected {:08x}, computed {computed:08x}",
                    record.crc
                )));
            }
            *chain = Some(computed);
        }
        self.offset_bytes += frame.total_bytes() as u64;
        Ok(NextRecord::Record(record))
    }

    /// Fills `buffer` from offset `at` without the window: for a caller that looks at many bytes and keeps none.
    pub(super) fn read_into(&self, buffer: &mut [u8], at: u64) -> Result<(), WalError> {
        self.file.read_exact_at(buffer, at).map_err(WalError::io("read", &self.path))
    }

    /// Returns `len_bytes` bytes at offset `at`, which the file must have.
    pub(super) fn read(&mut self, at: u64, len_bytes: usize) -> Result<Bytes, WalError> {
        let end = at + len_bytes as u64;
        assert!(end <= self.len_bytes, "lengths are checked against the file");
        if at < self.window_at || end > self.window_at + self.window.len() as u64 {
            if !self.window.is_empty() {
                mark!("log_read_in_windows");
            }
            let window_bytes = tunable!("log-window-bytes", WINDOW_BYTES, 512..=256 << 10).max(len_bytes as u64);
            let window_bytes = (self.len_bytes - at).min(window_bytes);
            // Both lengths were compared with the length of the file, so they fit into a `usize`.
            let mut window = vec![0; window_bytes as usize];
            self.file.read_exact_at(&mut window, at).map_err(WalError::io("read", &self.path))?;
            self.window = Bytes::from(window);
            self.window_at = at;
        }
        let start = (at - self.window_at) as usize;
        Ok(self.window.slice(start..start + len_bytes))
    }
}
