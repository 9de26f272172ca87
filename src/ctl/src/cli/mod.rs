//! The command line: commands with their flags, help texts, errors and completion, as etcdctl has them.
//!
//! etcdctl uses the Go packages `cobra` and `pflag`. Scripts and operators know their rules and texts, for example that
//! flags may follow arguments, that `etcdctl mem li` means `member list`, and what a wrong flag prints. So this module
//! implements those rules itself: a Rust library for command lines would behave differently.
//!
//! - [`flag`] has the types of flags, and [`words`] separates flags from arguments.
//! - [`execute`] finds the command, parses its flags and runs it.
//! - [`help`] formats the texts, and [`completion`] answers the shell.
//!
//! `crate::run` passes each command line of the v3 API to this module. The server parses its commands `gateway` and
//! `grpc-proxy` with it too.

pub mod completion;
pub mod flag;
pub mod help;
pub mod words;

use bytes::Bytes;
use quorate_cli::files::Files;
use quorate_types::Quoted;

use crate::failure::Failure;
use flag::{Definition, Flag, Value, Values};
use words::{Known, ParsedWords};

/// The help flag, which each command has.
pub static HELP: Definition =
    Definition { name: "help", letter: Some('h'), kind: flag::Kind::Switch, default: "false", help: "", choices: &[] };

/// The sections that etcdctl does not have. Their commands never take an abbreviation away from one of etcdctl's.
const OWN_SECTIONS: &[&str] = &["Troubleshooting commands"];

/// One command, or a group of commands.
pub struct Command {
    /// The word that names the command on the command line.
    pub name: &'static str,
    /// The command's flags and arguments, for the help text. Groups have none.
    pub usage: &'static str,
    /// A description of the command in one line. `{program}` stands for the program's name.
    pub short: &'static str,
    /// A longer description; empty if `short` is enough.
    pub long: &'static str,
    /// Example command lines.
    pub examples: &'static str,
    /// Flags of this command only.
    pub flags: &'static [&'static Definition],
    /// Flags that this command and all its subcommands accept.
    pub shared_flags: &'static [&'static Definition],
    /// The function that the command runs, or its subcommands.
    pub body: Body,
}

impl Command {
    /// A command with no details. Use it to fill the remaining fields.
    pub const EMPTY: Command = Command {
        name: "",
        usage: "",
        short: "",
        long: "",
        examples: "",
        flags: &[],
        shared_flags: &[],
        body: Body::Group(&[]),
    };

    /// The direct subcommands of this command.
    pub fn children(&self) -> impl Iterator<Item = &'static Command> {
        let sections = match self.body {
            Body::Group(sections) => sections,
            Body::Run(_) => &[],
        };
        sections.iter().flat_map(|section| section.commands.iter().copied())
    }

    /// The subcommand whose name is `word`, or else the only one whose name begins with `word`.
    fn child(&self, word: &str) -> Option<&'static Command> {
        let exact = self.children().find(|command| command.name == word);
        exact.or_else(|| {
            let only = |skipped: &[&str]| {
                let Body::Group(sections) = self.body else { return None };
                let sections = sections.iter().filter(|section| !skipped.contains(&section.title));
                let mut matching = sections.flat_map(|section| section.commands).filter(|it| it.name.starts_with(word));
                matching.next().copied().filter(|_| matching.next().is_none())
            };
            only(OWN_SECTIONS).or_else(|| only(&[]))
        })
    }
}

/// What a command does.
#[derive(Clone, Copy)]
pub enum Body {
    /// The command runs this function.
    Run(fn(&Invocation) -> Result<(), Failure>),
    /// The command only has subcommands.
    Group(&'static [Section]),
}

/// Commands under one heading of a help text.
pub struct Section {
    /// The heading.
    pub title: &'static str,
    /// The commands, sorted by name.
    pub commands: &'static [&'static Command],
}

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

    /// An argument as text. Invalid UTF-8 is replaced.
    pub fn text(&self, position: usize) -> String {
        self.arguments.get(position).map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default()
    }
}

/// A command that was found in a command line.
pub struct CommandMatch {
    /// The commands from the root to this one.
    pub path: Vec<&'static Command>,
    /// The words without the names of commands.
    pub words: Vec<Bytes>,
}

/// The former name of `CommandMatch`.
#[deprecated(note = "renamed to `CommandMatch`")]
pub type Found = CommandMatch;

impl CommandMatch {
    /// The command that was found: the last one of the path.
    pub fn command(&self) -> &'static Command {
        self.path.last().expect("a path contains the root at least")
    }

    /// All flags that the command accepts: its own, those that the commands of its path share, and `--help`.
    pub fn known(&self) -> Known {
        known(&self.path)
    }
}

fn known(path: &[&'static Command]) -> Known {
    let own = path.last().map_or(&[] as &[_], |command| command.flags);
    let shared = path.iter().flat_map(|command| command.shared_flags);
    Known(own.iter().chain(shared).copied().chain([&HELP]).collect())
}

/// Descends from `root` for as long as the next argument in `words` names a subcommand.
pub fn find(root: &'static Command, mut words: Vec<Bytes>) -> CommandMatch {
    let mut path = vec![root];
    loop {
        let command = path[path.len() - 1];
        let first = words::plain_positions(&words, &known(&path)).first().copied();
        let next = first.and_then(|at| Some((at, command.child(std::str::from_utf8(&words[at]).ok()?)?)));
        let Some((at, next)) = next else { return CommandMatch { path, words } };
        words.remove(at);
        path.push(next);
    }
}

/// Parses the flags of a command and runs it. Prints the help text instead for a group, or for `--help`.
pub fn execute(program: &str, files: &'static dyn Files, found: CommandMatch) -> Result<(), Failure> {
    let command = found.command();
    if found.path.len() == 1
        && let Some(at) = words::plain_positions(&found.words, &found.known()).first()
    {
        let word = String::from_utf8_lossy(&found.words[*at]);
        eprintln!("Error: unknown command {} for {}{}", Quoted(&word), Quoted(program), suggestions(command, &word));
        eprintln!("Run '{program} --help' for usage.");
        return Err(Failure::Printed(1));
    }
    let parsed = match words::parse(&found.words, &found.known()) {
        Ok(parsed) => parsed,
        Err(text) => return Err(wrong_usage(program, &found.path, &text)),
    };
    let ParsedWords { flags, arguments, before_dashes } = parsed;
    match command.body {
        Body::Run(run) if !flags.is_on(&HELP) => {
            run(&Invocation { program: program.to_owned(), files, path: found.path, flags, arguments, before_dashes })
        }
        _ => {
            crate::screen::print(help::help(program, &found.path).as_bytes());
            Ok(())
        }
    }
}

/// Prints an error and how the command is used.
pub fn wrong_usage(program: &str, path: &[&'static Command], text: &str) -> Failure {
    eprintln!("Error: {text}\n{}", help::usage(program, path));
    Failure::Printed(1)
}

/// The text that suggests commands similar to `word`; empty if there are none.
fn suggestions(root: &Command, word: &str) -> String {
    let typed = word.to_lowercase();
    let close = |name: &str| strsim::levenshtein(&typed, name) <= 2 || name.starts_with(&typed);
    let lines: String =
        root.children().filter(|command| close(command.name)).map(|command| format!("\t{}\n", command.name)).collect();
    if lines.is_empty() { lines } else { format!("\n\nDid you mean this?\n{lines}") }
}

#[cfg(test)]
mod tests {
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
        assert_eq!(suggestions(&ROOT, "gte"), "\n\nDid you mean this?\n\tget\n");
        assert_eq!(suggestions(&ROOT, "frobnicate"), "");
    }
}
