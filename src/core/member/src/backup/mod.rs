//! Backups that need only the data directory, as `etcdctl backup` made them. `quorateutl backup` calls the tool's side
//! of this module, and `background` spawns the member's side.
//!
//! A tool cannot copy the database of a running member, because each flush reuses pages of the file. So the member
//! writes a snapshot for it:
//!
//! 1. The tool creates an empty file in the data directory and keeps it open (`request`). It needs only the permission
//!    to create that file: no URL, certificate or login.
//! 2. The member opens the file, removes its name, and writes the snapshot into it (`responder`). The file has no name
//!    now, so no crash of either process leaves it behind.
//! 3. The tool makes a data directory from the snapshot (`new_cluster`). The directory gets new ids, so its member and
//!    the members of the old cluster refuse each other (scenario F-05 in `scenarios/CATALOGUE.md`).

mod new_cluster;
mod request;
mod request_file;
mod responder;

pub use new_cluster::Backup;
pub use request::{SnapshotRequest, SnapshotRequestError};
pub(crate) use responder::BackupResponder;
