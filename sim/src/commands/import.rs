//! `quorate-sim import`: makes a scenario from the logs of an incident.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_explain::{Id, Reader};
use quorate_sim::import::import;
use quorate_sim::run::{Options, page};

use super::arguments::{number, number_of};
use super::finish;
use super::output::{path, path_of, write, write_page};

/// The arguments.
pub fn command() -> Command {
    let logs = Arg::new("logs").value_name("LOG").required(true).action(ArgAction::Append);
    let cluster =
        Arg::new("cluster").long("cluster").value_name("ID").value_parser(|id: &str| Id::from_str_radix(id, 16));
    Command::new("import")
        .about("Makes a scenario from the logs of an etcd or Quorate cluster, without their names and addresses")
        .arg(logs.value_parser(value_parser!(PathBuf)).help("Files, directories, or - for the standard input"))
        .arg(path("save", "FILE", "Write the scenario to this file [default: print it]"))
        .arg(path("report", "FILE", "Write a page that shows how the scenario plays"))
        .arg(number("seeds", "Keep only expectations that hold on this many seeds").default_value("5"))
        .arg(cluster.help("The cluster, if the logs are of several [default: the one with the most logs]"))
}

/// Reads the logs, plays their incident, and writes the scenario.
pub fn execute(matches: &ArgMatches) -> ExitCode {
    finish(import_logs(matches))
}

fn import_logs(matches: &ArgMatches) -> Result<bool, String> {
    let logs: Vec<PathBuf> = matches.get_many("logs").expect("it is required").cloned().collect();
    // Without a terminal the bar draws nothing.
    let style = |template| ProgressStyle::with_template(template).expect("the template is right");
    let bar = ProgressBar::new(0).with_style(style("reading {wide_bar} {bytes} of {total_bytes}"));
    let mut reader = Reader::default();
    let read = reader.read_paths(&logs, &mut |done, total| {
        bar.set_length(total);
        bar.set_position(done);
    });
    bar.finish_and_clear();
    let night =
        read.and_then(|()| reader.explain(matches.get_one("cluster").copied())).map_err(|error| error.to_string())?;

    let (save, seeds) = (path_of(matches, "save"), number_of(matches, "seeds").max(1));
    let name = save.map_or_else(|| "imported.scenario".to_owned(), |file| file.display().to_string());
    let bar = ProgressBar::no_length().with_style(style("{elapsed_precise} playing it: run {pos}"));
    let imported = import(&night, &name, seeds, &mut || bar.inc(1));
    bar.finish_and_clear();
    match save {
        Some(file) => {
            write(file, &imported.text)?;
            println!("{}\nSaved as {name}. Play it with: quorate-sim scenario {name}", imported.summary);
        }
        None => print!("{}", imported.text),
    }
    if let Some(file) = path_of(matches, "report") {
        let seed = imported.failure.as_ref().map_or(0, |report| report.seed);
        write_page(file, &page::play(&Options::of_scenario(Arc::new(imported.scenario), seed)))?;
    }
    imported.failure.map_or(Ok(true), |report| Err(format!("The scenario fails:\n{report}")))
}
