//! How the user's program is run, and what became of it.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use super::journal::Journal;

/// How the program is run.
pub struct Invitation {
    /// The program and its arguments.
    pub command: Vec<OsString>,
    /// How long it may go on after the timeline.
    pub grace: Duration,
}

/// What became of the program in one run.
pub struct Visit {
    /// Its exit status as a shell tells it. `None` if the signals that stop it have ended it.
    pub status: Option<u8>,
    /// True if it ran until it got SIGTERM.
    pub was_stopped: bool,
    /// True if it has ended before the timeline did.
    pub left_early: bool,
    /// Lines of the timeline that found nothing to act on.
    pub notes: Vec<String>,
    pub journal: Journal,
    /// When the timeline began, in the time of the journal.
    pub began: Duration,
    /// The file with its output.
    pub log: PathBuf,
}
