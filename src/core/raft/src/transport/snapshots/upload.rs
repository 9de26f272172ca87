//! The body of a request that sends a snapshot.
//!
//! A worker thread reads each chunk of the database when the connection has room for it. So chunks do not pile up in
//! memory if the peer is slow.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::spawn::{Worker, WorkerGone, run_on};
use quorate_runtime::{BoxFuture, Rt, tunable};

/// The transfer fails if the connection takes no chunk for this long.
const STALL_LIMIT: Duration = Duration::from_secs(30);
/// The longest time between the last chunk and the response. Meanwhile the peer syncs the file.
const RESPONSE_LIMIT: Duration = Duration::from_secs(300);

/// The database of a snapshot, which is read in chunks.
pub trait SnapshotBody: Send + 'static {
    /// The length of the whole database.
    fn len_bytes(&self) -> u64;

    /// True if the database has a form that only some releases of Quorate read. Any other program refuses the transfer.
    fn is_packed(&self) -> bool {
        false
    }

    /// Returns the next chunk, or `None` at the end. Called on a worker thread, so it may read from disk. After an
    /// error the transfer ends, and the peer drops what it has received.
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>>;
}

/// The progress of an upload.
pub struct UploadProgress {
    rt: Rt,
    /// The time at which the connection last took a chunk, in nanoseconds of the monotonic clock.
    at_ns: AtomicU64,
    complete: AtomicBool,
    sent_bytes: AtomicU64,
}

impl UploadProgress {
    /// Begins to measure now.
    pub fn new(rt: Rt) -> Self {
        let at_ns = AtomicU64::new(rt.mono_now().as_nanos());
        Self { rt, at_ns, complete: AtomicBool::new(false), sent_bytes: AtomicU64::new(0) }
    }

    /// Bytes that the connection has taken.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    fn step(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.at_ns.store(self.rt.mono_now().as_nanos(), Ordering::Relaxed);
    }

    fn limit(&self) -> Duration {
        if self.complete.load(Ordering::Relaxed) {
            RESPONSE_LIMIT
        } else {
            tunable!("upload-stall-limit", STALL_LIMIT, ms = 3_000..=30_000)
        }
    }

    /// Completes when the upload has made no progress for too long. Returns the limit that it has exceeded.
    pub async fn stalled(&self) -> Duration {
        loop {
            let deadline = MonoTime::from_nanos(self.at_ns.load(Ordering::Relaxed)) + self.limit();
            if self.rt.mono_now() >= deadline {
                return self.limit();
            }
            self.rt.sleep_until(deadline).await;
        }
    }
}

/// A body that consists of a head, which is the encoded Raft message, and the chunks of a database.
pub struct Upload {
    head: Option<Bytes>,
    pull: ChunkRead,
    worker: Arc<dyn Worker>,
    progress: Arc<UploadProgress>,
}

type ChunkResult = Result<(Box<dyn SnapshotBody>, io::Result<Option<Bytes>>), WorkerGone>;

enum ChunkRead {
    Idle(Box<dyn SnapshotBody>),
    Running(BoxFuture<'static, ChunkResult>),
    Done,
}

impl Upload {
    /// Creates a body from `head` and the chunks of `body`, which are read on `worker`.
    pub fn new(
        head: Bytes,
        body: Box<dyn SnapshotBody>,
        worker: Arc<dyn Worker>,
        progress: Arc<UploadProgress>,
    ) -> Self {
        Self { head: Some(head), pull: ChunkRead::Idle(body), worker, progress }
    }

    /// Returns the next bytes to send. An error means that the database could not be read.
    pub(crate) fn poll_bytes(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        if let Some(head) = self.head.take() {
            self.progress.step(head.len());
            return Poll::Ready(Some(Ok(head)));
        }
        loop {
            match std::mem::replace(&mut self.pull, ChunkRead::Done) {
                ChunkRead::Done => return Poll::Ready(None),
                ChunkRead::Idle(mut body) => {
                    let worker = self.worker.clone();
                    self.pull = ChunkRead::Running(Box::pin(async move {
                        run_on(&*worker, move || {
                            let chunk = body.next_chunk();
                            (body, chunk)
                        })
                        .await
                    }));
                }
                ChunkRead::Running(mut running) => {
                    let Poll::Ready(pulled) = running.as_mut().poll(context) else {
                        self.pull = ChunkRead::Running(running);
                        return Poll::Pending;
                    };
                    let (body, chunk) = match pulled {
                        Ok(pulled) => pulled,
                        Err(WorkerGone) => return Poll::Ready(Some(Err(io::Error::other("the member is going down")))),
                    };
                    match chunk {
                        Err(error) => return Poll::Ready(Some(Err(error))),
                        Ok(None) => {
                            self.progress.step(0);
                            self.progress.complete.store(true, Ordering::Relaxed);
                            return Poll::Ready(None);
                        }
                        Ok(Some(chunk)) => {
                            self.pull = ChunkRead::Idle(body);
                            // An empty chunk would end the body.
                            if !chunk.is_empty() {
                                self.progress.step(chunk.len());
                                return Poll::Ready(Some(Ok(chunk)));
                            }
                        }
                    }
                }
            }
        }
    }
}

impl std::fmt::Debug for Upload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Upload").finish_non_exhaustive()
    }
}
