//! The key space and its history. Each write adds a row under a new revision, and old rows stay until a compaction
//! removes them.
//!
//! - **Write.** An entry that writes gets the next revision, `main`. Its writes are numbered by `sub`, from 0. `write`
//!   looks the key up in the [`index`], which gives the create revision and the version of the new row. It encodes the
//!   row (`encode`) and appends it to the pending rows. Readers see nothing of this until the entry is complete and a
//!   view is published.
//! - **Transaction.** `txn` makes several writes under one revision.
//! - **Read.** `range` finds the rows in the index, and reads them from memory or from the database.
//! - **Nobody waits for the disk on a reactor.** A read is first tried with what is in memory (`limits`), and repeated on
//!   a worker if that is not enough. An entry has a worker read what decides its effect (`lookahead`), and leaves what
//!   only its response needs to its caller (`unread`).
//! - **A large response is never whole.** The worker only lists its rows (`row_list`), and each is read as it is sent.
//! - **Compaction.** Reads below the compacted revision are refused at once. The rows that no read can reach any more
//!   are deleted later, in slices (`compact`).

pub(crate) mod apply_cost;
pub(crate) mod compact;
pub(crate) mod encode;
pub mod index;
pub(crate) mod limits;
pub(crate) mod lookahead;
pub(crate) mod range;
pub mod revision;
pub(crate) mod row_list;
pub(crate) mod txn;
pub(crate) mod unread;
pub(crate) mod write;

use bytes::Bytes;

use self::index::KeyIndex;
use self::limits::ReadLimits;
use self::revision::RowRevision;
use crate::error::StoreError;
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
    /// `None` for a read without limits.
    limits: Option<&'a ReadLimits>,
}

impl<'a> KeySnapshot<'a> {
    /// The keys of this index, without limits.
    pub(crate) fn new(index: &'a KeyIndex, rows: &'a Rows, revision: i64, compacted: i64) -> Self {
        Self { index, rows, revision, compacted, limits: None }
    }

    /// Calls `read` with these keys. `None` if it has exceeded `limits`: it has stopped early then, so neither its
    /// response nor its error means anything.
    pub(crate) fn within<A, E>(
        self,
        limits: ReadLimits,
        read: impl FnOnce(&KeySnapshot<'_>) -> Result<A, E>,
    ) -> Result<Option<A>, E> {
        let result = read(&KeySnapshot { limits: Some(&limits), ..self });
        if limits.is_exceeded() { Ok(None) } else { result.map(Some) }
    }

    /// A copy that another thread can read later.
    pub(crate) fn keep(&self) -> KeptKeys {
        let Self { index, rows, revision, compacted, .. } = *self;
        KeptKeys { index: index.clone(), rows: rows.clone(), revision, compacted }
    }

    /// Reserves room for one row of a response. False if the limits are exceeded.
    fn take_room(&self, row_bytes: usize) -> bool {
        self.limits.is_none_or(|limits| limits.take_room(row_bytes))
    }

    /// Counts keys that the read looks at. False if the limits are exceeded.
    fn take_keys(&self, count: usize) -> bool {
        self.limits.is_none_or(|limits| limits.take_keys(count))
    }

    /// The encoded `KeyValue` of a row. `None` if the limits are exceeded.
    fn row(&self, revision: RowRevision) -> Result<Option<Bytes>, StoreError> {
        match self.limits {
            Some(limits) if !limits.may_wait() => {
                Ok(self.rows.at_once(revision, &limits.cached).or_else(|| limits.exceed()))
            }
            _ => self.rows.get(revision).map(Some),
        }
    }
}

/// A [`KeySnapshot`] that owns its data. As long as it exists, it holds memory and pages like a view.
pub(crate) struct KeptKeys {
    index: KeyIndex,
    rows: Rows,
    revision: i64,
    compacted: i64,
}

impl KeptKeys {
    pub(crate) fn snapshot(&self) -> KeySnapshot<'_> {
        KeySnapshot::new(&self.index, &self.rows, self.revision, self.compacted)
    }
}
