//! Reads the logs of the members of an etcd or Quorate cluster, and works out what happened and why.
//!
//! A [`Reader`] takes the files, and [`Reader::explain`] returns a [`ClusterLogs`]. That is shown as text, as JSON or as a
//! page, and the simulator makes a scenario of it.
//!
//! | module | its step |
//! |---|---|
//! | `read` | bytes become lines, and lines become events; `read/phrases.rs` has all messages that are understood, and other warnings are kept as they are |
//! | `identity` `clones` | who wrote each line, and who belongs to the cluster |
//! | `order` `clocks` | one order of time for each member, and then for all |
//! | `lives` `leaders` | who ran when, and who led |
//! | `causes` | the harm, what went wrong, and which of that did the harm |
//! | `show` | the answers |
//!
//! ```
//! let log = "2024-05-06 07:08:09.000000 W | wal: sync duration of 4.2s, expected less than 1s\n";
//! let mut reader = quorate_explain::Reader::default();
//! reader.read("db1.log", &mut log.as_bytes());
//! let logs = reader.explain(None).unwrap();
//! assert_eq!(logs.cause().unwrap().cause.name(), "slow-disk");
//! ```

mod causes;
mod clocks;
mod clones;
mod cluster_logs;
mod event;
mod identity;
mod leaders;
mod lives;
mod member;
mod order;
mod read;
mod show;
mod steps;
mod window;
mod words;

pub use causes::{Cause, Finding, Harm, Incident, Reach, Trouble, Verdict};
pub use cluster_logs::ClusterLogs;
pub use event::{Ending, Id, Micros, SECOND};
pub use leaders::Election;
pub use member::{Down, Exit, Member, Proof, Standing};
pub use read::{Error, LogFile, Reader, Unplaced};
pub use window::When;
pub use words::{count, span};
