//! Flags: their definitions, and the values that a command line or the environment gives them. Commands declare their
//! flags with these types, and `words` fills in the values. Each value is checked when it is set, so reading it cannot
//! fail.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use quorate_types::number::{self, parse_bool, parse_int, parse_uint};
use quorate_types::{GoDuration, Quoted};

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `--flag` or `--flag=false`.
    Switch,
    /// A signed number.
    Int,
    /// An unsigned number.
    Uint,
    /// A duration such as `5s`.
    Duration,
    /// Any text.
    Text,
    /// Texts, separated by commas. A repeated flag adds to them.
    Texts,
}

/// The description of a flag, independent of the Rust type of its value.
#[derive(Debug)]
pub struct Definition {
    /// The name without dashes.
    pub name: &'static str,
    /// The short name (`w` for `-w`).
    pub letter: Option<char>,
    /// The type of the flag's value.
    pub kind: Kind,
    /// The value if the flag is not given.
    pub default: &'static str,
    /// The help text.
    pub help: &'static str,
    /// Values that a shell proposes.
    pub choices: &'static [&'static str],
}

/// A flag with values of type `T`.
#[derive(Debug)]
pub struct Flag<T> {
    /// The flag's names, default and help text.
    pub definition: Definition,
    value: PhantomData<fn() -> T>,
}

impl<T> Flag<T> {
    const fn new(kind: Kind, name: &'static str, default: &'static str, help: &'static str) -> Self {
        let definition = Definition { name, letter: None, kind, default, help, choices: &[] };
        Self { definition, value: PhantomData }
    }

    /// Adds a short name.
    pub const fn letter(mut self, letter: char) -> Self {
        self.definition.letter = Some(letter);
        self
    }

    /// Adds values that a shell proposes.
    pub const fn choices(mut self, choices: &'static [&'static str]) -> Self {
        self.definition.choices = choices;
        self
    }
}

impl Flag<bool> {
    /// A switch that is off unless it is given.
    pub const fn switch(name: &'static str, help: &'static str) -> Self {
        Self::new(Kind::Switch, name, "false", help)
    }

    /// A switch that is on unless `--NAME=false` is given.
    pub const fn switch_on(name: &'static str, help: &'static str) -> Self {
        Self::new(Kind::Switch, name, "true", help)
    }
}

impl Flag<i64> {
    /// A signed number.
    pub const fn int(name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self::new(Kind::Int, name, default, help)
    }
}

impl Flag<u64> {
    /// An unsigned number.
    pub const fn uint(name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self::new(Kind::Uint, name, default, help)
    }
}

impl Flag<GoDuration> {
    /// A duration.
    pub const fn duration(name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self::new(Kind::Duration, name, default, help)
    }
}

impl Flag<String> {
    /// A text.
    pub const fn text(name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self::new(Kind::Text, name, default, help)
    }
}

impl Flag<Vec<String>> {
    /// A list of texts.
    pub const fn texts(name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self::new(Kind::Texts, name, default, help)
    }
}

/// A Rust type that a flag's value can have.
pub trait Value: Sized {
    /// Reads the value. The error has Go's text.
    fn read(text: &str) -> Result<Self, String>;
}

impl Value for bool {
    fn read(text: &str) -> Result<Self, String> {
        parse_bool(text).map_err(|error| go_error("ParseBool", text, error))
    }
}

impl Value for i64 {
    fn read(text: &str) -> Result<Self, String> {
        parse_int(text).map_err(|error| go_error("ParseInt", text, error))
    }
}

impl Value for u64 {
    fn read(text: &str) -> Result<Self, String> {
        parse_uint(text, 64).map_err(|error| go_error("ParseUint", text, error))
    }
}

impl Value for GoDuration {
    fn read(text: &str) -> Result<Self, String> {
        GoDuration::parse(text)
    }
}

impl Value for String {
    fn read(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
}

impl Value for Vec<String> {
    fn read(text: &str) -> Result<Self, String> {
        Ok(if text.is_empty() { Vec::new() } else { text.split(',').map(str::to_owned).collect() })
    }
}

/// The error text of Go's `strconv`.
fn go_error(function: &str, text: &str, error: number::Error) -> String {
    let reason = match error {
        number::Error::Syntax => "invalid syntax",
        number::Error::Range => "value out of range",
    };
    format!("strconv.{function}: parsing {}: {reason}", Quoted(text))
}

impl Definition {
    /// Checks a value. The error has Go's text.
    fn check(&self, text: &str) -> Result<(), String> {
        match self.kind {
            Kind::Switch => bool::read(text).map(drop),
            Kind::Int => i64::read(text).map(drop),
            Kind::Uint => u64::read(text).map(drop),
            Kind::Duration => GoDuration::read(text).map(drop),
            Kind::Text | Kind::Texts => Ok(()),
        }
    }

    /// True if the flag takes its value from the next word. `word` is the word that names the flag.
    pub fn takes_next(&self, word: &str) -> bool {
        self.kind != Kind::Switch && !word.contains('=')
    }

    /// The flag as errors name it: `-w, --write-out`.
    pub(crate) fn full_name(&self) -> String {
        match self.letter {
            Some(letter) => format!("-{letter}, --{}", self.name),
            None => format!("--{}", self.name),
        }
    }
}

/// The values of flags that were given. All of them are valid.
#[derive(Clone, Debug, Default)]
pub struct Values(BTreeMap<&'static str, Given>);

/// A value as text, and as its bytes, because a path or a key need not be UTF-8.
#[derive(Clone, Debug)]
struct Given {
    text: String,
    bytes: Vec<u8>,
}

impl Values {
    /// Sets a flag, or adds to a list. The error has Go's text.
    pub fn set(&mut self, flag: &Definition, value: impl AsRef<[u8]>) -> Result<(), String> {
        let value = value.as_ref();
        flag.check(&String::from_utf8_lossy(value))?;
        let bytes = match self.0.get(flag.name) {
            Some(list) if flag.kind == Kind::Texts => [&list.bytes[..], value].join(&b','),
            _ => value.to_vec(),
        };
        self.0.insert(flag.name, Given { text: String::from_utf8_lossy(&bytes).into_owned(), bytes });
        Ok(())
    }

    /// The value of a flag, or its default.
    pub fn get<T: Value>(&self, flag: &Flag<T>) -> T {
        T::read(self.text(&flag.definition)).expect("values are checked when they are set, and defaults are valid")
    }

    /// True if `flag` is a switch that is on.
    pub fn is_on(&self, flag: &Definition) -> bool {
        bool::read(self.text(flag)) == Ok(true)
    }

    /// The value of a flag as text.
    pub fn text(&self, flag: &Definition) -> &str {
        self.0.get(flag.name).map_or(flag.default, |given| &given.text)
    }

    /// The value of a flag as it was given.
    pub fn bytes(&self, flag: &Definition) -> &[u8] {
        self.0.get(flag.name).map_or(flag.default.as_bytes(), |given| &given.bytes)
    }

    /// True if the flag was given.
    pub fn has(&self, flag: &Definition) -> bool {
        self.0.contains_key(flag.name)
    }
}
