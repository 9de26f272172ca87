//! Plays the volumes run of a seed, in which an operator's mishaps strike the volumes of any number of members.

use std::sync::Arc;

use quorate_runtime::{bug, mark};

use super::{Options, OtherWorld, Report, report, thread};
use crate::checkers::Violation;
use crate::exams::volumes::{self, LAST_COPY};

pub(crate) fn run(options: &Options) -> Report {
    let played = thread::run(options, async |options, world: Arc<_>, _, _| {
        bug::switch_to(options.bug);
        let violation = Box::pin(volumes::play(&world)).await.err().map(|what| Violation { checker: LAST_COPY, what });
        world.shut_down().await;
        let (hash, story, marks) = (world.trace.hash(), world.story(), mark::take());
        Report {
            hash,
            story,
            marks,
            bug_reached: bug::reached(),
            violations: Vec::from_iter(violation),
            ..Report::default()
        }
    });
    let bug = options.bug.map_or_else(String::new, |bug| format!(" --bug {bug}"));
    Report { replay_command: format!("{} volumes --from {} --seeds 1{bug}", report::program(), options.seed), ..played }
}

/// A world in which each seed plays only its volumes run.
pub fn world() -> OtherWorld {
    OtherWorld(Arc::new(run))
}
