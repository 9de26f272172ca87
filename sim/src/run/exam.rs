//! Lets a seed sit its exam before its plan is played.

use std::sync::Arc;

use super::observer::Observer;
use super::{Options, Report, play, recovery, service, thread};
use crate::exams;

pub(super) fn and_then_play(options: &Options, observer: Option<Observer>) -> Report {
    let has_exam = options.scenario.is_none() && options.fault.is_none() && !options.loses_data;
    let mut exam = if has_exam { examine(options) } else { Report::default() };
    let is_plain = !options.membership && !options.unsafe_no_fsync;
    // Of ten seeds, one also plays a failover run, one a recovery run, one a volumes run, and one a service run.
    if has_exam && is_plain && exam.is_good() && [2, 4, 7, 9].contains(&(options.seed % 10)) {
        let further = match options.seed % 10 {
            2 => (super::outages::world(true, |_| {}).0)(options),
            4 => recovery::run(options),
            7 => super::volumes::run(options),
            _ => service::run(options),
        };
        exam =
            Report { took: exam.took + further.took, bug_reached: exam.bug_reached + further.bug_reached, ..further };
    }
    // With a seeded bug the run goes on, because the checker that must find the bug may come later.
    if !exam.violations.is_empty() && options.bug.is_none() {
        return exam;
    }
    let mut report = thread::run(options, async |options, world, log, deeds| {
        Box::pin(play(options, None, world, log, deeds, observer)).await
    });
    report.took += exam.took;
    report.bug_reached += exam.bug_reached;
    for (mark, count) in exam.marks {
        *report.marks.entry(mark).or_default() += count;
    }
    report.violations.extend(exam.violations);
    report.panics.extend(exam.panics);
    report
}

/// Plays only the exam of a seed.
pub fn examine(options: &Options) -> Report {
    let played = thread::run(options, async |options, world: Arc<_>, log, deeds| {
        let (preset, options) =
            (exams::preset(&world), Options { operations: 0, membership: false, ..options.clone() });
        Box::pin(play(&options, Some(preset), world, log, deeds, None)).await
    });
    // A soak demands its marks of random runs.
    Report { marks: Default::default(), ..played }
}
