//! Limits the memory that large messages take while calls are in flight.
//!
//! A hundred clients may ask for all keys at once, or send a megabyte each. Without a limit, the member would need
//! memory for all of that. So each large message reserves its size in a [`MemoryBudget`]; there is one for requests, one
//! for responses and one for streams. A call that finds too little free memory waits in a [`Queue`], and gets
//! an error after the request timeout. Small messages never wait.
//!
//! - *A request* reserves memory as its bytes come (`arrival`), and keeps it until the call is answered. While it waits,
//!   flow control stops the client. Requests that hold a part of their memory could wait for each other for ever, so
//!   one of them at a time may exceed the budget.
//! - *Under a memory limit* small and waiting requests are counted too, in an [`Intake`]. Beyond that they are refused at once.
//! - *A read* knows its size before it reads its rows (`listing`), and reserves only what it needs at one time. A
//!   response that needs more than the budget reserves all of it.
//! - *A write* that was applied must be answered. If too little becomes free, it is sent without a reservation.
//! - *The events of a stream* do not wait either. If too little is free, they are sent without a reservation, and count
//!   as a call that has waited too long. So streams whose clients have stopped hold at most the budget.
//! - *A response* gives its memory back as its bytes are handed to the connection (`large_answer`).
//! - *A modest message* does not wait behind large ones: a share of the budget is kept for it.
//!
//! A client that sends or reads too slowly loses its message, but only while another call waits for memory
//! ([`MemoryBudget::wanted_after`]).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_member::{Queue, Ticket};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::{OwnedSemaphorePermit, Semaphore, watch};
use quorate_runtime::{Rt, bug, mark, select, tunable};
use quorate_serve::grpc::{frame, status};
use quorate_types::Error;
use tonic::Status;

use crate::limits::intake::{Intake, Taken};
use crate::limits::turns::Asker;
use crate::limits::unread::Listed;

/// A message is not counted if it has at most this size, and at most the budget divided by `SMALL_PART`.
const SMALL_BYTES: usize = 64 << 10;
const SMALL_PART: usize = 16;

/// A message is modest if it has at most this size, and at most the budget divided by `SMALL_PART`.
const MODEST_BYTES: usize = 16 << 20;

/// The smallest piece, for budgets so small that nearly every response is large.
const PIECE_BYTES_MIN: usize = 1 << 10;

/// A worker reads so many pieces at a time. Fewer would cost more changes of the thread.
const READ_PIECES: usize = 4;

/// A call that has waited this long for memory takes it from slow clients.
const PATIENCE: Duration = Duration::from_millis(250);

/// The unit in which the budget counts, because semaphores count in 32 bits.
const UNIT_BYTES: usize = 1 << 10;

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}

/// Not enough memory became free in time.
#[derive(Debug)]
pub struct NoRoom;

impl From<NoRoom> for Status {
    fn from(_: NoRoom) -> Self {
        status(Error::TooManyRequests)
    }
}

/// The memory for messages in one direction. Clones share it.
#[derive(Clone)]
pub struct MemoryBudget {
    rt: Rt,
    free: Arc<Semaphore>,
    /// Only the call that has this queue's one place waits for `free`.
    line: Queue,
    intake: Option<Arc<Intake>>,
    /// Memory beside `free`, for messages of up to half of it.
    share: Arc<Semaphore>,
    modest_bytes: usize,
    /// The right of one request to exceed the budget.
    overdraft: Arc<Semaphore>,
    /// The number of calls that have waited for longer than [`PATIENCE`].
    impatient: watch::Sender<usize>,
    all: u32,
    small_bytes: usize,
    wait_max: Duration,
}

/// Counts a call in [`MemoryBudget::impatient`] until it is dropped.
#[derive(Debug)]
struct Impatient(watch::Sender<usize>);

impl Impatient {
    fn of(budget: &MemoryBudget) -> Self {
        budget.impatient.send_modify(|count| *count += 1);
        Self(budget.impatient.clone())
    }
}

impl Drop for Impatient {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl MemoryBudget {
    /// A budget of `bytes`. A call waits for free memory at most `wait_max`.
    pub fn new(rt: Rt, bytes: usize, wait_max: Duration) -> Self {
        let modest_bytes = Some(MODEST_BYTES.min(bytes / SMALL_PART)).filter(|bytes| *bytes > SMALL_BYTES).unwrap_or(0);
        let share_units = 2 * units(modest_bytes);
        let (all, share) = ((units(bytes) - share_units).max(1), Arc::new(Semaphore::new(share_units as usize)));
        let small_bytes = SMALL_BYTES.min(bytes / SMALL_PART);
        let (free, overdraft) = (Arc::new(Semaphore::new(all as usize)), Arc::new(Semaphore::new(1)));
        let line = Queue::new(1);
        Self {
            rt,
            free,
            line,
            intake: None,
            share,
            modest_bytes,
            overdraft,
            impatient: watch::Sender::new(0),
            all,
            small_bytes,
            wait_max,
        }
    }

    /// Makes this budget count its small and waiting requests in `intake`, and refuse those that do not fit.
    pub fn with_intake(self, intake: Option<Intake>) -> Self {
        Self { intake: intake.map(Arc::new), ..self }
    }

    /// Counts the bytes of a request that `reservation` does not cover: of its `came_bytes`, and of what may come while it `waits`.
    /// False if it must be refused.
    pub fn take_in(
        &self,
        reservation: &mut Reservation,
        asker: &Asker,
        (came_bytes, total_bytes): (usize, usize),
        waits: bool,
    ) -> bool {
        let Some(intake) = &self.intake else { return true };
        let held_bytes = reservation.units.as_ref().map_or(0, |units| units.num_permits() * UNIT_BYTES);
        let bytes = total_bytes.min(came_bytes + if waits { intake.window_bytes } else { 0 });
        let bytes = if reservation.overdraft.is_some() { 0 } else { bytes.saturating_sub(held_bytes) };
        intake.take(&mut reservation.taken, asker, bytes, total_bytes)
    }

    /// The runtime whose clock the budget uses.
    pub fn rt(&self) -> &Rt {
        &self.rt
    }

    /// Reserves memory for a message of `bytes`, or the whole budget if the message is larger. Small messages need no
    /// reservation.
    pub async fn reserve(&self, bytes: usize) -> Result<Reservation, NoRoom> {
        let mut reservation = Reservation::default();
        if self.try_grow(&mut reservation, bytes) {
            return Ok(reservation);
        }
        let is_modest = bytes <= self.modest_bytes && !bug!("no-share-for-modest-answers");
        select! {
            biased;
            Ok(units) = Arc::clone(&self.share).acquire_many_owned(units(bytes)), if is_modest => {
                return Ok(Reservation { units: Some(units), ..Reservation::default() });
            }
            grown = Box::pin(self.grow(&mut reservation, Ticket { size_bytes: bytes, ..Ticket::default() })) => grown?,
        }
        Ok(reservation)
    }

    /// Enlarges `reservation` for a message of `bytes` without waiting. False if too little is free.
    pub fn try_grow(&self, reservation: &mut Reservation, bytes: usize) -> bool {
        match self.missing_units(reservation, bytes) {
            0 => true,
            missing => {
                let from = reservation.units.as_ref().map_or(&self.free, OwnedSemaphorePermit::semaphore);
                Arc::clone(from).try_acquire_many_owned(missing).map(|more| reservation.add(more)).is_ok()
            }
        }
    }

    /// Reserves memory for a message of `bytes` without waiting. If too little is free, the result reserves nothing, and
    /// memory is [wanted](Self::wanted_after) until it is dropped.
    pub fn reserve_or_want(&self, bytes: usize) -> Reservation {
        let mut reservation = Reservation::default();
        match self.try_grow(&mut reservation, bytes) {
            true => reservation,
            false => Reservation { wanting: Some(Impatient::of(self)), ..reservation },
        }
    }

    /// Waits until `reservation` is large enough for the message of `ticket`. It must not be from [`Self::reserve`].
    pub async fn grow(&self, reservation: &mut Reservation, ticket: Ticket) -> Result<(), NoRoom> {
        mark!("waited_for_room");
        let (missing, holds_some) = (self.missing_units(reservation, ticket.size_bytes), !reservation.is_empty());
        let ticket = if bug!("memory-given-in-order") { Ticket::default() } else { ticket };
        let in_turn = async {
            let _turn = self.line.enter(ticket, 1).await;
            Arc::clone(&self.free).acquire_many_owned(missing).await
        };
        let waiting = async {
            self.rt.sleep(PATIENCE.min(self.wait_max)).await;
            let _counted = Impatient::of(self);
            self.rt.sleep(self.wait_max.saturating_sub(PATIENCE)).await;
        };
        select! {
            biased;
            Ok(more) = in_turn => reservation.add(more),
            Ok(right) = Arc::clone(&self.overdraft).acquire_owned(), if holds_some => {
                reservation.overdraft = Some(right);
            }
            () = waiting => return Err(NoRoom),
        }
        Ok(())
    }

    /// Completes when the time `due` has passed and a call has waited too long for memory.
    pub async fn wanted_after(&self, due: MonoTime) {
        self.rt.sleep_until(due).await;
        // `self` holds the sender, so this cannot fail.
        let _ = self.impatient.subscribe().wait_for(|count| *count > 0).await;
    }

    /// True if a message of `bytes` is not counted.
    pub fn is_small(&self, bytes: usize) -> bool {
        bytes <= self.small_bytes
    }

    /// The size of the largest message that is not counted.
    pub fn small_bytes(&self) -> usize {
        self.small_bytes
    }

    /// The size of the pieces in which a large message is sent.
    pub fn piece_bytes(&self) -> usize {
        self.small_bytes.max(PIECE_BYTES_MIN)
    }

    /// The bytes of rows that a large response reads at a time.
    pub fn read_bytes(&self) -> usize {
        tunable!("answer-read-pieces", READ_PIECES) * self.piece_bytes()
    }

    /// The most memory that one message can reserve.
    pub fn bytes(&self) -> usize {
        (self.all as usize).saturating_mul(UNIT_BYTES)
    }

    /// The units that `reservation` lacks for a message of `bytes`. A message needs at most the whole budget.
    fn missing_units(&self, reservation: &Reservation, bytes: usize) -> u32 {
        if self.is_small(bytes) || reservation.overdraft.is_some() {
            return 0;
        }
        let held = reservation.units.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        units(bytes).min(self.all).saturating_sub(u32::try_from(held).unwrap_or(u32::MAX))
    }

    /// Calls `make` for the body of a response and what belongs to it, and reserves memory for the body. If too little is
    /// free, it drops the body, waits for the memory, and calls `make` again.
    ///
    /// # Errors
    /// The errors of `make`, and `TooManyRequests` if not enough memory became free in time.
    pub async fn make_text<T, E: From<Error>, F: Future<Output = Result<(Bytes, T), E>>>(
        &self,
        mut make: impl FnMut() -> F,
    ) -> Result<((Bytes, T), Reservation), E> {
        let (made, mut reservation) = (make().await?, Reservation::default());
        if self.try_grow(&mut reservation, made.0.len()) {
            return Ok((made, reservation));
        }
        let size_bytes = made.0.len();
        drop(made);
        let reservation = self.reserve(size_bytes).await.map_err(|_| Error::TooManyRequests)?;
        Ok((make().await?, reservation))
    }

    /// Encodes a response with its prefix.
    ///
    /// If the response has no reservation yet, it gets one only if enough memory is free. This function does not wait,
    /// because the response may belong to a write that was applied.
    pub fn encode(&self, reserved: Reserved<impl Message>) -> Result<(Bytes, Reservation), Status> {
        let Reserved { answer, mut reservation, listed } = reserved;
        assert!(listed.is_none(), "the response has all its rows");
        let message = frame::encode(&answer)?;
        self.try_grow(&mut reservation, message.len());
        Ok((message, reservation))
    }
}

/// Reserved memory. It is free again when this is dropped.
#[derive(Debug, Default)]
pub struct Reservation {
    units: Option<OwnedSemaphorePermit>,
    overdraft: Option<OwnedSemaphorePermit>,
    wanting: Option<Impatient>,
    taken: Option<Taken>,
}

impl Reservation {
    /// True if no memory is reserved.
    pub fn is_empty(&self) -> bool {
        self.units.is_none()
    }

    fn add(&mut self, more: OwnedSemaphorePermit) {
        match &mut self.units {
            Some(units) => units.merge(more),
            None => self.units = Some(more),
        }
    }

    /// Gives back the memory that a message of `bytes` does not need.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.wanting.take_if(|_| bytes == 0);
        if let Some(permit) = &mut self.units {
            let spare = permit.num_permits().saturating_sub(units(bytes) as usize);
            drop(permit.split(spare));
        }
    }
}

/// A response, the memory that is reserved for it, and the rows that it still lacks.
pub struct Reserved<A> {
    pub answer: A,
    pub reservation: Reservation,
    pub listed: Option<Box<Listed>>,
}

impl<A> Reserved<A> {
    /// The response that `change` makes of this one, with the same memory.
    pub fn map<B>(self, change: impl FnOnce(A) -> B) -> Reserved<B> {
        Reserved { answer: change(self.answer), reservation: self.reservation, listed: self.listed }
    }
}

impl<A> From<A> for Reserved<A> {
    fn from(answer: A) -> Self {
        Self { answer, reservation: Reservation::default(), listed: None }
    }
}

impl<A> std::ops::Deref for Reserved<A> {
    type Target = A;

    fn deref(&self) -> &A {
        &self.answer
    }
}

impl<A> std::ops::DerefMut for Reserved<A> {
    fn deref_mut(&mut self) -> &mut A {
        &mut self.answer
    }
}
