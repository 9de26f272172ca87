//! What `quoratectl` and `quorateutl` share, so that neither depends on the other. The server parses its commands
//! `gateway` and `grpc-proxy` with it too.
//!
//! The command line is parsed by hand. etcd's tools use the Go packages `cobra` and `pflag`, and scripts and operators
//! know their rules and texts: flags may stand before a command's name, `mem li` means `member list`, and errors, help
//! texts and the protocol for completion have fixed forms. With clap, each of these needs a translation around it.
//!
//! | module | what it does |
//! |---|---|
//! | [`command`] [`flag`] [`words`] | describe commands and flags, and find them in a command line |
//! | [`help`] [`completion`] | format help texts, and complete words for a shell |
//! | [`terminal`] [`time`] | write text for 80 columns, and read times |
//! | [`files`] | what `quoratectl` needs from `quorateutl` |

pub mod command;
pub mod completion;
pub mod files;
pub mod flag;
pub mod help;
pub mod terminal;
pub mod time;
pub mod words;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use bytes::Bytes;

/// Splits the arguments of a process into the name under which it was called, or else `name`, and the other words.
pub fn program_and_words(name: &str, arguments: impl IntoIterator<Item = OsString>) -> (String, Vec<Bytes>) {
    let mut arguments = arguments.into_iter();
    let program = arguments.next().unwrap_or_default();
    let program = Path::new(&program).file_name().map_or(name.into(), |name| name.to_string_lossy());
    (program.into_owned(), arguments.map(|word| word.into_vec().into()).collect())
}
