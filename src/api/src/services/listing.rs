//! Prepares a response whose rows are on the disk, or are many: that of a read, or of a write with previous values or
//! ranges.
//!
//! 1. A worker chooses the rows and measures them ([`RowList`]). If they are few bytes, it also reads them, and is done.
//! 2. A very large response waits for its turn (`turns`). With many keys it does so before step 1, so that no work is
//!    done for a client that gives up meanwhile.
//! 3. The response reserves the memory that it needs at one time.
//!
//! `call` then sends it, and the rows are read as the client takes them. No step is repeated.

use prost::Message;
use quorate_member::{Member, ReadLength};
use quorate_runtime::{bug, select, tunable};
use quorate_serve::grpc::status;
use quorate_store::{KeyAnswer, ListCost, ReadError, RowList};
use tonic::Status;

use crate::errors;
use crate::grpc::parts::field_bytes;
use crate::limits::large_answer::RENEWAL_INTERVAL;
use crate::limits::memory_budget::{Reservation, Reserved};
use crate::limits::turns::{self, Asker, Turn};
use crate::limits::unread::Listed;
use crate::state::Api;

/// So many keys are listed without a turn.
const FEW_KEYS: usize = 2000;

/// The size that a row is taken to have until it is measured.
pub const GUESSED_ROW_BYTES: usize = 1 << 10;

/// A response that is to be listed.
pub struct Listing<'a> {
    pub api: &'a Api,
    pub asker: &'a Asker,
    pub cost: ListCost,
    pub length: ReadLength,
    /// The response is that of an applied write, so it is sent even if no memory becomes free.
    pub is_write: bool,
}

impl Listing<'_> {
    /// Takes the three steps. `list` is the first one.
    pub async fn run<A: KeyAnswer + Message + 'static>(
        self,
        list: impl FnOnce() -> Result<(A, RowList), ReadError> + Send + 'static,
    ) -> Result<Reserved<A>, Status> {
        let Self { api, asker, cost, length, .. } = self;
        let (budget, ticket) = (&api.answers, asker.ticket(cost.keys.max(1) * GUESSED_ROW_BYTES));
        let (mut place, mut reservation) = (None, Reservation::default());
        if cost.keys > tunable!("few-listed-keys", FEW_KEYS) {
            self.refuse_beyond_the_limit()?;
            place = Some(api.turns.take(ticket, usize::MAX).await);
            reservation = self.reserve(cost.memory_bytes + 2 * budget.read_bytes()).await?;
        }
        let small_bytes = budget.small_bytes();
        let list = move || {
            let (mut answer, rows) = list()?;
            let is_small = rows.lengths().map(field_bytes).sum::<usize>() <= small_bytes;
            if is_small {
                rows.fill(&mut answer)?;
            }
            Ok((answer.encoded_len(), answer, (!is_small).then_some(rows)))
        };
        let failed = self.failed();
        let listed = api.member.on_reader_for(ticket, length, list).await.map_err(status)?;
        let (mut memory_bytes, answer, rows) = listed.map_err(|failure| failed(&api.member, failure))?;
        let mut listed = rows.map(|rows| {
            Box::new(Listed { rows, member: api.member.clone(), caller: ticket.caller, turn: None, failed })
        });
        if let Some(listed) = &mut listed {
            let size_bytes = listed.size_bytes();
            let is_whole = bug!("answer-reserves-its-whole-size");
            memory_bytes += if is_whole { size_bytes } else { listed.memory_bytes(budget.read_bytes()) };
            if let Some(place) = &mut place {
                place.shrink_to(turns::places(size_bytes));
            } else if turns::places(size_bytes) > 0 {
                place = Some(renewing(api, listed, api.turns.take(asker.ticket(size_bytes), size_bytes)).await);
            }
            listed.turn = place.take().map(|place| Turn::new(&api.rt, place));
        }
        reservation.shrink_to(memory_bytes);
        // A call that waits for memory must hold none.
        if !budget.try_grow(&mut reservation, memory_bytes) {
            drop(reservation);
            reservation = self.reserve(memory_bytes).await?;
        }
        Ok(Reserved { answer, reservation, listed })
    }

    fn failed(&self) -> fn(&Member, ReadError) -> Status {
        if self.is_write { errors::read_after_write_failed } else { errors::read_failed }
    }

    async fn reserve(&self, bytes: usize) -> Result<Reservation, Status> {
        match self.api.answers.reserve(bytes).await {
            Err(_) if self.is_write => Ok(Reservation::default()),
            reserved => Ok(reserved?),
        }
    }

    /// Refuses a response whose keys alone would endanger the process.
    fn refuse_beyond_the_limit(&self) -> Result<(), Status> {
        let ListCost { keys, memory_bytes } = self.cost;
        if self.api.member.config().memory_limit_bytes.is_none_or(|limit| memory_bytes <= limit / 3) {
            return Ok(());
        }
        let applied = if self.is_write { "the write was applied, but " } else { "" };
        Err(Status::resource_exhausted(format!(
            "etcdserver: {applied}{keys} keys are too many for this member's memory limit: ask for fewer at a time"
        )))
    }
}

/// Waits for `done`. Meanwhile the list keeps no old state of the store.
async fn renewing<T>(api: &Api, listed: &mut Listed, done: impl Future<Output = T>) -> T {
    let mut done = std::pin::pin!(done);
    loop {
        select! {
            biased;
            result = &mut done => return result,
            () = api.rt.sleep(RENEWAL_INTERVAL) => listed.renew(),
        }
    }
}

impl<A: KeyAnswer + Send + 'static> Reserved<A> {
    /// The response with all its rows, for a caller that does not send it to a client.
    pub async fn whole(self) -> Result<A, Status> {
        let Self { mut answer, listed, reservation: _reservation } = self;
        let Some(listed) = listed else { return Ok(answer) };
        let Listed { rows, member, failed, turn: _turn, .. } = *listed;
        let fill = move || rows.fill(&mut answer).map(|()| answer);
        // Boxed, because each call copies this future.
        let filled = Box::pin(member.on_reader(ReadLength::Long, fill)).await.map_err(status)?;
        filled.map_err(|error| failed(&member, error.into()))
    }
}
