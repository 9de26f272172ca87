//! The worlds in which each seed plays only one kind of run.

use std::sync::Arc;

use super::{Options, Report, play, report, thread};
use crate::preset::{Script, Setup};
use crate::world::World;

/// Plays the preset that `draw` makes. `command` is the one that repeats it.
fn run(options: &Options, command: &str, draw: impl FnOnce(&Arc<World>) -> (Setup, Script) + Send + 'static) -> Report {
    let played = thread::run(&Options { operations: 0, ..options.clone() }, async |options, world, log, deeds| {
        let preset = draw(&world);
        Box::pin(play(options, Some(preset), world, log, deeds, None)).await
    });
    let bug = options.bug.map_or_else(String::new, |bug| format!(" --bug {bug}"));
    let replay_command = format!("{} {command} --from {} --seeds 1{bug}", report::program(), options.seed);
    Report { replay_command, ..played }
}

/// Service runs: see [`crate::service`].
pub mod service {
    use crate::run::{Options, OtherWorld, Report};

    /// Plays only the service run of a seed.
    pub fn run(options: &Options) -> Report {
        super::run(options, "service", crate::service::preset)
    }

    /// A world in which each seed plays only its service run.
    pub fn world() -> OtherWorld {
        OtherWorld(std::sync::Arc::new(run))
    }
}

/// Recovery runs: see [`crate::recovery`].
pub mod recovery {
    use crate::run::{Options, OtherWorld, Report};

    /// Plays only the recovery run of a seed.
    pub fn run(options: &Options) -> Report {
        super::run(options, "recovery", crate::recovery::preset)
    }

    /// A world in which each seed plays only its recovery run.
    pub fn world() -> OtherWorld {
        OtherWorld(std::sync::Arc::new(run))
    }
}

/// Failover runs, which measure outages over many seeds.
pub mod outages {
    use crate::exams::failover::{self, Outcome};
    use crate::run::{Options, OtherWorld};

    /// The names under which these runs report violations.
    pub(crate) const CHECKS: [&str; 3] = [failover::OUTAGE, failover::ELECTIONS, failover::APPLIED_ONCE];

    /// A world in which each seed plays its trouble, and passes the outcome to `take`.
    pub fn world(fast_failover: bool, take: impl Fn(&Outcome) + Clone + Send + Sync + 'static) -> OtherWorld {
        OtherWorld(std::sync::Arc::new(move |options: &Options| {
            let take = take.clone();
            super::run(options, "outages", move |world| failover::preset(world, fast_failover, take))
        }))
    }
}

/// Volumes runs, in which an operator's mishaps strike any number of members.
pub mod volumes {
    use crate::run::{Options, OtherWorld, Report};

    pub(crate) fn run(options: &Options) -> Report {
        super::run(options, "volumes", |_| crate::exams::volumes::preset())
    }

    /// A world in which each seed plays only its volumes run.
    pub fn world() -> OtherWorld {
        OtherWorld(std::sync::Arc::new(run))
    }
}
