//! `quoratectl`: the client for the command line. It has etcdctl's commands, flags, output and exit statuses.
//!
//! [`run`] is the whole program. A command goes through these steps:
//!
//! 1. `cli` finds it in `commands::ROOT`, and separates its flags from its arguments.
//! 2. Its file in `commands` builds a request from them. Wrong arguments end here, before anything is sent.
//! 3. `options` reads the global options, also from the environment.
//! 4. `client` finds a server and makes the call.
//! 5. `output` prints the response in the form that the user has chosen.
//!
//! `failure::Failure` carries an error with its exit status back to [`run`]. `watcher` and `holder` are for
//! commands that run for a long time: watches, locks and elections. `v2` has the commands for etcd's older API.

/// As the standard macros, which would panic if nobody reads any more, as in `2>&1 | head`.
macro_rules! eprint {
    ($($text:tt)*) => { drop(std::io::Write::write_all(&mut std::io::stderr(), format!($($text)*).as_bytes())) };
}
macro_rules! eprintln {
    ($($text:tt)*) => { eprint!("{}\n", format_args!($($text)*)) };
}

mod child;
mod cli;
mod client;
mod commands;
mod doctor;
mod failure;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod holder;
mod layout;
mod log;
#[cfg(any(test, feature = "testing"))]
mod no_files;
mod offline;
mod options;
mod output;
mod password;
mod screen;
mod signals;
mod text;
mod v2;
mod watcher;

use std::env;
use std::ffi::OsString;
use std::process::ExitCode;

use quorate_command_line::command::find;
use quorate_command_line::completion;
use quorate_command_line::files::Files;

use commands::ROOT;

/// Runs the program and returns its exit status. The first argument is its name, as it was called. `files` does
/// the parts of commands that read snapshots, archives and data directories.
pub fn run(arguments: impl IntoIterator<Item = OsString>, files: &'static dyn Files) -> ExitCode {
    let (program, words) = quorate_command_line::program_and_words("quoratectl", arguments);
    if let Some(proposals) = completion::complete(&ROOT, &program, &words) {
        screen::print(proposals.as_bytes());
        return ExitCode::SUCCESS;
    }
    let api = env::var("ETCDCTL_API").unwrap_or_default();
    let done = match words.first().map(|word| &word[..]) {
        Some(word) if word == holder::guard::GUARD.as_bytes() => holder::guard::run(&words[1..]),
        _ if v2::is_wanted(&words, &api) => v2::run(&program, files, &words),
        // Guides for etcd 2 and 3.3 ask for the version like this.
        Some(b"-v" | b"-version" | b"--version") if words.len() == 1 => {
            cli::execute(&program, files, find(&ROOT, vec!["version".into()]))
        }
        _ => {
            let found = find(&ROOT, words);
            if let Some(arguments) = offline::arguments(&found) {
                return files.run(arguments);
            }
            cli::execute(&program, files, found)
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
