//! Tells on which machine the currently polled task runs. The product does not pass that on, so the runtime wraps each
//! task with its machine.

use std::cell::{Cell, OnceCell};
use std::pin::Pin;
use std::task::{Context, Poll};

use quorate_runtime::BoxFuture;

use crate::net::MachineId;

thread_local! {
    static MACHINE: Cell<Option<MachineId>> = const { Cell::new(None) };
    static AFTER_POLL: OnceCell<Box<dyn Fn(MachineId)>> = const { OnceCell::new() };
}

/// Calls `look` after each poll of a task in this simulation. A task or a timer for that would change the run.
pub fn after_each_poll(look: impl Fn(MachineId) + 'static) {
    AFTER_POLL.with(|slot| assert!(slot.set(Box::new(look)).is_ok(), "a simulation has one observer"));
}

/// The machine of the process whose task is polled now. `None` outside of such tasks.
pub fn machine() -> Option<MachineId> {
    MACHINE.get()
}

/// Wraps `task` so that [`machine`] returns `machine` while it is polled.
pub fn of(machine: MachineId, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    Box::pin(MachineTask { machine, task })
}

struct MachineTask {
    machine: MachineId,
    task: BoxFuture<'static, ()>,
}

impl Future for MachineTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        MACHINE.set(Some(self.machine));
        let poll = self.task.as_mut().poll(context);
        MACHINE.set(None);
        AFTER_POLL.with(|slot| slot.get().map(|look| look(self.machine)));
        poll
    }
}
