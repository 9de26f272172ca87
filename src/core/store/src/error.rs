//! The errors of the store: those that are fatal for the member, and those that a client gets. The store's writer
//! returns a `StoreError`, and reads of a view return a `ReadError`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_types::Error;

/// The disk failed, or its data cannot be used.
///
/// Fatal: drop the store that returned it, and stop the member. Nothing was repaired.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The data in the file are missing, or are not what was written.
    #[error(
        "{file}: damaged: {what}. Nothing was changed or repaired. A member repairs this by itself if a majority runs. \
         Otherwise keep a copy of the file for examination; then restore this member from a snapshot, or remove it from the \
         cluster and add it again with an empty data directory",
        file = file.display()
    )]
    Damaged {
        /// The database file.
        file: PathBuf,
        /// The table and the key, and what is wrong there.
        what: String,
    },
    /// A later version of this program has written the file.
    #[error("{file}: format {found} is newer than this program's ({known}): start a newer quorate", file = file.display())]
    Format {
        /// The database file.
        file: PathBuf,
        /// The format number in the file.
        found: u32,
        /// The newest format number that this version supports.
        known: u32,
    },
    /// The snapshot file does not contain a valid state.
    #[error(
        "{file}: not a valid snapshot: {what}. The file was not changed, and no database was created from it. Take or \
         send the snapshot again",
        file = file.display()
    )]
    Snapshot {
        /// The snapshot file.
        file: PathBuf,
        /// The bucket and the key, or the page, and what is wrong there.
        what: String,
    },
    /// The log or a snapshot contains state that this version does not support. That entry or snapshot was not applied;
    /// all entries before it were.
    #[error(
        "{what}. This version cannot apply that, and without it the data of this member would differ from those of the \
         others. Start a version that supports it with this data directory, or remove this member from the cluster and \
         add another one"
    )]
    Unsupported {
        /// The entry or snapshot, and its unsupported content.
        what: String,
    },
    /// The operating system returned an error for a read, a write or a sync.
    #[error("{file}: {action} failed: {source}", file = file.display())]
    Io {
        /// The file or directory.
        file: PathBuf,
        /// The attempted action.
        action: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// redb returned another error.
    #[error("{file}: {action} failed: {source}", file = file.display())]
    Database {
        /// The database file.
        file: PathBuf,
        /// The attempted action.
        action: &'static str,
        /// The error of redb.
        source: Box<redb::Error>,
    },
    /// The store was dropped, and a view of it was read afterwards. The data are not damaged.
    #[error("{file}: the database was closed", file = file.display())]
    Closed {
        /// The database file.
        file: PathBuf,
    },
    /// An earlier call failed, so the state in memory may be wrong.
    #[error("an earlier operation of the store failed: restart the member")]
    Poisoned,
}

impl StoreError {
    /// True if the content of the file is wrong, so that another copy of the state would help.
    pub fn is_damage(&self) -> bool {
        use redb::Error as Redb;
        match self {
            Self::Database { source, .. } => matches!(
                **source,
                Redb::TableDoesNotExist(_)
                    | Redb::TableIsMultimap(_)
                    | Redb::TableTypeMismatch { .. }
                    | Redb::TypeDefinitionChanged { .. }
                    // A changed key beside the place of an insertion, and a changed version in the header.
                    | Redb::UnorderedKey
                    | Redb::UpgradeRequired(_)
            ),
            other => matches!(other, Self::Damaged { .. }),
        }
    }

    /// True if redb only refuses because another call has failed, which has the reason.
    pub fn follows_another(&self) -> bool {
        matches!(self, Self::Database { source, .. } if matches!(**source, redb::Error::PreviousIo))
    }

    /// Converts an error that redb returned for `action`. Reports of damage become [`StoreError::Damaged`], and errors
    /// of the disk [`StoreError::Io`].
    pub(crate) fn database(file: &Path, action: &'static str, error: impl Into<redb::Error>) -> Self {
        let file = file.to_path_buf();
        match error.into() {
            redb::Error::Corrupted(what) => Self::Damaged { file, what: format!("{action}: {what}") },
            redb::Error::Io(source) if source.kind() == io::ErrorKind::InvalidData => {
                Self::Damaged { file, what: format!("{action}: not a database ({source})") }
            }
            redb::Error::Io(source) if source.kind() == io::ErrorKind::UnexpectedEof => {
                Self::Damaged { file, what: format!("{action}: the file is cut short ({source})") }
            }
            redb::Error::Io(source) => Self::Io { file, action, source },
            redb::Error::DatabaseClosed => Self::Closed { file },
            source => Self::Database { file, action, source: Box::new(source) },
        }
    }

    /// Wraps an error that the operating system returned for `action` on `file`.
    pub(crate) fn io(file: &Path, action: &'static str, source: io::Error) -> Self {
        Self::Io { file: file.to_path_buf(), action, source }
    }

    /// The error for damage in `file`. `what` says where it is and what is wrong.
    pub(crate) fn damaged(file: &Path, what: impl Into<String>) -> Self {
        Self::Damaged { file: file.to_path_buf(), what: what.into() }
    }
}

/// A failed read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The request is invalid. The client gets this error.
    #[error(transparent)]
    Refused(#[from] Error),
    /// The stored data are damaged. The member must stop.
    #[error(transparent)]
    Damaged(StoreError),
    /// The store was closed after the view was taken, because the member has stopped.
    #[error(transparent)]
    Closed(StoreError),
}

impl From<StoreError> for ReadError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Closed { .. } => Self::Closed(error),
            error => Self::Damaged(error),
        }
    }
}

/// The name of a store's file, shared by everything that may report it in an error.
pub(crate) type FileName = Arc<Path>;

/// Calls `work`, which reads or writes the database, and turns a panic into an error.
///
/// redb verifies the checksums of its pages only after an unclean stop. So it may panic if a page is damaged. Such a
/// panic is reported as damage.
pub(crate) fn guarded<T>(
    file: &Path,
    action: impl std::fmt::Display,
    work: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    // A panic can leave only the handles of the database in an inconsistent state. They are not used after an error.
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("no message");
        Err(StoreError::damaged(file, format!("{action}: redb panicked over the content of the file ({text})")))
    })
}
