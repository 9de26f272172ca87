//! Flags by the rules of the Go packages `flag` and `urfave/cli`, which etcdctl uses for the v2 API.
//!
//! These rules differ from those of the v3 commands: `-ttl 5` is the same as `--ttl 5`, short flags cannot be joined in
//! one word, and the words after the first argument are not flags. A command's own flags may still follow its
//! arguments, because `flags_first` moves them to the front before parsing.
//!
//! The v2 commands declare their flags with these types, and `v2::cli` parses them.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_types::number::{parse_bool, parse_int};
use quorate_types::{GoDuration, Quoted};

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `--flag` or `--flag=false`.
    Switch,
    /// A signed number.
    Int,
    /// A duration such as `5s`.
    Duration,
    /// Any text.
    Text,
    /// Any texts: each use of the flag adds one.
    Texts,
}

/// The description of a flag of a v2 command.
#[derive(Debug)]
pub struct Flag {
    /// The flag's names without dashes.
    pub names: &'static [&'static str],
    /// The type of the flag's value.
    pub kind: Kind,
    /// The value if the flag is not given.
    pub default: &'static str,
    /// The help text. A word in backquotes stands for the value.
    pub about: &'static str,
}

impl Flag {
    /// A flag that is off unless it is given.
    pub const fn switch(names: &'static [&'static str], about: &'static str) -> Self {
        Self { names, kind: Kind::Switch, default: "false", about }
    }

    /// A number that is 0 unless the flag is given.
    pub const fn int(names: &'static [&'static str], about: &'static str) -> Self {
        Self { names, kind: Kind::Int, default: "0", about }
    }

    /// A duration.
    pub const fn duration(names: &'static [&'static str], default: &'static str, about: &'static str) -> Self {
        Self { names, kind: Kind::Duration, default, about }
    }

    /// A text that is empty unless the flag is given.
    pub const fn text(names: &'static [&'static str], about: &'static str) -> Self {
        Self { names, kind: Kind::Text, default: "", about }
    }

    /// A list that is empty unless the flag is given.
    pub const fn texts(names: &'static [&'static str], about: &'static str) -> Self {
        Self { names, kind: Kind::Texts, default: "", about }
    }

    /// Checks a value. The error has Go's text.
    fn check(&self, name: &str, value: &str) -> Result<(), String> {
        let wrong = match self.kind {
            Kind::Switch => parse_bool(value).err().map(|error| ("boolean value", "for", error.to_string())),
            Kind::Int => parse_int(value).err().map(|error| ("value", "for flag", error.to_string())),
            Kind::Duration => GoDuration::parse(value).err().map(|_| ("value", "for flag", "parse error".to_owned())),
            Kind::Text | Kind::Texts => None,
        };
        match wrong {
            Some((what, place, reason)) => Err(format!("invalid {what} {} {place} -{name}: {reason}", Quoted(value))),
            None => Ok(()),
        }
    }
}

/// The values of flags that were given. All of them are valid.
#[derive(Clone, Debug, Default)]
pub struct Values(BTreeMap<&'static str, Vec<String>>);

impl Values {
    /// The last value that was given for a flag, or the flag's default.
    pub fn text(&self, flag: &Flag) -> &str {
        let given = self.0.get(flag.names[0]).and_then(|values| values.last());
        given.map_or(flag.default, String::as_str)
    }

    /// All texts of a list.
    pub fn texts(&self, flag: &Flag) -> Vec<String> {
        self.0.get(flag.names[0]).cloned().unwrap_or_default()
    }

    /// The value of a switch.
    pub fn switch(&self, flag: &Flag) -> bool {
        parse_bool(self.text(flag)).unwrap_or_default()
    }

    /// The value of a number.
    pub fn int(&self, flag: &Flag) -> i64 {
        parse_int(self.text(flag)).unwrap_or_default()
    }

    /// The value of a duration.
    pub fn duration(&self, flag: &Flag) -> GoDuration {
        GoDuration::parse(self.text(flag)).unwrap_or(GoDuration { nanos: 0 })
    }
}

/// Why flags are refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WrongFlag {
    /// A flag is unknown, or has no valid value.
    Invalid(String),
    /// A flag was given under two of its names.
    TwoNames(String),
}

impl WrongFlag {
    /// The text for the user.
    pub fn text(&self) -> &str {
        match self {
            WrongFlag::Invalid(text) | WrongFlag::TwoNames(text) => text,
        }
    }
}

/// Reads flags until the first argument, and returns the remaining words.
pub fn parse(flags: &[&'static Flag], words: &[Bytes]) -> Result<(Values, Vec<Bytes>), WrongFlag> {
    let mut values = Values::default();
    // The names in the order in which they were given.
    let mut given = Vec::new();
    let mut rest = words;
    while let [word, after @ ..] = rest {
        if word.len() < 2 || word[0] != b'-' {
            break;
        }
        rest = after;
        if &word[..] == b"--" {
            break;
        }
        let text = String::from_utf8_lossy(word);
        let name = text.strip_prefix("--").unwrap_or(&text[1..]);
        if name.is_empty() || name.starts_with(['-', '=']) {
            return Err(WrongFlag::Invalid(format!("bad flag syntax: {text}")));
        }
        let (name, value) = name.split_once('=').map_or((name, None), |(name, value)| (name, Some(value.to_owned())));
        let Some(flag) = flags.iter().find(|flag| flag.names.contains(&name)) else {
            return Err(WrongFlag::Invalid(format!("flag provided but not defined: -{name}")));
        };
        let value = match (value, rest) {
            (Some(value), _) => value,
            (None, _) if flag.kind == Kind::Switch => "true".into(),
            (None, [next, after @ ..]) => {
                rest = after;
                String::from_utf8_lossy(next).into_owned()
            }
            (None, []) => return Err(WrongFlag::Invalid(format!("flag needs an argument: -{name}"))),
        };
        flag.check(name, &value).map_err(WrongFlag::Invalid)?;
        values.0.entry(flag.names[0]).or_default().push(value);
        given.push(name.to_owned());
    }
    for flag in flags {
        let mut used = flag.names.iter().filter(|name| given.iter().any(|given| given.as_str() == **name));
        if let (Some(first), Some(second)) = (used.next(), used.next()) {
            let text = format!("Cannot use two forms of the same flag: {second} {first}");
            return Err(WrongFlag::TwoNames(text));
        }
    }
    Ok((values, rest.to_vec()))
}

/// Moves the flags of a command before its arguments, as far as `urfave/cli` does.
///
/// `urfave/cli` does not know which flags have a value. So the word after any flag moves with the flag, unless that
/// word is a flag too.
pub fn flags_first(flags: &[&'static Flag], words: &[Bytes]) -> Vec<Bytes> {
    let (mut first, mut others) = (Vec::new(), Vec::new());
    let mut may_be_value = false;
    for (at, word) in words.iter().enumerate() {
        let is_flag = is_one_of(flags, word);
        if may_be_value && !is_flag {
            may_be_value = false;
            first.push(word.clone());
        } else if &word[..] == b"--" {
            others.insert(0, word.clone());
            others.extend_from_slice(&words[at + 1..]);
            break;
        } else if is_flag {
            may_be_value = !word.contains(&b'=');
            first.push(word.clone());
        } else {
            others.push(word.clone());
        }
    }
    [first, others].concat()
}

fn is_one_of(flags: &[&'static Flag], word: &[u8]) -> bool {
    let text = String::from_utf8_lossy(word);
    let name = text.trim_start_matches('-').split('=').next().unwrap_or_default();
    text.starts_with('-') && !name.is_empty() && flags.iter().any(|flag| flag.names.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    static TTL: Flag = Flag::int(&["ttl"], "");
    static RECURSIVE: Flag = Flag::switch(&["recursive", "r"], "");
    static WITH_VALUE: Flag = Flag::text(&["with-value"], "");
    static ROLES: Flag = Flag::texts(&["roles"], "");
    static TIMEOUT: Flag = Flag::duration(&["timeout"], "2s", "");
    static ALL: [&Flag; 5] = [&TTL, &RECURSIVE, &WITH_VALUE, &ROLES, &TIMEOUT];

    fn words(line: &str) -> Vec<Bytes> {
        line.split_whitespace().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    fn parsed(line: &str) -> Result<(Values, Vec<Bytes>), String> {
        parse(&ALL, &words(line)).map_err(|wrong| wrong.text().to_owned())
    }

    #[test]
    fn flags_end_at_the_first_argument() {
        let (values, rest) = parsed("-ttl 0x10 --r --roles a --roles=b,c /k --ttl 5").unwrap();
        assert_eq!((values.int(&TTL), values.switch(&RECURSIVE)), (16, true));
        assert_eq!(values.texts(&ROLES), ["a", "b,c"]);
        assert_eq!(values.duration(&TIMEOUT), GoDuration::from_millis(2000));
        assert_eq!(rest, words("/k --ttl 5"));
        let (values, rest) = parsed("--with-value -5 -- --ttl").unwrap();
        assert_eq!((values.text(&WITH_VALUE), rest), ("-5", words("--ttl")));
        assert_eq!(parsed("- --ttl").unwrap().1, words("- --ttl"));
    }

    #[test]
    fn wrong_flags_have_gos_texts() {
        for (line, text) in [
            ("--frob", "flag provided but not defined: -frob"),
            ("---ttl", "bad flag syntax: ---ttl"),
            ("--=5", "bad flag syntax: --=5"),
            ("--ttl", "flag needs an argument: -ttl"),
            ("--ttl x", "invalid value \"x\" for flag -ttl: parse error"),
            ("--ttl 9999999999999999999", "invalid value \"9999999999999999999\" for flag -ttl: value out of range"),
            ("--timeout 5", "invalid value \"5\" for flag -timeout: parse error"),
            ("-r=x", "invalid boolean value \"x\" for -r: parse error"),
            ("-r --recursive", "Cannot use two forms of the same flag: r recursive"),
        ] {
            assert_eq!(parsed(line).unwrap_err(), text, "{line}");
        }
    }

    #[test]
    fn flags_may_follow_the_arguments_of_a_command() {
        for (line, moved) in [
            ("/k v --ttl 5", "--ttl 5 /k v"),
            // The word after a switch moves too.
            ("/a -r /b", "-r /b /a"),
            ("/a -r --ttl 5 /b", "-r --ttl 5 /a /b"),
            ("/a --ttl=5 /b", "--ttl=5 /a /b"),
            ("/k -5", "/k -5"),
            ("/k -- --ttl 5", "-- /k --ttl 5"),
            ("-r -- --ttl", "-r -- --ttl"),
        ] {
            assert_eq!(flags_first(&ALL, &words(line)), words(moved), "{line}");
        }
    }
}
