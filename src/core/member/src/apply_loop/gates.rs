//! Takes the outcomes of applied proposals back to the tasks that wait for them: one message for each reactor and
//! batch.
//!
//! Waking a task on the same reactor costs next to nothing. Waking a task on another reactor costs a system call.
//! Worse, the other reactor would start working at the first wake-up, while the rest of the batch still arrives. It
//! would then write each response out with a system call of its own. So all outcomes for another reactor travel in one
//! message to a task there, its *gate*. The gate wakes all waiting tasks at once, and each connection has all its
//! responses when it writes.

use quorate_runtime::Rt;
use quorate_runtime::sync::mpsc;
use quorate_types::Error;

use crate::shared::messages::{OutcomeSender, ProposalOutcome};

/// An outcome, and the channel to the caller that waits for it.
type Delivery = (OutcomeSender, ProposalOutcome);

/// The gates of all reactors. Use it only on the reactor that has opened it.
#[derive(Debug)]
pub struct Gates {
    /// The gate of each reactor. `None` for the owner's own reactor, which needs no gate.
    gates: Vec<Option<Gate>>,
    /// Outcomes for tasks on the owner's own reactor.
    here: Vec<Delivery>,
}

#[derive(Debug)]
struct Gate {
    batches: mpsc::UnboundedSender<Vec<Delivery>>,
    next_batch: Vec<Delivery>,
}

impl Gates {
    /// Opens a gate on each other reactor. The gates close when this is dropped.
    pub fn open(rt: &Rt) -> Self {
        let here = rt.current_reactor();
        let gate = |reactor| {
            let (batches, mut arriving) = mpsc::unbounded_channel::<Vec<Delivery>>();
            rt.spawn_on(
                reactor,
                Box::new(move || {
                    Box::pin(async move {
                        while let Some(batch) = arriving.recv().await {
                            deliver(batch);
                        }
                    })
                }),
            );
            Gate { batches, next_batch: Vec::new() }
        };
        let gates = (0..rt.reactor_count()).map(|reactor| (reactor != here).then(|| gate(reactor))).collect();
        Self { gates, here: Vec::new() }
    }

    /// Keeps an outcome for a task on `reactor` until [`Gates::send_all`].
    pub fn keep(&mut self, reactor: usize, reply: OutcomeSender, outcome: ProposalOutcome) {
        match &mut self.gates[reactor] {
            Some(gate) => gate.next_batch.push((reply, outcome)),
            None => self.here.push((reply, outcome)),
        }
    }

    /// Replaces each kept outcome with `error`.
    pub(crate) fn fail_kept(&mut self, error: &Error) {
        let batches = self.gates.iter_mut().flatten().map(|gate| &mut gate.next_batch);
        for (_, outcome) in batches.chain([&mut self.here]).flatten() {
            *outcome = (*error).into();
        }
    }

    /// Sends all outcomes that were kept.
    pub fn send_all(&mut self) {
        // Other reactors come first, because their responses take longer to arrive.
        for gate in self.gates.iter_mut().flatten().filter(|gate| !gate.next_batch.is_empty()) {
            let batch = std::mem::take(&mut gate.next_batch);
            gate.next_batch.reserve(batch.len());
            // This fails only if the reactor has ended, and its tasks with it.
            let _ = gate.batches.send(batch);
        }
        deliver(self.here.drain(..));
    }
}

fn deliver(batch: impl IntoIterator<Item = Delivery>) {
    for (reply, outcome) in batch {
        // A caller that went away does not want its response.
        let _ = reply.send(outcome);
    }
}
