//! Tells on which machine the currently polled task runs. The log collector (`run::log`) and `thresholds` need the
//! machine, but the product does not pass it to them. So the runtime (`runtime`) wraps each task with its machine.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll};

use quorate_runtime::BoxFuture;

use crate::world::net::MachineId;

thread_local! {
    static MACHINE: Cell<Option<MachineId>> = const { Cell::new(None) };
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
        poll
    }
}
