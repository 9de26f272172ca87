//! Lets only a few very large responses be made at a time.
//!
//! Their memory would allow hundreds, because they are read as they are sent. But then all would be slow together, and
//! all their clients would give up. So they take turns, in a [`Queue`]. A client that is slower than the member loses
//! only its turn: its response goes on beside the others.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use quorate_member::{Permit, Queue, Ticket};
use quorate_runtime::net::Address;
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, clock, mark, tunable};

/// A response takes a permit for each time that it has this size. A smaller response needs no turn.
const PERMIT_BYTES: usize = 2 << 20;
/// The most permits of one response.
const PERMITS_EACH_MAX: usize = 16;
/// Four of the largest responses fit, and some smaller ones beside them.
const PERMITS: usize = 4 * PERMITS_EACH_MAX + 8;

/// A response loses its turn once it has waited this long for its client: at one time, or in all.
const PAUSE_MAX: Duration = Duration::from_millis(250);
const PAUSES_MAX: Duration = Duration::from_secs(2);

/// The client of a call, as the queues need it. The default is the member itself.
#[derive(Clone, Default)]
pub struct Client {
    pub remote: Option<Arc<Address>>,
}

impl Client {
    /// The ticket for work of this size. Each connection counts as a caller.
    pub fn ticket(&self, size_bytes: usize) -> Ticket {
        let caller = self.remote.as_ref().map(|remote| {
            let mut hasher = DefaultHasher::new();
            remote.hash(&mut hasher);
            hasher.finish()
        });
        Ticket { size_bytes, caller }
    }
}

/// The queue of all very large responses.
#[derive(Clone)]
pub struct Turns(Queue);

/// The permits that a response of `bytes` takes.
pub fn permits(bytes: usize) -> usize {
    (bytes / tunable!("turn-bytes", PERMIT_BYTES, 100..=64 << 10)).min(PERMITS_EACH_MAX)
}

impl Turns {
    pub fn new() -> Self {
        Self(Queue::new(PERMITS))
    }

    /// See [`Queue::in_use`].
    pub fn in_use(&self) -> usize {
        self.0.in_use()
    }

    /// Waits for the turn of a response that has at most `bytes_max`.
    pub async fn take(&self, ticket: Ticket, bytes_max: usize) -> Permit {
        mark!("answer_takes_a_turn");
        self.0.enter(ticket, permits(bytes_max)).await
    }
}

/// Whose move it is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Member,
    Client,
    Finished,
}

/// The turn of a response that is being sent. It ends when this is dropped, or when the client is slow.
pub struct Turn(watch::Sender<Phase>);

impl Turn {
    pub fn new(rt: &Rt, permit: Permit) -> Self {
        let (phase, watched) = watch::channel(Phase::Member);
        let keeping = keep(rt.clone(), permit, watched);
        rt.spawn(Box::pin(async move { _ = keeping.await }));
        Self(phase)
    }

    /// Notes whether the response waits for its client now.
    pub fn waits_for_client(&self, waits: bool) {
        self.0.send_replace(if waits { Phase::Client } else { Phase::Member });
    }

    /// Ends the turn of a response that was read to its end.
    pub fn finish(self) {
        self.0.send_replace(Phase::Finished);
    }
}

async fn keep(rt: Rt, permit: Permit, mut phase: watch::Receiver<Phase>) -> Option<()> {
    let mut left = tunable!("turn-pauses-limit", PAUSES_MAX, ms = 50..=2_000);
    let is_finished = loop {
        let (now, began) = (*phase.borrow_and_update(), rt.mono_now());
        let changed = match now {
            Phase::Finished => break true,
            Phase::Client => {
                let changed = clock::timeout(
                    &*rt,
                    left.min(tunable!("turn-pause-limit", PAUSE_MAX, ms = 5..=500)),
                    phase.changed(),
                )
                .await
                .ok()?;
                left = left.checked_sub(rt.mono_now() - began)?;
                changed
            }
            _ => phase.changed().await,
        };
        if changed.is_err() {
            break false;
        }
    };
    if !is_finished {
        permit.give_up();
    }
    Some(())
}
