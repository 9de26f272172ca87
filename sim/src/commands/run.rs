//! The command `run`: plays one seed.

use std::process::ExitCode;

use clap::{Arg, ArgMatches, Command};
use quorate_sim::run::{Options, run};

use super::arguments::{number, number_of, options, switch, with_choices};
use super::exit_code;
use super::reduce::{reduce, with_reducing};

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
    .arg(switch("plan", "Print what the seed decides before the run"))
}

pub fn execute(matches: &ArgMatches) -> ExitCode {
    let options = options(matches, number_of(matches, "seed"));
    if matches.get_flag("plan") {
        let plan = quorate_sim::run::Plan::draw(&options);
        let clients: Vec<_> = plan.clients.iter().flatten().map(|workload| workload.name()).collect();
        println!("clients {clients:?}\n{:#?}\n{:#?}", plan.client_options, plan.limits);
        plan.thresholds.iter().for_each(|tuned| println!("limit {tuned}"));
    }
    let repeat: u64 = *matches.get_one("repeat").expect("it has a default");
    let trace: Option<&String> = matches.get_one("trace");
    let mut good = true;
    for repetition in 1..=repeat {
        let report = run(&Options { keep_trace: trace.is_some(), ..options.clone() });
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
            #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
            let written = std::fs::write(format!("{trace}.{repetition}"), report.trace_lines.join("\n"));
            if let Err(error) = written {
                eprintln!("cannot write {trace}.{repetition}: {error}");
                return ExitCode::FAILURE;
            }
        }
        if good && !report.is_good() {
            good = false;
            reduce(&options, &report, matches);
        }
    }
    exit_code(good)
}
