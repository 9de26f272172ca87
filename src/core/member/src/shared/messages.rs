//! The messages between the raft loop, the apply loop and the member's handles. A *handle* is a clone of `Member`,
//! which any task may call.
//!
//! The raft loop owns the Raft node and the log, and the apply loop owns the store. Other code never touches these
//! three directly: it sends a message to the loop that owns them.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::raftpb;
use quorate_raft::node::{Committed, PeerProgress};
use quorate_raft::transport::codec::FRAME_BYTES_MAX;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::oneshot;
use quorate_store::{AuthInfo, KeyAccess, Response, UnreadResponse};
use quorate_types::{Error, LeaseId, LogIndex, MemberId, Term};

use crate::admission::writes::Admitted;
use crate::status::ahead::LeaseDecision;

/// The most bytes that are proposed as one batch.
pub const BATCH_BYTES_MAX: usize = 4 << 20;

/// The largest request that may be proposed.
///
/// A follower passes a whole batch on in one message, and no member of etcd reads a message longer than
/// [`FRAME_BYTES_MAX`]. The limit leaves the size of two batches free: for the batch's other requests, and for the
/// framing of each request.
pub const REQUEST_BYTES_MAX: usize = FRAME_BYTES_MAX - 2 * BATCH_BYTES_MAX;

/// The result of a proposal, as its caller gets it. `LeaderChanged` means that it will never be applied.
#[derive(Debug)]
pub struct ProposalOutcome {
    pub result: Result<Response, Error>,
    /// When this member began to apply the entry; `None` if it did not apply one.
    pub apply_began_at: Option<MonoTime>,
    /// What the caller has to read before the result is complete.
    pub unread: Option<Box<UnreadResponse>>,
}

impl From<Error> for ProposalOutcome {
    /// The outcome of a proposal that was not applied here.
    fn from(error: Error) -> Self {
        Self { result: Err(error), apply_began_at: None, unread: None }
    }
}

/// Takes the outcome to the caller that proposed.
pub type OutcomeSender = oneshot::Sender<ProposalOutcome>;

/// A caller that waits for the outcome of its proposal.
#[derive(Debug)]
pub struct ProposalWaiter {
    /// The entry that the caller waits for has this id.
    pub request_id: u64,
    /// The caller gets an error if there is no outcome by then.
    pub deadline: MonoTime,
    /// Propose only if this member leads in this term; otherwise respond with `NotLeader`.
    pub only_in: Option<Term>,
    /// Propose only if no lease of this decision is another one by now; otherwise respond with `LeaseNotFound`.
    pub decision: Option<Box<LeaseDecision>>,
    /// Its share of the bound on writes, which lasts even if the caller gives up.
    pub admitted: Option<Admitted>,
    /// The reactor on which the caller's task runs.
    pub reactor: usize,
    pub reply: OutcomeSender,
}

impl ProposalWaiter {
    /// A caller without conditions.
    pub fn new(request_id: u64, deadline: MonoTime, reactor: usize, reply: OutcomeSender) -> Self {
        Self { request_id, deadline, only_in: None, decision: None, admitted: None, reactor, reply }
    }
}

/// A proposal on its way to the raft loop.
#[derive(Debug)]
pub struct Proposal {
    pub body: ProposalBody,
    pub waiter: ProposalWaiter,
}

/// The content of a proposal.
#[derive(Clone, Debug)]
pub enum ProposalBody {
    /// An encoded `InternalRaftRequest`.
    Request(Bytes),
    /// A membership change. It has the waiter's request id.
    ConfChange(Box<raftpb::ConfChange>),
}

/// A linearizable read that waits until this member has applied everything that was committed before the read began.
#[derive(Debug)]
pub struct ReadWaiter {
    /// Signals that a quorum has confirmed the leader. Dropped without a signal if no quorum had to be asked.
    pub confirmed: Option<oneshot::Sender<()>>,
    /// Gets the result once everything is applied; or `LeaderChanged` if another leader was elected meanwhile.
    pub applied: oneshot::Sender<Result<(), Error>>,
}

/// A command from a handle to the raft loop, other than a read or a proposal with a caller.
#[derive(Debug)]
pub enum RaftCommand {
    /// Tell how much of the log each peer has. The list is empty unless this member leads.
    Progress(oneshot::Sender<Vec<PeerProgress>>),
    /// Hand leadership to the member with this id. A follower can only ask for it in its own name.
    TransferLeader(MemberId),
    /// Tell the numbers of the log's segments. They hold every entry that is applied and not yet released.
    Segments(oneshot::Sender<std::ops::RangeInclusive<u64>>),
    /// Take the next step to remove the segments up to this number. Each step needs a further entry.
    ShedSegments(u64),
    /// Take the next step to a snapshot record after the segments up to this number. Each step needs a further entry. The
    /// reply is the record's index, once there is one.
    SealSegments(u64, oneshot::Sender<Option<LogIndex>>),
    /// Give up the entries to this index, and remove the segments that no follower can be sent any more.
    ExpireLog(LogIndex),
    /// Append this request now if this member leads in this term, and else drop it. It follows the proposals that wait, and
    /// waits for no write and no batch itself, during which later ones would overtake it.
    ProposeAtOnce(Term, Bytes),
}

/// A command from a handle to the apply loop.
#[derive(Debug)]
pub enum ApplyCommand {
    /// List the keys that are attached to this lease now, in byte order.
    LeaseKeys { id: LeaseId, reply: oneshot::Sender<Vec<Bytes>> },
    /// Check whether the user has the right `access` to all keys that are attached to the lease `id`, or to any lease
    /// if `id` is `None`.
    CheckLeaseKeys { info: AuthInfo, access: KeyAccess, id: Option<LeaseId>, reply: oneshot::Sender<Result<(), Error>> },
    /// Copy the database into a new file, and reply when that is done.
    Defragment { reply: DefragmentReply },
    /// Write all that is applied to the database now.
    Flush,
    /// Clear the free pages of the database now.
    Trim,
    /// Write a comparison to the database. The reply is false if a snapshot has replaced the state that was compared.
    NoteComparison { comparison: quorate_store::Comparison, reply: oneshot::Sender<bool> },
}

/// Why a defragmentation did not take place. The database is as it was.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DefragmentError {
    /// This member stops.
    #[error(transparent)]
    Refused(#[from] Error),
    /// The disk has no room for the copy, or has failed, or holds damaged data; the text says which.
    #[error("{0}")]
    Failed(Arc<str>),
}

/// Takes the result of a defragmentation to the caller that has asked for it.
pub type DefragmentReply = oneshot::Sender<Result<(), DefragmentError>>;

/// A message from the raft loop to the apply loop. Messages arrive in order.
#[derive(Debug)]
pub enum RaftToApply {
    /// These callers' requests were put into the log; the entries follow later, as `Committed`. If there is a term, they
    /// can only be entries of that term.
    Proposed(Vec<ProposalWaiter>, Option<Term>),
    /// Apply these entries.
    Committed(Vec<Committed>),
    /// A Raft tick: time to look for waiters whose deadline has passed.
    Tick,
    /// The log durably has the record of the received snapshot at this index. Replace the present database by the
    /// snapshot's, then reply.
    Install { index: LogIndex, reply: oneshot::Sender<()> },
}

/// A message from the apply loop to the raft loop.
#[derive(Debug)]
pub enum ApplyToRaft {
    /// Everything up to this entry is applied and visible.
    Applied { index: LogIndex, term: Term },
    /// The next entry to apply is a membership change: give it to Raft, and reply with the new configuration.
    ConfChange { change: raftpb::ConfChange, reply: oneshot::Sender<raftpb::ConfState> },
    /// The database durably holds everything up to this entry, and this configuration.
    Durable { index: LogIndex, conf_state: raftpb::ConfState },
    /// This entry has raised the revision: write a snapshot record as soon as the database holds it.
    Raised(LogIndex),
    /// The disk has no room for the database's next rows: delete all entries from the log that a restart does not need.
    DiskIsFull,
}
