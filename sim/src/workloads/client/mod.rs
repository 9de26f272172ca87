//! The client that workloads and scenarios use. It has one connection at a time, to one member, and a timeout on each
//! call. It records every request and its outcome for the checkers.

mod outcome;
mod streams;
pub(super) mod tool;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::Rt;
use quorate_runtime::net::Address;
use quorate_sim_oracle::checkers::judges;
use quorate_sim_oracle::history::access::{self, Access, Caller, KeyRange, Need, ROOT, Verdict};
use quorate_sim_oracle::history::auth::{AuthRequest, AuthResponse};
use quorate_sim_oracle::history::election::{ElectionRequest, ElectionResponse};
use quorate_sim_oracle::history::lease::{LeaseRequest, LeaseResponse};
use quorate_sim_oracle::history::lock::{LockCallResponse, LockRequest};
use quorate_sim_oracle::history::operator::{AddressedRequest, OperatorRequest, OperatorResponse};
use quorate_sim_oracle::history::v2::{V2Request, V2Response};
use quorate_sim_oracle::history::{KvRequest, KvResponse, Outcome, Recorder, Ticket, revision_of};
use quorate_sim_world::net::{MachineId, client_machine};
use quorate_sim_world::rng::Rng;
use quorate_sim_world::{clock, lock};

use crate::cluster::{Depth, MemberMachine};
use crate::faults::Stage;
use crate::workloads::calling::connection::{Connection, SharedToken};
use crate::workloads::calling::link::{self, MemberLink};
use crate::workloads::calling::manners::Manners;
use crate::workloads::calling::users::UserLogin;
use crate::workloads::calling::{gateway, packed, values};
use crate::workloads::secret::Secret;
use crate::workloads::v2;
use crate::workloads::watch::OpenStream;

/// A member is far behind if it lacks more than this many revisions.
const FAR_BEHIND: i64 = 10;

/// The percentage of values that are like pods, if a client writes pods.
const POD_PERCENT: u64 = 25;

/// How a client behaves. The plan of a run draws these options.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The mean pause between two calls.
    pub think: Duration,
    /// The longest time that a call may take.
    pub timeout: Duration,
    /// The number of keys in the shared key space.
    pub keys: u64,
    /// The highest number of padding bytes in a value.
    pub padding_bytes_max: u64,
    /// True if many values are like Kubernetes' pods.
    pub writes_pods: bool,
    /// True if clients call in bursts, fall silent, give up early, retry, and use what has ended.
    pub is_rude: bool,
}

/// What all clients of a run have learned together. Workloads use it to choose interesting requests.
#[derive(Debug, Default)]
pub struct Knowledge {
    /// The highest revision for which a compaction was requested.
    pub compacted: i64,
    /// The values that must leave the members' files.
    pub(crate) secrets: Vec<Secret>,
    /// The number of values written so far.
    values: u64,
    /// Which of the written values, counted from 1, gets a flipped bit.
    flip_value: Option<u64>,
}

impl Knowledge {
    /// Starts without knowledge. If `flip_value` is `Some(n)`, the n-th written value (from 1) gets a flipped bit. That
    /// must change the trace hash.
    pub fn new(flip_value: Option<u64>) -> Self {
        Self { flip_value, ..Self::default() }
    }
}

/// The connection of a watch stream, and the machine and the number of the process to which it leads.
struct Watched {
    _connection: Connection,
    to: Arc<MemberMachine>,
    process: u64,
}

/// One client of a run, on a machine of its own.
pub struct SimClient {
    /// The number of the client.
    pub number: u64,
    /// The client's own stream of random numbers.
    pub rng: Rng,
    /// The record of all calls in the run.
    pub recorder: Recorder,
    /// How the client behaves.
    pub options: ClientOptions,
    /// What all clients know together.
    pub knowledge: Arc<Mutex<Knowledge>>,
    manners: Manners,
    pub(super) stage: Arc<Stage>,
    pub(super) rt: Rt,
    link: Option<MemberLink>,
    /// The connection of the newest watch stream. It is kept open here.
    watched: Option<Watched>,
    /// A watch stream that outlasts the faults, with its connection.
    kept: Option<(OpenStream, Watched)>,
    pinned: Option<Address>,
    /// True if the client chooses another member when the pinned member cannot be reached.
    is_free_to_go: bool,
    /// True if the client compresses its calls of the KV service.
    packs: bool,
    /// True if the client makes its calls of the KV service in JSON.
    speaks_json: bool,
    /// True if the client ends each request's stream a moment after it has sent the message. See [`link::connect`].
    ends_late: bool,
    /// The machine of the member to which the link leads.
    linked_to: MachineId,
    /// The member that was drawn last, once the client takes them in turn.
    turn: Option<MachineId>,
    /// The machine of the last [`SimClient::connection_to_any`].
    also_linked_to: Option<MachineId>,
    /// The user as whom the client calls.
    login: UserLogin,
    /// The token of `login`, for the client's connections.
    token: SharedToken,
    marks: u64,
    /// The error of the last call that failed.
    pub last_error: String,
}

impl SimClient {
    /// Makes client number `number`. `rt` is the runtime of its machine.
    pub fn new(
        number: u64,
        rt: Rt,
        stage: Arc<Stage>,
        recorder: Recorder,
        knowledge: Arc<Mutex<Knowledge>>,
        options: ClientOptions,
    ) -> Self {
        let rng = stage.world.rng(&format!("client {number}"));
        let mut manners = stage.world.rng(&format!("manners of client {number}"));
        // The gateway refuses a client whose certificate names a user, and scenarios expect the errors of gRPC.
        let may_speak_json = options.is_rude && !stage.world.has_client_certificates() && !clock::is_followed();
        Self {
            speaks_json: may_speak_json && stage.world.rng(&format!("JSON of client {number}")).percent(JSON_PERCENT),
            number,
            rng,
            recorder,
            manners: Manners::draw(stage.world.rng(&format!("habits of client {number}")), options.is_rude),
            options,
            knowledge,
            stage,
            rt,
            link: None,
            watched: None,
            kept: None,
            pinned: None,
            is_free_to_go: false,
            // etcd refuses compressed calls, and a real member may be one.
            packs: manners.percent(PACKS_PERCENT) && !clock::is_followed(),
            ends_late: manners.percent(ENDS_LATE_PERCENT),
            linked_to: 0,
            turn: None,
            also_linked_to: None,
            login: UserLogin::shared(ROOT),
            token: SharedToken::default(),
            marks: 0,
            last_error: String::new(),
        }
    }

    /// From now on the client calls only the member at `address`, or any member if it is `None`.
    pub fn pin(&mut self, address: Option<Address>) {
        // A client that is pinned to the same member again keeps its connection, as real clients do.
        if self.pinned != address {
            self.link = None;
            self.pinned = address;
        }
        self.is_free_to_go = false;
    }

    /// From now on the client calls the member at `address`. If that member cannot be reached, it may be gone for good,
    /// and the client chooses another one.
    pub(crate) fn prefer(&mut self, address: Address) {
        self.pin(Some(address));
        self.is_free_to_go = true;
    }

    /// From now on each new connection goes to the next member, as with etcd's client.
    pub(crate) fn call_in_turn(&mut self) {
        self.turn.get_or_insert(self.linked_to);
    }

    /// The member for a new connection.
    fn draw_member(&mut self) -> Arc<MemberMachine> {
        let members = self.stage.cluster.members();
        let Some(last) = &mut self.turn else { return Arc::clone(self.rng.pick(&members)) };
        let next = members.iter().find(|of| of.machine > *last).unwrap_or(&members[0]);
        *last = next.machine;
        Arc::clone(next)
    }

    /// From now on the client calls as this user. Returns the client's previous user.
    pub(crate) fn act_as(&mut self, login: UserLogin) -> UserLogin {
        self.token.set(login.token());
        std::mem::replace(&mut self.login, login)
    }

    /// The token of the client's user. Connections that hold a clone always send the newest token.
    pub fn token(&self) -> SharedToken {
        self.token.clone()
    }

    /// True if the client has a link, or gets one within its timeout.
    pub(crate) async fn is_linked(&mut self) -> bool {
        clock::within(self.options.timeout, self.reach()).await.is_some()
    }

    /// True if the client can call as its user. Logs in first if it must.
    pub(crate) async fn has_logged_in(&mut self) -> bool {
        let needs_none = self.login.is_renewed && !self.login.must_renew();
        needs_none || self.login.token().is_some() || self.log_in().await
    }

    /// Asks a member for a token for the client's user, and records the call. False if the login failed: the password
    /// is wrong, or no response came.
    pub(crate) async fn log_in(&mut self) -> bool {
        let link = self.reach().await;
        self.log_in_over(link).await
    }

    async fn log_in_over(&mut self, mut link: MemberLink) -> bool {
        let request = self.login.request();
        let ticket = self.recorder.begin(self.number, request.clone());
        let result = clock::within(self.options.timeout, link.auth(request)).await;
        let outcome = self.end_call(ticket, result);
        let is_done = self.login.on_response(match &outcome {
            Outcome::Served(response) => Ok(response),
            _ => Err(&self.last_error),
        });
        self.token.set(self.login.token());
        is_done
    }

    /// Calls the Auth service, and records the request and its outcome.
    pub async fn auth(&mut self, request: AuthRequest) -> Outcome<AuthResponse> {
        let mut link = self.connect().await;
        let access = self.begin_access(request.needs(), false);
        let ticket = self.recorder.begin(self.number, request.clone());
        let result = clock::within(self.options.timeout, link.auth(request)).await;
        let outcome = self.end_call(ticket, result);
        self.end_access(access, &outcome, |_| 0);
        outcome
    }

    /// False once the stage is over. The stage is the part of a run in which faults strike and workloads run.
    pub fn goes_on(&self) -> bool {
        !self.stage.is_over()
    }

    /// False if the changes of revisions are not read from the store in this run: see [`super::tap`].
    pub(super) fn taps(&self) -> bool {
        !self.stage.is_preset()
    }

    /// Pauses for a random time around `options.think`, or until the stage is over.
    pub(crate) async fn think(&mut self) {
        let mean_ns = self.options.think.as_nanos() as u64;
        let pause = Duration::from_nanos(self.rng.between(mean_ns / 4, mean_ns * 7 / 4));
        self.stage.pause(self.manners.pause(pause)).await;
    }

    /// True if a running member has v2 keys.
    pub(super) fn sees_v2_keys(&self) -> bool {
        let mut members = self.stage.cluster.members().into_iter().filter_map(|machine| machine.member());
        members.any(|member| member.view().v2_key_count() > Some(0))
    }

    /// True if a running member uses over three quarters of its quota although its last compaction has finished.
    pub(super) fn has_a_nearly_full_member(&self) -> bool {
        self.stage.cluster.members().into_iter().filter_map(|machine| machine.member()).any(|member| {
            let (view, quota_bytes) = (member.view(), member.config().quota_bytes.unwrap_or(u64::MAX));
            view.finished_compact_revision() >= view.compact_revision()
                && view.db_size_in_use_bytes() > quota_bytes / 4 * 3
        })
    }

    /// Draws a key of the shared key space.
    pub fn key(&mut self) -> Bytes {
        key_name(self.rng.below(self.options.keys))
    }

    /// Makes a mark: a text such as `c3.17` that identifies one operation. All values that one operation writes begin
    /// with its mark.
    pub fn mark(&mut self) -> String {
        self.marks += 1;
        format!("c{}.{}", self.number, self.marks)
    }

    /// Makes a value that no other put has: the mark of the operation, the number of the part, and some padding.
    pub fn value(&mut self, mark: &str, part: u64) -> Bytes {
        let mut value = format!("{mark}/{part}").into_bytes();
        if self.options.writes_pods && self.rng.percent(POD_PERCENT) {
            value.push(b'/');
            let value = values::like_a_pod(&mut self.rng, value);
            return self.count(value);
        }
        let mut padding = self.rng.below(64);
        if self.rng.percent(3) {
            padding = self.rng.magnitude(1, self.options.padding_bytes_max);
        }
        value.push(b'/');
        let len = value.len() + padding as usize;
        // Half of the longer values begin with letters that cannot be compressed.
        if padding >= 64 && self.rng.percent(50) {
            let random_len = value.len() + padding as usize / *self.rng.pick(&[1, 2]);
            value.resize_with(random_len, || b'a' + self.rng.below(26) as u8);
        }
        value.resize(len, b'a' + (part % 26) as u8);
        self.count(value)
    }

    /// Makes a unique element of a list: the mark of the operation and the number of the part, without padding.
    pub(crate) fn element(&mut self, mark: &str, part: u64) -> Bytes {
        self.count(format!("{mark}/{part}/").into_bytes())
    }

    /// Counts a new value, and flips a bit in it if its number is the `flip_value` of [`Knowledge::new`].
    fn count(&self, mut value: Vec<u8>) -> Bytes {
        let mut knowledge = lock(&self.knowledge);
        knowledge.values += 1;
        if knowledge.flip_value == Some(knowledge.values) {
            let last = value.last_mut().expect("it has a mark");
            *last ^= 1;
        }
        value.into()
    }

    /// The highest revision that any client has seen.
    pub(crate) fn newest_revision(&self) -> i64 {
        self.recorder.newest_revision()
    }

    /// Puts a new value under `key`.
    pub async fn put(&mut self, key: Bytes) -> Outcome {
        let mark = self.mark();
        let value = self.value(&mark, 0);
        self.call(KvRequest::Put(pb::PutRequest { key, value, ..Default::default() })).await
    }

    /// Compacts at `revision`. The caller must first record the changes of the revisions that this hides; see
    /// [`super::tap`].
    pub async fn compact(&mut self, revision: i64, physical: bool) -> Outcome {
        // This is noted before the call, because the compaction may happen although no response comes. A compaction at
        // a future revision is refused, so it is not noted.
        if revision <= self.newest_revision() {
            let mut knowledge = lock(&self.knowledge);
            knowledge.compacted = knowledge.compacted.max(revision);
        }
        self.call(KvRequest::Compact(pb::CompactionRequest { revision, physical })).await
    }

    /// Reads a range at the newest revision, linearizably.
    pub async fn read(&mut self, key: Bytes, range_end: Bytes) -> Outcome {
        self.call(KvRequest::Range(pb::RangeRequest { key, range_end, ..Default::default() })).await
    }

    /// Calls the KV service, and records the request and its outcome.
    pub async fn call(&mut self, request: KvRequest) -> Outcome {
        // A value must show which call wrote it, so a call that puts is not repeated.
        while self.options.is_rude
            && matches!(request, KvRequest::Range(_) | KvRequest::Delete(_) | KvRequest::Compact(_))
        {
            let outcome = Box::pin(self.call_once(request.clone())).await;
            if !self.retries(&outcome) {
                return outcome;
            }
        }
        self.call_once(request).await
    }

    fn retries<A>(&mut self, outcome: &Outcome<A>) -> bool {
        matches!(outcome, Outcome::Unknown) && self.goes_on() && self.manners.retries()
    }

    /// The deadline of the next call. After the faults every client is patient, because it must be served.
    fn patience(&mut self) -> Duration {
        if self.goes_on() { self.manners.patience(self.options.timeout) } else { self.options.timeout }
    }

    async fn call_once(&mut self, request: KvRequest) -> Outcome {
        let patience = self.patience();
        let mut link = self.connect().await;
        let is_local = request.is_serializable() || matches!(request, KvRequest::Compact(_));
        let access = self.begin_access(request.needs(), is_local);
        let ticket = self.recorder.begin(self.number, request.clone());
        let result = match &mut link {
            MemberLink::Grpc(connection, _) if self.speaks_json => {
                clock::within(patience, Box::pin(gateway::kv(connection, request))).await
            }
            MemberLink::Grpc(connection, _) if self.packs => {
                clock::within(patience, packed::kv(connection, request)).await
            }
            link => clock::within(patience, link.call(request, self.options.is_rude.then_some(patience))).await,
        };
        let outcome = self.finish(ticket, result);
        self.end_access(access, &outcome, |response| match response {
            // The member checked the rights before it reached the revision in this response, so that revision is not
            // recorded.
            KvResponse::Compact(_) => 0,
            response => response.revision(),
        });
        outcome
    }

    /// Reads a range with RangeStream. The pieces of the response are joined and recorded as the response of a normal
    /// range.
    pub async fn stream(&mut self, range: pb::RangeRequest) -> Outcome {
        let mut link = self.connect().await;
        let request = KvRequest::Range(range.clone());
        let access = self.begin_access(request.needs(), request.is_serializable());
        let ticket = self.recorder.begin(self.number, request);
        let machine = Arc::clone(self.stage.cluster.machine(self.linked_to));
        let compacted = || machine.member().map(|member| (machine.starts(), member.view().compact_revision()));
        let before = compacted();
        let result = clock::within(self.options.timeout, link.stream(range)).await;
        let is_overtaken = matches!(&result, Some(Err(status)) if status.message() == link::OVERTAKEN);
        if is_overtaken && before.is_some() && before == compacted() {
            self.stage
                .cluster
                .complain(format!("{} ended a range stream as compacted, without a compaction", machine.name));
        }
        let outcome = self.finish(ticket, result);
        self.end_access(access, &outcome, KvResponse::revision);
        outcome
    }

    /// Calls the lease service, and records the request and its outcome.
    pub async fn lease(&mut self, request: LeaseRequest) -> Outcome<LeaseResponse> {
        loop {
            let outcome = self.lease_once(request.clone()).await;
            if !self.retries(&outcome) {
                return outcome;
            }
        }
    }

    async fn lease_once(&mut self, request: LeaseRequest) -> Outcome<LeaseResponse> {
        let patience = self.patience();
        let mut link = self.connect().await;
        let mut access = self.begin_access(request.needs(), !matches!(request, LeaseRequest::Revoke(_)));
        let ticket = self.recorder.begin(self.number, request.clone());
        let result = clock::within(patience, link.lease(request)).await;
        let outcome = self.end_call(ticket, result);
        if let Outcome::Served(response) = &outcome {
            access.needs.extend(response.shown_keys().map(|key| Need::Read(KeyRange::single(key))));
        }
        self.end_access(access, &outcome, |response| match response {
            LeaseResponse::TimeToLive(response) => revision_of(response.header.as_ref()),
            _ => 0,
        });
        outcome
    }

    /// Calls the lock service, waits at most for `patience`, and records the request and its outcome.
    pub async fn lock(&mut self, request: LockRequest, patience: Duration) -> Outcome<LockCallResponse> {
        let mut link = self.connect().await;
        let ticket = self.recorder.begin(self.number, request.clone());
        let result = clock::within(patience, link.lock(request)).await;
        self.end_call(ticket, result)
    }

    /// Calls the election service, waits at most for `patience`, and records the request and its outcome.
    pub(crate) async fn elect(&mut self, request: ElectionRequest, patience: Duration) -> Outcome<ElectionResponse> {
        let mut link = self.connect().await;
        let ticket = self.recorder.begin(self.number, request.clone());
        let result = clock::within(patience, link.elect(request)).await;
        self.end_call(ticket, result)
    }

    /// Raises alarms, takes them back or lists them, and records the request and its outcome.
    pub async fn alarm(&mut self, request: pb::AlarmRequest) -> Outcome<pb::AlarmResponse> {
        let mut link = self.connect().await;
        let access = self.begin_access_without_revision(access::needs_of_alarm(&request));
        let ticket = self.recorder.begin(self.number, request);
        let result = clock::within(self.options.timeout, link.alarm(request)).await;
        let outcome = self.end_call(ticket, result);
        self.end_access(access, &outcome, |_| 0);
        outcome
    }

    /// Calls the v2 functions of a random member, and records the request and its outcome. `limit` is the time limit of
    /// a call, or the duration of a watch.
    pub async fn v2(&mut self, request: V2Request, limit: Duration) -> Outcome<V2Response> {
        // As other calls, this one begins only when a member has accepted a connection.
        self.is_linked().await;
        let serving = Vec::from_iter(self.stage.cluster.members().into_iter().filter(|of| of.server().is_some()));
        let to = Arc::clone(self.rng.pick(&if serving.is_empty() { self.stage.cluster.members() } else { serving }));
        let reads_slowly = matches!(request, V2Request::Watch { .. }) && self.rng.percent(20);
        let ticket = self.recorder.begin(self.number, request.clone());
        let (cluster, applied) = (&self.stage.cluster, |of: &MemberMachine| Some(of.member()?.view().applied()));
        let is_up_to_date = cluster.leader().is_some_and(|leader| applied(&to) >= applied(cluster.machine(leader)));
        self.recorder.calls_v2_at(self.number, to.machine, is_up_to_date);
        let (net, from) = (Arc::clone(&self.stage.world.net), client_machine(self.number));
        let calling = v2::call(&net, from, &to, request, limit, reads_slowly);
        let result = clock::within(limit + self.options.timeout, calling).await;
        self.end_call(ticket, result)
    }

    /// Calls a member as an operator does, and records the request and its outcome.
    pub async fn operate(&mut self, request: OperatorRequest) -> Outcome<OperatorResponse> {
        let mut link = self.connect().await;
        let machine = Arc::clone(self.stage.cluster.machine(self.linked_to));
        let asked = AddressedRequest { machine: machine.machine, request: request.clone() };
        let access = self.begin_access_without_revision(access::needs_of_operator(&request));
        let ticket = self.recorder.begin(self.number, asked);
        let result = clock::within(self.options.timeout, link.operate(&machine, request)).await;
        let outcome = self.end_call(ticket, result);
        self.end_access(access, &outcome, |_| 0);
        outcome
    }

    /// The user of the client's token, or else that of its certificate.
    fn caller(&self) -> Option<Caller> {
        let certified = || Caller { user: ROOT.into(), since: clock::now() };
        self.login.caller().or_else(|| self.stage.world.is_certified_root(client_machine(self.number)).then(certified))
    }

    /// Notes the user who makes a call now, and the rights that it needs. For `is_local` see [`Access`].
    fn begin_access(&self, needs: Vec<Need>, is_local: bool) -> Access {
        let (caller, now) = (self.caller(), clock::now());
        Access { client: self.number, caller, needs, is_local, start: now, end: now, verdict: Verdict::Unknown }
    }

    /// For a local call that is judged by its token. A member that has not yet applied the enabling ignores tokens.
    fn begin_access_without_revision(&self, needs: Vec<Need>) -> Access {
        let reads_tokens = self.stage.cluster.machine(self.linked_to).member().is_some_and(|it| it.auth().is_enabled());
        let is_judged = self.login.caller().is_none() || judges!("rights: calls without a revision", reads_tokens);
        self.begin_access(if is_judged { needs } else { Vec::new() }, true)
    }

    /// Records the call with its user. `revision` reads the store's revision in a response, or returns 0.
    fn end_access<A>(&self, access: Access, outcome: &Outcome<A>, revision: impl FnOnce(&A) -> i64) {
        let verdict = match outcome {
            Outcome::Served(response) => Verdict::Allowed(revision(response)),
            _ if access::is_about_rights(&self.last_error) => Verdict::Refused(self.last_error.clone()),
            _ => Verdict::Unknown,
        };
        self.recorder.access(Access { end: clock::now(), verdict, ..access });
    }

    /// Records that the watch stream `number`, which the client has just opened, belongs to the client's user.
    pub(super) fn watches_as(&self, number: u64) {
        if let Some(caller) = self.caller() {
            self.recorder.watches_as(number, caller);
        }
    }

    /// How long a proposal with unknown outcome may still be on its way to the log. The member that received it may
    /// hold it for one request timeout, and so may a leader to which it is forwarded.
    pub(crate) fn proposals_live(&self) -> Duration {
        3 * self.stage.cluster.machines[0].request_timeout()
    }

    /// The connection to the client's member. `None` if the member does not respond in time.
    pub(super) async fn connection(&mut self) -> Option<Connection> {
        let link = self.connect().await;
        let connection = clock::within(self.options.timeout, link.connection(&self.rt)).await.flatten();
        if connection.is_none() {
            self.link = None;
        }
        connection
    }

    /// Opens another connection, to a random member. The client's own connection stays as it is.
    pub(super) async fn connection_to_any(&mut self) -> Option<Connection> {
        let to = self.rng.pick(&self.stage.cluster.members()).clone();
        self.also_linked_to = Some(to.machine);
        self.connection_to(to.client_address()).await
    }

    /// Opens another connection, to the member at `address`. The client's own connection stays as it is.
    pub(super) async fn connection_to(&self, address: Address) -> Option<Connection> {
        clock::within(self.options.timeout, link::connect(&self.rt, address, self.ends_late, &self.token)).await?.ok()
    }

    /// The machine to which the client's connection leads.
    pub(super) fn linked_machine(&self) -> Arc<MemberMachine> {
        Arc::clone(self.stage.cluster.machine(self.linked_to))
    }

    /// True once a forced start or a restore may have given up revisions.
    pub(super) fn may_have_lost_revisions(&self) -> bool {
        self.stage.cluster.was_forced()
    }

    /// How calls travel in this run.
    pub(super) fn depth(&self) -> Depth {
        self.stage.cluster.members()[0].depth()
    }

    /// The client address of each member.
    pub(super) fn addresses(&self) -> Vec<Address> {
        self.stage.cluster.members().iter().map(|machine| machine.client_address()).collect()
    }

    /// The client address of the leader and the ids of all members, as an operator would see them on a dashboard.
    /// `None` while there is no leader.
    pub(super) fn leader_and_members(&self) -> Option<(Address, Vec<u64>)> {
        let leader = self.stage.cluster.machine(self.stage.cluster.leader()?);
        let members = leader.member()?.view().members().iter().map(|member| member.id.0).collect();
        Some((leader.client_address(), members))
    }

    /// Picks a random running member that is far behind, as an operator would see it on a dashboard. Returns its client
    /// address.
    pub(super) fn address_of_one_far_behind(&mut self) -> Option<Address> {
        let mut behind = self.addresses_far_behind();
        let drawn = self.rng.below(behind.len().max(1) as u64) as usize;
        (drawn < behind.len()).then(|| behind.swap_remove(drawn))
    }

    /// True while the member at `address` runs and is far behind.
    pub(super) fn is_far_behind(&self, address: &Address) -> bool {
        self.addresses_far_behind().contains(address)
    }

    fn addresses_far_behind(&self) -> Vec<Address> {
        let newest = self.newest_revision();
        let is_far_behind = |machine: &Arc<MemberMachine>| {
            machine.member().is_some_and(|member| member.view().revision().0 + FAR_BEHIND < newest)
        };
        self.stage
            .cluster
            .members()
            .iter()
            .filter(|machine| is_far_behind(machine))
            .map(|machine| machine.client_address())
            .collect()
    }

    /// Records the beginning of a call of the KV service that the workload makes by itself, without
    /// [`SimClient::call`].
    pub(super) fn begin(&self, request: KvRequest) -> Ticket {
        self.recorder.begin(self.number, request)
    }

    /// Fails the run with `complaint`, for a fact that no checker can see in the record.
    pub(super) fn complain(&self, complaint: String) {
        self.stage.cluster.complain(complaint);
    }

    /// Returns a link to a member, after logging in if the client needs a new token. Retries until both have succeeded.
    async fn connect(&mut self) -> MemberLink {
        loop {
            let link = self.reach().await;
            if !self.login.must_renew() || self.log_in_over(link.clone()).await {
                return link;
            }
            // This member may have been removed. Another one can log the client in.
            self.link = None;
            if self.is_free_to_go {
                self.pinned = None;
            }
            let pause_ms = self.rng.between(20, 300);
            clock::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// The link to a member. If the current link is closed, opens a new link, and retries until a member accepts it.
    async fn reach(&mut self) -> MemberLink {
        loop {
            if let Some(link) = self.link.as_ref().filter(|link| !link.is_closed()) {
                return link.clone();
            }
            let (drawn, cluster) = (self.draw_member(), &self.stage.cluster);
            let pinned = self.pinned.as_ref();
            let pinned = pinned.and_then(|address| cluster.machines.iter().find(|it| it.client_address() == *address));
            let to = pinned.cloned().unwrap_or(drawn);
            self.linked_to = to.machine;
            let opening = MemberLink::open(
                &self.rt,
                &self.stage.world,
                client_machine(self.number),
                &to,
                self.ends_late,
                &self.token,
            );
            self.link = clock::within(self.options.timeout, opening).await.flatten();
            if self.link.is_none() {
                if self.is_free_to_go {
                    self.pinned = None;
                }
                let pause_ms = self.rng.between(20, 300);
                clock::sleep(Duration::from_millis(pause_ms)).await;
            }
        }
    }
}

/// The percentage of rude clients that call the KV service in JSON.
const JSON_PERCENT: u64 = 20;

/// The percentage of clients that compress their calls of the KV service.
const PACKS_PERCENT: u64 = 10;

/// The percentage of clients that end each request's stream a moment after they have sent the message.
const ENDS_LATE_PERCENT: u64 = 40;

/// The name of key number `number`.
pub fn key_name(number: u64) -> Bytes {
    format!("k{number:03}").into()
}
