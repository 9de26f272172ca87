//! The workload `locks`: clients wait for locks, write as owners, and unlock or lose the lock with their lease. The
//! checker `locks` judges the calls.
//!
//! A client queues with a lease of its own. Each write of an owner is a transaction that requires the owner's key in
//! the queue of the lock, as etcd advises. Clients also misbehave: they let leases end, release locks that they no
//! longer own, and give up while they wait.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::CompareResult;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::v3lockpb::{LockRequest as Lock, UnlockRequest as Unlock};
use quorate_sim_oracle::history::lease::{LeaseRequest, LeaseResponse};
use quorate_sim_oracle::history::lock::{LockCallResponse, LockRequest};
use quorate_sim_oracle::history::{KvRequest, Outcome, queue};
use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;

use super::{SimClient, Workload};

/// Takes locks, writes under them and gives them back.
pub struct Locks {
    /// The number of locks.
    names: u64,
    /// The longest TTL that a client asks for, in seconds.
    ttl_max_secs: u64,
    /// The longest time that a client waits for a lock, in milliseconds.
    patience_max_ms: u64,
    /// The highest number of writes of one owner.
    writes_max: u64,
    /// Odds, in percent, that an owner neither unlocks nor renews its lease.
    forgets: u64,
    /// Odds, in percent, that an owner asks again for the lock that it may still own.
    asks_again: u64,
}

impl Workload for Locks {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            names: rng.between(1, 3),
            ttl_max_secs: rng.between(1, 10),
            patience_max_ms: rng.between(500, 10_000),
            writes_max: rng.between(1, 8),
            forgets: rng.below(25),
            asks_again: rng.below(30),
        }
    }

    async fn run(&self, client: &mut SimClient) {
        let mut lease = None;
        while client.goes_on() {
            lease = self.turn(client, lease).await;
            client.think().await;
        }
    }
}

impl Locks {
    /// Takes one lock, writes under it and gives it back. Returns the lease if it may still be alive.
    async fn turn(&self, client: &mut SimClient, lease: Option<i64>) -> Option<i64> {
        let lease = match lease {
            Some(lease) => lease,
            None => client.grant(self.ttl_max_secs).await?,
        };
        let name: Bytes = format!("lock{}", client.rng.below(self.names)).into();
        let patience = Duration::from_millis(client.rng.between(100, self.patience_max_ms));
        let asked = LockRequest::Lock(Lock { name, lease });
        let Outcome::Served(LockCallResponse::Lock(owned)) = client.lock(asked.clone(), patience).await else {
            // The client may still stand in the queue. If its lease has ended, the error says so.
            let has_lost_it = ["lease not found", "expired"].iter().any(|what| client.last_error.contains(what));
            return (!has_lost_it && client.rng.percent(70)).then_some(lease);
        };
        let forgets = client.rng.percent(self.forgets);
        let writes = client.rng.between(1, self.writes_max);
        for _ in 0..writes {
            if client.rng.percent(self.asks_again) {
                client.lock(asked.clone(), patience).await;
            }
            write_as_owner(client, &owned.key).await;
            if !forgets && client.rng.percent(50) {
                client.lease(LeaseRequest::KeepAlive(pb::LeaseKeepAliveRequest { id: lease })).await;
            }
            client.think().await;
        }
        if forgets {
            if client.rng.percent(30) {
                client.lease(LeaseRequest::Revoke(pb::LeaseRevokeRequest { id: lease })).await;
                write_as_owner(client, &owned.key).await;
            }
            return None;
        }
        client.unlock(owned.key).await;
        Some(lease)
    }
}

/// Puts a value in a transaction that requires the owner's key `owned` in the queue of the lock.
async fn write_as_owner(client: &mut SimClient, owned: &Bytes) {
    let mark = client.mark();
    let (key, value) = (client.key(), client.value(&mark, 0));
    let is_owner = queue::created(owned, CompareResult::Greater, 0);
    let put = pb::RequestOp { request: Some(Op::RequestPut(pb::PutRequest { key, value, ..Default::default() })) };
    let guarded = pb::TxnRequest { compare: vec![is_owner], success: vec![put], failure: Vec::new() };
    client.call(KvRequest::Txn(guarded)).await;
}

impl SimClient {
    /// Asks for a lease with a TTL of at most `ttl_max_secs`, for the queue of a lock or an election. The member
    /// chooses the id. `None` if no lease was granted.
    pub(super) async fn grant(&mut self, ttl_max_secs: u64) -> Option<i64> {
        let ttl = self.rng.between(1, ttl_max_secs) as i64;
        match self.lease(LeaseRequest::Grant(pb::LeaseGrantRequest { ttl, id: 0 })).await {
            Outcome::Served(LeaseResponse::Grant(granted)) => Some(granted.id),
            _ => {
                let pause_ms = self.rng.between(10, 200);
                clock::sleep(Duration::from_millis(pause_ms)).await;
                None
            }
        }
    }

    async fn unlock(&mut self, key: Bytes) {
        let patience = self.options.timeout;
        self.lock(LockRequest::Unlock(Unlock { key }), patience).await;
    }
}
