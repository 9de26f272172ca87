//! Maintenance.Snapshot. Sends the state as etcd's database file, in messages of 32 KiB, and then its SHA-256.
//!
//! The member catches up first, so that the file has every write that was acknowledged before the call.
//!
//! If clients must log in, the user needs the role `root` until the last message.
//!
//! Source: etcd `server/etcdserver/api/v3rpc/maintenance.go`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use quorate_http_server::grpc::status;
use quorate_member::{Member, SavedSnapshot, SnapshotPiece};
use quorate_proto::etcdserverpb::SnapshotResponse;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::mpsc;
use quorate_runtime::{select, tunable};
use quorate_types::{Error, GoDuration, HumanBytes};
use tonic::Status;

use crate::calls::messages::{Chunk, Messages};
use crate::errors;
use crate::limits::hold::Hold;
use crate::limits::outlet::{DROPPED, Outlet};
use crate::pages::version::storage_version;
use crate::state::Api;

/// How much of the file one message has, as in etcd.
const BLOB_BYTES: usize = 32 << 10;

/// A member that has no leader after this many election timeouts stops waiting for one.
const ELECTIONS_AWAITED: u32 = 2;

const CUT_OFF: &str = "etcdserver: the cluster goes on without this member, so its snapshot would lack acknowledged \
    writes; save the snapshot from another member";

/// Which state a client wants in its snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WantedState {
    /// All acknowledged writes, or an error.
    Current,
    /// What the member has, at once.
    Rescue,
    /// All acknowledged writes, unless no member in reach has a quorum. etcd's clients cannot say more, and must be able to
    /// rescue the data of a survivor.
    Unsaid,
}

/// The part of a snapshot that remains to be sent.
enum SnapshotStream {
    Nothing,
    /// The whole file. It has not been made yet.
    All(Arc<Api>, WantedState),
    OpenSnapshot(Box<OpenSnapshot>),
}

struct OpenSnapshot {
    api: Arc<Api>,
    username: String,
    /// The pieces of the file, and then its digest.
    pieces: mpsc::Receiver<Result<Bytes, Status>>,
    len_bytes: u64,
    version: String,
    /// The bytes that were read from the file and not sent yet.
    data: Bytes,
    remaining_bytes: u64,
    begun_at: MonoTime,
}

impl Api {
    /// Maintenance.Snapshot. A learner serves it, too.
    pub fn snapshot(self: Arc<Self>, wanted: WantedState) -> Result<Messages, Status> {
        Ok(Box::pin(stream::try_unfold(SnapshotStream::All(self, wanted), |sending| async move {
            let part = match sending {
                SnapshotStream::Nothing => return Ok(None),
                SnapshotStream::All(api, wanted) => OpenSnapshot::begin(api, wanted).await?,
                SnapshotStream::OpenSnapshot(part) => *part,
            };
            let (response, rest) = part.next().await?;
            Ok(Some((Chunk::encode(&response)?, rest)))
        })))
    }

    /// Waits until the member's state is the `wanted` one.
    async fn reach(&self, wanted: WantedState) -> Result<(), Status> {
        let caught_up = async {
            loop {
                match self.member.linearize().await {
                    Err(Error::LeaderChanged) => {}
                    done => return done,
                }
            }
        };
        let lacks_leader = || self.member.raft_status().leader.is_none();
        let no_election_helps = async {
            loop {
                self.rt.sleep(ELECTIONS_AWAITED * self.member.config().election_timeout()).await;
                if lacks_leader() {
                    return Err(Error::NoLeader);
                }
            }
        };
        if wanted == WantedState::Rescue {
            return Ok(());
        }
        match select! { biased; done = caught_up => done, done = no_election_helps => done } {
            Err(_) if wanted == WantedState::Unsaid && lacks_leader() => {
                if self.member.is_bypassed() || self.member.finds_current_peer().await {
                    // etcdctl would repeat the call for ever after `Unavailable`.
                    return Err(Status::failed_precondition(CUT_OFF));
                }
                tracing::warn!("this member has no leader, so its snapshot may lack acknowledged writes");
                Ok(())
            }
            done => done.map_err(status),
        }
    }
}

/// In a request for a snapshot: `current` or `rescue`. The response has the id of the member's lineage in it.
pub const SNAPSHOT: http::HeaderName = http::HeaderName::from_static("quorate-snapshot");

impl WantedState {
    /// The state that a request with these headers wants.
    pub fn of(headers: &http::HeaderMap) -> Self {
        match headers.get(SNAPSHOT) {
            None => Self::Unsaid,
            Some(value) if value == "rescue" => Self::Rescue,
            Some(_) => Self::Current,
        }
    }
}

impl OpenSnapshot {
    async fn begin(api: Arc<Api>, wanted: WantedState) -> Result<Self, Status> {
        api.require_admin().await?;
        Box::pin(api.reach(wanted)).await?;
        let username = api.caller().await?.username;
        let begun_at = api.rt.mono_now();
        let hold = api.holds.begin();
        let saved = api.member.save().await.map_err(|failure| api.read_failed(failure))?;
        let version = storage_version(saved.cluster_version.as_deref()).unwrap_or_default().to_owned();
        let remaining_bytes = saved.len_bytes;
        tracing::info!(
            total_bytes = remaining_bytes,
            size = %HumanBytes(remaining_bytes),
            storage_version = version,
            "sending database snapshot to client"
        );
        let pieces = Outlet::spawn(&api.responses, None, |outlet| send(api.member.clone(), saved, hold, outlet));
        Ok(Self {
            api,
            username,
            pieces,
            len_bytes: remaining_bytes,
            version,
            data: Bytes::new(),
            remaining_bytes,
            begun_at,
        })
    }

    async fn next(mut self) -> Result<(SnapshotResponse, SnapshotStream), Status> {
        if self.data.is_empty() {
            self.api.require_still_admin(&self.username)?;
            match self.pieces.recv().await.unwrap_or_else(|| Err(status(Error::Stopped))) {
                Ok(digest) if self.remaining_bytes == 0 => return Ok((self.end(digest), SnapshotStream::Nothing)),
                Ok(data) => self.data = data,
                Err(failure) if failure.message() == DROPPED => return Err(too_slow()),
                Err(failure) => return Err(failure),
            }
        }
        let blob =
            self.data.split_to(self.data.len().min(tunable!("snapshot-blob-bytes", BLOB_BYTES, 1 << 10..=32 << 10)));
        self.remaining_bytes -= blob.len() as u64;
        let response = SnapshotResponse {
            remaining_bytes: self.remaining_bytes,
            blob,
            version: self.version.clone(),
            header: None,
        };
        Ok((response, SnapshotStream::OpenSnapshot(Box::new(self))))
    }

    fn end(self, digest: Bytes) -> SnapshotResponse {
        tracing::info!(
            total_bytes = self.len_bytes,
            size = %HumanBytes(self.len_bytes),
            took = %GoDuration::from(self.api.rt.mono_now() - self.begun_at),
            storage_version = self.version,
            "successfully sent database snapshot to client"
        );
        SnapshotResponse { remaining_bytes: 0, blob: digest, version: self.version, header: None }
    }
}

fn too_slow() -> Status {
    Status::deadline_exceeded("the snapshot was cancelled because the client read it too slowly")
}

/// Passes on each piece of `saved` when it is wanted.
async fn send(member: Member, mut saved: SavedSnapshot, mut hold: Hold, mut outlet: Outlet) -> Result<Outlet, Status> {
    let mut left_bytes = saved.len_bytes as usize;
    loop {
        outlet.until_wanted(&mut hold, left_bytes).await?;
        match saved.next().await.ok_or_else(too_slow)?.map_err(|failure| errors::read_failed(&member, failure))? {
            SnapshotPiece::Data(data) => {
                left_bytes -= data.len();
                outlet.send(data).await?;
            }
            SnapshotPiece::Digest(digest) => {
                assert_eq!(left_bytes, 0, "the file has the announced length");
                return outlet.send(digest).await.map(|()| outlet);
            }
        }
    }
}
