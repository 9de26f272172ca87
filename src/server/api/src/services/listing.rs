//! Prepares a response whose rows are on the disk, or are many: that of a read, or of a write with previous values or
//! ranges.
//!
//! 1. A worker chooses the rows and measures them ([`RowList`]). If they are few bytes, it also reads them, and is done.
//! 2. A very large response waits for its turn (`turns`).
//! 3. The response reserves the memory that it needs at one time.
//!
//! `call` then sends it, and the rows are read as the client takes them.
//!
//! A response that waits holds no more than a small message. So one with many or long keys takes steps 2 and 3 first. If
//! a large result of step 1 still has to wait, it is dropped, and made again. So is a small one that is overtaken.

use std::sync::Arc;

use prost::Message;
use quorate_http_server::grpc::status;
use quorate_member::{Member, Permit, ReadLength, shares};
use quorate_runtime::{clock, select, tunable};
use quorate_store::{KeyResponse, ListCost, ReadError, RowList};
use tonic::Status;

use crate::errors;
use crate::grpc::parts::field_bytes;
use crate::limits::hold;
use crate::limits::memory_budget::{Reservation, Reserved};
use crate::limits::turns::{self, Client, Turn};
use crate::limits::unread::Listed;
use crate::state::Api;

/// So many keys are listed without a turn.
const FEW_KEYS: usize = 2000;

/// The size that a row is taken to have until it is measured.
pub const GUESSED_ROW_BYTES: usize = 1 << 10;

/// A response that is to be listed.
pub struct Listing<'a> {
    pub api: &'a Api,
    pub client: &'a Client,
    pub cost: ListCost,
    pub length: ReadLength,
    /// The response is that of an applied write, so it is sent even if no memory becomes free.
    pub is_write: bool,
}

/// The turn and the memory of a response.
#[derive(Default)]
struct Held {
    permit: Option<Permit>,
    reservation: Reservation,
}

/// What a response needs.
#[derive(Clone, Copy, Default)]
struct Needs {
    /// Its size, which decides on its turn.
    size_bytes: usize,
    memory_bytes: usize,
}

impl Listing<'_> {
    /// Takes the three steps. `list` is the first one, and `key_bytes` tells what it takes besides `cost`. Both run on a
    /// worker.
    pub async fn run<A: KeyResponse + Message + 'static>(
        self,
        key_bytes: impl Fn() -> usize + Send + Sync + 'static,
        list: impl Fn() -> Result<(A, RowList), ReadError> + Send + Sync + 'static,
    ) -> Result<Reserved<A>, Status> {
        let Self { api, client, cost, length, is_write } = self;
        let (budget, ticket) = (&api.responses, client.ticket(cost.keys.max(1) * GUESSED_ROW_BYTES));
        let (small_bytes, read_bytes) = (budget.small_bytes(), budget.read_bytes());
        let failed: fn(&Member, ReadError) -> Status =
            if is_write { errors::read_after_write_failed } else { errors::read_failed };
        // The inner error is the memory that the step needs, if that exceeds `room_bytes`.
        let list_within = Arc::new(move |room_bytes: usize| {
            let memory_bytes = cost.memory_bytes + key_bytes();
            if memory_bytes > room_bytes {
                return Ok(Err(memory_bytes));
            }
            let (mut response, rows) = list()?;
            let is_small = rows.lengths().map(field_bytes).sum::<usize>() <= small_bytes;
            if is_small {
                rows.fill(&mut response)?;
            }
            Ok(Ok((response.encoded_len(), response, (!is_small).then_some(rows))))
        });
        let (mut held, mut needs) = (Held::default(), Needs::default());
        if cost.keys > tunable!("few-listed-keys", FEW_KEYS, 0..=20) {
            needs = Needs { size_bytes: usize::MAX, memory_bytes: self.with_reads(cost.memory_bytes)? };
        }
        loop {
            self.wait_for(&mut held, needs, ticket.size_bytes).await;
            let (list, room_bytes) = (Arc::clone(&list_within), needs.memory_bytes.max(cost.memory_bytes + read_bytes));
            let made = api.member.on_reader_for(ticket, length, move || list(room_bytes)).await.map_err(status)?;
            let (response_bytes, response, rows) = match made.map_err(|failure| failed(&api.member, failure))? {
                Ok(made) => made,
                Err(memory_bytes) => {
                    needs.memory_bytes = self.with_reads(memory_bytes)?;
                    continue;
                }
            };
            let made_bytes = response_bytes + rows.as_ref().map_or(0, RowList::memory_bytes);
            let mut listed = rows.map(|rows| {
                Box::new(Listed {
                    rows,
                    hold: api.holds.begin(),
                    member: api.member.clone(),
                    caller: ticket.caller,
                    turn: None,
                    failed,
                })
            });
            let size_bytes = listed.as_ref().map_or(0, |listed| listed.size_bytes());
            let rows_bytes = listed.as_ref().map_or(0, |listed| listed.memory_bytes(read_bytes));
            let exact = Needs { size_bytes, memory_bytes: response_bytes + rows_bytes };
            if !self.has(&mut held, exact) && !budget.is_small(made_bytes) {
                needs = Needs { size_bytes, memory_bytes: exact.memory_bytes.max(needs.memory_bytes) };
                continue;
            }
            if let Some(listed) = &mut listed {
                let is_ready = select! {
                    biased;
                    () = self.wait_for(&mut held, exact, size_bytes) => true,
                    // The rows of a write cannot be chosen again, but its wait is short.
                    () = hold::until_overtaken(&mut **listed), if !is_write => false,
                };
                if !is_ready {
                    needs = Needs { size_bytes, memory_bytes: exact.memory_bytes.max(needs.memory_bytes) };
                    continue;
                }
                held.permit.iter_mut().for_each(|permit| permit.shrink_to(turns::permits(size_bytes)));
                listed.turn = held.permit.take().map(|permit| Turn::new(&api.rt, permit));
            }
            held.reservation.shrink_to(exact.memory_bytes);
            return Ok(Reserved { response, reservation: held.reservation, listed });
        }
    }

    /// True if `held` meets `needs`, perhaps with memory that was free.
    fn has(&self, held: &mut Held, needs: Needs) -> bool {
        (held.permit.is_some() || turns::permits(needs.size_bytes) == 0)
            && self.api.responses.try_grow(&mut held.reservation, needs.memory_bytes)
    }

    /// Waits until `held` meets `needs`, and holds no memory meanwhile. A turn counts as `cost_bytes` in its queue.
    async fn wait_for(&self, held: &mut Held, needs: Needs, cost_bytes: usize) {
        let Self { api, client, is_write, .. } = self;
        if self.has(held, needs) {
            return;
        }
        held.reservation = Reservation::default();
        if held.permit.is_none() && turns::permits(needs.size_bytes) > 0 {
            held.permit = Some(api.turns.take(client.ticket(cost_bytes), needs.size_bytes).await);
        }
        let (budget, reserving) = (&api.responses, api.responses.reserve(client.ticket(needs.memory_bytes)));
        held.reservation = match is_write {
            false => reserving.await,
            true => (clock::timeout(&*api.rt, budget.wait_max, reserving).await)
                .unwrap_or_else(|_| budget.reserve_or_want(needs.memory_bytes)),
        };
    }

    /// The memory for keys of `memory_bytes`, and for reading their rows. Refuses keys that would endanger the process.
    fn with_reads(&self, memory_bytes: usize) -> Result<usize, Status> {
        if memory_bytes <= shares::KEYS_OF_ONE_RESPONSE.of(self.api.member.config().memory_limit_bytes) {
            return Ok(memory_bytes + 2 * self.api.responses.read_bytes());
        }
        let (applied, keys) = (if self.is_write { "the write was applied, but " } else { "" }, self.cost.keys);
        Err(Status::resource_exhausted(format!(
            "etcdserver: {applied}{keys} keys are too many for this member's memory limit: ask for fewer at a time"
        )))
    }
}

impl<A: KeyResponse + Send + 'static> Reserved<A> {
    /// The response with all its rows, for a caller that does not send it to a client.
    pub async fn whole(self) -> Result<A, Status> {
        let Self { mut response, listed, reservation: _reservation } = self;
        let Some(listed) = listed else { return Ok(response) };
        let Listed { rows, member, failed, turn: _turn, .. } = *listed;
        let fill = move || rows.fill(&mut response).map(|()| response);
        // Boxed, because each call copies this future.
        let filled = Box::pin(member.on_reader(ReadLength::Long, fill)).await.map_err(status)?;
        filled.map_err(|error| failed(&member, error.into()))
    }
}
