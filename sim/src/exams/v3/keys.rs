//! Calls of the KV service with every option, also in invalid combinations, and the calls of locks and elections that
//! amount to one of them.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::CompareResult;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::response_op::Response as Done;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::{v3electionpb, v3lockpb};
use quorate_serve::Method;
use quorate_types::Error;
use serde_json::json;
use tonic::Code;

use super::accounts::Identity;
use super::{REQUEST_BYTES_MAX, Session, Topic};
use crate::exams::verdict::{Refusal, Verdict};
use crate::exams::wire::{base64, decoded, encoded, message, same_answer};
use crate::history::access::{KeyRange, Need};
use crate::history::{KvAnswer, KvOp, KvRequest, Service, queue};
use crate::model::{MAX_TXN_OPS, check_shape};
use crate::workloads::requests::Draws;
use crate::world::dice::Dice;

/// The keys of the exam, in order. `b/1` is in the queue `b`.
const KEYS: [&[u8]; 7] = [b"a", b"b", b"b\0", b"b/1", b"c", b"d", b"\xff"];
/// The ends of ranges, beside the keys.
const ENDS: [&[u8]; 2] = [b"b0", b"e"];

fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn txn_of(success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest { success, ..Default::default() }
}

fn encoded_answer(answer: &KvAnswer) -> Bytes {
    <KvRequest as Service>::encoded(answer).into()
}

fn is_read_only(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| matches!(op.request, Some(Op::RequestRange(_))))
}

/// The numbers of ranges and of deletes that a transaction has executed.
fn executed(answer: &pb::TxnResponse) -> (usize, usize) {
    answer.responses.iter().fold((0, 0), |(ranges, deletes), done| match &done.response {
        Some(Done::ResponseRange(_)) => (ranges + 1, deletes),
        Some(Done::ResponseDeleteRange(_)) => (ranges, deletes + 1),
        Some(Done::ResponseTxn(inner)) => {
            let inner = executed(inner);
            (ranges + inner.0, deletes + inner.1)
        }
        Some(Done::ResponsePut(_)) | None => (ranges, deletes),
    })
}

impl Draws for Session {
    const KEEPING_PERCENT: u64 = 12;
    const VALUE_PERCENT: u64 = 90;
    const SINGLE_PERCENT: u64 = 50;

    fn dice(&mut self) -> &mut Dice {
        &mut self.dice
    }

    fn is_odd(&mut self) -> bool {
        self.dice.percent(if self.topic == Topic::Keys { 4 } else { 1 })
    }

    fn draw_key(&mut self) -> Bytes {
        Bytes::from_static(self.dice.pick::<&[u8]>(&KEYS))
    }

    /// At times the range has no key, or ends before it begins.
    fn draw_bounds(&mut self) -> (Bytes, Bytes) {
        let KeyRange { key, range_end } = self.draw_range();
        match self.is_odd() {
            true if self.accounts.is_enabled || self.dice.percent(30) => (Bytes::new(), range_end),
            true => (key, self.draw_key()),
            false => (key, range_end),
        }
    }

    fn draw_revision(&mut self) -> i64 {
        let (newest, compacted) = (self.keys.revision(), self.keys.compacted());
        let any = self.dice.between(1, newest as u64) as i64;
        *self.dice.pick(&[newest, compacted, any, any]) + self.dice.below(3) as i64 - 1
    }

    fn draw_value(&mut self) -> Bytes {
        format!("v{}", self.dice.below(4)).into()
    }

    fn draw_put_lease(&mut self) -> i64 {
        self.draw_lease()
    }

    fn guess_row(&mut self, key: &[u8]) -> KeyValue {
        self.keys.at(key, self.keys.revision()).unwrap_or_default()
    }
}

impl Session {
    /// Draws a range that is not empty.
    pub(super) fn draw_range(&mut self) -> KeyRange {
        let key = if self.dice.percent(8) { Bytes::from_static(b"\0") } else { self.draw_key() };
        let ends: Vec<&[u8]> = KEYS.into_iter().chain(ENDS).filter(|end| **end > key[..]).collect();
        let range_end: &[u8] = match self.dice.below(10) {
            0..3 => b"",
            3..9 if !ends.is_empty() => self.dice.pick::<&[u8]>(&ends),
            _ => b"\0",
        };
        KeyRange { key, range_end: Bytes::from_static(range_end) }
    }

    /// Draws a part of a request. Most parts are allowed, so that the one that is not decides the outcome.
    fn draw_part(&mut self, draw: impl Fn(&mut Self) -> pb::TxnRequest) -> pb::TxnRequest {
        let token = self.accounts.tokens.iter().find(|token| Some(&token.text) == self.examiner.token.as_ref());
        let who = token.map(|token| Identity { revision: self.accounts.revision, ..token.who.clone() });
        let mut part = draw(self);
        for _ in 0..if self.dice.percent(75) { 10 } else { 0 } {
            if who.as_ref().is_none_or(|who| self.check_needs(who, &KvRequest::Txn(part.clone()).needs()).is_ok()) {
                break;
            }
            part = draw(self);
        }
        part
    }

    fn draw_op(&mut self, levels: u64) -> Op {
        let kind = self.dice.below(if levels > 0 { 12 } else { 9 });
        if kind >= 9 {
            return Op::RequestTxn(self.draw_txn(levels - 1));
        }
        let draw = |session: &mut Self| {
            txn_of(vec![op(match kind {
                0..3 => Op::RequestRange(session.draw_read()),
                3..7 => Op::RequestPut(session.draw_put()),
                _ => Op::RequestDeleteRange(session.draw_delete()),
            })])
        };
        self.draw_part(draw).success.remove(0).request.expect("it was just made")
    }

    fn draw_txn(&mut self, levels: u64) -> pb::TxnRequest {
        let mut txn = pb::TxnRequest::default();
        for _ in 0..self.dice.below(3) {
            let draw =
                |session: &mut Self| pb::TxnRequest { compare: vec![session.draw_compare()], ..Default::default() };
            txn.compare.extend(self.draw_part(draw).compare);
        }
        for branch in [&mut txn.success, &mut txn.failure] {
            for _ in 0..self.dice.below(3) {
                branch.push(pb::RequestOp { request: (!self.is_odd()).then(|| self.draw_op(levels)) });
            }
        }
        txn
    }

    /// Draws a request that is just within a limit, or just beyond it.
    fn draw_at_a_limit(&mut self) -> KvRequest {
        let (beyond, key) = (self.dice.below(2) as usize, self.draw_key());
        let read = op(Op::RequestRange(pb::RangeRequest { key: key.clone(), ..Default::default() }));
        let reads = |count: usize| vec![read.clone(); count];
        KvRequest::Txn(match self.dice.below(6) {
            0 => txn_of(reads(MAX_TXN_OPS + beyond)),
            1 => pb::TxnRequest { failure: reads(MAX_TXN_OPS + beyond), ..Default::default() },
            2 => {
                let compare = vec![queue::created(&key, CompareResult::Equal, 0); MAX_TXN_OPS + beyond];
                pb::TxnRequest { compare, ..Default::default() }
            }
            3 => txn_of(vec![read.clone(), op(Op::RequestTxn(txn_of(reads(MAX_TXN_OPS - 2 + beyond))))]),
            // Each level counts as an operation. The examiner's decoders take no more than about 40 levels.
            4 => (0..32)
                .fold(txn_of(reads(MAX_TXN_OPS - 32 + beyond)), |inner, _| txn_of(vec![op(Op::RequestTxn(inner))])),
            _ => {
                // The log entry has a header of some bytes, too.
                let value = vec![b'x'; REQUEST_BYTES_MAX - 100 + 100 * beyond].into();
                return KvRequest::Put(pb::PutRequest { key, value, ..Default::default() });
            }
        })
    }

    pub(super) async fn use_keys(&mut self) -> Verdict {
        let request = match self.dice.below(25) {
            0 => KvRequest::Compact(pb::CompactionRequest {
                revision: self.draw_revision(),
                physical: self.dice.percent(50),
            }),
            1 | 2 => return self.read_stream().await,
            3 if self.topic == Topic::Keys => self.draw_at_a_limit(),
            3..10 => KvRequest::Txn(self.draw_txn(2)),
            _ => match self.draw_op(0) {
                Op::RequestRange(range) => KvRequest::Range(range),
                Op::RequestPut(put) => KvRequest::Put(put),
                Op::RequestDeleteRange(delete) => KvRequest::Delete(delete),
                Op::RequestTxn(txn) => KvRequest::Txn(txn),
            },
        };
        // Old values in comparisons can bring a transaction to the limit, which only puts are meant to try.
        if matches!(&request, KvRequest::Txn(txn) if txn.encoded_len() > REQUEST_BYTES_MAX - 100) {
            return Ok(());
        }
        self.kv(request).await
    }

    /// Makes a call of the KV service.
    pub(super) async fn kv(&mut self, request: KvRequest) -> Verdict {
        let wanted = self.foresee(&request).map(|answer| encoded_answer(&answer)).map_err(Into::into);
        let (method, request) = match &request {
            KvRequest::Range(range) => (Method::Range, encoded(range)),
            KvRequest::Put(put) => (Method::Put, encoded(put)),
            KvRequest::Delete(delete) => (Method::DeleteRange, encoded(delete)),
            KvRequest::Txn(txn) => (Method::Txn, encoded(txn)),
            KvRequest::Compact(compact) => (Method::Compact, encoded(compact)),
        };
        self.examiner.expect(method, request, wanted).await?;
        self.check_events().await
    }

    pub(super) fn check_needs(&self, who: &Identity, needs: &[Need]) -> Result<(), Error> {
        needs.iter().try_for_each(|need| match need {
            Need::User => self.accounts.check_login(who),
            Need::Root => self.accounts.check_root(who),
            Need::Read(keys) => self.accounts.check_keys(who, false, keys),
            Need::Write(keys) => self.accounts.check_keys(who, true, keys),
            Need::WriteLeased(lease) => self.check_attached(who, true, *lease),
        })
    }

    /// Executes a request on the models, and counts it.
    fn foresee(&mut self, request: &KvRequest) -> Result<KvAnswer, Error> {
        check_shape(request)?;
        let who = self.who()?;
        let kind = match request {
            KvRequest::Range(_) => "Range",
            KvRequest::Txn(txn) if is_read_only(txn) => "ReadonlyTxn",
            KvRequest::Txn(_) => "Txn",
            KvRequest::Put(put) if put.encoded_len() > REQUEST_BYTES_MAX => return Err(Error::RequestTooLarge),
            KvRequest::Put(_) => "Put",
            KvRequest::Delete(_) => "DeleteRange",
            KvRequest::Compact(_) => self.accounts.check_root(&who).map(|()| "Compaction")?,
        };
        if !["Range", "ReadonlyTxn"].contains(&kind) {
            self.check_alarms(request.ops().any(|op| matches!(op, KvOp::Put(_))))?;
        }
        self.check_needs(&who, &request.needs())?;
        // Also a read of no keys needs a token that knows the newest rights.
        if kind == "ReadonlyTxn" && ![0, self.accounts.revision].contains(&who.revision) {
            return Err(Error::AuthOldRevision);
        }
        let (answer, changes) = self.keys.execute_and_tell(request);
        // As in etcd, an entry that names a compacted revision counts as applied with success.
        if answer == Err(Error::Compacted) {
            self.count_applied(kind);
        }
        let mut answer = answer?;
        if let KvRequest::Compact(compact) = request {
            self.keys.compact(compact.revision);
            self.compactions.insert(compact.revision);
        }
        self.count_success(kind);
        let (ranges, deletes) = match &answer {
            KvAnswer::Txn(answer) => executed(answer),
            answer => (matches!(answer, KvAnswer::Range(_)).into(), matches!(answer, KvAnswer::Delete(_)).into()),
        };
        self.note(changes, ranges, deletes);
        *answer.header_mut() = self.header();
        Ok(answer)
    }

    /// Reads with RangeStream. Its pieces together must be the answer of a Range.
    async fn read_stream(&mut self) -> Verdict {
        let mut range = self.draw_read();
        range.sort_target = if range.sort_order == 0 { 0 } else { range.sort_target };
        let request = KvRequest::Range(range.clone());
        let filters =
            [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision];
        let lacks = |what: &str| Err(Refusal(Code::Unimplemented, format!("RangeStream does not support {what}")));
        let wanted = match check_shape(&request) {
            Err(error) => Err(error.into()),
            Ok(()) if range.sort_order == 2 || range.sort_target != 0 => lacks("custom sort orders"),
            Ok(()) if filters != [0; 4] => lacks("revision filters"),
            Ok(()) => self.who().and_then(|who| self.check_needs(&who, &request.needs())).map_err(Into::into),
        };
        let wanted = wanted.and_then(|()| {
            let mut answer = self.keys.execute(&request)?;
            *answer.header_mut() = self.header();
            Ok(encoded_answer(&answer))
        });
        let mut call = self.examiner.begin_with(Method::RangeStream, encoded(&range)).await?;
        let joined = async {
            let mut whole = pb::RangeResponse::default();
            while let Some(piece) = call.next().await? {
                self.examiner.ledger.add("etcd_mvcc_range_total", 1);
                let piece = decoded::<pb::RangeStreamResponse>(piece)?.range_response.unwrap_or_default();
                whole = pb::RangeResponse { kvs: [whole.kvs, piece.kvs].concat(), ..piece };
            }
            Ok(encoded(&whole))
        };
        same_answer(Method::Range, joined.await, wanted)
    }

    /// Calls the lock or the election `b`. Their errors come through a client, and have the code `Unknown`.
    pub(super) async fn use_queue(&mut self) -> Verdict {
        let lease = self.draw_lease();
        let key = Bytes::from(format!("b/{lease}"));
        let queue = self.keys.rows_with_prefix(b"b/", self.keys.revision());
        let own = self.keys.at(&key, self.keys.revision()).unwrap_or_default();
        let rev = own.create_revision + i64::from(self.dice.percent(20));
        let leader = json!({"name": base64("b"), "key": base64(&key), "rev": rev, "lease": lease});
        let first = pb::RangeRequest { key: "b/".into(), range_end: "b0".into(), limit: 1, ..Default::default() };
        let first = pb::RangeRequest { sort_order: 1, sort_target: 2, ..first };
        let put = |value: &'static str| {
            op(Op::RequestPut(pb::PutRequest { key: key.clone(), value: value.into(), lease, ..Default::default() }))
        };
        let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
        let if_created = |revision, success, failure| {
            let compare = vec![queue::created(&key, CompareResult::Equal, revision)];
            KvRequest::Txn(pb::TxnRequest { compare, success, failure })
        };
        let (method, request, does) = match self.dice.below(8) {
            // With another key in the queue the call would wait.
            0..3 if queue.iter().all(|row| row.key == key) => {
                let reads = [pb::RangeRequest { key: key.clone(), ..Default::default() }, first];
                let [own, first] = reads.map(|read| op(Op::RequestRange(read)));
                let does = if_created(0, vec![put(""), first.clone()], vec![own, first]);
                (Method::Lock, json!({"name": base64("b"), "lease": lease}), does)
            }
            0..4 => (Method::Unlock, json!({"key": base64(&key)}), KvRequest::Delete(delete)),
            4 => (
                Method::Resign,
                json!({"leader": leader}),
                if_created(rev, vec![op(Op::RequestDeleteRange(delete))], vec![]),
            ),
            5 => (
                Method::Proclaim,
                json!({"leader": leader, "value": base64("p")}),
                if_created(rev, vec![put("p")], vec![]),
            ),
            _ => (Method::Leader, json!({"name": base64("b")}), KvRequest::Range(first)),
        };
        let done = self.foresee(&does).map_err(Error::message);
        let header = self.header();
        let wanted = done.and_then(|answer| match (method, answer) {
            (Method::Lock, _) => Ok(encoded(&v3lockpb::LockResponse { header, key })),
            (Method::Proclaim, KvAnswer::Txn(answer)) if !answer.succeeded => Err("election: not leader"),
            (_, KvAnswer::Range(mut answer)) => {
                let kv = answer.kvs.pop().ok_or("election: no leader")?;
                Ok(encoded(&v3electionpb::LeaderResponse { header, kv }))
            }
            _ => Ok(encoded(&v3lockpb::UnlockResponse { header })),
        });
        let wanted = wanted.map_err(|message| Refusal(Code::Unknown, message.to_owned()));
        self.examiner.expect(method, message(method, &request), wanted).await?;
        self.check_events().await
    }
}
