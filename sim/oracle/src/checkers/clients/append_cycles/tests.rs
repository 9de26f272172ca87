//! A true history of lists, falsified once for each anomaly.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_world::clock::SimTime;

use super::*;
use crate::checkers::doctored::{DoctoredHistory, everything};
use crate::history::{KvRequest, KvResponse, Operation, Outcome};
use crate::lists::{decode, encode};

/// A part of a transaction: the list that it writes, or the list that it reads. An empty text means that the key is
/// missing.
enum ListOp {
    Append(&'static str, &'static str),
    Read(&'static str, &'static str),
}

use ListOp::{Append, Read};

fn value(list: &str) -> Bytes {
    encode(&list.split(' ').collect::<Vec<_>>())
}

fn request(pieces: &[ListOp]) -> KvRequest {
    let op = |piece: &ListOp| match *piece {
        Append(key, list) => {
            Op::RequestPut(pb::PutRequest { key: key.into(), value: value(list), ..Default::default() })
        }
        Read(key, _) => Op::RequestRange(pb::RangeRequest { key: key.into(), ..Default::default() }),
    };
    let success = pieces.iter().map(|piece| pb::RequestOp { request: Some(op(piece)) }).collect();
    KvRequest::Txn(pb::TxnRequest { success, ..Default::default() })
}

/// A transaction between two times, with its response. All of them have revision 1, because the checker ignores
/// revisions.
fn txn(start_ms: u64, end_ms: u64, pieces: &[ListOp]) -> Operation {
    let response = |piece: &ListOp| match *piece {
        Append(..) => Response::ResponsePut(pb::PutResponse::default()),
        Read(_, "") => Response::ResponseRange(pb::RangeResponse::default()),
        Read(key, list) => {
            let row = KeyValue { key: key.into(), value: value(list), ..Default::default() };
            Response::ResponseRange(pb::RangeResponse { kvs: vec![row.encode_to_vec().into()], ..Default::default() })
        }
    };
    let responses = pieces.iter().map(|piece| pb::ResponseOp { response: Some(response(piece)) }).collect();
    let response = KvResponse::Txn(pb::TxnResponse { succeeded: true, responses, ..Default::default() });
    let at = |ms: u64| SimTime::from_nanos(ms * 1_000_000);
    let (start, end) = (at(start_ms), at(end_ms));
    Operation { client: 1, start, end, request: request(pieces), outcome: Outcome::Served(response) }
}

/// Transactions that all run at the same time.
fn at_once(transactions: &[&[ListOp]]) -> Vec<Operation> {
    transactions.iter().map(|pieces| txn(0, 100, pieces)).collect()
}

fn verdict(operations: Vec<Operation>) -> Result<(), String> {
    check(&Case::of(&Evidence { operations, ..Evidence::default() }))
}

fn must_say(operations: Vec<Operation>, what: &str) {
    let said = verdict(operations).expect_err("it is wrong");
    assert!(said.contains(what), "{said}");
}

#[test]
fn a_true_history_passes_whatever_its_revisions_are() {
    assert_eq!(verdict(Vec::new()), Ok(()));
    let operations = vec![
        txn(0, 1, &[Read("l000", ""), Read("l001", "")]),
        txn(2, 3, &[Append("l000", "a"), Read("l001", "")]),
        txn(4, 9, &[Append("l000", "a b"), Append("l001", "c"), Read("l000", "a b")]),
        txn(5, 8, &[Read("l000", "a"), Read("l001", "")]),
        txn(10, 11, &[Read("l000", "a b"), Read("l001", "c")]),
    ];
    assert_eq!(verdict(operations), Ok(()));
}

#[test]
fn a_true_history_of_the_model_passes_even_if_lists_are_deleted() {
    let mut history = DoctoredHistory::default();
    let mut list: Vec<String> = Vec::new();
    for number in 0..40 {
        list.push(format!("c7.{number}/0"));
        let put = pb::PutRequest { key: "l003".into(), value: encode(&list), ..Default::default() };
        let success = vec![pb::RequestOp { request: Some(Op::RequestPut(put)) }];
        history.call(KvRequest::Txn(pb::TxnRequest { success, ..Default::default() }));
        if number % 5 == 0 {
            history.read_all();
        }
        if number == 22 {
            history.forget_last();
        }
        if number == 30 {
            history.delete("l003").read_all();
            list.clear();
        }
        history.put("k001", "something else");
    }
    let evidence = history.evidence();
    assert_eq!(check(&Case::of(&evidence)), Ok(()));
    assert_eq!(decode(&encode(&list)).unwrap().len(), 9);
}

#[test]
fn lost_doubled_swapped_and_made_up_elements_are_reported() {
    let base: [&[ListOp]; 2] = [&[Append("l000", "a")], &[Append("l000", "a b")]];
    let with = |list| at_once(&[base[0], base[1], &[Read("l000", list)]]);
    assert_eq!(verdict(with("a b")), Ok(()));
    must_say(with("b"), "no append wrote this list");
    must_say(with("b a"), "no append wrote this list");
    must_say(with("a b b"), "twice");
    must_say(with("a x"), "no call ever appended");
    must_say(at_once(&[base[0], base[1], &[Read("l001", "a"), Append("l001", "z")]]), "no call ever appended");
    let mut torn = with("a b");
    if let Outcome::Served(KvResponse::Txn(response)) = &mut torn[2].outcome {
        let row = KeyValue { key: "l000".into(), value: "[a b".into(), ..Default::default() };
        let kvs = vec![row.encode_to_vec().into()];
        response.responses[0].response = Some(Response::ResponseRange(pb::RangeResponse { kvs, ..Default::default() }));
    }
    must_say(torn, "holds no list");
}

#[test]
fn a_lost_update_is_reported_even_if_no_call_reads_it() {
    let lost = at_once(&[&[Append("l000", "a")], &[Append("l000", "a b")], &[Append("l000", "a c")]]);
    must_say(lost, "contradict each other");
    let first = at_once(&[&[Append("l000", "a")], &[Append("l000", "b")]]);
    must_say(first, "contradict each other");
}

#[test]
fn an_aborted_read_is_reported() {
    let mut operations = at_once(&[&[Append("l000", "a")], &[Read("l000", "a")]]);
    operations[0].outcome = Outcome::Refused { code: 9, message: "no".to_owned() };
    must_say(operations.clone(), "G1a");
    operations[0] = at_once(&[&[Append("l000", "a")]]).remove(0);
    if let Outcome::Served(KvResponse::Txn(response)) = &mut operations[0].outcome {
        (response.succeeded, response.responses) = (false, Vec::new());
    }
    must_say(operations, "G1a");
}

#[test]
fn an_append_without_a_response_happened_completely_or_not_at_all() {
    let mut operations = at_once(&[
        &[Append("l000", "a"), Append("l001", "b")],
        &[Append("l002", "never"), Read("l001", "")],
        &[Read("l000", "a")],
    ]);
    operations[0].outcome = Outcome::Unknown;
    operations[1].outcome = Outcome::Unknown;
    assert_eq!(verdict(operations.clone()), Ok(()));
    operations.push(txn(150, 160, &[Read("l001", ""), Read("l002", "")]));
    // A transaction without a response may take effect at any time after its start. But one of its appends was read
    // earlier, so the other one had happened, too.
    must_say(operations, "real time is violated");
}

#[test]
fn each_cycle_has_its_name() {
    let g0 = at_once(&[&[Append("l000", "a"), Append("l001", "x y")], &[Append("l000", "a b"), Append("l001", "x")]]);
    must_say(g0, "G0");
    let g1c = at_once(&[&[Append("l000", "a"), Read("l001", "x")], &[Append("l001", "x"), Read("l000", "a")]]);
    must_say(g1c, "G1c");
    let g_single = at_once(&[&[Append("l000", "a"), Append("l001", "x")], &[Read("l000", "a"), Read("l001", "")]]);
    must_say(g_single, "G-single");
    let g2 = at_once(&[&[Append("l000", "a"), Read("l001", "")], &[Append("l001", "x"), Read("l000", "")]]);
    must_say(g2, "G2");
}

#[test]
fn the_shortest_cycle_is_reported() {
    // Three operations form a cycle, and two of them a shorter one.
    let operations = at_once(&[
        &[Append("l000", "a"), Read("l002", "z"), Read("l001", "x")],
        &[Append("l001", "x"), Read("l000", "a")],
        &[Append("l002", "z"), Read("l001", "x")],
        &[Append("l003", "q")],
    ]);
    must_say(operations, "a cycle of 2 operations");
}

#[test]
fn linearizable_calls_must_agree_with_real_time() {
    let stale = |serializable| {
        let mut read = txn(20, 30, &[Read("l000", "a")]);
        if let KvRequest::Txn(txn) = &mut read.request
            && let Some(Op::RequestRange(range)) = &mut txn.success[0].request
        {
            range.serializable = serializable;
        }
        vec![txn(0, 1, &[Append("l000", "a")]), txn(2, 3, &[Append("l000", "a b")]), read]
    };
    must_say(stale(false), "real time is violated");
    assert_eq!(verdict(stale(true)), Ok(()));
    // No operation can see a write that began after its end.
    let mut early = stale(true);
    (early[2].start, early[2].end) = (SimTime::default(), SimTime::default());
    early[0].start = SimTime::from_nanos(5);
    must_say(early, "real time is violated");
}

#[test]
fn a_list_that_is_missing_in_a_response_is_reported() {
    let read_all = |response: pb::RangeResponse| Operation {
        request: KvRequest::Range(everything()),
        outcome: Outcome::Served(KvResponse::Range(response)),
        ..txn(20, 30, &[])
    };
    let mut operations: Vec<Operation> = [("l000", "a"), ("l001", "b"), ("l002", "c"), ("l005", "d"), ("l007", "e")]
        .map(|(key, list)| txn(0, 10, &[Append(key, list)]))
        .to_vec();
    let row = |key: &'static str, list| {
        Bytes::from(KeyValue { key: key.into(), value: value(list), ..Default::default() }.encode_to_vec())
    };
    let mut kvs = vec![row("l000", "a"), row("l001", "b"), row("l002", "c"), row("l005", "d"), row("l007", "e")];
    operations.push(read_all(pb::RangeResponse { kvs: kvs.clone(), ..Default::default() }));
    assert_eq!(verdict(operations.clone()), Ok(()));
    for missing in 0..kvs.len() {
        let taken = kvs.remove(missing);
        operations.pop();
        operations.push(read_all(pb::RangeResponse { kvs: kvs.clone(), ..Default::default() }));
        must_say(operations.clone(), "real time is violated");
        // If a request may have deleted the key, it may be missing.
        let mut excused = operations.clone();
        excused.push(Operation {
            request: KvRequest::Delete(pb::DeleteRangeRequest {
                key: "l".into(),
                range_end: "m".into(),
                prev_kv: false,
            }),
            outcome: Outcome::Unknown,
            ..txn(0, 0, &[])
        });
        assert_eq!(verdict(excused), Ok(()));
        kvs.insert(missing, taken);
    }
}

#[test]
fn a_long_history_is_judged_quickly() {
    let mut operations = Vec::new();
    for key in 0..200_u64 {
        let name = crate::lists::key_name(key);
        let mut list = Vec::new();
        for number in 0..50 {
            list.push(format!("{key}.{number}"));
            let at_ms = (key * 50 + number) * 3;
            let mut operation = txn(at_ms, at_ms + 2, &[]);
            let put = pb::PutRequest { key: name.clone(), value: encode(&list), ..Default::default() };
            let read = pb::RangeRequest { key: "l".into(), range_end: "m".into(), ..Default::default() };
            let ops = [Op::RequestPut(put), Op::RequestRange(pb::RangeRequest { count_only: true, ..read })];
            let success = ops.map(|op| pb::RequestOp { request: Some(op) }).to_vec();
            operation.request = KvRequest::Txn(pb::TxnRequest { success, ..Default::default() });
            operations.push(operation);
        }
    }
    assert_eq!(verdict(operations.clone()), Ok(()));
    let late = operations.len() - 1;
    (operations[0].start, operations[0].end) = (operations[late].start, operations[late].end.plus_nanos(9));
    (operations[late].start, operations[late].end) = (SimTime::default(), SimTime::from_nanos(1));
    must_say(operations, "real time is violated");
}
