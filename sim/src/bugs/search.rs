//! Searches for a seeded bug: plays seeds with the bug switched on, until the expected checker reports it.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quorate_sim_oracle::checkers::{EXPECT, NO_PANIC, PROGRESS, Violation};
use quorate_sim_world::lock;

use super::Bug;
use crate::run::{Options, OtherWorld, RunReport, outages, service, soak};
use crate::scenario::{Scenario, SeededBug};
use crate::scripted::volumes::LAST_COPY;

/// The result of a search.
#[derive(Clone, Debug)]
pub struct BugSearch {
    /// The run in which the named checker reported the bug.
    pub caught: Option<RunReport>,
    /// The number of seeds up to and including that run, or of all seeds if the bug was not caught.
    pub seeds: u64,
    /// How often the product reached the `bug!` of this bug, in all runs together.
    pub reached: u64,
}

/// Runs the seeds 0, 1, … with the bug switched on, `jobs` at a time. Stops when the bug is caught, or after
/// `seeds_max` seeds.
pub fn search(bug: &Bug, seeds_max: u64, jobs: usize, on_report: impl Fn(&RunReport) + Sync) -> BugSearch {
    search_with(&options_for(bug), Some(bug.checker), seeds_max, jobs, |report| {
        on_report(report);
        report.violations.iter().any(|violation| violation.checker == bug.checker)
    })
}

/// Searches with the runs of a plain soak, which know nothing of the bug. Any checker or scripted test may catch it, in a
/// run that has reached it.
pub fn search_at_random(bug: &Bug, seeds_max: u64, jobs: usize, on_report: impl Fn(&RunReport) + Sync) -> BugSearch {
    search_with(&Options { bug: Some(bug.name), ..Options::new(0) }, None, seeds_max, jobs, |report| {
        on_report(report);
        // A run that has panicked has lost its count.
        !report.is_good() && (report.bug_reached > 0 || [NO_PANIC, PROGRESS].contains(&report.violations[0].checker))
    })
}

fn options_for(bug: &Bug) -> Options {
    let world = outages::CHECKS.contains(&bug.checker).then(|| outages::world(true, |_| {}));
    let world = world.or_else(|| crate::service::CHECKS.contains(&bug.checker).then(service::world));
    let world = world.or_else(|| (bug.checker == LAST_COPY).then(crate::run::volumes::world));
    let loses_data = crate::faults::lost_data::BUGS.contains(&bug.name);
    Options { bug: Some(bug.name), membership: bug.membership, loses_data, world, ..Options::new(0) }
}

/// Runs a scenario with a bug that it names, first with the seed of the scenario and then with the following ones.
/// Stops after `seeds_max` seeds, or when the bug is caught as the scenario says: by a checker, or by a line of the
/// scenario that fails. `world` plays the runs, if there is one.
pub fn search_in(
    world: Option<OtherWorld>,
    scenario: &Arc<Scenario>,
    bug: &SeededBug,
    seeds_max: u64,
    jobs: usize,
    on_report: impl Fn(&RunReport) + Sync,
) -> BugSearch {
    let options = Options { bug: Some(bug.name), world, ..Options::of_scenario(Arc::clone(scenario), scenario.seed) };
    search_with(&options, None, seeds_max, jobs, |report| {
        on_report(report);
        let notices = |violation: &Violation| {
            violation.checker == bug.caught_by
                || (violation.checker == EXPECT && violation.what.contains(&format!(": {}: ", bug.caught_by)))
        };
        report.violations.iter().any(notices)
    })
}

/// Skips the seeds that do not suit `check`.
fn search_with(
    options: &Options,
    check: Option<&str>,
    seeds_max: u64,
    jobs: usize,
    is_caught: impl Fn(&RunReport) -> bool + Sync,
) -> BugSearch {
    let reached = AtomicU64::new(0);
    let caught: Mutex<Option<RunReport>> = Mutex::default();
    let first = options.seed;
    let suits = |seed: &u64| check.is_none_or(|check| crate::service::suits_a_search(*seed, check));
    soak::each((first..first + seeds_max).filter(suits), jobs, options, |report| {
        reached.fetch_add(report.bug_reached, Ordering::Relaxed);
        if !is_caught(&report) {
            return ControlFlow::Continue(());
        }
        let mut caught = lock(&caught);
        if caught.as_ref().is_none_or(|other| report.seed < other.seed) {
            *caught = Some(report);
        }
        ControlFlow::Break(())
    });
    let caught = caught.into_inner().unwrap_or_else(PoisonError::into_inner);
    let seeds = caught.as_ref().map_or(seeds_max, |report| report.seed + 1 - first);
    BugSearch { caught, seeds, reached: reached.into_inner() }
}
