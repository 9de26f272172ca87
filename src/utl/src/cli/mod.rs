//! The command line: which commands and flags there are, and etcdutl's errors for invalid input. `run` in `lib.rs`
//! calls `parse` before it runs a command.
//!
//! clap only splits the command line. This module parses the values, because their errors must have Go's texts. Both
//! forms of a value are accepted (`--name=x` and `--name x`), flags may stand anywhere, and the beginning of a
//! command's name is enough.

mod commands;
mod errors;
mod values;

use std::ffi::OsString;
use std::path::Path;

use clap::ArgMatches;

pub use commands::all as commands;
pub use values::Values;

use crate::failure::Outcome;

/// A command line that clap has accepted.
pub enum CliAction {
    /// The names of the command and its subcommands, and the flags and arguments of the last subcommand.
    Command(Vec<String>, Box<Values>),
    /// Help was asked for, or no command was given. The text belongs on stdout.
    Help(String),
}

/// The name under which the program was called.
pub fn program_name(called: Option<&OsString>) -> String {
    let name = called.and_then(|path| Path::new(path).file_name());
    name.map_or_else(|| "quorateutl".to_owned(), |name| name.to_string_lossy().into_owned())
}

/// Splits a command line. `arguments` begins with the name of the program.
pub fn parse(program: &str, arguments: Vec<OsString>) -> Outcome<CliAction> {
    let mut root = commands(program);
    let matches = match root.try_get_matches_from_mut(arguments) {
        Ok(matches) => matches,
        Err(error) => return errors::translate(program, &error),
    };
    let mut names = Vec::new();
    let mut innermost: &ArgMatches = &matches;
    let mut command = &mut root;
    while let Some((name, inner)) = innermost.subcommand() {
        names.push(name.to_owned());
        innermost = inner;
        command = command.find_subcommand_mut(name).expect("clap found it");
    }
    if command.has_subcommands() {
        return Ok(CliAction::Help(command.render_long_help().to_string()));
    }
    let full_name = format!("{program} {}", names.join(" "));
    Ok(CliAction::Command(names, Box::new(Values::new(full_name, innermost.clone()))))
}
