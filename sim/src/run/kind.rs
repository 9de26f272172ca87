//! Each seed plays one run. This module chooses its kind, and plays it.

use std::sync::Arc;

use super::observer::Observer;
use super::{Options, Report, play, thread};
use crate::world::dice::Dice;
use crate::world::settings;
use crate::{exams, recovery, service};

/// What a seed plays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A random run of a few calls, in which faults strike fast. It finds most for its time.
    Short,
    /// A random run with more calls, mostly through HTTP/2 and TLS.
    Long,
    /// See [`crate::exams`].
    Exam,
    /// See [`exams::failover`].
    Outages,
    /// See [`recovery`].
    Recovery,
    /// An operator's mishaps strike any number of members.
    Volumes,
    /// See [`service`].
    Service,
}

/// The percentage of seeds for each kind.
const SHARES: [(Kind, u64); 7] = [
    (Kind::Short, 83),
    (Kind::Long, 4),
    (Kind::Exam, 6),
    (Kind::Outages, 2),
    (Kind::Recovery, 1),
    (Kind::Volumes, 2),
    (Kind::Service, 2),
];

impl Kind {
    /// The kind of the run with these options. It is a random run if they replace any choice of the seed.
    pub fn of(options: &Options) -> Self {
        let Options { seed, bug, keep_trace, .. } = *options;
        let is_free = *options == Options { bug, keep_trace, ..Options::new(seed) };
        let shares = SHARES.iter().filter(|(kind, _)| is_free || kind.is_random());
        let lots = Vec::from_iter(shares.flat_map(|(kind, share)| std::iter::repeat_n(*kind, *share as usize)));
        *Dice::new(seed, "kind").pick(&lots)
    }

    /// True if [`Plan::draw`](super::Plan::draw) makes the plan of such a run.
    pub fn is_random(self) -> bool {
        matches!(self, Self::Short | Self::Long)
    }

    /// The name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Short => "short",
            Self::Long => "long",
            Self::Exam => "exam",
            Self::Outages => "outages",
            Self::Recovery => "recovery",
            Self::Volumes => "volumes",
            Self::Service => "service",
        }
    }
}

pub(super) fn run(options: &Options, kind: Kind, observer: Option<Observer>) -> Report {
    let mut report = thread::run(options, async move |options, world: Arc<_>, log, notes| {
        let preset = match kind {
            Kind::Short | Kind::Long => None,
            Kind::Outages => Some(exams::failover::preset(&world, true, |_| {})),
            Kind::Recovery => Some(recovery::preset(&world)),
            Kind::Volumes => Some(exams::volumes::preset()),
            Kind::Service => Some(service::preset(&world)),
            Kind::Exam => Some(exams::preset(&world)),
        };
        Box::pin(play(options, preset, world, log, notes, observer)).await
    });
    if kind == Kind::Exam {
        // An exam reaches its marks on purpose. A soak demands them of runs with faults.
        report.marks.retain(|mark, _| mark.starts_with(settings::VARIED));
    }
    Report { kind: options.scenario.is_none().then_some(kind), ..report }
}

/// Plays the exam of a seed, whatever its kind is.
pub fn examine(options: &Options) -> Report {
    run(options, Kind::Exam, None)
}
