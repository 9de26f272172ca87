//! The workload `register`: clients use single keys as registers. They put, delete, read linearizably or serializably,
//! and put on the condition that the key has not changed since they read it. The checker `linearizable` judges the
//! calls. `workloads::ALL` lists the workload first, and the first client of every random plan plays it.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_oracle::history::{KvRequest, KvResponse, Outcome};
use quorate_sim_world::rng::Rng;

use super::{SimClient, Workload};

/// Chooses at random between the calls on one key. The fields are percentages of the calls; the rest are linearizable
/// reads.
pub struct Register {
    puts: u64,
    deletes: u64,
    compare_and_puts: u64,
    serializable_gets: u64,
}

impl Workload for Register {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            puts: rng.between(10, 50),
            deletes: rng.between(0, 10),
            compare_and_puts: rng.between(0, 30),
            serializable_gets: rng.between(0, 10),
        }
    }

    async fn run(&self, client: &mut SimClient) {
        while client.goes_on() {
            self.step(client).await;
            client.think().await;
        }
    }
}

impl Register {
    async fn step(&self, client: &mut SimClient) {
        let key = client.key();
        let mut drawn = client.rng.below(100);
        let mut chosen = |percent: u64| {
            let chosen = drawn < percent;
            drawn = drawn.wrapping_sub(percent);
            chosen
        };
        if chosen(self.puts) {
            let mark = client.mark();
            let value = client.value(&mark, 0);
            let prev_kv = client.rng.percent(30);
            client.call(KvRequest::Put(pb::PutRequest { key, value, prev_kv, ..Default::default() })).await;
        } else if chosen(self.deletes) {
            let prev_kv = client.rng.percent(50);
            client.call(KvRequest::Delete(pb::DeleteRangeRequest { key, prev_kv, ..Default::default() })).await;
        } else if chosen(self.compare_and_puts) {
            compare_and_put(client, key).await;
        } else {
            let serializable = chosen(self.serializable_gets);
            client.call(KvRequest::Range(pb::RangeRequest { key, serializable, ..Default::default() })).await;
        }
    }
}

/// Reads the key, pauses, and puts a value only if no other client has changed the key meanwhile. Otherwise the same
/// transaction reads the key again.
async fn compare_and_put(client: &mut SimClient, key: Bytes) {
    let Outcome::Served(KvResponse::Range(read)) = client.read(key.clone(), Bytes::new()).await else { return };
    let seen = match read.kvs.first().map(|row| KeyValue::decode(row.clone())) {
        Some(Ok(row)) => row.mod_revision,
        // The replay of the history reports rows that do not decode.
        Some(Err(_)) | None => 0,
    };
    client.think().await;
    let mark = client.mark();
    let value = client.value(&mark, 0);
    let compare = pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(seen)),
        ..Default::default()
    };
    let put = Op::RequestPut(pb::PutRequest { key: key.clone(), value, ..Default::default() });
    let get = Op::RequestRange(pb::RangeRequest { key, ..Default::default() });
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![pb::RequestOp { request: Some(put) }],
        failure: vec![pb::RequestOp { request: Some(get) }],
    };
    client.call(KvRequest::Txn(txn)).await;
}
