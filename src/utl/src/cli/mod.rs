//! The command line: which commands and flags there are, and etcdutl's errors for invalid input.
//!
//! clap only splits the command line. This module parses the values, because their errors must have Go's texts. Both
//! forms of a value are accepted (`--name=x` and `--name x`), flags may stand anywhere, and the beginning of a
//! command's name is enough.

mod commands;
mod errors;
mod values;

use std::ffi::OsString;
use std::path::Path;

use clap::{ArgMatches, Command};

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
    let matches = match root.try_get_matches_from_mut(commands_first(&commands(program), arguments)) {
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

/// Moves the names of the command before all flags. etcdutl takes a command's flags also before its name, and clap only
/// after it.
fn commands_first(root: &Command, mut arguments: Vec<OsString>) -> Vec<OsString> {
    let (mut command, mut names, mut at) = (root, 0, 1);
    while command.has_subcommands()
        && let Some(word) = arguments.get(at).map(|word| word.to_string_lossy().into_owned())
        && word != "--"
    {
        if word.starts_with('-') {
            let takes_next = word == "-w" || word.strip_prefix("--").is_some_and(|name| takes_value(root, name));
            at += 1 + usize::from(takes_next);
            continue;
        }
        let Some(inner) = command.get_subcommands().find(|inner| inner.get_name().starts_with(&word)) else { break };
        names += 1;
        arguments[names..=at].rotate_right(1);
        (command, at) = (inner, at + 1);
    }
    arguments
}

/// True if `command`, or a command below it, has a flag `name` whose value is the next word.
fn takes_value(command: &Command, name: &str) -> bool {
    command.get_arguments().any(|flag| flag.get_long() == Some(name) && !flag.is_require_equals_set())
        || command.get_subcommands().any(|inner| takes_value(inner, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_stand_before_and_between_the_names_of_the_command() {
        for line in [
            "u --data-dir snapshot snapshot restore s.db --skip-hash-check",
            "u --skip-hash-check snapshot --data-dir=snapshot restore s.db",
            "u -w json --data-dir snapshot --skip-hash-check=true snap rest s.db",
        ] {
            let parsed = parse("u", line.split(' ').map(OsString::from).collect());
            let Ok(CliAction::Command(names, values)) = parsed else { panic!("{line}: {:?}", parsed.err()) };
            assert_eq!(names, ["snapshot", "restore"], "{line}");
            assert_eq!((values.text("data-dir").as_str(), values.switch("skip-hash-check")), ("snapshot", Ok(true)));
            assert_eq!(values.words(), [Path::new("s.db")]);
        }
    }
}
