//! Watches: tracks which client wants which keys from which revision on, and which events it still has to get. The
//! member (`watches` in `src/core/member`) runs one hub on each reactor.
//!
//! A [`WatchHub`] serves a number of streams of this member, and each stream has many watches. The hub is a state
//! machine. The member passes it the requests of clients and calls [`WatchHub::step`], in which the hub reads the
//! store. The responses of each stream stay in the hub until the member takes them.
//!
//! The store pushes no events. After each batch of entries the hub only gets a signal, and then reads the new rows from
//! the store itself. So applying an entry costs the same for any number of watches, and events for a client that does
//! not read are not kept in memory.
//!
//! Each watcher is in one of these states:
//!
//! - *In step*: it was sent all events up to the hub's revision. Each new revision that it wants becomes one response
//!   at once.
//! - *Waiting* for a cursor, because it starts in the past or has fallen behind.
//! - *Catching up*: a cursor (`catch_up`) reads the history for a group of watchers, from some revision to the current
//!   one. A response has up to 1000 revisions. At the current revision the group is in step.
//! - *Stalled*: too many responses wait on its stream. Nothing more is queued for it until the client has read. Then it
//!   waits for a cursor.
//! - *Compacted*: its next revision is compacted, and it was told so. It only keeps its id until the client cancels it.
//!
//! Invariants for each watcher:
//!
//! - I1: Responses are queued in rising order of revisions. Each revision is in one response, with all its events.
//! - I2: The watcher's next revision is the first one whose events are not queued. It rises only when a response is
//!   queued, or when the revisions in between have no event for this watcher.
//! - I3: A progress notification for a revision is queued only after all events up to that revision.
//!
//! | file | holds |
//! |---|---|
//! | `hub` | watchers, streams, and the events for watchers in step |
//! | `catch_up` | the cursors for all other watchers |
//! | `gather` `event` | reads rows and makes events |
//! | `reads` | hands reads that need the disk to a worker |
//! | `interests` `intervals` `slots` | finds the watchers of a key |
//! | `stream` | the ids and the queue of one stream |

mod catch_up;
mod event;
mod gather;
mod hub;
mod interests;
mod intervals;
mod limits;
mod reads;
mod slots;
mod stream;
#[cfg(test)]
mod tests;

pub use event::{Event, Events};
pub use gather::{HistoryRead, HistoryReadOutcome};
pub use hub::{NewWatch, StreamId, WatchCounts, WatchHub};
pub use limits::WatchLimits;
pub use stream::{HubResponse, Refusal};
