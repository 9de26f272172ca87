//! The command line of the v2 API, as the Go package `urfave/cli` reads it.
//!
//! - [`flag`] has the types of flags, and their rules.
//! - [`execute`] finds the command, parses its flags and runs it.
//! - [`help`] formats the texts.

pub mod flag;
mod help;

use bytes::Bytes;
use quorate_command_line::files::Files;

use crate::failure::Failure;
use crate::screen::{print, say};
use flag::{Flag, Values, WrongFlag, flags_first, parse};

static HELP: Flag = Flag::switch(&["help", "h"], "show help");
static VERSION: Flag = Flag::switch(&["version", "v"], "print the version");

/// `help`, which each group of commands has.
static HELP_COMMAND: Command = Command {
    name: "help",
    about: "Shows a list of commands or help for one command",
    arguments: "[command]",
    ..Command::EMPTY
};

/// The exit status for an unknown command.
const NO_COMMAND: u8 = 3;

/// One command, or a group of commands.
pub struct Command {
    /// The word that names the command on the command line.
    pub name: &'static str,
    /// A description of the command in one line.
    pub about: &'static str,
    /// The command's arguments, for the help text.
    pub arguments: &'static str,
    /// A longer description; may be empty.
    pub description: &'static str,
    /// The command's own flags.
    pub flags: &'static [&'static Flag],
    /// The function that the command runs, or its subcommands.
    pub body: Body,
}

/// The function of a command.
pub type Run = fn(&Call) -> Result<(), Failure>;

/// A command that calls `run`, and has no flags of its own.
pub const fn command(name: &'static str, arguments: &'static str, about: &'static str, run: Run) -> Command {
    Command { name, arguments, about, body: Body::Run(run), ..Command::EMPTY }
}

/// A command that only has subcommands.
pub const fn group(name: &'static str, about: &'static str, commands: &'static [&'static Command]) -> Command {
    Command { name, about, body: Body::Group(commands), ..Command::EMPTY }
}

/// What a command does.
pub enum Body {
    /// The command runs this function.
    Run(Run),
    /// The command only has subcommands.
    Group(&'static [&'static Command]),
}

impl Command {
    /// A command with no details. Use it to fill the remaining fields.
    pub const EMPTY: Command =
        Command { name: "", about: "", arguments: "", description: "", flags: &[], body: Body::Group(&[]) };

    /// The names in a list of commands.
    fn names(&self) -> String {
        if self.name == HELP_COMMAND.name { "help, h".into() } else { self.name.into() }
    }
}

/// The flags and arguments that the user gave to a command.
pub struct Call {
    /// The program's name, as it was called.
    pub program: String,
    /// Reads snapshots, archives and data directories.
    pub files: &'static dyn Files,
    /// The flags before the command.
    pub globals: Values,
    /// The command's own flags.
    pub flags: Values,
    /// The arguments.
    pub arguments: Vec<Bytes>,
}

impl Call {
    /// An argument as text. Invalid UTF-8 is replaced.
    pub fn text(&self, position: usize) -> String {
        self.arguments.get(position).map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default()
    }
}

/// The program with its commands and global flags.
pub struct Program {
    /// A description of the program in one line.
    pub about: &'static str,
    /// The commands, in the order of the help text.
    pub commands: &'static [&'static Command],
    /// The flags that stand before a command.
    pub flags: &'static [&'static Flag],
    /// Further such flags, which the help text leaves out.
    pub hidden_flags: &'static [&'static Flag],
}

impl Program {
    fn help(&self, name: &str) -> String {
        let commands = [self.commands, &[&HELP_COMMAND]].concat();
        help::program(name, self.about, &commands, &[self.flags, &[&HELP, &VERSION]].concat())
    }
}

/// Runs a command line.
pub fn execute(program: &Program, name: &str, files: &'static dyn Files, words: &[Bytes]) -> Result<(), Failure> {
    let flags = [program.flags, program.hidden_flags, &[&HELP, &VERSION]].concat();
    let (globals, words) = parse(&flags, words).map_err(|wrong| {
        let text = match &wrong {
            WrongFlag::Invalid(text) => format!("Incorrect Usage. {text}\n\n"),
            WrongFlag::TwoNames(text) => format!("{text}\n"),
        };
        wrong_usage(&wrong, &(text + &program.help(name)))
    })?;
    if globals.switch(&HELP) {
        print(program.help(name).as_bytes());
        return Ok(());
    }
    if globals.switch(&VERSION) {
        say!("{name} version: {}\nAPI version: 2", help::VERSION);
        return Ok(());
    }
    let Some((word, words)) = words.split_first() else {
        print(program.help(name).as_bytes());
        return Ok(());
    };
    if is_help(word) {
        return show_help(program.commands, name, words, &program.help(name));
    }
    let command = find(program.commands, word)?;
    let full_name = format!("{name} {}", command.name);
    let call = Call { program: name.to_owned(), files, globals, flags: Values::default(), arguments: Vec::new() };
    match command.body {
        Body::Run(run) => run_command(command, run, &full_name, call, words),
        Body::Group(commands) => run_group(command, commands, call, words),
    }
}

fn run_group(
    group: &Command,
    commands: &'static [&'static Command],
    call: Call,
    words: &[Bytes],
) -> Result<(), Failure> {
    let group_name = format!("{} {}", call.program, group.name);
    let short_help = help::group(&group_name, group, &[&HELP]);
    let (flags, words) = parse(&[&HELP], words).map_err(|wrong| {
        let text = match &wrong {
            WrongFlag::Invalid(text) => format!("Incorrect Usage. {text}\n\n"),
            WrongFlag::TwoNames(text) => format!("{text}\n\n"),
        };
        wrong_usage(&wrong, &(text + &short_help))
    })?;
    let Some((word, words)) = words.split_first().filter(|_| !flags.switch(&HELP)) else {
        print(short_help.as_bytes());
        return Ok(());
    };
    if is_help(word) {
        let long_help = help::program(&group_name, group.about, commands, &[&HELP]);
        return show_help(commands, &group_name, words, &long_help);
    }
    let command = find(commands, word)?;
    match command.body {
        Body::Run(run) => run_command(command, run, &format!("{group_name} {}", command.name), call, words),
        Body::Group(_) => unreachable!("a group has no groups"),
    }
}

fn run_command(
    command: &Command,
    run: fn(&Call) -> Result<(), Failure>,
    full_name: &str,
    call: Call,
    words: &[Bytes],
) -> Result<(), Failure> {
    let flags = [command.flags, &[&HELP]].concat();
    let help = help::command(full_name, command);
    let (flags, arguments) = parse(&flags, &flags_first(&flags, words))
        .map_err(|wrong| wrong_usage(&wrong, &format!("Incorrect Usage: {}\n\n{help}", wrong.text())))?;
    if flags.switch(&HELP) {
        print(help.as_bytes());
        return Ok(());
    }
    run(&Call { flags, arguments, ..call })
}

/// Runs `help`: prints the help text of the command that `words` name, or the text `without` if they name none.
fn show_help(commands: &[&Command], name: &str, words: &[Bytes], without: &str) -> Result<(), Failure> {
    let flags: [&'static Flag; 1] = [&HELP];
    let (flags, words) = parse(&flags, &flags_first(&flags, words)).map_err(|wrong| {
        let help = help::command(&format!("{name} help"), &HELP_COMMAND);
        wrong_usage(&wrong, &format!("Incorrect Usage: {}\n\n{help}", wrong.text()))
    })?;
    let command = match words.first() {
        _ if flags.switch(&HELP) => &HELP_COMMAND,
        None => {
            print(without.as_bytes());
            return Ok(());
        }
        Some(word) if is_help(word) => &HELP_COMMAND,
        Some(word) => find(commands, word)?,
    };
    print(help::command(&format!("{name} {}", command.name), command).as_bytes());
    Ok(())
}

fn is_help(word: &[u8]) -> bool {
    matches!(word, b"help" | b"h")
}

fn find<'a>(commands: &[&'a Command], word: &[u8]) -> Result<&'a Command, Failure> {
    commands.iter().copied().find(|command| command.name.as_bytes() == word).ok_or_else(|| {
        eprintln!("No help topic for '{}'", String::from_utf8_lossy(word));
        Failure::Printed(NO_COMMAND)
    })
}

/// Prints the help text on standard output, and the error on standard error.
fn wrong_usage(wrong: &WrongFlag, text: &str) -> Failure {
    print(text.as_bytes());
    eprintln!("{}", wrong.text());
    Failure::Printed(1)
}
