//! The command `merge`: adds up the shards of a soak.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use quorate_sim::run::shards::{Merged, ShardResult, merge};

use super::arguments::{number, number_of};
use super::output::{self, path_of};
use super::results::{self, Case, with_results};
use super::soak::{GROUP, page_name, print_sum, results_of};
use super::{Ending, exit_code};

/// The time between two looks for results.
const LOOK_EVERY: Duration = Duration::from_secs(2);

pub fn command() -> Command {
    let directories = Arg::new("directories").value_name("DIR").required(true).action(ArgAction::Append);
    with_results(Command::new("merge"))
        .about("Merges the results of `soak --shard`, and fails if a shard is missing or duplicated")
        .arg(directories.value_parser(value_parser!(PathBuf)).help("The directories that the shards got as --reports"))
        .arg(number("wait", "Wait at most this many minutes for shards that are still running").default_value("0"))
}

#[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
pub fn execute(matches: &ArgMatches) -> Ending {
    results::prepare(matches)?;
    let directories: Vec<&PathBuf> = matches.get_many("directories").expect("it is required").collect();
    let mut looks_left = number_of(matches, "wait").saturating_mul(60) / LOOK_EVERY.as_secs();
    let mut shards = read_all(&directories)?;
    while looks_left > 0 && shards.first().is_none_or(|(_, first)| (shards.len() as u64) < first.shard_count()) {
        std::thread::sleep(LOOK_EVERY);
        looks_left -= 1;
        shards = read_all(&directories)?;
    }
    let Merged { soak, tally, problems } = merge(shards)
        .ok_or("there is no file shard-*.json here: name the directories that `soak --shard` got as --reports")?;
    let mut paged = Vec::new();
    for failed in &tally.failed {
        for violation in &failed.violations {
            println!("FAIL check={} seed={}\n   {}", violation.checker, failed.seed, violation.what);
        }
        println!("replay: {}", failed.replay_command);
        let page = directories.iter().find_map(|directory| std::fs::read(directory.join(page_name(failed.seed))).ok());
        if let Some((page, directory)) = page.zip(path_of(matches, "reports")) {
            output::write(&directory.join(page_name(failed.seed)), page)?;
            paged.push(failed.seed);
        }
    }
    print_sum(&tally);
    let mut results = results_of(&tally, soak.has_all_faults && problems.is_empty(), |seed| paged.contains(&seed));
    problems.iter().for_each(|problem| println!("NOT WHOLE: {problem}"));
    results.title += &format!(" ({})", soak.options);
    results.cases.push(Case::of_complaints(GROUP, "each shard is there once", &problems));
    results.write(matches)?;
    Ok(exit_code(results.is_good()))
}

/// The results in `directories`, each with its path.
#[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
fn read_all(directories: &[&PathBuf]) -> Result<Vec<(String, ShardResult)>, String> {
    let mut files = Vec::new();
    for directory in directories {
        let listed = std::fs::read_dir(directory).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let listed = listed.map_err(|error| format!("cannot list {}: {error}", directory.display()))?;
        files.extend(listed.iter().map(|entry| entry.path()).filter(|file| is_result(file)));
    }
    files.sort();
    let read = |file: &PathBuf| {
        let name = file.display().to_string();
        let text = std::fs::read(file).map_err(|error| format!("cannot read {name}: {error}"))?;
        let result = serde_json::from_slice(&text);
        let result =
            result.map_err(|error| format!("{name} is not the result of a shard ({error}): play that shard again"))?;
        Ok((name, result))
    };
    files.iter().map(read).collect()
}

fn is_result(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("shard-") && name.ends_with(".json")
}
