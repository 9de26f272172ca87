//! The table of commands, and what a command line asks of it.

use bytes::Bytes;
use quorate_types::Quoted;

use crate::flag::{Definition, Kind};
use crate::help;
use crate::words::{self, Known, ParsedWords};

/// The help flag, which each command has.
pub static HELP: Definition =
    Definition { name: "help", letter: Some('h'), kind: Kind::Switch, default: "false", help: "", choices: &[] };

/// The sections that etcdctl does not have. Their commands never take an abbreviation away from one of etcdctl's.
const OWN_SECTIONS: &[&str] = &["Troubleshooting commands"];

/// One command, or a group of commands. `A` is what a tool needs to run a command, such as a function.
pub struct Command<A: 'static> {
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
    pub body: Body<A>,
}

impl<A> Command<A> {
    /// A command with no details. Use it to fill the remaining fields.
    pub const EMPTY: Self = Self {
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
    pub fn children(&self) -> impl Iterator<Item = &'static Command<A>> {
        let sections = match self.body {
            Body::Group(sections) => sections,
            Body::Run(_) => &[],
        };
        sections.iter().flat_map(|section| section.commands.iter().copied())
    }

    /// The subcommand whose name is `word`, or else the only one whose name begins with `word`.
    fn child(&self, word: &str) -> Option<&'static Command<A>> {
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
pub enum Body<A: 'static> {
    /// The command can be run.
    Run(A),
    /// The command only has subcommands.
    Group(&'static [Section<A>]),
}

/// Commands under one heading of a help text.
pub struct Section<A: 'static> {
    /// The heading.
    pub title: &'static str,
    /// The commands, sorted by name.
    pub commands: &'static [&'static Command<A>],
}

/// A command that was found in a command line.
pub struct CommandMatch<A: 'static> {
    /// The commands from the root to this one.
    pub path: Vec<&'static Command<A>>,
    /// The words without the names of commands.
    pub words: Vec<Bytes>,
}

impl<A> CommandMatch<A> {
    /// The command that was found: the last one of the path.
    pub fn command(&self) -> &'static Command<A> {
        self.path.last().expect("a path contains the root at least")
    }

    /// All flags that the command accepts: its own, those that the commands of its path share, and `--help`.
    pub fn known(&self) -> Known {
        known(&self.path)
    }

    /// Separates the command's flags from its arguments.
    ///
    /// # Errors
    /// The first word is no command, or a flag is wrong.
    pub fn parse(&self, program: &str) -> Result<ParsedWords, Mistake> {
        if self.path.len() == 1
            && let Some(at) = words::plain_positions(&self.words, &self.known()).first()
        {
            return Err(Mistake::of_command(program, &self.path, &self.words[*at]));
        }
        words::parse(&self.words, &self.known()).map_err(|what| Mistake::of_usage(program, &self.path, what))
    }
}

fn known<A>(path: &[&'static Command<A>]) -> Known {
    let own = path.last().map_or(&[] as &[_], |command| command.flags);
    let shared = path.iter().flat_map(|command| command.shared_flags);
    Known(own.iter().chain(shared).copied().chain([&HELP]).collect())
}

/// Descends from `root` for as long as the next argument in `words` names a subcommand.
pub fn find<A>(root: &'static Command<A>, mut words: Vec<Bytes>) -> CommandMatch<A> {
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

/// A command line that was refused. Each tool prints it as `Error: WHAT`, with the advice on the next line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    /// What is wrong, in cobra's words.
    pub what: String,
    /// How the command is used, or where to read that.
    pub advice: String,
}

impl Mistake {
    /// `what` is wrong with the flags or arguments of the last command of `path`.
    pub fn of_usage<A>(program: &str, path: &[&'static Command<A>], what: String) -> Self {
        Self { what, advice: help::usage(program, path) }
    }

    /// The last command of `path` has no subcommand `word`.
    pub fn of_command<A>(program: &str, path: &[&'static Command<A>], word: &[u8]) -> Self {
        let (word, name) = (String::from_utf8_lossy(word), help::full_name(program, path));
        let similar = suggestions(path[path.len() - 1], &word);
        Self {
            what: format!("unknown command {} for {}{similar}", Quoted(&word), Quoted(&name)),
            advice: help::hint(&name),
        }
    }
}

/// The text that suggests commands similar to `word`; empty if there are none.
fn suggestions<A>(root: &Command<A>, word: &str) -> String {
    let typed = word.to_lowercase();
    let close = |name: &str| strsim::levenshtein(&typed, name) <= 2 || name.starts_with(&typed);
    let lines: String =
        root.children().filter(|command| close(command.name)).map(|command| format!("\t{}\n", command.name)).collect();
    if lines.is_empty() { lines } else { format!("\n\nDid you mean this?\n{lines}") }
}
