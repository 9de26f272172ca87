//! The archive: a copy of a cluster's committed entries, with their times and with snapshots, in a directory or in a
//! bucket of S3. This crate writes it and reads it. It does not know what an entry means, or what a snapshot contains.
//!
//! An archive consists of *series*. A series is a chain of *pieces* without a gap, each with a range of entries, and one
//! or more snapshots at entries of that chain. So it has every state from its first snapshot to its last entry.
//!
//! - One cluster *owns* an archive. No other cluster writes or deletes there.
//! - An object's name says what it holds, and its checksum covers the name. Only the *head* of a series is ever replaced.
//! - Only committed entries are written. So two members that write at the same time write the same entries, and need no
//!   lock.
//! - Ids, indexes and terms do not identify a log: a restored or forced cluster uses them again. So a member continues a
//!   series only if a piece ends with the [`Fingerprint`] that its own log has there. Otherwise it begins a new series.
//! - Each series has the lineage of its log. Order and gaps are judged by index, and only within one lineage.
//! - Which of two lineages is the present one is recorded, as the *turns* of their series. No clock decides it.
//! - A write never waits for the archive. If entries are dropped before they were archived, a new series begins.
//! - A store may lose what it has accepted. So writers check what is really there, and readers name what is not.
//!
//! docs/format.md has the bytes.

mod archive;
mod backlog;
mod catalog;
mod choice;
mod encryption;
mod error;
mod flaws;
pub mod format;
#[cfg(feature = "s3")]
mod keys;
mod location;
pub mod names;
mod order;
mod owner;
mod records;
mod recovery;
mod stores;
#[cfg(test)]
mod tests;
pub mod times;
mod writer;

pub use archive::Archive;
pub use backlog::Backlog;
pub use catalog::{Catalog, Moment, Series};
pub use choice::Point;
#[cfg(feature = "encryption")]
pub use encryption::Encrypting;
pub use encryption::{Identities, Recipients, is_encrypted};
pub use error::ArchiveError;
pub use flaws::Flaw;
pub use format::{Fingerprint, Record, RecordKind};
#[cfg(feature = "s3")]
pub use keys::Keys;
pub use location::Location;
#[cfg(feature = "s3")]
pub use location::S3Location;
pub use owner::{Claimant, Identity, Owner};
pub use records::Records;
pub use recovery::Highest;
pub use stores::{ObjectStore, Page};
pub use writer::{ArchiveSettings, Archiver, Progress, SnapshotReading, Source};
