//! Runs a command of the v3 API that `quorate_command_line` has found in the command table.

use bytes::Bytes;
use quorate_command_line::command::{self, CommandMatch, HELP, Mistake};
use quorate_command_line::files::Files;
use quorate_command_line::flag::{Flag, Value, Values};
use quorate_command_line::help::help;
use quorate_command_line::words::ParsedWords;

use crate::failure::Failure;

/// The function of a command.
pub type Run = fn(&Invocation) -> Result<(), Failure>;

/// One command, or a group of commands.
pub type Command = command::Command<Run>;
/// A command's function, or its subcommands.
pub type Body = command::Body<Run>;
/// Commands under one heading of a help text.
pub type Section = command::Section<Run>;

/// A command that calls `run`, and has no flags of its own.
pub const fn command(name: &'static str, usage: &'static str, short: &'static str, run: Run) -> Command {
    Command { name, usage, short, body: Body::Run(run), ..Command::EMPTY }
}

/// The heading in the help text of a group whose subcommands are not divided into sections.
pub const AVAILABLE: &str = "Available Commands:";

/// A group of commands, with etcdctl's help texts. It is a macro because a constant function cannot join texts.
macro_rules! group {
    ($name:literal, $about:literal, $commands:expr) => {
        $crate::cli::Command {
            name: $name,
            short: concat!($about, ". Use `{program} ", $name, " --help` to see subcommands"),
            long: $about,
            body: $crate::cli::Body::Group(&[$crate::cli::Section {
                title: $crate::cli::AVAILABLE,
                commands: $commands,
            }]),
            ..$crate::cli::Command::EMPTY
        }
    };
}
pub(crate) use group;

/// A command with the flags and arguments that the user gave to it.
pub struct Invocation {
    /// The program's name, as it was called.
    pub program: String,
    /// Reads snapshots, archives and data directories.
    pub files: &'static dyn Files,
    /// The commands from the root to this one.
    pub path: Vec<&'static Command>,
    /// The flags from the command line.
    pub flags: Values,
    /// The arguments.
    pub arguments: Vec<Bytes>,
    /// How many arguments stand before `--`, if there was one.
    pub before_dashes: Option<usize>,
}

impl Invocation {
    /// The value of a flag.
    pub fn flag<T: Value>(&self, flag: &Flag<T>) -> T {
        self.flags.get(flag)
    }

    /// Fails with the message `otherwise` unless there are exactly `count` arguments.
    pub fn require_arguments(&self, count: usize, otherwise: &str) -> Result<(), Failure> {
        if self.arguments.len() == count { Ok(()) } else { Err(Failure::arguments(otherwise)) }
    }

    /// An argument as text. Invalid UTF-8 is replaced.
    pub fn text(&self, position: usize) -> String {
        self.arguments.get(position).map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default()
    }
}

/// Parses the flags of a command and runs it. Prints the help text instead for a group, or for `--help`.
pub fn execute(program: &str, files: &'static dyn Files, found: CommandMatch<Run>) -> Result<(), Failure> {
    let ParsedWords { flags, arguments, before_dashes } = found.parse(program)?;
    match found.command().body {
        Body::Run(run) if !flags.is_on(&HELP) => {
            run(&Invocation { program: program.to_owned(), files, path: found.path, flags, arguments, before_dashes })
        }
        _ => {
            crate::screen::print(help(program, &found.path).as_bytes());
            Ok(())
        }
    }
}

impl From<Mistake> for Failure {
    fn from(Mistake { what, advice }: Mistake) -> Self {
        Self::error(format!("{what}\n{advice}"))
    }
}

#[cfg(test)]
mod tests {
    use quorate_command_line::command::find;
    use quorate_command_line::completion;

    use super::*;
    use crate::commands::ROOT;

    fn found(line: &str) -> (String, Vec<Bytes>) {
        let words = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let CommandMatch { path, words } = find(&ROOT, words);
        (path.iter().map(|command| command.name).collect::<Vec<_>>().join(" ").trim().into(), words)
    }

    #[test]
    fn commands_may_be_shortened_and_stand_after_flags() {
        for (line, name, rest) in [
            ("get a", "get", vec!["a"]),
            ("--endpoints get member list", "member list", vec!["--endpoints", "get"]),
            ("-w json mem li", "member list", vec!["-w", "json"]),
            ("--hex g a -w json", "get", vec!["--hex", "a", "-w", "json"]),
            // `lease` and `lock` begin like this.
            ("l", "", vec!["l"]),
            ("t", "txn", vec![]),
            ("to", "top", vec![]),
            ("lease frob", "lease", vec!["frob"]),
        ] {
            assert_eq!(found(line), (name.into(), rest.into_iter().map(Bytes::from).collect()), "{line}");
        }
    }

    #[test]
    fn commands_are_sorted_and_have_a_line_of_help() {
        fn check(command: &'static Command) {
            if let Body::Group(sections) = command.body {
                for section in sections {
                    assert!(section.commands.is_sorted_by_key(|command| command.name), "{}", section.title);
                }
            }
            for child in command.children() {
                assert!(!child.short.is_empty() && !child.name.is_empty(), "{}", child.name);
                check(child);
            }
        }
        check(&ROOT);
    }

    #[test]
    fn mistyped_commands_get_suggestions() {
        let refused = |word: &'static str| find(&ROOT, vec![word.into()]).parse("c").unwrap_err().what;
        assert_eq!(refused("gte"), "unknown command \"gte\" for \"c\"\n\nDid you mean this?\n\tget\n");
        assert_eq!(refused("frobnicate"), "unknown command \"frobnicate\" for \"c\"");
    }

    #[test]
    fn commands_flags_and_their_values_are_proposed() {
        for (line, expected) in [
            ("me", "member :4"),
            ("-w json member ", "add keep list promote remove update :4"),
            ("get --from", "--from-key :4"),
            ("get --consistency ", "l s :0"),
            ("get a -w ", "fields json protobuf simple table :0"),
            ("get --write-out=t", "--write-out=table :0"),
            ("completion f", "fish :4"),
            ("completion ", "bash zsh fish elvish powershell :4"),
            ("help le", "lease :4"),
            ("snapshot save ", ":0"),
        ] {
            let words = Vec::from_iter(["__completeNoDesc"].into_iter().chain(line.split(' ')).map(Bytes::from));
            let response = completion::complete(&ROOT, "c", &words).unwrap();
            assert_eq!(response.trim_end().replace('\n', " "), expected, "{line:?}");
        }
    }
}
