//! Shows how far `export` and `import` have come: as a bar in a terminal, and otherwise as a line now and then.

use std::cell::Cell;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use quorate_undelete::Progress;

const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Writes to standard error.
pub(super) struct Meter {
    bar: ProgressBar,
    last_line: Cell<Instant>,
}

impl Meter {
    pub fn new() -> Self {
        let style = ProgressStyle::with_template("{msg:9} {bar:30} {pos}/{len} keys, {eta} left");
        let bar = ProgressBar::no_length().with_style(style.expect("the template is valid"));
        Self { bar, last_line: Cell::new(Instant::now()) }
    }

    /// Removes the bar, until the next step begins.
    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }
}

impl Progress for Meter {
    fn begin(&self, step: &'static str, keys: u64) {
        self.bar.reset();
        self.bar.set_length(keys);
        self.bar.set_message(step);
    }

    fn advance(&self, keys: u64) {
        self.bar.inc(keys);
        if self.bar.is_hidden() && self.last_line.get().elapsed() >= LINE_INTERVAL {
            self.last_line.set(Instant::now());
            eprintln!("{}: {} of {} keys", self.bar.message(), self.bar.position(), self.bar.length().unwrap_or(0));
        }
    }
}
