//! A disk that changes nothing. Writes stay in memory, in a layer above the real files. Commands that only read a
//! member, such as `check`, `dump` and `convert` for its source, get it from `read_only`.
//!
//! A starting member recovers from a crash: it cuts off the torn end of its log, renames a received database, and
//! repairs the database. On this disk the tools run the same code, and see the data as the next start will see them.
//! The real files stay as they are.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_runtime::Rt;
use quorate_runtime::disk::{Disk, File, FileLock, Metadata, OpenMode, parent_dir};

use crate::disks::with_disk::with_disk;

/// Changed bytes are kept in pieces of this size.
const PAGE_BYTES: u64 = 4096;

/// Returns a runtime that reads the real files of `rt` and changes none of them.
pub fn read_only(rt: &Rt) -> Rt {
    with_disk(rt, OverlayDisk { below: rt.clone(), names: Mutex::default() })
}

struct OverlayDisk {
    below: Rt,
    names: Mutex<ChangedNames>,
}

/// The names that differ from the real directories.
#[derive(Default)]
struct ChangedNames {
    /// `None` for a removed file.
    files: BTreeMap<PathBuf, Option<Arc<Mutex<FileLayer>>>>,
    dirs: BTreeSet<PathBuf>,
}

/// A file, and everything that was written to it.
struct FileLayer {
    below: Option<Box<dyn File>>,
    /// The bytes before this offset come from `below`, unless they were overwritten.
    below_bytes: u64,
    len_bytes: u64,
    pages: BTreeMap<u64, Box<[u8]>>,
}

struct NoLock;

impl FileLock for NoLock {}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl OverlayDisk {
    /// Returns the layer of a file, through which it is read and changed. The first call for a path opens the real
    /// file.
    fn layer(&self, names: &mut ChangedNames, path: &Path) -> io::Result<Arc<Mutex<FileLayer>>> {
        if let Some(known) = names.files.get(path) {
            return known.clone().ok_or_else(|| io::ErrorKind::NotFound.into());
        }
        let below = self.below.open(path, OpenMode::ReadOnly)?;
        let len_bytes = below.len_bytes()?;
        let layer = FileLayer { below: Some(below), below_bytes: len_bytes, len_bytes, pages: BTreeMap::new() };
        let layer = Arc::new(Mutex::new(layer));
        names.files.insert(path.to_path_buf(), Some(layer.clone()));
        Ok(layer)
    }
}

impl Disk for OverlayDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let mut names = locked(&self.names);
        let layer = match (self.layer(&mut names, path), mode) {
            (Ok(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Err(error), OpenMode::CreateNew | OpenMode::OpenOrCreate) if error.kind() == io::ErrorKind::NotFound => {
                let empty = FileLayer { below: None, below_bytes: 0, len_bytes: 0, pages: BTreeMap::new() };
                let layer = Arc::new(Mutex::new(empty));
                names.files.insert(path.to_path_buf(), Some(layer.clone()));
                layer
            }
            (found, _) => found?,
        };
        Ok(Box::new(LayeredFile(layer)))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let names = locked(&self.names);
        match names.files.get(path) {
            Some(Some(layer)) => Ok(Metadata { is_dir: false, len_bytes: locked(layer).len_bytes }),
            Some(None) => Err(io::ErrorKind::NotFound.into()),
            None if names.dirs.contains(path) => Ok(Metadata { is_dir: true, len_bytes: 0 }),
            None => self.below.metadata(path),
        }
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        let names = locked(&self.names);
        let below = match self.below.list_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && names.dirs.contains(path) => Vec::new(),
            below => below?,
        };
        let mut found: BTreeSet<String> = below.into_iter().collect();
        for (file, layer) in names.files.iter().filter(|(file, _)| parent_dir(file) == path) {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            match layer {
                Some(_) => found.insert(name),
                None => found.remove(&name),
            };
        }
        Ok(found.into_iter().collect())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        locked(&self.names).dirs.extend(path.ancestors().map(Path::to_path_buf));
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut names = locked(&self.names);
        let layer = self.layer(&mut names, from)?;
        names.files.insert(from.to_path_buf(), None);
        names.files.insert(to.to_path_buf(), Some(layer));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut names = locked(&self.names);
        self.layer(&mut names, path)?;
        names.files.insert(path.to_path_buf(), None);
        Ok(())
    }

    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_space_bytes(&self, path: &Path) -> io::Result<u64> {
        self.below.free_space_bytes(path)
    }

    /// Locks the real file, so that no member starts meanwhile. A file that does not exist is not created.
    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        match self.below.exists(path)? {
            true => self.below.lock_exclusive(path),
            false => Ok(Box::new(NoLock)),
        }
    }
}

struct LayeredFile(Arc<Mutex<FileLayer>>);

impl FileLayer {
    /// Reads one page, or the part of it that the file has. The rest is zeros.
    fn page(&self, number: u64) -> io::Result<Box<[u8]>> {
        if let Some(page) = self.pages.get(&number) {
            return Ok(page.clone());
        }
        let mut page = vec![0; PAGE_BYTES as usize].into_boxed_slice();
        let at = number * PAGE_BYTES;
        if let Some(below) = self.below.as_ref().filter(|_| at < self.below_bytes) {
            let known_bytes = (self.below_bytes - at).min(PAGE_BYTES) as usize;
            below.read_exact_at(&mut page[..known_bytes], at)?;
        }
        Ok(page)
    }
}

/// Splits a range of bytes by pages. Each item has the number of the page, the offset in it, and the part of the range.
fn parts(at: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let position = at + done as u64;
        let within = (position % PAGE_BYTES) as usize;
        let part = (len - done).min(PAGE_BYTES as usize - within);
        done += part;
        (part > 0).then_some((position / PAGE_BYTES, within, done - part..done))
    })
}

impl File for LayeredFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(locked(&self.0).len_bytes)
    }

    fn written_len_bytes(&self) -> io::Result<u64> {
        let layer = locked(&self.0);
        let below = layer.below.as_ref().filter(|_| layer.pages.is_empty());
        below.map_or(Ok(layer.len_bytes), |below| Ok(below.written_len_bytes()?.min(layer.len_bytes)))
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        let mut layer = locked(&self.0);
        if len_bytes < layer.len_bytes {
            // The bytes that are cut off must read as zeros if the file grows again.
            layer.below_bytes = layer.below_bytes.min(len_bytes);
            layer.pages.split_off(&len_bytes.div_ceil(PAGE_BYTES));
            if let Some(last) = layer.pages.get_mut(&(len_bytes / PAGE_BYTES)) {
                last[(len_bytes % PAGE_BYTES) as usize..].fill(0);
            }
        }
        layer.len_bytes = len_bytes;
        Ok(())
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let layer = locked(&self.0);
        let end = offset + buffer.len() as u64;
        if end > layer.len_bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let pages = offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES);
        if let Some(below) = &layer.below
            && end <= layer.below_bytes
            && (pages.is_empty() || layer.pages.range(pages).next().is_none())
        {
            return below.read_exact_at(buffer, offset);
        }
        for (number, within, part) in parts(offset, buffer.len()) {
            let page = layer.page(number)?;
            let part_bytes = part.len();
            buffer[part].copy_from_slice(&page[within..within + part_bytes]);
        }
        Ok(())
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let mut layer = locked(&self.0);
        for (number, within, part) in parts(offset, data.len()) {
            let mut page = layer.page(number)?;
            page[within..within + part.len()].copy_from_slice(&data[part]);
            layer.pages.insert(number, page);
        }
        layer.len_bytes = layer.len_bytes.max(offset + data.len() as u64);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_runtime_tokio::TokioRuntime;

    use super::*;

    #[test]
    fn changes_are_seen_above_and_never_reach_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let real: Vec<u8> = (0..10_000u32).map(|number| number as u8).collect();
        let (file, other) = (dir.path().join("file"), dir.path().join("other"));
        fs::write(&file, &real).unwrap();
        TokioRuntime::run(1, |rt| async move {
            let above = read_only(&rt);
            let opened = above.open(&file, OpenMode::ReadWrite).unwrap();
            opened.write_all_at(b"changed", 4093).unwrap();
            opened.set_len(9000).unwrap();
            opened.set_len(9100).unwrap();
            let mut expected = real[..9000].to_vec();
            expected[4093..4100].copy_from_slice(b"changed");
            expected.resize(9100, 0);
            let mut read = vec![0; 9100];
            opened.read_exact_at(&mut read, 0).unwrap();
            assert_eq!(read, expected);
            assert_eq!(opened.read_exact_at(&mut read, 1).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);

            above.rename(&file, &other).unwrap();
            above.open(&dir.path().join("new"), OpenMode::CreateNew).unwrap();
            assert_eq!(above.list_dir(dir.path()).unwrap(), ["new", "other"]);
            assert!(!above.exists(&file).unwrap());
            above.remove_file(&other).unwrap();
            assert_eq!(rt.list_dir(dir.path()).unwrap(), ["file"]);
            assert_eq!(fs::read(&file).unwrap(), real);
        });
    }
}
