//! The checker `durable_acks`: an acknowledged put survives every crash.
//!
//! It works without the model. A linearizable read that began after the acknowledgement must show this version of the
//! key or a newer one. The key may be missing only if a later request may have deleted it, or if it was attached to a
//! lease that may have ended. Only reads of the newest revision that show every key of their range are judged.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock::SimTime;

use crate::checkers::{Case, Evidence, decode_row, judges};
use crate::history::{KvOp, KvRequest, KvResponse, Operation, contains};
use crate::model::shows_all;

/// Checks that no acknowledged put is lost.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    let operations = &evidence.operations;
    let acked = acked_puts(operations);
    let enders: Vec<&Operation> = operations.iter().filter(|operation| may_end_keys(&operation.request)).collect();
    for read in operations {
        let (KvRequest::Range(range), Some(KvResponse::Range(response))) = (&read.request, read.response()) else {
            continue;
        };
        if range.revision != 0 || range.serializable || range.count_only || !shows_all(range) {
            continue;
        }
        let mut shown = BTreeMap::new();
        for row in &response.kvs {
            let row = decode_row(row).map_err(|error| format!("{error}: {}", read.describe()))?;
            shown.insert(row.key.clone(), row.mod_revision);
        }
        let covered =
            acked.range::<&Bytes, _>(&range.key..).take_while(|(key, _)| contains(&range.key, &range.range_end, key));
        for (key, puts) in covered {
            let before = puts.partition_point(|acked| acked.by < read.start);
            let Some(AckedPut { newest: put, .. }) = puts[..before].last() else { continue };
            let found = shown.get(*key);
            let is_judged = found.is_some() || !may_be_deleted(&enders, key, revision(put), read.end);
            if judges!("durable_acks: keys", is_judged) && found.is_none_or(|found| *found < revision(put)) {
                let crashes: Vec<_> = crashes_between(evidence, put.end, read.start).map(ToString::to_string).collect();
                return Err(format!(
                    "an acknowledged put is gone: {}. Crashes at [{}] came before this read: {}",
                    put.describe(),
                    crashes.join(", "),
                    read.describe(),
                ));
            }
        }
    }
    Ok(())
}

/// The newest acknowledged put of a key at some time.
struct AckedPut<'a> {
    by: SimTime,
    /// The put with the highest revision among those acknowledged by then.
    newest: &'a Operation,
}

/// For each key its acknowledged puts, in the order of their responses.
fn acked_puts(operations: &[Operation]) -> BTreeMap<&Bytes, Vec<AckedPut<'_>>> {
    let mut acked: BTreeMap<&Bytes, Vec<AckedPut>> = BTreeMap::new();
    for operation in operations {
        if let (KvRequest::Put(put), Some(KvResponse::Put(_))) = (&operation.request, operation.response()) {
            acked.entry(&put.key).or_default().push(AckedPut { by: operation.end, newest: operation });
        }
    }
    for puts in acked.values_mut() {
        puts.sort_by_key(|put| put.by);
        for index in 1..puts.len() {
            if revision(puts[index].newest) < revision(puts[index - 1].newest) {
                puts[index].newest = puts[index - 1].newest;
            }
        }
    }
    acked
}

fn revision(operation: &Operation) -> i64 {
    operation.response().map_or(0, KvResponse::revision)
}

fn crashes_between(evidence: &Evidence, from: SimTime, to: SimTime) -> impl Iterator<Item = &SimTime> {
    evidence.crashes.iter().filter(move |&&at| from <= at && at <= to)
}

/// True if the request may delete keys, or attach them to a lease that ends. Few requests can, and only these are
/// searched when a key is missing.
fn may_end_keys(request: &KvRequest) -> bool {
    request.ops().any(|op| match op {
        KvOp::Delete(_) => true,
        KvOp::Put(put) => attaches(put),
        KvOp::Range(_) => false,
    })
}

/// True if the put may attach its key to a lease. The key is deleted when the lease ends.
fn attaches(put: &pb::PutRequest) -> bool {
    put.lease != 0 || put.ignore_lease
}

/// True if a request that began before `by` may have deleted `key` after revision `after`.
fn may_be_deleted(enders: &[&Operation], key: &Bytes, after: i64, by: SimTime) -> bool {
    enders.iter().filter(|operation| operation.start < by).any(|operation| {
        let from = |first: i64| operation.written_revision().is_none_or(|revision| revision >= first);
        operation.request.ops().any(|op| match op {
            KvOp::Delete(delete) => contains(&delete.key, &delete.range_end, key) && from(after + 1),
            KvOp::Put(put) => put.key == *key && attaches(put) && from(after),
            KvOp::Range(_) => false,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::doctored::*;

    #[test]
    fn a_put_that_vanishes_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").put("b", "2");
        history.crash();
        history.read_all();
        assert_eq!(check(&Case::of(&history.evidence())), Ok(()));
        history.doctor_last(|response| {
            if let KvResponse::Range(range) = response {
                range.kvs.pop();
                range.count -= 1;
            }
        });
        assert!(check(&Case::of(&history.evidence())).unwrap_err().contains("is gone"));
    }

    #[test]
    fn a_put_that_falls_back_to_its_predecessor_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").read_all();
        let before = history.last_response();
        history.put("a", "2").read_all();
        assert_eq!(check(&Case::of(&history.evidence())), Ok(()));
        history.doctor_last(|response| *response = before);
        let said = check(&Case::of(&history.evidence())).unwrap_err();
        assert!(said.contains("an acknowledged put is gone"), "{said}");
    }

    #[test]
    fn a_key_whose_lease_may_have_ended_is_not_missed() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").put_with_lease("a", LEASES[0]).end_lease(LEASES[0]).read_all();
        assert_eq!(check(&Case::of(&history.evidence())), Ok(()));
        let mut evidence = history.evidence();
        evidence.operations.remove(1);
        let said = check(&Case::of(&evidence)).unwrap_err();
        assert!(said.contains("an acknowledged put is gone"), "{said}");
    }

    #[test]
    fn a_deleted_key_is_not_missed() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").delete("a").read_all();
        assert_eq!(check(&Case::of(&history.evidence())), Ok(()));
    }
}
