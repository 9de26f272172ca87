//! How a member divides its memory limit. Each cache or buffer gets its usual size or its share, whichever is smaller.
//!
//! Each use has a share of its own, so that clients that do not read cannot stop writes. All shares can be full at once,
//! and then a quarter of the limit is left for the program, the key index, connections and the allocator.

/// A part of the memory limit, in 256ths: the MiB that it has under a limit of 256 MiB.
#[derive(Clone, Copy, Debug)]
pub struct Share(usize);

const WHOLE: usize = 256;

impl Share {
    /// The bytes of this share. Without a limit it has no end.
    pub fn of(self, limit_bytes: Option<usize>) -> usize {
        limit_bytes.map_or(usize::MAX, |bytes| bytes / WHOLE * self.0)
    }
}

/// Declares each share, with the number of times that a member has it, and asserts their sum.
macro_rules! shares {
    ($($(#[$doc:meta])* $visibility:vis $name:ident: $times:literal * $part:literal;)*) => {
        $($(#[$doc])* $visibility const $name: Share = Share($part);)*
        const _: () = assert!(0 $(+ $times * $name.0)* <= WHOLE / 4 * 3, "the shares leave a quarter of the limit");
    };
}

shares! {
    /// Large requests, large responses, and large messages of streams.
    pub(crate) IN_FLIGHT: 3 * 16;
    /// Requests that are small, or wait for memory.
    pub INTAKE: 1 * 24;
    /// Rows and pages of the database.
    pub(crate) CACHE: 1 * 24;
    /// Keys of the v2 API.
    pub(crate) V2_CACHE: 1 * 4;
    /// Applied rows that are not in the database yet, and those of the running flush.
    pub(crate) PENDING_ROWS: 2 * 8;
    /// The newest entries of the Raft log.
    pub(crate) LOG: 1 * 4;
    /// Entries that wait to be applied, and those that wait for the WAL.
    pub(crate) ENTRY_QUEUE: 2 * 12;
    /// Events that watch streams have not sent.
    pub(crate) WATCH_EVENTS: 1 * 8;
    /// Messages that wait for one peer. Writes go on only while a minority is slow, which is two of five members.
    pub(crate) PEER_QUEUE: 2 * 12;
    /// Changes that are not in the backup archive yet.
    pub(crate) ARCHIVE_BACKLOG: 1 * 16;
}

/// The keys of the one response at a time that exceeds its budget. It borrows from what the shares leave.
pub const KEYS_OF_ONE_RESPONSE: Share = Share(WHOLE / 3);
