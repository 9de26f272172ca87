//! Acts as a symbolic link to the program `quorate` in the same directory.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

/// Replaces this process by `quorate`, under the name of this tool. Returns only if that fails.
pub fn follow() -> ExitCode {
    const TOOL: &str = env!("CARGO_BIN_NAME");
    let program = env::current_exe().unwrap_or_default().with_file_name("quorate");
    let mut words = env::args_os();
    // Help texts show etcd's name if a link has it. Under any other name `quorate` would start a server.
    let name = words.next().filter(|name| Path::new(name).ends_with(TOOL.replace("quorate", "etcd")));
    let error = Command::new(&program).arg0(name.unwrap_or(TOOL.into())).args(words).exec();
    eprintln!("Error: cannot run {}: {error}. Keep {TOOL} and quorate in one directory.", program.display());
    ExitCode::FAILURE
}
