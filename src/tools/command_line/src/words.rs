//! Separates the words of a command line into flags and arguments, by the rules of Go's package `pflag`.
//!
//! Flags may stand anywhere. `--` ends them. A flag that is not a switch takes the next word as its value, even if that
//! begins with a dash.

use bytes::Bytes;
use quorate_types::Quoted;

use crate::flag::{Definition, Kind, Values};

/// The flags that a command knows.
#[derive(Clone, Default)]
pub struct Known(pub Vec<&'static Definition>);

impl Known {
    /// The flag with this long name.
    pub fn named(&self, name: &str) -> Option<&'static Definition> {
        self.0.iter().copied().find(|flag| flag.name == name)
    }

    fn lettered(&self, letter: char) -> Option<&'static Definition> {
        self.0.iter().copied().find(|flag| flag.letter == Some(letter))
    }
}

/// The words of a command line, separated into flags and arguments.
#[derive(Clone, Debug, Default)]
pub struct ParsedWords {
    /// The flags that were given, with their values.
    pub flags: Values,
    /// The words that are neither flags nor their values.
    pub arguments: Vec<Bytes>,
    /// How many arguments stand before `--`, if there was one.
    pub before_dashes: Option<usize>,
}

/// Separates `words` into flags and arguments.
///
/// # Errors
/// A flag is unknown or malformed, or its value is missing or invalid. The error has the text of `pflag`.
pub fn parse(words: &[Bytes], known: &Known) -> Result<ParsedWords, String> {
    let mut parsed = ParsedWords::default();
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        if word.len() < 2 || word[0] != b'-' {
            parsed.arguments.push(word.clone());
            continue;
        }
        if &word[..] == b"--" {
            parsed.before_dashes = Some(parsed.arguments.len());
            parsed.arguments.extend(rest.cloned());
            break;
        }
        let text = String::from_utf8_lossy(word);
        let mut next = || rest.next().cloned();
        match text.strip_prefix("--") {
            Some(long) => long_flag(long, word, known, &mut parsed.flags, &mut next)?,
            None => short_flags(&text[1..], known, &mut parsed.flags, &mut next)?,
        }
    }
    Ok(parsed)
}

fn long_flag(
    long: &str,
    word: &Bytes,
    known: &Known,
    values: &mut Values,
    next: &mut dyn FnMut() -> Option<Bytes>,
) -> Result<(), String> {
    if long.starts_with(['-', '=']) {
        return Err(format!("bad flag syntax: --{long}"));
    }
    let name = long.split_once('=').map_or(long, |(name, _)| name);
    let flag = known.named(name).ok_or_else(|| format!("unknown flag: --{name}"))?;
    let value = match word.iter().position(|byte| *byte == b'=') {
        Some(at) => word.slice(at + 1..),
        None if flag.kind == Kind::Switch => "true".into(),
        None => next().ok_or_else(|| format!("flag needs an argument: --{name}"))?,
    };
    set(flag, &value, values)
}

/// Parses short flags: `-w json`, `-w=json`, `-wjson`, or several switches in one word.
fn short_flags(
    letters: &str,
    known: &Known,
    values: &mut Values,
    next: &mut dyn FnMut() -> Option<Bytes>,
) -> Result<(), String> {
    let mut rest = letters;
    while let Some(letter) = rest.chars().next() {
        let flag = known
            .lettered(letter)
            .ok_or_else(|| format!("unknown shorthand flag: {} in -{rest}", quoted_letter(letter)))?;
        let after = &rest[letter.len_utf8()..];
        let value = match after.strip_prefix('=').filter(|value| !value.is_empty()) {
            Some(value) => value.to_owned().into(),
            None if flag.kind == Kind::Switch => {
                set(flag, b"true", values)?;
                rest = after;
                continue;
            }
            None if !after.is_empty() => after.to_owned().into(),
            None => next().ok_or_else(|| format!("flag needs an argument: {} in -{rest}", quoted_letter(letter)))?,
        };
        return set(flag, &value, values);
    }
    Ok(())
}

fn quoted_letter(letter: char) -> String {
    format!("'{letter}'")
}

fn set(flag: &'static Definition, value: &[u8], values: &mut Values) -> Result<(), String> {
    values.set(flag, value).map_err(|reason| {
        format!(
            "invalid argument {} for {} flag: {reason}",
            Quoted(&String::from_utf8_lossy(value)),
            Quoted(&flag.full_name())
        )
    })
}

/// The positions of words that are neither flags nor their values. A subcommand is searched among them.
///
/// Unlike [`parse`], this cannot fail: an unknown flag is assumed to take the next word.
pub fn plain_positions(words: &[Bytes], known: &Known) -> Vec<usize> {
    let mut found = Vec::new();
    let mut position = 0;
    while let Some(word) = words.get(position) {
        let text = String::from_utf8_lossy(word);
        let is_switch = |flag: Option<&'static Definition>| flag.is_some_and(|flag| flag.kind == Kind::Switch);
        if text == "--" {
            break;
        } else if let Some(letters) = text.strip_prefix('-') {
            let takes_next = !text.contains('=')
                && match letters.strip_prefix('-') {
                    Some(name) => !is_switch(known.named(name)),
                    None => {
                        letters.chars().count() == 1
                            && !is_switch(letters.chars().next().and_then(|l| known.lettered(l)))
                    }
                };
            position += usize::from(takes_next);
        } else if !text.is_empty() {
            found.push(position);
        }
        position += 1;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flag::Flag;

    static PREFIX: Flag<bool> = Flag::switch("prefix", "");
    static LIMIT: Flag<i64> = Flag::int("limit", "0", "");
    static FORM: Flag<String> = Flag::text("write-out", "simple", "").letter('w');
    static INTERACTIVE: Flag<bool> = Flag::switch("interactive", "").letter('i');
    static ENDPOINTS: Flag<Vec<String>> = Flag::texts("endpoints", "a:1", "");

    fn parsed(line: &str) -> Result<ParsedWords, String> {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let flags: [&Definition; 5] =
            [&PREFIX.definition, &LIMIT.definition, &FORM.definition, &INTERACTIVE.definition, &ENDPOINTS.definition];
        parse(&words, &Known(flags.to_vec()))
    }

    #[test]
    fn flags_may_stand_anywhere() {
        for line in [
            "a b -w json --prefix",
            "-wjson --prefix a b",
            "a -w=json --prefix=true b",
            "--write-out=json a --prefix b",
        ] {
            let found = parsed(line).unwrap();
            assert_eq!((found.flags.get(&FORM), found.flags.get(&PREFIX)), ("json".into(), true), "{line}");
            assert_eq!(found.arguments, ["a", "b"], "{line}");
        }
        let found = parsed("--limit -5 - -- --prefix -x").unwrap();
        assert_eq!((found.flags.get(&LIMIT), found.flags.get(&PREFIX), found.before_dashes), (-5, false, Some(1)));
        assert_eq!(found.arguments, ["-", "--prefix", "-x"]);
        assert_eq!(parsed("-iw json").unwrap().flags.get(&FORM), "json");
        assert_eq!(parsed("--endpoints b:1,c:1 --endpoints d:1").unwrap().flags.get(&ENDPOINTS), ["b:1", "c:1", "d:1"]);
        assert_eq!(parsed("a").unwrap().flags.get(&ENDPOINTS), ["a:1"]);
    }

    #[test]
    fn a_value_keeps_bytes_that_are_not_utf_8() {
        for words in [&[&b"--write-out=a=\xff"[..]][..], &[b"--write-out", b"a=\xff"]] {
            let words = Vec::from_iter(words.iter().copied().map(Bytes::copy_from_slice));
            let found = parse(&words, &Known(vec![&FORM.definition])).unwrap();
            assert_eq!(found.flags.bytes(&FORM.definition), b"a=\xff");
        }
    }

    #[test]
    fn wrong_flags_are_refused_with_the_texts_of_pflag() {
        for (line, text) in [
            ("--frob", "unknown flag: --frob"),
            ("-ix", "unknown shorthand flag: 'x' in -x"),
            ("--limit", "flag needs an argument: --limit"),
            ("-w", "flag needs an argument: 'w' in -w"),
            ("--=a", "bad flag syntax: --=a"),
            ("--limit=x", r#"invalid argument "x" for "--limit" flag: strconv.ParseInt: parsing "x": invalid syntax"#),
            (
                "--interactive=x",
                r#"invalid argument "x" for "-i, --interactive" flag: strconv.ParseBool: parsing "x": invalid syntax"#,
            ),
        ] {
            assert_eq!(parsed(line).unwrap_err(), text, "{line}");
        }
    }
}
