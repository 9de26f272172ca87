//! The log of the reference server `floor`: one write and one `fdatasync` for each batch of puts. The KV service in
//! `server` appends each write to it before it answers.
//!
//! 1. The task of a put queues its record, and waits.
//! 2. The batcher, a task, takes all queued records and gives them to the log's thread in one buffer.
//! 3. The thread appends the buffer to the file and syncs it. Meanwhile the next batch gathers.
//! 4. The batcher sends one message to each reactor that has waiting tasks, and a task there wakes them. Waking a task
//!    from another reactor costs a system call; waking it from its own reactor costs next to nothing.
//!
//! The file is filled with zeros first, so that a sync writes no metadata. When it is full, the log begins again at its
//! start: nothing ever reads it.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::sync::Arc;

use prost::Message as _;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_runtime::disk::{File, OpenMode};
use quorate_runtime::spawn::{Worker, run_on};
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_runtime::{Rt, disk};

/// Length of the file; a segment of quorate's log has the same length.
const LOG_BYTES: u64 = 64_000_000;

/// Highest number of appends in a batch. The puts of one transaction count as one append.
const BATCH_PUTS_MAX: usize = 4096;

/// The error of an append after a failed write or sync, or while the server stops.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("floor's log has ended; its first error is on stderr")]
pub struct LogEnded;

/// A handle of the log. Cheap to clone.
#[derive(Clone)]
pub struct FloorLog {
    rt: Rt,
    queue: mpsc::UnboundedSender<QueuedAppend>,
}

struct QueuedAppend {
    puts: Vec<PutRequest>,
    wakes: WakeQueue,
    durable: oneshot::Sender<()>,
}

/// A queue to one reactor. Each message lists the tasks there whose records are durable now.
type WakeQueue = mpsc::UnboundedSender<Vec<oneshot::Sender<()>>>;

thread_local! {
    /// The wake queue of this reactor. The first put on the reactor creates it.
    static WAKE_QUEUE: RefCell<Option<WakeQueue>> = const { RefCell::new(None) };
}

impl FloorLog {
    /// Creates the log in `dir`, and starts its batcher on this reactor. Blocks until the file is filled.
    pub fn start(rt: &Rt, dir: &Path) -> io::Result<FloorLog> {
        rt.create_dir_all(dir)?;
        let path = dir.join("floor.log");
        let file = rt.open(&path, OpenMode::OpenOrCreate)?;
        let zeros = vec![0; 1_000_000];
        for offset in (0..LOG_BYTES).step_by(zeros.len()) {
            file.write_all_at(&zeros, offset)?;
        }
        file.sync_all()?;
        rt.sync_dir(&disk::parent_dir(&path))?;
        let (queue, records) = mpsc::unbounded_channel();
        let worker = rt.worker("floor-log");
        rt.spawn(Box::pin(batch_records(records, RingFile { file: file.into(), end: 0 }, worker)));
        Ok(FloorLog { rt: rt.clone(), queue })
    }

    /// Appends `puts`, and returns once they are durable.
    pub async fn append(&self, puts: Vec<PutRequest>) -> Result<(), LogEnded> {
        let (durable, waiting) = oneshot::channel();
        self.queue.send(QueuedAppend { puts, wakes: self.wakes(), durable }).map_err(|_| LogEnded)?;
        waiting.await.map_err(|_| LogEnded)
    }

    fn wakes(&self) -> WakeQueue {
        WAKE_QUEUE.with_borrow_mut(|wakes| wakes.get_or_insert_with(|| self.start_waking()).clone())
    }

    fn start_waking(&self) -> WakeQueue {
        let (wakes, mut durable) = mpsc::unbounded_channel::<Vec<oneshot::Sender<()>>>();
        self.rt.spawn(Box::pin(async move {
            while let Some(batch) = durable.recv().await {
                for waiting in batch {
                    // Fails if the client has gone away.
                    let _ = waiting.send(());
                }
            }
        }));
        wakes
    }
}

async fn batch_records(
    mut records: mpsc::UnboundedReceiver<QueuedAppend>,
    mut ring: RingFile,
    worker: Arc<dyn Worker>,
) {
    let mut batch = Vec::new();
    let mut buffer = Vec::new();
    let mut wake_queues: Vec<(WakeQueue, Vec<oneshot::Sender<()>>)> = Vec::new();
    while records.recv_many(&mut batch, BATCH_PUTS_MAX).await > 0 {
        for QueuedAppend { puts, wakes, durable } in batch.drain(..) {
            for put in &puts {
                encode(put, &mut buffer);
            }
            match wake_queues.iter_mut().find(|(known, _)| known.same_channel(&wakes)) {
                Some((_, waiting)) => waiting.push(durable),
                None => wake_queues.push((wakes, vec![durable])),
            }
        }
        let job = move || {
            let written = ring.append(&buffer);
            buffer.clear();
            (ring, buffer, written)
        };
        let Ok((ring_back, buffer_back, written)) = run_on(&*worker, job).await else { return };
        (ring, buffer) = (ring_back, buffer_back);
        if let Err(error) = written {
            eprintln!("floor: the log cannot be written: {error}");
            return;
        }
        for (wakes, waiting) in &mut wake_queues {
            // Fails only if the reactor has ended, together with its tasks.
            let _ = wakes.send(std::mem::take(waiting));
        }
    }
}

/// Appends a record to `buffer`: length, checksum, request.
fn encode(put: &PutRequest, buffer: &mut Vec<u8>) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; 8]);
    put.encode_raw(buffer);
    let (head, body) = buffer[start..].split_at_mut(8);
    let len = u32::try_from(body.len()).expect("requests are far smaller than 4 GiB");
    head[..4].copy_from_slice(&len.to_le_bytes());
    head[4..].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
}

/// The log's file, and the offset behind the last record. After the last byte it goes on at offset 0.
struct RingFile {
    file: Arc<dyn File>,
    end: u64,
}

impl RingFile {
    fn append(&mut self, records: &[u8]) -> io::Result<()> {
        let len = u64::try_from(records.len()).expect("a length in memory fits");
        assert!(len <= LOG_BYTES, "a batch of {len} bytes does not fit into the log");
        if self.end + len > LOG_BYTES {
            self.end = 0;
        }
        self.file.write_all_at(records, self.end)?;
        self.file.sync_data()?;
        self.end += len;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;

    #[test]
    fn an_answered_put_is_in_the_file() {
        let dir = tempfile::tempdir().unwrap();
        TokioRuntime::run(1, |rt| async move {
            let log = FloorLog::start(&rt, dir.path()).unwrap();
            for key in ["first", "second"] {
                let put = PutRequest { key: key.into(), value: Bytes::from_static(b"value"), ..Default::default() };
                log.append(vec![put]).await.unwrap();
            }
            let contents = disk::read_file(&*rt, &dir.path().join("floor.log")).unwrap();
            assert_eq!(contents.len() as u64, LOG_BYTES);
            let mut rest = &contents[..];
            for key in ["first", "second"] {
                let len = u32::from_le_bytes(rest[..4].try_into().unwrap()) as usize;
                let body = &rest[8..8 + len];
                assert_eq!(u32::from_le_bytes(rest[4..8].try_into().unwrap()), crc32c::crc32c(body));
                assert_eq!(PutRequest::decode(body).unwrap().key, key);
                rest = &rest[8 + len..];
            }
            assert!(rest.iter().all(|byte| *byte == 0));
        });
    }

    #[test]
    fn a_full_file_starts_again() {
        let dir = tempfile::tempdir().unwrap();
        TokioRuntime::run(1, |rt| async move {
            let file = rt.open(&dir.path().join("ring"), OpenMode::CreateNew).unwrap();
            let mut ring = RingFile { file: file.into(), end: LOG_BYTES - 10 };
            ring.append(&[1; 10]).unwrap();
            assert_eq!(ring.end, LOG_BYTES);
            ring.append(&[2; 20]).unwrap();
            assert_eq!(ring.end, 20);
            assert_eq!(ring.file.len_bytes().unwrap(), LOG_BYTES);
        });
    }
}
