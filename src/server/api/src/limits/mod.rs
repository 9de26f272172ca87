//! Limits on the memory, the disk space and the time that a client's messages may take.

pub(crate) mod arrival;
pub(crate) mod elements;
pub(crate) mod hold;
pub(crate) mod intake;
pub(crate) mod large_response;
pub(crate) mod memory_budget;
pub(crate) mod outlet;
pub(crate) mod pace;
pub(crate) mod spool;
pub(crate) mod stream_pieces;
pub(crate) mod turns;
pub(crate) mod unread;
pub(crate) mod windows;
