//! The file of the discovery server. Each line is a record in JSON after its checksum:
//!
//! ```text
//! 5f2b1c07 {"token":{"token":"…","size":3,"index":1,"at_secs":0}}
//! ```
//!
//! A line is synced before the server acts on it, and before the next one is written. So after a crash only the last
//! line can be incomplete, and no client was told of it. The file is written anew at each start, and when most of it is
//! outdated.
//!
//! The store (`store`) reads the file at the start, and appends each change on a worker.

use std::io;
use std::path::{Path, PathBuf};

use quorate_runtime::Rt;
use quorate_runtime::disk::{File, FileLock, OpenMode, parent_dir, read_file};

use super::registry::RegistryRecord;

const FILE: &str = "discovery.log";
const NEW_FILE: &str = "discovery.log.new";
const LOCK: &str = "discovery.lock";

/// The file must grow by at least this many bytes before it is written anew.
const GROWTH_BYTES_MIN: u64 = 1 << 20;

/// The discovery server's file, open for appending.
pub struct RegistryJournal {
    rt: Rt,
    dir: PathBuf,
    file: Box<dyn File>,
    len_bytes: u64,
    /// The length of the file when it was last written anew.
    base_bytes: u64,
    _lock: Box<dyn FileLock>,
}

/// Reads the records in `dir`, which is created if it is missing. Locks the directory against other servers.
///
/// # Errors
/// Another server uses the directory, or the file is damaged or cannot be read. The text names the file.
pub fn open(rt: &Rt, dir: &Path) -> Result<(Vec<RegistryRecord>, Box<dyn FileLock>), String> {
    let at = |path: &Path, error: io::Error| format!("{}: {error}", path.display());
    rt.create_dir_all(dir).map_err(|error| at(dir, error))?;
    let lock_path = dir.join(LOCK);
    let lock = rt.lock_exclusive(&lock_path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => format!("{} is locked: another discovery server uses it", dir.display()),
        _ => at(&lock_path, error),
    })?;
    let path = dir.join(FILE);
    let records = match read_file(&**rt, &path) {
        Ok(contents) => read(&contents).map_err(|line| {
            format!("{}: line {line} is damaged: restore the file, or start on another --data-dir", path.display())
        })?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(at(&path, error)),
    };
    Ok((records, lock))
}

/// Reads all lines, without an incomplete last one. The error is the number of a damaged line.
pub fn read(contents: &[u8]) -> Result<Vec<RegistryRecord>, usize> {
    let mut records = Vec::new();
    let lines: Vec<&[u8]> = contents.split(|byte| *byte == b'\n').collect();
    for (at, line) in lines.iter().enumerate() {
        match read_line(line) {
            Some(record) => records.push(record),
            // No intact line follows, so this is the incomplete last write.
            None if lines[at + 1..].iter().all(|line| read_line(line).is_none()) => break,
            None => return Err(at + 1),
        }
    }
    Ok(records)
}

fn read_line(line: &[u8]) -> Option<RegistryRecord> {
    let (checksum, json) = line.split_at_checked(9)?;
    let checksum = u32::from_str_radix(std::str::from_utf8(checksum).ok()?.strip_suffix(' ')?, 16).ok()?;
    (crc32c::crc32c(json) == checksum).then(|| serde_json::from_slice(json).ok()).flatten()
}

fn write_line(record: &RegistryRecord) -> Vec<u8> {
    let json = serde_json::to_string(record).expect("text and numbers can be encoded");
    format!("{:08x} {json}\n", crc32c::crc32c(json.as_bytes())).into_bytes()
}

impl RegistryJournal {
    /// Replaces the file in `dir` by one with these records.
    pub fn create(rt: &Rt, dir: &Path, records: &[RegistryRecord], lock: Box<dyn FileLock>) -> io::Result<Self> {
        let (file, len_bytes) = replace(rt, dir, records)?;
        Ok(Self { rt: rt.clone(), dir: dir.to_owned(), file, len_bytes, base_bytes: len_bytes, _lock: lock })
    }

    /// Appends a record, and returns when it is on disk. After an error the file must not be used any more.
    pub fn append(&mut self, record: &RegistryRecord) -> io::Result<()> {
        let line = write_line(record);
        self.file.write_all_at(&line, self.len_bytes)?;
        self.file.sync_data()?;
        self.len_bytes += line.len() as u64;
        Ok(())
    }

    /// True if the file has grown to more than twice its length after the last rewrite, plus `GROWTH_BYTES_MIN`. Most
    /// of it is then assumed to be outdated.
    pub fn is_long(&self) -> bool {
        self.len_bytes > 2 * self.base_bytes + GROWTH_BYTES_MIN
    }

    /// Writes the file anew with these records.
    pub fn shorten(&mut self, records: &[RegistryRecord]) -> io::Result<()> {
        (self.file, self.len_bytes) = replace(&self.rt, &self.dir, records)?;
        self.base_bytes = self.len_bytes;
        Ok(())
    }
}

fn replace(rt: &Rt, dir: &Path, records: &[RegistryRecord]) -> io::Result<(Box<dyn File>, u64)> {
    let (new, path) = (dir.join(NEW_FILE), dir.join(FILE));
    let contents: Vec<u8> = records.iter().flat_map(write_line).collect();
    let file = rt.open(&new, OpenMode::OpenOrCreate)?;
    file.set_len(0)?;
    file.write_all_at(&contents, 0)?;
    file.sync_all()?;
    rt.rename(&new, &path)?;
    rt.sync_dir(dir)?;
    rt.sync_dir(&parent_dir(dir))?;
    Ok((file, contents.len() as u64))
}

#[cfg(test)]
mod tests {
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;

    fn time(at_secs: u64) -> RegistryRecord {
        RegistryRecord::Time { at_secs }
    }

    #[test]
    fn an_incomplete_last_line_is_dropped_and_other_damage_is_refused() {
        let contents: Vec<u8> = (1..=3).flat_map(|at| write_line(&time(at))).collect();
        assert_eq!(read(&contents), Ok(vec![time(1), time(2), time(3)]));
        let last = contents.len() - write_line(&time(3)).len();
        for cut in last..contents.len() - 1 {
            assert_eq!(read(&contents[..cut]), Ok(vec![time(1), time(2)]), "{cut}");
        }
        let mut zeros = contents[..last + 10].to_vec();
        zeros.extend([0; 100]);
        assert_eq!(read(&zeros), Ok(vec![time(1), time(2)]));
        let mut damaged = contents.clone();
        damaged[12] ^= 1;
        assert_eq!(read(&damaged), Err(1));
    }

    #[test]
    fn records_survive_a_restart_and_a_second_server_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("data");
        TokioRuntime::run(1, |rt| async move {
            let (records, lock) = open(&rt, &dir).unwrap();
            assert_eq!(records, []);
            let mut journal = RegistryJournal::create(&rt, &dir, &[time(1)], lock).unwrap();
            journal.append(&time(2)).unwrap();
            assert!(open(&rt, &dir).err().unwrap().contains("another discovery server"));
            journal.shorten(&[time(2)]).unwrap();
            journal.append(&time(3)).unwrap();
            drop(journal);
            assert_eq!(open(&rt, &dir).unwrap().0, [time(2), time(3)]);
        });
    }
}
