//! The command `run`: plays one seed.

use std::path::Path;
use std::process::ExitCode;

use clap::{Arg, ArgMatches, Command};
use quorate_sim::run::{Options, page, run, run_observed};

use super::arguments::{number, number_of, options, switch, with_choices};
use super::finish;
use super::output::{self, path, path_of};
use super::reduce::{page_of, reduce, with_reducing};

pub fn command() -> Command {
    with_reducing(with_choices(
        Command::new("run").about("Plays one seed and prints its summary, and its story if it fails"),
    ))
    .arg(number("seed", "The seed").required(true))
    .arg(switch("story", "Print the story also if nothing fails"))
    .arg(number("repeat", "Play the seed this many times, to compare the hashes").default_value("1"))
    .arg(
        Arg::new("trace")
            .long("trace")
            .value_name("FILE")
            .help("Write a line for each event to FILE.1, FILE.2 and so on, one file for each repetition"),
    )
    .arg(
        Arg::new("trace-format")
            .long("trace-format")
            .value_name("FORMAT")
            .value_parser(["lines", "perfetto"])
            .requires("trace")
            .help("`perfetto` writes roles, faults, log lines and calls to FILE, as JSON [default: lines]"),
    )
    .arg(path("report", "FILE", "Write a page that shows the run, or what remains after it is cut down"))
    .arg(switch("plan", "Print what the seed decides before the run"))
}

pub fn execute(matches: &ArgMatches) -> ExitCode {
    finish(play(matches))
}

fn play(matches: &ArgMatches) -> Result<bool, String> {
    let options = options(matches, number_of(matches, "seed"));
    if matches.get_flag("plan") {
        let plan = quorate_sim::run::Plan::draw(&options);
        let clients: Vec<_> = plan.clients.iter().flatten().map(|workload| workload.name()).collect();
        println!("clients {clients:?}\n{:#?}\n{:#?}", plan.client_options, plan.limits);
        plan.thresholds.iter().for_each(|tuned| println!("limit {tuned}"));
    }
    let repeat: u64 = *matches.get_one("repeat").expect("it has a default");
    let trace: Option<&String> = matches.get_one("trace");
    let is_perfetto = matches.get_one::<String>("trace-format").is_some_and(|format| format == "perfetto");
    let (perfetto, trace) = (trace.filter(|_| is_perfetto), trace.filter(|_| !is_perfetto));
    let options = Options { keep_trace: trace.is_some(), ..options };
    let page_file = path_of(matches, "report");
    let mut good = true;
    for repetition in 1..=repeat {
        let (report, page) = if repetition == 1 && (page_file.is_some() || perfetto.is_some()) {
            let (report, observed) = run_observed(&options);
            let page = page::of(&options, &report, &observed);
            (report, Some(page))
        } else {
            (run(&options), None)
        };
        print!("{report}");
        if matches.get_flag("story") {
            for (at, sentence) in &report.story {
                println!("   {at} {sentence}");
            }
            for line in &report.log_lines {
                println!("   {line}");
            }
            println!("{:#?}\n{:#?}\nevents {}\n{:#?}", report.disk, report.net, report.events, report.log_counts);
        }
        if let Some(trace) = trace {
            output::write(Path::new(&format!("{trace}.{repetition}")), report.trace_lines.join("\n"))?;
        }
        if let Some((file, page)) = perfetto.zip(page.as_ref()) {
            output::write(Path::new(file), quorate_report::perfetto(&page.timeline))?;
        }
        // Shrinking may take minutes. The page of the whole run can be read meanwhile.
        if let Some((file, page)) = page_file.zip(page) {
            output::write_page(file, &page)?;
        }
        if good && !report.is_good() {
            good = false;
            if let Some((shrunk, file)) = reduce(&options, &report, matches)?.zip(page_file) {
                output::write_page(file, &page_of(&shrunk, &options, matches))?;
            }
        }
    }
    Ok(good)
}
