//! The file descriptors of a machine. Each open file and each end of a connection takes one.

use std::io;
use std::sync::Arc;

use super::{Descriptor, MachineId, NetState, SimNet};

/// Linux's number for the error "too many open files".
const EMFILE: i32 = 24;

/// The descriptors of one machine.
#[derive(Default)]
pub(super) struct Descriptors {
    /// Each open descriptor is a clone of this one.
    first: Descriptor,
    limit: Option<usize>,
}

impl SimNet {
    /// Lets `machine` have at most `limit` open descriptors, like `ulimit -n`.
    pub fn limit_descriptors(&self, machine: MachineId, limit: usize) {
        self.state().machines.get_mut(&machine).expect("a known machine").descriptors.limit = Some(limit);
    }

    /// How many more descriptors `machine` can open.
    pub fn free_descriptors(&self, machine: MachineId) -> usize {
        self.state().machines[&machine].descriptors.free()
    }

    /// Opens a descriptor on `machine`, unless all are in use.
    pub(crate) fn descriptor(&self, machine: MachineId) -> io::Result<Descriptor> {
        self.state().descriptor(machine)
    }
}

impl NetState {
    pub(super) fn descriptor(&self, machine: MachineId) -> io::Result<Descriptor> {
        let descriptors = &self.machines[&machine].descriptors;
        if descriptors.free() > 0 { Ok(descriptors.first.clone()) } else { Err(io::Error::from_raw_os_error(EMFILE)) }
    }
}

impl Descriptors {
    fn free(&self) -> usize {
        self.limit.unwrap_or(usize::MAX).saturating_sub(Arc::strong_count(&self.first.0) - 1)
    }
}
