//! `quorate-bench` puts load on etcd v3 servers, and reports throughput, latency, CPU time and memory.
//!
//! - `put` and `get` run one workload on a running server. `load` fills it first.
//! - `catch-up` measures how much a follower's catch-up slows down the clients of the leader.
//! - `costs` measures the CPU time, the waiting time and the disk that each feature costs, beside etcd.
//! - `growth` measures quorate at tenfold steps of its data and of its watchers.
//! - `instructions` counts the instructions of the main calls, and compares them with the expected counts.
//!
//! `catch-up`, `costs` and `growth` are lists of rows, which the [`driver`] measures.
//! [`generator`] makes the load, [`process`] reads the server's CPU time and memory, and [`report`] prints the result.

mod calls;
mod catch_up;
mod cli;
mod costs;
mod disk;
mod driver;
mod embedded;
mod generator;
mod growth;
mod instructions;
mod interrupt;
mod process;
mod progress;
mod report;
mod tls;

use std::process::ExitCode;

use anyhow::ensure;

use crate::cli::Subcommand;
use crate::interrupt::InterruptError;

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let matches = cli::command().get_matches();
    match cli::subcommand(&matches).and_then(perform) {
        Ok(()) => ExitCode::SUCCESS,
        // The status that a shell reports for a program that Ctrl-C ended.
        Err(error) if error.is::<InterruptError>() => ExitCode::from(130),
        Err(error) => {
            eprintln!("quorate-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn perform(subcommand: Subcommand) -> anyhow::Result<()> {
    match subcommand {
        Subcommand::Run { spec, json } => {
            let result = generator::run(&spec)?;
            if json {
                println!("{}", serde_json::to_string_pretty(&result)?);
            } else {
                println!("{}", report::table(&result));
                for (error, count) in &result.refused {
                    eprintln!("refused {count} times: {error}");
                }
            }
            let refused: u64 = result.refused.values().sum();
            ensure!(!spec.workload.is_load() || refused == 0, "the server refused {refused} requests of the load");
            Ok(())
        }
        Subcommand::Embedded { data_dir, flags } => embedded::run(&data_dir, &flags),
        Subcommand::CatchUp(options) => catch_up::run(&options),
        Subcommand::Costs(options) => costs::run(&options),
        Subcommand::Growth(options) => growth::run(&options),
        Subcommand::Instructions(options) => instructions::run(&options),
    }
}
