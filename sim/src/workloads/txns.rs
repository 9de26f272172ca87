//! The workload `txns`: clients make random transactions. A transaction compares any field of keys and of ranges.
//! Both of its branches put, delete and read ranges, with nested transactions a few levels deep.
//!
//! `run` starts the workload if the plan or a scenario names it. The checker `linearizable` judges the answers.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_runtime::BoxFuture;

use super::requests::{draw_compare, draw_delete, draw_put, draw_range};
use super::{SimClient, Workload};
use crate::history::lease::{LeaseAnswer, LeaseRequest};
use crate::history::{KvRequest, Outcome};
use crate::world::dice::Dice;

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

impl Txns {
    pub(super) fn draw(dice: &mut Dice) -> Self {
        let (depth_max, ops_max) = (dice.between(0, 3), dice.between(1, 5));
        Self { depth_max, ops_max, deletes: *dice.pick(&[0, 5, 15]), grants: *dice.pick(&[0, 3]) }
    }
}

impl Workload for Txns {
    fn name(&self) -> &'static str {
        "txns"
    }

    fn run<'a>(&'a self, client: &'a mut SimClient) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut drawn = Drawn { mark: String::new(), parts: 0, lease: 0 };
            while client.goes_on() {
                if client.dice.percent(self.grants) {
                    let grant = pb::LeaseGrantRequest { id: 0, ttl: client.dice.between(2, 20) as i64 };
                    if let Outcome::Answered(LeaseAnswer::Grant(new)) = client.lease(LeaseRequest::Grant(grant)).await {
                        drawn.lease = new.id;
                    }
                }
                (drawn.mark, drawn.parts) = (client.mark(), 0);
                let request = match client.dice.below(20) {
                    0 => KvRequest::Put(draw_put(client, &drawn.mark, 0, drawn.lease)),
                    1 if self.deletes > 0 => KvRequest::Delete(draw_delete(client)),
                    _ => KvRequest::Txn(self.draw_txn(client, &mut drawn, self.depth_max)),
                };
                client.call(request).await;
                client.think().await;
            }
        })
    }
}

/// What the operations of one transaction share.
struct Drawn {
    mark: String,
    parts: u64,
    /// The client's newest lease, which may have ended, or 0.
    lease: i64,
}

impl Txns {
    fn draw_txn(&self, client: &mut SimClient, drawn: &mut Drawn, depth: u64) -> pb::TxnRequest {
        let compare = (0..client.dice.below(3)).map(|_| draw_compare(client, drawn.lease)).collect();
        let mut branch = |client: &mut SimClient| -> Vec<pb::RequestOp> {
            (0..client.dice.between(0, self.ops_max)).map(|_| self.draw_op(client, drawn, depth)).collect()
        };
        pb::TxnRequest { compare, success: branch(client), failure: branch(client) }
    }

    fn draw_op(&self, client: &mut SimClient, drawn: &mut Drawn, depth: u64) -> pb::RequestOp {
        let kind = client.dice.below(100);
        let request = if depth > 0 && kind < 20 {
            Op::RequestTxn(self.draw_txn(client, drawn, depth - 1))
        } else if kind < 20 + self.deletes {
            Op::RequestDeleteRange(draw_delete(client))
        } else if kind < 60 {
            drawn.parts += 1;
            Op::RequestPut(draw_put(client, &drawn.mark, drawn.parts, drawn.lease))
        } else {
            // An old revision gets many transactions refused.
            let range = draw_range(client);
            Op::RequestRange(pb::RangeRequest { revision: if kind < 68 { range.revision } else { 0 }, ..range })
        };
        pb::RequestOp { request: Some(request) }
    }
}
