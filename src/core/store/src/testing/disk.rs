//! A disk in memory that can fail after any number of writes, and lose power.
//!
//! It guarantees exactly what `quorate_runtime::disk` guarantees: synced data and synced names survive a power failure.
//! Of all other data, a power failure keeps any subset of sectors.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_runtime::disk::{Disk, File, FileLock, Metadata, OpenMode};

const SECTOR_BYTES: usize = 512;

/// A random number generator with a seed.
pub(super) struct Rng(pub(super) u64);

impl Rng {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}

#[derive(Clone, Default)]
pub(super) struct MemoryDisk {
    world: Arc<Mutex<DiskState>>,
}

#[derive(Default)]
struct DiskState {
    names: BTreeMap<PathBuf, usize>,
    synced_names: BTreeMap<PathBuf, usize>,
    files: Vec<FileContents>,
    /// Incremented by each power failure. Files that were opened before it can no longer be used.
    epoch: u64,
    /// The number of changes and syncs until the power fails. After that every operation returns an error.
    operations_left: Option<u64>,
    /// The numbers of reads and of writes so far.
    calls: [usize; 2],
    lacks_holes: bool,
}

#[derive(Clone, Default)]
struct FileContents {
    live: Vec<u8>,
    synced: Vec<u8>,
    since_sync: Vec<UnsyncedChange>,
}

#[derive(Clone)]
enum UnsyncedChange {
    Length(usize),
    Write { offset: usize, data: Vec<u8> },
}

fn dead() -> io::Error {
    io::Error::other("the power is out")
}

fn write(contents: &mut Vec<u8>, offset: usize, data: &[u8]) {
    if contents.len() < offset + data.len() {
        contents.resize(offset + data.len(), 0);
    }
    contents[offset..offset + data.len()].copy_from_slice(data);
}

impl DiskState {
    fn spend(&mut self) -> io::Result<()> {
        match &mut self.operations_left {
            Some(0) => Err(dead()),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

impl MemoryDisk {
    /// From now on no file can have holes.
    pub(super) fn lack_holes(&self) {
        self.world.lock().unwrap().lacks_holes = true;
    }

    fn world(&self) -> MutexGuard<'_, DiskState> {
        self.world.lock().expect("no test panics while it holds the lock")
    }

    /// The numbers of reads and of writes that `work` makes.
    pub(super) fn calls_of(&self, work: impl FnOnce()) -> [usize; 2] {
        self.world().calls = [0; 2];
        work();
        self.world().calls
    }

    /// Lets the power fail after this number of further changes and syncs.
    pub(super) fn fail_after(&self, operations: u64) {
        self.world().operations_left = Some(operations);
    }

    /// Applies a power failure and switches the power on again. `rng` decides which unsynced sectors and names survive.
    pub(super) fn power_cycle(&self, rng: &mut Rng) {
        let mut world = self.world();
        world.epoch += 1;
        world.operations_left = None;
        for contents in &mut world.files {
            let mut after = std::mem::take(&mut contents.synced);
            for change in contents.since_sync.drain(..) {
                match change {
                    UnsyncedChange::Length(len) if rng.below(2) == 0 => after.resize(len, 0),
                    UnsyncedChange::Length(_) => {}
                    UnsyncedChange::Write { offset, data } => {
                        let keep_of_8 = rng.below(9);
                        for (number, sector) in data.chunks(SECTOR_BYTES).enumerate() {
                            if rng.below(8) < keep_of_8 {
                                write(&mut after, offset + number * SECTOR_BYTES, sector);
                            }
                        }
                    }
                }
            }
            contents.synced.clone_from(&after);
            contents.live = after;
        }
        if rng.below(2) == 0 {
            world.names = world.synced_names.clone();
        } else {
            world.synced_names = world.names.clone();
        }
    }

    /// Damages one byte of a file.
    pub(super) fn flip(&self, path: &Path, offset: usize, mask: u8) {
        let mut world = self.world();
        let id = world.names[path];
        for image in [0, 1] {
            let contents = &mut world.files[id];
            let bytes = if image == 0 { &mut contents.live } else { &mut contents.synced };
            if let Some(byte) = bytes.get_mut(offset) {
                *byte ^= mask;
            }
        }
    }

    pub(super) fn contents(&self, path: &Path) -> Vec<u8> {
        let world = self.world();
        world.files[world.names[path]].live.clone()
    }

    pub(super) fn set_contents(&self, path: &Path, contents: Vec<u8>) {
        let mut world = self.world();
        let id = world.names[path];
        world.files[id] = FileContents { live: contents.clone(), synced: contents, since_sync: Vec::new() };
    }
}

impl Disk for MemoryDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let mut world = self.world();
        let found = world.names.get(path).copied();
        let id = match (found, mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(id), _) => id,
            (None, OpenMode::ReadOnly | OpenMode::ReadWrite) => return Err(io::ErrorKind::NotFound.into()),
            (None, OpenMode::CreateNew | OpenMode::OpenOrCreate) => {
                world.spend()?;
                world.files.push(FileContents::default());
                let id = world.files.len() - 1;
                world.names.insert(path.to_path_buf(), id);
                id
            }
        };
        Ok(Box::new(MemoryFile { disk: self.clone(), id, epoch: world.epoch }))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let world = self.world();
        let id = world.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(Metadata { is_dir: false, len_bytes: world.files[*id].live.len() as u64 })
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        let world = self.world();
        let names = world.names.keys().filter(|name| name.parent() == Some(path));
        Ok(names.filter_map(|name| Some(name.file_name()?.to_string_lossy().into_owned())).collect())
    }

    fn create_dir_all(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.spend()?;
        let id = world.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        world.names.insert(to.to_path_buf(), id);
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.spend()?;
        world.names.remove(path).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.spend()?;
        world.synced_names = world.names.clone();
        Ok(())
    }

    fn free_space_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn lock_exclusive(&self, _path: &Path) -> io::Result<Box<dyn FileLock>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

struct MemoryFile {
    disk: MemoryDisk,
    id: usize,
    epoch: u64,
}

impl MemoryFile {
    fn alive(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let world = self.disk.world();
        if world.epoch == self.epoch && world.operations_left != Some(0) { Ok(world) } else { Err(dead()) }
    }

    fn change(&self, change: UnsyncedChange) -> io::Result<()> {
        let mut world = self.alive()?;
        world.spend()?;
        let contents = &mut world.files[self.id];
        match &change {
            UnsyncedChange::Length(len) => contents.live.resize(*len, 0),
            UnsyncedChange::Write { offset, data } => write(&mut contents.live, *offset, data),
        }
        contents.since_sync.push(change);
        Ok(())
    }
}

impl File for MemoryFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.alive()?.files[self.id].live.len() as u64)
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.change(UnsyncedChange::Length(len_bytes as usize))
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut world = self.alive()?;
        world.calls[0] += 1;
        let contents = &world.files[self.id].live;
        let found = contents.get(offset as usize..offset as usize + buffer.len());
        buffer.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.alive()?.calls[1] += 1;
        self.change(UnsyncedChange::Write { offset: offset as usize, data: data.to_vec() })
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut world = self.alive()?;
        world.spend()?;
        let contents = &mut world.files[self.id];
        contents.since_sync.clear();
        contents.synced.clone_from(&contents.live);
        Ok(())
    }

    /// Pages of zeros count as holes.
    fn occupied_bytes(&self) -> io::Result<u64> {
        let pages = |contents: &[u8]| contents.chunks(4096).filter(|page| **page != [0; 4096][..page.len()]).count();
        Ok(pages(&self.alive()?.files[self.id].live) as u64 * 4096)
    }

    fn make_hole(&self, offset: u64, len_bytes: u64) -> io::Result<()> {
        if self.alive()?.lacks_holes {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let inside_bytes = len_bytes.min(self.len_bytes()?.saturating_sub(offset));
        if inside_bytes == 0 { Ok(()) } else { self.write_all_at(&vec![0; inside_bytes as usize], offset) }
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }
}
