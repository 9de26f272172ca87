//! The file `member/quorate.history`. It is apart from the database, because a repair needs it when that is unreadable.
//!
//! It has two copies, which are written in turn through a handle that stays open. So a save survives a crash, needs no
//! free space, and cannot reach a volume that was mounted over the directory meanwhile.
//!
//! After them come the spare copies of the other small files ([`Spare`]).

use std::io;
use std::path::PathBuf;

use quorate_runtime::Rt;
use quorate_runtime::disk::{File, OpenMode, read_file};
use quorate_types::lineage::Lineage;
use quorate_types::{ClusterId, MemberId};
use sha2::{Digest as _, Sha256};

use crate::config::MemberConfig;

/// Enough for the longest lineage.
const COPY_BYTES: usize = 12 << 10;
const FORMAT: &str = "1";
/// Also says that the database names its lineage. Only the first copy has it: release 0.4.0 reads the second one, and
/// overwrites both before it can install a database that names none.
const FORMAT_IN_DATABASE: &str = "2";

/// Where the file is.
pub fn path(config: &MemberConfig) -> PathBuf {
    config.member_dir().join("quorate.history")
}

pub(crate) fn checksum(text: &str) -> String {
    Sha256::digest(text)[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Empty if the file is missing.
fn content(rt: &Rt, config: &MemberConfig) -> io::Result<Vec<u8>> {
    match read_file(&**rt, &path(config)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read,
    }
}

fn decode(copy: &[u8]) -> Option<((MemberId, ClusterId), Lineage)> {
    let (sum, text) = str::from_utf8(copy).ok()?.trim_end().split_once(' ')?;
    let [format @ (FORMAT | FORMAT_IN_DATABASE), member, cluster, lineage] = Vec::from_iter(text.split(' '))[..] else {
        return None;
    };
    let [member, cluster] = [member, cluster].map(|id| u64::from_str_radix(id, 16).ok());
    let mut lineage = Lineage::decode(lineage)?;
    lineage.is_in_database = format == FORMAT_IN_DATABASE;
    (sum == checksum(text)).then_some(((MemberId(member?), ClusterId(cluster?)), lineage))
}

/// The saved lineage, with the member whose it is; `None` if the file is missing or damaged. Blocking.
pub fn read(rt: &Rt, config: &MemberConfig) -> io::Result<Option<((MemberId, ClusterId), Lineage)>> {
    Ok(content(rt, config)?.chunks(COPY_BYTES).find_map(decode))
}

/// True if the file has both copies, undamaged. Blocking.
pub fn is_whole(rt: &Rt, config: &MemberConfig) -> io::Result<bool> {
    Ok(content(rt, config)?.chunks_exact(COPY_BYTES).filter_map(decode).count() == 2)
}

/// A line that stands in for another file if that is damaged or removed. It is written after that file.
#[derive(Clone, Copy)]
pub(crate) enum Spare {
    /// The checksum of `quorate.archive`.
    Archive,
    /// The content of `quorate.mending`. It has no bound, so it comes last.
    Record,
}

impl Spare {
    fn offset_bytes(self) -> usize {
        2 * COPY_BYTES + if matches!(self, Self::Record) { 512 } else { 0 }
    }

    /// The line with its end; `None` if it was never written. Blocking.
    pub fn read(self, rt: &Rt, config: &MemberConfig) -> io::Result<Option<Vec<u8>>> {
        let content = content(rt, config)?;
        let rest = content.get(self.offset_bytes()..).unwrap_or_default();
        let line = rest.split_inclusive(|byte| *byte == b'\n').next();
        Ok(line.filter(|line| !line.starts_with(&[0; 8])).map(Vec::from))
    }

    /// Writes `line` durably, unless the directory has no lineage yet. Blocking.
    pub fn write(self, rt: &Rt, config: &MemberConfig, line: &str) -> io::Result<()> {
        if !rt.exists(&path(config))? || self.read(rt, config)?.as_deref() == Some(line.as_bytes()) {
            return Ok(());
        }
        let file = rt.open(&path(config), OpenMode::ReadWrite)?;
        file.write_all_at(line.as_bytes(), self.offset_bytes() as u64).and_then(|()| file.sync_data())
    }
}

/// The open file.
pub struct LineageFile {
    file: Box<dyn File>,
    owner: (MemberId, ClusterId),
}

impl LineageFile {
    /// Opens or creates the file. Blocking.
    pub fn open(rt: &Rt, config: &MemberConfig, owner: (MemberId, ClusterId)) -> io::Result<Self> {
        let file = rt.open(&path(config), OpenMode::OpenOrCreate)?;
        rt.sync_dir(&config.member_dir())?;
        Ok(Self { file, owner })
    }

    /// Writes `lineage` durably. Blocking.
    pub fn save(&self, lineage: &Lineage) -> io::Result<()> {
        let first = if lineage.is_in_database { FORMAT_IN_DATABASE } else { FORMAT };
        [(0, first), (COPY_BYTES as u64, FORMAT)].into_iter().try_for_each(|(at, format)| {
            let text = format!("{format} {} {} {}", self.owner.0, self.owner.1, lineage.encode());
            let mut copy = format!("{} {text}\n", checksum(&text)).into_bytes();
            assert!(copy.len() <= COPY_BYTES, "a lineage has a limited number of terms");
            copy.resize(COPY_BYTES, b' ');
            self.file.write_all_at(&copy, at).and_then(|()| self.file.sync_data())
        })
    }
}

/// Records that the new member `owner` is restored from the lineage `parent`. Its first start does the rest. Blocking.
///
/// # Errors
/// The file cannot be written.
pub fn begin_restored(rt: &Rt, config: &MemberConfig, owner: (MemberId, ClusterId), parent: u64) -> io::Result<()> {
    LineageFile::open(rt, config, owner)?.save(&Lineage::begin(0, 0, parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_both_formats_are_read() {
        for (dir, is_in_database) in [("fixtures", false), ("fixtures/history-2", true)] {
            let config = MemberConfig::single("default", &PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(dir), "", "");
            let (owner, lineage) =
                quorate_runtime_tokio::TokioRuntime::run(1, async |rt| read(&rt, &config)).unwrap().unwrap();
            assert_eq!(
                format!("{} {} {:x}", owner.0, owner.1, lineage.id()),
                "8e9e05c52164694d cdf818194e3a8c32 694d28d9b1ffa855"
            );
            assert_eq!(lineage.is_in_database, is_in_database);
        }
    }
}
