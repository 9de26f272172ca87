//! Receives a snapshot: a POST whose body is the Raft message, followed by the database file.
//!
//! First the transfer waits until the member can accept a snapshot ([`Inbox::ready_for_snapshot`]). Then the database
//! is written to `<snapshot dir>/<index, 16 hex digits>-<number>.snap.db`, a name that no other transfer uses. If the
//! body ends properly, with the final chunk of HTTP's chunked encoding, the member gets the message and the file. In
//! all other cases the file is removed. A transfer also ends when a later leader is heard, whose snapshot it would delay.
//!
//! After a crash, received files are of no use. At its next start the member removes all files whose names end in
//! [`RECEIVED_SUFFIX`].
//!
//! A worker thread writes the file in chunks. Each transfer has one chunk in memory.
//!
//! [`Inbox::ready_for_snapshot`]: crate::transport::Inbox::ready_for_snapshot

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::StatusCode;
use http_body::Body;
use http_body_util::BodyExt as _;
use prost::Message as _;
use quorate_proto::raftpb;
use quorate_runtime::clock::{Elapsed, MonoTime, timeout};
use quorate_runtime::disk::{File, OpenMode};
use quorate_runtime::spawn::run_on;
use quorate_runtime::tunable;
use quorate_types::{GoDuration, HumanBytes, LogIndex, MemberId};

use crate::transport::codec::{CodecError, Limits, ReceivedBytes, decode_message};
use crate::transport::inbox::{ReceivedSnapshot, SavedIn, SnapshotWay};
use crate::transport::local::LocalMember;
use crate::transport::wait_limit::WaitLimit;

/// The largest Raft message of a snapshot (etcd `server/etcdserver/api/rafthttp/http.go`).
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Bytes that are written to disk at once.
const CHUNK_BYTES: usize = 1 << 20;
/// Transfers that may run at once, including those that wait until an earlier snapshot is installed. Raft needs only
/// one.
const TRANSFERS_MAX: usize = 4;
/// The longest time that a transfer waits for an earlier snapshot to be installed. The sender gives up soon after
/// (`snapshot_send`), and its next attempt would count as one more of the `TRANSFERS_MAX` transfers.
const READY_LIMIT: Duration = Duration::from_secs(25);

/// The suffix in the name of each received file.
pub const RECEIVED_SUFFIX: &str = ".snap.db";

/// The response to a sender whose snapshot was refused.
pub struct HttpRefusal {
    /// The status of the response.
    pub status: StatusCode,
    /// The text of the response, one line.
    pub text: String,
}

impl HttpRefusal {
    fn new(status: StatusCode, text: String) -> Self {
        Self { status, text }
    }

    fn decode(reason: impl fmt::Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, format!("failed to decode raft message ({reason})"))
    }

    fn save(reason: impl fmt::Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, format!("failed to save KV snapshot ({reason})"))
    }

    fn process(reason: impl fmt::Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, format!("failed to process raft message ({reason})"))
    }
}

/// Receives one snapshot and passes it to the member.
pub async fn receive<B>(local: &Arc<LocalMember>, body: B) -> Result<(), HttpRefusal>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: fmt::Display,
{
    let _place = TransferSlot::take(local).ok_or_else(|| HttpRefusal::save("too many snapshots are being received"))?;
    let mut input = UploadReader {
        body,
        arrived: ReceivedBytes::default(),
        wait_limit: WaitLimit::new(local.rt.clone(), local.read_limit()),
    };
    let message = input.message().await?;
    if message.r#type() != raftpb::MessageType::MsgSnap {
        return Err(HttpRefusal::new(StatusCode::BAD_REQUEST, "wrong raft message type".to_owned()));
    }
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    let index =
        metadata.map(raftpb::SnapshotMetadata::index).ok_or_else(|| HttpRefusal::decode("it has no snapshot"))?;
    local.check_addressed(&message).map_err(HttpRefusal::process)?;
    let ready = timeout(
        &*local.rt,
        tunable!("snapshot-ready-limit", READY_LIMIT, ms = 2_000..=25_000),
        local.inbox.ready_for_snapshot(),
    )
    .await;
    ready
        .unwrap_or_else(|Elapsed| Err("another snapshot is being taken in".to_owned()))
        .map_err(HttpRefusal::process)?;

    let (local_member_id, from) = (local.config.id, MemberId(message.from()));
    let message_bytes = message.encoded_len() as u64;
    tracing::info!(
        %local_member_id,
        remote_snapshot_sender_id = %from,
        incoming_snapshot_index = index,
        incoming_snapshot_message_size_bytes = message_bytes,
        incoming_snapshot_message_size = %HumanBytes(message_bytes),
        "receiving database snapshot"
    );
    let arriving = ReceiveReport::begin(local, from);
    let (file, size_bytes, saved) = match save(local, LogIndex(index), message.term(), &mut input).await {
        Ok(saved) => saved,
        Err(error) => {
            tracing::warn!(
                %local_member_id,
                remote_snapshot_sender_id = %from,
                incoming_snapshot_index = index,
                %error,
                "failed to save incoming database snapshot"
            );
            return Err(HttpRefusal::save(error));
        }
    };
    tracing::info!(
        %local_member_id,
        remote_snapshot_sender_id = %from,
        incoming_snapshot_index = index,
        incoming_snapshot_size_bytes = size_bytes,
        incoming_snapshot_size = %HumanBytes(size_bytes),
        download_took = %GoDuration::from(local.rt.mono_now() - arriving.begun_at),
        "received and saved database snapshot"
    );
    local
        .inbox
        .deliver_snapshot(ReceivedSnapshot { message, file, size_bytes, saved })
        .await
        .map_err(HttpRefusal::process)?;
    arriving.arrived();
    Ok(())
}

/// A guard that reports the end of a transfer when it is dropped. So the end is reported even if the task is cancelled.
struct ReceiveReport<'a> {
    local: &'a LocalMember,
    from: MemberId,
    begun_at: MonoTime,
    has_arrived: bool,
}

impl<'a> ReceiveReport<'a> {
    fn begin(local: &'a LocalMember, from: MemberId) -> Self {
        local.inbox.transfer_begins(SnapshotWay::Received, from);
        Self { local, from, begun_at: local.rt.mono_now(), has_arrived: false }
    }

    fn arrived(mut self) {
        self.has_arrived = true;
    }
}

impl Drop for ReceiveReport<'_> {
    fn drop(&mut self) {
        let took = self.local.rt.mono_now() - self.begun_at;
        self.local.inbox.transfer_ends(SnapshotWay::Received, self.from, self.has_arrived, took);
    }
}

/// Counts as one of the [`TRANSFERS_MAX`] transfers until it is dropped.
struct TransferSlot<'a>(&'a LocalMember);

impl<'a> TransferSlot<'a> {
    fn take(local: &'a LocalMember) -> Option<Self> {
        let taken = local.transfers.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |transfers| {
            (transfers < TRANSFERS_MAX).then_some(transfers + 1)
        });
        taken.is_ok().then(|| Self(local))
    }
}

impl Drop for TransferSlot<'_> {
    fn drop(&mut self) {
        self.0.transfers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The body of the request, as far as it was read.
struct UploadReader<B> {
    body: B,
    arrived: ReceivedBytes,
    wait_limit: WaitLimit,
}

impl<B> UploadReader<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: fmt::Display,
{
    /// Reads the next part of the body. False if the body has ended properly.
    async fn more(&mut self) -> io::Result<bool> {
        match self.wait_limit.wait(self.body.frame()).await {
            Err(_) => {
                let text = format!("nothing came for {:?}", self.wait_limit.limit());
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            }
            Ok(None) => Ok(false),
            Ok(Some(Err(error))) => Err(io::Error::new(io::ErrorKind::UnexpectedEof, error.to_string())),
            Ok(Some(Ok(frame))) => {
                if let Ok(data) = frame.into_data() {
                    self.arrived.push(data);
                }
                Ok(true)
            }
        }
    }

    async fn message(&mut self) -> Result<raftpb::Message, HttpRefusal> {
        let size = loop {
            if let Some(size) = self.arrived.take_u64() {
                break size;
            }
            self.must_have_more().await?;
        };
        let size_bytes = usize::try_from(size).ok().filter(|size| *size <= MESSAGE_BYTES_MAX).ok_or_else(|| {
            HttpRefusal::decode(CodecError::FrameTooLarge { size_bytes: size, limit_bytes: MESSAGE_BYTES_MAX })
        })?;
        let encoded = loop {
            if let Some(encoded) = self.arrived.take(size_bytes) {
                break encoded;
            }
            self.must_have_more().await?;
        };
        decode_message(encoded, &Limits::default()).map_err(HttpRefusal::decode)
    }

    async fn must_have_more(&mut self) -> Result<(), HttpRefusal> {
        match self.more().await {
            Ok(true) => Ok(()),
            Ok(false) => Err(HttpRefusal::decode(CodecError::Cut)),
            Err(error) => Err(HttpRefusal::decode(error)),
        }
    }

    /// Returns the next chunk of the file; `None` at the end.
    async fn chunk(&mut self) -> io::Result<Option<Bytes>> {
        while self.arrived.len_bytes() < tunable!("received-chunk-bytes", CHUNK_BYTES, 1 << 10..=1 << 20) {
            if !self.more().await? {
                break;
            }
        }
        let mut chunk = BytesMut::with_capacity(self.arrived.len_bytes());
        while let Some(piece) = self.arrived.take_piece() {
            chunk.extend_from_slice(&piece);
        }
        Ok((!chunk.is_empty()).then(|| chunk.freeze()))
    }
}

/// Writes the rest of the body to a file for the snapshot at `index`, which the leader of `term` sends. Returns the path,
/// the length in bytes, and the time that it took.
async fn save<B>(
    local: &Arc<LocalMember>,
    index: LogIndex,
    term: u64,
    input: &mut UploadReader<B>,
) -> io::Result<(PathBuf, u64, SavedIn)>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: fmt::Display,
{
    let begun_at = local.rt.mono_now();
    let dir = local.config.snapshot_dir.clone();
    let number = local.received_count.fetch_add(1, Ordering::Relaxed);
    let path = dir.join(format!("{:016x}-{number}{RECEIVED_SUFFIX}", index.0));
    // From here on the file is removed again, unless the member gets it.
    let unfinished = UnfinishedFile { local: local.clone(), path: Some(path.clone()) };
    let file = {
        let (rt, path) = (local.rt.clone(), path.clone());
        on_worker(local, move || {
            rt.create_dir_all(&dir)?;
            rt.open(&path, OpenMode::CreateNew).map(Arc::<dyn File>::from)
        })
        .await?
    };
    let mut size_bytes = 0;
    while let Some(chunk) = input.chunk().await? {
        if local.leader_term.load(Ordering::Relaxed) > term {
            return Err(io::Error::other("a leader was elected meanwhile, and sends its own snapshot"));
        }
        let (file, offset) = (file.clone(), size_bytes);
        size_bytes += chunk.len() as u64;
        // A single sync at the end would block other users of the disk while the whole file is written.
        on_worker(local, move || file.write_all_at(&chunk, offset).and_then(|()| file.begin_sync())).await?;
    }
    let rt = local.rt.clone();
    let sync = on_worker(local, move || {
        let begun_at = rt.mono_now();
        file.sync_all()?;
        Ok(rt.mono_now() - begun_at)
    })
    .await?;
    unfinished.keep();
    Ok((path, size_bytes, SavedIn { total: local.rt.mono_now() - begun_at, sync }))
}

async fn on_worker<T: Send + 'static>(
    local: &LocalMember,
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let gone = || io::Error::other("the member is going down");
    run_on(&**local.worker(), job).await.unwrap_or_else(|_| Err(gone()))
}

/// A file that is being written. Dropping this guard removes the file, for example because the connection has broken.
struct UnfinishedFile {
    local: Arc<LocalMember>,
    path: Option<PathBuf>,
}

impl UnfinishedFile {
    fn keep(mut self) {
        self.path = None;
    }
}

impl Drop for UnfinishedFile {
    fn drop(&mut self) {
        let Some(path) = self.path.take() else { return };
        let rt = self.local.rt.clone();
        self.local.worker().submit(Box::new(move || {
            // The file may not exist yet.
            if let Err(error) = rt.remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(path = %path.display(), %error, "an unfinished snapshot could not be removed");
            }
            Box::new(|| {})
        }));
    }
}
