//! Histories for the tests of the checkers. The model produces a true history, and a test then falsifies a part of it.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::{etcdserverpb as pb, v3electionpb, v3lockpb};
use quorate_sim_world::clock::SimTime;
use quorate_types::Error;

use super::Evidence;
use crate::history::access::{Access, Caller, Verdict};
use crate::history::alarm::AlarmCall;
use crate::history::auth::{AuthCall, AuthRequest, AuthResponse};
use crate::history::election::{ElectionCall, ElectionRequest, ElectionResponse, Observation};
use crate::history::lease::{LeaseCall, LeaseRequest, LeaseResponse};
use crate::history::lock::{LockCall, LockCallResponse, LockRequest};
use crate::history::{KvRequest, KvResponse, Operation, Outcome, RevisionDiff, queue};
use crate::model::Model;

/// The number of the only client.
pub const CLIENT: u64 = 7;

/// The history of one client that makes one call after the other. Each call takes a millisecond, and the next one
/// begins a millisecond later.
pub struct DoctoredHistory {
    model: Model,
    now_ms: u64,
    operations: Vec<Operation>,
    taps: BTreeMap<i64, RevisionDiff>,
    crashes: Vec<SimTime>,
    pub leases: Vec<LeaseCall>,
    pub locks: Vec<LockCall>,
    pub elections: Vec<ElectionCall>,
    pub observations: Vec<Observation>,
    pub alarms: Vec<AlarmCall>,
    pub auth: Vec<AuthCall>,
    pub accesses: Vec<Access>,
}

/// Leases to which keys can be attached, even before they are granted.
pub const LEASES: [i64; 2] = [0x70, 0x71];

impl Default for DoctoredHistory {
    fn default() -> Self {
        Self {
            model: Model::with_leases(LEASES.into()),
            now_ms: 0,
            operations: Vec::new(),
            taps: BTreeMap::new(),
            crashes: Vec::new(),
            leases: Vec::new(),
            locks: Vec::new(),
            elections: Vec::new(),
            observations: Vec::new(),
            alarms: Vec::new(),
            auth: Vec::new(),
            accesses: Vec::new(),
        }
    }
}

fn at_ms(ms: u64) -> SimTime {
    SimTime::from_nanos(ms * 1_000_000)
}

/// A put as an operation of a transaction.
pub fn put_op(key: &str, value: &str) -> pb::RequestOp {
    let put = pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
}

/// A request that reads all keys.
pub fn everything() -> pb::RangeRequest {
    pb::RangeRequest { key: Bytes::from_static(b"\0"), range_end: Bytes::from_static(b"\0"), ..Default::default() }
}

impl DoctoredHistory {
    /// Makes the call `request`, and gives it the true response.
    pub fn call(&mut self, request: KvRequest) -> &mut Self {
        let outcome = match self.model.execute(&request) {
            Ok(mut response) => {
                let header = response.header_mut().get_or_insert_default();
                (header.cluster_id, header.member_id, header.raft_term) = (1, 2, 3);
                Outcome::Served(response)
            }
            Err(error) => Outcome::Refused { code: error.code() as i32, message: error.message().to_owned() },
        };
        let (start, end) = (at_ms(self.now_ms), at_ms(self.now_ms + 1));
        self.operations.push(Operation { client: CLIENT, start, end, request, outcome });
        self.now_ms += 2;
        self
    }

    pub fn put(&mut self, key: &str, value: &str) -> &mut Self {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        self.call(KvRequest::Put(pb::PutRequest { key, value, ..Default::default() }))
    }

    pub fn delete(&mut self, key: &str) -> &mut Self {
        self.call(KvRequest::Delete(pb::DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() }))
    }

    /// Puts two keys in one transaction. Their values are `mark` followed by `/0` and `/1`.
    pub(crate) fn put_both(&mut self, left: &str, right: &str, mark: &str) -> &mut Self {
        let success = vec![put_op(left, &format!("{mark}/0")), put_op(right, &format!("{mark}/1"))];
        self.call(KvRequest::Txn(pb::TxnRequest { success, ..Default::default() }))
    }

    pub fn compact(&mut self, revision: i64) -> &mut Self {
        self.call(KvRequest::Compact(pb::CompactionRequest { revision, physical: false }))
    }

    pub fn read_all(&mut self) -> &mut Self {
        self.call(KvRequest::Range(everything()))
    }

    pub(crate) fn wait_ms(&mut self, ms: u64) -> &mut Self {
        self.now_ms += ms;
        self
    }

    /// The header that a response would have now.
    pub fn header(&self) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader { cluster_id: 1, member_id: 2, raft_term: 3, revision: self.model.revision() })
    }

    fn call_of<Q, A>(&mut self, request: Q, response: A) -> Operation<Q, A> {
        let (start, end) = (at_ms(self.now_ms), at_ms(self.now_ms + 1));
        self.now_ms += 2;
        Operation { client: CLIENT, start, end, request, outcome: Outcome::Served(response) }
    }

    pub fn grant(&mut self, id: i64, ttl: i64) -> &mut Self {
        let response = pb::LeaseGrantResponse { header: self.header(), id, ttl, ..Default::default() };
        let request = LeaseRequest::Grant(pb::LeaseGrantRequest { ttl, id });
        let call = self.call_of(request, LeaseResponse::Grant(response));
        self.leases.push(call);
        self
    }

    pub(crate) fn keep_alive(&mut self, id: i64, ttl: i64) -> &mut Self {
        let response = pb::LeaseKeepAliveResponse { header: self.header(), id, ttl };
        let request = LeaseRequest::KeepAlive(pb::LeaseKeepAliveRequest { id });
        let call = self.call_of(request, LeaseResponse::KeepAlive(response));
        self.leases.push(call);
        self
    }

    pub(crate) fn time_to_live(&mut self, id: i64, ttl: i64, granted_ttl: i64, keys: &[&'static str]) -> &mut Self {
        let keys = keys.iter().map(|&key| key.into()).collect();
        let response = pb::LeaseTimeToLiveResponse { header: self.header(), id, ttl, granted_ttl, keys };
        let request = LeaseRequest::TimeToLive(pb::LeaseTimeToLiveRequest { id, keys: true });
        let call = self.call_of(request, LeaseResponse::TimeToLive(response));
        self.leases.push(call);
        self
    }

    pub(crate) fn list_leases(&mut self, ids: &[i64]) -> &mut Self {
        let leases = ids.iter().map(|&id| pb::LeaseStatus { id }).collect();
        let response = pb::LeaseLeasesResponse { header: self.header(), leases };
        let call = self.call_of(LeaseRequest::Leases(pb::LeaseLeasesRequest {}), LeaseResponse::Leases(response));
        self.leases.push(call);
        self
    }

    pub fn revoke(&mut self, id: i64) -> &mut Self {
        self.end_lease(id);
        let response = pb::LeaseRevokeResponse { header: self.header() };
        let request = LeaseRequest::Revoke(pb::LeaseRevokeRequest { id });
        let call = self.call_of(request, LeaseResponse::Revoke(response));
        self.leases.push(call);
        self
    }

    pub(crate) fn put_with_lease(&mut self, key: &'static str, lease: i64) -> &mut Self {
        self.call(KvRequest::Put(pb::PutRequest { key: key.into(), lease, ..Default::default() }))
    }

    /// Ends a lease: deletes all its keys in one revision.
    pub(crate) fn end_lease(&mut self, lease: i64) -> &mut Self {
        let keys = self.model.keys_of_lease(lease, self.model.revision());
        self.happens(keys.into_iter().map(|key| (key, None)).collect())
    }

    /// Adds a revision that changes `diff`, and that no served call claims.
    pub fn happens(&mut self, diff: RevisionDiff) -> &mut Self {
        if !diff.is_empty() {
            self.model.apply_diff(&diff).expect("rows decode");
            self.taps.insert(self.model.revision(), diff);
        }
        self
    }

    /// Asks for a lock. Its key is put, and the response says that the caller owns the lock.
    pub fn lock(&mut self, name: &str, lease: i64) -> &mut Self {
        let request = LockRequest::Lock(v3lockpb::LockRequest { name: name.to_owned().into(), lease });
        let mut call = self.call_of(request, LockCallResponse::Unlock(v3lockpb::UnlockResponse::default()));
        let (key, revision) = (call.key(), self.model.revision() + 1);
        let row = KeyValue {
            key: key.clone(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease,
            ..Default::default()
        };
        self.happens(RevisionDiff::from([(key.clone(), Some(row.encode_to_vec().into()))]));
        call.outcome = Outcome::Served(LockCallResponse::Lock(v3lockpb::LockResponse { header: self.header(), key }));
        self.locks.push(call);
        self
    }

    pub(crate) fn unlock(&mut self, name: &str, lease: i64) -> &mut Self {
        let key: Bytes = format!("{name}/{lease:x}").into();
        self.happens(RevisionDiff::from([(key.clone(), None)]));
        let response = LockCallResponse::Unlock(v3lockpb::UnlockResponse { header: self.header() });
        let call = self.call_of(LockRequest::Unlock(v3lockpb::UnlockRequest { key }), response);
        self.locks.push(call);
        self
    }

    /// Adds a revision for a write that a service makes on behalf of its caller.
    fn write(&mut self, write: &KvRequest) {
        let before = self.model.revision();
        let (_, changes) = self.model.try_at(write, before);
        self.happens(self.model.effect(before, &changes));
    }

    /// Campaigns in an election, and wins.
    pub fn campaign(&mut self, name: &str, lease: i64, value: &str) -> &mut Self {
        let (name, value) = (Bytes::from(name.to_owned()), Bytes::from(value.to_owned()));
        let key = queue::key(&name, lease);
        self.write(&queue::enter(&key, &value, lease));
        let leader = v3electionpb::LeaderKey { name: name.clone(), key, rev: self.model.revision(), lease };
        let response = v3electionpb::CampaignResponse { header: self.header(), leader: Some(leader) };
        let request = ElectionRequest::Campaign(v3electionpb::CampaignRequest { name, lease, value });
        let call = self.call_of(request, ElectionResponse::Campaign(response));
        self.elections.push(call);
        self
    }

    /// The key with which the newest campaign for this lease was won.
    fn leader_key(&self, lease: i64) -> v3electionpb::LeaderKey {
        let leader = |call: &ElectionCall| match call.response() {
            Some(ElectionResponse::Campaign(response)) => {
                response.leader.clone().filter(|leader| leader.lease == lease)
            }
            _ => None,
        };
        self.elections.iter().rev().find_map(leader).expect("it has campaigned")
    }

    pub(crate) fn proclaim(&mut self, lease: i64, value: &str) -> &mut Self {
        let (leader, value) = (self.leader_key(lease), Bytes::from(value.to_owned()));
        self.write(&queue::replace(&leader.key, Some(leader.rev), &value, lease));
        let response = v3electionpb::ProclaimResponse { header: self.header() };
        let request = ElectionRequest::Proclaim(v3electionpb::ProclaimRequest { leader: Some(leader), value });
        let call = self.call_of(request, ElectionResponse::Proclaim(response));
        self.elections.push(call);
        self
    }

    pub(crate) fn resign(&mut self, lease: i64) -> &mut Self {
        let leader = self.leader_key(lease);
        self.write(&queue::leave(&leader.key));
        let response = v3electionpb::ResignResponse { header: self.header() };
        let request = ElectionRequest::Resign(v3electionpb::ResignRequest { leader: Some(leader) });
        let call = self.call_of(request, ElectionResponse::Resign(response));
        self.elections.push(call);
        self
    }

    /// The response to a Leader request at this moment, or `None` if the election has no leader.
    fn leader_now(&self, name: &str) -> Option<v3electionpb::LeaderResponse> {
        let rows = self.model.rows_with_prefix(&queue::prefix(name.as_bytes()), self.model.revision());
        let first = rows.into_iter().min_by_key(|row| row.create_revision)?;
        Some(v3electionpb::LeaderResponse { header: self.header(), kv: first.encode_to_vec().into() })
    }

    /// Asks for the leader. Without a leader the request is refused.
    pub fn leader(&mut self, name: &str) -> &mut Self {
        let request = ElectionRequest::Leader(v3electionpb::LeaderRequest { name: name.to_owned().into() });
        let response = self.leader_now(name);
        let mut call = self.call_of(request, ElectionResponse::Leader(response.clone().unwrap_or_default()));
        if response.is_none() {
            let message = crate::history::election::NO_LEADER.to_owned();
            call.outcome = Outcome::Refused { code: tonic::Code::Unknown as i32, message };
        }
        self.elections.push(call);
        self
    }

    /// Begins to observe an election.
    pub(crate) fn observe(&mut self, name: &str) -> &mut Self {
        let (name, start) = (name.to_owned().into(), at_ms(self.now_ms));
        self.observations.push(Observation { client: CLIENT, name, start, told: Vec::new() });
        self
    }

    /// Sends the current leader to the newest observer.
    pub fn told(&mut self, name: &str) -> &mut Self {
        let told = self.leader_now(name).expect("there is a leader");
        let at = at_ms(self.now_ms);
        self.observations.last_mut().expect("there is an observer").told.push((at, told));
        self
    }

    /// Calls the Auth service, and gets this response.
    pub fn auth(&mut self, request: AuthRequest, response: AuthResponse) -> &mut Self {
        let call = self.call_of(request, response);
        self.auth.push(call);
        self
    }

    /// Changes users, roles or permissions.
    pub fn change(&mut self, request: AuthRequest) -> &mut Self {
        self.auth(request, AuthResponse::Changed)
    }

    /// Makes the call `request` as `user`, who has just logged in, and gives it the true response.
    pub(crate) fn call_as(&mut self, user: &str, request: KvRequest) -> &mut Self {
        let since = at_ms(self.now_ms);
        let needs = request.needs();
        let is_local = request.is_serializable();
        self.wait_ms(1).call(request);
        let call = self.last();
        let verdict = call.response().map_or(Verdict::Unknown, |response| Verdict::Allowed(response.revision()));
        let (start, end) = (call.start, call.end);
        let caller = Some(Caller { user: user.into(), since });
        self.accesses.push(Access { client: CLIENT, caller, needs, is_local, start, end, verdict });
        self
    }

    /// Makes the call `request` as `user`, and refuses it. Nothing is changed.
    pub(crate) fn refuse_as(&mut self, user: &str, request: KvRequest, error: Error) -> &mut Self {
        let before = self.model.clone();
        self.call_as(user, request);
        self.model = before;
        self.last().outcome = Outcome::Refused { code: error.code() as i32, message: error.message().to_owned() };
        let access = self.accesses.last_mut().expect("it was just recorded");
        access.verdict = Verdict::Refused(error.message().to_owned());
        self
    }

    pub fn crash(&mut self) {
        self.crashes.push(at_ms(self.now_ms));
        self.now_ms += 2;
    }

    /// The last KV call, so that a test can falsify it.
    pub fn last(&mut self) -> &mut Operation {
        self.operations.last_mut().expect("something was called")
    }

    pub(crate) fn last_response(&mut self) -> KvResponse {
        self.last().response().expect("it was served").clone()
    }

    /// Changes the last response.
    pub(crate) fn doctor_last(&mut self, falsify: impl FnOnce(&mut KvResponse)) {
        let Outcome::Served(response) = &mut self.last().outcome else { panic!("the last call was not served") };
        falsify(response);
    }

    /// Makes the outcome of the last call unknown. Its changes are known from the store.
    pub(crate) fn forget_last(&mut self) -> &mut Self {
        let request = self.last().request.clone();
        self.last().outcome = Outcome::Unknown;
        let mut before = Model::new();
        for operation in &self.operations[..self.operations.len() - 1] {
            // In these histories a call with an unknown outcome has happened.
            let _ = before.execute(&operation.request);
        }
        let (_, changes) = before.try_at(&request, before.revision());
        if !changes.is_empty() {
            self.taps.insert(before.revision() + 1, before.effect(before.revision(), &changes));
        }
        self
    }

    fn alarm(&mut self, action: AlarmAction, member_id: u64, listed: &[u64]) -> &mut Self {
        let alarm = AlarmType::Nospace.into();
        let alarms = listed.iter().map(|&member_id| pb::AlarmMember { member_id, alarm }).collect();
        let response = pb::AlarmResponse { header: self.header(), alarms };
        let call = self.call_of(pb::AlarmRequest { action: action.into(), member_id, alarm }, response);
        self.alarms.push(call);
        self
    }

    /// Raises a NOSPACE alarm for a member.
    pub fn raise(&mut self, accused: u64) -> &mut Self {
        self.alarm(AlarmAction::Activate, accused, &[accused])
    }

    /// Deactivates the NOSPACE alarm of a member.
    pub(crate) fn take_back(&mut self, accused: u64) -> &mut Self {
        self.alarm(AlarmAction::Deactivate, accused, &[accused])
    }

    /// Lists the alarms, with a response that names these members.
    pub(crate) fn list_alarms(&mut self, accused: &[u64]) -> &mut Self {
        self.alarm(AlarmAction::Get, 0, accused)
    }

    /// The history as evidence for a checker.
    pub fn evidence(&self) -> Evidence {
        Evidence {
            operations: self.operations.clone(),
            taps: self.taps.clone(),
            crashes: self.crashes.clone(),
            leases: self.leases.clone(),
            locks: self.locks.clone(),
            elections: self.elections.clone(),
            observations: self.observations.clone(),
            alarms: self.alarms.clone(),
            auth: self.auth.clone(),
            accesses: self.accesses.clone(),
            election_timeout_ms: 1000,
            recovery_limit_ns: u64::MAX,
            ..Evidence::default()
        }
    }
}
