//! Why an archive cannot be used.

use std::io;

use quorate_types::io_error_text;

/// Why an archive cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The directory or the bucket has refused a call, or has not responded.
    #[error("cannot {action} {name} in the archive: {}", io_error_text(.source))]
    Store {
        /// The call.
        action: &'static str,
        /// The object or the folder.
        name: String,
        /// The cause.
        source: io::Error,
    },
    /// An object does not have the bytes that were written, or has a newer format.
    #[error("{name} in the archive {what}")]
    Damaged {
        /// The object.
        name: String,
        /// What is wrong with it, as the rest of a sentence.
        what: String,
    },
    /// No given private key opens an object.
    #[error("{name} in the archive {what}")]
    Encrypted {
        /// The object.
        name: String,
        /// What is needed, as the rest of a sentence.
        what: String,
    },
    /// No piece has these entries.
    #[error("a piece of the archive is missing: none has the entries {first} to {last}")]
    Missing {
        /// The first missing entry.
        first: u64,
        /// The last missing entry.
        last: u64,
    },
    /// Two objects of one series are from different logs.
    #[error("two clusters have written to one series: {name} contradicts the others at entry {index}")]
    Forked {
        /// The first entry that differs.
        index: u64,
        /// One of the objects.
        name: String,
    },
    /// The archive does not have what was asked for. The text says why, and what is possible.
    #[error("{0}")]
    Refused(String),
}

impl ArchiveError {
    /// True if the archive's content is wrong, so that it is useless to try again.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Missing { .. } | Self::Forked { .. })
    }
}
