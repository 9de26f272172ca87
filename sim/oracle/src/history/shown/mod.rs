//! The recorded calls as their clients saw them, each as a sentence without its subject.

mod services;

use std::fmt::Debug;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::lock;

use super::watch::WatchHistory;
use super::{KvRequest, KvResponse, Operation, Outcome, Recorder, revision_of};

/// Keys and values are cut after this many characters.
const BYTES_SHOWN: usize = 24;

/// The keys of a response are named if there are at most this many.
const KEYS_SHOWN: usize = 4;

/// Lists of names are cut after this many characters.
const LIST_SHOWN: usize = 120;

/// A call of any service, or the opening of a watch.
#[derive(Clone, Debug)]
pub struct ShownCall {
    /// The number of the client.
    pub client: u64,
    /// When the client made the call.
    pub start: SimTime,
    /// When the client knew the outcome.
    pub end: SimTime,
    /// The outcome, without the response.
    pub outcome: Outcome<()>,
    /// What a client is called that makes such calls: `writer`. `None` for a login, which any client makes.
    pub role: Option<&'static str>,
    /// What the client did, and what came of it: `puts k1 = "a" and succeeds at revision 5`.
    pub words: String,
    /// The call as checkers cite it: see [`Operation::describe`]. `None` for a watch.
    pub citation: Option<String>,
}

/// A request that can be put into words, with its response.
trait Worded<A> {
    /// See [`ShownCall::role`].
    fn role(&self) -> Option<&'static str>;
    /// What the client does: `reads k1`.
    fn deed(&self) -> String;
    /// What comes of it: `finds nothing`.
    fn result(response: &A) -> String;
}

impl Recorder {
    /// All calls, also those whose effect was declared lost, in the order in which they began.
    pub fn shown(&self) -> Vec<ShownCall> {
        let state = lock(&self.state);
        let calls = shown(&state.operations).chain(shown(&state.leases)).chain(shown(&state.locks));
        let calls = calls.chain(shown(&state.elections)).chain(shown(&state.alarms)).chain(shown(&state.operators));
        let calls = calls.chain(shown(&state.auth)).chain(shown(&state.v2));
        let mut calls: Vec<_> = calls.chain(state.watches.iter().map(shown_watch)).collect();
        calls.sort_by_key(|call| call.start);
        calls
    }
}

fn shown<Q: Worded<A> + Debug, A: Debug>(calls: &[Operation<Q, A>]) -> impl Iterator<Item = ShownCall> {
    calls.iter().map(|call| {
        let (outcome, result) = match &call.outcome {
            Outcome::Served(response) => (Outcome::Served(()), Q::result(response)),
            Outcome::Refused { code, message } => {
                (Outcome::Refused { code: *code, message: message.clone() }, format!("is refused: {message}"))
            }
            Outcome::Unknown => (Outcome::Unknown, "gets no response".to_owned()),
        };
        let words = format!("{} and {result}", call.request.deed());
        let (client, start, end) = (call.client, call.start, call.end);
        ShownCall { client, start, end, outcome, role: call.request.role(), words, citation: Some(call.describe()) }
    })
}

/// A watch is drawn only until its first response, or it would cover all later calls of its client.
fn shown_watch(watch: &WatchHistory) -> ShownCall {
    let (end, outcome, result) = match watch.responses.first() {
        None => (watch.start, Outcome::Unknown, "gets no response".to_owned()),
        Some((at, first)) if first.canceled => {
            let message = first.cancel_reason.clone();
            (*at, Outcome::Refused { code: 0, message: message.clone() }, format!("is refused: {message}"))
        }
        Some((at, _)) => {
            let last = watch.responses.iter().map(|(_, response)| revision_of(response.header.as_ref())).max();
            let changes = counted(watch.events().count(), "change");
            (*at, Outcome::Served(()), format!("hears of {changes} until revision {}", last.unwrap_or(0)))
        }
    };
    let request = &watch.request;
    let from =
        if request.start_revision > 0 { format!(" from revision {}", request.start_revision) } else { "".into() };
    let words = format!("watches {}{from} and {result}", keys(&request.key, &request.range_end));
    ShownCall { client: watch.client, start: watch.start, end, outcome, role: Some("watcher"), words, citation: None }
}

/// `text`, or its first `characters` and an ellipsis.
pub fn cut(text: &str, characters: usize) -> String {
    text.char_indices().nth(characters).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

fn text(bytes: &[u8]) -> String {
    cut(&bytes[..bytes.len().min(BYTES_SHOWN + 1)].escape_ascii().to_string(), BYTES_SHOWN)
}

/// A value without the padding that workloads put after its last slash.
fn value(bytes: &Bytes) -> String {
    let padding = bytes.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    match padding.len() > 3 && padding.iter().all(|byte| *byte == padding[0]) {
        true => format!("{}…", text(&bytes.slice(..bytes.len() - padding.len() + 1))),
        false => text(bytes),
    }
}

fn keys(key: &[u8], end: &[u8]) -> String {
    match (key, end) {
        (_, b"") => text(key),
        (b"\0", b"\0") => "all keys".to_owned(),
        (_, b"\0") => format!("the keys from {} on", text(key)),
        _ => format!("the keys from {} to before {}", text(key), text(end)),
    }
}

fn counted(count: usize, thing: &str) -> String {
    match count {
        0 => format!("no {thing}"),
        1 => format!("1 {thing}"),
        _ => format!("{count} {thing}s"),
    }
}

fn listed(names: impl Iterator<Item = String>) -> String {
    cut(&names.collect::<Vec<_>>().join(", "), LIST_SHOWN)
}

impl Worded<KvResponse> for KvRequest {
    fn role(&self) -> Option<&'static str> {
        Some(match self {
            Self::Range(_) => "reader",
            Self::Put(_) | Self::Delete(_) | Self::Txn(_) => "writer",
            Self::Compact(_) => "compactor",
        })
    }

    fn deed(&self) -> String {
        match self {
            Self::Range(range) => {
                let local = if range.serializable { " locally" } else { "" };
                let old = if range.revision > 0 { format!(" as of revision {}", range.revision) } else { "".into() };
                format!("reads {}{local}{old}", keys(&range.key, &range.range_end))
            }
            Self::Put(put) => format!("puts {} = \"{}\"", text(&put.key), value(&put.value)),
            Self::Delete(delete) => format!("deletes {}", keys(&delete.key, &delete.range_end)),
            Self::Txn(txn) if txn.compare.is_empty() => "runs a transaction".to_owned(),
            Self::Txn(txn) => {
                let compared = listed(txn.compare.iter().map(|compare| keys(&compare.key, &compare.range_end)));
                format!("runs a transaction that compares {compared}")
            }
            Self::Compact(compact) => format!("compacts up to revision {}", compact.revision),
        }
    }

    fn result(response: &KvResponse) -> String {
        let what = match response {
            KvResponse::Range(range) => match &range.kvs[..] {
                [] if range.count == 0 => "finds nothing".to_owned(),
                [row] if range.count == 1 => match KeyValue::decode(row.clone()) {
                    Ok(row) => format!("finds {} = \"{}\"", text(&row.key), value(&row.value)),
                    Err(_) => "finds a damaged row".to_owned(),
                },
                rows if rows.len() as i64 == range.count && rows.len() <= KEYS_SHOWN => {
                    let keys = rows.iter().map(|row| text(&KeyValue::decode(row.clone()).unwrap_or_default().key));
                    format!("finds only {}", listed(keys))
                }
                _ => format!("finds {}", counted(range.count as usize, "key")),
            },
            KvResponse::Delete(delete) => format!("removes {}", counted(delete.deleted as usize, "key")),
            KvResponse::Txn(txn) if !txn.succeeded => "sees a comparison fail".to_owned(),
            KvResponse::Put(_) | KvResponse::Txn(_) | KvResponse::Compact(_) => "succeeds".to_owned(),
        };
        format!("{what} at revision {}", response.revision())
    }
}
