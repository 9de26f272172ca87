//! The memory that the watches of one reactor may use, and the size of a step.

/// Limits for the memory of a hub, and for the work of one step.
#[derive(Clone, Copy, Debug)]
pub struct WatchLimits {
    /// The number of responses that may wait on a stream. A watcher that needs one more stalls.
    pub stream_responses_max: usize,
    /// The size of the events that may wait on a stream, in bytes.
    pub stream_bytes_max: usize,
    /// The limit for all events of the hub and its siblings that still exist, in bytes. Above it, a stream gets a new
    /// response only if its queue is empty and its last take got nothing.
    pub held_bytes_max: usize,
    /// The maximum number of revisions in one response to a watcher that catches up. This is etcd's number.
    pub response_revisions_max: usize,
    /// A response to a watcher that catches up ends with the revision in which its events reach this size in bytes.
    pub response_bytes_max: usize,
    /// The number of watchers that share a cursor.
    pub cursor_watchers_max: usize,
    /// The number of rows that one step reads. The revision in which a step reaches this limit is still read
    /// completely.
    pub step_rows_max: usize,
    /// The size of the rows that one step keeps, in bytes. The revision in which a step reaches this limit is still
    /// read completely.
    pub step_bytes_max: usize,
    /// The number of events that one step sends, counted for each watcher. The revision in which a step reaches this
    /// limit is still read completely.
    pub step_told_max: usize,
}

impl Default for WatchLimits {
    fn default() -> Self {
        Self {
            stream_responses_max: 1024,
            stream_bytes_max: 8 << 20,
            held_bytes_max: 64 << 20,
            response_revisions_max: 1000,
            response_bytes_max: 2 << 20,
            cursor_watchers_max: 512,
            step_rows_max: 2000,
            step_bytes_max: 1 << 20,
            step_told_max: 10_000,
        }
    }
}
