//! Receives the body of a request that has one message, within the limits on memory and time.
//!
//! A request reserves memory as its bytes come, so a length that is only announced costs nothing. Its client must keep
//! sending (`pace`): always at a low rate, and at a higher one while other calls wait for the memory that it holds.

use std::fmt::{self, Display};
use std::pin::{Pin, pin};

use bytes::{Bytes, BytesMut};
use http_body::Body;
use quorate_runtime::{bug, select};
use quorate_serve::grpc::reader::next_data;
use quorate_types::Error;
use tonic::Status;

use crate::limits::memory_budget::{MemoryBudget, NoRoom, Reservation};
use crate::limits::pace::Pace;
use crate::limits::turns::Asker;

/// Why a body was not received.
#[derive(Debug, PartialEq, Eq)]
pub enum ArrivalError {
    /// The body is longer than its limit.
    TooLarge,
    /// The client has cancelled the request, or is gone.
    BrokeOff(String),
    /// The client has not sent the body in time.
    TooSlow,
    /// Not enough memory became free in time.
    NoRoom,
}

impl Display for ArrivalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge => f.write_str("the request is too large"),
            Self::BrokeOff(error) => write!(f, "the request broke off: {error}"),
            Self::TooSlow => f.write_str("the request was dropped because the client sent it too slowly"),
            Self::NoRoom => f.write_str(Error::TooManyRequests.message()),
        }
    }
}

impl From<ArrivalError> for Status {
    fn from(error: ArrivalError) -> Self {
        match error {
            ArrivalError::TooLarge => Status::resource_exhausted(error.to_string()),
            ArrivalError::BrokeOff(_) => Status::cancelled(error.to_string()),
            ArrivalError::TooSlow => Status::deadline_exceeded(error.to_string()),
            ArrivalError::NoRoom => NoRoom.into(),
        }
    }
}

/// A body that is being received.
pub struct Arrival<'a> {
    budget: &'a MemoryBudget,
    asker: &'a Asker,
    reservation: Reservation,
    /// The pace of every body, and the one for reserved memory. `None` until the body has to be waited for, because
    /// most bodies are there at once.
    paces: Option<[Pace; 2]>,
}

impl<'a> Arrival<'a> {
    pub fn new(budget: &'a MemoryBudget, asker: &'a Asker) -> Self {
        Self { budget, asker, reservation: Reservation::default(), paces: None }
    }

    /// The next data of the body. `None` at its end.
    pub async fn next<B>(&mut self, body: &mut Pin<&mut B>) -> Result<Option<Bytes>, ArrivalError>
    where
        B: Body<Data = Bytes, Error: Display>,
    {
        let data = select! {
            biased;
            data = next_data(body) => data.map_err(ArrivalError::BrokeOff)?,
            // Boxed when it is first polled, so that the future of each call stays small.
            () = async { Box::pin(self.too_slow()).await } => return Err(ArrivalError::TooSlow),
        };
        if let (Some(paces), Some(data)) = (&mut self.paces, &data) {
            let now = self.budget.rt().mono_now();
            paces.iter_mut().for_each(|pace| pace.moved(now, data.len()));
        }
        Ok(data)
    }

    async fn too_slow(&mut self) {
        if bug!("bodies-without-a-deadline") {
            return std::future::pending().await;
        }
        let (rt, now) = (self.budget.rt(), self.budget.rt().mono_now());
        let [body, reserved] = *self.paces.get_or_insert([Pace::of_body(now), Pace::of_reserved(now, 0)]);
        select! {
            biased;
            () = rt.sleep_until(body.due()) => {}
            () = self.budget.wanted_after(reserved.due()), if !self.reservation.is_empty() => {}
        }
    }

    /// Reserves memory for the `came_bytes` of a message that has at most `total_bytes`.
    ///
    /// If too little is free, it waits for the memory of the whole message. So freed memory lets some requests finish,
    /// instead of letting all of them grow a little.
    pub async fn reserve(&mut self, came_bytes: usize, total_bytes: usize) -> Result<(), ArrivalError> {
        let came_bytes = if bug!("memory-reserved-for-announced-bytes") { total_bytes } else { came_bytes };
        let waits = !self.budget.try_grow(&mut self.reservation, came_bytes);
        if !self.budget.take_in(&mut self.reservation, self.asker, (came_bytes, total_bytes), waits) {
            return Err(ArrivalError::NoRoom);
        }
        if waits {
            Box::pin(self.budget.grow(&mut self.reservation, self.asker.ticket(total_bytes)))
                .await
                .map_err(|_| ArrivalError::NoRoom)?;
            self.budget.take_in(&mut self.reservation, self.asker, (came_bytes, total_bytes), false);
            // The wait was not the client's fault.
            self.paces = None;
        }
        Ok(())
    }

    /// The memory for the message.
    pub fn into_reservation(self) -> Reservation {
        self.reservation
    }
}

/// Receives a whole body of up to `limit_bytes`, and returns it with its reservation.
pub async fn whole<B>(budget: &MemoryBudget, body: B, limit_bytes: usize) -> Result<(Bytes, Reservation), ArrivalError>
where
    B: Body<Data = Bytes, Error: Display>,
{
    let announced = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    let total_bytes = announced.map_or(limit_bytes, |bytes| bytes.min(limit_bytes));
    let asker = Asker::default();
    let (mut body, mut arrival, mut joined) = (pin!(body), Arrival::new(budget, &asker), BytesMut::new());
    while let Some(data) = arrival.next(&mut body).await? {
        if joined.len() + data.len() > limit_bytes {
            return Err(ArrivalError::TooLarge);
        }
        arrival.reserve(joined.len() + data.len(), total_bytes).await?;
        joined.extend_from_slice(&data);
    }
    let mut reservation = arrival.into_reservation();
    reservation.shrink_to(joined.len());
    Ok((joined.freeze(), reservation))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http_body_util::Full;
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;

    #[test]
    fn a_body_may_have_exactly_its_limit_and_waits_for_memory_only_for_a_time() {
        TokioRuntime::run(1, async |rt| {
            let budget = MemoryBudget::new(rt, 16 << 10, Duration::from_millis(10));
            let receive = async |bytes| whole(&budget, Full::new(Bytes::from(vec![0; bytes])), 10_000).await;
            assert_eq!(receive(10_001).await.unwrap_err(), ArrivalError::TooLarge);
            let first = receive(10_000).await.unwrap();
            assert_eq!(receive(10_000).await.unwrap_err(), ArrivalError::NoRoom);
            drop(first);
            receive(10_000).await.unwrap();
        });
    }
}
