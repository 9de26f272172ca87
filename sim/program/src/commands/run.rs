//! The command `run`: plays one seed.

use std::path::Path;

use clap::{Arg, ArgMatches, Command};
use quorate_sim::run::{Options, page, run, run_observed};

use super::arguments::{amount, number, number_of, options, switch, with_choices};
use super::output::{self, path, path_of};
use super::reduce::{page_of, reduce, with_reducing};
use super::{Ending, exit_code};

pub fn command() -> Command {
    let command = Command::new("run").about("Simulates one seed with random faults, and shrinks the run if it fails");
    let format = Arg::new("trace-format").long("trace-format").value_name("FORMAT").value_parser(["lines", "perfetto"]);
    with_reducing(with_choices(command)).args([
        number("seed", "The seed").required(true),
        switch("story", "Print the events of the run even if it passes"),
        amount("repeat", "Run the seed this many times, to compare the trace hashes").default_value("1"),
        Arg::new("trace")
            .long("trace")
            .value_name("FILE")
            .help("Write the trace of each repetition to FILE.1, FILE.2, …"),
        format
            .requires("trace")
            .help("`perfetto` writes roles, faults, logs and requests to FILE as JSON [default: lines]"),
        path("report", "FILE", "Write an HTML report of the run, or of the shrunk run if it fails"),
        switch("plan", "Print the workloads and settings that the seed chooses"),
    ])
}

pub fn execute(matches: &ArgMatches) -> Ending {
    let options = options(matches, number_of(matches, "seed"));
    if matches.get_flag("plan") {
        println!("kind {}", options.kind().name());
    }
    if matches.get_flag("plan") && options.kind().is_random() {
        let plan = quorate_sim::run::Plan::draw(&options);
        let clients: Vec<_> = plan.clients.iter().flatten().map(|workload| workload.name).collect();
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
    Ok(exit_code(good))
}
