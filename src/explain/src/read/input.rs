//! Turns files, plain or gzipped, into lines of bounded length.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;

/// The rest of a longer line is skipped.
const LINE_BYTES_MAX: usize = 16 << 10;

/// Directories are searched to this depth, which also ends a cycle of links.
const DEPTH_MAX: usize = 6;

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
    } else if depth < DEPTH_MAX {
        let mut paths = std::fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        paths.retain(|path| path.exists());
        paths.iter().try_for_each(|path| list(path, depth + 1, files))?;
    }
    Ok(())
}

/// Calls `take` with the number and the text of each line that is not empty. After an error, all lines before it have
/// been taken.
pub fn each_line(source: &mut dyn Read, take: &mut dyn FnMut(u64, &str)) -> io::Result<()> {
    let mut head = Vec::new();
    (&mut *source).take(8).read_to_end(&mut head)?;
    if let Some((_, advice)) = OTHER_FORMATS.iter().find(|(magic, _)| head.starts_with(magic)) {
        return Err(io::Error::other(*advice));
    }
    let mut whole = head.as_slice().chain(source);
    if head.starts_with(b"\x1f\x8b") { split(&mut MultiGzDecoder::new(whole), take) } else { split(&mut whole, take) }
}

fn split(source: &mut dyn Read, take: &mut dyn FnMut(u64, &str)) -> io::Result<()> {
    let mut give = |number: u64, line: &[u8]| {
        let line = line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(line).trim_ascii();
        match std::str::from_utf8(line) {
            Ok("") => {}
            Ok(text) => take(number, text),
            Err(_) => take(number, &String::from_utf8_lossy(line)),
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
        // A crash or `copytruncate` leaves zeros in a log. Without its zeros and its mark, UTF-16 is readable too.
        let cleaned: Vec<u8>;
        if memchr::memchr(0, rest).is_some() {
            cleaned = rest.iter().copied().filter(|byte| !matches!(byte, 0 | 0xfe | 0xff)).collect();
            rest = &cleaned;
        }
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
