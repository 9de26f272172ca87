//! The command `completion`: prints a completion script for a shell.

use quorate_command_line::command::Mistake;
use quorate_command_line::completion::script;

use crate::cli::{Command, Invocation, command};
use crate::failure::Failure;
use crate::screen::print;

/// `completion`
pub static COMPLETION: Command = Command {
    long: "Prints a script with which a shell completes commands, flags and their values.

To try it in bash:       source <({program} completion bash)
To install it for bash:  {program} completion bash > /etc/bash_completion.d/{program}
To install it for zsh:   {program} completion zsh > \"${fpath[1]}/_{program}\"
To install it for fish:  {program} completion fish > ~/.config/fish/completions/{program}.fish
To try it in PowerShell: {program} completion powershell | Out-String | Invoke-Expression
",
    ..command("completion", "[bash|zsh|fish|powershell]", "Generate completion script", run)
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let Invocation { program, path, arguments, .. } = invocation;
    print(script(program, arguments).map_err(|what| Mistake::of_usage(program, path, what))?.as_bytes());
    Ok(())
}
