//! Sends a large response in pieces, as its client takes them.
//!
//! The HTTP library keeps what it was given until the client has read it, and asks for more only then. So it gets
//! copies of small pieces, and a task owns the rest:
//!
//! - It has the next rows read when nothing else is left to send (`unread`). So a response of any size takes little memory.
//! - If the client is too slow (`pace`) while other calls wait for memory, it drops the rest, and the response ends with
//!   an error.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use quorate_runtime::sync::mpsc;
use quorate_runtime::{select, work};
use quorate_serve::grpc::status;
use quorate_types::Error;
use tonic::Status;

use crate::body::ApiBody;
use crate::grpc::parts::{self, Part};
use crate::limits::memory_budget::{MemoryBudget, Reservation};
use crate::limits::pace::Pace;
use crate::limits::unread::{Listed, Unread};

/// A response that still reads the store is dropped after so long a pause, because it may keep pages of the file.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// The text of the error of a response that was dropped.
pub const DROPPED: &str = "the response was dropped because the client read it too slowly";

/// The task's end of the way to the connection, on which one piece can wait.
pub struct Outlet {
    budget: MemoryBudget,
    sender: mpsc::Sender<Result<Bytes, Status>>,
    pace: Pace,
}

/// The client reads too slowly.
pub struct TooSlow;

impl From<TooSlow> for Status {
    fn from(_: TooSlow) -> Self {
        Status::resource_exhausted(DROPPED)
    }
}

impl Outlet {
    /// Runs `send` as a task until the result is dropped. An error of `send` follows its pieces.
    pub fn spawn<F: Future<Output = Result<(), Status>> + Send + 'static>(
        budget: &MemoryBudget,
        pace: Pace,
        send: impl FnOnce(Self) -> F,
    ) -> mpsc::Receiver<Result<Bytes, Status>> {
        let (sender, pieces) = mpsc::channel(1);
        let sending = send(Self { budget: budget.clone(), sender: sender.clone(), pace });
        budget.rt.spawn(Box::pin(async move {
            select! {
                biased;
                () = sender.closed() => {}
                sent = sending => if let Err(failure) = sent {
                    _ = sender.send(Err(failure)).await;
                },
            }
        }));
        pieces
    }

    /// Waits until the connection has taken the last piece.
    pub async fn until_free(&mut self, reads_the_store: bool) -> Result<(), TooSlow> {
        let (rt, began) = (&self.budget.rt, self.budget.rt.mono_now());
        select! {
            biased;
            _ = self.sender.reserve() => {
                self.pace.moved(rt.mono_now() - began, 0);
                return Ok(());
            }
            () = self.budget.wanted_after(began + self.pace.left) => {}
            () = async { rt.sleep(PAUSE_MAX).await }, if reads_the_store => {}
        }
        tracing::warn!("dropped the response to a client that reads too slowly");
        Err(TooSlow)
    }

    /// Sends the next piece, after [`Self::until_free`].
    pub fn send(&mut self, piece: Bytes) {
        self.pace.moved(Duration::ZERO, piece.len());
        // If the client has gone away, the task ends next.
        _ = self.sender.try_send(Ok(piece));
    }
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

fn size_bytes(parts: &VecDeque<Bytes>) -> usize {
    parts.iter().map(Bytes::len).sum()
}

impl Content {
    /// `parts` have a place for each listed row. Reads the first rows, so that a response of a few rows fails before it
    /// begins or not at all.
    pub async fn of(budget: &MemoryBudget, parts: VecDeque<Part>, listed: Option<Listed>) -> Result<Self, Status> {
        let Some(listed) = listed else { return Ok(parts::all_bytes(parts).into()) };
        Self::after_read(budget, Unread::new(parts, listed, budget.read_bytes())).await
    }

    /// As [`Content::of`], but reads all rows.
    pub async fn whole(budget: &MemoryBudget, parts: VecDeque<Part>, listed: Listed) -> Result<Self, Status> {
        let read_bytes = listed.size_bytes();
        Self::after_read(budget, Unread::new(parts, listed, read_bytes)).await
    }

    async fn after_read(budget: &MemoryBudget, unread: Unread) -> Result<Self, Status> {
        unread.read(budget.piece_bytes()).await.map(|(ready, unread)| Self { ready, unread })
    }

    /// The memory for unread rows includes that of one read, which `ready` has at first.
    fn memory_bytes(&self) -> usize {
        size_bytes(&self.ready).max(self.unread.as_ref().map_or(0, Unread::memory_bytes))
    }

    async fn send(self, mut outlet: Outlet, reservation: Arc<Mutex<Reservation>>) -> Result<(), Status> {
        let Self { mut ready, mut unread } = self;
        loop {
            let turn = unread.as_ref().and_then(|rest| rest.listed.turn.as_ref());
            turn.into_iter().for_each(|turn| turn.waits_for_client(true));
            // The memory of a part is free only when all of it is sent.
            let (mut held_bytes, mut begun_bytes) = (size_bytes(&ready), 0);
            while !ready.is_empty() {
                match &mut unread {
                    Some(rest) => rest.listed.renewed_during(outlet.until_free(true)).await?,
                    None => outlet.until_free(false).await?,
                }
                let piece_bytes = outlet.budget.piece_bytes().min(held_bytes - begun_bytes);
                if let Some(whole) = ready.pop_front_if(|part| begun_bytes == 0 && part.len() == piece_bytes) {
                    held_bytes -= piece_bytes;
                    outlet.send(whole);
                } else {
                    // A slice would keep its whole part in memory.
                    let mut piece = BytesMut::with_capacity(piece_bytes);
                    while let Some(part) = ready.front_mut().filter(|part| part.is_empty() || piece.len() < piece_bytes)
                    {
                        let bytes = part.len().min(piece_bytes - piece.len());
                        piece.extend_from_slice(&part[..bytes]);
                        part.advance(bytes);
                        begun_bytes += bytes;
                        if part.is_empty() {
                            ready.pop_front();
                            held_bytes -= std::mem::take(&mut begun_bytes);
                        }
                    }
                    outlet.send(piece.freeze());
                }
                lock(&reservation).shrink_to(held_bytes + unread.as_ref().map_or(0, Unread::memory_bytes));
            }
            let Some(rest) = unread else { return Ok(()) };
            (ready, unread) = rest.read(outlet.budget.piece_bytes()).await?;
        }
    }
}

fn lock(reservation: &Mutex<Reservation>) -> MutexGuard<'_, Reservation> {
    reservation.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A large response.
pub struct LargeAnswer {
    pieces: mpsc::Receiver<Result<Bytes, Status>>,
    left_bytes: usize,
    /// The task owns it.
    reservation: Weak<Mutex<Reservation>>,
    is_in_memory: bool,
    is_of_stream: bool,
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
    if content.unread.is_none() && budget.is_small(size_bytes(&content.ready)) {
        return ApiBody::Message(Vec::from(content.ready).concat().into());
    }
    // As in `MemoryBudget::encode`, it does not wait.
    budget.try_grow(&mut reservation, content.memory_bytes());
    ApiBody::LargeMessage(LargeAnswer::new(budget, content, reservation))
}

impl LargeAnswer {
    /// A response for which memory was reserved.
    pub(crate) fn new(budget: &MemoryBudget, content: Content, reservation: Reservation) -> Self {
        Self::at_pace(budget, content, reservation, Pace::RESERVED)
    }

    /// Data of a stream. No call waits for its memory, and many streams may share one slow connection. So its client
    /// may be much slower than that of a response.
    pub(crate) fn of_stream(budget: &MemoryBudget, content: Content) -> Self {
        let reservation = budget.reserve_or_want(content.memory_bytes());
        Self { is_of_stream: true, ..Self::at_pace(budget, content, reservation, Pace::LEAST) }
    }

    fn at_pace(budget: &MemoryBudget, content: Content, reservation: Reservation, pace: Pace) -> Self {
        let left_bytes = size_bytes(&content.ready) + content.unread.as_ref().map_or(0, Unread::left_bytes);
        let (is_in_memory, owned) = (content.unread.is_none(), Arc::new(Mutex::new(reservation)));
        let reservation = Arc::downgrade(&owned);
        let pieces = Outlet::spawn(budget, pace, |outlet| content.send(outlet, owned));
        Self { pieces, left_bytes, reservation, is_in_memory, is_of_stream: false }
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
        let piece = ready!(self.pieces.poll_recv(context)).unwrap_or_else(|| Err(status(Error::Stopped)));
        Poll::Ready(Some(match piece.inspect(|piece| self.left_bytes -= piece.len()) {
            // With this code, etcd's clients resume their watches.
            Err(failure) if self.is_of_stream && failure.message() == DROPPED => {
                Err(Status::unavailable("the stream was ended because the client did not read it"))
            }
            piece => piece,
        }))
    }

    /// True if the whole rest is in memory, or memory for that was free and is reserved now. A response takes at most
    /// a quarter of the budget for this.
    pub(crate) fn reserve_whole(&self, budget: &MemoryBudget) -> bool {
        let grow = |reservation: Arc<_>| budget.try_grow(&mut lock(&reservation), self.left_bytes);
        self.is_in_memory || self.left_bytes <= budget.bytes / 4 && self.reservation.upgrade().is_some_and(grow)
    }

    /// The whole rest of a response with its reservation.
    pub(crate) async fn into_rest(mut self) -> Result<(Bytes, Reservation), Status> {
        let reservation = self.reservation.upgrade().map(|it| std::mem::take(&mut *lock(&it)));
        let mut whole = Vec::with_capacity(self.left_bytes);
        while let Some(piece) = self.next().await.transpose()? {
            work::on_bytes(piece.len());
            whole.extend_from_slice(&piece);
        }
        Ok((whole.into(), reservation.unwrap_or_default()))
    }
}
