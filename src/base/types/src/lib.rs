//! Ids, units, URLs and errors that several crates use.
//!
//! A type belongs here only if at least two crates name it. Limits are defined beside the code that enforces them.

mod auto_compaction;
mod duration;
mod error;
mod escaped_key;
mod human_bytes;
mod ids;
mod io_error;
pub mod lineage;
pub mod literal;
mod missing_feature;
pub mod number;
mod quoted;
pub mod secrets;
mod time_limits;
mod url;
pub mod usage;

pub use auto_compaction::AutoCompaction;
pub use duration::GoDuration;
pub use error::{Error, GrpcCode};
pub use escaped_key::escaped_key;
pub use human_bytes::HumanBytes;
pub use ids::{ClusterId, LeaseId, LogIndex, MemberId, Revision, Term};
pub use io_error::io_error_text;
pub use missing_feature::missing_feature;
pub use quoted::Quoted;
pub use time_limits::TimeLimits;
pub use url::{Scheme, Url};
