//! Formats help texts as etcdctl does for the v2 API.

use super::flag::{Flag, Kind};
use super::{Body, Command};

/// The version of etcdctl whose v2 commands these are. Scripts compare it.
pub const VERSION: &str = "3.4.23";

/// The help text of a program, or of a group of commands.
pub fn program(name: &str, about: &str, commands: &[&Command], flags: &[&Flag]) -> String {
    let commands = commands.iter().map(|command| (format!("   {}", command.names()), command.about.to_owned()));
    format!(
        "NAME:\n   {name} - {about}\n\n\
         USAGE:\n   {name} [global options] command [command options] [arguments...]\n\n\
         VERSION:\n   {VERSION}\n\n\
         COMMANDS:\n{}\nGLOBAL OPTIONS:\n{}",
        columns(commands.collect()),
        columns(flags.iter().map(|flag| row(flag)).collect())
    )
}

/// The short help text of a group of commands.
pub fn group(name: &str, command: &Command, flags: &[&Flag]) -> String {
    let Body::Group(commands) = command.body else { return self::command(name, command) };
    let commands = commands.iter().map(|command| (format!("   {}", command.name), command.about.to_owned()));
    format!(
        "NAME:\n   {name} - {}\n\nUSAGE:\n   {name} command [command options] [arguments...]\n\n\
         COMMANDS:\n{}\nOPTIONS:\n{}   \n",
        command.about,
        columns(commands.collect()),
        columns(flags.iter().map(|flag| row(flag)).collect())
    )
}

/// The help text of a command.
pub fn command(name: &str, command: &Command) -> String {
    let options = if command.flags.is_empty() { "" } else { " [command options]" };
    let arguments = if command.arguments.is_empty() { "[arguments...]" } else { command.arguments };
    let mut text = format!("NAME:\n   {name} - {}\n\nUSAGE:\n   {name}{options} {arguments}\n", command.about);
    if !command.description.is_empty() {
        text += &format!("\nDESCRIPTION:\n   {}\n", command.description);
    }
    if !command.flags.is_empty() {
        text += &format!("\nOPTIONS:\n{}   \n", columns(command.flags.iter().map(|flag| row(flag)).collect()));
    }
    text
}

/// The names of a flag with a word for its value, and its help text.
fn row(flag: &Flag) -> (String, String) {
    let mut parts = flag.about.splitn(3, '`');
    let (before, quoted, after) = (parts.next().unwrap_or_default(), parts.next(), parts.next());
    let (value, mut about) = match (quoted, after) {
        (Some(value), Some(after)) => (value, format!("{before}{value}{after}")),
        _ => ("value", flag.about.to_owned()),
    };
    let name = |name: &&str| {
        let dashes = if name.len() == 1 { "-" } else { "--" };
        let value = if flag.kind == Kind::Switch { String::new() } else { format!(" {value}") };
        format!("{dashes}{name}{value}")
    };
    let names: Vec<String> = flag.names.iter().map(name).collect();
    about += &match flag.kind {
        Kind::Int | Kind::Duration => format!(" (default: {})", flag.default),
        Kind::Text if !flag.default.is_empty() => format!(" (default: \"{}\")", flag.default),
        _ => String::new(),
    };
    (format!("   {}", names.join(", ")), about)
}

/// Lines of two columns.
fn columns(rows: Vec<(String, String)>) -> String {
    let width = rows.iter().map(|(first, _)| first.chars().count()).max().unwrap_or_default() + 2;
    rows.iter().map(|(first, second)| format!("{first:width$}{second}\n")).collect()
}
