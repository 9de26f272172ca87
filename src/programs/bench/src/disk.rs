//! What a server takes of the disk: the writes that the block device counts, and the room of its files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::Context as _;

/// The unit of the kernel's counts, whatever the device's own sectors are.
const SECTOR_BYTES: u64 = 512;

/// Counters of a block device. They include the writes of all processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceCounts {
    /// Bytes written.
    pub written_bytes: u64,
    /// Requests to flush the device's cache. A device without a cache gets none.
    pub flushes: u64,
}

impl DeviceCounts {
    /// Writes out all that waits in the file system of `dir`, and reads the counters of its device. `None` if the file
    /// system has no block device of its own, like tmpfs, overlayfs and btrfs.
    pub fn after_sync(dir: &Path) -> anyhow::Result<Option<Self>> {
        let folder = File::open(dir).with_context(|| format!("cannot open {}", dir.display()))?;
        rustix::fs::syncfs(&folder).with_context(|| format!("cannot sync the file system of {}", dir.display()))?;
        let device = folder.metadata()?.dev();
        let path = format!("/sys/dev/block/{}:{}/stat", rustix::fs::major(device), rustix::fs::minor(device));
        match fs::read_to_string(&path) {
            Ok(stat) => Self::parse(&stat).map(Some).with_context(|| format!("{path} is not as expected")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {path}")),
        }
    }

    /// The fields are described in Linux's `Documentation/block/stat.rst`. Before 5.5 there is none for flushes.
    fn parse(stat: &str) -> Option<Self> {
        let field = |index: usize| stat.split_ascii_whitespace().nth(index)?.parse::<u64>().ok();
        Some(Self { written_bytes: field(6)? * SECTOR_BYTES, flushes: field(15).unwrap_or(0) })
    }

    /// What was counted after `earlier`.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            written_bytes: self.written_bytes.saturating_sub(earlier.written_bytes),
            flushes: self.flushes.saturating_sub(earlier.flushes),
        }
    }
}

/// The bytes that are allocated for the database of the member whose data directory is `member_dir`, as `du` counts.
pub fn database_bytes(member_dir: &Path) -> anyhow::Result<u64> {
    let snap = member_dir.join("member/snap");
    allocated_bytes(&snap).with_context(|| format!("cannot measure {}", snap.display()))
}

fn allocated_bytes(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    // The database has two names.
    let mut bytes = metadata.blocks() * SECTOR_BYTES / if metadata.is_dir() { 1 } else { metadata.nlink().max(1) };
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            match allocated_bytes(&entry?.path()) {
                // The server has just removed it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => bytes += result?,
            }
        }
    }
    Ok(bytes)
}

/// The bytes that are free in the file system of `dir`.
pub fn free_bytes(dir: &Path) -> anyhow::Result<u64> {
    let room = rustix::fs::statvfs(dir).with_context(|| format!("cannot find the free room in {}", dir.display()))?;
    Ok(room.f_bavail * room.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_counts_sectors_and_flushes() {
        let counts = DeviceCounts::parse(" 1 2 3 4  5 6 7 8  9 10 11  12 13 14 15  16 17\n");
        assert_eq!(counts, Some(DeviceCounts { written_bytes: 7 * 512, flushes: 16 }));
        assert_eq!(DeviceCounts::parse("1 2 3"), None);
    }

    #[test]
    fn holes_and_links_take_no_room() {
        let dir = tempfile::tempdir().unwrap();
        let snap = dir.path().join("member/snap");
        fs::create_dir_all(&snap).unwrap();
        File::create(snap.join("holes")).unwrap().set_len(1 << 30).unwrap();
        fs::write(snap.join("data"), vec![1; 1 << 20]).unwrap();
        std::os::unix::fs::symlink("data", snap.join("db")).unwrap();
        fs::hard_link(snap.join("data"), snap.join("again")).unwrap();
        let bytes = database_bytes(dir.path()).unwrap();
        assert!((1 << 20..2 << 20).contains(&bytes), "{bytes}");
    }
}
