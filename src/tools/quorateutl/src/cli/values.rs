//! The flags of a command by their names.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::time::Duration;

use quorate_command_line::flag::Value;
use quorate_command_line::help::hint;
use quorate_command_line::words::{Known, ParsedWords};
use quorate_types::{GoDuration, Quoted};

use crate::directory::stopped::Patience;
use crate::failure::{Failure, Outcome};
use crate::output::Format;

/// The flags and arguments of one command. A flag that the command does not have is empty.
pub struct Values {
    /// The program and its command, for error messages.
    command: String,
    known: Known,
    parsed: ParsedWords,
}

impl Values {
    pub(super) fn new(command: String, known: Known, parsed: ParsedWords) -> Self {
        Self { command, known, parsed }
    }

    fn get<T: Value>(&self, name: &str) -> T {
        T::read(&self.text(name)).expect("the command has this flag, and the parser has checked its value")
    }

    /// True if the flag is on the command line.
    pub fn is_given(&self, name: &str) -> bool {
        self.known.named(name).is_some_and(|flag| self.parsed.flags.has(flag))
    }

    /// The positional arguments.
    pub fn words(&self) -> Vec<PathBuf> {
        self.parsed.arguments.iter().map(|word| OsStr::from_bytes(word).into()).collect()
    }

    /// The only positional argument. Fails unless there is exactly one.
    pub fn only_word(&self) -> Outcome<PathBuf> {
        let words = self.words();
        match <[PathBuf; 1]>::try_from(words) {
            Ok([word]) => Ok(word),
            Err(words) => Err(self.wrong(format!("accepts 1 arg(s), received {}", words.len()))),
        }
    }

    /// An error about the command line.
    pub fn wrong(&self, what: String) -> Failure {
        Failure::new(what).advise(hint(&self.command))
    }

    /// The value of a flag as text; empty if the flag is not set.
    pub fn text(&self, name: &str) -> String {
        self.known.named(name).map_or("", |flag| self.parsed.flags.text(flag)).to_owned()
    }

    /// The value of a flag as bytes; empty if the flag is not set.
    pub fn bytes(&self, name: &str) -> Vec<u8> {
        self.known.named(name).map(|flag| self.parsed.flags.bytes(flag).to_vec()).unwrap_or_default()
    }

    /// The value of a flag as a path. `None` if the flag is missing or empty.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.bytes(name)).filter(|value| !value.is_empty()).map(|value| OsStr::from_bytes(&value).into())
    }

    /// Checks that all these flags are given.
    pub fn require(&self, names: &[&str]) -> Outcome {
        let missing: Vec<String> =
            names.iter().filter(|name| !self.is_given(name)).map(|name| format!("{name:?}")).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(self.wrong(format!("required flag(s) {} not set", missing.join(", "))))
    }

    /// The path of a flag that must be given.
    pub fn required_path(&self, name: &str) -> Outcome<PathBuf> {
        self.require(&[name])?;
        Ok(self.path(name).unwrap_or_default())
    }

    /// The value of a flag that is on or off.
    pub fn switch(&self, name: &str) -> bool {
        self.get(name)
    }

    /// The value of a flag with a number, if it is given.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.is_given(name).then(|| self.get(name))
    }

    /// The value of `--timeout`.
    pub fn patience(&self) -> Patience {
        self.get::<GoDuration>("timeout").positive()
    }

    /// The value of a flag with a positive duration, if it is given.
    pub fn duration(&self, name: &str) -> Outcome<Option<Duration>> {
        let text = self.text(name);
        let wrong =
            || self.wrong(format!("invalid argument {} for \"--{name}\" flag: write it like 5m", Quoted(&text)));
        self.is_given(name).then(|| self.get::<GoDuration>(name).positive().ok_or_else(wrong)).transpose()
    }

    /// The value of `--write-out`.
    pub fn format(&self) -> Outcome<Format> {
        Format::parse(&self.text("write-out"))
    }
}
