//! Reads old entries back from the log's files, for followers that need them.
//!
//! The raft loop keeps only the newest entries in memory. When the Raft node needs older entries for a follower, the
//! raft loop has this module read them in the background, one chunk at a time.

use std::path::Path;
use std::sync::Arc;

use quorate_proto::raftpb;
use quorate_raft::log::EntryRange;
use quorate_raft::node::Node;
use quorate_raft::wal::{EntryReader, WalError};
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::{BoxFuture, Rt, invariant_in_tests, tunable};

/// The size of a chunk: enough entries for several messages.
const CHUNK_BYTES: usize = 2 << 20;

/// The result of reading a chunk.
pub struct FinishedRead {
    reader: EntryReader,
    wanted: EntryRange,
    result: Result<Vec<raftpb::Entry>, WalError>,
}

/// Reads one chunk at a time on a worker of low priority.
pub struct OldEntryReader {
    worker: Arc<dyn Worker>,
    idle: Option<EntryReader>,
    reading: Option<BoxFuture<'static, Result<FinishedRead, spawn::WorkerGone>>>,
}

impl OldEntryReader {
    /// Makes a reader of the log in `dir`.
    pub fn new(rt: &Rt, dir: &Path) -> Self {
        Self { worker: rt.background_worker("log-read"), idle: Some(EntryReader::new(rt.clone(), dir)), reading: None }
    }

    /// Begins to read the entries that the node wants next. Does nothing if it wants none, or if a chunk is being read.
    pub fn start(&mut self, node: &mut Node) {
        if self.idle.is_none() {
            return;
        }
        let Some(wanted) = node.next_wanted() else { return };
        let mut reader = self.idle.take().expect("checked above");
        let worker = Arc::clone(&self.worker);
        self.reading = Some(Box::pin(async move {
            spawn::run_on(&*worker, move || {
                let result = reader.read(&wanted, tunable!("log-read-bytes", CHUNK_BYTES, 100..=2 << 20));
                FinishedRead { reader, wanted, result }
            })
            .await
        }));
    }

    /// Waits for the chunk that is being read. Never completes if there is none.
    pub async fn done(&mut self) -> FinishedRead {
        let Some(reading) = &mut self.reading else { return std::future::pending().await };
        let read = reading.await;
        self.reading = None;
        match read {
            Ok(read) => read,
            // The worker ends only with the process.
            Err(spawn::WorkerGone) => std::future::pending().await,
        }
    }

    /// Hands the entries of a chunk to the node, or tells it that they cannot be read.
    pub fn finish(&mut self, read: FinishedRead, node: &mut Node) {
        let FinishedRead { reader, wanted, result } = read;
        invariant_in_tests!(self.idle.is_none(), "one chunk is read at a time");
        self.idle = Some(reader);
        let is_wanted = wanted.low > node.oldest();
        let entries = result
            .inspect_err(|error| {
                if !is_wanted {
                    // The node has released these entries meanwhile, so the log may have deleted them.
                    return;
                }
                tracing::error!(
                    first_index = wanted.low.0,
                    error = %error,
                    "old entries cannot be read back from the log; followers that need them get a snapshot"
                );
            })
            .ok();
        invariant_in_tests!(
            entries.iter().flatten().zip(wanted.low.0..).all(|(entry, index)| entry.index() == index),
            "the entries that are read back have no gap"
        );
        if let Err(error) = node.on_read(&wanted, entries) {
            tracing::error!(error = %error, "an entry of the log cannot be decoded; followers that need it get a snapshot");
        }
    }
}
