//! Gives a run its own thread and runtime, and turns a panic there into a violation.

use std::sync::{Arc, Mutex};

use super::{LogCollector, NO_PANIC, Options, Report, panics};
use crate::checkers::Violation;
use crate::timeline::DeedLog;
use crate::world::{World, lock};

/// Calls `play` in a new world.
pub(super) fn run(
    options: &Options,
    play: impl AsyncFnOnce(&Options, Arc<World>, &LogCollector, DeedLog) -> Report + Send + 'static,
) -> Report {
    #[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "outside the simulated world")]
    let begin = std::time::Instant::now();
    let log = LogCollector::default();
    let world_slot: Arc<Mutex<Option<Arc<World>>>> = Arc::default();
    let (thread_options, thread_log, thread_slot) = (options.clone(), log.clone(), Arc::clone(&world_slot));
    let deeds = DeedLog::default();
    let thread_deeds = deeds.clone();
    #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
    let thread = std::thread::spawn(move || {
        let log = thread_log.clone();
        let _logging = tracing::subscriber::set_default(thread_log);
        let seed = thread_options.seed;
        panics::collect_here(seed);
        let runtime = madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
        let world_slot = thread_slot;
        runtime.block_on(async move {
            let world = World::new(seed);
            *lock(&world_slot) = Some(Arc::clone(&world));
            if thread_options.keep_trace {
                world.trace.keep_lines();
            }
            let report = play(&thread_options, Arc::clone(&world), &log, thread_deeds).await;
            Report { panics: panics::collected(), trace_lines: world.trace.lines(), ..report }
        })
    });
    let mut report = match thread.join() {
        Ok(report) => report,
        Err(panic) => {
            let world = lock(&world_slot);
            let story = world.as_ref().map(|world| world.story()).unwrap_or_default();
            Report {
                seconds: story.last().map_or(0.0, |(at, _)| at.as_nanos() as f64 / 1e9),
                violations: vec![Violation { checker: NO_PANIC, what: panics::text(&*panic) }],
                story,
                ..Report::default()
            }
        }
    };
    report.took = begin.elapsed();
    report.deeds = deeds.all();
    report.seed = options.seed;
    report.replay_command = options.replay_command();
    report.log_counts = log.counts();
    if !report.violations.is_empty() {
        report.log_lines = log.lines();
    }
    report
}
