//! Receives the body of a request that has one message, within the limits on memory and time.
//!
//! A request reserves memory as its bytes come, so a length that is only announced costs nothing. Its client must keep
//! sending (`pace`): always at a low rate, and at a higher one while other calls wait for the memory that it holds.

use std::fmt::{self, Display};
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::Body;
use quorate_http_server::grpc::reader::next_data;
use quorate_http_server::grpc::status;
use quorate_runtime::clock::{self, MonoTime};
use quorate_runtime::select;
use quorate_types::Error;
use tonic::Status;

use crate::limits::memory_budget::{MemoryBudget, Reservation};
use crate::limits::pace::Pace;
use crate::limits::turns::Client;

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
            ArrivalError::NoRoom => status(Error::TooManyRequests),
        }
    }
}

/// A body that is being received.
pub struct Arrival<'a> {
    budget: &'a MemoryBudget,
    client: &'a Client,
    pub reservation: Reservation,
    /// The pace of every body, and the one for reserved memory.
    paces: [Pace; 2],
}

impl<'a> Arrival<'a> {
    pub fn new(budget: &'a MemoryBudget, client: &'a Client) -> Self {
        Self { budget, client, reservation: Reservation::default(), paces: [Pace::LEAST, Pace::RESERVED] }
    }

    /// The next data of the body. `None` at its end.
    pub async fn next<B>(&mut self, body: &mut Pin<&mut B>) -> Result<Option<Bytes>, ArrivalError>
    where
        B: Body<Data = Bytes, Error: Display>,
    {
        let (rt, mut began) = (&self.budget.rt, None);
        let data = select! {
            biased;
            data = next_data(body) => data.map_err(ArrivalError::BrokeOff)?,
            // Most bodies are there at once. They need neither the clock nor the memory of this future.
            () = async { Box::pin(self.too_slow(*began.insert(rt.mono_now()))).await } => return Err(ArrivalError::TooSlow),
        };
        let waited = began.map_or(Duration::ZERO, |began| rt.mono_now() - began);
        self.paces.iter_mut().for_each(|pace| pace.moved(waited, data.as_ref().map_or(0, Bytes::len)));
        Ok(data)
    }

    async fn too_slow(&self, began: MonoTime) {
        let [always, reserved] = self.paces.map(|pace| began + pace.left);
        select! {
            biased;
            () = self.budget.rt.sleep_until(always) => {}
            () = self.budget.wanted_after(reserved), if self.reservation.bytes() > 0 => {}
        }
    }

    /// Reserves memory for the `came_bytes` of a message that has at most `total_bytes`.
    ///
    /// If too little is free, it waits for the memory of the whole message. So freed memory lets some requests finish,
    /// instead of letting all of them grow a little.
    pub async fn reserve(&mut self, came_bytes: usize, total_bytes: usize) -> Result<(), ArrivalError> {
        let Self { budget, client, reservation, .. } = self;
        let waits = !budget.try_grow(reservation, came_bytes);
        if let Some(intake) = &budget.intake {
            let uncovered_bytes = match waits {
                true => total_bytes.min(came_bytes + intake.window_bytes).saturating_sub(reservation.bytes()),
                false if budget.is_small(came_bytes) => came_bytes,
                false => 0,
            };
            let caller = (client.ticket(0).caller, !budget.is_small(total_bytes));
            if !intake.take(&mut reservation.taken, caller, uncovered_bytes) {
                return Err(ArrivalError::NoRoom);
            }
        }
        if waits {
            let growing = budget.grow(reservation, client.ticket(total_bytes));
            Box::pin(clock::timeout(&*budget.rt, budget.wait_max, growing)).await.map_err(|_| ArrivalError::NoRoom)?;
            reservation.taken = None;
        }
        Ok(())
    }
}

/// Receives a whole body of up to `limit_bytes`, and returns it with its reservation.
pub async fn whole<B>(budget: &MemoryBudget, body: B, limit_bytes: usize) -> Result<(Bytes, Reservation), ArrivalError>
where
    B: Body<Data = Bytes, Error: Display>,
{
    let announced = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    let total_bytes = announced.map_or(limit_bytes, |bytes| bytes.min(limit_bytes));
    let client = Client::default();
    let (mut body, mut arrival, mut joined) = (pin!(body), Arrival::new(budget, &client), BytesMut::new());
    while let Some(data) = arrival.next(&mut body).await? {
        if joined.len() + data.len() > limit_bytes {
            return Err(ArrivalError::TooLarge);
        }
        arrival.reserve(joined.len() + data.len(), total_bytes).await?;
        joined.extend_from_slice(&data);
    }
    arrival.reservation.shrink_to(joined.len());
    Ok((joined.freeze(), arrival.reservation))
}

#[cfg(test)]
mod tests {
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
