//! The key space and its history. Each write adds a row under a new revision, and old rows stay until a compaction
//! removes them. `apply` calls this module for writes, and `view` for reads.
//!
//! - **Write.** An entry that writes gets the next revision, `main`. Its writes are numbered by `sub`, from 0. `write`
//!   looks the key up in the [`index`], which gives the create revision and the version of the new row. It encodes the
//!   row (`encode`) and appends it to the pending rows. Readers see nothing of this until the entry is complete and a
//!   view is published.
//! - **Transaction.** `txn` makes several writes under one revision.
//! - **Read.** `range` finds the rows in the index, and reads them from memory or from the database.
//! - **Compaction.** Reads below the compacted revision are refused at once. The rows that no read can reach any more
//!   are deleted later, in slices (`compact`).

pub(crate) mod compact;
pub(crate) mod encode;
pub mod index;
pub(crate) mod range;
pub mod revision;
pub(crate) mod txn;
pub(crate) mod write;

use std::cell::Cell;

use self::index::KeyIndex;
use crate::rows::Rows;

/// All keys at one revision: those of a view, or those that an entry sees while it is applied.
#[derive(Clone, Copy)]
pub(crate) struct KeySnapshot<'a> {
    pub(crate) index: &'a KeyIndex,
    pub(crate) rows: &'a Rows,
    /// The current revision. Within an entry that has written something, this is the revision of that entry.
    pub(crate) revision: i64,
    /// Reads below this revision are refused; -1 if there was no compaction.
    pub(crate) compacted: i64,
    /// The bytes that the rows of an answer may still take; `None` for no limit. The cell is set to `None` when a row
    /// does not fit.
    pub(crate) room_bytes: Option<&'a Cell<Option<usize>>>,
}

impl<'a> KeySnapshot<'a> {
    /// The keys of this index, without a limit for answers.
    pub(crate) fn new(index: &'a KeyIndex, rows: &'a Rows, revision: i64, compacted: i64) -> Self {
        Self { index, rows, revision, compacted, room_bytes: None }
    }

    /// Reserves room for one row of an answer. False if the room is too small.
    fn take_room(&self, row_bytes: usize) -> bool {
        let Some(room_bytes) = self.room_bytes else { return true };
        room_bytes.set(room_bytes.get().and_then(|left| left.checked_sub(row_bytes)));
        room_bytes.get().is_some()
    }
}
