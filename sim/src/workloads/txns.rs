//! The workload `txns`: clients make random transactions. A transaction compares any field of keys and of ranges.
//! Both of its branches put, delete and read ranges, with nested transactions a few levels deep.
//!
//! The checker `linearizable` judges the responses.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_sim_oracle::history::lease::{LeaseRequest, LeaseResponse};
use quorate_sim_oracle::history::{KvRequest, Outcome};
use quorate_sim_world::rng::Rng;

use super::calling::requests::{Draws as _, Parts};
use super::{SimClient, Workload};

/// Makes random transactions.
pub struct Txns {
    depth_max: u64,
    ops_max: u64,
    /// The percentage of operations that delete. A delete may overlap with a put in the same transaction. Then the
    /// whole transaction is refused.
    deletes: u64,
    /// The percentage of calls before which the client gets a new lease.
    grants: u64,
}

impl Workload for Txns {
    fn draw(rng: &mut Rng) -> Self {
        let (depth_max, ops_max) = (rng.between(0, 3), rng.between(1, 5));
        Self { depth_max, ops_max, deletes: *rng.pick(&[0, 5, 15]), grants: *rng.pick(&[0, 3]) }
    }

    async fn run(&self, client: &mut SimClient) {
        let mut lease = 0;
        while client.goes_on() {
            if client.rng.percent(self.grants) {
                let grant = pb::LeaseGrantRequest { id: 0, ttl: client.rng.between(2, 20) as i64 };
                if let Outcome::Served(LeaseResponse::Grant(new)) = client.lease(LeaseRequest::Grant(grant)).await {
                    lease = new.id;
                }
            }
            let mut parts = Parts::new(client, lease);
            let request = match parts.rng().below(20) {
                0 => KvRequest::Put(parts.draw_put()),
                1 if self.deletes > 0 => KvRequest::Delete(parts.draw_delete()),
                _ => KvRequest::Txn(self.draw_txn(&mut parts, self.depth_max)),
            };
            client.call(request).await;
            client.think().await;
        }
    }
}

impl Txns {
    fn draw_txn(&self, parts: &mut Parts, depth: u64) -> pb::TxnRequest {
        let compare = (0..parts.rng().below(3)).map(|_| parts.draw_compare()).collect();
        let mut branch = || (0..parts.rng().between(0, self.ops_max)).map(|_| self.draw_op(parts, depth)).collect();
        pb::TxnRequest { compare, success: branch(), failure: branch() }
    }

    fn draw_op(&self, parts: &mut Parts, depth: u64) -> pb::RequestOp {
        let kind = parts.rng().below(100);
        let request = if depth > 0 && kind < 20 {
            Op::RequestTxn(self.draw_txn(parts, depth - 1))
        } else if kind < 20 + self.deletes {
            Op::RequestDeleteRange(parts.draw_delete())
        } else if kind < 60 {
            Op::RequestPut(parts.draw_put())
        } else {
            // An old revision gets many transactions refused.
            let range = parts.draw_read();
            Op::RequestRange(pb::RangeRequest { revision: if kind < 76 { range.revision } else { 0 }, ..range })
        };
        pb::RequestOp { request: Some(request) }
    }
}
