//! The files in which a recovery leaves what the next start cannot see. All functions block on the disk.

use std::io;
use std::path::PathBuf;

use quorate_runtime::Rt;
use quorate_runtime::disk::{OpenMode, read_file, remove_all};
use serde::{Deserialize, Serialize};

use crate::config::MemberConfig;
use crate::data::lineage::file::checksum;

const FORMAT: &str = "1";

/// The content of `member/quorate.recovery`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Note {
    /// What `quorateutl` knew of a restore.
    Restored {
        /// The index of the backup's last entry.
        entries: u64,
        /// The highest revision in the archive that was restored; 0 for a snapshot.
        highest: i64,
        /// True if the database has the revision that `--bump-revision` asked for.
        is_bumped: bool,
    },
    /// A forced start has not raised the revision yet. An empty file says so, because that fits on a full disk.
    #[serde(skip)]
    Forced,
    /// The recovery is over.
    Ended {
        /// The end of the `GUARD_TIME`, in seconds since 1970.
        guards_until: u64,
    },
}

/// Where the note is.
pub fn path(config: &MemberConfig) -> PathBuf {
    config.member_dir().join("quorate.recovery")
}

/// The marker file of a restore with `--bump-revision 0`.
pub fn keeps_revisions_marker(config: &MemberConfig) -> PathBuf {
    config.member_dir().join("keeps-revisions")
}

/// The marker file of a copy of a stopped member, until its first start.
pub fn copy_marker(config: &MemberConfig) -> PathBuf {
    config.member_dir().join("is-a-copy")
}

impl Note {
    pub(super) fn read(rt: &Rt, config: &MemberConfig) -> io::Result<Option<Self>> {
        match read_file(&**rt, &path(config)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Ok(content) if content.is_empty() => Ok(Some(Self::Forced)),
            // The database shows a restore by itself, so damage can only have hidden that watches are guarded.
            content => Ok(Some(Self::decode(&content?).unwrap_or(Self::Ended { guards_until: u64::MAX }))),
        }
    }

    /// Replaces the note, durably.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(self, rt: &Rt, config: &MemberConfig) -> io::Result<()> {
        let new = path(config).with_extension("recovery.new");
        remove_all(&**rt, &new)?;
        let file = rt.open(&new, OpenMode::CreateNew)?;
        if self != Self::Forced {
            file.write_all_at(self.encode().as_bytes(), 0)?;
        }
        file.sync_all()?;
        rt.rename(&new, &path(config))?;
        rt.sync_dir(&config.member_dir())
    }

    fn encode(self) -> String {
        let text = format!("{FORMAT} {}", serde_json::to_string(&self).expect("numbers"));
        format!("{} {text}\n", checksum(&text))
    }

    fn decode(content: &[u8]) -> Option<Self> {
        let note: Self = serde_json::from_str(str::from_utf8(content).ok()?.splitn(3, ' ').nth(2)?).ok()?;
        (note.encode().as_bytes() == content).then_some(note)
    }
}

/// Notes a forced start, unless the note of a restore stands: its raise is due as well, and it knows more.
pub fn force(rt: &Rt, config: &MemberConfig) -> io::Result<()> {
    match Note::read(rt, config)? {
        Some(Note::Restored { .. }) => Ok(()),
        _ => Note::Forced.write(rt, config),
    }
}

/// Removes all that says that a raise is due, and notes until when watches are guarded, if they are.
pub fn end(rt: &Rt, config: &MemberConfig, guards_until: Option<u64>) -> io::Result<()> {
    let written = guards_until.map(|guards_until| Note::Ended { guards_until }.write(rt, config));
    // Also on a full disk, or each start would raise the revision again.
    if !matches!(written, Some(Ok(()))) {
        remove_all(&**rt, &path(config))?;
    }
    remove_all(&**rt, &copy_marker(config))?;
    rt.sync_dir(&config.member_dir())?;
    written.unwrap_or(Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_and_no_flipped_bit_goes_unnoticed() {
        let notes = [Note::Restored { entries: 25, highest: 70, is_bumped: true }, Note::Ended { guards_until: 1800 }];
        let stored = include_str!("../../../fixtures/quorate.recovery");
        assert_eq!(notes.map(Note::encode).concat(), stored);
        for (note, line) in notes.into_iter().zip(stored.split_inclusive('\n')) {
            assert_eq!(Note::decode(line.as_bytes()), Some(note));
            for bit in 0..line.len() * 8 {
                let mut damaged = line.as_bytes().to_vec();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(Note::decode(&damaged), None, "bit {bit}");
            }
        }
    }
}
