//! Gives a run its own thread and runtime, and turns a panic or a standstill there into a violation.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quorate_sim_oracle::checkers::{NO_PANIC, PROGRESS, Violation};
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::{World, lock};

use super::{Options, RunReport, panics};
use crate::log::LogCollector;
use crate::scenario::Scenario;
use crate::timeline::DeedLog;

/// A run stands still if its time has not moved at this many looks in a row. Counting looks leaves out the time in
/// which the process was stopped.
const LOOKS_MAX: u32 = 300;
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// What a run notes for its report as it goes, so that a panic does not lose it.
#[derive(Clone, Default)]
pub(super) struct Notes {
    pub deeds: DeedLog,
    pub plan: Arc<OnceLock<Arc<Scenario>>>,
}

/// Calls `play` in a new world.
pub(super) fn run(
    options: &Options,
    play: impl AsyncFnOnce(&Options, Arc<World>, &LogCollector, Notes) -> RunReport + Send + 'static,
) -> RunReport {
    run_watched(options, LOOK_INTERVAL, play)
}

fn run_watched(
    options: &Options,
    look_interval: Duration,
    play: impl AsyncFnOnce(&Options, Arc<World>, &LogCollector, Notes) -> RunReport + Send + 'static,
) -> RunReport {
    #[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "outside the simulated world")]
    let begin = std::time::Instant::now();
    let log = LogCollector::default();
    let world_slot: Arc<Mutex<Option<Arc<World>>>> = Arc::default();
    let (thread_options, thread_log, thread_slot) = (options.clone(), log.clone(), Arc::clone(&world_slot));
    let notes = Notes::default();
    let thread_notes = notes.clone();
    let (running, ended) = mpsc::channel();
    #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
    let thread = std::thread::spawn(move || {
        let _running = running;
        let log = thread_log.clone();
        let _logging = thread_log.install();
        let seed = thread_options.seed;
        panics::collect_here(seed);
        quorate_runtime::bug::switch_to(thread_options.bug);
        let runtime = madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
        let world_slot = thread_slot;
        runtime.block_on(async move {
            let world = World::new(seed);
            *lock(&world_slot) = Some(Arc::clone(&world));
            if thread_options.keep_trace {
                world.trace.keep_lines();
            }
            let report = play(&thread_options, Arc::clone(&world), &log, thread_notes).await;
            RunReport { panics: panics::collected(), trace_lines: world.trace.lines(), ..report }
        })
    });
    let failed = |checker, what| {
        let story = lock(&world_slot).as_ref().map(|world| world.story()).unwrap_or_default();
        RunReport {
            seconds: story.last().map_or(0.0, |(at, _)| at.as_nanos() as f64 / 1e9),
            violations: vec![Violation { checker, what }],
            story,
            ..RunReport::default()
        }
    };
    let time_of_run = || lock(&world_slot).as_ref().map(|world| world.trace.last_at()).unwrap_or_default();
    let mut report = match standstill(&ended, look_interval, time_of_run) {
        // Nothing can end the thread, so it is left behind.
        Some(at) => failed(PROGRESS, format!("time stands still after {at}: a task loops or blocks, and never waits")),
        None => thread.join().unwrap_or_else(|panic| failed(NO_PANIC, panics::text(&*panic))),
    };
    report.took = begin.elapsed();
    report.deeds = notes.deeds.all();
    report.plan = notes.plan.get().cloned();
    report.seed = options.seed;
    report.replay_command = options.replay_command();
    report.log_counts = log.counts();
    if !report.violations.is_empty() {
        report.log_lines = log.lines();
    }
    report
}

/// Waits until the sender of `ended` is dropped. If the time of the run stands still before that, returns it.
fn standstill(ended: &mpsc::Receiver<()>, interval: Duration, time_of_run: impl Fn() -> SimTime) -> Option<SimTime> {
    let (mut at, mut looks) = (time_of_run(), 0);
    while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let before = std::mem::replace(&mut at, time_of_run());
        looks = if at == before { looks + 1 } else { 0 };
        if looks == LOOKS_MAX {
            return Some(at);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn a_task_that_never_waits_ends_the_run_with_a_verdict() {
        let may_end = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&may_end);
        let report = run_watched(&Options::new(0), Duration::from_millis(1), async move |_, _, _, _| {
            while !seen.load(Ordering::Relaxed) {
                std::hint::spin_loop();
            }
            RunReport::default()
        });
        may_end.store(true, Ordering::Relaxed);
        assert_eq!(Vec::from_iter(report.violations.iter().map(|violation| violation.checker)), [PROGRESS]);
    }

    #[test]
    fn a_thread_without_a_collector_silences_no_line_of_a_run() {
        let is_logged = || tracing::event_enabled!(tracing::Level::INFO);
        let _logging = LogCollector::default().install();
        #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
        let other = std::thread::spawn(is_logged);
        assert!(!other.join().expect("it does not panic"));
        assert!(is_logged());
    }
}
