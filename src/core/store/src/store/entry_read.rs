//! Gives the read for which an entry waits to a worker, and takes its result back.

use super::Store;
use crate::apply::SlicedEntry;
use crate::error::StoreError;
use crate::mvcc::lookahead::Lookahead;
use crate::v2::{Found, WantedRead};

/// The read for which an entry waits; see [`Store::take_entry_read`].
pub struct EntryRead(WantedRead);

/// The outcome of an [`EntryRead`], to be passed to [`Store::finish_entry_read`].
pub struct EntryReadOutcome(Result<Found, StoreError>);

impl EntryRead {
    /// Reads. Blocks on the disk.
    pub fn run(self) -> EntryReadOutcome {
        EntryReadOutcome(self.0())
    }
}

impl Store {
    /// The read for which the entry under way waits, if any. Run it on a thread that may block. Otherwise
    /// [`Store::resume`] does it.
    pub fn take_entry_read(&self) -> Option<EntryRead> {
        match &*self.under_way.as_ref()?.2 {
            SlicedEntry::Waiting { request, ahead: None, .. } => {
                let (keys, request) = (self.published.lock().snapshot().keep(), request.clone());
                Some(EntryRead(Box::new(move || Ok(Box::new(Lookahead::of(&keys.snapshot(), &request)?) as Found))))
            }
            SlicedEntry::V2(_) | SlicedEntry::V2Waiting(_) => {
                self.published.lock().v2.lookup.wanted.take().map(EntryRead)
            }
            SlicedEntry::Waiting { .. } | SlicedEntry::Keys { .. } => None,
        }
    }

    /// Takes the outcome of the read for which the entry waits. After an error the member must stop.
    pub fn finish_entry_read(&mut self, outcome: EntryReadOutcome) -> Result<(), StoreError> {
        let found = outcome.0.inspect_err(|_| self.poisoned = true)?;
        match self.under_way.as_mut().map(|(_, _, entry)| &mut **entry) {
            Some(SlicedEntry::Waiting { ahead, .. }) => {
                *ahead = Some(*found.downcast().expect("it has asked for that"))
            }
            Some(SlicedEntry::V2(_) | SlicedEntry::V2Waiting(_)) => self.published.lock().v2.lookup.found = Some(found),
            Some(SlicedEntry::Keys { .. }) | None => panic!("no entry waits for a read"),
        }
        Ok(())
    }
}
