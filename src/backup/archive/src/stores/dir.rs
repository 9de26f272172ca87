//! An archive in a directory, which several machines may share. An object is a file that gets its name once it is synced.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate_runtime::disk::{self, OpenMode, parent_dir};
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::sync::Semaphore;
use quorate_runtime::{BoxFuture, Rt};

use super::{OBJECT_BYTES_MAX, ObjectStore, Page, VANISHED};
use crate::names;

/// Jobs that may wait for the worker. If the file system hangs, callers give up, and their objects must not pile up.
const JOBS_MAX: usize = 4;

pub(crate) struct DirStore {
    rt: Rt,
    root: PathBuf,
    worker: Arc<dyn Worker>,
    jobs: Arc<Semaphore>,
    has_had_archive: Arc<AtomicBool>,
}

/// Fails if the archive's volume is not mounted, so that nothing is written into the bare mount point.
fn check_mounted(rt: &Rt, root: &Path, has_had_archive: &AtomicBool) -> io::Result<()> {
    let has_archive = rt.exists(&root.join(names::OWNER))? || rt.exists(&root.join(names::SERIES))?;
    if has_had_archive.fetch_or(has_archive, Ordering::Relaxed) && !has_archive {
        let what = format!("the archive in {} has vanished: mount its volume again", root.display());
        return Err(io::Error::new(VANISHED, what));
    }
    Ok(())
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
            has_had_archive: Arc::default(),
        }
    }

    fn run<T: Send + 'static>(
        &self,
        path: &str,
        job: impl FnOnce(&Rt, &Path) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        let (rt, root, has_had_archive) = (self.rt.clone(), self.root.clone(), Arc::clone(&self.has_had_archive));
        let path = root.join(path);
        Box::pin(async move {
            let permit = Arc::clone(&self.jobs).acquire_owned().await.map_err(io::Error::other)?;
            let holding = move || {
                let _permit = permit;
                check_mounted(&rt, &root, &has_had_archive)?;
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

    fn expect_objects(&self) {
        self.has_had_archive.store(true, Ordering::Relaxed);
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
