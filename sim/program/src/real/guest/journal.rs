//! What the program has asked and what it was told, as far as `mistakes` needs it. Values are kept only as hashes.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::hash::{DefaultHasher, Hasher as _};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::{etcdserverpb as pb, v3electionpb, v3lockpb};
use quorate_sim_oracle::history::revision_of;
use quorate_sim_oracle::history::shown::cut;
use quorate_sim_world::net::MachineId;

use super::wire::Step;

/// Further calls are passed on, and not noted.
const CALLS_MAX: usize = 500_000;

/// The error of a call for a compacted revision contains this.
pub const COMPACTED: &str = "required revision has been compacted";

/// The error of the calls on a connection that breaks.
pub const BROKE: &str = "the connection broke";

/// A key, or a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keys {
    pub key: Vec<u8>,
    pub end: Vec<u8>,
}

impl Keys {
    pub fn of(key: &[u8], end: &[u8]) -> Self {
        Self { key: key.to_vec(), end: end.to_vec() }
    }

    fn contains(&self, key: &[u8]) -> bool {
        key == self.key || (key > &self.key[..] && (self.end == b"\0" || key < &self.end[..]))
    }

    /// The key up to its last slash.
    pub fn folder(&self) -> &[u8] {
        &self.key[..self.key.iter().rposition(|byte| *byte == b'/').unwrap_or(0)]
    }

    /// The key without a counter at its end. A name with digits in other places is taken for a random one, and stays whole.
    pub fn stem(&self) -> &[u8] {
        let folder = self.folder().len();
        let stem = self.key[folder..].iter().position(u8::is_ascii_digit).map_or(self.key.len(), |at| folder + at);
        if self.key[stem..].iter().all(u8::is_ascii_digit) { &self.key[..stem] } else { &self.key }
    }

    pub fn overlap(&self, other: &Self) -> bool {
        self.contains(&other.key) || other.contains(&self.key)
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = if self.end.is_empty() { "" } else { "…" };
        write!(f, "\"{}{more}\"", cut(&self.key.escape_ascii().to_string(), 80))
    }
}

/// A key that a call puts, with the hash of its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    pub key: Keys,
    pub value: u64,
    pub lease: i64,
}

/// What a call, or a branch of a transaction, does.
#[derive(Clone, Debug, Default)]
pub struct Effect {
    pub reads: Vec<Keys>,
    pub puts: Vec<Put>,
    pub deletes: bool,
}

impl Effect {
    pub fn writes(&self) -> bool {
        self.deletes || !self.puts.is_empty()
    }

    fn add(&mut self, op: Op) {
        match op {
            Op::RequestRange(range) => self.reads.push(Keys::of(&range.key, &range.range_end)),
            Op::RequestPut(put) => {
                self.puts.push(Put { key: Keys::of(&put.key, b""), value: hash(&put.value), lease: put.lease });
            }
            Op::RequestDeleteRange(_) => self.deletes = true,
            Op::RequestTxn(txn) => self.add_all(txn.success.into_iter().chain(txn.failure)),
        }
    }

    fn add_all(&mut self, ops: impl IntoIterator<Item = pb::RequestOp>) {
        ops.into_iter().filter_map(|op| op.request).for_each(|op| self.add(op));
    }
}

/// How a call or a watch has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    #[default]
    Open,
    Served,
    /// The write took effect, and the incident dropped its response.
    ResponseLost,
    /// The member or the connection has ended it.
    Failed(String),
    /// The program has cancelled it.
    Abandoned,
}

/// One request: a call, a renewal of a lease, or a watch. Times count from the beginning of the run.
#[derive(Clone, Debug, Default)]
pub struct Call {
    pub method: String,
    pub member: MachineId,
    pub at: Duration,
    pub end: End,
    pub ended_at: Duration,
    /// When the program itself would have ended it.
    pub deadline: Option<Duration>,
    /// See [`Step::Opened`].
    pub resumes: bool,
    /// The hash of the request.
    pub request: u64,
    /// For a transaction: the branch that was taken, or else the first one.
    pub effect: Effect,
    /// The other branch.
    pub otherwise: Effect,
    pub comparison_failed: bool,
    pub watched: Option<Keys>,
    /// The revision in the request, and the one in the header of the first response.
    pub asked_revision: i64,
    pub told_revision: i64,
    /// When the watch got its last event.
    pub event_at: Option<Duration>,
    pub is_serializable: bool,
    pub requires_leader: bool,
    /// The lease that it grants, renews or revokes, and the seconds that the response gives it.
    pub lease: i64,
    pub ttl: i64,
}

impl Call {
    pub fn has_failed_with(&self, words: &str) -> bool {
        matches!(&self.end, End::Failed(error) if error.contains(words))
    }

    pub fn tries_to_write(&self) -> bool {
        self.effect.writes() || self.otherwise.writes()
    }

    /// The first key that it writes, in either branch.
    pub fn written(&self) -> Option<&Keys> {
        self.effect.puts.first().or(self.otherwise.puts.first()).map(|put| &put.key)
    }

    fn close(&mut self, end: End, now: Duration) {
        if self.end == End::Open {
            (self.end, self.ended_at) = (end, now);
        }
    }
}

/// An open stream, with its calls by their index in the journal.
struct Stream {
    method: String,
    requires_leader: bool,
    deadline: Option<Duration>,
    resumes: bool,
    /// The requests without a response, in order.
    waiting: VecDeque<usize>,
    /// The watches that were created, by their ids.
    watches: BTreeMap<i64, usize>,
    has_request: bool,
}

/// The open streams of one connection.
pub struct Streams {
    member: MachineId,
    open: BTreeMap<u32, Stream>,
}

impl Streams {
    pub fn to(member: MachineId) -> Self {
        Self { member, open: BTreeMap::new() }
    }
}

/// All that has passed between the program and the cluster, and what the incident did to it.
#[derive(Clone, Default)]
pub struct Journal {
    pub calls: Vec<Call>,
    /// Why some calls are missing here.
    pub gap: Option<String>,
    /// True while the response to the next write is to be lost.
    pub loses_response: bool,
    /// When the program was disconnected.
    pub disconnections: Vec<Duration>,
    /// When the incident has revoked each lease.
    pub revoked: BTreeMap<i64, Duration>,
    pub saved_at: Option<Duration>,
    pub restored_at: Option<Duration>,
    /// The times in which a member had no leader, while another member led.
    pub cut_off: Vec<(MachineId, Duration, Duration)>,
    /// When all faults were over, and when the program ended or was asked to.
    pub healed_at: Duration,
    pub ended_at: Duration,
}

impl Journal {
    /// Notes a step. False if it is a response that must not arrive.
    pub fn note(&mut self, streams: &mut Streams, (number, step): (u32, Step), now: Duration) -> bool {
        if self.calls.len() >= CALLS_MAX {
            self.gap.get_or_insert_with(|| format!("it made more than {CALLS_MAX} calls"));
            return true;
        }
        let member = streams.member;
        match (step, streams.open.get_mut(&number)) {
            (Step::Opened { method, requires_leader, timeout, resumes }, _) => {
                let ((waiting, watches, has_request), deadline) = (Default::default(), timeout.map(|time| now + time));
                streams.open.insert(
                    number,
                    Stream { method, requires_leader, deadline, resumes, waiting, watches, has_request },
                );
            }
            (_, None) => {}
            (Step::Request(bytes), Some(stream)) => self.request(stream, member, bytes, now),
            (Step::Response(bytes), Some(stream)) => return self.response(stream, bytes, now),
            (Step::Ended(error), _) => self.close(streams, number, &error.map_or(End::Served, End::Failed), now),
            (Step::Abandoned, _) => self.close(streams, number, &End::Abandoned, now),
        }
        true
    }

    /// Notes that a connection has ended, and with it all its streams.
    pub fn close_all(&mut self, streams: &mut Streams, end: &End, now: Duration) {
        while let Some(&number) = streams.open.keys().next() {
            self.close(streams, number, end, now);
        }
    }

    fn close(&mut self, streams: &mut Streams, number: u32, end: &End, now: Duration) {
        let Some(mut stream) = streams.open.remove(&number) else { return };
        if !stream.has_request {
            let (method, member) = (stream.method, streams.member);
            stream.waiting.push_back(self.calls.len());
            self.calls.push(Call { method, member, at: now, ..Call::default() });
        }
        for index in stream.waiting.into_iter().chain(stream.watches.into_values()) {
            let call = &mut self.calls[index];
            let end = match end {
                // The member may notice the program's deadline before the program does.
                _ if call.watched.is_some() && stream.deadline.is_some_and(|deadline| now >= deadline) => {
                    End::Abandoned
                }
                End::Served if call.watched.is_some() => End::Failed("the stream has ended".to_owned()),
                end => end.clone(),
            };
            call.close(end, now);
        }
    }

    fn request(&mut self, stream: &mut Stream, member: MachineId, bytes: Bytes, at: Duration) {
        let (method, requires_leader, deadline) = (stream.method.clone(), stream.requires_leader, stream.deadline);
        let mut call = Call {
            method,
            member,
            at,
            requires_leader,
            deadline,
            resumes: stream.resumes,
            request: hash(&bytes),
            ..Call::default()
        };
        let queued = |name: &[u8], lease| Put { key: Keys::of(name, b""), value: 0, lease };
        stream.has_request = true;
        match &*stream.method {
            "Range" | "RangeStream" => {
                let range: pb::RangeRequest = decoded(bytes);
                (call.asked_revision, call.is_serializable) = (range.revision, range.serializable);
                call.effect.add(Op::RequestRange(range));
            }
            "Put" => call.effect.add(Op::RequestPut(decoded(bytes))),
            "DeleteRange" => call.effect.deletes = true,
            "Txn" => {
                let txn: pb::TxnRequest = decoded(bytes);
                call.effect.add_all(txn.success);
                call.otherwise.add_all(txn.failure);
            }
            "Lock" => {
                let lock: v3lockpb::LockRequest = decoded(bytes);
                call.effect.puts.push(queued(&lock.name, lock.lease));
            }
            "Campaign" => {
                let campaign: v3electionpb::CampaignRequest = decoded(bytes);
                call.effect.puts.push(queued(&campaign.name, campaign.lease));
            }
            "LeaseKeepAlive" => call.lease = decoded::<pb::LeaseKeepAliveRequest>(bytes).id,
            "LeaseRevoke" => call.lease = decoded::<pb::LeaseRevokeRequest>(bytes).id,
            "Watch" => match decoded::<pb::WatchRequest>(bytes).request_union {
                Some(RequestUnion::CreateRequest(create)) => {
                    call.watched = Some(Keys::of(&create.key, &create.range_end));
                    call.asked_revision = create.start_revision;
                }
                Some(RequestUnion::CancelRequest(cancel)) => {
                    if let Some(index) = stream.watches.remove(&cancel.watch_id) {
                        self.calls[index].close(End::Abandoned, at);
                    }
                    return;
                }
                _ => return,
            },
            _ => {}
        }
        stream.waiting.push_back(self.calls.len());
        self.calls.push(call);
    }

    fn response(&mut self, stream: &mut Stream, bytes: Bytes, now: Duration) -> bool {
        if stream.method == "Watch" {
            self.watch_response(stream, &decoded(bytes), now);
            return true;
        }
        let Some(index) = stream.waiting.pop_front() else { return true };
        let call = &mut self.calls[index];
        match &*stream.method {
            "Txn" if !decoded::<pb::TxnResponse>(bytes.clone()).succeeded => {
                call.comparison_failed = true;
                std::mem::swap(&mut call.effect, &mut call.otherwise);
            }
            "LeaseGrant" | "LeaseKeepAlive" => {
                // Both responses begin with the same fields.
                let response: pb::LeaseKeepAliveResponse = decoded(bytes.clone());
                (call.lease, call.ttl) = (response.id, response.ttl);
            }
            _ => {}
        }
        // This response has only the header, with which all others begin.
        call.told_revision = revision_of(decoded::<pb::CompactionResponse>(bytes).header.as_ref());
        let is_lost = call.effect.writes() && std::mem::take(&mut self.loses_response);
        call.close(if is_lost { End::ResponseLost } else { End::Served }, now);
        !is_lost
    }

    fn watch_response(&mut self, stream: &mut Stream, response: &pb::WatchResponse, now: Duration) {
        if response.created
            && let Some(index) = stream.waiting.pop_front()
        {
            self.calls[index].told_revision = revision_of(response.header.as_ref());
            stream.watches.insert(response.watch_id, index);
        }
        if let Some(index) = stream.watches.get(&response.watch_id).filter(|_| !response.events.is_empty()) {
            self.calls[*index].event_at = Some(now);
        }
        if (response.canceled || response.compact_revision > 0)
            && let Some(index) = stream.watches.remove(&response.watch_id)
        {
            let why = if response.compact_revision > 0 { COMPACTED } else { &response.cancel_reason };
            self.calls[index].close(End::Failed(why.to_owned()), now);
        }
    }
}

/// A member refuses a request that does not decode, so its content does not matter.
fn decoded<M: Message + Default>(bytes: Bytes) -> M {
    M::decode(bytes).unwrap_or_default()
}

fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_that_ends_by_its_own_deadline_has_not_failed() {
        let end_at = |secs| {
            let (mut journal, mut streams) = (Journal::default(), Streams::to(1));
            let timeout = Some(Duration::from_secs(5));
            let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(Default::default())) };
            for (step, at) in [
                (Step::Opened { method: "Watch".to_owned(), requires_leader: false, timeout, resumes: false }, 0),
                (Step::Request(create.encode_to_vec().into()), 0),
                (Step::Ended(Some("over".to_owned())), secs),
            ] {
                journal.note(&mut streams, (1, step), Duration::from_secs(at));
            }
            journal.calls.remove(0).end
        };
        assert_eq!([end_at(4), end_at(5)], [End::Failed("over".to_owned()), End::Abandoned]);
    }
}
