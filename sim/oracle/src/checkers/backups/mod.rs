//! The checkers of what an archive, a backup or a conversion keeps.

pub(super) mod archive;
pub(super) mod archive_claims;
pub(super) mod carried_over;
