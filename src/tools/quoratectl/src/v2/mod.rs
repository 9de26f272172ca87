//! etcd's v2 API: the commands that etcdctl has with `ETCDCTL_API=2`, in versions up to 3.5.
//!
//! `crate::run` asks [`is_wanted`] whether a command line belongs here. Then [`run`] does what `crate::run` does for
//! the v3 API:
//!
//! 1. `cli` finds the command, and separates its flags from its arguments. The rules for flags differ from those of v3.
//! 2. `options` reads the global options.
//! 3. The command's file in `commands` sends requests through `client`, by HTTP/1.1.
//! 4. `output` prints a response about a key in the form that the user has chosen.

pub mod cli;
pub mod client;
mod commands;
mod failure;
pub mod options;
mod output;

use bytes::Bytes;
use quorate_command_line::files::Files;
use quorate_command_line::flag::Definition;

use crate::failure::Failure;
use crate::options::GLOBAL as GLOBAL_V3;
use cli::flag::Kind;
use commands::PROGRAM;

/// Commands that only the v2 API has. Old guides use them without the variable `ETCDCTL_API`.
const ONLY_V2: [&str; 12] = [
    "backup",
    "cluster-health",
    "exec-watch",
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

/// True if a command line is for the v2 API: the variable `ETCDCTL_API` is 2, or the command exists only there. Unless
/// the variable is 3, a global flag that only the v2 API has is enough too.
pub fn is_wanted(words: &[Bytes], api: &str) -> bool {
    let mut words = words.iter();
    let mut has_v2_flag = false;
    while let Some(word) = words.next() {
        let text = String::from_utf8_lossy(word);
        let Some(flag) = text.strip_prefix('-') else {
            // Both APIs have an `import`. That of the v2 API cannot run without `--snap`.
            let is_snap = |word: &Bytes| matches!(word.split(|byte| *byte == b'=').next(), Some(b"--snap" | b"-snap"));
            let is_v2_import = text == "import" && words.any(is_snap);
            return api == "2" || is_v2_import || ONLY_V2.contains(&&*text) || (has_v2_flag && api != "3");
        };
        let flag = flag.strip_prefix('-').unwrap_or(flag);
        let (name, value) = flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
        let in_v2 = options::GLOBAL.iter().find(|flag| flag.names.contains(&name));
        let is_called =
            |flag: &&&Definition| flag.name == name || flag.letter.is_some_and(|letter| name.chars().eq([letter]));
        let in_v3 = GLOBAL_V3.iter().find(is_called);
        has_v2_flag |= in_v2.is_some() && in_v3.is_none();
        let has_value =
            in_v2.is_some_and(|flag| flag.kind != Kind::Switch) || in_v3.is_some_and(|flag| flag.takes_next(name));
        if has_value && value.is_none() {
            words.next();
        }
    }
    api == "2"
}

/// Runs a command line. `program` is the name under which the program was called.
pub fn run(program: &str, files: &'static dyn Files, words: &[Bytes]) -> Result<(), Failure> {
    cli::execute(&PROGRAM, program, files, words)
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
            "import --snap old",
            "import -c 2 -snap=old",
        ] {
            assert!(wanted(line, "") && wanted(line, "3"), "{line}");
        }
        for line in
            ["get /a", "member list", "put set a", "--endpoints set get a", "-w json get ls", "import a", "", "--debug"]
        {
            assert!(!wanted(line, "") && !wanted(line, "4") && wanted(line, "2"), "{line}");
        }
    }

    #[test]
    fn flags_of_v2_need_no_variable() {
        for line in ["--ca-file a member list", "--peers=http://a:1 get a", "--debug -o json get a"] {
            assert!(wanted(line, "") && !wanted(line, "3"), "{line}");
        }
        assert!(!wanted("--endpoints=a:1 --cacert --peers get a", "") && !wanted("put a -C", ""));
    }
}
