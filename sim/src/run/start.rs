//! Starts a run of a given kind in a world of its own.

use std::sync::Arc;

use super::observer::Observer;
use super::{Kind, Options, RunReport, play, thread};
use crate::world::settings;
use crate::{exams, recovery, service};

pub(super) fn run(options: &Options, kind: Kind, observer: Option<Observer>) -> RunReport {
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
    RunReport { kind: options.scenario.is_none().then_some(kind), ..report }
}

/// Plays the exam of a seed, whatever its kind is.
pub fn examine(options: &Options) -> RunReport {
    run(options, Kind::Exam, None)
}
