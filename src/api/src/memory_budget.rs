//! Limits the memory that large messages take while calls are in flight.
//!
//! A hundred clients may ask for all keys at once, or send a megabyte each. Without a limit, the member would need
//! memory for all of that. So each large message reserves its size in a [`MemoryBudget`]; there is one for requests and
//! one for responses. A call that finds too little free memory waits. Waiting calls are served first come, first
//! served, and get an error after the request timeout. Small messages are not counted.
//!
//! - *A request* reserves its size once its prefix tells the length, before the rest is received. While it waits,
//!   HTTP/2's flow control stops the client. The request keeps its reservation until the call is answered.
//! - *A read* does not know the size of its response in advance. It reads as much as its reservation allows. If that is
//!   too little, it drops the result and its reservation, reserves more, and reads again. A call never waits while it
//!   holds a reservation, because two such calls could wait for each other for ever. A response larger than the budget
//!   reserves all of it.
//! - *A write* that was applied must be answered. Its response reserves its size if that much is free. Otherwise it is
//!   sent without a reservation.
//! - *A response* keeps its reservation until its last byte is handed to the connection, or the connection ends. So a
//!   client that does not read only blocks the memory of its own response.
//!
//! `state` owns both budgets. `grpc::receive` reserves for requests, `timed_read` for reads, `call` for other
//! responses, and `v2::keys` for the v2 API.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_runtime::sync::{OwnedSemaphorePermit, Semaphore};
use quorate_runtime::{Rt, clock, mark};
use quorate_types::Error;
use tonic::Status;

use crate::errors::status;
use crate::grpc::frame;

/// A message is not counted if it has at most this size, and at most the budget divided by `SMALL_PART`.
const SMALL_BYTES: usize = 64 << 10;
const SMALL_PART: usize = 16;

/// The factor by which the reservation of a read grows with each attempt. It is high, so that the discarded attempts
/// take little time compared with the last one.
const GROWTH: usize = 8;

/// The unit in which the budget counts, because semaphores count in 32 bits.
const UNIT_BYTES: usize = 1 << 10;

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}

/// The memory for messages in one direction.
pub struct MemoryBudget {
    rt: Rt,
    free: Arc<Semaphore>,
    all: u32,
    small_bytes: usize,
    wait_max: Duration,
}

impl MemoryBudget {
    /// A budget of `bytes`. A call waits for free memory at most `wait_max`.
    pub fn new(rt: Rt, bytes: usize, wait_max: Duration) -> Self {
        let all = units(bytes).max(1);
        let small_bytes = SMALL_BYTES.min(bytes / SMALL_PART);
        Self { rt, free: Arc::new(Semaphore::new(all as usize)), all, small_bytes, wait_max }
    }

    /// Reserves memory for a message of `bytes`, or the whole budget if the message is larger. Small messages need no
    /// reservation.
    ///
    /// # Errors
    /// `TooManyRequests` if not enough memory became free in time.
    pub async fn reserve(&self, bytes: usize) -> Result<Reservation, Status> {
        let reservation = self.reserve_at_once(bytes);
        if bytes <= self.small_bytes || reservation.0.is_some() {
            return Ok(reservation);
        }
        mark!("waited_for_room");
        let waiting = Arc::clone(&self.free).acquire_many_owned(self.units(bytes));
        match clock::timeout(&*self.rt, self.wait_max, waiting).await {
            Ok(Ok(permit)) => Ok(Reservation(Some(permit))),
            // The semaphore is never closed.
            Ok(Err(_)) | Err(clock::Elapsed) => Err(status(Error::TooManyRequests)),
        }
    }

    /// True if a message of `bytes` is not counted.
    pub fn is_small(&self, bytes: usize) -> bool {
        bytes <= self.small_bytes
    }

    /// The size of the largest message that is not counted.
    pub fn small_bytes(&self) -> usize {
        self.small_bytes
    }

    /// Reserves memory for a message of `bytes` without waiting. The reservation is empty if too little is free.
    fn reserve_at_once(&self, bytes: usize) -> Reservation {
        if bytes <= self.small_bytes {
            return Reservation(None);
        }
        Reservation(Arc::clone(&self.free).try_acquire_many_owned(self.units(bytes)).ok())
    }

    /// The units that a message of `bytes` reserves: at most the whole budget.
    fn units(&self, bytes: usize) -> u32 {
        units(bytes).min(self.all)
    }

    /// Reads with as much memory as the response needs. `read` gets the largest size that it may return, and returns
    /// `None` if that is too small.
    ///
    /// # Errors
    /// The errors of `read`, and `TooManyRequests` if not enough memory became free in time.
    pub async fn read<A: Message>(
        &self,
        mut read: impl FnMut(usize) -> Result<Option<A>, Status>,
    ) -> Result<Reserved<A>, Status> {
        let (mut bytes, mut reservation) = (self.small_bytes, Reservation(None));
        loop {
            let is_all = units(bytes) >= self.all;
            if let Some(answer) = read(if is_all && reservation.0.is_some() { usize::MAX } else { bytes })? {
                reservation.shrink_to(answer.encoded_len());
                return Ok(Reserved { answer, reservation });
            }
            drop(reservation);
            bytes = bytes.max(UNIT_BYTES).saturating_mul(GROWTH);
            reservation = self.reserve(bytes).await?;
        }
    }

    /// Calls `make` for the body of a response, and reserves memory for it. If too little is free, it drops the body,
    /// waits for the memory, and calls `make` again. The returned bytes hold the reservation.
    ///
    /// # Errors
    /// The errors of `make`, and `TooManyRequests` if not enough memory became free in time.
    pub async fn make_text<E: From<Error>>(&self, mut make: impl FnMut() -> Result<Bytes, E>) -> Result<Bytes, E> {
        let text = make()?;
        let reservation = self.reserve_at_once(text.len());
        if self.is_small(text.len()) || reservation.0.is_some() {
            return Ok(reservation.hold(text));
        }
        let size_bytes = text.len();
        drop(text);
        let reservation = self.reserve(size_bytes).await.map_err(|_| Error::TooManyRequests)?;
        Ok(reservation.hold(make()?))
    }

    /// Encodes a response with its prefix. The bytes hold the reservation.
    ///
    /// If the response has no reservation yet, it gets one only if enough memory is free. This function does not wait,
    /// because the response may belong to a write that was applied.
    pub fn encode(&self, reserved: Reserved<impl Message>) -> Result<Bytes, Status> {
        let Reserved { answer, mut reservation } = reserved;
        if reservation.0.is_none() {
            reservation = self.reserve_at_once(answer.encoded_len());
        }
        Ok(reservation.hold(frame::encode(&answer)?))
    }
}

/// Reserved memory. It is free again when this is dropped.
#[derive(Debug)]
pub struct Reservation(Option<OwnedSemaphorePermit>);

impl Reservation {
    /// Makes `message` hold this reservation.
    fn hold(self, message: Bytes) -> Bytes {
        match self.0 {
            None => message,
            Some(permit) => Bytes::from_owner(ReservedBytes { message, _permit: permit }),
        }
    }

    /// Gives back the memory that a message of `bytes` does not need.
    pub fn shrink_to(&mut self, bytes: usize) {
        if let Some(permit) = &mut self.0 {
            let spare = permit.num_permits().saturating_sub(units(bytes) as usize);
            drop(permit.split(spare));
        }
    }
}

/// A response and the memory that is reserved for it.
#[derive(Debug)]
pub struct Reserved<A> {
    answer: A,
    reservation: Reservation,
}

impl<A> Reserved<A> {
    /// The response alone, for a caller that does not send it to a client.
    pub fn into_answer(self) -> A {
        self.answer
    }
}

impl<A> From<A> for Reserved<A> {
    fn from(answer: A) -> Self {
        Self { answer, reservation: Reservation(None) }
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

/// An encoded message that holds its reservation.
struct ReservedBytes {
    message: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}
