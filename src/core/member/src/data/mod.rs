//! What a member knows of its own data: the files, their lineage, a raised revision, and old forms of entries.

pub(crate) mod files;
pub(crate) mod lineage;
pub(crate) mod old_entries;
pub(crate) mod raise;
