//! The command line: finds the command in the table `commands`, and gives its flags to `execute` in `lib.rs`.

mod commands;
mod values;

use bytes::Bytes;
use quorate_command_line::command::{Body, CommandMatch, HELP, Mistake, find};
use quorate_command_line::completion;
use quorate_command_line::help::{full_name, help};

use commands::{ROOT, Takes};
pub use values::Values;

use crate::failure::{Failure, Outcome};

/// A valid command line.
pub enum CliAction {
    /// The names of the command and its subcommands, and the flags and arguments.
    Command(Vec<&'static str>, Values),
    /// A help text, or something for a shell's completion. It belongs on stdout.
    Print(String),
}

impl From<Mistake> for Failure {
    fn from(Mistake { what, advice }: Mistake) -> Self {
        Self::new(what).advise(advice)
    }
}

/// Parses the words after the name of the program.
pub fn parse(program: &str, words: Vec<Bytes>) -> Outcome<CliAction> {
    if let Some(proposals) = completion::complete(&ROOT, program, &words) {
        return Ok(CliAction::Print(proposals));
    }
    let found = find(&ROOT, words);
    let (parsed, CommandMatch { path, .. }) = (found.parse(program)?, &found);
    let names = Vec::from_iter(path[1..].iter().map(|command| command.name));
    let printed = match (&found.command().body, parsed.arguments.first()) {
        _ if parsed.flags.is_on(&HELP) => help(program, path),
        // etcdutl prints a group's help text and succeeds, which would hide a typo in a script.
        (Body::Group(_) | Body::Run(Takes::OnlyFlags), Some(word)) => {
            return Err(Mistake::of_command(program, path, word).into());
        }
        (Body::Group(_), None) => help(program, path),
        _ if names == ["help"] => return parse(program, [parsed.arguments, vec!["--help".into()]].concat()),
        _ if names == ["completion"] => {
            completion::script(program, &parsed.arguments).map_err(|what| Mistake::of_usage(program, path, what))?
        }
        _ => return Ok(CliAction::Command(names, Values::new(full_name(program, path), found.known(), parsed))),
    };
    Ok(CliAction::Print(printed))
}

/// Parses the `flags` of a desired state's `restore`, which are those of `snapshot restore`.
pub fn restore_flags(flags: &[String]) -> Outcome<Values> {
    let words = ["snapshot", "restore"].into_iter().chain(flags.iter().map(String::as_str));
    match parse("quorateutl", words.map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())? {
        CliAction::Command(_, values) => Ok(values),
        CliAction::Print(_) => Err(Failure::new("the flags of `restore` ask for a help text")),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn parsed(line: &'static str) -> Outcome<CliAction> {
        parse("u", line.split(' ').map(Bytes::from).collect())
    }

    #[test]
    fn flags_may_stand_before_and_between_the_names_of_the_command() {
        for line in [
            "--data-dir snapshot snapshot restore s.db --skip-hash-check",
            "snapshot --data-dir=snapshot restore --skip-hash-check s.db",
            "-w json --data-dir snapshot --skip-hash-check=true snap rest s.db",
        ] {
            let Ok(CliAction::Command(names, values)) = parsed(line) else {
                panic!("{line}: {:?}", parsed(line).err())
            };
            assert_eq!(names, ["snapshot", "restore"], "{line}");
            assert_eq!((values.text("data-dir").as_str(), values.switch("skip-hash-check")), ("snapshot", true));
            assert_eq!(values.words(), [Path::new("s.db")]);
        }
    }

    #[test]
    fn a_mistyped_subcommand_and_a_stray_argument_fail() {
        for (line, expected) in [
            ("archive verfy", "unknown command \"verfy\" for \"u archive\"\n\nDid you mean this?\n\tverify\n"),
            ("convert --data-dir d --dry-run true", "unknown command \"true\" for \"u convert\""),
            ("help frob", "unknown command \"frob\" for \"u\""),
        ] {
            assert_eq!(parsed(line).err().unwrap().what, expected);
        }
    }

    #[test]
    fn a_help_text_has_the_flags_of_all_commands() {
        for line in ["--help", "snapshot", "help snapshot restore", "dump wal -h"] {
            let Ok(CliAction::Print(text)) = parsed(line) else { panic!("{line}") };
            assert!(text.contains("-w, --write-out string") && !text.contains("u options"), "{text}");
        }
    }
}
