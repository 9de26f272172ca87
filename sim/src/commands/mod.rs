//! The commands of `quorate-sim`. Each has a file, with its arguments (`command`) and its work (`execute`).

mod arguments;
pub mod bugs;
pub mod check_history;
mod reduce;
pub mod run;
pub mod scenario;
pub mod soak;

use std::process::ExitCode;

/// The exit code is 0 if nothing was found, and 1 otherwise. (clap exits with 2 if the command line is wrong.)
fn exit_code(good: bool) -> ExitCode {
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
