//! The recorded calls as their clients saw them, each in a few words.

use std::fmt::Debug;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::mvccpb::KeyValue;

use super::{KvAnswer, KvRequest, Operation, Outcome, Recorder};
use crate::world::clock::SimTime;
use crate::world::lock;

/// Keys and values are cut after this many characters.
const BYTES_SHOWN: usize = 24;

/// Requests and answers of other services than KV are cut after this many characters.
const MESSAGE_SHOWN: usize = 120;

/// A call of any service.
#[derive(Clone, Debug)]
pub struct ShownCall {
    /// The number of the client.
    pub client: u64,
    /// When the client made the call.
    pub start: SimTime,
    /// When the client knew the outcome.
    pub end: SimTime,
    /// The outcome, without the answer.
    pub outcome: Outcome<()>,
    /// True for a call of the KV service that only a cluster with a quorum answers.
    pub needs_quorum: bool,
    /// The request and the outcome: `put k1 = "a" → revision 5`.
    pub words: String,
    /// The call as checkers cite it: see [`Operation::describe`].
    pub citation: String,
}

impl Recorder {
    /// All calls, also those whose effect was declared lost, in the order in which they began.
    pub fn shown(&self) -> Vec<ShownCall> {
        fn plain<Q: Debug, A: Debug>(calls: &[Operation<Q, A>]) -> impl Iterator<Item = ShownCall> {
            calls.iter().map(|call| shown(call, brief, brief))
        }
        let state = lock(&self.state);
        let kv = state.operations.iter().map(|call| ShownCall {
            needs_quorum: !matches!(&call.request, KvRequest::Range(range) if range.serializable),
            ..shown(call, request_words, answer_words)
        });
        let others = plain(&state.leases).chain(plain(&state.locks)).chain(plain(&state.elections));
        let others = others.chain(plain(&state.alarms)).chain(plain(&state.operators)).chain(plain(&state.auth));
        let mut calls: Vec<_> = kv.chain(others).chain(plain(&state.v2)).collect();
        calls.sort_by_key(|call| call.start);
        calls
    }
}

fn shown<Q: Debug, A: Debug>(call: &Operation<Q, A>, request: fn(&Q) -> String, answer: fn(&A) -> String) -> ShownCall {
    let (outcome, result) = match &call.outcome {
        Outcome::Answered(answered) => (Outcome::Answered(()), answer(answered)),
        Outcome::Refused { code, message } => {
            (Outcome::Refused { code: *code, message: message.clone() }, format!("refused: {message}"))
        }
        Outcome::Unknown => (Outcome::Unknown, "no answer".to_owned()),
    };
    let words = format!("{} → {result}", request(&call.request));
    let (client, start, end) = (call.client, call.start, call.end);
    ShownCall { client, start, end, outcome, needs_quorum: false, words, citation: call.describe() }
}

/// `text`, or its first `characters` and an ellipsis.
pub fn cut(text: &str, characters: usize) -> String {
    text.char_indices().nth(characters).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// A message without its header, which is long and seldom matters.
fn brief<M: Debug>(message: &M) -> String {
    let text = format!("{message:?}");
    let around = text.split_once("header: Some(").and_then(|(before, rest)| Some((before, rest.split_once("})")?.1)));
    cut(
        &around.map_or(text.clone(), |(before, after)| [before, after.trim_start_matches(", ")].concat()),
        MESSAGE_SHOWN,
    )
}

fn text(bytes: &Bytes) -> String {
    cut(&bytes[..bytes.len().min(BYTES_SHOWN + 1)].escape_ascii().to_string(), BYTES_SHOWN)
}

fn keys(key: &Bytes, end: &Bytes) -> String {
    match (&key[..], &end[..]) {
        (_, b"") => text(key),
        (b"\0", b"\0") => "all keys".to_owned(),
        (_, b"\0") => format!("{}..", text(key)),
        _ => format!("{}..{}", text(key), text(end)),
    }
}

fn request_words(request: &KvRequest) -> String {
    match request {
        KvRequest::Range(range) => {
            let local = if range.serializable { "local " } else { "" };
            let old = if range.revision > 0 { format!(" of revision {}", range.revision) } else { String::new() };
            format!("{local}get {}{old}", keys(&range.key, &range.range_end))
        }
        KvRequest::Put(put) => format!("put {} = \"{}\"", text(&put.key), text(&put.value)),
        KvRequest::Delete(delete) => format!("delete {}", keys(&delete.key, &delete.range_end)),
        KvRequest::Txn(txn) if txn.compare.is_empty() => "transaction".to_owned(),
        KvRequest::Txn(txn) => {
            let compared: Vec<_> = txn.compare.iter().map(|compare| keys(&compare.key, &compare.range_end)).collect();
            format!("transaction that compares {}", cut(&compared.join(", "), MESSAGE_SHOWN))
        }
        KvRequest::Compact(compact) => format!("compact at {}", compact.revision),
    }
}

fn answer_words(answer: &KvAnswer) -> String {
    let what = match answer {
        KvAnswer::Range(range) => match &range.kvs[..] {
            [] if range.count == 0 => "nothing".to_owned(),
            [row] if range.count == 1 => match KeyValue::decode(row.clone()) {
                Ok(row) => format!("{} = \"{}\"", text(&row.key), text(&row.value)),
                Err(_) => "a damaged row".to_owned(),
            },
            _ => format!("{} keys", range.count),
        },
        KvAnswer::Delete(delete) => format!("{} deleted", delete.deleted),
        KvAnswer::Txn(txn) if !txn.succeeded => "a comparison failed".to_owned(),
        KvAnswer::Put(_) | KvAnswer::Txn(_) | KvAnswer::Compact(_) => "OK".to_owned(),
    };
    format!("{what}, revision {}", answer.revision())
}
