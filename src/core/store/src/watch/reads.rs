//! Hands the reads that need the disk to the hub's driver, which runs them on a worker. One read is out at a time.
//!
//! A read has the interests as they were when it began. That is enough, because no watcher that needs its events can
//! come meanwhile: a cursor only loses watchers, no cursor arrives, and a new watcher in step begins after the newest
//! revision.

use quorate_runtime::{invariant_in_tests, mark};

use super::gather::{Gathering, HistoryRead, HistoryReadOutcome};
use super::hub::WatchHub;
use crate::error::StoreError;
use crate::view::StoreReader;

/// The watchers for which a read is out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadFor {
    InStep,
    /// The cursor that `is_read_for`. It reads up to this revision at most.
    Cursor {
        until: i64,
    },
}

#[derive(Debug, Default)]
pub(super) struct HubReads {
    are_handed_out: bool,
    pub(super) leaves_previous: bool,
    out: Option<ReadFor>,
    untaken: Option<HistoryRead>,
}

impl HubReads {
    /// True if the hub reads the disk itself.
    pub(super) fn may_wait(&self) -> bool {
        !self.are_handed_out
    }

    pub(super) fn is_out(&self) -> bool {
        self.out.is_some()
    }

    pub(super) fn has_untaken(&self) -> bool {
        self.untaken.is_some()
    }

    /// Does nothing if another read is out. The hub then tries again when that one has ended.
    pub(super) fn hand_out(&mut self, watchers: ReadFor, gathering: Gathering<'_>) {
        if self.out.is_none() {
            mark!("watchers_wait_for_a_read");
            (self.out, self.untaken) = (Some(watchers), Some(gathering.for_later()));
        }
    }
}

impl WatchHub {
    /// From now on the hub does not read the disk. The caller must call [`WatchHub::take_read`] after each step.
    pub fn hand_out_reads(&mut self) {
        self.reads.are_handed_out = true;
    }

    /// From now on events may lack their previous values. The caller must get those from [`StoreReader::list_previous`].
    pub fn leave_previous_unread(&mut self) {
        self.reads.leaves_previous = true;
    }

    /// The read for which watchers wait, if there is a new one.
    pub fn take_read(&mut self) -> Option<HistoryRead> {
        self.reads.untaken.take()
    }

    /// The revision that the watchers in step lack until a read ends. Call it after a step.
    pub fn awaited_revision(&self, reader: &StoreReader) -> Option<i64> {
        (self.reads.is_out() && self.revision < reader.recent().revision).then_some(self.revision + 1)
    }

    /// Takes the outcome of the read that is out. Call [`WatchHub::step`] afterwards.
    pub fn finish_read(&mut self, reader: &StoreReader, outcome: HistoryReadOutcome) -> Result<(), StoreError> {
        invariant_in_tests!(self.reads.untaken.is_none(), "only a read that was taken has an outcome");
        match self.reads.out.take().expect("a read is out") {
            ReadFor::InStep => {
                self.tell_in_step(&outcome.0?);
                // Or the next read for the watchers in step would come first again.
                self.catch_up(reader, &reader.recent())
            }
            ReadFor::Cursor { until } => self.finish_turn(until, outcome.0),
        }
    }

    /// True if the hub's revision must stay: its next events are being read, or a cursor is about to reach it.
    pub(super) fn is_held_by_a_read(&self) -> bool {
        match self.reads.out {
            None => false,
            Some(ReadFor::InStep) => true,
            Some(ReadFor::Cursor { .. }) => self.cursors.iter().any(|cursor| cursor.is_read_for && cursor.is_arriving),
        }
    }
}
