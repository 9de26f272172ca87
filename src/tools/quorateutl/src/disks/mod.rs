//! Runs a member's own code on files that must not change, or with a progress bar.

pub(crate) mod hooks;
pub(crate) mod overlay;
pub(crate) mod progress;
pub(crate) mod with_disk;
