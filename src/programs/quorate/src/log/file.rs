//! A log's file, which other programs may rename, remove or truncate at any time, and the room that it may take.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::rotation::{Rotation, RotationConfig};

/// On the data's volume, a log may take the space that is free or its own, divided by this number.
const DATA_VOLUME_PART: u64 = 8;

/// An open regular file.
pub struct LogFile {
    file: File,
    /// `None` if the file was open at the start of the process, as its standard error or output.
    name: Option<(PathBuf, u32)>,
    pub(super) rotation: Option<Rotation>,
    /// The length after the last write.
    len_bytes: u64,
    /// Another program has shortened the file, and nobody has been told yet.
    pub was_truncated: bool,
}

impl LogFile {
    /// Opens `path` to append to it. A new file gets `mode`.
    pub fn open(path: &Path, mode: u32, rotation: Option<&RotationConfig>) -> io::Result<Self> {
        let rotation = rotation.map(|config| Rotation::start(path, config.clone())).transpose()?;
        let file = rotation.as_ref().map_or_else(|| append(path, mode), Rotation::open)?;
        Ok(Self { name: Some((path.to_owned(), mode)), rotation, ..Self::inherited(file) })
    }

    pub fn inherited(file: File) -> Self {
        Self { file, name: None, rotation: None, len_bytes: 0, was_truncated: false }
    }

    /// Appends `lines` to the file that has the name now.
    pub fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        let bytes = self.follow()?.len() + lines.len() as u64;
        if let Some(rotation) = self.rotation.as_ref().filter(|it| self.len_bytes > 0 && bytes > it.max_bytes) {
            // If the rotation fails, the lines go to the old file: a file that is too long is better than a lost line.
            if let Ok(next) = rotation.rotate(&self.file) {
                (self.file, self.len_bytes) = (next, 0);
            }
        }
        self.file.write_all(lines)?;
        self.len_bytes += lines.len() as u64;
        match self.name.is_some() && self.file.metadata()?.nlink() == 0 {
            true => Err(io::Error::other("the file was removed during the write")),
            false => Ok(()),
        }
    }

    /// Opens the name again if it has left the open file.
    fn follow(&mut self) -> io::Result<Metadata> {
        let mut open = self.file.metadata()?;
        if let Some((path, mode)) = &self.name
            && !fs::metadata(path).is_ok_and(|named| (named.dev(), named.ino()) == (open.dev(), open.ino()))
        {
            self.file = self.rotation.as_ref().map_or_else(|| append(path, *mode), Rotation::open)?;
            (open, self.len_bytes) = (self.file.metadata()?, 0);
        }
        self.was_truncated |= open.len() < self.len_bytes;
        self.len_bytes = open.len();
        Ok(open)
    }

    /// The bytes that this file and its rotated files have, and the most that they may have. `data` are the member's folders.
    pub fn space(&mut self, data: &[PathBuf]) -> io::Result<(u64, u64)> {
        let open = self.follow()?;
        // Without `O_APPEND`, a file that was truncated has a hole.
        let own = if self.name.is_some() { open.len() } else { open.len().min(512 * open.blocks()) };
        let bytes = own + self.rotation.as_ref().map_or(Ok(0), Rotation::rotated_bytes)?;
        let volume = rustix::fs::fstatvfs(&self.file)?;
        // A folder that is not made yet will be on the volume of its parent.
        let device =
            |folder: &PathBuf| folder.ancestors().find_map(|path| fs::metadata(Path::new(".").join(path)).ok());
        let is_beside_data = data.iter().filter_map(device).any(|folder| may_share(folder.dev(), open.dev()));
        // Some file systems tell no size.
        let free_bytes = if volume.f_blocks == 0 { u64::MAX } else { volume.f_bavail.saturating_mul(volume.f_frsize) };
        Ok((bytes, free_bytes.saturating_add(bytes) / if is_beside_data { DATA_VOLUME_PART } else { 1 }))
    }
}

/// True unless these are two block devices. Overlays, subvolumes and datasets have numbers of their own, but no major one.
fn may_share(one: u64, other: u64) -> bool {
    one == other || [one, other].map(rustix::fs::major).contains(&0)
}

pub fn append(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(mode).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_follow_the_name_when_another_program_rotates_the_file() {
        for rotation in [None, Some(RotationConfig::default())] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("log");
            let mut file = LogFile::open(&path, 0o600, rotation.as_ref()).unwrap();
            let mut after = |line: &str, change: &dyn Fn() -> io::Result<()>| {
                change().unwrap();
                file.write(line.as_bytes()).unwrap();
                assert_eq!(fs::read_to_string(&path).unwrap(), line);
                std::mem::take(&mut file.was_truncated)
            };
            assert!(!after("first\n", &|| Ok(())));
            assert!(!after("renamed\n", &|| fs::rename(&path, folder.path().join("log.1"))));
            assert!(!after("removed\n", &|| fs::remove_file(&path)));
            assert!(!after("replaced\n", &|| fs::remove_file(&path).and_then(|()| fs::write(&path, ""))));
            assert!(after("truncated\n", &|| fs::write(&path, "")));
        }
    }

    #[test]
    fn rotated_files_count_and_the_datas_volume_gives_less_room() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("a-2026-11-23T01-02-03.456.log.gz"), [0; 100]).unwrap();
        let mut file = LogFile::open(&folder.path().join("a.log"), 0o600, Some(&RotationConfig::default())).unwrap();
        file.write(b"line\n").unwrap();
        let (apart, beside) = (file.space(&[]), file.space(&[folder.path().join("not/yet")]));
        let (apart, beside) = (apart.unwrap(), beside.unwrap());
        assert_eq!((apart.0, beside.0), (105, 105));
        assert_eq!((apart.1 as f64 / beside.1 as f64).round(), 8.0);
        let [disk, second_disk, overlay] =
            [(8, 1), (8, 2), (0, 40)].map(|(major, minor)| rustix::fs::makedev(major, minor));
        assert_eq!([disk, second_disk, overlay].map(|other| may_share(disk, other)), [true, false, true]);
    }
}
