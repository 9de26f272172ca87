//! Ids and counters. Each has its own type, so that the compiler finds mix-ups.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty), $format:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }

        impl From<$name> for $inner {
            fn from(value: $name) -> $inner {
                value.0
            }
        }
    };
}

number!(
    /// The id of a member; 0 means none. Displayed as lower-case hex without leading zeros, as in etcd.
    MemberId(u64), "{:x}"
);
number!(
    /// The id of a cluster. Displayed as lower-case hex without leading zeros.
    ClusterId(u64), "{:x}"
);
number!(
    /// A Raft term.
    Term(u64), "{}"
);
number!(
    /// A position in the Raft log. The first entry has index 1.
    LogIndex(u64), "{}"
);
number!(
    /// A revision of the key space. Each change raises it by 1, and an empty store has 1.
    Revision(i64), "{}"
);
number!(
    /// The id of a lease; 0 means none. Displayed as hex, as in etcd's tools.
    LeaseId(i64), "{:x}"
);

impl LogIndex {
    /// The next index.
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Revision {
    /// The next revision.
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl LeaseId {
    /// The id that means "no lease".
    pub const NONE: Self = Self(0);
}
