//! etcd's v2 API: the commands that etcdctl has with `ETCDCTL_API=2`, in versions up to 3.5.
//!
//! `crate::run` asks [`is_wanted`] whether a command line belongs here. Then [`run`] does what `crate::run` does for
//! the v3 API:
//!
//! 1. `cli` finds the command, and separates its flags from its arguments. The rules for flags differ from those of v3.
//! 2. `options` reads the global options.
//! 3. The command's file in `commands` sends requests through `client`, by HTTP/1.1.
//! 4. `output` prints an answer about a key in the form that the user has chosen.

mod cli;
mod client;
mod commands;
mod failure;
mod options;
mod output;

use bytes::Bytes;

use crate::cli::flag::Definition;
use crate::failure::Failure;
use crate::options::GLOBAL as GLOBAL_V3;
use cli::flag::{Flag, Kind};
use commands::PROGRAM;

/// Commands that only the v2 API has. Old guides use them without the variable `ETCDCTL_API`.
const ONLY_V2: [&str; 13] = [
    "backup",
    "cluster-health",
    "exec-watch",
    "import",
    "ls",
    "mk",
    "mkdir",
    "rm",
    "rmdir",
    "set",
    "setdir",
    "update",
    "updatedir",
];

/// True if a command line is for the v2 API: its command exists only there, or the variable `ETCDCTL_API` is 2.
pub fn is_wanted(words: &[Bytes], api: &str) -> bool {
    api == "2" || command(words).is_some_and(|word| ONLY_V2.iter().any(|name| name.as_bytes() == word))
}

/// The first word that is neither a global flag of one of the two APIs nor its value.
fn command(words: &[Bytes]) -> Option<&[u8]> {
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let text = String::from_utf8_lossy(word);
        let Some(name) = text.strip_prefix('-') else { return Some(word) };
        let name = name.strip_prefix('-').unwrap_or(name);
        let has_value = |flag: &&Flag| flag.kind != Kind::Switch && flag.names.contains(&name);
        let has_value_in_v3 = |flag: &&Definition| {
            let is_called = flag.name == name || flag.letter.is_some_and(|letter| name.chars().eq([letter]));
            is_called && flag.takes_next(name)
        };
        if options::GLOBAL.iter().any(has_value) || GLOBAL_V3.iter().any(has_value_in_v3) {
            words.next();
        }
    }
    None
}

/// Runs a command line. `program` is the name under which the program was called.
pub fn run(program: &str, words: &[Bytes]) -> Result<(), Failure> {
    cli::execute(&PROGRAM, program, words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(line: &str, api: &str) -> bool {
        let words: Vec<Bytes> = line.split_whitespace().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        is_wanted(&words, api)
    }

    #[test]
    fn words_of_v2_need_no_variable() {
        for line in [
            "set /a b",
            "cluster-health",
            "--endpoints http://a:1 ls",
            "-C http://a:1 --debug rm /a",
            "--peers=http://a:1 mkdir get",
            "--cacert ls backup",
        ] {
            assert!(wanted(line, "") && wanted(line, "3"), "{line}");
        }
        for line in ["get /a", "member list", "put set a", "--endpoints set get a", "-w json get ls", "", "--debug"] {
            assert!(!wanted(line, "") && !wanted(line, "4") && wanted(line, "2"), "{line}");
        }
    }
}
