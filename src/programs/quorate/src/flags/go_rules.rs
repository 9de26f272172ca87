//! Parses the command line by the rules of Go's `flag` package.
//!
//! - `-name` and `--name` are equal.
//! - A value follows as `=value` or as the next argument. A boolean flag accepts only `=value`.
//! - Flags end at `--`, or at the first argument that is not a flag.
//! - If a flag is given twice, the last value counts.
//!
//! The result has the form `--name=value` for each flag, so that clap has nothing left to interpret.

use super::value::FlagType;

/// A command line in clap's form.
#[derive(Debug, PartialEq, Eq)]
pub struct NormalizedArguments {
    /// The flags in order, each as `--name=value`.
    pub words: Vec<String>,
    /// The arguments after the flags.
    pub rest: Vec<String>,
    /// Why parsing ended early, if it did. The caller must check the values of `words` first: one of them may be
    /// invalid, and Go reports the first error.
    pub stopped: Option<EarlyEnd>,
}

/// The reason to stop parsing before the end.
#[derive(Debug, PartialEq, Eq)]
pub enum EarlyEnd {
    /// A flag that asks for help: `-h`, `-help` and so on.
    Help,
    /// An error, in Go's words.
    Wrong(String),
}

/// Parses `arguments`, which do not include the program's name. `kind_of` returns the type of a known flag.
pub fn normalise(arguments: &[String], kind_of: impl Fn(&str) -> Option<FlagType>) -> NormalizedArguments {
    let mut words = Vec::new();
    let mut left = arguments.iter();
    loop {
        let before = left.clone();
        let Some(word) = left.next() else { break };
        let Some(name) = word.strip_prefix('-').filter(|name| !name.is_empty()) else {
            left = before;
            break;
        };
        if name == "-" {
            break;
        }
        let name = name.strip_prefix('-').unwrap_or(name);
        let stop = |stop| NormalizedArguments { words: Vec::new(), rest: Vec::new(), stopped: Some(stop) };
        if name.is_empty() || name.starts_with(['-', '=']) {
            return NormalizedArguments { words, ..stop(EarlyEnd::Wrong(format!("bad flag syntax: {word}"))) };
        }
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (name, None),
        };
        let value = match (kind_of(name), value) {
            (None, _) if name == "help" || name == "h" => return NormalizedArguments { words, ..stop(EarlyEnd::Help) },
            (None, _) => {
                return NormalizedArguments {
                    words,
                    ..stop(EarlyEnd::Wrong(format!("flag provided but not defined: -{name}")))
                };
            }
            (Some(_), Some(value)) => value,
            (Some(kind), None) if kind.is_bool() => "true",
            (Some(_), None) => match left.next() {
                Some(value) => value,
                None => {
                    return NormalizedArguments {
                        words,
                        ..stop(EarlyEnd::Wrong(format!("flag needs an argument: -{name}")))
                    };
                }
            },
        };
        words.push(format!("--{name}={value}"));
    }
    NormalizedArguments { words, rest: left.cloned().collect(), stopped: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &[&str]) -> NormalizedArguments {
        let arguments: Vec<String> = line.iter().map(|word| (*word).to_owned()).collect();
        normalise(&arguments, |name| match name {
            "name" | "x-y" => Some(FlagType::Text),
            "b" => Some(FlagType::Bool),
            _ => None,
        })
    }

    fn words(line: &[&str]) -> Vec<String> {
        let normal = read(line);
        assert_eq!((normal.stopped, normal.rest.len()), (None, 0), "{line:?}");
        normal.words
    }

    #[test]
    fn one_dash_equals_two_and_a_value_may_be_the_next_argument() {
        for line in [["-name", "v"].as_slice(), &["--name", "v"], &["-name=v"], &["--name=v"]] {
            assert_eq!(words(line), ["--name=v"]);
        }
        assert_eq!(words(&["-name", "-b"]), ["--name=-b"]);
        assert_eq!(words(&["-name", "--"]), ["--name=--"]);
        assert_eq!(words(&["-name=a=b", "-x-y="]), ["--name=a=b", "--x-y="]);
        assert_eq!(words(&["-name", ""]), ["--name="]);
    }

    #[test]
    fn the_next_argument_is_never_the_value_of_a_boolean() {
        assert_eq!(words(&["-b", "--b=false", "-b"]), ["--b=true", "--b=false", "--b=true"]);
        assert_eq!(
            read(&["-b", "false", "-name", "v"]),
            NormalizedArguments {
                words: vec!["--b=true".into()],
                rest: vec!["false".into(), "-name".into(), "v".into()],
                stopped: None
            }
        );
    }

    #[test]
    fn flags_end_at_another_argument_or_at_two_dashes() {
        for (line, rest) in [
            (["-b", "x", "-b"].as_slice(), ["x", "-b"].as_slice()),
            (&["-b", "--", "-b"], &["-b"]),
            (&["-b", "--"], &[]),
            (&["-b", "-", "-b"], &["-", "-b"]),
            (&["-b", "", "-b"], &["", "-b"]),
        ] {
            let normal = read(line);
            assert_eq!((normal.words, normal.stopped), (vec!["--b=true".to_owned()], None));
            assert_eq!(normal.rest, rest, "{line:?}");
        }
    }

    #[test]
    fn errors_have_gos_texts() {
        for (line, text) in [
            (["-b", "-zz"].as_slice(), "flag provided but not defined: -zz"),
            (&["-b", "--zz=1"], "flag provided but not defined: -zz"),
            (&["-b", "-nam=v"], "flag provided but not defined: -nam"),
            (&["-b", "-name"], "flag needs an argument: -name"),
            (&["-b", "---name"], "bad flag syntax: ---name"),
            (&["-b", "-=x"], "bad flag syntax: -=x"),
            (&["-b", "--=x"], "bad flag syntax: --=x"),
        ] {
            let normal = read(line);
            assert_eq!(normal.stopped, Some(EarlyEnd::Wrong(text.to_owned())));
            assert_eq!(normal.words, ["--b=true"]);
        }
        for help in ["-h", "--h", "-help", "--help", "-help=1"] {
            assert_eq!(read(&[help, "-zz"]).stopped, Some(EarlyEnd::Help));
        }
    }
}
