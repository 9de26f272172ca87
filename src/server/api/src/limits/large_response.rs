//! Sends a large response in pieces, as its client takes them.
//!
//! The HTTP library keeps what it was given until the client has read it, and asks for more only then. So it gets
//! copies of small pieces, and a task owns the rest:
//!
//! - It has the next rows read when nothing else is left to send (`unread`). So a response of any size takes little memory.
//! - It waits for the client in an `outlet`, which bounds what a slow client costs the others.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use quorate_http_server::grpc::status;
use quorate_runtime::sync::mpsc;
use quorate_runtime::{invariant_in_tests, work};
use quorate_types::Error;
use tonic::Status;

use crate::body::ApiBody;
use crate::grpc::parts::{self, Part};
use crate::limits::memory_budget::{MemoryBudget, Reservation};
use crate::limits::outlet::{DROPPED, Outlet};
use crate::limits::pace::Pace;
use crate::limits::unread::{Listed, Unread};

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

    async fn send(
        self,
        mut outlet: Outlet,
        piece_bytes_max: usize,
        reservation: Arc<Mutex<Reservation>>,
    ) -> Result<Outlet, Status> {
        let Self { mut ready, mut unread } = self;
        loop {
            let turn = unread.as_ref().and_then(|rest| rest.listed.turn.as_ref());
            turn.into_iter().for_each(|turn| turn.waits_for_client(true));
            // The memory of a part is free only when all of it is sent.
            let (mut held_bytes, mut begun_bytes) = (size_bytes(&ready), 0);
            while !ready.is_empty() {
                match &mut unread {
                    Some(rest) => {
                        let left_bytes = held_bytes - begun_bytes + rest.left_bytes();
                        outlet.until_wanted(&mut rest.listed, left_bytes).await?
                    }
                    None if outlet.has_spool() => {}
                    None => outlet.until_free().await?,
                }
                let piece_bytes = piece_bytes_max.min(held_bytes - begun_bytes);
                if let Some(whole) = ready.pop_front_if(|part| begun_bytes == 0 && part.len() == piece_bytes) {
                    held_bytes -= piece_bytes;
                    outlet.send(whole).await?;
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
                    outlet.send(piece.freeze()).await?;
                }
                lock(&reservation).shrink_to(held_bytes + unread.as_ref().map_or(0, Unread::memory_bytes));
            }
            invariant_in_tests!((held_bytes, begun_bytes) == (0, 0), "all bytes are sent before the next are read");
            let Some(rest) = unread else { return Ok(outlet) };
            (ready, unread) = rest.read(piece_bytes_max).await?;
        }
    }
}

fn lock(reservation: &Mutex<Reservation>) -> MutexGuard<'_, Reservation> {
    reservation.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A large response.
pub struct LargeResponse {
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
        false => ApiBody::LargePlain(LargeResponse::new(budget, VecDeque::from([text]).into(), reservation)),
    }
}

/// The body of a unary call. `message` has its prefix.
pub fn message(budget: &MemoryBudget, message: Bytes, reservation: Reservation) -> ApiBody {
    match budget.is_small(message.len()) {
        true => ApiBody::Message(message),
        false => ApiBody::LargeMessage(LargeResponse::new(budget, VecDeque::from([message]).into(), reservation)),
    }
}

/// The body of a unary call, whose message with its prefix is `content`.
pub fn in_parts(budget: &MemoryBudget, content: Content, mut reservation: Reservation) -> ApiBody {
    if content.unread.is_none() && budget.is_small(size_bytes(&content.ready)) {
        return ApiBody::Message(Vec::from(content.ready).concat().into());
    }
    // As in `MemoryBudget::encode`, it does not wait.
    budget.try_grow(&mut reservation, content.memory_bytes());
    ApiBody::LargeMessage(LargeResponse::new(budget, content, reservation))
}

impl LargeResponse {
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
        let pieces = Outlet::spawn(budget, Some(pace), |outlet| content.send(outlet, budget.piece_bytes(), owned));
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

    /// Polls [`LargeResponse::next`].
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
