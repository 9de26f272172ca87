//! The name of a row: the revision of its transaction, and the position of the write in that transaction. The index,
//! the pending rows and the database all find a row by this name.

use std::fmt;

use quorate_types::Revision;

/// Identifies one row, which is a value or a tombstone. Rows are ordered by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowRevision {
    /// The revision of the transaction.
    pub main: i64,
    /// The position of the write in its transaction, from 0.
    pub sub: u32,
}

impl RowRevision {
    /// The row of write number `sub` in the transaction with revision `main`.
    pub const fn new(main: i64, sub: u32) -> Self {
        Self { main, sub }
    }

    /// The first revision at which a reader can see this row. All writes of one transaction become visible together.
    pub const fn revision(self) -> Revision {
        Revision(self.main)
    }

    /// True if this row comes right after `last`, unless the transaction of `last` has further rows.
    pub(crate) fn follows(self, last: Self) -> bool {
        (self.main - last.main, self.sub) == (1, 0) || (self.main, self.sub) == (last.main, last.sub.wrapping_add(1))
    }
}

impl fmt::Display for RowRevision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.main, self.sub)
    }
}
