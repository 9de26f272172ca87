//! The workload `batches`: a transaction puts values under several keys, all with the same unique prefix (its mark),
//! and other calls read all keys at once. A read must see all puts of a transaction or none (checker `whole_txns`).

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_sim_oracle::history::KvRequest;
use quorate_sim_world::rng::Rng;

use super::client::key_name;
use super::{SimClient, Workload};

/// Chooses at random between transactions that write several keys and reads of all keys.
pub struct Batches {
    keys_max: u64,
    reads: u64,
}

impl Workload for Batches {
    fn draw(rng: &mut Rng) -> Self {
        Self { keys_max: rng.between(2, 12), reads: rng.between(20, 60) }
    }

    async fn run(&self, client: &mut SimClient) {
        while client.goes_on() {
            if client.rng.percent(self.reads) {
                client.read("k".into(), "l".into()).await;
            } else {
                let mark = client.mark();
                let keys = client.rng.between(2, self.keys_max.min(client.options.keys));
                let first = client.rng.below(client.options.keys);
                let mut success = Vec::new();
                for part in 0..keys {
                    let key = key_name((first + part) % client.options.keys);
                    let value = client.value(&mark, part);
                    let put = Op::RequestPut(pb::PutRequest { key, value, ..Default::default() });
                    success.push(pb::RequestOp { request: Some(put) });
                }
                client.call(KvRequest::Txn(pb::TxnRequest { success, ..Default::default() })).await;
            }
            client.think().await;
        }
    }
}
