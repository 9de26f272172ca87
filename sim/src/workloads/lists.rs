//! The workload `lists`: clients append to lists that only grow (Elle's list-append). The checker `append_cycles`
//! judges the calls.
//!
//! A client first reads some lists. Then, in one transaction, it appends an element to some of them and reads the
//! others. The transaction takes effect only if no other client has appended to the written lists since the first read.
//!
//! When a list is long enough, the clients leave it alone and continue with a new one, so that values stay short.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_oracle::history::{KvRequest, KvResponse, Outcome};
use quorate_sim_oracle::lists::{self, decode, encode};
use quorate_sim_world::rng::Rng;

use super::{SimClient, Workload};

/// Reads lists and appends to them.
pub struct Lists {
    /// The number of lists that grow at the same time.
    open: u64,
    elements_max: usize,
    keys_max: u64,
    /// The percentage of rounds that only read.
    reads: u64,
    serializable_reads: u64,
}

/// A list as a client last saw it: its elements and its revision. An append requires that the revision is still the
/// same.
#[derive(Clone, Debug, Default)]
struct ListVersion {
    elements: Vec<Bytes>,
    mod_revision: i64,
}

impl Workload for Lists {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            open: rng.between(1, 6),
            elements_max: rng.between(4, 60) as usize,
            keys_max: rng.between(1, 4),
            reads: rng.between(0, 30),
            serializable_reads: rng.between(0, 20),
        }
    }

    async fn run(&self, client: &mut SimClient) {
        // The numbers of the lists that grow now. A full list is replaced by a new list at the same position.
        let mut growing: Vec<u64> = (0..self.open).collect();
        while client.goes_on() {
            if client.rng.percent(10) {
                self.read_all(client).await;
            } else {
                self.round(client, &mut growing).await;
            }
            client.think().await;
        }
    }
}

impl Lists {
    async fn read_all(&self, client: &mut SimClient) {
        let serializable = client.rng.percent(self.serializable_reads);
        let (key, range_end) = (Bytes::from_static(lists::FIRST_KEY), Bytes::from_static(lists::END_KEY));
        client.call(KvRequest::Range(pb::RangeRequest { key, range_end, serializable, ..Default::default() })).await;
    }

    /// Reads some lists, and appends elements to some of them.
    async fn round(&self, client: &mut SimClient, growing: &mut [u64]) {
        let mut places: Vec<usize> = (0..growing.len()).collect();
        let wanted = client.rng.between(1, self.keys_max) as usize;
        while places.len() > wanted {
            places.swap_remove(client.rng.below(places.len() as u64) as usize);
        }
        let keys: Vec<Bytes> = places.iter().map(|&place| lists::key_name(growing[place])).collect();
        let serializable = client.rng.percent(self.serializable_reads);
        let success = keys.iter().map(|key| read(key, serializable)).collect();
        let reading = pb::TxnRequest { success, ..Default::default() };
        let Outcome::Served(KvResponse::Txn(response)) = client.call(KvRequest::Txn(reading)).await else { return };
        let mut seen = rows(&response);
        for (&place, key) in places.iter().zip(&keys) {
            if self.is_full(seen.get(key)) {
                growing[place] += self.open;
            }
        }
        if client.rng.percent(self.reads) {
            return;
        }
        if client.rng.percent(50) {
            client.think().await;
        }
        // If another client was faster, the transaction reads the lists as they are now. The client tries once more
        // with the lists that it got.
        for _ in 0..2 {
            let Some(txn) = self.draw_append(client, &keys, &seen) else { return };
            match client.call(KvRequest::Txn(txn)).await {
                Outcome::Served(KvResponse::Txn(response)) if !response.succeeded => seen = rows(&response),
                _ => return,
            }
        }
    }

    fn is_full(&self, seen: Option<&ListVersion>) -> bool {
        seen.is_some_and(|seen| seen.elements.len() >= self.elements_max)
    }

    /// Draws a transaction that appends to at least one of the lists that are not full, and reads others. `None` if all
    /// are full.
    fn draw_append(
        &self,
        client: &mut SimClient,
        keys: &[Bytes],
        seen: &BTreeMap<Bytes, ListVersion>,
    ) -> Option<pb::TxnRequest> {
        let mark = client.mark();
        let mut txn = pb::TxnRequest::default();
        for (key, part) in keys.iter().zip(0..) {
            let appends = !self.is_full(seen.get(key)) && (txn.compare.is_empty() || client.rng.percent(60));
            if appends {
                let ListVersion { mut elements, mod_revision } = seen.get(key).cloned().unwrap_or_default();
                elements.push(client.element(&mark, part));
                txn.compare.push(pb::Compare {
                    result: CompareResult::Equal as i32,
                    target: CompareTarget::Mod as i32,
                    key: key.clone(),
                    target_union: Some(TargetUnion::ModRevision(mod_revision)),
                    ..Default::default()
                });
                let put = pb::PutRequest { key: key.clone(), value: encode(&elements), ..Default::default() };
                txn.success.push(pb::RequestOp { request: Some(Op::RequestPut(put)) });
            }
            // A read after an append in the same transaction shows the new element.
            if !appends || client.rng.percent(20) {
                txn.success.push(read(key, false));
            }
            txn.failure.push(read(key, false));
        }
        (!txn.compare.is_empty()).then_some(txn)
    }
}

fn read(key: &Bytes, serializable: bool) -> pb::RequestOp {
    let range = pb::RangeRequest { key: key.clone(), serializable, ..Default::default() };
    pb::RequestOp { request: Some(Op::RequestRange(range)) }
}

/// The lists that a response contains. Rows that do not decode are left out here; the checkers report them.
fn rows(response: &pb::TxnResponse) -> BTreeMap<Bytes, ListVersion> {
    let ranges = response.responses.iter().filter_map(|op| match &op.response {
        Some(Response::ResponseRange(range)) => Some(&range.kvs),
        _ => None,
    });
    let rows = ranges.flatten().filter_map(|row| KeyValue::decode(row.clone()).ok());
    rows.filter_map(|row| {
        let elements = decode(&row.value)?;
        Some((row.key, ListVersion { elements, mod_revision: row.mod_revision }))
    })
    .collect()
}
