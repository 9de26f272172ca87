//! The places that keep an archive's objects: a directory, and a bucket of S3.

pub(crate) mod dir;
#[cfg(feature = "s3")]
mod http;
#[cfg(feature = "s3")]
mod key_source;
#[cfg(feature = "s3")]
pub(crate) mod s3;

use std::fmt::Debug;
use std::io;

use bytes::Bytes;
use quorate_runtime::BoxFuture;

/// No object is larger: a piece has 4 MiB and at most one more request.
pub(crate) const OBJECT_BYTES_MAX: usize = 1 << 30;

/// The kind of error for a read of an object in cold storage.
pub(crate) const COLD: io::ErrorKind = io::ErrorKind::Unsupported;

/// The kind of error for any call while a directory that has had an archive is empty.
pub(crate) const VANISHED: io::ErrorKind = io::ErrorKind::AddrNotAvailable;

/// A part of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Names, in order. There may be none although further pages follow.
    pub names: Vec<String>,
    /// The token of the next page, if there is one.
    pub next: Option<String>,
}

/// Keeps objects by their paths, such as `series/1-00c0ffee-8e9e`. A call that failed or was dropped may have had its
/// effect, or may still have it. The error of a store that asks for patience is `ResourceBusy`.
pub trait ObjectStore: Debug + Send + Sync {
    /// Stores an object durably. Readers see all of it or nothing.
    fn put(&self, path: String, object: Bytes) -> BoxFuture<'_, io::Result<()>>;

    /// Reads an object. The error is `NotFound` if there is none.
    fn get(&self, path: String) -> BoxFuture<'_, io::Result<Bytes>>;

    /// True if an object is in cold storage, from which it cannot be read before an operator has retrieved it.
    fn is_cold(&self, _path: String) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(async { Ok(false) })
    }

    /// A page of the names in `folder` that sort after `after`: the first one, or the one with this token.
    fn page(&self, folder: String, after: String, token: Option<String>) -> BoxFuture<'_, io::Result<Page>>;

    /// A page of the folders at the top of the archive.
    fn folders(&self, token: Option<String>) -> BoxFuture<'_, io::Result<Page>>;

    /// Removes an object. Succeeds if there is none.
    fn delete(&self, path: String) -> BoxFuture<'_, io::Result<()>>;

    /// Tells that the store has had an archive. A store that can be unmounted fails all calls while it has none.
    fn expect_objects(&self) {}

    /// Tries to remove an empty folder, if folders exist without objects.
    fn forget_folder(&self, _folder: String) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}
