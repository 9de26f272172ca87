//! The v2 store: files and directories, as clients of etcd 2 use them. It exists beside the keys of the v3 API, and
//! shares nothing with them but the log and the database. The store's `apply` passes it the v2 entries. The member
//! reads and watches it through `View` and `StoreReader`.
//!
//! **Writes** are entries of the log, in the form of etcd's v2 requests. `apply` changes the state for them, and
//! `removal` removes directories and keys that have expired. Each change gets an *index* from one counter for all keys.
//! Paths include etcd's internal prefix: clients' keys are below `/1`, and the users of the v2 API below `/2`.
//!
//! **Nodes** are rows of the database, ordered by level and path (`path`), so one scan lists the content of a
//! directory. Memory holds only the changes that are not in the database yet (`nodes`, `overlay`), and the most
//! recently written rows (`recent`). An entry pauses while a worker reads others (`lookup`).
//!
//! **Watchers** (`watch`) get an event when the state that contains the change is published. The last 1,000 events are
//! kept for watches that begin in the past (`history`).
//!
//! **Time**: keys expire by a time that the log carries (`clock`).
//!
//! **Conversion**: the v2 keys of a stopped etcd are rebuilt from its last Raft snapshot and its log (`etcd`).

mod admission;
mod apply;
mod checks;
mod clock;
mod error;
mod etcd;
mod event;
mod history;
mod listing;
mod lookup;
mod nodes;
mod overlay;
mod path;
mod recent;
mod record;
mod removal;
mod snapshot;
mod state;
mod statistics;
mod tables;
mod watch;

pub(crate) use self::admission::V2Admission;
pub use self::apply::{READERS_PATH, V2Outcome, is_in_reach};
pub(crate) use self::apply::{V2Progress, cost_bytes, may_stop_halfway};
pub use self::error::{Error, ErrorCode};
pub use self::etcd::{V2File, V2Keys, V2Replay};
pub use self::event::{Action, Event, Node};
pub use self::listing::{ListingStep, V2Listing};
pub(crate) use self::lookup::{Found, WantedRead};
pub(crate) use self::nodes::DurableNodes;
pub use self::path::LEVELS_MAX;
pub(crate) use self::removal::Removal;
pub(crate) use self::snapshot::{V2Import, V2Snapshot, count_pair};
pub use self::state::{V2Content, V2ReadError, V2Time};
pub(crate) use self::state::{V2Flush, V2State, V2View};
pub use self::statistics::Statistics;
pub(crate) use self::tables::{copy, open_nodes, restore, verify};
pub use self::watch::V2Watcher;
