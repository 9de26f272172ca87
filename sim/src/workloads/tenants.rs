//! The workload `tenants`: clients write under prefixes with limits. Two tenants flood, and one writes little. Now and
//! then a client deletes a tenant's keys and compacts. The checker `prefix_limits` judges the calls.
//!
//! The plan of a run with this workload gives all members [`Rules`]. After the faults each client makes room, and must
//! then get a put through at every member.

use std::sync::Arc;

use bytes::Bytes;
use quorate_member::{PrefixRules, PrefixRulesSource};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_sim_oracle::checkers::prefix_limits::{LIMIT_BYTES, PACED, PUTS_PER_SECOND, TENANTS};
use quorate_sim_oracle::history::{KvRequest, Outcome};
use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;

use super::{SimClient, Workload, tap};

/// The name of the workload in [`super::ALL`].
pub const NAME: &str = "tenants";

/// A file that an operator edits every few seconds, at times with a mistake. The limits above must hold throughout.
#[derive(Debug)]
pub struct Rules;

impl Rules {
    /// The rules of a run whose clients have these workloads.
    pub fn of<'a>(mut workloads: impl Iterator<Item = &'a str>) -> Option<Arc<dyn PrefixRulesSource>> {
        workloads.any(|name| name == NAME).then(|| Arc::new(Self) as _)
    }

    fn after(first_line: &str) -> Result<PrefixRules, String> {
        PrefixRules::parse(format!(
            "{first_line}\ntenants/* bytes={LIMIT_BYTES}\n{PACED} puts-per-second={PUTS_PER_SECOND}"
        ))
    }
}

impl PrefixRulesSource for Rules {
    fn first(&self) -> PrefixRules {
        Self::after("").expect("valid rules")
    }

    fn read(&self) -> Result<PrefixRules, String> {
        // Each edit causes a new count. So the edits end within a minute, and only a compaction can make room afterwards.
        let edits = (clock::now().as_nanos() / 7_000_000_000).min(6);
        Self::after(["", "tenants/ bytes=1GB", "tenants/ bytes=much"][edits as usize % 3])
    }
}

/// Chooses at random between puts, nested transactions, reads and making room.
pub struct Tenants {
    /// One of this many calls makes room.
    calls_per_cleaning: u64,
}

impl Workload for Tenants {
    const NEEDS_ROOT: bool = true;

    fn draw(rng: &mut Rng) -> Self {
        Self { calls_per_cleaning: rng.magnitude(50, 500) }
    }

    async fn run(&self, client: &mut SimClient) {
        while client.goes_on() {
            let tenant = *client.rng.pick(&TENANTS[..2]);
            if client.rng.below(self.calls_per_cleaning) == 0 {
                make_room(client, tenant).await;
            }
            // Calls without a pause are faster than a member counts.
            for _ in 0..*client.rng.pick(&[1, 1, 1, 5]) {
                let request = draw_request(client, tenant);
                client.call(request).await;
            }
            client.think().await;
        }
        for address in client.addresses() {
            client.prefer(address);
            loop {
                let request = KvRequest::Put(put(client, TENANTS[0], 0));
                match client.call(request).await {
                    Outcome::Served(_) => break,
                    Outcome::Refused { .. } => make_room(client, TENANTS[0]).await,
                    // The member may be a learner.
                    Outcome::Unknown => client.pin(None),
                }
                clock::sleep(client.options.think).await;
            }
        }
        client.pin(None);
    }
}

fn draw_request(client: &mut SimClient, tenant: &str) -> KvRequest {
    let op = |request| pb::RequestOp { request: Some(request) };
    match client.rng.below(100) {
        0..3 => KvRequest::Put(put(client, TENANTS[2], 0)),
        3..25 => KvRequest::Put(put(client, PACED, 0)),
        25..30 => KvRequest::Range(pb::RangeRequest { key: key(client, tenant), ..Default::default() }),
        30..35 => KvRequest::Delete(pb::DeleteRangeRequest { key: key(client, tenant), ..Default::default() }),
        35..40 => KvRequest::Put(pb::PutRequest { key: key(client, tenant), ignore_value: true, ..Default::default() }),
        40..60 => {
            // The comparison of a missing key's value fails, so the inner transaction takes its second branch.
            let target = pb::compare::CompareTarget::Value.into();
            let never = pb::Compare { key: "tenants".into(), target, ..Default::default() };
            let failure = vec![op(Op::RequestPut(put(client, tenant, 600)))];
            let inner = pb::TxnRequest { compare: vec![never], success: Vec::new(), failure };
            let success = vec![op(Op::RequestPut(put(client, "unlimited/", 0))), op(Op::RequestTxn(inner))];
            KvRequest::Txn(pb::TxnRequest { success, ..Default::default() })
        }
        _ => KvRequest::Put(put(client, tenant, 600)),
    }
}

fn key(client: &mut SimClient, prefix: &str) -> Bytes {
    format!("{prefix}{}", client.rng.below(5)).into()
}

fn put(client: &mut SimClient, prefix: &str, padding_max: u64) -> pb::PutRequest {
    let mark = client.mark();
    let mut value = client.element(&mark, 0).to_vec();
    value.resize(value.len() + client.rng.between(0, padding_max) as usize, b't');
    pb::PutRequest { key: key(client, prefix), value: value.into(), ..Default::default() }
}

/// Deletes the keys of `tenant`, and compacts. Steps that fail are not retried.
async fn make_room(client: &mut SimClient, tenant: &'static str) {
    let (key, range_end) = (tenant.into(), format!("{tenant}~").into());
    client.call(KvRequest::Delete(pb::DeleteRangeRequest { key, range_end, ..Default::default() })).await;
    let newest = client.newest_revision();
    if newest > 0 && tap::explain(client, newest).await {
        client.compact(newest, false).await;
    }
}
