//! The commands `version` and `completion`, which read no files. `execute` in `lib.rs` runs them.

use std::path::Path;

use clap_complete::Shell;
use quorate_member::{CLUSTER_VERSION, SERVER_VERSION};

use crate::cli::{self, Values};
use crate::failure::Outcome;
use crate::output;

/// Prints the version of etcdutl that this program is compatible with, and Quorate's own version.
pub fn version(program: &str) -> Outcome {
    let api = CLUSTER_VERSION.rsplit_once('.').map_or(CLUSTER_VERSION, |(api, _patch)| api);
    output::write_out(&format!(
        "{program} version: {SERVER_VERSION}\nAPI version: {api}\nQuorate version: {}\n",
        env!("CARGO_PKG_VERSION")
    ))
}

/// Prints the completion script of a shell.
pub fn completion(program: &str, values: &Values) -> Outcome {
    let shell = values.only_word()?;
    let shell = Shell::from_shell_path(Path::new(&shell)).ok_or_else(|| {
        values.wrong(format!("invalid argument {:?} for \"{program} completion\"", shell.to_string_lossy()))
    })?;
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut cli::commands(program), program, &mut script);
    output::write_out(&String::from_utf8_lossy(&script))
}
