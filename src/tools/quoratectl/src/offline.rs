//! `snapshot status` and `snapshot restore`. etcdctl had them up to version 3.5, and many guides and scripts use them.
//! They work on files, so `crate::run` passes them on to `quorateutl` through this module.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use quorate_command_line::command::CommandMatch;
use quorate_command_line::words::plain_positions;

use crate::cli::Run;
use crate::options::{GLOBAL, WRITE_OUT};

/// The arguments for quorateutl, if `found` is `snapshot status` or `snapshot restore`.
pub fn arguments(found: &CommandMatch<Run>) -> Option<Vec<OsString>> {
    if found.command().name != "snapshot" {
        return None;
    }
    let at = *plain_positions(&found.words, &found.known()).first()?;
    let command = &found.words[at];
    if !matches!(&command[..], b"status" | b"restore") {
        return None;
    }
    let mut rest = found.words.clone();
    rest.remove(at);
    let words = [vec!["snapshot".into(), command.clone()], without_server_flags(rest)].concat();
    Some(words.iter().map(|word| OsStr::from_bytes(word).to_owned()).collect())
}

/// Removes the global flags that matter only for calls to a server. etcdctl ignored them for these two commands.
fn without_server_flags(words: Vec<Bytes>) -> Vec<Bytes> {
    let mut kept = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let text = String::from_utf8_lossy(&word);
        let name = text.strip_prefix("--").map(|flag| flag.split('=').next().unwrap_or_default());
        let flag = GLOBAL.iter().find(|flag| Some(flag.name) == name && flag.name != WRITE_OUT.definition.name);
        match flag {
            Some(flag) if flag.takes_next(&text) => drop(words.next()),
            Some(_) => {}
            None => kept.push(word),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use quorate_command_line::command::find;

    use super::*;
    use crate::commands::ROOT;

    fn passed_on(line: &str) -> Option<String> {
        let words = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let arguments = arguments(&find(&ROOT, words))?;
        Some(arguments.iter().map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn commands_for_files_are_passed_on_without_the_flags_for_servers() {
        for (line, expected) in [
            ("snapshot save status", None),
            ("snapshot status a.db -w table", Some("snapshot status a.db -w table")),
            (
                "--endpoints a:1 --hex --cacert=ca.crt snapshot restore a.db --data-dir d --name m1",
                Some("snapshot restore a.db --data-dir d --name m1"),
            ),
        ] {
            assert_eq!(passed_on(line).as_deref(), expected, "{line}");
        }
    }
}
