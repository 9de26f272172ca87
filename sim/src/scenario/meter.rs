//! Measures the [`Impact`] of a timeline, in the same way on simulated and on real processes.
//!
//! The meter is a client that knows all members, and does not wait for one call before it makes the next. So its figures
//! do not depend on the member that a client happens to use. Its calls change no key, and the checkers do not see them.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::{join_all, select_ok};
use futures_util::stream::{self, FuturesUnordered};
use quorate_client::Connection;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::CompareResult;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_runtime::Rt;
use quorate_sim_oracle::history::access::ROOT;
use quorate_sim_oracle::history::queue;
use quorate_sim_world::clock::{self, SimTime, by};
use quorate_sim_world::lock;
use quorate_sim_world::net::MachineId;
use tonic::Status;

use super::Scenario;
use super::budget::{Harm, Impact};
use super::processes::Processes;
use super::session::{Question, Session};
use crate::cluster::{Cluster, MemberMachine};
use crate::question;
use crate::workloads::calling::users::UserLogin;

/// If no member acknowledges a write for longer than this, the cluster is without service.
pub const OUTAGE_MIN: Duration = Duration::from_millis(500);

/// A write that takes longer at all members has stalled.
const STALL_MIN: Duration = Duration::from_secs(1);

/// The time between two writes.
const WRITE_EVERY: Duration = Duration::from_millis(200);

/// How long a call may take, unless the scenario's `load` has a timeout. It must not depend on the members' settings.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The lease is renewed this many times within its time to live.
const RENEWALS_PER_TTL: u32 = 10;

/// The number of the meter's client machine.
const CLIENT: u64 = 59;

/// Measures one run.
pub struct Meter {
    cluster: Arc<Cluster>,
    processes: Arc<dyn Processes>,
    rt: Rt,
    timeout: Duration,
    lease_ttl: Option<Duration>,
    sessions: BTreeMap<MachineId, Session>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// When each write was first acknowledged, in order.
    acks: Vec<SimTime>,
    /// When each write that has stalled was sent, and when it was acknowledged.
    slow: Vec<(SimTime, SimTime)>,
    failed_calls: u64,
    leases_lost: u64,
    /// The terms that have had a leader, each with the time when that was first seen.
    terms: BTreeMap<u64, SimTime>,
    /// The terms that began with a leadership transfer.
    planned: BTreeSet<u64>,
}

impl Meter {
    /// A meter for the budget of `scenario`.
    pub fn new(cluster: &Arc<Cluster>, processes: &Arc<dyn Processes>, scenario: &Scenario) -> Self {
        let ttl = |limit: &Harm| if let Harm::LeasesLost(_, ttl) = limit { Some(*ttl) } else { None };
        Self {
            cluster: Arc::clone(cluster),
            processes: Arc::clone(processes),
            rt: processes.client_runtime(CLIENT),
            timeout: scenario.load.timeout.unwrap_or(CALL_TIMEOUT),
            lease_ttl: scenario.budget.iter().flatten().find_map(ttl),
            sessions: cluster.machines.iter().map(|machine| (machine.machine, Session::default())).collect(),
            seen: Mutex::default(),
        }
    }

    /// Measures until the future is dropped.
    pub async fn run(&self) {
        let terms = join_all(self.cluster.machines.iter().map(|machine| self.follow_terms(machine)));
        let writes = every(WRITE_EVERY, || self.write());
        futures_util::future::join3(terms, writes, self.hold_leases()).await;
    }

    /// Notes that `term` has a leader. The timeline tells it too, because it may end a leader before the meter looks.
    pub(crate) fn saw_leader(&self, term: u64) {
        lock(&self.seen).terms.entry(term).or_insert_with(clock::now);
    }

    /// Notes that the leader of `term` has transferred leadership because the timeline asked for it.
    pub(crate) fn transferred(&self, term: u64) {
        lock(&self.seen).planned.insert(term + 1);
    }

    /// What was measured until now.
    pub fn impact(&self) -> Impact {
        let seen = lock(&self.seen);
        let begin = seen.terms.values().chain(seen.acks.first()).min().copied().unwrap_or_default();
        let times: Vec<_> = [begin].into_iter().chain(seen.acks.iter().copied()).chain([clock::now()]).collect();
        let gaps = times.windows(2).map(|pair| (pair[0], pair[1]));
        let outages = Vec::from_iter(gaps.filter(|(from, to)| to.since(*from) > OUTAGE_MIN));
        let mut stalls = [&outages[..], &seen.slow].concat();
        stalls.sort();
        stalls.dedup_by(|next, earlier| {
            let is_same = next.0 <= earlier.1;
            earlier.1 = if is_same { earlier.1.max(next.1) } else { earlier.1 };
            is_same
        });
        Impact {
            elections: seen.terms.keys().skip(1).filter(|term| !seen.planned.contains(term)).count() as u64,
            outages,
            stalls,
            leases_lost: seen.leases_lost,
            failed_calls: seen.failed_calls,
        }
    }

    async fn follow_terms(&self, machine: &MemberMachine) {
        loop {
            if !machine.is_spare()
                && let Some(view) = self.processes.raft(machine.machine).await.filter(|view| view.leads())
            {
                self.saw_leader(view.term);
            }
            clock::sleep(self.processes.look_every()).await;
        }
    }

    /// A transaction whose comparison fails. It goes through the log, and a full quota refuses it.
    async fn write(&self) {
        let (counts, sent_at) = (!lock(&self.seen).terms.is_empty(), clock::now());
        let key = Bytes::from_static(b"meter");
        let put = pb::request_op::Request::RequestPut(pb::PutRequest { key: key.clone(), ..Default::default() });
        let compare = vec![queue::created(&key, CompareResult::Less, 0)];
        let txn = pb::TxnRequest { compare, success: vec![pb::RequestOp { request: Some(put) }], failure: Vec::new() };
        match self.at_any(question!(KvClient.txn(txn.clone()))).await {
            Some(_) => {
                let (mut seen, now) = (lock(&self.seen), clock::now());
                seen.acks.push(now);
                seen.slow.extend((counts && now.since(sent_at) > STALL_MIN).then_some((sent_at, now)));
            }
            None => lock(&self.seen).failed_calls += u64::from(counts),
        }
    }

    /// Holds one lease after the other. As for etcd's clients, a lease is lost if no renewal is served for its time.
    async fn hold_leases(&self) {
        let Some(ttl) = self.lease_ttl else { return pending().await };
        let grant = pb::LeaseGrantRequest { ttl: ttl.as_secs() as i64, id: 0 };
        loop {
            clock::sleep(WRITE_EVERY).await;
            let granted = self.at_any(question!(LeaseClient.lease_grant(grant))).await;
            let Some(pb::LeaseGrantResponse { id, .. }) = granted else { continue };
            let deadline = Mutex::new(clock::now().plus(ttl));
            let renew = || async {
                if self.at_any(&|connection| Box::pin(renew(connection, id))).await.is_some() {
                    *lock(&deadline) = clock::now().plus(ttl);
                }
            };
            let mut renewing = Box::pin(every(ttl / RENEWALS_PER_TTL, renew));
            loop {
                let due = *lock(&deadline);
                if clock::now() >= due {
                    break;
                }
                by(due, &mut renewing).await;
            }
            lock(&self.seen).leases_lost += 1;
        }
    }

    /// Makes the call at all members, and returns the first response.
    async fn at_any<T>(&self, question: Question<'_, T>) -> Option<T> {
        let members = self.cluster.members();
        if members.is_empty() {
            return None;
        }
        let calls =
            members.iter().map(|to| Box::pin(self.sessions[&to.machine].ask(&self.rt, to.client_address(), question)));
        let response = by(clock::now().plus(self.timeout), select_ok(calls)).await;
        if response.is_none() {
            self.sessions.values().for_each(Session::forget);
        }
        Some(response?.ok()?.0)
    }
}

/// True if a call was refused because it lacks a valid token.
pub(crate) fn needs_login(status: &Status) -> bool {
    let mut login = UserLogin::shared(ROOT);
    login.heard(status.message());
    login.must_renew()
}

async fn renew(connection: Connection, id: i64) -> Result<(), Status> {
    let (origin, requests) = (connection.origin(), stream::iter([pb::LeaseKeepAliveRequest { id }]));
    let mut stream = LeaseClient::with_origin(connection, origin).lease_keep_alive(requests).await?.into_inner();
    stream
        .message()
        .await?
        .filter(|response| response.ttl > 0)
        .map(drop)
        .ok_or_else(|| Status::not_found("no such lease"))
}

/// Begins `work` again after each `pause`, whether or not the earlier work is done. It never ends.
async fn every<F: Future<Output = ()>>(pause: Duration, work: impl Fn() -> F) {
    let mut running = FuturesUnordered::new();
    loop {
        running.push(work());
        let next = clock::now().plus(pause);
        by(next, async { while running.next().await.is_some() {} }).await;
        clock::sleep_until(next).await;
    }
}
