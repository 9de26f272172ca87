//! The redb file: its format and its tables, the transactions that write it, and the access to its pages.

pub(crate) mod backend;
pub(crate) mod cached_read;
pub(crate) mod cursor;
pub(crate) mod dense;
pub(crate) mod format;
pub(crate) mod gathered_pages;
pub(crate) mod job;
pub(crate) mod notes;
pub(crate) mod open;
pub(crate) mod own_pages;
pub(crate) mod pages;
pub(crate) mod sum;
pub(crate) mod tables;
