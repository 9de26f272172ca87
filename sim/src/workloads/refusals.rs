//! The workload `refusals`: clients make requests that a member must refuse with etcd's code and message. Such a
//! request must not change anything. The checker `linearizable` judges the calls.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_sim_oracle::history::KvRequest;
use quorate_sim_oracle::model::MAX_TXN_OPS;
use quorate_sim_world::rng::Rng;

use super::{SimClient, Workload};

/// Makes requests that must be refused.
pub struct Refusals;

impl Workload for Refusals {
    fn draw(_: &mut Rng) -> Self {
        Self
    }

    async fn run(&self, client: &mut SimClient) {
        while client.goes_on() {
            let request = draw_bad(client);
            client.call(request).await;
            client.think().await;
        }
    }
}

fn draw_bad(client: &mut SimClient) -> KvRequest {
    let key = client.key();
    let mark = client.mark();
    let value = client.value(&mark, 0);
    let put =
        |key: &Bytes, value: &Bytes| pb::PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
    let op = |put: pb::PutRequest| pb::RequestOp { request: Some(Op::RequestPut(put)) };
    let txn = |success: Vec<pb::RequestOp>| KvRequest::Txn(pb::TxnRequest { success, ..Default::default() });
    match client.rng.below(9) {
        0 => KvRequest::Put(put(&Bytes::new(), &value)),
        1 => KvRequest::Range(pb::RangeRequest::default()),
        2 => KvRequest::Delete(pb::DeleteRangeRequest::default()),
        3 => KvRequest::Put(pb::PutRequest { lease: 4711, ..put(&key, &value) }),
        4 => KvRequest::Put(pb::PutRequest { ignore_value: true, ..put(&key, &value) }),
        // For a key that exists this would be a valid put of the old value. The client never makes such a put, so that
        // values stay unique.
        5 => KvRequest::Put(pb::PutRequest { ignore_value: true, ..put(&"no such key".into(), &Bytes::new()) }),
        6 => txn(vec![op(put(&key, &value)), op(put(&key, &value))]),
        // The first operation is valid. It must not take effect either.
        7 => txn(vec![op(put(&key, &value)), op(pb::PutRequest { lease: 4711, ..put(&"other".into(), &value) })]),
        _ => txn(vec![op(put(&key, &value)); MAX_TXN_OPS + 1]),
    }
}
