//! The notation in which `grammar` defines the lines of a timeline. One row serves both to read and to write a phrase.
//!
//! A row is a value of an enum, `=>`, and the parts of its text:
//!
//! | part | text |
//! |---|---|
//! | `"slow disk of"` | these words |
//! | `who` | the field, as the [`Phrase`] of its type |
//! | `(time: TIME)` | the field, as this [`Value`] |
//! | `["at" who]`, `["as" (user: USER)]` | the words and the field, unless the field is `None` |
//! | `[one_way if "one-way"]` | the words, if the field is true |
//! | `{lines}` | nothing: the field is read as its default |
//!
//! The row that reads the most words wins ([`LineWords::longest`]). A value is written by the first row that matches it.

use super::read::{LineWords, ScenarioError};

/// A type that has one form in a scenario. It is written with `Display`.
pub trait Phrase: Sized {
    /// Takes the words of a value.
    fn read(words: &mut LineWords) -> Result<Self, ScenarioError>;
}

/// One of several forms of a type, such as a number that is a percentage.
pub struct Value<T> {
    pub read: fn(&mut LineWords) -> Result<T, ScenarioError>,
    pub write: fn(&T) -> String,
}

macro_rules! read_part {
    ($words:ident, $text:literal) => {
        $words.need($text)?;
    };
    ($words:ident, $field:ident) => {
        let $field = Phrase::read($words)?;
    };
    ($words:ident, ($field:ident: $value:ident)) => {
        let $field = ($value.read)($words)?;
    };
    ($words:ident, [$text:literal $field:ident]) => {
        let $field = $words.take($text).then(|| Phrase::read($words)).transpose()?;
    };
    ($words:ident, [$text:literal ($field:ident: $value:ident)]) => {
        let $field = $words.take($text).then(|| ($value.read)($words)).transpose()?;
    };
    ($words:ident, [$field:ident if $text:literal]) => {
        let $field = $words.take($text);
    };
    ($words:ident, {$field:ident}) => {
        let $field = Default::default();
    };
}

/// The text of a part, if it has any.
macro_rules! write_part {
    ($text:literal) => {
        Some($text.to_owned())
    };
    ($field:ident) => {
        Some($field.to_string())
    };
    (($field:ident: $value:ident)) => {
        Some(($value.write)($field))
    };
    ([$text:literal $field:ident]) => {
        $field.as_ref().map(|field| format!("{} {field}", $text))
    };
    ([$text:literal ($field:ident: $value:ident)]) => {
        $field.as_ref().map(|field| format!("{} {}", $text, ($value.write)(field)))
    };
    ([$field:ident if $text:literal]) => {
        $field.then(|| $text.to_owned())
    };
    ({$field:ident}) => {{
        let _ = $field;
        None
    }};
}

/// Reads one of the rows, which may begin with any expression. If no row takes a word, `$what` was expected.
macro_rules! read_rows {
    ($words:ident, $what:expr; $($value:expr => [$($part:tt)*],)*) => {{
        let rows: &[fn(&mut LineWords) -> Result<_, ScenarioError>] = &[$(|_words| {
            $(read_part!(_words, $part);)*
            Ok($value)
        }),*];
        $words.longest($what, rows, |row, words| row(words))
    }};
}

/// Implements [`Phrase`] and `Display` for an enum. The compiler demands a row for each of its values.
macro_rules! phrases {
    ($type:ident, $what:expr; $($variant:ident $(($($tuple:tt)*))? $({$($named:tt)*})? => [$($part:tt)*],)*) => {
        impl Phrase for $type {
            fn read(words: &mut LineWords) -> Result<Self, ScenarioError> {
                read_rows!(words, $what; $($type::$variant $(($($tuple)*))? $({$($named)*})? => [$($part)*],)*)
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let parts: Vec<Option<String>> = match self {
                    $($type::$variant $(($($tuple)*))? $({$($named)*})? => vec![$(write_part!($part)),*],)*
                };
                f.write_str(&Vec::from_iter(parts.into_iter().flatten().filter(|part| !part.is_empty())).join(" "))
            }
        }
    };
}

pub(super) use {phrases, read_part, read_rows, write_part};
