//! The commands `help`, `options` and `version`: print texts about the program, and need no server.

use quorate_command_line::command::find;
use quorate_command_line::help::{flags, help, usage};

use crate::cli::{Command, Invocation, command};
use crate::failure::Failure;
use crate::options::GLOBAL;
use crate::screen::{print, say};

/// The version of etcdctl that this program replaces. Scripts compare it.
const VERSION_OF_ETCDCTL: &str = "3.7.3";

/// `help`
pub static HELP: Command = Command {
    long: "Help provides help for any command in the application.\nSimply type {program} help [path to command] for full details.",
    ..command("help", "[command] [flags]", "Help about any command", show_help)
};

/// `options`
pub static OPTIONS: Command = command("options", "[flags]", "Show the global command-line flags", show_options);

/// `version`
pub static VERSION: Command = command("version", "[flags]", "Prints the version of {program}", show_version);

fn show_help(invocation: &Invocation) -> Result<(), Failure> {
    let (program, root) = (&invocation.program, invocation.path[0]);
    let found = find(root, invocation.arguments.clone());
    if found.path.len() == 1 && !found.words.is_empty() {
        let words: Vec<String> =
            (0..invocation.arguments.len()).map(|at| format!("`{}`", invocation.text(at))).collect();
        eprint!("Unknown help topic [{}]\n{}", words.join(" "), usage(program, &[root]));
        return Ok(());
    }
    print(help(program, &found.path).as_bytes());
    Ok(())
}

fn show_options(_: &Invocation) -> Result<(), Failure> {
    let options = flags(GLOBAL.to_vec(), "");
    print(format!("The following options can be passed to any command:\n\n{options}").as_bytes());
    Ok(())
}

fn show_version(invocation: &Invocation) -> Result<(), Failure> {
    let (api, _) = VERSION_OF_ETCDCTL.rsplit_once('.').expect("the version above has dots");
    say!("{} version: {VERSION_OF_ETCDCTL}\nAPI version: {api}", invocation.program);
    Ok(())
}
