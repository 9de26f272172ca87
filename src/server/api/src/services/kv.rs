//! The KV service: reads and writes of keys.
//!
//! - *A write* is checked against the quota, validated, and proposed. The client gets the response once this member has
//!   applied it.
//! - *A read* is validated. Unless it is serializable, the member then waits until it has applied every acknowledged
//!   write. The handler then reads a view of the store (`timed_read`). A transaction that only reads is a
//!   read.
//!
//! As in etcd, the quota comes first: an invalid put that also exceeds the quota gets the error for the quota. A write
//! that passes this check can still exceed the quota when it is applied, and is refused then.

use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{TryStreamExt as _, stream};
use prost::Message;
use quorate_http_server::grpc::status;
use quorate_member::{Operation, ReadLength, trace};
use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, InternalRaftRequest, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::oneshot;
use quorate_runtime::{invariant_in_tests, select, tunable};
use quorate_store::{ReadError, View, is_read_only};
use quorate_traces::Span;
use quorate_types::Revision;
use tonic::Status;

use crate::calls::messages::Messages;
use crate::errors;
use crate::limits::hold;
use crate::limits::memory_budget::{Reservation, Reserved};
use crate::limits::stream_pieces::Pieces;
use crate::limits::turns::{self, Client, Turn};
use crate::limits::unread::Listed;
use crate::services::timed_read::TimedRead;
use crate::services::{Handled, check};
use crate::state::Api;

/// How many keys the first piece of a streamed range has.
const FIRST_CHUNK_KEYS: i64 = 10;

/// The most bytes of rows in a piece with several keys. Most clients take messages of up to 4 MiB.
const PIECE_BYTES_MAX: usize = 3 << 20;

/// How long a streamed range uses the same view. After this time the range takes a newer view and reads it at the same
/// revision, because the database cannot reuse the pages of a view that still exists.
const VIEW_HELD_MAX: Duration = Duration::from_secs(1);

impl Api {
    /// KV.Range.
    pub fn range(self: Arc<Self>, request: RangeRequest) -> Handled<RangeResponse> {
        Box::pin(async move {
            let client = self.client.clone();
            self.range_for(client, request).await?.whole().await
        })
    }

    /// KV.Range, for a client to which the response is sent.
    pub(crate) async fn range_for(
        self: Arc<Self>,
        client: Client,
        request: RangeRequest,
    ) -> Result<Reserved<RangeResponse>, Status> {
        check::range(&request).map_err(status)?;
        let _span = self.range_span(&request);
        let mut timed = TimedRead::begin(&self, Operation::Range, "range");
        let read = timed.read(&client, &request, request.serializable).await;
        timed.end(read.is_ok(), || range_detail(&request, read.as_ref().ok()));
        let mut response = read?;
        invariant_in_tests!(response.kvs.len() as i64 <= response.count, "the count covers the keys of a response");
        invariant_in_tests!(
            request.limit <= 0 || response.kvs.len() as i64 <= request.limit,
            "a response keeps to its limit"
        );
        invariant_in_tests!(request.limit > 0 || !response.more, "only a limit leaves keys out");
        self.member.metrics().keys.ranges_read(1);
        self.fill(&mut response.header);
        Ok(response)
    }

    /// KV.RangeStream. Sends the response of a range in pieces.
    pub fn range_stream(self: Arc<Self>, request: RangeRequest) -> Result<Messages, Status> {
        let client = self.client.clone();
        self.range_stream_for(client, request)
    }

    pub(crate) fn range_stream_for(self: Arc<Self>, client: Client, request: RangeRequest) -> Result<Messages, Status> {
        check::range_stream(&request)?;
        let keys_left = if request.limit > 0 { request.limit } else { i64::MAX };
        let _span = self.range_stream_span(&request);
        let pieces = StreamedRange {
            api: self,
            client,
            request,
            keys_left,
            keys_sent: 0,
            held: None,
            turn: None,
            guessed_bytes: 0,
            username: String::new(),
            _span,
        };
        let messages = stream::try_unfold(Some(pieces), |pieces| async move {
            let Some(pieces) = pieces else { return Ok::<_, Status>(None) };
            let (mut message, rest) = pieces.next().await?;
            Ok(Some((stream::poll_fn(move |context| message.poll_next(context)), rest)))
        });
        Ok(Box::pin(messages.try_flatten()))
    }

    /// KV.Put.
    pub fn put(self: Arc<Self>, request: PutRequest) -> Handled<PutResponse> {
        Box::pin(async move {
            let client = self.client.clone();
            self.put_for(client, request).await?.whole().await
        })
    }

    pub(crate) async fn put_for(
        self: Arc<Self>,
        client: Client,
        request: PutRequest,
    ) -> Result<Reserved<PutResponse>, Status> {
        let checked = check::put(&request);
        let request = Box::new(InternalRaftRequest { put: Some(request), ..Default::default() });
        self.member.admit_to_quota(&request).await.map_err(status)?;
        checked.map_err(status)?;
        self.propose_keys(&client, request).await
    }

    /// KV.DeleteRange.
    pub fn delete_range(self: Arc<Self>, request: DeleteRangeRequest) -> Handled<DeleteRangeResponse> {
        Box::pin(async move {
            let client = self.client.clone();
            self.delete_range_for(client, request).await?.whole().await
        })
    }

    pub(crate) async fn delete_range_for(
        self: Arc<Self>,
        client: Client,
        request: DeleteRangeRequest,
    ) -> Result<Reserved<DeleteRangeResponse>, Status> {
        check::delete_range(&request).map_err(status)?;
        let request = Box::new(InternalRaftRequest { delete_range: Some(request), ..Default::default() });
        self.propose_keys(&client, request).await
    }

    /// KV.Txn.
    pub fn txn(self: Arc<Self>, request: TxnRequest) -> Handled<TxnResponse> {
        Box::pin(async move {
            let client = self.client.clone();
            self.txn_for(client, request).await?.whole().await
        })
    }

    pub(crate) async fn txn_for(
        self: Arc<Self>,
        client: Client,
        request: TxnRequest,
    ) -> Result<Reserved<TxnResponse>, Status> {
        let checked = check::txn(&request, self.member.config().max_txn_ops);
        if is_read_only(&request) {
            checked.map_err(status)?;
            return self.read_txn(&client, request).await;
        }
        let request = Box::new(InternalRaftRequest { txn: Some(request), ..Default::default() });
        self.member.admit_to_quota(&request).await.map_err(status)?;
        checked.map_err(status)?;
        self.propose_keys(&client, request).await
    }

    async fn read_txn(&self, client: &Client, request: TxnRequest) -> Result<Reserved<TxnResponse>, Status> {
        let _span = self.read_txn_span(&request);
        let mut timed = TimedRead::begin(self, Operation::ReadonlyTxn, "transaction");
        let serializable = check::is_serializable(&request);
        let read = timed.read(client, &request, serializable).await;
        timed.end(read.is_ok(), || {
            let (count, revision) = match &read {
                Ok(response) => (response.responses.len(), response.header.map_or(0, |header| header.revision)),
                Err(_) => (0, 0),
            };
            let fields: [(&str, &dyn Display); 3] =
                [("read_only", &true), ("number_of_response", &count), ("response_revision", &revision)];
            trace::detail(&fields)
        });
        let mut response = read?;
        self.member.metrics().keys.ranges_read(response.responses.len());
        self.fill(&mut response.header);
        Ok(response)
    }

    /// KV.Compact. A physical compaction returns once this member has removed the rows.
    pub fn compact(self: Arc<Self>, request: CompactionRequest) -> Handled<CompactionResponse> {
        Box::pin(async move {
            self.require_admin().await?;
            let proposal = InternalRaftRequest { compaction: Some(request), ..Default::default() };
            let mut response: CompactionResponse = self.propose(proposal).await?;
            if request.physical {
                self.member.compacted(Revision(request.revision)).await.map_err(status)?;
            }
            response.header = Some(ResponseHeader { revision: self.member.view().revision().0, ..Default::default() });
            invariant_in_tests!(
                response.header.is_some_and(|header| header.revision >= request.revision),
                "no future revision is compacted"
            );
            self.fill(&mut response.header);
            Ok(response)
        })
    }
}

/// The details of a range for the log of slow operations.
fn range_detail(request: &RangeRequest, response: Option<&Reserved<RangeResponse>>) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let listed = response.and_then(|response| response.listed.as_ref()).map_or(0, |listed| listed.rows.lengths().len());
    let (count, revision) =
        response.map_or((0, 0), |it| (it.kvs.len() + listed, it.header.map_or(0, |header| header.revision)));
    trace::detail(&[
        ("range_begin", &text(&request.key)),
        ("range_end", &text(&request.range_end)),
        ("response_count", &count),
        ("response_revision", &revision),
    ])
}

/// A streamed range, before its next piece.
struct StreamedRange {
    api: Arc<Api>,
    client: Client,
    /// Taken when the pieces so far show that the range is very large.
    turn: Option<Turn>,
    /// The size of the rest, if its keys are like those of the last piece.
    guessed_bytes: usize,
    /// The request for the next piece. Its key and its limit change with each piece. If it names no revision, it gets
    /// one when the view is first replaced.
    request: RangeRequest,
    keys_left: i64,
    keys_sent: i64,
    held: Option<ParkedView>,
    /// The caller, whose rights are checked again for each piece.
    username: String,
    /// Ends with the range.
    _span: Option<Span>,
}

/// The view that pieces are read from.
struct HeldView {
    view: Arc<View>,
    give_back_at: MonoTime,
    /// The store's revision when the first piece was read. The last piece reports it. If the request names no revision,
    /// later views are read at this revision.
    revision: Revision,
}

/// A [`HeldView`] while its range waits. A task has the view, and drops it in time even if the client never reads again.
struct ParkedView {
    view: Weak<View>,
    give_back_at: MonoTime,
    revision: Revision,
    _ends_the_task: oneshot::Sender<()>,
}

impl HeldView {
    fn park(self, api: &Api) -> ParkedView {
        let (Self { view, give_back_at, revision }, (_ends_the_task, ended)) = (self, oneshot::channel());
        let parked = ParkedView { view: Arc::downgrade(&view), give_back_at, revision, _ends_the_task };
        let (due, mut hold) = (api.rt.sleep_until(give_back_at), api.holds.begin());
        api.rt.spawn(Box::pin(async move {
            select! { biased; _ = ended => {}, () = due => {}, () = hold::until_overtaken(&mut hold) => {} }
            drop(view);
        }));
        parked
    }
}

impl StreamedRange {
    /// The view for the next piece.
    async fn view(&mut self) -> Result<HeldView, Status> {
        let now = self.api.rt.mono_now();
        let Some(ParkedView { view, give_back_at, revision, .. }) = self.held.take() else {
            return self.start(now).await;
        };
        self.api.require_still_reads(&self.username, &self.request.key, &self.request.range_end)?;
        if let Some(view) = view.upgrade().filter(|_| now < give_back_at) {
            return Ok(HeldView { view, give_back_at, revision });
        }
        if self.request.revision <= 0 {
            self.request.revision = revision.0;
        }
        let give_back_at = now + tunable!("range-view-time", VIEW_HELD_MAX, ms = 0..=1_000);
        Ok(HeldView { view: self.api.member.view(), give_back_at, revision })
    }

    /// The next piece, and the rest of the range if there is one.
    async fn next(mut self) -> Result<(Pieces, Option<Self>), Status> {
        if self.turn.is_none() && turns::permits(self.guessed_bytes) > 0 {
            let permit = self.api.turns.take(self.client.ticket(self.guessed_bytes), self.guessed_bytes).await;
            self.turn = Some(Turn::new(&self.api.rt, permit));
        }
        self.turn.iter().for_each(|turn| turn.waits_for_client(false));
        let mut reservation = Reservation::default();
        let (held, (mut piece, last_row)) = loop {
            let held = self.view().await?;
            match self.read_piece(&held.view, reservation).await? {
                Ok(read) => break (held, read),
                // A piece that waits holds no keys, and is chosen again.
                Err(bytes) => {
                    self.held = Some(held.park(&self.api));
                    reservation = self.api.responses.reserve(self.client.ticket(bytes)).await;
                }
            }
        };
        self.api.member.metrics().keys.ranges_read(1);
        if self.request.count_only {
            let only = piece.map(|piece| self.last(&held, Vec::new(), false, piece.count));
            return Ok((self.encode(only).await?, None));
        }
        let next_key = last_row.as_ref().map(key_after).transpose()?;
        if let (true, Some(next_key)) = (self.request.sort_target() != SortTarget::Key, &next_key) {
            // etcd sorts each piece by itself, too. But it continues after the last key in sorted order, and so skips
            // and repeats keys.
            let sorted = RangeRequest { range_end: next_key.clone(), limit: 0, ..self.request.clone() };
            let view = Arc::clone(&held.view);
            piece.kvs = self.on_worker(move || view.range(&sorted)).await?.kvs;
            piece.listed = None;
        }
        let (listed_keys, listed_bytes) =
            piece.listed.as_ref().map_or((0, 0), |listed| (listed.rows.lengths().len(), listed.size_bytes()));
        let keys = i64::try_from(piece.kvs.len() + listed_keys).unwrap_or(i64::MAX);
        let piece_bytes = piece.encoded_len() + listed_bytes;
        invariant_in_tests!(keys <= self.keys_left, "the pieces keep to the limit of their range");
        self.keys_left -= keys;
        let next_key = match next_key {
            Some(next_key) if piece.more && self.keys_left > 0 => next_key,
            // `count` includes all keys from the first one of this piece on, regardless of the limit.
            _ => {
                let last = piece.map(|piece| self.last(&held, piece.kvs, piece.more, self.keys_sent + piece.count));
                let last = self.encode(last).await?;
                self.turn.into_iter().for_each(Turn::finish);
                return Ok((last, None));
            }
        };
        invariant_in_tests!(next_key > self.request.key, "each piece begins after the last one");
        self.keys_sent += keys;
        self.request.key = next_key;
        let target_bytes = self.api.member.config().max_request_bytes;
        self.request.limit = next_limit(keys, piece_bytes, target_bytes).min(self.keys_left);
        self.held = Some(held.park(&self.api));
        let keys_to_come = (piece.count - keys).min(self.keys_left);
        self.guessed_bytes = (piece_bytes / keys as usize).saturating_mul(keys_to_come as usize);
        let piece = self.encode(piece.map(|piece| RangeResponse { kvs: piece.kvs, ..Default::default() })).await?;
        self.turn.iter().for_each(|turn| turn.waits_for_client(true));
        Ok((piece, Some(self)))
    }

    async fn encode(&self, piece: Reserved<RangeResponse>) -> Result<Pieces, Status> {
        Pieces::of_read(&self.api.responses, piece.map(|piece| RangeStreamResponse { range_response: Some(piece) }))
            .await
    }

    /// Chooses the next keys in their order: as many as the limit allows, and as fit into a message that clients take. Also
    /// returns the last of their rows. The inner error is the memory that they need, if `reservation` cannot grow to that.
    async fn read_piece(
        &self,
        view: &Arc<View>,
        mut reservation: Reservation,
    ) -> Result<Result<(Reserved<RangeResponse>, Option<Bytes>), usize>, Status> {
        // With a revision the store knows that the piece is one of many.
        let revision = if self.request.revision > 0 { self.request.revision } else { view.revision().0 };
        let in_key_order = RangeRequest { sort_target: SortTarget::Key as i32, revision, ..self.request.clone() };
        let (view, small_bytes) = (Arc::clone(view), self.api.responses.small_bytes());
        let list = move || {
            let (mut piece, mut rows) = view.list_range(&in_key_order)?;
            // The rows are in the piece or in the list.
            let lengths: Vec<usize> = piece.kvs.iter().map(Bytes::len).chain(rows.lengths()).collect();
            let (mut count, mut bytes) = (0, 0);
            while let Some(len) = lengths.get(count).filter(|len| count == 0 || bytes + **len <= PIECE_BYTES_MAX) {
                (count, bytes) = (count + 1, bytes + len);
            }
            piece.more |= count < lengths.len();
            piece.kvs.truncate(count);
            rows.truncate(count);
            if bytes <= small_bytes {
                rows.fill(&mut piece)?;
            }
            let last_row = piece.kvs.last().cloned().map(Ok).or_else(|| rows.read().next_back()).transpose()?;
            Ok((piece, last_row, (bytes > small_bytes).then_some((rows, bytes))))
        };
        let hold = self.api.holds.begin();
        let (piece, last_row, unread) = self.on_worker(list).await?;
        let Some((rows, bytes)) = unread else { return Ok(Ok((piece.into(), last_row))) };
        if !self.api.responses.try_grow(&mut reservation, bytes) {
            return Ok(Err(bytes));
        }
        let (member, caller) = (self.api.member.clone(), self.client.ticket(bytes).caller);
        let listed = Some(Box::new(Listed { rows, hold, member, caller, turn: None, failed: errors::read_failed }));
        Ok(Ok((Reserved { response: piece, reservation, listed }, last_row)))
    }

    async fn on_worker<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, Status> {
        let ticket = self.client.ticket(self.guessed_bytes.min(PIECE_BYTES_MAX));
        let read = self.api.member.on_reader_for(ticket, ReadLength::Long, read).await;
        read.map_err(status)?.map_err(|failure| self.api.read_failed(failure))
    }

    async fn start(&mut self, now: MonoTime) -> Result<HeldView, Status> {
        if !self.request.serializable {
            self.api.member.linearize().await.map_err(status)?;
        }
        let caller = self.api.caller().await?;
        let auth = self.api.member.auth();
        auth.check_range(&caller, &self.request.key, &self.request.range_end).map_err(status)?;
        self.username = caller.username;
        if !self.request.count_only {
            self.request.limit = tunable!("range-stream-keys", FIRST_CHUNK_KEYS, 1..=10).min(self.keys_left);
        }
        let view = self.api.member.view();
        let revision = view.revision();
        Ok(HeldView { view, give_back_at: now + tunable!("range-view-time", VIEW_HELD_MAX, ms = 0..=1_000), revision })
    }

    /// The last piece. No other piece has a header, or the fields `more` and `count`, which describe the whole range.
    fn last(&self, held: &HeldView, kvs: Vec<Bytes>, more: bool, count: i64) -> RangeResponse {
        let mut header = ResponseHeader { revision: held.revision.0, ..Default::default() };
        self.api.fill_without_revision(&mut header);
        RangeResponse { header: Some(header), kvs, more, count }
    }
}

/// Adapts the limit on keys so that pieces approach `target_bytes`. The limit doubles after a piece of less than half
/// the target, and halves after a piece of more than twice the target.
fn next_limit(limit: i64, piece_bytes: usize, target_bytes: usize) -> i64 {
    if piece_bytes < target_bytes / 2 {
        limit.saturating_mul(2)
    } else if piece_bytes > target_bytes.saturating_mul(2) {
        (limit / 2).max(1)
    } else {
        limit
    }
}

/// The smallest key that is larger than the key in an encoded key-value.
fn key_after(key_value: &Bytes) -> Result<Bytes, Status> {
    let key = KeyValue::decode(key_value.clone())
        .map_err(|error| Status::data_loss(format!("the store returned a row that is not a key-value: {error}")))?
        .key;
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.extend_from_slice(&key);
    next.extend_from_slice(&[0]);
    Ok(next.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_pieces_approaches_the_target() {
        let target = 1000;
        for (limit, bytes, expected) in
            [(10, 499, 20), (10, 500, 10), (10, 2000, 10), (10, 2001, 5), (1, 5000, 1), (i64::MAX, 0, i64::MAX)]
        {
            assert_eq!(next_limit(limit, bytes, target), expected);
        }
    }

    #[test]
    fn the_key_after_another_one_has_a_zero_byte_appended() {
        let row = KeyValue { key: "ab".into(), value: "x".into(), ..Default::default() }.encode_to_vec();
        assert_eq!(key_after(&row.into()).unwrap(), "ab\0");
        assert_eq!(key_after(&Bytes::from_static(b"\xff")).unwrap_err().code(), tonic::Code::DataLoss);
    }
}
