//! Limits the memory that large messages take while calls are in flight.
//!
//! A hundred clients may ask for all keys at once, or send a megabyte each. So each large message reserves its size in a
//! [`MemoryBudget`], which is a fair [`Queue`] whose permits are KiB. There is one for requests, one for responses and one
//! for streams. Small messages never wait.
//!
//! - *A request* reserves memory as its bytes come (`arrival`), and keeps it until the call gets a response.
//! - *A response* reserves what it needs at one time, and holds nothing while it waits (`listing`). It gives the memory
//!   back as the connection takes its bytes (`large_response`).
//! - *The events of a stream* cannot wait. If too little is free, they exceed the budget, and count as a call that waits.
//!
//! A client that sends or reads too slowly (`pace`) loses its message, but only while another call waits for memory.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_http_server::grpc::frame;
use quorate_member::{Permit, Queue, Ticket};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, invariant_in_tests, mark, select, tunable};
use tonic::Status;

use crate::limits::intake::{Intake, Taken};
use crate::limits::unread::Listed;

/// A message is not counted if it has at most this size, and at most the budget divided by `SMALL_PART`.
const SMALL_BYTES: usize = 64 << 10;
const SMALL_PART: usize = 16;

/// The bytes of one permit in the queue.
const PERMIT_BYTES: usize = 1 << 10;

/// A worker reads so many pieces at a time. Fewer would cost more changes of the thread.
const READ_PIECES: usize = 4;

/// A call that has waited this long for memory takes it from slow clients.
const PATIENCE: Duration = Duration::from_millis(250);

/// The memory for one kind of message. Clones share it.
#[derive(Clone)]
pub struct MemoryBudget {
    pub rt: Rt,
    pub bytes: usize,
    /// How long a request, or the response to an applied write, waits for memory.
    pub wait_max: Duration,
    pub intake: Option<Arc<Intake>>,
    queue: Queue,
    /// Requests that hold a part of their memory could wait for each other for ever. So one at a time may exceed the budget.
    overdraft: Queue,
    /// The number of calls that have waited for longer than [`PATIENCE`].
    impatient: watch::Sender<usize>,
}

/// Counts a call in [`MemoryBudget::impatient`] until it is dropped.
#[derive(Debug)]
struct Impatient(watch::Sender<usize>);

impl Drop for Impatient {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl MemoryBudget {
    pub fn new(rt: Rt, bytes: usize, wait_max: Duration) -> Self {
        let (queue, overdraft) = (Queue::new(bytes.div_ceil(PERMIT_BYTES)), Queue::new(1));
        Self { rt, bytes, wait_max, intake: None, queue, overdraft, impatient: watch::Sender::new(0) }
    }

    /// Lets `intake` count the requests that this budget does not cover.
    pub fn with_intake(self, intake: Option<Intake>) -> Self {
        Self { intake: intake.map(Arc::new), ..self }
    }

    /// The permits that are taken, the calls that wait for some, and the bytes that the intake counts.
    pub fn in_use(&self) -> usize {
        let intake_bytes = self.intake.as_ref().map_or(0, |intake| intake.held_bytes());
        self.queue.in_use() + self.overdraft.in_use() + *self.impatient.borrow() + intake_bytes
    }

    /// Makes `reservation` fit a message of `bytes` without waiting. False if too little is free, or other calls wait.
    pub fn try_grow(&self, reservation: &mut Reservation, bytes: usize) -> bool {
        let missing = self.missing_permits(reservation, bytes);
        missing == 0 || self.queue.try_enter(missing).map(|more| reservation.add(more)).is_some()
    }

    /// Waits until `reservation` fits the message of `ticket`.
    pub async fn grow(&self, reservation: &mut Reservation, ticket: Ticket) {
        if self.try_grow(reservation, ticket.size_bytes) {
            return;
        }
        mark!("waited_for_room");
        let (missing, holds_some) = (self.missing_permits(reservation, ticket.size_bytes), reservation.bytes() > 0);
        let losing_patience = async {
            self.rt.sleep(tunable!("budget-patience", PATIENCE, ms = 10..=1_000)).await;
            let _counted = self.impatient();
            std::future::pending().await
        };
        select! {
            biased;
            more = self.queue.enter(ticket, missing) => reservation.add(more),
            right = self.overdraft.enter(ticket, 1), if holds_some => reservation.overdraft = Some(right),
            () = losing_patience => {}
        }
        invariant_in_tests!(
            self.missing_permits(reservation, ticket.size_bytes) == 0,
            "a message has its memory after the wait"
        );
    }

    /// Waits for the memory of the message of `ticket`.
    pub async fn reserve(&self, ticket: Ticket) -> Reservation {
        let mut reservation = Reservation::default();
        Box::pin(self.grow(&mut reservation, ticket)).await;
        reservation
    }

    /// Reserves memory for a message that cannot wait. If too little is free, the message exceeds the budget, and memory
    /// is [wanted](Self::wanted_after) until the result is dropped.
    pub fn reserve_or_want(&self, bytes: usize) -> Reservation {
        let mut reservation = Reservation::default();
        reservation.wanting = (!self.try_grow(&mut reservation, bytes)).then(|| self.impatient());
        reservation
    }

    fn impatient(&self) -> Impatient {
        self.impatient.send_modify(|count| *count += 1);
        Impatient(self.impatient.clone())
    }

    /// Completes when the time `due` has passed and a call has waited too long for memory.
    pub async fn wanted_after(&self, due: MonoTime) {
        self.rt.sleep_until(due).await;
        // `self` holds the sender, so this cannot fail.
        let _ = self.impatient.subscribe().wait_for(|count| *count > 0).await;
    }

    /// True if a message of `bytes` is not counted.
    pub fn is_small(&self, bytes: usize) -> bool {
        bytes <= self.small_bytes()
    }

    /// The size of the largest message that is not counted.
    pub fn small_bytes(&self) -> usize {
        SMALL_BYTES.min(self.bytes / SMALL_PART)
    }

    /// The size of the pieces in which a large message is sent.
    pub fn piece_bytes(&self) -> usize {
        self.small_bytes().max(PERMIT_BYTES)
    }

    /// The bytes of rows that a large response reads at a time.
    pub fn read_bytes(&self) -> usize {
        tunable!("answer-read-pieces", READ_PIECES, 1..=4) * self.piece_bytes()
    }

    /// A message counts as at most three quarters of the budget. So only one huge message exists at a time, and ordinary
    /// ones do not wait for its client.
    fn missing_permits(&self, reservation: &Reservation, bytes: usize) -> usize {
        if self.is_small(bytes) || reservation.overdraft.is_some() || reservation.wanting.is_some() {
            return 0;
        }
        bytes.min(self.bytes - self.bytes / 4).saturating_sub(reservation.bytes()).div_ceil(PERMIT_BYTES)
    }

    /// Encodes a response with its prefix. It does not wait for memory, because it may belong to an applied write.
    pub fn encode(&self, reserved: Reserved<impl Message>) -> Result<(Bytes, Reservation), Status> {
        let Reserved { response, mut reservation, listed } = reserved;
        assert!(listed.is_none(), "the response has all its rows");
        let message = frame::encode(&response)?;
        self.try_grow(&mut reservation, message.len());
        Ok((message, reservation))
    }
}

/// Reserved memory. It is free again when this is dropped.
#[derive(Debug, Default)]
pub struct Reservation {
    permit: Option<Permit>,
    overdraft: Option<Permit>,
    wanting: Option<Impatient>,
    /// What the intake counts of a request.
    pub taken: Option<Taken>,
}

impl Reservation {
    /// The memory that is reserved.
    pub fn bytes(&self) -> usize {
        self.permit.as_ref().map_or(0, Permit::permits) * PERMIT_BYTES
    }

    fn add(&mut self, more: Permit) {
        match &mut self.permit {
            Some(permit) => permit.merge(more),
            None => self.permit = Some(more),
        }
    }

    /// Gives back the memory that a message of `bytes` does not need.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.permit.iter_mut().for_each(|permit| permit.shrink_to(bytes.div_ceil(PERMIT_BYTES)));
    }
}

/// A response, the memory that is reserved for it, and the rows that it still lacks.
pub struct Reserved<A> {
    pub response: A,
    pub reservation: Reservation,
    pub listed: Option<Box<Listed>>,
}

impl<A> Reserved<A> {
    /// The response that `change` makes of this one, with the same memory.
    pub fn map<B>(self, change: impl FnOnce(A) -> B) -> Reserved<B> {
        Reserved { response: change(self.response), reservation: self.reservation, listed: self.listed }
    }
}

impl<A> From<A> for Reserved<A> {
    fn from(response: A) -> Self {
        Self { response, reservation: Reservation::default(), listed: None }
    }
}

impl<A> std::ops::Deref for Reserved<A> {
    type Target = A;

    fn deref(&self) -> &A {
        &self.response
    }
}

impl<A> std::ops::DerefMut for Reserved<A> {
    fn deref_mut(&mut self) -> &mut A {
        &mut self.response
    }
}
