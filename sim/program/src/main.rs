//! The program `quorate-sim`. It plays one seed or many, plays scenarios, searches for seeded bugs, and judges recorded
//! histories of real processes.

/// As the standard macros, but a closed pipe ends the program silently. SIGPIPE would also come from a socket.
macro_rules! print {
    ($($text:tt)*) => { $crate::print(format_args!($($text)*)) };
}
macro_rules! println {
    () => { print!("\n") };
    ($($text:tt)*) => { print!("{}\n", format_args!($($text)*)) };
}
/// A message that nobody reads any more is dropped.
macro_rules! eprintln {
    ($($text:tt)*) => { drop(std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($text)*)))) };
}

mod commands;
mod configuration;
mod files;
mod import;
mod incidents;
mod interrupt;
mod real;

use std::io::Write as _;
use std::process::ExitCode;

use clap::{ArgMatches, Command};

/// The arguments of a command, and the function that does its work.
type Entry = (fn() -> Command, fn(&ArgMatches) -> commands::Ending);

/// The commands, in the order of the help text.
const COMMANDS: &[Entry] = &[
    (commands::demo::command, commands::demo::execute),
    (commands::run::command, commands::run::execute),
    (commands::soak::command, commands::soak::execute),
    (commands::merge::command, commands::merge::execute),
    (commands::plans::command, commands::plans::execute),
    (commands::outages::command, commands::outages::execute),
    (commands::service::command, commands::service::execute),
    (commands::service::volumes_command, commands::service::execute_volumes),
    (commands::bugs::command, |matches| Ok(commands::bugs::execute(matches))),
    (commands::scenario::command, commands::scenario::execute),
    (commands::import::command, commands::import::execute),
    (commands::incidents::command, commands::incidents::execute),
    (commands::check_history::command, commands::check_history::execute),
];

fn print(text: std::fmt::Arguments<'_>) {
    if let Err(error) = std::io::stdout().write_fmt(text) {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            let _ = signal_hook::low_level::emulate_default_handler(signal_hook::consts::SIGPIPE);
        }
        eprintln!("cannot write the output: {error}");
        #[expect(clippy::disallowed_methods, reason = "a hook cannot return to main")]
        std::process::exit(1);
    }
}

fn main() -> ExitCode {
    let matches = Command::new("quorate-sim")
        .about("Tests Quorate, your settings and your application with deterministic simulation and fault injection")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .subcommands(COMMANDS.iter().map(|(command, _)| command()))
        .get_matches();
    let (name, matches) = matches.subcommand().expect("clap demands a subcommand");
    let (_, execute) =
        COMMANDS.iter().find(|(command, _)| command().get_name() == name).expect("clap knows only these");
    execute(matches).inspect_err(|error| eprintln!("{error}")).unwrap_or(ExitCode::FAILURE)
}
