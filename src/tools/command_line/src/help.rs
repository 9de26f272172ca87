//! Formats help texts as etcd's tools do.

use std::fmt::Write;

use quorate_types::Quoted;

use crate::command::{Body, Command, HELP};
use crate::flag::{Definition, Kind};

/// In lists of commands, names are padded to at least this width.
const NAME_WIDTH_MIN: usize = 11;

/// The whole help text of a command.
pub fn help<A>(program: &str, path: &[&'static Command<A>]) -> String {
    let command = path[path.len() - 1];
    let about = if command.long.is_empty() { command.short } else { command.long };
    let about = named(about, program);
    let options = match has_options(path[0]) {
        true => {
            format!("Use \"{program} options\" for a list of global command-line options (applies to all commands).\n")
        }
        false => String::new(),
    };
    format!("{}\n\n{}{options}", about.trim_end(), usage(program, path))
}

/// True if the command `options` lists the flags of `root`. Help texts then leave them out.
fn has_options<A>(root: &Command<A>) -> bool {
    root.children().any(|command| command.name == "options")
}

/// The words that call the last command of `path`.
pub fn full_name<A>(program: &str, path: &[&'static Command<A>]) -> String {
    path[1..].iter().fold(program.to_owned(), |name, command| format!("{name} {}", command.name))
}

/// The sentence after an error that says where to read about `command`.
pub fn hint(command: &str) -> String {
    format!("Run '{command} --help' for usage.")
}

/// How a command is used: its arguments, commands and flags.
pub fn usage<A>(program: &str, path: &[&'static Command<A>]) -> String {
    let command = path[path.len() - 1];
    let full_name = full_name(program, path);
    let mut text = "Usage:\n  ".to_owned() + &full_name;
    match command.body {
        Body::Run(_) => text += &format!(" {}", command.usage),
        Body::Group(_) => text += " [command]",
    }
    if !command.examples.is_empty() {
        text += &format!("\n\nExamples:\n{}", named(command.examples, program));
    }
    if let Body::Group(sections) = command.body {
        let longest = command.children().map(|command| command.name.len()).max().unwrap_or_default();
        let width = longest.max(NAME_WIDTH_MIN);
        for section in sections {
            text += &format!("\n\n{}", section.title);
            for command in section.commands {
                let _ = write!(text, "\n  {:width$} {}", command.name, named(command.short, program));
            }
        }
    }
    let first = usize::from(has_options(path[0]));
    if path.len() > first {
        let help = format!("help for {}", if path.len() > 1 { command.name } else { program });
        let own = [command.flags, command.shared_flags, &[&HELP]].concat();
        text += &format!("\n\nFlags:\n{}", flags(own, &help).trim_end());
        let shared =
            path[first..path.len() - 1].iter().flat_map(|command| command.shared_flags).copied().collect::<Vec<_>>();
        if !shared.is_empty() {
            text += &format!("\n\nGlobal Flags:\n{}", flags(shared, "").trim_end());
        }
    }
    if matches!(command.body, Body::Group(_)) {
        text += &format!("\n\nUse \"{full_name} [command] --help\" for more information about a command.");
    }
    text + "\n"
}

/// Replaces the placeholder for the program's name.
pub(crate) fn named(text: &str, program: &str) -> String {
    text.replace("{program}", program)
}

/// Formats a list of flags, sorted by name, with their types, texts and defaults. `help_of_help` is the text for
/// `--help`.
pub fn flags(mut definitions: Vec<&'static Definition>, help_of_help: &str) -> String {
    definitions.sort_by_key(|flag| flag.name);
    let names: Vec<String> = definitions.iter().map(|flag| name_and_type(flag)).collect();
    let width = names.iter().map(String::len).max().unwrap_or_default() + 3;
    let mut text = String::new();
    for (flag, name) in definitions.iter().zip(&names) {
        let about = if std::ptr::eq(*flag, &HELP) { help_of_help } else { flag.help };
        let _ = writeln!(text, "{name:width$}{about}{}", default_of(flag));
    }
    text
}

fn name_and_type(flag: &Definition) -> String {
    let kind = match flag.kind {
        Kind::Switch => "",
        Kind::Int => " int",
        Kind::Uint => " uint",
        Kind::Duration => " duration",
        Kind::Text => " string",
        Kind::Texts => " strings",
    };
    match flag.letter {
        Some(letter) => format!("  -{letter}, --{}{kind}", flag.name),
        None => format!("      --{}{kind}", flag.name),
    }
}

fn default_of(flag: &Definition) -> String {
    match (flag.kind, flag.default) {
        (_, "" | "0" | "0s" | "false") if flag.kind != Kind::Text || flag.default.is_empty() => String::new(),
        (Kind::Text, text) => format!(" (default {})", Quoted(text)),
        (Kind::Texts, list) => format!(" (default [{list}])"),
        (_, value) => format!(" (default {value})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Section;
    use crate::flag::Flag;

    static LISTEN: Flag<bool> = Flag::switch("listen", "observation mode").letter('l');
    static TTL: Flag<i64> = Flag::int("ttl", "10", "timeout for session");
    static LEASE: Flag<String> = Flag::text("lease", "0", "the lease");

    static COMMAND: Command<()> = Command {
        name: "elect",
        usage: "<name> [flags]",
        short: "Calls {program}",
        flags: &[&TTL.definition, &LISTEN.definition, &LEASE.definition],
        body: Body::Run(()),
        ..Command::EMPTY
    };

    static ROOT: Command<()> = Command {
        body: Body::Group(&[Section {
            title: "",
            commands: &[&COMMAND, &Command { name: "options", ..Command::EMPTY }],
        }]),
        ..Command::EMPTY
    };

    #[test]
    fn a_help_text_has_the_form_of_etcdctls() {
        let expected = "\
Calls quoratectl

Usage:
  quoratectl elect <name> [flags]

Flags:
  -h, --help           help for elect
      --lease string   the lease (default \"0\")
  -l, --listen         observation mode
      --ttl int        timeout for session (default 10)
Use \"quoratectl options\" for a list of global command-line options (applies to all commands).
";
        assert_eq!(help("quoratectl", &[&ROOT, &COMMAND]), expected);
    }
}
