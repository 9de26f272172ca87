//! Searches a change of settings with which a scenario keeps its budget. It tries small changes first.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use quorate_explain::count;
use quorate_sim::cluster::settings;
use quorate_sim::cluster::settings::Setting;
use quorate_sim::run::soak::soak;
use quorate_sim::run::what_if::with_settings;
use quorate_sim::run::{Options, OtherWorld, RunReport};
use quorate_sim::scenario::Scenario;
use quorate_sim::scenario::budget::{BUDGET, Harm, Impact};
use quorate_sim_world::lock;

/// The election timeouts that are tried, in milliseconds. A member takes no longer one than the last.
const TIMEOUTS_MS: [u64; 12] = [500, 1000, 1500, 2000, 3000, 4000, 5000, 7500, 10_000, 15_000, 25_000, TIMEOUT_MS_MAX];
const TIMEOUT_MS_MAX: u64 = 50_000;

/// A quota is tried this many times as large: etcd's default is 2 GB, and it advises at most 8 GB.
const QUOTA_FACTOR: u64 = 4;

/// A longer timeout is proposed with this margin: one that just outlasts a stall fails on some seeds, and at the next stall.
const MARGIN_PERCENT: u64 = 25;

/// A simulated cure must keep the budget on as many seeds as the workflow in docs/ci.md plays.
const CI_SEEDS: u64 = 20;

/// Where and how often scenarios are played.
pub struct Trials<'a> {
    /// The world. `None` is the simulator.
    pub world: Option<OtherWorld>,
    /// The seeds of each trial.
    pub seeds: std::ops::Range<u64>,
    /// The number of runs at the same time.
    pub jobs: usize,
    /// Is called after each run.
    pub played: &'a (dyn Fn() + Sync),
}

/// The runs of a scenario with some changed settings.
pub struct Trial {
    /// The changes.
    pub changes: Vec<Setting>,
    /// The seed and the impact of each run, in the order of the seeds.
    pub impacts: Vec<(u64, Impact)>,
    /// A run that has failed for another reason than its budget.
    pub failure: Option<RunReport>,
}

impl Trial {
    /// The seeds on which `budget` is broken.
    pub fn breaking(&self, budget: &[Harm]) -> Vec<u64> {
        let breaks = |(_, impact): &&(u64, Impact)| budget.iter().any(|limit| limit.is_exceeded_by(impact));
        self.impacts.iter().filter(breaks).map(|(seed, _)| *seed).collect()
    }

    /// The most of this kind of harm in a run.
    pub fn worst(&self, kind: Harm) -> Harm {
        self.impacts.iter().map(|(_, impact)| kind.in_impact(impact)).max().unwrap_or(kind)
    }

    fn keeps(&self, budget: &[Harm]) -> bool {
        self.failure.is_none() && self.breaking(budget).is_empty()
    }

    /// The limits of `budget` that are broken, each with the worst amount.
    pub fn excess(&self, budget: &[Harm]) -> String {
        let broken = budget.iter().filter(|limit| self.worst(**limit) > **limit);
        let mut words: Vec<_> = broken.map(|limit| self.worst(*limit).to_string()).collect();
        words.extend(self.failure.iter().map(|report| format!("the check `{}` fails", report.violations[0].checker)));
        words.join(", ")
    }

    /// The changes, as `--option` takes them.
    pub fn name(&self) -> String {
        self.changes.iter().map(|change| format!("{}={}", change.name, change.value)).collect::<Vec<_>>().join(" ")
    }
}

/// The trials of a search, in their order.
pub struct Search {
    /// The changes that do not keep the budget, or that keep it only for Quorate although the logs are of etcd.
    pub in_vain: Vec<Trial>,
    /// The first change that keeps it on all seeds. A longer election timeout has a margin, if the budget allows that.
    pub cure: Option<Trial>,
}

impl Trials<'_> {
    /// Plays `scenario` with `changes` on all seeds.
    pub fn play(&self, scenario: &Scenario, changes: Vec<Setting>) -> Trial {
        self.play_until(scenario, changes, false)
    }

    fn play_until(&self, scenario: &Scenario, changes: Vec<Setting>, ends_at_a_failure: bool) -> Trial {
        let options = Options::of_scenario(Arc::new(with_settings(scenario, &changes)), self.seeds.start);
        let impacts = Mutex::new(Vec::new());
        let tally = soak(self.seeds.clone(), self.jobs, &Options { world: self.world.clone(), ..options }, |report| {
            (self.played)();
            lock(&impacts).extend(report.impact.clone().map(|impact| (report.seed, impact)));
            if ends_at_a_failure && !report.is_good() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let mut impacts = std::mem::take(&mut *lock(&impacts));
        impacts.sort_by_key(|(seed, _)| *seed);
        // Which later seeds were under way at the first failure depends on the threads.
        if let Some(first) = tally.failed.first().filter(|_| ends_at_a_failure) {
            impacts.retain(|(seed, _)| *seed <= first.seed);
        }
        let failure = tally.failed.into_iter().find(|report| report.violations[0].checker != BUDGET);
        Trial { changes, impacts, failure }
    }

    /// Tries pre-vote and a larger quota, then election timeouts, and then both. `as_written` has broken the budget.
    pub fn search(&self, scenario: &Scenario, as_written: &Trial) -> Search {
        let budget = scenario.budget.as_deref().unwrap_or_default();
        let mut config = settings::defaults();
        scenario.settings.iter().for_each(|setting| setting.apply(&mut config));
        let setting = |name, value: String| Setting::new(name, &value).expect("it takes this value");
        let timeout = |ms: u64| setting("election-timeout", ms.to_string());
        let any = |is: fn(&Impact) -> bool, trial: &Trial| trial.impacts.iter().any(|(_, impact)| is(impact));
        let elects = |trial: &Trial| any(|impact| impact.elections > 0, trial);
        let of_elections = budget.iter().copied().find(|limit| matches!(limit, Harm::Elections(_)));
        let allowed_elections = of_elections.unwrap_or(Harm::Elections(u64::MAX));

        let mut switches = Vec::new();
        if !config.pre_vote && elects(as_written) {
            switches.push(setting("pre-vote", "true".to_owned()));
        }
        let has_quota = scenario.settings.iter().any(|setting| setting.name == "quota-backend-bytes");
        if let Some(bytes) = config.quota_bytes.filter(|_| has_quota && any(|it| it.failed_calls > 0, as_written)) {
            switches.push(setting("quota-backend-bytes", (bytes * QUOTA_FACTOR).min(i64::MAX as u64).to_string()));
        }
        // Each ladder is climbed to its end: a trial ends at its first failing seed, which may be one without an election.
        let mut ladders: Vec<Vec<Vec<Setting>>> = switches.iter().map(|one| vec![vec![one.clone()]]).collect();
        ladders.extend((switches.len() > 1).then(|| vec![switches.clone()]));
        if elects(as_written) {
            let longer = || TIMEOUTS_MS.into_iter().filter(|ms| *ms > config.election_ms).map(timeout);
            ladders.push(longer().map(|timeout| vec![timeout]).collect());
            if !switches.is_empty() {
                ladders.push(longer().map(|timeout| [&switches[..], &[timeout]].concat()).collect());
            }
            // A shorter timeout shortens outages, if the budget allows the elections.
            let shorter =
                TIMEOUTS_MS.into_iter().rev().filter(|ms| (5 * config.heartbeat_ms..config.election_ms).contains(ms));
            if as_written.worst(Harm::Elections(0)) <= allowed_elections {
                ladders.insert(0, shorter.map(|ms| vec![timeout(ms)]).collect());
            }
        }
        let with_margin = |change: &Setting| match change.value.parse::<u64>() {
            Ok(ms) if change.name == "election-timeout" && ms > config.election_ms => {
                timeout((ms + ms * MARGIN_PERCENT / 100).next_multiple_of(100).min(TIMEOUT_MS_MAX))
            }
            _ => change.clone(),
        };
        // An imported file begins at one of the seeds that break its budget.
        let first = as_written.breaking(budget).last().copied().unwrap_or(self.seeds.start);
        let end = if self.world.is_none() { first.saturating_add(CI_SEEDS) } else { 0 };
        let check = Trials { world: self.world.clone(), seeds: self.seeds.start..self.seeds.end.max(end), ..*self };
        let mut in_vain = Vec::new();
        for changes in ladders.into_iter().flatten() {
            let mut trial = self.play_until(scenario, changes.clone(), true);
            let proposal = Vec::from_iter(changes.iter().map(with_margin));
            if trial.keeps(budget) && (proposal != changes || check.seeds != self.seeds) {
                trial = check.play_until(scenario, proposal, true);
                // The margin may itself break the budget, by a longer outage.
                let is_too_short = trial.worst(Harm::Elections(0)) > allowed_elections;
                if !trial.keeps(budget) && trial.changes != changes && !is_too_short {
                    in_vain.push(std::mem::replace(&mut trial, check.play_until(scenario, changes, true)));
                }
            }
            if trial.keeps(budget) {
                return Search { in_vain, cure: Some(trial) };
            }
            in_vain.push(trial);
        }
        Search { in_vain, cure: None }
    }
}

/// Says whether the runs `as_written` keep `budget`, and what the search has found if they do not.
pub fn verdict(budget: &[Harm], as_written: &Trial, search: Option<&Search>) -> String {
    let worst =
        |trial: &Trial| budget.iter().map(|limit| trial.worst(*limit).to_string()).collect::<Vec<_>>().join(", ");
    let seeds = count(as_written.impacts.len(), "seed");
    let (broken, excess) = (as_written.breaking(budget).len(), as_written.excess(budget));
    if broken == 0 {
        return format!(
            "These settings keep the budget on {seeds}, so the file passes. At worst: {}.",
            worst(as_written)
        );
    }
    let mut lines =
        vec![format!("These settings break it on {broken} of {seeds}, with up to {excess}. So the file fails.")];
    let Some(search) = search else {
        return lines.remove(0) + "\nNo setting is proposed: one that helps this replay may not help your cluster.";
    };
    if let Some(cure) = &search.cure {
        lines.push(format!("The first change that keeps the budget: {}", cure.name()));
        lines.push(format!("  With it, at worst on {}: {}.", count(cure.impacts.len(), "seed"), worst(cure)));
        if cure.changes.iter().any(|change| change.name == "quota-backend-bytes") {
            lines.push(format!("  For your cluster that means {QUOTA_FACTOR} times its quota. It only gains time if the data keep growing."));
        }
        return lines.join("\n");
    }
    let tried = if search.in_vain.is_empty() { "" } else { " It tried only these:" };
    lines.push(format!("The search found no setting to propose.{tried}"));
    lines.extend(search.in_vain.iter().map(|trial| match trial.keeps(budget) {
        true => {
            format!("  {}: helps Quorate, but a leader of etcd waits for its disk. Check it with --real.", trial.name())
        }
        false => format!("  {}: {}", trial.name(), trial.excess(budget)),
    }));
    if as_written.impacts.iter().all(|(_, impact)| impact.elections == 0) {
        lines.push("  It did not try the election timeout and pre-vote, because no run had an election.".to_owned());
    }
    lines.push(
        "Try other settings with --option, or raise the budget to test that the incident gets no worse.".to_owned(),
    );
    lines.join("\n")
}
