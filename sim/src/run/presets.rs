//! The worlds in which each seed plays only one kind of run.

use super::{Kind, Options, RunReport, report, start};

/// Lets `report` name the `command` that repeats its run.
fn repeated_by(command: &str, options: &Options, report: RunReport) -> RunReport {
    let bug = options.bug.map_or_else(String::new, |bug| format!(" --bug {bug}"));
    let replay_command = format!("{} {command} --from {} --seeds 1{bug}", report::program(), options.seed);
    RunReport { replay_command, ..report }
}

fn run(options: &Options, kind: Kind) -> RunReport {
    repeated_by(kind.name(), options, start::run(options, kind, None))
}

/// Service runs: see [`crate::service`].
pub mod service {
    use crate::run::{Options, OtherWorld, RunReport};

    /// Plays only the service run of a seed.
    pub fn run(options: &Options) -> RunReport {
        super::run(options, super::Kind::Service)
    }

    /// A world in which each seed plays only its service run.
    pub fn world() -> OtherWorld {
        OtherWorld(std::sync::Arc::new(run))
    }
}

/// Failover runs, which measure outages over many seeds.
pub mod outages {
    use crate::run::{Kind, Options, OtherWorld, RunReport, play, thread};
    use crate::scripted::failover::{self, Outcome};

    /// The names under which these runs report violations.
    pub(crate) const CHECKS: [&str; 3] = [failover::OUTAGE, failover::ELECTIONS, failover::APPLIED_ONCE];

    /// A world in which each seed plays its trouble, and passes the outcome to `take`.
    pub fn world(fast_failover: bool, take: impl Fn(&Outcome) + Clone + Send + Sync + 'static) -> OtherWorld {
        OtherWorld(std::sync::Arc::new(move |options: &Options| {
            let take = take.clone();
            let played = thread::run(options, async move |options, world, log, notes| {
                let preset = failover::preset(&world, fast_failover, take);
                Box::pin(play(options, Some(preset), world, log, notes, None)).await
            });
            super::repeated_by(Kind::Outages.name(), options, RunReport { kind: Some(Kind::Outages), ..played })
        }))
    }
}

/// Volumes runs, in which an operator's mishaps strike any number of members.
pub mod volumes {
    use crate::run::{Options, OtherWorld, RunReport};

    pub(crate) fn run(options: &Options) -> RunReport {
        super::run(options, super::Kind::Volumes)
    }

    /// A world in which each seed plays only its volumes run.
    pub fn world() -> OtherWorld {
        OtherWorld(std::sync::Arc::new(run))
    }
}
