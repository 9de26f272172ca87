//! Locks the data directory of a stopped member, or writes a new one, and keeps the owner of its files.

pub(crate) mod files;
pub(crate) mod new_dir;
pub(crate) mod ownership;
pub(crate) mod stopped;
