//! Cuts a failing run down to the steps that are needed for the failure.
//!
//! First the run is written as a scenario (`told`): its cluster, its load, and everything that was done to the world
//! and its members, each with its time. If the scenario fails like the run, lines, clients, members and settings are
//! removed from it as long as it still fails. The time between lines and after the last one is shortened, too. The
//! remaining scenario is minimal, as far as these trials can show. It is saved as a file, because a bare seed gives
//! another run when the code changes.
//!
//! Lines are removed by delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input",
//! 2002): halves are left out in turn, then quarters, and so on. Once other lines are gone, the scheduler may order the
//! events around a line differently. So a candidate also counts if it fails with one of the next few seeds.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::clock::SimTime;
use quorate_sim_world::net::machine_number;

use super::{Options, RunReport, page, run};
use crate::cluster::FORCE_NEW_CLUSTER;
use crate::scenario::Scenario;
use crate::timeline::{Deed, TimelineCall, TimelineLine, When};

/// The number of seeds with which a candidate is tried: its own and those after it.
const SEEDS_TRIED: u64 = 2;

/// The number of seeds with which the first scenario is tried. It is larger than `SEEDS_TRIED`, because without a first
/// failure nothing can be cut down.
const SEEDS_TRIED_FIRST: u64 = 12;

/// The result of cutting a run down.
#[derive(Clone, Debug)]
pub struct ShrunkRun {
    /// The scenario, which fails like the run.
    pub scenario: Arc<Scenario>,
    /// The report of the scenario's failing run.
    pub report: RunReport,
    /// The number of runs that were needed.
    pub tried: u64,
}

/// Cuts down the run `failed`, which had these `options`, in at most `runs_max` runs. Returns `None` if the run no
/// longer fails as a scenario: the failure then depends on timing that no line of a scenario can describe. Before each
/// run, `on_run` is called with the number of lines that are left.
pub fn shrink(options: &Options, failed: &RunReport, runs_max: u64, on_run: impl Fn(usize)) -> Option<ShrunkRun> {
    let mut shrinker = Shrinker { options, wanted: failed, runs_left: runs_max, best: None, on_run };
    // No scenario can ask a scripted test's questions, or keep faults while a quorum is judged. Each run that stands
    // still takes minutes, and leaves a busy thread behind.
    if failed.violations.first().is_some_and(|first| {
        [
            quorate_sim_oracle::checkers::SCRIPTED,
            quorate_sim_oracle::checkers::PROGRESS,
            quorate_sim_oracle::checkers::QUORUM_SERVES,
        ]
        .contains(&first.checker)
    }) || !shrinker.fails(told(failed)?, SEEDS_TRIED_FIRST)
    {
        return None;
    }
    // A removal in one round may allow other removals in the next.
    loop {
        let before = shrinker.best_scenario().clone();
        shrinker.drop_lines();
        shrinker.drop_clients();
        shrinker.drop_members();
        shrinker.drop_settings();
        shrinker.drop_thresholds();
        shrinker.shorten();
        if *shrinker.best_scenario() == before || shrinker.runs_left == 0 {
            break;
        }
    }
    let tried = runs_max - shrinker.runs_left;
    let (scenario, report) = shrinker.best?;
    Some(ShrunkRun { scenario, report, tried })
}

/// Writes a run as a scenario. `None` if it had no plan.
fn told(report: &RunReport) -> Option<Scenario> {
    let mut lines: Vec<_> = report.deeds.iter().map(|(at, deed)| line_at(*at, deed.clone())).collect();
    lines.push(line_at(SimTime::from_nanos((report.seconds * 1e9) as u64), Deed::Wait));
    lines.sort_by_key(|line| match line.when {
        When::At(at, _) | When::After(at, _) => at,
    });
    let checker = report.violations.first()?.checker;
    let (title, then) = (format!("Seed {} finds {checker}", report.seed), page::headline(checker).to_owned());
    Some(numbered(Scenario { title, then, lines, ..Scenario::clone(report.plan.as_ref()?) }))
}

/// False if `candidate`, which is a part of `whole`, would fail with a correct product, too. Such a failure must not
/// take the place of the real one.
pub fn is_fair(candidate: &Scenario, whole: &Scenario) -> bool {
    let is_missing = |word: &str| {
        word.starts_with('m')
            && machine_number(word).is_some_and(|number| number > candidate.members + candidate.spares)
    };
    let names_missing = |line: &TimelineLine| line.deed.to_string().split([' ', ',']).any(is_missing);
    // A forced start or a restore loses writes on purpose. The lines that tell the checkers so must stay as long as it does.
    let forces = |line: &TimelineLine| match &line.deed {
        Deed::Call { call: TimelineCall::Start(_, flags), .. } => {
            flags.iter().any(|flag| flag.name == FORCE_NEW_CLUSTER)
        }
        deed => matches!(deed, Deed::RestoreSnapshot { .. }),
    };
    let losses = |scenario: &Scenario| {
        scenario.lines.iter().filter(|line| matches!(line.deed, Deed::Lose(_) | Deed::DeclareLost(_))).count()
    };
    let hides_a_loss = candidate.lines.iter().any(forces) && losses(candidate) < losses(whole);
    !hides_a_loss && !candidate.lines.iter().any(names_missing)
}

fn line_at(at: SimTime, deed: Deed) -> TimelineLine {
    let at = Duration::from_nanos(at.as_nanos());
    TimelineLine { number: 0, when: When::At(at, at), maybe: false, needs: None, deed }
}

/// Gives each line the number that it has in the written file.
fn numbered(scenario: Scenario) -> Scenario {
    match crate::scenario::parse(&scenario.path, &scenario.to_string()) {
        Ok(read) => read,
        Err(trouble) => unreachable!("what is written is read: {trouble}\n{scenario}"),
    }
}

struct Shrinker<'a, F> {
    options: &'a Options,
    wanted: &'a RunReport,
    runs_left: u64,
    best: Option<(Arc<Scenario>, RunReport)>,
    on_run: F,
}

impl<F: Fn(usize)> Shrinker<'_, F> {
    fn best_scenario(&self) -> &Scenario {
        &self.best.as_ref().expect("the whole run fails").0
    }

    /// Runs `candidate` with up to `seeds` seeds. True if it fails like the original run; then it becomes the best
    /// scenario so far.
    fn fails(&mut self, candidate: Scenario, seeds: u64) -> bool {
        for seed in candidate.seed..candidate.seed + seeds {
            if self.runs_left == 0 {
                return false;
            }
            self.runs_left -= 1;
            (self.on_run)(candidate.lines.len());
            let scenario = Arc::new(numbered(Scenario { seed, ..candidate.clone() }));
            let options = Options { bug: self.options.bug, ..Options::of_scenario(Arc::clone(&scenario), seed) };
            let report = run(&options);
            let checkers =
                |report: &RunReport| -> Vec<_> { report.violations.iter().map(|found| found.checker).collect() };
            let wanted = checkers(self.wanted);
            if checkers(&report).iter().any(|checker| wanted.first() == Some(checker)) {
                self.best = Some((scenario, report));
                return true;
            }
        }
        false
    }

    /// Applies `change` to the best scenario so far, and keeps the result if it still fails.
    fn try_change(&mut self, change: impl FnOnce(&mut Scenario)) -> bool {
        let mut candidate = self.best_scenario().clone();
        change(&mut candidate);
        candidate != *self.best_scenario()
            && is_fair(&candidate, self.best_scenario())
            && self.fails(candidate, SEEDS_TRIED)
    }

    fn drop_lines(&mut self) {
        let mut parts = 2;
        loop {
            let count = self.best_scenario().lines.len();
            let size = count.div_ceil(parts).max(1);
            let mut start = 0;
            let mut dropped = false;
            while start < self.best_scenario().lines.len() {
                let end = (start + size).min(self.best_scenario().lines.len());
                if self.try_change(|scenario| drop(scenario.lines.drain(start..end))) {
                    dropped = true;
                } else {
                    start = end;
                }
            }
            if size == 1 || count == 0 || self.runs_left == 0 {
                return;
            }
            if !dropped {
                parts *= 2;
            }
        }
    }

    fn drop_clients(&mut self) {
        for client in 0..self.best_scenario().load.clients.len() {
            self.try_change(|scenario| scenario.load.clients[client] = None);
        }
        let last = self.best_scenario().load.clients.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
        self.try_change(|scenario| scenario.load.clients.truncate(last));
    }

    /// Tries fewer initial members, and then no spare machines. The numbers of spare machines follow theirs, so a
    /// line may then name another machine.
    fn drop_members(&mut self) {
        for members in [1, 3] {
            if members < self.best_scenario().members && self.try_change(|scenario| scenario.members = members) {
                break;
            }
        }
        self.try_change(|scenario| scenario.spares = 0);
    }

    fn drop_settings(&mut self) {
        self.try_change(|scenario| scenario.has_users = false);
        self.try_change(|scenario| scenario.has_tls = false);
        let mut index = 0;
        while index < self.best_scenario().settings.len() {
            if !self.try_change(|scenario| drop(scenario.settings.remove(index))) {
                index += 1;
            }
        }
    }

    /// Removes thresholds: first all of them, then smaller and smaller parts.
    fn drop_thresholds(&mut self) {
        let mut size = self.best_scenario().thresholds.len();
        while size > 0 {
            let mut start = 0;
            while start < self.best_scenario().thresholds.len() {
                let end = (start + size).min(self.best_scenario().thresholds.len());
                if !self.try_change(|scenario| drop(scenario.thresholds.drain(start..end))) {
                    start = end;
                }
            }
            size /= 2;
        }
    }

    /// Shortens the time after the last line, and then the time before each other line.
    fn shorten(&mut self) {
        for index in (0..self.best_scenario().lines.len()).rev() {
            for divisor in [8, 2] {
                let shortened = self.try_change(|scenario| {
                    let at = |line: &TimelineLine| match line.when {
                        When::At(at, _) => Some(at),
                        When::After(..) => None,
                    };
                    let before =
                        index.checked_sub(1).and_then(|before| at(&scenario.lines[before])).unwrap_or_default();
                    let Some(now) = at(&scenario.lines[index]) else { return };
                    let saved = now.saturating_sub(before) * (divisor - 1) / divisor;
                    for line in &mut scenario.lines[index..] {
                        if let When::At(from, to) = &mut line.when {
                            (*from, *to) = (from.saturating_sub(saved), to.saturating_sub(saved));
                        }
                    }
                });
                if shortened {
                    break;
                }
            }
        }
    }
}
