//! Encodes the responses of a watch stream as gRPC messages.
//!
//! A message consists of a few small fields (header, id, flags) and its events. This module only writes the tags and
//! lengths of events. Their key-values were encoded when the write was applied; all watchers share these bytes, and
//! large ones are never copied. Small messages are put together, so that a hundred of them can be sent in one HTTP/2
//! frame.
//!
//! If a client accepts fragments, a large message is divided as in etcd: each fragment is smaller than the size limit
//! for requests, or has a single event. For other clients it is divided between revisions.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::encode_varint;
use quorate_http_server::grpc::frame::PREFIX_BYTES;
use quorate_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use quorate_runtime::{mark, tunable};
use quorate_store::watch::{Event, HubResponse, Refusal};
use quorate_types::Error;

use crate::calls::messages::Chunk;
use crate::grpc::parts::{Part, field_bytes};

/// Small messages are combined into chunks of up to this size.
const CHUNK_BYTES: usize = 16 << 10;

/// A message is at most about this large, unless it cannot be divided. Most clients take messages of up to 4 MiB, and
/// would get the same larger message again after each reconnect.
const MESSAGE_BYTES_MAX: usize = 2560 << 10;

/// Key-values from this size on are sent without a copy.
const SHARED_BYTES_MIN: usize = 4 << 10;

/// The watch id of messages that belong to no watch, or to all watches.
const NO_WATCH: i64 = -1;

const EVENTS_TAG: u8 = 11 << 3 | 2;
const TYPE_TAG: u8 = 1 << 3;
const TYPE_DELETE: u8 = 1;
const KV_TAG: u8 = 2 << 3 | 2;
const PREV_KV_TAG: u8 = 3 << 3 | 2;

/// The header fields that are the same for all responses that are encoded together.
#[derive(Clone, Copy, Debug)]
pub struct HeaderIds {
    pub cluster_id: u64,
    pub member_id: u64,
    pub raft_term: u64,
}

/// Encodes responses and gives out the bytes in chunks.
pub struct WatchEncoder {
    /// Fragments are smaller than this.
    fragment_bytes_max: usize,
    ready: VecDeque<Chunk>,
    /// The chunk that is being filled.
    open: BytesMut,
    open_messages: u64,
    /// The lengths of the unread previous values in the responses that will be pushed.
    unread_lengths: std::vec::IntoIter<usize>,
    /// For each unread previous value, the number of chunks before it.
    places: Vec<usize>,
}

/// An event, with the length of the previous value that is sent with it.
#[derive(Clone, Copy)]
struct SentEvent<'a> {
    event: &'a Event,
    previous_bytes: usize,
}

impl WatchEncoder {
    /// An empty encoder. A fragment with more than one event is smaller than `fragment_bytes_max`.
    pub fn new(fragment_bytes_max: usize) -> Self {
        let fragment_bytes_max = fragment_bytes_max.min(MESSAGE_BYTES_MAX);
        Self {
            fragment_bytes_max,
            ready: VecDeque::new(),
            open: BytesMut::new(),
            open_messages: 0,
            unread_lengths: Vec::new().into_iter(),
            places: Vec::new(),
        }
    }

    /// Tells the lengths of the previous values that the next responses lack. Use [`WatchEncoder::take_parts`] then.
    pub fn expect_unread(&mut self, lengths: Vec<usize>) {
        self.unread_lengths = lengths.into_iter();
    }

    /// Takes all chunks, with the places of the unread previous values between them. Also returns the number of messages.
    pub fn take_parts(&mut self) -> (u64, VecDeque<Part>) {
        let (mut messages, mut parts) = (0, VecDeque::new());
        let mut places = std::mem::take(&mut self.places).into_iter().peekable();
        for (before, chunk) in self.take().into_iter().enumerate() {
            messages += chunk.messages;
            parts.push_back(Part::Bytes(chunk.data));
            parts.extend(places.next_if_eq(&(before + 1)).map(|_| Part::Rows { tag: PREV_KV_TAG, count: 1 }));
        }
        (messages, parts)
    }

    /// Takes all chunks. Data that was pushed after the last flush is not included.
    pub fn take(&mut self) -> VecDeque<Chunk> {
        std::mem::take(&mut self.ready)
    }

    #[cfg(test)]
    fn next(&mut self) -> Option<Chunk> {
        self.ready.pop_front()
    }

    /// Completes the current chunk.
    pub fn flush(&mut self) {
        if !self.open.is_empty() {
            let messages = std::mem::take(&mut self.open_messages);
            self.ready.push_back(Chunk { data: self.open.split().freeze(), messages });
        }
    }

    /// Encodes a response.
    pub fn push(&mut self, response: &HubResponse, identity: HeaderIds) {
        let (head, with_previous) = head(response, identity);
        let HubResponse::Events { events, fragment, .. } = response else { return self.message(&head, &[]) };
        let previous_bytes = |event: &Event| match (with_previous, event.is_previous_unread()) {
            (false, _) => 0,
            (true, false) => event.prev_kv().len(),
            (true, true) => self.unread_lengths.next().expect("the unread values were listed"),
        };
        let lengths = events.iter().map(previous_bytes);
        let events: Vec<_> =
            events.iter().zip(lengths).map(|(event, previous_bytes)| SentEvent { event, previous_bytes }).collect();
        if !*fragment {
            return self.whole_revisions(&head, &events);
        }
        let sizes: Vec<usize> = events.iter().map(|event| field_bytes(event_bytes(event))).collect();
        let pieces = pieces(&head, &sizes, self.fragment_bytes_max);
        let last = pieces.len() - 1;
        if last > 0 {
            mark!("watch_answer_in_fragments");
        }
        for (number, piece) in pieces.into_iter().enumerate() {
            let head = WatchResponse { fragment: number < last, ..head.clone() };
            self.message(&head, &events[piece]);
        }
    }

    /// Encodes `events` in messages that each have all events of their revisions.
    fn whole_revisions(&mut self, head: &WatchResponse, events: &[SentEvent<'_>]) {
        let (mut start, mut end, mut bytes) = (0, 0, 0);
        for revision in events.chunk_by(|left, right| left.event.revision() == right.event.revision()) {
            let more: usize = revision.iter().map(|event| field_bytes(event_bytes(event))).sum();
            if end > start && bytes + more > MESSAGE_BYTES_MAX {
                self.message(head, &events[start..end]);
                (start, bytes) = (end, 0);
            }
            end += revision.len();
            bytes += more;
        }
        self.message(head, &events[start..]);
    }

    /// Encodes the end of a watch whose user has lost the right to its keys.
    pub fn push_forbidden(&mut self, response: &HubResponse, identity: HeaderIds) {
        let (head, _) = head(response, identity);
        let cancel_reason = reason_text(Refusal::Forbidden(Error::PermissionDenied)).into_owned();
        self.message(&WatchResponse { cancel_reason, ..head }, &[]);
    }

    fn message(&mut self, head: &WatchResponse, events: &[SentEvent<'_>]) {
        let head_bytes = head.encoded_len();
        let bytes = head_bytes + events.iter().map(|event| field_bytes(event_bytes(event))).sum::<usize>();
        if !self.open.is_empty() && self.open.len() + PREFIX_BYTES + bytes > CHUNK_BYTES {
            self.flush();
        }
        self.open.reserve(PREFIX_BYTES + bytes.min(CHUNK_BYTES));
        self.open_messages += 1;
        self.open.put_u8(0);
        // Clients refuse messages of 2 GiB, and HTTP/2 cannot carry 4 GiB. So no client could receive a revision of
        // that size.
        self.open.put_u32(u32::try_from(bytes).unwrap_or(u32::MAX));
        head.encode_raw(&mut self.open);
        for sent @ SentEvent { event, previous_bytes } in events {
            self.open.put_u8(EVENTS_TAG);
            encode_varint(event_bytes(sent) as u64, &mut self.open);
            if event.is_delete() {
                self.open.put_slice(&[TYPE_TAG, TYPE_DELETE]);
            }
            self.key_value(KV_TAG, event.kv());
            if *previous_bytes > 0 && event.is_previous_unread() {
                self.flush();
                self.places.push(self.ready.len());
            } else if *previous_bytes > 0 {
                self.key_value(PREV_KV_TAG, event.prev_kv());
            }
            if self.open.len() >= CHUNK_BYTES {
                self.flush();
            }
        }
    }

    fn key_value(&mut self, tag: u8, encoded: &Bytes) {
        self.open.put_u8(tag);
        encode_varint(encoded.len() as u64, &mut self.open);
        if encoded.len() >= tunable!("watch-shared-bytes", SHARED_BYTES_MIN, 100..=4 << 10) {
            self.flush();
            self.ready.push_back(Chunk { data: encoded.clone(), messages: 0 });
        } else {
            self.open.put_slice(encoded);
        }
    }
}

fn event_bytes(&SentEvent { event, previous_bytes }: &SentEvent<'_>) -> usize {
    let previous = if previous_bytes > 0 { field_bytes(previous_bytes) } else { 0 };
    (if event.is_delete() { 2 } else { 0 }) + field_bytes(event.kv().len()) + previous
}

/// The fields before the events, and whether events include the previous value.
fn head(response: &HubResponse, identity: HeaderIds) -> (WatchResponse, bool) {
    let HeaderIds { cluster_id, member_id, raft_term } = identity;
    let of = |watch_id, revision| WatchResponse {
        header: Some(ResponseHeader { cluster_id, member_id, revision, raft_term }),
        watch_id,
        ..WatchResponse::default()
    };
    let head = match *response {
        HubResponse::Created { watch_id, revision } => WatchResponse { created: true, ..of(watch_id, revision) },
        HubResponse::Refused { reason, revision } => WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: reason_text(reason).into_owned(),
            ..of(NO_WATCH, revision)
        },
        HubResponse::Canceled { watch_id, revision } => WatchResponse { canceled: true, ..of(watch_id, revision) },
        // As in etcd, this message has no revision.
        HubResponse::Compacted { watch_id, compact_revision } => {
            WatchResponse { canceled: true, compact_revision, ..of(watch_id, 0) }
        }
        HubResponse::Progress { watch_id, revision } => of(watch_id.unwrap_or(NO_WATCH), revision),
        HubResponse::Events { watch_id, revision, with_previous, .. } => {
            return (of(watch_id, revision), with_previous);
        }
    };
    (head, false)
}

/// etcd's texts (`server/storage/mvcc/watcher.go`, `server/etcdserver/api/v3rpc/watch.go`). Refusals for lack of rights
/// are written as Go writes a gRPC error.
fn reason_text(reason: Refusal) -> Cow<'static, str> {
    match reason {
        Refusal::NegativeRevision => Error::Compacted.message().into(),
        Refusal::Forbidden(error) => {
            let error = match error {
                Error::InvalidAuthToken | Error::AuthOldRevision | Error::UserEmpty => error,
                _ => Error::PermissionDenied,
            };
            format!("rpc error: code = {:?} desc = {error}", error.code()).into()
        }
        Refusal::EmptyRange => "mvcc: watcher range is empty".into(),
        Refusal::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream".into(),
    }
}

/// Divides events into fragments as etcd does (`server/etcdserver/api/v3rpc/watch.go`, `sendFragments`). `sizes` are
/// the lengths of the events with their tags.
fn pieces(head: &WatchResponse, sizes: &[usize], bytes_max: usize) -> Vec<Range<usize>> {
    if head.encoded_len() + sizes.iter().sum::<usize>() < bytes_max || sizes.len() < 2 {
        return std::iter::once(0..sizes.len()).collect();
    }
    let head_bytes = WatchResponse { fragment: true, ..head.clone() }.encoded_len();
    let mut pieces = Vec::new();
    let mut start = 0;
    while start < sizes.len() {
        let mut bytes = head_bytes + sizes[start];
        let mut end = start + 1;
        while end < sizes.len() && bytes + sizes[end] < bytes_max {
            bytes += sizes[end];
            end += 1;
        }
        pieces.push(start..end);
        start = end;
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_stay_below_the_limit_unless_they_have_one_event() {
        // The header takes 2 bytes, and the flag for fragments 2 more.
        let head = WatchResponse { header: Some(ResponseHeader::default()), ..WatchResponse::default() };
        assert_eq!(head.encoded_len(), 2);
        type Bounds = &'static [(usize, usize)];
        let cases: [(&[usize], Bounds); 7] = [
            (&[], &[(0, 0)]),
            (&[500], &[(0, 1)]),
            (&[40, 57], &[(0, 2)]),
            (&[40, 58], &[(0, 1), (1, 2)]),
            (&[500, 1, 1], &[(0, 1), (1, 3)]),
            (&[30, 30, 30, 30], &[(0, 3), (3, 4)]),
            (&[30, 30, 36, 30], &[(0, 2), (2, 4)]),
        ];
        for (sizes, expected) in cases {
            let cut: Vec<_> = pieces(&head, sizes, 100).into_iter().map(|piece| (piece.start, piece.end)).collect();
            assert_eq!(cut, expected, "{sizes:?}");
        }
    }

    #[test]
    fn refused_watches_get_etcds_texts() {
        let identity = HeaderIds { cluster_id: 1, member_id: 2, raft_term: 3 };
        for (reason, text) in [
            (Refusal::NegativeRevision, "etcdserver: mvcc: required revision has been compacted"),
            (
                Refusal::Forbidden(Error::UserEmpty),
                "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
            ),
            (
                Refusal::Forbidden(Error::UserNotFound),
                "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
            ),
            (Refusal::EmptyRange, "mvcc: watcher range is empty"),
            (Refusal::DuplicateId, "mvcc: duplicate watch ID provided on the WatchStream"),
        ] {
            let mut encoder = WatchEncoder::new(100);
            encoder.push(&HubResponse::Refused { reason, revision: 7 }, identity);
            encoder.flush();
            let chunk = encoder.next().unwrap();
            let expected = WatchResponse {
                header: Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 7, raft_term: 3 }),
                watch_id: -1,
                created: true,
                canceled: true,
                cancel_reason: text.into(),
                ..WatchResponse::default()
            };
            assert_eq!(chunk.data[5..], expected.encode_to_vec());
            assert_eq!((chunk.messages, encoder.next()), (1, None));
        }
    }

    #[test]
    fn small_messages_share_a_chunk() {
        let identity = HeaderIds { cluster_id: 1, member_id: 2, raft_term: 3 };
        let mut encoder = WatchEncoder::new(100);
        for revision in 1..=3000 {
            encoder.push(&HubResponse::Progress { watch_id: None, revision }, identity);
        }
        encoder.flush();
        let chunks: Vec<Chunk> = std::iter::from_fn(|| encoder.next()).collect();
        assert_eq!(chunks.iter().map(|chunk| chunk.messages).sum::<u64>(), 3000);
        assert!(chunks.iter().all(|chunk| chunk.data.len() <= CHUNK_BYTES));
        assert!(chunks.len() < 10, "{} chunks", chunks.len());
    }
}
