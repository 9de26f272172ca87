//! Reads what keys were before, and writes deleted keys back into a cluster. It uses only calls that etcd has too.
//!
//! The earlier state comes from a [`Past`]: the cluster's own history ([`Live`]), or a copy that the caller has made.
//! [`Deletions`] and [`Namespace::teardown`] find what was deleted there. [`Plan`] compares the earlier keys with the present
//! ones, [`Plan::write`] writes them, and [`Plan::deleted_again`] checks that they have stayed.
//!
//! [`export()`] writes a prefix of a [`Past`] to a file, and [`Import`] makes a prefix of a cluster equal to that file.
//! Unlike a [`Plan`], they hold only some pages of keys at a time.
//!
//! Each write is guarded by the revision that the plan has seen. So a write never replaces a value that the plan has not
//! shown, and may be repeated when its response is lost. Exception: a value that is too large for a transaction is checked
//! just before and after its write.

mod deletion;
mod export;
mod export_file;
mod guarded;
mod import;
mod import_leases;
mod import_locks;
mod import_revision;
mod kubernetes;
mod live;
mod namespace;
mod past;
mod plan;
mod stored;
mod write;

pub use deletion::{Deletion, Deletions};
pub use export::{Exported, Progress, export};
pub use export_file::{ExportFile, ExportHead};
pub use guarded::Written;
pub use import::{Comparison, Difference, Import, Imported, Obstacle, Sample};
pub use import_revision::Raise;
pub use live::{Live, Server};
pub use namespace::{EarlyDeletions, Namespace, Teardown};
pub use past::{Change, KeyRange, Past, Span, UndeleteError};
pub use plan::{Fate, Plan, Planned, Rules, Wanted};
pub use stored::{ArchivedPast, Origin, Reading, StoredPast, Window};
