//! The workload `leases`: clients grant leases of a few seconds, attach keys to them, renew them or let them end,
//! revoke them, and ask about them. The checker `leases` judges the calls.
//!
//! A client has a few leases of its own. Now and then it names another client's lease, or one that never existed. It
//! renews leases with single calls, and on streams with several renewals under way.

use std::time::Duration;

use quorate_client::KeepAliveStream;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_sim_oracle::history::lease::{LeaseRequest, LeaseResponse};
use quorate_sim_oracle::history::{KvRequest, Outcome};
use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;

use super::{SimClient, Workload};

/// The highest lease id that a client chooses itself. It is small, so that several clients choose the same id.
const CHOSEN_IDS: u64 = 40;

/// Odds, in percent, that a client asks for its maximum number of leases instead of one more, as when a fleet of
/// services starts.
const FLEETS_PERCENT: u64 = 15;

/// Chooses at random between the calls of the lease service. The fields without a comment are percentages of the
/// actions; the rest are renewals.
pub struct Leases {
    /// The highest number of leases that a client has.
    leases_max: u64,
    /// The longest TTL that a client asks for, in seconds.
    ttl_max_secs: u64,
    grants: u64,
    puts: u64,
    revokes: u64,
    questions: u64,
    /// The percentage of actions in which a client leaves its leases alone for a while.
    rests: u64,
    /// Odds, in percent, that a renewal goes over a stream.
    streams: u64,
}

impl Workload for Leases {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            leases_max: rng.magnitude(1, 50),
            ttl_max_secs: rng.between(1, 12),
            grants: rng.between(5, 25),
            puts: rng.between(10, 40),
            revokes: rng.below(10),
            questions: rng.below(15),
            rests: rng.below(6),
            streams: rng.below(100),
        }
    }

    async fn run(&self, client: &mut SimClient) {
        let mut held = Vec::new();
        while client.goes_on() {
            self.step(client, &mut held).await;
            client.think().await;
        }
    }
}

impl Leases {
    async fn step(&self, client: &mut SimClient, held: &mut Vec<i64>) {
        let mut drawn = client.rng.below(100);
        let mut chosen = |percent: u64| {
            let chosen = drawn < percent;
            drawn = drawn.wrapping_sub(percent);
            chosen
        };
        if held.is_empty() || (chosen(self.grants) && (held.len() as u64) < self.leases_max) {
            let wanted = if client.rng.percent(FLEETS_PERCENT) { self.leases_max } else { held.len() as u64 + 1 };
            while self.grant(client, held).await && (held.len() as u64) < wanted {}
        } else if chosen(self.puts) {
            attach(client, held).await;
        } else if chosen(self.revokes) {
            let id = some_lease(client, held);
            let revoked = client.lease(LeaseRequest::Revoke(pb::LeaseRevokeRequest { id })).await;
            if !matches!(revoked, Outcome::Unknown) && !clings(client) {
                held.retain(|other| *other != id);
            }
        } else if chosen(self.questions) {
            if client.rng.percent(20) {
                client.lease(LeaseRequest::Leases(pb::LeaseLeasesRequest {})).await;
            } else {
                let (id, keys) = (some_lease(client, held), client.rng.percent(50));
                client.lease(LeaseRequest::TimeToLive(pb::LeaseTimeToLiveRequest { id, keys })).await;
            }
        } else if chosen(self.rests) {
            if client.rng.percent(50) {
                renew_too_late(client, held).await;
            } else {
                let pause_ms = client.rng.between(500, 1500 * self.ttl_max_secs);
                clock::sleep(Duration::from_millis(pause_ms)).await;
            }
        } else if client.rng.percent(self.streams) {
            renew_all(client, held).await;
        } else {
            let id = some_lease(client, held);
            renew(client, held, id).await;
        }
    }

    /// Asks for a lease, and adds it to `held`. False if none was granted.
    async fn grant(&self, client: &mut SimClient, held: &mut Vec<i64>) -> bool {
        let id = if client.rng.percent(30) { 1 + client.rng.below(CHOSEN_IDS) as i64 } else { 0 };
        // The member raises a TTL that is below its minimum.
        let ttl = client.rng.between(0, self.ttl_max_secs) as i64;
        let granted = client.lease(LeaseRequest::Grant(pb::LeaseGrantRequest { ttl, id })).await;
        let Outcome::Served(LeaseResponse::Grant(granted)) = granted else { return false };
        held.push(granted.id);
        true
    }
}

/// Draws a lease: mostly one of the client's own.
fn some_lease(client: &mut SimClient, held: &[i64]) -> i64 {
    if held.is_empty() || client.rng.percent(5) {
        return 1 + client.rng.below(CHOSEN_IDS) as i64;
    }
    *client.rng.pick(held)
}

/// Puts one key or several in one transaction, and attaches them to a lease.
async fn attach(client: &mut SimClient, held: &[i64]) {
    let lease = some_lease(client, held);
    let mark = client.mark();
    let count = if client.rng.percent(70) { 1 } else { client.rng.between(2, 5) };
    let mut puts = Vec::new();
    for part in 0..count {
        let key = client.key();
        if puts.iter().any(|put: &pb::PutRequest| put.key == key) {
            continue;
        }
        let value = client.value(&mark, part);
        puts.push(pb::PutRequest { key, value, lease, ..Default::default() });
    }
    if puts.len() == 1 {
        client.call(KvRequest::Put(puts.remove(0))).await;
    } else {
        let success = puts.into_iter().map(|put| pb::RequestOp { request: Some(Op::RequestPut(put)) }).collect();
        client.call(KvRequest::Txn(pb::TxnRequest { success, ..Default::default() })).await;
    }
}

/// Renews a lease. Returns its new TTL in seconds, or `None` if the lease has ended or no response came.
async fn renew(client: &mut SimClient, held: &mut Vec<i64>, id: i64) -> Option<u64> {
    let renewed = client.lease(LeaseRequest::KeepAlive(pb::LeaseKeepAliveRequest { id })).await;
    forget_dead(client, held, id, &renewed);
    match renewed {
        Outcome::Served(LeaseResponse::KeepAlive(response)) => u64::try_from(response.ttl).ok().filter(|ttl| *ttl > 0),
        _ => None,
    }
}

/// Renews a lease, sleeps for its whole TTL and up to 0.8 s more, and renews it again. By then the lease has just ended
/// or is about to end, and its revocation may be on its way.
async fn renew_too_late(client: &mut SimClient, held: &mut Vec<i64>) {
    let id = some_lease(client, held);
    let Some(ttl_secs) = renew(client, held, id).await else { return };
    let late_ms = client.rng.below(800);
    clock::sleep(Duration::from_secs(ttl_secs) + Duration::from_millis(late_ms)).await;
    renew(client, held, id).await;
}

/// Renews all leases of the client on one stream, without waiting for a response before the next request.
async fn renew_all(client: &mut SimClient, held: &mut Vec<i64>) {
    let Some(mut stream) = client.keep_alive_stream().await else { return };
    let turns = client.rng.between(1, 4);
    for _ in 0..turns {
        for (id, renewed) in renew_on(client, &mut stream, &held.clone()).await {
            forget_dead(client, held, id, &renewed);
            if renewed == Outcome::Unknown {
                return;
            }
        }
        client.think().await;
    }
}

async fn renew_on(
    client: &mut SimClient,
    stream: &mut KeepAliveStream,
    ids: &[i64],
) -> Vec<(i64, Outcome<LeaseResponse>)> {
    let asked: Vec<_> = ids.iter().map(|&id| (id, client.begin_keep_alive(stream, id))).collect();
    let mut renewed = Vec::new();
    let mut is_broken = false;
    for (id, ticket) in asked {
        let outcome = client.end_keep_alive(stream, ticket, is_broken).await;
        is_broken |= outcome == Outcome::Unknown;
        renewed.push((id, outcome));
    }
    renewed
}

/// Removes the lease from `held` if the response says that it has ended.
fn forget_dead(client: &mut SimClient, held: &mut Vec<i64>, id: i64, renewed: &Outcome<LeaseResponse>) {
    if matches!(renewed, Outcome::Served(LeaseResponse::KeepAlive(response)) if response.ttl == 0) && !clings(client) {
        held.retain(|other| *other != id);
    }
}

/// True if the client goes on using a lease that has ended.
fn clings(client: &mut SimClient) -> bool {
    client.options.is_rude && client.rng.percent(50)
}
