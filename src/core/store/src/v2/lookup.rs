//! Keeps an entry about v2 keys from waiting for the disk on the apply loop's reactor.
//!
//! Such an entry reads nodes only at points where it can pause. If a page is missing there, a worker repeats the read, and
//! the entry continues at the same point.

use std::any::Any;

use super::nodes::Nodes;
use crate::database::cached_read;
use crate::error::StoreError;

/// What a read has found. Only the point that asked knows the type.
pub(crate) type Found = Box<dyn Any + Send>;

/// A read that may wait for the disk.
pub(crate) type WantedRead = Box<dyn FnOnce() -> Result<Found, StoreError> + Send>;

/// The read at which the entry under way has paused.
#[derive(Default)]
pub(crate) struct Lookup {
    /// If no worker takes it, it runs when the entry continues.
    pub(crate) wanted: Option<WantedRead>,
    pub(crate) found: Option<Found>,
}

impl Lookup {
    /// The result of `read`, if that needs no disk. Otherwise returns `None`: then the entry must pause, and call this
    /// again from the same point. `later` makes the same read for a worker.
    pub(super) fn read<T: Send + 'static, Later>(
        &mut self,
        nodes: &Nodes,
        read: impl FnOnce(&Nodes) -> Result<T, StoreError>,
        later: impl FnOnce() -> Later,
    ) -> Result<Option<T>, StoreError>
    where
        Later: FnOnce(&Nodes) -> Result<T, StoreError> + Send + 'static,
    {
        if let Some(wanted) = self.wanted.take() {
            self.found = Some(wanted()?);
        }
        if let Some(found) = self.found.take() {
            return Ok(Some(*found.downcast().expect("an entry continues at the read at which it has paused")));
        }
        let found = cached_read::without_waiting(|| read(nodes));
        if found.is_none() {
            quorate_runtime::mark!("v2_entry_waits_for_a_read");
            let (nodes, later) = (nodes.clone(), later());
            self.wanted = Some(Box::new(move || Ok(Box::new(later(&nodes)?) as Found)));
        }
        Ok(found)
    }
}
