//! Certificate files, which may be replaced at any time.
//!
//! As in etcd, a new connection uses the files as they are now, so certificates are renewed without a restart. The
//! files are small and read each time, but parsed only if their content has changed. The content is compared because
//! modification times could miss a change. A worker reads the files, because a file system that hangs must not stop a
//! reactor. Connections that wait for the worker share one read. Otherwise peers that give up on a slow handshake and dial
//! again would make its queue grow for ever.
//!
//! This process's certificate (`identity`), the trusted certificates (`authorities`) and the list of revoked
//! certificates (`revocation`) are read in this way.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{FutureExt as _, Shared};
use quorate_runtime::disk::read_file;
use quorate_runtime::spawn::Worker;
use quorate_runtime::sync::oneshot;
use quorate_runtime::{Rt, clock};
use quorate_types::io_error_text;

/// Each side of a handshake reads twice, and a peer's dial must still end in time.
const READ_LIMIT: Duration = Duration::from_millis(400);

/// Reads a file. The error has Go's text, with the path.
pub fn read(rt: &Rt, path: &Path) -> Result<Vec<u8>, String> {
    read_file(&**rt, path).map_err(|error| format!("open {}: {}", path.display(), io_error_text(&error)))
}

type Parse<T> = Box<dyn Fn(&[Vec<u8>]) -> Result<T, String> + Send + Sync>;

/// Where the result of a read will be. A `watch` channel would wake the handshakes of one task in an order that no seed decides.
type QueuedRead<T> = Shared<oneshot::Receiver<Result<Arc<T>, String>>>;

/// The parsed content of some files. Clones share it.
pub struct FileCache<T>(Arc<FileCacheState<T>>);

impl<T> Clone for FileCache<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct FileCacheState<T> {
    paths: Vec<PathBuf>,
    parse: Parse<T>,
    last: Mutex<CachedContent<T>>,
    /// A read that has not begun, and so sees each change that was made before a caller joins it.
    queued: Mutex<Option<QueuedRead<T>>>,
    /// True if the last handshake has not waited for its read.
    is_late: AtomicBool,
}

/// The contents of the files when they were last parsed with success, and the result.
struct CachedContent<T> {
    contents: Vec<Vec<u8>>,
    parsed: Arc<T>,
    /// The error of the last attempt, if it failed.
    error: Option<String>,
}

impl<T: Send + Sync + 'static> FileCache<T> {
    /// Reads the files at `paths` for the first time, on the calling thread.
    pub fn new(rt: &Rt, paths: &[&str], parse: Parse<T>) -> Result<Self, String> {
        let paths: Vec<PathBuf> = paths.iter().map(PathBuf::from).collect();
        let contents = read_all(rt, &paths)?;
        let parsed = Arc::new(parse(&contents)?);
        Ok(Self(Arc::new(FileCacheState {
            paths,
            parse,
            last: Mutex::new(CachedContent { contents, parsed, error: None }),
            queued: Mutex::new(None),
            is_late: AtomicBool::new(false),
        })))
    }

    /// The last parsed content, without reading the files again.
    pub fn known(&self) -> Arc<T> {
        self.0.last.lock().unwrap_or_else(PoisonError::into_inner).parsed.clone()
    }

    /// Reads the files again, on `worker`.
    pub async fn now(&self, rt: &Rt, worker: &dyn Worker) -> Result<Arc<T>, String> {
        self.queue_read(rt, worker).await.unwrap_or_else(|_| Err("the process is stopping".into()))
    }

    fn queue_read(&self, rt: &Rt, worker: &dyn Worker) -> QueuedRead<T> {
        let mut queued = self.0.queued.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(read) = queued.as_ref() {
            return read.clone();
        }
        let (sender, read) = oneshot::channel();
        let read = read.shared();
        *queued = Some(read.clone());
        drop(queued);
        let (shared, rt) = (self.0.clone(), rt.clone());
        worker.submit(Box::new(move || {
            *shared.queued.lock().unwrap_or_else(PoisonError::into_inner) = None;
            let result = shared.read_again(&rt);
            Box::new(move || drop(sender.send(result)))
        }));
        read
    }

    /// Reads the files again, on `worker`. If that fails, the content that was read last stays valid. So a renewal that
    /// replaces two files one after the other refuses no connection, nor does a file system that hangs.
    pub async fn now_or_last(&self, rt: &Rt, worker: &dyn Worker) -> Arc<T> {
        let read = clock::timeout(&**rt, READ_LIMIT, self.now(rt, worker)).await;
        let was_late = self.0.is_late.swap(read.is_err(), Ordering::Relaxed);
        match read {
            Ok(Ok(parsed)) => parsed,
            Err(_late) => {
                if !was_late {
                    tracing::warn!(files = ?self.0.paths, "the files are slow to read; using their earlier content");
                }
                self.known()
            }
            Ok(Err(error)) => {
                let mut last = self.0.last.lock().unwrap_or_else(PoisonError::into_inner);
                if last.error.as_ref() != Some(&error) {
                    let files = &self.0.paths;
                    tracing::warn!(?files, error, "cannot use the changed files; still using their earlier content");
                    last.error = Some(error);
                }
                last.parsed.clone()
            }
        }
    }
}

impl<T> FileCacheState<T> {
    fn read_again(&self, rt: &Rt) -> Result<Arc<T>, String> {
        let contents = read_all(rt, &self.paths)?;
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.contents != contents {
            let parsed = Arc::new((self.parse)(&contents)?);
            *last = CachedContent { contents, parsed, error: None };
        }
        last.error = None;
        Ok(last.parsed.clone())
    }
}

fn read_all(rt: &Rt, paths: &[PathBuf]) -> Result<Vec<Vec<u8>>, String> {
    paths.iter().map(|path| read(rt, path)).collect()
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use quorate_runtime::spawn::Completion;
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;
    use crate::testing::write_file;

    /// A worker whose jobs the test runs.
    #[derive(Default)]
    struct Held(Mutex<Vec<Box<dyn FnOnce() -> Completion + Send>>>);

    impl Worker for Held {
        fn submit(&self, job: Box<dyn FnOnce() -> Completion + Send>) {
            self.0.lock().unwrap().push(job);
        }
    }

    impl Held {
        fn begin_the_only_job(&self) -> Completion {
            let mut jobs = std::mem::take(&mut *self.0.lock().unwrap());
            assert_eq!(jobs.len(), 1);
            jobs.remove(0)()
        }
    }

    #[test]
    fn callers_share_a_read_until_it_begins() {
        TokioRuntime::run(1, |rt| async move {
            let dir = tempfile::tempdir().unwrap();
            let path = format!("{}/file", dir.path().display());
            write_file(&path, b"a");
            let cache = FileCache::new(&rt, &[&path], Box::new(|contents| Ok(contents[0][0]))).unwrap();
            let (worker, mut context) = (Held::default(), Context::from_waker(Waker::noop()));
            let mut early = Vec::from_iter((0..100).map(|_| Box::pin(cache.now(&rt, &worker))));
            assert!(early.iter_mut().all(|call| call.as_mut().poll(&mut context).is_pending()));
            // The caller that has queued the read gives up.
            drop(early.remove(0));
            write_file(&path, b"b");
            let report = worker.begin_the_only_job();

            write_file(&path, b"c");
            let mut late = Box::pin(cache.now(&rt, &worker));
            assert!(late.as_mut().poll(&mut context).is_pending());
            report();
            assert!(early.iter_mut().all(|call| call.as_mut().poll(&mut context) == Poll::Ready(Ok(Arc::new(b'b')))));
            worker.begin_the_only_job()();
            assert_eq!(late.as_mut().poll(&mut context), Poll::Ready(Ok(Arc::new(b'c'))));
        });
    }
}
