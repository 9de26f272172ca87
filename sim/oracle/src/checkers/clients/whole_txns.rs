//! The checker `whole_txns`: the writes of one transaction are seen all together or not at all.
//!
//! It works without the model. Values are unique, so a value identifies the branch of the transaction that put it. If a
//! read shows this value at revision r, every other key of the branch that lies in the read's range must be at revision
//! r or later. Transactions that also delete keys are left to the checker `linearizable`.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::mvccpb::KeyValue;

use crate::checkers::{Case, OTHER_WRITER, decode_row, judges};
use crate::history::{KvOp, KvRequest, KvResponse, Outcome, RevisionDiff, contains};
use crate::model::shows_all;

/// For branches with several puts: maps each value that a branch puts to all keys that this branch puts.
type KeysByValue = BTreeMap<Bytes, Rc<Vec<Bytes>>>;

/// Checks that no transaction is seen in part.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    let mut together = KeysByValue::new();
    // A tool may write old values again.
    for operation in evidence.operations.iter().filter(|operation| operation.client != OTHER_WRITER) {
        if let KvRequest::Txn(txn) = &operation.request
            && !operation.request.ops().any(|op| matches!(op, KvOp::Delete(_)))
        {
            note(txn, &mut together);
        }
    }
    if together.is_empty() {
        return Ok(());
    }
    // A put with `ignore_value` writes an old value again: at its revision, or at any if its outcome is unknown.
    let mut again = BTreeSet::new();
    for operation in evidence.operations.iter().filter(|call| !matches!(call.outcome, Outcome::Refused { .. })) {
        again.extend(operation.request.ops().filter_map(|op| match op {
            KvOp::Put(put) if put.ignore_value => Some((&put.key, operation.response().map(KvResponse::revision))),
            _ => None,
        }));
    }
    let is_new = |key: &Bytes, revision| !again.contains(&(key, Some(revision))) && !again.contains(&(key, None));
    for read in &evidence.operations {
        let (KvRequest::Range(range), Some(KvResponse::Range(response))) = (&read.request, read.response()) else {
            continue;
        };
        if range.count_only || range.keys_only || !shows_all(range) {
            continue;
        }
        let rows: Vec<KeyValue> = response.kvs.iter().map(decode_row).collect::<Result<_, _>>()?;
        // Built only if it is needed, because few reads show such a value.
        let at: LazyCell<BTreeMap<&Bytes, &KeyValue>, _> =
            LazyCell::new(|| rows.iter().map(|row| (&row.key, row)).collect());
        for row in &rows {
            let Some(branch) = together.get(&row.value) else { continue };
            if !judges!("whole_txns: rows", is_new(&row.key, row.mod_revision)) {
                continue;
            }
            let covered = branch.iter().filter(|key| contains(&range.key, &range.range_end, key));
            for key in covered {
                // A missing key may have been deleted later, so it is left to the checker `linearizable`.
                if at.get(key).is_some_and(|other| other.mod_revision < row.mod_revision) {
                    return Err(format!(
                        "half a transaction: {:?} is at revision {}, {key:?} of the same transaction is older: {}",
                        row.key,
                        row.mod_revision,
                        read.describe(),
                    ));
                }
            }
        }
    }
    for (revision, diff) in &evidence.taps {
        if judges!("whole_txns: revisions", diff.keys().all(|key| is_new(key, *revision))) {
            check_tap(*revision, diff, &together)?;
        }
    }
    Ok(())
}

/// Checks a tap: the changes of one revision, as the harness has read them from the store. They must contain every put
/// of their transaction.
fn check_tap(revision: i64, diff: &RevisionDiff, together: &KeysByValue) -> Result<(), String> {
    for row in diff.values().flatten() {
        let row = decode_row(row)?;
        let Some(branch) = together.get(&row.value) else { continue };
        if let Some(missing) = branch.iter().find(|key| !diff.contains_key(*key)) {
            return Err(format!(
                "half a transaction: revision {revision} wrote {:?} and not {missing:?}: {diff:?}",
                row.key
            ));
        }
    }
    Ok(())
}

fn note(txn: &pb::TxnRequest, together: &mut KeysByValue) {
    for branch in [&txn.success, &txn.failure] {
        let mut puts = Vec::new();
        for op in branch {
            match &op.request {
                Some(Op::RequestPut(put)) if !put.ignore_value => puts.push(put),
                Some(Op::RequestTxn(inner)) => note(inner, together),
                _ => {}
            }
        }
        if puts.len() < 2 {
            continue;
        }
        let keys: Rc<Vec<Bytes>> = Rc::new(puts.iter().map(|put| put.key.clone()).collect());
        together.extend(puts.iter().map(|put| (put.value.clone(), Rc::clone(&keys))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::doctored::*;

    #[test]
    fn half_a_transaction_in_a_read_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "0").put("b", "0").read_all();
        let before = history.last_response();
        history.put_both("a", "b", "x1").read_all();
        assert_eq!(check(&Case::of(&history.evidence())), Ok(()));
        history.doctor_last(|response| {
            if let (KvResponse::Range(range), KvResponse::Range(before)) = (response, before) {
                range.kvs[1] = before.kvs[1].clone();
            }
        });
        assert!(check(&Case::of(&history.evidence())).unwrap_err().contains("half a transaction"));
    }

    #[test]
    fn half_a_transaction_in_the_changes_of_a_revision_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put_both("a", "b", "x1").forget_last();
        let mut evidence = history.evidence();
        assert_eq!(check(&Case::of(&evidence)), Ok(()));
        evidence.taps.get_mut(&2).unwrap().remove(&Bytes::from("b"));
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("half a transaction"));
    }
}
