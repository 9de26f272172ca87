//! The command `version`, which reads no files.

use quorate_member::{CLUSTER_VERSION, SERVER_VERSION};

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
