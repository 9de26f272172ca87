//! The command `completion`: prints a completion script for a shell. `quoratectl` runs it through the command table in
//! `commands`.

use crate::cli::completion::{SCRIPTS, script};
use crate::cli::{Body, Command, Invocation, wrong_usage};
use crate::failure::Failure;
use quorate_types::Quoted;

/// `completion`
pub static COMPLETION: Command = Command {
    name: "completion",
    usage: "[bash|zsh|fish|powershell]",
    short: "Generate completion script",
    long: "Prints a script with which a shell completes commands, flags and their values.

To try it in bash:       source <({program} completion bash)
To install it for bash:  {program} completion bash > /etc/bash_completion.d/{program}
To install it for zsh:   {program} completion zsh > \"${fpath[1]}/_{program}\"
To install it for fish:  {program} completion fish > ~/.config/fish/completions/{program}.fish
To try it in PowerShell: {program} completion powershell | Out-String | Invoke-Expression
",
    body: Body::Run(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let program = &invocation.program;
    let shell = invocation.text(0);
    let wrong = match invocation.arguments.len() {
        1 if SCRIPTS.iter().any(|(name, _)| *name == shell) => return script(program, &shell),
        1 => format!("invalid argument {} for {}", Quoted(&shell), Quoted(&format!("{program} completion"))),
        count => format!("accepts 1 arg(s), received {count}"),
    };
    Err(wrong_usage(program, &invocation.path, &wrong))
}
