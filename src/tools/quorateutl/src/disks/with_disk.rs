//! A runtime with another disk. All code of a member reaches files through its runtime. So the tools can run that code
//! on data that must not change ([`overlay`](crate::disks::overlay)), or with [`hooks`](crate::disks::hooks).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_runtime::clock::{Clock, MonoTime, WallTime};
use quorate_runtime::disk::{Disk, File, FileLock, Metadata, OpenMode};
use quorate_runtime::net::{Address, BoxStream, ListenOptions, Listener, Net, SrvRecord, TlsClient};
use quorate_runtime::random::Random;
use quorate_runtime::spawn::{Spawn, Worker};
use quorate_runtime::{BoxFuture, Rt};

use crate::disks::hooks::DiskHooks;

/// The runtime `inner`, with files from `disk`. `hooks` are told what is done to them.
pub struct WithDisk {
    pub inner: Rt,
    pub disk: Arc<dyn Disk + Send + Sync>,
    pub hooks: Option<Box<dyn DiskHooks>>,
}

/// Returns `rt` with files from `disk`.
pub fn with_disk(rt: &Rt, disk: impl Disk + Send + Sync + 'static) -> Rt {
    Arc::new(WithDisk { inner: rt.clone(), disk: Arc::new(disk), hooks: None })
}

impl WithDisk {
    /// Makes a call that creates `path` if it is missing.
    fn creating<T>(&self, path: &Path, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let Some(hooks) = &self.hooks else { return call() };
        let existed = self.disk.exists(path)?;
        let result = call()?;
        if !existed {
            hooks.created(path)?;
        }
        Ok(result)
    }
}

impl Disk for WithDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let file = self.creating(path, || self.disk.open(path, mode))?;
        let Some(hooks) = &self.hooks else { return Ok(file) };
        Ok(hooks.opened(path, file))
    }

    // A pipe is on no disk.
    fn read_pipe(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        self.inner.read_pipe(path)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.disk.metadata(path)
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.list_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        if self.hooks.is_none() {
            return self.disk.create_dir_all(path);
        }
        let dirs: Vec<&Path> = path.ancestors().filter(|dir| !dir.as_os_str().is_empty()).collect();
        dirs.into_iter().rev().try_for_each(|dir| self.creating(dir, || self.disk.create_dir_all(dir)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.hooks.iter().try_for_each(|hooks| hooks.changes_name())?;
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.hooks.iter().try_for_each(|hooks| hooks.changes_name())?;
        self.disk.remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir(path)
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        self.disk.exchange(one, other)
    }

    fn leads_elsewhere(&self, path: &Path) -> io::Result<bool> {
        self.disk.leads_elsewhere(path)
    }

    fn is_same_dir(&self, one: &Path, other: &Path) -> io::Result<bool> {
        self.disk.is_same_dir(one, other)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        self.disk.real_path(path)
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        self.disk.is_locked(path)
    }

    fn symlink(&self, target: &Path, path: &Path) -> io::Result<()> {
        self.creating(path, || self.disk.symlink(target, path))
    }

    fn hard_link(&self, existing: &Path, path: &Path) -> io::Result<()> {
        self.creating(path, || self.disk.hard_link(existing, path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn free_space_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_space_bytes(path)
    }

    fn volume_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.volume_bytes(path)
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.creating(path, || self.disk.lock_exclusive(path))
    }
}

impl Clock for WithDisk {
    fn mono_now(&self) -> MonoTime {
        self.inner.mono_now()
    }

    fn wall_now(&self) -> WallTime {
        self.inner.wall_now()
    }

    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        self.inner.sleep_until(deadline)
    }
}

impl Spawn for WithDisk {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.inner.spawn(task);
    }

    fn spawn_on(&self, reactor: usize, start: Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>) {
        self.inner.spawn_on(reactor, start);
    }

    fn worker(&self, name: &str) -> Arc<dyn Worker> {
        self.inner.worker(name)
    }
}

impl Random for WithDisk {
    fn fill_random(&self, buffer: &mut [u8]) {
        self.inner.fill_random(buffer);
    }
}

impl Net for WithDisk {
    fn listen(&self, address: Address, options: ListenOptions) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        self.inner.listen(address, options)
    }

    fn connect(&self, address: Address) -> BoxFuture<'_, io::Result<BoxStream>> {
        self.inner.connect(address)
    }

    fn connect_secure(&self, address: Address, server_name: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        self.inner.connect_secure(address, server_name)
    }

    fn set_tls_client(&self, client: Arc<dyn TlsClient>) {
        self.inner.set_tls_client(client);
    }

    fn lookup_host(&self, host: String, port: u16) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
        self.inner.lookup_host(host, port)
    }

    fn lookup_names(&self, address: IpAddr) -> BoxFuture<'_, io::Result<Vec<String>>> {
        self.inner.lookup_names(address)
    }

    fn lookup_srv(&self, name: String) -> BoxFuture<'_, io::Result<Vec<SrvRecord>>> {
        self.inner.lookup_srv(name)
    }
}
