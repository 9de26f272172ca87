//! The errors of this crate. `reader` and `cursor` return a `ReadError`, and `writer` returns a `WriteError`.

use std::io;
use std::path::{Path, PathBuf};

/// A file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The content of the file is invalid.
    #[error("{file}: page {page}: {what}: the file is damaged or not a bbolt file; it was not changed", file = file.display())]
    Invalid {
        /// The file.
        file: PathBuf,
        /// The page with the invalid content. 0 and 1 are the meta pages.
        page: u64,
        /// What is invalid.
        what: String,
    },
    /// The operating system returned an error.
    #[error("{file}: reading page {page} failed: {source}", file = file.display())]
    Io {
        /// The file.
        file: PathBuf,
        /// The first page that was to be read.
        page: u64,
        /// The error of the operating system.
        source: io::Error,
    },
}

impl ReadError {
    /// The error for invalid content in `page` of `file`. `what` describes the defect.
    pub(crate) fn invalid(file: &Path, page: u64, what: impl Into<String>) -> Self {
        Self::Invalid { file: file.to_path_buf(), page, what: what.into() }
    }
}

/// The given data cannot be stored in a file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// A key or a bucket name is not above the one before.
    #[error("bucket {bucket}: key {key} is not above the one before")]
    Order {
        /// The bucket name in printable form. Empty if `key` is itself a bucket name.
        bucket: String,
        /// The key in printable form.
        key: String,
    },
    /// bbolt allows neither empty keys, nor keys of more than 32 KiB, nor values of 2 GiB or more.
    #[error("a key of {key_bytes} bytes with a value of {value_bytes} bytes cannot be stored")]
    Size {
        /// The length of the key.
        key_bytes: usize,
        /// The length of the value.
        value_bytes: usize,
    },
    /// The lengths of the writer's data differ from the lengths that the planner got.
    #[error(
        "the plan has {planned_pages} pages with the root in page {planned_root}, but {pages} pages were written with the \
         root in page {root}: both passes must get the same pairs"
    )]
    Differs {
        /// The number of planned pages.
        planned_pages: u64,
        /// The planned page of the root.
        planned_root: u64,
        /// The number of written pages.
        pages: u64,
        /// The actual page of the root.
        root: u64,
    },
}
