//! The commands of `quorate-sim`. Each has a file, with its arguments (`command`) and its work (`execute`).

mod arguments;
pub mod bugs;
pub mod check_history;
pub mod demo;
pub mod import;
pub mod incidents;
pub mod merge;
pub mod outages;
mod output;
pub mod plans;
mod program;
mod reduce;
mod results;
pub mod run;
pub mod scenario;
pub mod service;
pub mod soak;
mod what_if;

use std::process::ExitCode;

/// The exit code of a command, or a message for the user.
pub type Ending = Result<ExitCode, String>;

/// The exit code is 0 if nothing was found, and 1 otherwise. (clap exits with 2 if the command line is wrong.)
fn exit_code(good: bool) -> ExitCode {
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
