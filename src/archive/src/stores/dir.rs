//! An archive in a directory, which several machines may share. An object is a file that gets its name once it is synced.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::disk::{self, OpenMode, parent_dir};
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::sync::Semaphore;
use quorate_runtime::{BoxFuture, Rt};

use super::{OBJECT_BYTES_MAX, ObjectStore, Page};
use crate::names;

/// Jobs that may wait for the worker. If the file system hangs, callers give up, and their objects must not pile up.
const JOBS_MAX: usize = 4;
/// An archive that has vanished from its volume for this long was removed on purpose.
const RETURN_AWAITED: Duration = Duration::from_secs(15);

pub(crate) struct DirStore {
    rt: Rt,
    root: PathBuf,
    worker: Arc<dyn Worker>,
    jobs: Arc<Semaphore>,
    mount: Arc<Mutex<Mount>>,
}

/// Notices that the archive's volume is unmounted, so that nothing is written into the bare mount point.
#[derive(Default)]
struct Mount {
    /// The size of the volume on which the archive was last seen.
    volume_bytes: Option<u64>,
    gone_since: Option<MonoTime>,
}

impl Mount {
    fn check(&mut self, rt: &Rt, root: &Path) -> io::Result<()> {
        let series = root.join(names::SERIES);
        if rt.exists(&series)? {
            *self = Self { volume_bytes: rt.volume_bytes(&series).ok(), gone_since: None };
        } else if let Some(volume_bytes) = self.volume_bytes {
            let nearest = root.ancestors().find_map(|folder| rt.volume_bytes(&folder.join(".")).ok());
            let since = *self.gone_since.get_or_insert(rt.mono_now());
            if nearest != Some(volume_bytes) || rt.mono_now() - since < RETURN_AWAITED {
                let advice = "mount its volume again, or make that folder to begin a new archive here";
                return Err(io::Error::other(format!("{} has vanished: {advice}", series.display())));
            }
        }
        Ok(())
    }
}

impl fmt::Debug for DirStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.root.fmt(f)
    }
}

impl DirStore {
    pub fn new(rt: &Rt, root: &Path) -> Self {
        let jobs = Arc::new(Semaphore::new(JOBS_MAX));
        Self {
            rt: rt.clone(),
            root: root.to_path_buf(),
            worker: rt.worker("archive-files"),
            jobs,
            mount: Arc::default(),
        }
    }

    fn run<T: Send + 'static>(
        &self,
        path: &str,
        job: impl FnOnce(&Rt, &Path) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        let (rt, root, mount) = (self.rt.clone(), self.root.clone(), Arc::clone(&self.mount));
        let path = root.join(path);
        Box::pin(async move {
            let permit = Arc::clone(&self.jobs).acquire_owned().await.map_err(io::Error::other)?;
            let holding = move || {
                let _permit = permit;
                mount.lock().unwrap_or_else(PoisonError::into_inner).check(&rt, &root)?;
                job(&rt, &path)
            };
            let done = spawn::run_on(&*self.worker, holding).await;
            done.unwrap_or_else(|_gone| Err(io::Error::other("the process is stopping")))
        })
    }
}

impl ObjectStore for DirStore {
    fn put(&self, path: String, object: Bytes) -> BoxFuture<'_, io::Result<()>> {
        self.run(&path, move |rt, path| {
            let (folder, unfinished) = (parent_dir(path), path.with_added_extension("tmp"));
            create_durably(rt, &folder)?;
            let write = || {
                let file = rt.open(&unfinished, OpenMode::OpenOrCreate)?;
                file.set_len(0)?;
                file.write_all_at(&object, 0)?;
                file.sync_all()?;
                rt.rename(&unfinished, path)
            };
            // On a full disk each attempt would otherwise leave a file.
            write().inspect_err(|_| drop(rt.remove_file(&unfinished)))?;
            rt.sync_dir(&folder)
        })
    }

    fn get(&self, path: String) -> BoxFuture<'_, io::Result<Bytes>> {
        self.run(&path, |rt, path| {
            if rt.metadata(path)?.len_bytes > OBJECT_BYTES_MAX as u64 {
                return Err(ErrorKind::FileTooLarge.into());
            }
            disk::read_file(&**rt, path).map(Bytes::from)
        })
    }

    /// All names are on the first page.
    fn page(&self, folder: String, after: String, _token: Option<String>) -> BoxFuture<'_, io::Result<Page>> {
        self.run(&folder, move |rt, folder| match rt.list_dir(folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Page::default()),
            names => Ok(Page { names: names?.into_iter().filter(|name| *name > after).collect(), next: None }),
        })
    }

    fn folders(&self, token: Option<String>) -> BoxFuture<'_, io::Result<Page>> {
        self.page(String::new(), String::new(), token)
    }

    fn delete(&self, path: String) -> BoxFuture<'_, io::Result<()>> {
        self.run(&path, |rt, path| match rt.remove_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            // Synced, so that a snapshot cannot come back after its parts are gone.
            removed => removed.and_then(|()| rt.sync_dir(&parent_dir(path))),
        })
    }

    fn forget_folder(&self, folder: String) -> BoxFuture<'_, ()> {
        Box::pin(async move { drop(self.run(&folder, |rt, folder| rt.remove_dir(folder)).await) })
    }
}

fn create_durably(rt: &Rt, folder: &Path) -> io::Result<()> {
    if rt.exists(folder)? {
        return Ok(());
    }
    let parent = parent_dir(folder);
    if parent != folder {
        create_durably(rt, &parent)?;
    }
    rt.create_dir_all(folder)?;
    rt.sync_dir(&parent)
}
