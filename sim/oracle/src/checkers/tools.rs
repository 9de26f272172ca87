//! The checker `tools`: `undelete` and `import` write what they were told to, and all tools tell the truth. It compares with
//! the replayed history, so other clients may change the same keys at any time.
//!
//! - A tool writes only wanted values with their leases, and none that the key has already.
//! - It replaces or removes only what its plan has shown, and only if the operator has allowed that.
//! - It removes a key only when all wanted keys are there. So a quota or an interruption leaves the prefix with no less.
//! - When it is done, each key is as wanted, or a client has changed it since the plan.
//! - Its comparisons and its histories are true.
//!
//! A declared loss may take back anything that a claim rests on, so only the claims after the last loss are judged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_proto::mvccpb::KeyValue;

use super::case::Truth;
use super::replay::{Replay, write_of};
use super::{Case, judges};
use crate::history::tools::{Claim, DatedClaim, Order};
use crate::history::{KvOp, KvRequest};

/// The value and the lease of each wanted key.
type Wanted = BTreeMap<Bytes, (Bytes, i64)>;

/// The orders under which a tool may have sent `write`. Unlike the other clients of its prefix, a tool guards each write.
pub(super) fn orders_for<'a>(claims: &'a [DatedClaim], write: &KvRequest) -> Vec<&'a DatedClaim> {
    let is_guarded = matches!(write, KvRequest::Txn(txn) if !txn.compare.is_empty())
        || matches!(write, KvRequest::Put(put) if put.ignore_value);
    let is_within = |prefix: &Bytes| {
        write.ops().all(|op| match op {
            KvOp::Put(put) => put.key.starts_with(prefix),
            KvOp::Delete(delete) => delete.key.starts_with(prefix) && delete.range_end.is_empty(),
            KvOp::Range(_) => true,
        })
    };
    claims
        .iter()
        .filter(|(_, it)| is_guarded && matches!(it, Claim::Writes(order) if is_within(&order.prefix)))
        .collect()
}

/// Checks the claims and the writes of tools.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    let is_kept = |dated: &&DatedClaim| evidence.losses.iter().all(|loss| loss.at <= dated.0);
    // A run that fails early may end before a claim's revision is read.
    let truth_until = |revision: i64| case.truth().ok().filter(|truth| revision <= truth.replay.last());
    for (since, claim) in evidence.claims.iter().filter(|dated| judges!("tools: claims", is_kept(dated))) {
        let verdict = match claim {
            Claim::Writes(_) => None,
            Claim::Verdict(verdict) => Some(verdict.clone()),
            Claim::Written(order, at) => truth_until(*at).map(|truth| check_written(&truth.replay, order, *at)),
            Claim::Compared(order, within, counts) => {
                truth_until(*within.end()).map(|truth| check_counts(&truth.replay, order, within, counts))
            }
            Claim::History(prefix, within, told) => truth_until(*within.end()).map(|truth| {
                let value = |row: &Option<KeyValue>| row.as_ref().map(|row| row.value.clone());
                let made = changes(&truth.replay, prefix, within).map(|(at, key, row)| (at, key.clone(), value(row)));
                let made = BTreeSet::from_iter(made);
                let is_true = told.len() == made.len() && BTreeSet::from_iter(told.iter().cloned()) == made;
                if is_true { Ok(()) } else { Err(format!("the history is {made:?}")) }
            }),
        };
        verdict.unwrap_or(Ok(())).map_err(|what| format!("{what}\n  since {since}: {claim:?}"))?;
    }
    let Some(truth) = truth_until(0).filter(|_| !evidence.claims.is_empty()) else { return Ok(()) };
    for (&revision, entry) in evidence.committed.iter().filter(|(revision, _)| truth.replay.at(**revision).is_some()) {
        let Some(write) = InternalRaftRequest::decode(&entry[..]).ok().and_then(write_of) else { continue };
        // The write of an interrupted attempt may arrive during the next one.
        let attempts = orders_for(&evidence.claims, &write).into_iter().filter(is_kept);
        let verdicts = attempts.filter_map(|(_, claim)| match claim {
            Claim::Writes(order) => Some(check_write(truth, order, revision).map_err(|what| (what, order))),
            _ => None,
        });
        if let Some(Err((what, order))) = verdicts.reduce(Result::or).inspect(|_| _ = judges!("tools: writes", true)) {
            return Err(format!("in revision {revision} a tool {what}: {order:?}"));
        }
    }
    Ok(())
}

/// The changes of `prefix` that the revisions `within` have made.
fn changes<'a>(
    replay: &'a Replay,
    prefix: &'a Bytes,
    within: &RangeInclusive<i64>,
) -> std::vec::IntoIter<(i64, &'a Bytes, &'a Option<KeyValue>)> {
    let made = replay.from(*within.start()).take_while(|(revision, _)| revision <= within.end());
    let all = made.flat_map(|(revision, made)| made.changes.iter().map(move |(key, row)| (revision, key, row)));
    Vec::from_iter(all.filter(|(_, key, _)| key.starts_with(prefix))).into_iter()
}

fn wanted(replay: &Replay, order: &Order) -> Wanted {
    let rows = match &order.deletion {
        None => replay.model.rows_with_prefix(&order.source, order.revision),
        Some(within) => {
            let deleted = changes(replay, &order.source, within).filter(|(.., row)| row.is_none());
            deleted.filter_map(|(revision, key, _)| replay.model.at(key, revision - 1)).collect()
        }
    };
    let mut wanted = Wanted::new();
    for row in rows.into_iter().filter(|row| order.only.as_ref().is_none_or(|only| only.contains(&row.key))) {
        let key = Bytes::from([&order.prefix[..], &row.key[order.source.len()..]].concat());
        match (Some(row.lease) == order.ended_lease, order.drops_leases) {
            (true, false) => wanted.remove(&key),
            (true, true) => wanted.insert(key, (row.value, 0)),
            (false, _) => wanted.insert(key, (row.value, order.lease_for(row.lease))),
        };
    }
    wanted
}

fn content(row: &KeyValue) -> (Bytes, i64) {
    (row.value.clone(), row.lease)
}

/// True if the operator has allowed to replace `present` by a row with `lease`, or to remove it.
fn may_take(order: &Order, present: &KeyValue, lease: Option<i64>) -> bool {
    let is_free = order.takes_leased || present.lease == 0 || Some(present.lease) == lease;
    is_free && if lease.is_some() { order.overwrites } else { order.removes }
}

fn check_write(truth: &Truth, order: &Order, revision: i64) -> Result<(), String> {
    let (replay, wanted) = (&truth.replay, wanted(&truth.replay, order));
    let made = changes(replay, &order.prefix, &(revision..=revision));
    if revision <= order.raised_to && made.len() > 1 {
        return Err("writes its keys before it has raised the revision".to_owned());
    }
    for (_, key, row) in made {
        let (before, after) = (replay.model.at(key, revision - 1), row.as_ref().map(content));
        let is_deleted = |(_, other, row): (i64, &Bytes, &Option<KeyValue>)| other == key && row.is_none();
        let wrong = match &before {
            Some(before) if Some(content(before)) == after && order.raised_to > order.seen => continue,
            Some(before) if Some(content(before)) == after => "writes a key a second time",
            _ if after.as_ref() != wanted.get(key) => "writes what is not wanted",
            Some(before) if before.mod_revision > order.seen => "takes a value that its plan has not shown",
            Some(before) if !may_take(order, before, row.as_ref().map(|row| row.lease)) => {
                "takes a value without leave"
            }
            _ if changes(replay, &order.prefix, &(order.seen + 1..=order.deletions_seen)).any(is_deleted)
                && !truth.may_be_compacted(order.seen, truth.existence.by(revision)) =>
            {
                "undoes a deletion that its plan has not shown"
            }
            _ if row.is_none() && unsettled(replay, order, &wanted, wanted.keys(), revision - 1).is_some() => {
                "removes a key before it has written the others"
            }
            _ => continue,
        };
        return Err(format!("{wrong}: {key:?} goes from {before:?} to {after:?}"));
    }
    Ok(())
}

/// One of `keys` that the tool must change, and that has not changed between the plan and `revision`.
fn unsettled<'a>(
    replay: &Replay,
    order: &Order,
    wanted: &Wanted,
    mut keys: impl Iterator<Item = &'a Bytes>,
    revision: i64,
) -> Option<&'a Bytes> {
    let changed = BTreeSet::from_iter(changes(replay, &order.prefix, &(order.seen + 1..=revision)).map(|it| it.1));
    keys.find(|key| {
        let (present, right) = (replay.model.at(key, revision), wanted.get(*key));
        let may_change = present.as_ref().is_none_or(|present| may_take(order, present, right.map(|it| it.1)));
        !changed.contains(key) && present.as_ref().map(content).as_ref() != right && may_change
    })
}

fn check_written(replay: &Replay, order: &Order, revision: i64) -> Result<(), String> {
    let (wanted, present) = (wanted(replay, order), replay.model.rows_with_prefix(&order.prefix, revision));
    let keys = wanted.keys().chain(present.iter().map(|row| &row.key));
    unsettled(replay, order, &wanted, keys, revision).map_or(Ok(()), |key| {
        Err(format!("{key:?} is {:?}, and should be {:?}", replay.model.at(key, revision), wanted.get(key)))
    })
}

/// A difference that has lasted must be counted, and one that has never existed must not.
fn check_counts(replay: &Replay, order: &Order, within: &RangeInclusive<i64>, counts: &[usize]) -> Result<(), String> {
    let (wanted, first) = (wanted(replay, order), *within.start());
    let mut states = BTreeMap::from_iter(wanted.keys().map(|key| (key.clone(), vec![None])));
    let present = replay.model.rows_with_prefix(&order.prefix, first);
    states.extend(present.iter().map(|row| (row.key.clone(), vec![Some(content(row))])));
    for (_, key, row) in changes(replay, &order.prefix, &(first + 1..=*within.end())) {
        states.entry(key.clone()).or_insert_with(|| vec![None]).push(row.as_ref().map(content));
    }
    for (kind, count) in ["missing", "different", "extra"].into_iter().zip(counts) {
        let is_so = |key: &Bytes, state: &Option<(Bytes, i64)>| match (wanted.get(key), state) {
            (Some(_), None) => kind == "missing",
            (Some(right), Some(state)) => kind == "different" && right != state,
            (None, state) => kind == "extra" && state.is_some(),
        };
        let least = states.iter().filter(|(key, all)| all.iter().all(|state| is_so(key, state))).count();
        let most = states.iter().filter(|(key, all)| all.iter().any(|state| is_so(key, state))).count();
        if !(least..=most).contains(count) {
            return Err(format!("a tool counts {count} {kind} keys, and there were {least} to {most}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, RequestOp, TxnRequest, request_op};

    use super::super::Evidence;
    use super::super::doctored::*;
    use super::*;

    /// `old/a` is to replace the keys of `new/`, as of revision 3. Then a client writes `new/late`, and the tool its `ops`.
    fn verdict(ops: &[RequestOp], claim: impl Fn(Order) -> Claim) -> String {
        let (mut history, mut committed) = (DoctoredHistory::default(), BTreeMap::new());
        history.put("old/a", "1").put("new/extra", "2").put("new/late", "3");
        for (op, revision) in ops.iter().zip(5..) {
            let compare = vec![Compare { key: "none".into(), ..Compare::default() }];
            let txn = TxnRequest { compare, success: vec![op.clone()], failure: vec![op.clone()] };
            history.call(KvRequest::Txn(txn.clone()));
            committed.insert(revision, InternalRaftRequest { txn: Some(txn), ..Default::default() }.encode_to_vec());
        }
        let (prefix, source) = ("new/".into(), "old/".into());
        let order = Order { prefix, source, revision: 3, seen: 3, overwrites: true, removes: true, ..Order::default() };
        let claims = vec![(Default::default(), Claim::Writes(order.clone())), (Default::default(), claim(order))];
        check(&Case::of(&Evidence { committed, claims, ..history.evidence() })).err().unwrap_or_default()
    }

    #[test]
    fn wrong_writes_and_untrue_claims_are_reported() {
        let delete = |key: &'static str| {
            let delete = DeleteRangeRequest { key: key.into(), ..Default::default() };
            RequestOp { request: Some(request_op::Request::RequestDeleteRange(delete)) }
        };
        let right = [put_op("new/a", "1"), delete("new/extra")];
        assert_eq!(verdict(&right, |order| Claim::Written(order, 6)), "");
        assert_eq!(verdict(&right, |order| Claim::Compared(order, 5..=6, vec![0, 0, 1])), "");
        for (found, said) in [
            (verdict(&right, |order| Claim::Written(order, 5)), "should be None"),
            (verdict(&right, |order| Claim::Compared(order, 5..=6, vec![0, 0, 0])), "0 extra keys"),
            (verdict(&right, |order| Claim::History(order.prefix, 5..=6, Vec::new())), "the history is"),
            (verdict(&[put_op("new/a", "2")], Claim::Writes), "not wanted"),
            (verdict(&[put_op("new/a", "1"), put_op("new/a", "1")], Claim::Writes), "a second time"),
            (verdict(&[delete("new/extra")], Claim::Writes), "before it has written"),
            (verdict(&[put_op("new/a", "1"), delete("new/late")], Claim::Writes), "has not shown"),
        ] {
            assert!(found.contains(said), "{found:?} lacks {said:?}");
        }
    }
}
