//! Tests of the hub on a real store: exact responses in golden scripts, random requests against a simple model, and
//! many watchers.

mod golden;
mod load;
mod twin;

use super::WatchLimits;

/// Limits so low that a few rows need several steps.
fn small_steps() -> WatchLimits {
    WatchLimits { cursor_watchers_max: 4, step_rows_max: 7, step_told_max: 20, ..WatchLimits::default() }
}
