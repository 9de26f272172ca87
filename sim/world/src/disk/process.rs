//! The calls that one process makes to the simulated disk.

use std::io;
use std::path::{Component, Path};
use std::sync::{Arc, MutexGuard};

use quorate_runtime::disk::{Disk, File, FileLock, Metadata, OpenMode};
use quorate_runtime::work;

use super::file::{CachedFile, FileChange};
use super::names::{CachedDirectory, InodeId, NameChange};
use super::{DiskCall, DiskState, Inode, ROOT, SimDisk, is_of_log, not_found};
use crate::net::Descriptor;

/// How a conversion can replace the member's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// The file system exchanges two directories in one step.
    Usual,
    /// The file system cannot do that.
    TwoRenames,
    /// The log is on a volume of its own, so the files move one by one.
    InPlace,
}

impl Layout {
    /// Each value with its words. The last has none.
    pub const WORDS: [(Self, &str); 3] =
        [(Self::TwoRenames, " with two renames"), (Self::InPlace, " in place"), (Self::Usual, "")];
}

/// The odds that the kernel has a page in its cache. They are low, so that workers often have to read.
const CACHED_PERCENT: u64 = 60;

/// The disk as one process sees it. Its calls fail once the process is dead.
#[derive(Clone)]
pub struct ProcessDisk {
    disk: Arc<SimDisk>,
    process: u64,
    /// The layout that a tool finds. `None` for a member.
    for_tools: Option<Layout>,
}

impl ProcessDisk {
    pub(super) fn new(disk: Arc<SimDisk>, process: u64) -> Self {
        Self { disk, process, for_tools: None }
    }

    /// Returns the disk as a tool sees it: with `layout`, and with a tiny volume so that log segments are small.
    pub fn for_tools(&self, layout: Layout) -> Self {
        Self { for_tools: Some(layout), ..self.clone() }
    }

    /// The machine's disk.
    pub fn machine_disk(&self) -> &Arc<SimDisk> {
        &self.disk
    }

    fn enter(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = self.disk.state();
        if state.process != self.process {
            return Err(io::Error::other("the simulated process is dead"));
        }
        Ok(state)
    }

    fn change_name(&self, state: &mut DiskState, directory: InodeId, change: NameChange) -> io::Result<()> {
        let text = format!("{change:?}");
        let (start, end) = state.call(DiskCall::Name, [directory, 0, 0], text.as_bytes(), &self.disk.fuse_blown)?;
        state.directory(directory)?.change(start, end, change);
        Ok(())
    }

    /// Opens a file, which holds `descriptor` until it is closed.
    pub(crate) fn open_with(&self, path: &Path, mode: OpenMode, descriptor: Descriptor) -> io::Result<Box<dyn File>> {
        let mut state = self.enter()?;
        let (directory, name) = state.resolve_parent(path)?;
        let existing = state.directory(directory)?.names().get(&name).copied();
        let node = match (existing, mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(node), _) => node,
            (None, OpenMode::ReadOnly | OpenMode::ReadWrite) => return Err(not_found(path)),
            (None, OpenMode::CreateNew | OpenMode::OpenOrCreate) => {
                let node = state.new_node(Inode::File(CachedFile::default()), is_of_log(path));
                self.change_name(&mut state, directory, NameChange::Link(name, node))?;
                node
            }
        };
        state.file(node)?;
        *state.handles.entry(node).or_default() += 1;
        Ok(Box::new(OpenFile {
            owner: self.clone(),
            node,
            writable: mode != OpenMode::ReadOnly,
            _descriptor: descriptor,
        }))
    }
}

impl Disk for ProcessDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        self.open_with(path, mode, Descriptor::default())
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let mut state = self.enter()?;
        let node = state.resolve(path)?;
        Ok(match &state.nodes[&node] {
            Inode::File(file) => Metadata { is_dir: false, len_bytes: file.cache().len_bytes() },
            Inode::Directory(_) => Metadata { is_dir: true, len_bytes: 0 },
        })
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut state = self.enter()?;
        let node = state.resolve(path)?;
        Ok(state.directory(node)?.names().keys().cloned().collect())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.enter()?;
        let mut node = ROOT;
        for component in path.components() {
            let Component::Normal(name) = component else { continue };
            let name = name.to_str().ok_or(io::ErrorKind::InvalidFilename)?;
            node = match state.directory(node)?.names().get(name) {
                Some(&child) => child,
                None => {
                    let child = state.new_node(Inode::Directory(CachedDirectory::default()), name == "wal");
                    self.change_name(&mut state, node, NameChange::Link(name.to_owned(), child))?;
                    child
                }
            };
            state.directory(node)?;
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.enter()?;
        let (from_directory, from_name) = state.resolve_parent(from)?;
        let (to_directory, to_name) = state.resolve_parent(to)?;
        let names = state.directory(from_directory)?.names();
        let node = *names.get(&from_name).ok_or_else(|| not_found(from))?;
        if from_directory == to_directory {
            let change = NameChange::Rename { from: from_name, to: to_name, node };
            return self.change_name(&mut state, from_directory, change);
        }
        self.change_name(&mut state, to_directory, NameChange::Link(to_name, node))?;
        self.change_name(&mut state, from_directory, NameChange::MoveAway { name: from_name, to: to_directory })
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        if self.for_tools == Some(Layout::TwoRenames) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let mut state = self.enter()?;
        let ((directory, one_name), (_, other_name)) = (state.resolve_parent(one)?, state.resolve_parent(other)?);
        let pairs = [(one_name, state.resolve(other)?), (other_name, state.resolve(one)?)];
        self.change_name(&mut state, directory, NameChange::Exchange(pairs))
    }

    fn leads_elsewhere(&self, path: &Path) -> io::Result<bool> {
        Ok(self.for_tools == Some(Layout::InPlace) && path.ends_with("wal"))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.enter()?;
        let node = state.resolve(path)?;
        if !state.directory(node)?.names().is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        let (directory, name) = state.resolve_parent(path)?;
        self.change_name(&mut state, directory, NameChange::Unlink(name))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.enter()?;
        let node = state.resolve(path)?;
        state.file(node)?;
        let (directory, name) = state.resolve_parent(path)?;
        self.change_name(&mut state, directory, NameChange::Unlink(name))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.enter()?;
        let node = state.resolve(path)?;
        state.directory(node)?;
        let (start, end) = state.call(DiskCall::SyncDirectory, [node, 0, 0], &[], &self.disk.fuse_blown)?;
        state.counters.syncs += 1;
        let per_million = state.knobs.sync_errors_per_million;
        if let Err(error) = state.injected(per_million) {
            state.sync_failed = true;
            return Err(error);
        }
        for directory in state.directory(node)?.moved_to().into_iter().chain([node]) {
            if let Ok(directory) = state.directory(directory) {
                directory.change(start, end, NameChange::Sync);
            }
        }
        Ok(())
    }

    fn free_space_bytes(&self, path: &Path) -> io::Result<u64> {
        let state = self.enter()?;
        Ok(state.free_bytes(state.knobs.log_capacity_bytes.is_some() && is_of_log(path)).unwrap_or(1 << 50))
    }

    fn volume_bytes(&self, path: &Path) -> io::Result<u64> {
        let state = self.enter()?;
        let bytes =
            state.capacity_bytes(state.knobs.log_capacity_bytes.is_some() && is_of_log(path)).unwrap_or(1 << 50);
        Ok(if self.for_tools.is_some() { 0 } else { bytes })
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.open(path, OpenMode::OpenOrCreate)?;
        let mut state = self.enter()?;
        let node = state.resolve(path)?;
        if !state.locked.insert(node) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(HeldLock { owner: self.clone(), node }))
    }
}

struct HeldLock {
    owner: ProcessDisk,
    node: InodeId,
}

impl FileLock for HeldLock {}

impl Drop for HeldLock {
    fn drop(&mut self) {
        // The locks of a dead process are free already, and another process may hold them now.
        if let Ok(mut state) = self.owner.enter() {
            state.locked.remove(&self.node);
        }
    }
}

struct OpenFile {
    owner: ProcessDisk,
    node: InodeId,
    writable: bool,
    _descriptor: Descriptor,
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        // The files of a dead process are closed already.
        let Ok(mut state) = self.owner.enter() else { return };
        let handles = state.handles.remove(&self.node).expect("an open file is counted") - 1;
        state.handles.extend((handles > 0).then_some((self.node, handles)));
    }
}

impl OpenFile {
    fn change(&self, call: DiskCall, words: [u64; 3], change: FileChange) -> io::Result<()> {
        if !self.writable {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the file was opened for reading only"));
        }
        let mut state = self.owner.enter()?;
        let bytes: &[u8] = if let FileChange::Write { data, .. } = &change { data } else { &[] };
        let (start, end) = state.call(call, words, bytes, &self.owner.disk.fuse_blown)?;
        match &change {
            FileChange::Sync => {
                state.counters.syncs += 1;
                let per_million = state.knobs.sync_errors_per_million;
                if let Err(error) = state.injected(per_million) {
                    state.sync_failed = true;
                    let mut rng = state.rng.clone();
                    state.file(self.node)?.fail_sync(start, &mut rng);
                    state.rng = rng;
                    return Err(error);
                }
            }
            FileChange::Write { offset, data } => {
                state.counters.writes += 1;
                let per_million = state.knobs.write_errors_per_million;
                state.injected(per_million)?;
                state.room_for(self.node, *offset, data.len())?;
            }
            // A hole takes no space.
            FileChange::SetLen(_) | FileChange::Hole { .. } => {}
        }
        state.file(self.node)?.change(start, end, change);
        Ok(())
    }
}

impl File for OpenFile {
    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.owner.enter()?.file(self.node)?.cache().len_bytes())
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.change(DiskCall::SetLen, [self.node, len_bytes, 0], FileChange::SetLen(len_bytes))
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.owner.enter()?;
        let words = [self.node, offset, buffer.len() as u64];
        state.call(DiskCall::Read, words, &[], &self.owner.disk.fuse_blown)?;
        let per_million = state.knobs.read_errors_per_million;
        state.injected(per_million)?;
        let image = state.file(self.node)?.cache();
        if offset + buffer.len() as u64 > image.len_bytes() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        image.read(buffer, offset);
        Ok(())
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.owner.enter()?;
        let is_cached = state.rng.percent(CACHED_PERCENT) && state.knobs.misses_until <= crate::clock::now();
        let image = state.file(self.node)?.cache();
        if !is_cached || offset + buffer.len() as u64 > image.len_bytes() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        work::on_bytes(buffer.len());
        image.read(buffer, offset);
        Ok(())
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let words = [self.node, offset, data.len() as u64];
        self.change(DiskCall::Write, words, FileChange::Write { offset, data: data.to_vec() })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.change(DiskCall::Sync, [self.node, 0, 0], FileChange::Sync)
    }

    /// Takes as long as a sync, and makes nothing durable.
    fn begin_sync(&self) -> io::Result<()> {
        self.owner.enter()?.call(DiskCall::Sync, [self.node, 1, 0], &[], &self.owner.disk.fuse_blown).map(drop)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn occupied_bytes(&self) -> io::Result<u64> {
        Ok(self.owner.enter()?.file(self.node)?.cache().occupied_bytes())
    }

    fn written_len_bytes(&self) -> io::Result<u64> {
        Ok(self.owner.enter()?.file(self.node)?.cache().written_len_bytes())
    }

    fn is_shared(&self) -> bool {
        self.owner.enter().map_or(true, |state| state.handles.get(&self.node) != Some(&1))
    }

    fn reserve(&self, len_bytes: u64) -> io::Result<()> {
        self.write_all_at(&vec![0; len_bytes as usize], 0)
    }

    fn make_hole(&self, offset: u64, len_bytes: u64) -> io::Result<()> {
        let len = len_bytes.min(self.len_bytes()?.saturating_sub(offset)) as usize;
        if len == 0 {
            return Ok(());
        }
        self.change(DiskCall::SetLen, [self.node, offset, len as u64], FileChange::Hole { offset, len })
    }
}
