//! Plays the recovery run of a seed: see [`crate::recovery`].

use std::sync::Arc;

use quorate_runtime::{bug, mark};

use super::{Options, OtherWorld, Report, report, thread};
use crate::recovery;

/// Plays only the recovery run of a seed.
pub fn run(options: &Options) -> Report {
    let played = thread::run(options, async |options, world: Arc<_>, _, _| {
        bug::switch_to(options.bug);
        let violations = Box::pin(recovery::play(&world)).await;
        world.shut_down().await;
        let (hash, story, marks) = (world.trace.hash(), world.story(), mark::take());
        Report { hash, story, marks, bug_reached: bug::reached(), violations, ..Report::default() }
    });
    let bug = options.bug.map_or_else(String::new, |bug| format!(" --bug {bug}"));
    Report {
        replay_command: format!("{} recovery --from {} --seeds 1{bug}", report::program(), options.seed),
        ..played
    }
}

/// A world in which each seed plays only its recovery run.
pub fn world() -> OtherWorld {
    OtherWorld(Arc::new(run))
}
