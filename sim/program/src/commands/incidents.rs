//! `quorate-sim incidents`: draws incidents, and counts how often `explain` and `import` get them right.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use indicatif::ProgressBar;
use quorate_sim::run::{Options, OtherWorld, run};
use quorate_sim::scenario::{Scenario, parse};
use quorate_sim_world::lock;

use super::arguments::{amount, first_seed, jobs, number_of, seeds_from, switch};
use super::{Ending, exit_code};
use crate::import::Draft;
use crate::import::cure::Trials;
use crate::incidents::draw::{Drawn, draw};
use crate::incidents::judge::{self, Mark};
use crate::incidents::record::Record;
use crate::interrupt;
use crate::real::{self, Worlds};

/// The seeds on which an import is played, as by `quorate-sim import`.
const IMPORT_SEEDS: u64 = 5;

/// The arguments.
pub fn command() -> Command {
    Command::new("incidents")
        .about("Draws incidents, gives only their logs to explain and import, and compares the answers with the truth")
        .args([amount("seeds", "Number of incidents").default_value("100"), first_seed("from"), jobs()])
        .args(real::arguments())
        .mut_arg("server", |server| server.hide(true))
        .mut_arg("logs", |logs| {
            logs.help("Keep the scenario, the logs and the truth of each incident in this directory")
        })
        .arg(switch("again", "Judge the incidents that are kept in --logs, without playing them").requires("logs"))
        .arg(switch("no-import", "Judge only explain"))
}

/// The numbers of the table, for one kind of fault or for all.
#[derive(Clone, Copy, Default)]
struct Count {
    incidents: u64,
    right: u64,
    wrong: u64,
    /// The incidents that clients have noticed, and of these the ones whose import has cost the same and says so.
    harmful: u64,
    reproduced: u64,
    /// The imports that say "This is the incident", and have cost something else.
    mistaken: u64,
}

struct Judge {
    world: Option<OtherWorld>,
    logs: Option<PathBuf>,
    is_again: bool,
    imports: bool,
    /// By the name of the last fault. The sum has the empty name.
    counts: Mutex<BTreeMap<String, Count>>,
}

fn scenario(drawn: &Drawn) -> Scenario {
    parse("drawn", &drawn.text).unwrap_or_else(|error| panic!("{}", error.render("drawn", &drawn.text)))
}

impl Judge {
    fn record(&self, seed: u64) -> Result<Record, String> {
        let folder = self.logs.as_ref().map(|logs| logs.join(format!("incident-{seed}")));
        if let Some(folder) = folder.as_ref().filter(|_| self.is_again) {
            return Record::load(folder).map_err(|error| format!("cannot read {}: {error}", folder.display()));
        }
        let drawn = draw(seed, self.world.is_some());
        let options = Options::of_scenario(Arc::new(scenario(&drawn)), seed);
        let report = run(&Options { keep_logs: true, world: self.world.clone(), ..options });
        let record = Record::of(&drawn, &report);
        if let Some((folder, record)) = folder.zip(record.as_ref()) {
            record.save(&folder, &drawn.text).map_err(|error| format!("cannot write {}: {error}", folder.display()))?;
        }
        match report.violations.first() {
            Some(found) => Err(format!("the run fails the check `{}`: {}", found.checker, found.what)),
            None => record.ok_or_else(|| "the run has ended early".to_owned()),
        }
    }

    /// Judges one incident. Returns a line about what was not right.
    fn judge(&self, seed: u64) -> Result<Option<String>, String> {
        let record = self.record(seed)?;
        let logs = judge::explain(&record, seed)?;
        let (mark, is_harmful) = (judge::mark(&record, &logs), self.imports && judge::has_harm(&record));
        let trials = Trials { world: None, seeds: 0..IMPORT_SEEDS, jobs: 1, played: &|| {} };
        let replay = is_harmful.then(|| Draft::of(&logs, "imported").first_match(&trials)).flatten();
        let is_alike = replay.map(|replay| judge::is_reproduced(&record, &replay, logs.election_timeout));
        let name = record.faults.last().map_or("no fault", |struck| &struck.name);
        for name in [name, ""] {
            let mut counts = lock(&self.counts);
            let count = counts.entry(name.to_owned()).or_default();
            count.incidents += 1;
            count.right += u64::from(mark == Mark::Right);
            count.wrong += u64::from(matches!(mark, Mark::Wrong(_)));
            count.harmful += u64::from(is_harmful);
            count.reproduced += u64::from(is_alike == Some(true));
            count.mistaken += u64::from(is_alike == Some(false));
        }
        let faults = record.faults.iter().map(|struck| format!("{} of {}", struck.name, struck.culprits.join(" ")));
        let said = match (mark, is_alike) {
            (Mark::Wrong(why), _) => format!("WRONG: {why}"),
            (_, Some(false)) => "MISTAKEN: the replay has cost something else".to_owned(),
            (Mark::Open, _) => "no cause is named".to_owned(),
            (_, None) if is_harmful => "not reproduced".to_owned(),
            _ => return Ok(None),
        };
        Ok(Some(format!("{said} ({})", Vec::from_iter(faults).join(", then "))))
    }
}

/// Judges the incidents, and prints a table.
pub fn execute(matches: &ArgMatches) -> Ending {
    let seeds = match matches.get_one::<PathBuf>("logs").filter(|_| matches.get_flag("again")) {
        Some(folder) => {
            let mut kept =
                Record::seeds_in(folder).map_err(|error| format!("cannot read {}: {error}", folder.display()))?;
            let is_given = |name| matches.value_source(name) == Some(ValueSource::CommandLine);
            if is_given("from") || is_given("seeds") {
                kept.retain(|seed| seeds_from(matches, "from").contains(seed));
            }
            kept
        }
        None => Vec::from_iter(seeds_from(matches, "from")),
    };
    if seeds.is_empty() {
        return Err("--logs has none of these incidents: play them first, without --again".to_owned());
    }
    let (wanted, seeds) = (seeds.len() as u64, Mutex::new(seeds.into_iter()));
    let (example, worlds) = Worlds::of(matches, vec![scenario(&draw(0, true))], false)?;
    let judge = Judge {
        world: worlds.for_scenario(&example[0]),
        logs: matches.get_one("logs").cloned(),
        is_again: matches.get_flag("again"),
        imports: !matches.get_flag("no-import"),
        counts: Mutex::default(),
    };
    let (stop, bar) =
        (interrupt::flag().map_err(|error| format!("cannot listen for signals: {error}"))?, ProgressBar::new(wanted));
    let work = || {
        for seed in std::iter::from_fn(|| lock(&seeds).next()).take_while(|_| !stop.load(Ordering::Relaxed)) {
            if let Some(line) = judge.judge(seed).unwrap_or_else(|why| Some(format!("NOT JUDGED: {why}"))) {
                bar.suspend(|| println!("seed {seed}: {line}"));
            }
            bar.inc(1);
        }
    };
    #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
    std::thread::scope(|scope| (0..number_of(matches, "jobs").max(1)).for_each(|_| _ = scope.spawn(work)));
    bar.finish_and_clear();

    let mut counts = std::mem::take(&mut *lock(&judge.counts));
    let all = counts.remove("").unwrap_or_default();
    println!(
        "| last fault | incidents | right | wrong | noticed by clients | reproduced | mistaken |\n{}|",
        "|---".repeat(7)
    );
    for (name, Count { incidents, right, wrong, harmful, reproduced, mistaken }) in
        counts.into_iter().chain([("all".to_owned(), all)])
    {
        println!("| {name} | {incidents} | {right} | {wrong} | {harmful} | {reproduced} | {mistaken} |");
    }
    // etcd logs too little for most causes, and its imports are played on Quorate.
    let is_simulated = judge.world.is_none();
    let misses = [
        (all.incidents < wanted, "not all incidents were judged"),
        (all.wrong > all.incidents.div_ceil(100), "more than 1 % of the answers are wrong"),
        (is_simulated && 5 * all.right < 4 * all.incidents, "less than 80 % of the answers are right"),
        (is_simulated && 4 * all.reproduced < 3 * all.harmful, "less than 75 % of the imports reproduce the harm"),
    ];
    misses.iter().filter(|(is_so, _)| *is_so).for_each(|(_, what)| println!("FAIL: {what}"));
    Ok(exit_code(misses.iter().all(|(is_so, _)| !is_so)))
}
