//! Sends a large response in pieces, as its client takes them.
//!
//! The HTTP library keeps what it was given until the client has read it, and asks for more only then. So it gets
//! copies of small pieces, and a task looks after the rest:
//!
//! - It has the next rows read when little is left to send (`unread`). So a response of any size takes little memory.
//! - If the client is too slow (`pace`) while other calls wait for memory, it drops the rest, and the response ends with
//!   an error.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use quorate_runtime::sync::{Notify, oneshot};
use quorate_runtime::{Rt, bug, select, spawn, work};
use tonic::Status;

use crate::body::ApiBody;
use crate::grpc::parts::{self, Part};
use crate::limits::memory_budget::{MemoryBudget, Reservation};
use crate::limits::pace::Pace;
use crate::limits::unread::{Listed, Unread};

/// Other tasks run after this many bytes of a response's parts were joined.
const JOINED_AT_ONCE_BYTES: usize = 1 << 20;

/// How often a response with unread rows lets go of an old state of the store.
pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// A response with unread rows is dropped after so long a pause, because it may keep pages of the file.
pub const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// The part of a response that is in memory, and that the connection has not taken yet.
struct Unsent {
    ready: VecDeque<Bytes>,
    ready_bytes: usize,
    /// The bytes that were sent of the first part. Their memory is free only with the whole part.
    begun_bytes: usize,
    /// The memory for the rows that are not read yet.
    unread_bytes: usize,
    reservation: Reservation,
    pace: Pace,
    /// The connection's task, while it waits for rows.
    waker: Option<Waker>,
    /// Why the rest was dropped.
    failure: Option<Status>,
}

struct Shared {
    unsent: Mutex<Unsent>,
    /// Rung when at most a piece is ready.
    runs_low: Notify,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Unsent> {
        self.unsent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fail(&self, failure: Status) {
        let mut unsent = self.lock();
        (unsent.ready, unsent.reservation, unsent.failure) = (VecDeque::new(), Reservation::default(), Some(failure));
        unsent.waker.take().into_iter().for_each(Waker::wake);
    }
}

fn size_bytes(parts: &VecDeque<Bytes>) -> usize {
    parts.iter().map(Bytes::len).sum()
}

/// What a response consists of.
pub struct Content {
    ready: VecDeque<Bytes>,
    unread: Option<Unread>,
}

impl From<VecDeque<Bytes>> for Content {
    fn from(ready: VecDeque<Bytes>) -> Self {
        Self { ready, unread: None }
    }
}

impl Content {
    /// `parts` have a place for each listed row. Reads the first rows, so that a response of a few rows fails before it
    /// begins or not at all.
    pub async fn of(budget: &MemoryBudget, parts: VecDeque<Part>, listed: Option<Listed>) -> Result<Self, Status> {
        let Some(listed) = listed else { return Ok(parts::all_bytes(parts).into()) };
        let mut unread = Unread::new(parts, listed, budget.read_bytes());
        Ok(Self { ready: unread.read().await?, unread: unless_finished(unread) })
    }

    fn size_bytes(&self) -> usize {
        size_bytes(&self.ready) + self.unread.as_ref().map_or(0, Unread::left_bytes)
    }

    /// The memory for unread rows includes that of one read, which `ready` has at first.
    fn memory_bytes(&self) -> usize {
        size_bytes(&self.ready).max(self.unread.as_ref().map_or(0, Unread::memory_bytes))
    }
}

fn unless_finished(unread: Unread) -> Option<Unread> {
    if unread.left_bytes() > 0 {
        return Some(unread);
    }
    unread.listed.turn?.finish();
    None
}

/// A large response.
pub struct LargeAnswer {
    rt: Rt,
    shared: Arc<Shared>,
    left_bytes: usize,
    piece_bytes: usize,
    /// Ends the task when it is dropped.
    _watched: oneshot::Sender<()>,
}

/// The body of a plain HTTP response.
pub fn plain(budget: &MemoryBudget, text: Bytes, reservation: Reservation) -> ApiBody {
    match budget.is_small(text.len()) {
        true => ApiBody::Plain(text),
        false => ApiBody::LargePlain(LargeAnswer::new(budget, VecDeque::from([text]).into(), reservation)),
    }
}

/// The body of a unary call. `message` has its prefix.
pub fn message(budget: &MemoryBudget, message: Bytes, reservation: Reservation) -> ApiBody {
    match budget.is_small(message.len()) {
        true => ApiBody::Message(message),
        false => ApiBody::LargeMessage(LargeAnswer::new(budget, VecDeque::from([message]).into(), reservation)),
    }
}

/// The body of a unary call, whose message with its prefix is `content`.
pub fn in_parts(budget: &MemoryBudget, content: Content, mut reservation: Reservation) -> ApiBody {
    if content.unread.is_none() && budget.is_small(content.size_bytes()) {
        return ApiBody::Message(Vec::from(content.ready).concat().into());
    }
    // As in `MemoryBudget::encode`, it does not wait.
    budget.try_grow(&mut reservation, content.memory_bytes());
    ApiBody::LargeMessage(LargeAnswer::new(budget, content, reservation))
}

/// The error of a response that was dropped.
fn dropped() -> Status {
    Status::resource_exhausted("the response was dropped because the client read it too slowly")
}

/// The error of a stream that was ended. With this code, etcd's clients resume their watches.
fn ended() -> Status {
    Status::unavailable("the stream was ended because the client did not read it")
}

impl LargeAnswer {
    /// A response for which memory was reserved.
    pub(crate) fn new(budget: &MemoryBudget, content: Content, reservation: Reservation) -> Self {
        let pace = Pace::of_reserved(budget.rt().mono_now(), content.memory_bytes());
        Self::watched(budget, content, reservation, pace, dropped)
    }

    /// Data of a stream. No call waits for its memory, and many streams may share one slow connection. So its client
    /// may be much slower than that of a response.
    pub(crate) fn of_stream(budget: &MemoryBudget, content: Content) -> Self {
        let reservation = budget.reserve_or_want(content.memory_bytes());
        Self::watched(budget, content, reservation, Pace::of_body(budget.rt().mono_now()), ended)
    }

    fn watched(
        budget: &MemoryBudget,
        content: Content,
        reservation: Reservation,
        pace: Pace,
        too_slow: fn() -> Status,
    ) -> Self {
        let (rt, left_bytes) = (budget.rt().clone(), content.size_bytes());
        let Content { ready, unread } = content;
        let unsent = Unsent {
            ready_bytes: size_bytes(&ready),
            ready,
            begun_bytes: 0,
            unread_bytes: unread.as_ref().map_or(0, Unread::memory_bytes),
            reservation,
            pace,
            waker: None,
            failure: None,
        };
        let shared = Arc::new(Shared { unsent: Mutex::new(unsent), runs_low: Notify::new() });
        let (watched, ended) = oneshot::channel();
        let (own, own_budget) = (Arc::clone(&shared), budget.clone());
        rt.spawn(Box::pin(async move {
            select! {
                biased;
                _ = ended => {}
                failure = look_after(&own_budget, &own, unread, too_slow) => own.fail(failure),
            }
        }));
        Self { rt, shared, left_bytes, piece_bytes: budget.piece_bytes(), _watched: watched }
    }

    /// How many bytes the client has not got yet.
    pub(crate) fn left_bytes(&self) -> usize {
        self.left_bytes
    }

    /// The next piece, or why the rest was dropped. `None` after the last piece.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Polls [`LargeAnswer::next`].
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if self.left_bytes == 0 {
            return Poll::Ready(None);
        }
        let unsent = &mut *self.shared.lock();
        if let Some(failure) = &unsent.failure {
            return Poll::Ready(Some(Err(failure.clone())));
        }
        let piece_bytes = self.piece_bytes.min(unsent.ready_bytes);
        if piece_bytes == 0 {
            unsent.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        // A slice would keep its whole part in memory.
        let mut piece = BytesMut::with_capacity(piece_bytes);
        while piece.len() < piece_bytes {
            let part = unsent.ready.front_mut().expect("the parts have `ready_bytes`");
            let bytes = part.len().min(piece_bytes - piece.len());
            piece.extend_from_slice(&part[..bytes]);
            part.advance(bytes);
            unsent.begun_bytes += bytes;
            if part.is_empty() {
                unsent.ready.pop_front();
                unsent.begun_bytes = 0;
            }
        }
        unsent.pace.moved(self.rt.mono_now(), piece_bytes);
        unsent.ready_bytes -= piece_bytes;
        self.left_bytes -= piece_bytes;
        unsent.reservation.shrink_to(unsent.ready_bytes + unsent.begun_bytes + unsent.unread_bytes);
        if unsent.ready_bytes <= self.piece_bytes && unsent.ready_bytes < self.left_bytes {
            self.shared.runs_low.notify_one();
        }
        Poll::Ready(Some(Ok(piece.freeze())))
    }

    /// True if the whole rest is in memory, or memory for that was free and is reserved now. A response takes at most
    /// a quarter of the budget for this.
    pub(crate) fn reserve_whole(&self, budget: &MemoryBudget) -> bool {
        let unsent = &mut *self.shared.lock();
        unsent.ready_bytes == self.left_bytes
            || self.left_bytes <= budget.bytes() / 4 && budget.try_grow(&mut unsent.reservation, self.left_bytes)
    }

    /// The whole rest of a response with its reservation.
    pub(crate) async fn into_rest(mut self) -> Result<(Bytes, Reservation), Status> {
        let reservation = std::mem::take(&mut self.shared.lock().reservation);
        let mut whole = Vec::with_capacity(self.left_bytes);
        while let Some(piece) = self.next().await.transpose()? {
            if whole.len() % JOINED_AT_ONCE_BYTES + piece.len() >= JOINED_AT_ONCE_BYTES {
                spawn::yield_once().await;
            }
            work::on_bytes(piece.len());
            whole.extend_from_slice(&piece);
        }
        Ok((whole.into(), reservation))
    }
}

/// Has the rows of a response read as they are needed. Returns only if the rest of the response must be dropped.
async fn look_after(
    budget: &MemoryBudget,
    shared: &Shared,
    mut unread: Option<Unread>,
    too_slow: fn() -> Status,
) -> Status {
    let rt = budget.rt();
    let mut renew_at = rt.mono_now() + RENEWAL_INTERVAL;
    loop {
        let now = rt.mono_now();
        let (runs_low, due) = {
            let unsent = shared.lock();
            (unsent.ready_bytes <= budget.piece_bytes(), unsent.pace.due())
        };
        if let Some(rest) = &mut unread {
            rest.listed.turn.iter().for_each(|turn| turn.waits_for_client(!runs_low));
            if now >= renew_at {
                rest.listed.renew();
                renew_at = now + RENEWAL_INTERVAL;
            }
            if runs_low {
                let mut read = match rest.read().await {
                    Ok(read) => read,
                    Err(failure) => return failure,
                };
                let mut unsent = shared.lock();
                unsent.pace.excuse(rt.mono_now() - now);
                unsent.ready_bytes += size_bytes(&read);
                unsent.ready.append(&mut read);
                unsent.unread_bytes = rest.memory_bytes();
                unsent.waker.take().into_iter().for_each(Waker::wake);
                drop(unsent);
                unread = unread.and_then(unless_finished);
                continue;
            }
        }
        let is_in_the_way = select! {
            biased;
            () = shared.runs_low.notified(), if unread.is_some() => false,
            () = async { rt.sleep_until(renew_at).await }, if unread.is_some() => rt.mono_now() > due + PAUSE_MAX,
            () = async {
                if bug!("slow-reader-keeps-its-memory") {
                    return std::future::pending().await;
                }
                budget.wanted_after(due).await;
            } => true,
        };
        let unsent = shared.lock();
        if is_in_the_way && unsent.pace.due() <= rt.mono_now() {
            let unsent_bytes = unsent.ready_bytes + unread.as_ref().map_or(0, Unread::left_bytes);
            // The connection may keep a response that it has taken whole.
            if unsent_bytes > 0 {
                tracing::warn!(unsent_bytes, "dropped the response to a client that reads too slowly");
            }
            return too_slow();
        }
    }
}
