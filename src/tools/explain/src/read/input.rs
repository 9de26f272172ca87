//! Turns files into lines of bounded length: plain or gzipped ones, archives, and the exports of collectors.

use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use encoding_rs::UTF_8;
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;

use super::export;

/// The rest of a longer line is skipped.
const LINE_BYTES_MAX: usize = 16 << 10;

/// Links to directories are followed to this depth, which ends a cycle of links.
const DEPTH_MAX: usize = 6;

/// So many bytes show what a file is.
const HEAD_BYTES: u64 = 4096;

/// The first bytes of files that are not text, and what to do with them.
const OTHER_FORMATS: [(&[u8], &str); 5] = [
    (b"\x28\xb5\x2f\xfd", "it is compressed with zstd: unpack it first"),
    (b"\xfd7zXZ", "it is compressed with xz: unpack it first"),
    (b"BZh9", "it is compressed with bzip2: unpack it first"),
    (b"PK\x03\x04", "it is a zip archive: unpack it first"),
    (b"LPKSHHRH", "it is a binary journal: export it with `journalctl --file`"),
];

/// Adds `path` with its size to `files`, or all files below it in the order of their names.
pub fn list(path: &Path, depth: usize, files: &mut Vec<(PathBuf, u64)>) -> io::Result<()> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_dir() {
        // A pipe is read only if it was named: in a directory it might never end.
        if depth == 0 || metadata.is_file() {
            files.push((path.to_owned(), metadata.len()));
        }
    } else if depth < DEPTH_MAX || !path.is_symlink() {
        let mut paths = std::fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        paths.retain(|path| path.exists());
        paths.iter().try_for_each(|path| list(path, depth + 1, files))?;
    }
    Ok(())
}

/// A file without its compression. Text that had a byte order mark is UTF-8.
pub enum Content<'a> {
    Text(Box<dyn Read + 'a>),
    Archive(Box<tar::Archive<Box<dyn Read + 'a>>>),
}

/// The first bytes of `source`, and a reader of all of it. An error is left to that reader.
fn peek<'a>(mut source: impl Read + 'a) -> (Vec<u8>, Box<dyn Read + 'a>) {
    struct Failing(Option<io::Error>);
    impl Read for Failing {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            self.0.take().map_or(Ok(0), Err)
        }
    }
    let mut head = Vec::new();
    let error = source.by_ref().take(HEAD_BYTES).read_to_end(&mut head).err();
    (head.clone(), Box::new(io::Cursor::new(head).chain(Failing(error)).chain(source)))
}

/// Finds out what `source` is.
pub fn open(source: &mut dyn Read) -> io::Result<Content<'_>> {
    let (mut head, mut whole) = peek(source);
    if head.starts_with(b"\x1f\x8b") {
        (head, whole) = peek(MultiGzDecoder::new(whole));
    }
    if let Some((_, advice)) = OTHER_FORMATS.iter().find(|(magic, _)| head.starts_with(magic)) {
        return Err(io::Error::other(*advice));
    }
    if head.get(257..262) == Some(b"ustar") {
        return Ok(Content::Archive(Box::new(tar::Archive::new(whole))));
    }
    // A bundle may have a program or a database, and those have etcd's words too.
    let is_binary = head.starts_with(b"\x7fELF") || head.get(16..20) == Some(b"\xed\xda\x0c\xed");
    let text = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(whole);
    Ok(Content::Text(if is_binary { Box::new(io::empty()) } else { Box::new(WithoutZeros(text)) }))
}

/// A crash or `copytruncate` leaves zeros in a log.
struct WithoutZeros<R>(R);

impl<R: Read> Read for WithoutZeros<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.0.read(buffer)?;
            if memchr::memchr(0, &buffer[..length]).is_none() {
                return Ok(length);
            }
            let kept: Vec<u8> = buffer[..length].iter().copied().filter(|byte| *byte != 0).collect();
            if !kept.is_empty() {
                buffer[..kept.len()].copy_from_slice(&kept);
                return Ok(kept.len());
            }
        }
    }
}

/// Calls `take` with the number and the text of each line that is not empty, or of each record of a JSON document. After
/// an error, all lines before it have been taken.
pub fn each_line(source: &mut dyn Read, take: &mut dyn FnMut(u64, &str)) -> io::Result<()> {
    let (head, whole) = peek(source);
    let mut whole = BufReader::new(whole);
    let text = String::from_utf8_lossy(&head);
    // A document may have been pasted with a comment or a fence.
    let remarks =
        text.split_inclusive('\n').take_while(|line| ["```", "#", "//"].iter().any(|mark| line.starts_with(mark)));
    let (above, bytes) = remarks.fold((0, 0), |(lines, bytes), line| (lines + 1, bytes + line.len()));
    if export::is_document(&text[bytes..]) {
        (0..above).try_for_each(|_| whole.skip_until(b'\n').map(drop))?;
        let mut number = 0;
        let records = export::each_record(&mut whole, &mut |record| {
            number += 1;
            take(number, record);
        });
        return split(&mut whole, &mut |line, text| take(number + line, text)).and(records);
    }
    let Some((separator, above)) = export::table(&text) else { return split(&mut whole, take) };
    (0..above).try_for_each(|_| whole.skip_until(b'\n').map(drop))?;
    export::each_row(&mut whole, separator, &mut |line, record| take(above as u64 + line, record))
}

fn split(source: &mut dyn Read, take: &mut dyn FnMut(u64, &str)) -> io::Result<()> {
    let mut give = |number: u64, line: &[u8]| {
        // Files may have been joined, so any line can begin with a mark.
        match UTF_8.decode_with_bom_removal(line).0.trim_ascii() {
            "" => {}
            text => take(number, text),
        }
    };
    let (mut buffer, mut line) = (vec![0; 256 << 10], Vec::new());
    let (mut number, mut after_return) = (1, false);
    loop {
        let length = match source.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(length @ 1..) => length,
            end => {
                give(number, &line);
                return end.map(drop);
            }
        };
        let mut rest = &buffer[..length];
        while !rest.is_empty() {
            let end = memchr::memchr2(b'\n', b'\r', rest);
            let part = &rest[..end.unwrap_or(rest.len())];
            line.extend_from_slice(&part[..part.len().min(LINE_BYTES_MAX - line.len())]);
            let Some(end) = end else { break };
            give(number, &line);
            number += u64::from(!(after_return && rest[end] == b'\n' && line.is_empty()));
            after_return = rest[end] == b'\r';
            line.clear();
            rest = &rest[end + 1..];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(mut file: &[u8]) -> Vec<String> {
        let Ok(Content::Text(mut text)) = open(&mut file) else { panic!("it is not text") };
        let mut lines = Vec::new();
        each_line(&mut text, &mut |_, line| lines.push(line.to_owned())).unwrap();
        lines
    }

    #[test]
    fn text_outside_ascii_is_the_same_in_each_encoding() {
        // The code of `上` contains the byte of a line feed.
        let expected = ["name = größe-上海", "😀 ÿ"].repeat(1000);
        let marked = format!("\u{feff}{}\r\n", expected.join("\r\n"));
        let wide = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(bytes));
        for file in [marked.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
            assert_eq!(lines(&file), expected);
            assert_eq!(lines(&file.repeat(2)), expected.repeat(2));
        }
    }

    #[test]
    fn the_zeros_of_a_crash_are_skipped() {
        assert_eq!(lines(b"\0\0\0first\n\0\0second \xff\n"), ["first", "second \u{fffd}"]);
    }
}
