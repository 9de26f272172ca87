//! Starts a run of a given kind in a world of its own.

use std::sync::Arc;

use super::observer::Observer;
use super::{Kind, Options, RunReport, play, thread};
use crate::cluster::settings;
use crate::{scripted, service};

pub(super) fn run(options: &Options, kind: Kind, observer: Option<Observer>) -> RunReport {
    let mut report = thread::run(options, async move |options, world: Arc<_>, log, notes| {
        let preset = match kind {
            Kind::Short | Kind::Long => None,
            Kind::Outages => Some(scripted::failover::preset(&world, true, |_| {})),
            Kind::Volumes => Some(scripted::volumes::preset()),
            Kind::Service => Some(service::preset(&world)),
            Kind::Scripted => Some(scripted::preset(&world)),
        };
        Box::pin(play(options, preset, world, log, notes, observer)).await
    });
    if kind == Kind::Scripted {
        // A scripted test reaches its marks on purpose. A soak demands them of runs with faults.
        report.marks.retain(|mark, _| mark.starts_with(settings::VARIED));
    }
    RunReport { kind: options.scenario.is_none().then_some(kind), ..report }
}

/// Plays the scripted test of a seed, whatever its kind is.
pub fn run_scripted(options: &Options) -> RunReport {
    run(options, Kind::Scripted, None)
}
