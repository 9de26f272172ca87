//! `quorate-sim import`: makes a scenario from the logs of an incident.

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_explain::{Id, Reader};
use quorate_sim::run::{Options, page};

use super::arguments::{amount, jobs, number_of};
use super::output::{path, path_of, write, write_page};
use super::{Ending, exit_code, what_if};
use crate::import::Draft;
use crate::import::cure::Trials;
use crate::real::{self, Worlds};

/// The arguments.
pub fn command() -> Command {
    let paths = Arg::new("files").value_name("LOG").required(true).action(ArgAction::Append);
    let cluster =
        Arg::new("cluster").long("cluster").value_name("ID").value_parser(|id: &str| Id::from_str_radix(id, 16));
    Command::new("import")
        .about("Turns the logs of an etcd or Quorate incident into an anonymised scenario, and searches for a setting that helps")
        .arg(paths.value_parser(value_parser!(PathBuf)).help("Log files, directories, or - for standard input"))
        .arg(path("save", "FILE", "Write the scenario to this file [default: print it]"))
        .arg(path("report", "FILE", "Write an HTML report of the simulated replay"))
        .arg(amount("seeds", "Number of seeds for each setting that is tried; 2 with --real").default_value("5"))
        .arg(jobs())
        .args(real::arguments())
        .mut_arg("server", |server| server.hide(true))
        .arg(cluster.help("The ID of the cluster, if the logs cover several [default: the one with the most logs]"))
}

/// Reads the logs, plays their incident, and writes the scenario.
pub fn execute(matches: &ArgMatches) -> Ending {
    let paths: Vec<PathBuf> = matches.get_many("files").expect("it is required").cloned().collect();
    // Without a terminal the bar draws nothing.
    let style = |template| ProgressStyle::with_template(template).expect("the template is right");
    let bar = ProgressBar::new(0).with_style(style("reading {wide_bar} {bytes} of {total_bytes}"));
    let mut reader = Reader::default();
    let read = reader.read_paths(&paths, &mut |done, total| {
        bar.set_length(total);
        bar.set_position(done);
    });
    bar.finish_and_clear();
    let logs =
        read.and_then(|()| reader.explain(matches.get_one("cluster").copied())).map_err(|error| error.to_string())?;

    let save = path_of(matches, "save");
    let name = save.map_or_else(|| "imported.scenario".to_owned(), |file| file.display().to_string());
    let bar = ProgressBar::no_length().with_style(style("{elapsed_precise} playing it: run {pos}"));
    let draft = Draft::of(&logs, &name);
    let (scenarios, worlds) = Worlds::of(matches, vec![draft.scenario()], false)?;
    let (world, seeds) = (worlds.for_scenario(&scenarios[0]), 0..what_if::seeds(matches));
    let jobs = number_of(matches, "jobs") as usize;
    let imported = draft.finish(&Trials { world, seeds, jobs, played: &|| bar.inc(1) });
    let summary = format!("{}\n{}", imported.summary, worlds.whose_figures(&scenarios[0]));
    bar.finish_and_clear();
    match save {
        Some(file) => {
            write(file, &imported.text)?;
            println!("{summary}\nSaved as {name}. Play it with: quorate-sim scenario {name}");
        }
        None => {
            print!("{}", imported.text);
            eprintln!("{summary}");
        }
    }
    if let Some(file) = path_of(matches, "report") {
        let seed = imported.failure.as_ref().map_or(imported.scenario.seed, |report| report.seed);
        write_page(file, &page::play(&Options::of_scenario(Arc::new(imported.scenario), seed)))?;
    }
    imported.failure.map_or(Ok(exit_code(true)), |report| Err(format!("The scenario fails:\n{report}")))
}
