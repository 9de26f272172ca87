//! Holds a lock or a leadership for `lock` and `elect`, and stops holding it before another client can get it.
//!
//! - `session` renews a lease, and knows until when the lease certainly lives.
//! - `queue` waits for this client's turn, and notices when the turn is lost.
//! - `guard` is a second process that runs the user's program. It stops the program in time, even if this process is
//!   killed or suspended. `program` starts the guard and sends it the deadlines.
//! - `descendants` finds the processes that the program has started.

mod descendants;
pub mod guard;
mod program;
mod queue;
mod session;

use std::pin::pin;

use bytes::Bytes;
use quorate_runtime::select;

use crate::failure::Failure;
use crate::output::{Printer, RangeOutput};
use crate::signals::Interrupt;
use program::GuardedProgram;
pub use queue::QueuePlace;
pub use session::now;
use session::{Deadlines, Loss};

/// Prints the key of `place`, whose turn it is, and holds it until the user interrupts.
pub async fn hold(place: &QueuePlace, printer: Printer, interrupt: &Interrupt) -> Result<(), Failure> {
    let holding = async {
        let response = place.read().await?;
        if response.kvs.is_empty() {
            return Err(Loss::Taken.into());
        }
        printer.print(&RangeOutput { response, values_only: false })?;
        std::future::pending().await
    };
    let held = select! {
        biased;
        loss = Box::pin(place.lost()) => Err(loss.into()),
        () = interrupt.came() => return place.leave().await,
        failed = holding => failed,
    };
    place.abandon().await;
    held
}

/// Runs the program `words` while it is the turn of `place`, and then gives the place up. When `asked_to_stop`
/// completes, the program gets SIGTERM, and keeps its turn until it has ended.
pub async fn run(
    place: &QueuePlace,
    words: &[Bytes],
    variables: &[(&str, String)],
    asked_to_stop: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let mut deadlines = place.deadlines();
    let mut program = match GuardedProgram::start(place.rt(), words, variables, *deadlines.borrow()) {
        Ok(program) => program,
        Err(failure) => return place.leave().await.and(Err(failure)),
    };
    let (mut lost, mut asked_to_stop) = (Box::pin(place.lost()), pin!(asked_to_stop));
    let (mut loss, mut is_asked) = (None, false);
    let ending = loop {
        select! {
            biased;
            found = &mut lost, if loss.is_none() => loss = Some(found),
            ending = program.ended() => break ending,
            () = &mut asked_to_stop, if !is_asked => is_asked = true,
            _ = deadlines.changed() => {}
        }
        let current = *deadlines.borrow_and_update();
        program.tell(match loss {
            // The next client may be running already, so there is no time for a clean end.
            Some(Loss::Taken) => Deadlines::default(),
            None if !is_asked => current,
            _ => current.stopping_now(),
        });
    };
    match loss.or((ending.was_stopped && !is_asked).then_some(Loss::Unrenewed)) {
        Some(loss) => {
            place.abandon().await;
            Err(Failure::from(loss).map_text(|text| format!("{text}, so the program was stopped")))
        }
        None => ending.result().and(place.leave().await),
    }
}
