//! Reads and writes the smallest parts of a scenario: texts, numbers, times, members and flags.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use quorate_sim_world::disk::Layout;
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::net::{NetKnobs, machine_name, machine_number};
use quorate_sim_world::units::{Share, Signed, Span};

use super::phrase::{Phrase, Value, read_part, read_rows};
use super::read::{LineWords, ScenarioError};
use crate::actions::DiskErrorRates;
use crate::cluster::settings;
use crate::cluster::settings::Setting;
use crate::cluster::tools::Vintage;
use crate::timeline::{MachineSelector, NumberExpression, ProgramDeed};

pub const TEXT: Value<String> = Value { read: |words| words.text("a text"), write: |text| quoted_if_needed(text) };
pub const QUOTED: Value<String> = Value { write: |text| quoted(text), ..TEXT };
pub const KEY: Value<String> = Value { read: |words| words.text("a key"), ..TEXT };
pub const KEYS: Value<String> = Value { read: |words| words.text("a key, or a range as in b..d or b.."), ..TEXT };
pub const VALUE: Value<String> = Value { read: |words| words.text("a value"), ..TEXT };
pub const LOCK: Value<String> = Value { read: |words| words.text("a lock"), ..TEXT };
pub const USER: Value<String> = Value { read: |words| words.text("a user"), ..TEXT };
pub const ROLE: Value<String> = Value { read: |words| words.text("a role"), ..TEXT };

/// The name that a `let` line defines.
pub const NAME: Value<String> = Value {
    read: |words| {
        let is_name = |word: &str| {
            word.starts_with(|c: char| c.is_ascii_uppercase()) && word.chars().all(|c| c.is_ascii_alphanumeric())
        };
        words.value("a name that begins with a capital", |word| is_name(word).then(|| word.to_owned()))
    },
    ..TEXT
};

/// The value that a read must find.
pub const FOUND: Value<Option<String>> = Value {
    read: |words| Ok(Some(words.text("a value, or `nothing`")?).filter(|value| value != "nothing")),
    write: |value| quoted_if_needed(value.as_deref().unwrap_or("nothing")),
};

pub const NUMBER: Value<u64> = Value { read: |words| words.number("a number"), write: u64::to_string };
pub const PADDING: Value<u64> = Value {
    read: |words| words.value("at most 100 million", |word| word.parse().ok().filter(|bytes| *bytes <= 100_000_000)),
    ..NUMBER
};
pub const PERCENT: Value<u64> = Value {
    read: |words| words.value("a percentage, as in 300%", |word| word.strip_suffix('%')?.parse().ok()),
    write: |percent| format!("{percent}%"),
};
pub const RATE: Value<i64> = Value {
    read: |words| words.value("a rate, as in +20000ppm", |word| word.strip_suffix("ppm")?.parse().ok()),
    write: |ppm| format!("{ppm:+}ppm"),
};
pub const RELEASE: Value<u64> = Value {
    read: |words| words.value("a release, as in 3.6", |word| word.strip_prefix("3.")?.parse().ok()),
    write: |minor| format!("3.{minor}"),
};

/// The `--bump-revision` of a restore.
pub const BUMP: Value<Option<u64>> = Value {
    read: |words| words.take("bumped by").then(|| words.number("a number of revisions")).transpose(),
    write: |bump| bump.map(|bump| format!("bumped by {bump}")).unwrap_or_default(),
};

/// The revision from which a watch starts.
pub const START: Value<Option<NumberExpression>> = Value {
    read: |words| if words.take("-1") { Ok(None) } else { Phrase::read(words).map(Some) },
    write: |from| from.as_ref().map_or_else(|| "-1".to_owned(), ToString::to_string),
};

pub const TIME: Value<Duration> =
    Value { read: |words| words.value("a time, as in 1.5s or 200ms", read_time), write: |time| written_time(*time) };
pub const SECONDS: Value<u64> =
    Value { read: |words| Ok((TIME.read)(words)?.as_secs()), write: |secs| written_time(Duration::from_secs(*secs)) };
pub const SIGNED_TIME: Value<i64> = Value {
    read: |words| words.value("a time with its sign, as in +8h or -45s", |word| Some(Signed::read(word)?.0)),
    write: |ns| Signed(*ns).to_string(),
};

/// A time such as `5s`, or two such as `5s..20s`.
pub const TIMES: Value<(Duration, Duration)> = Value {
    read: |words| {
        words.value("a time, or two as in 5s..20s", |text| {
            let (from, to) = text.split_once("..").unwrap_or((text, text));
            Some((read_time(from)?, read_time(to)?)).filter(|(from, to)| from <= to)
        })
    },
    write: |&(from, to)| if from == to { written_time(to) } else { [from, to].map(written_time).join("..") },
};

pub fn read_time(text: &str) -> Option<Duration> {
    Span::read(text).map(|Span(ns)| Duration::from_nanos(ns))
}

pub fn written_time(time: Duration) -> String {
    Span(time.as_nanos() as u64).to_string()
}

/// `1 lease` or `2 leases`.
pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Uses the kind of quotes that the text does not contain.
fn quoted(text: &str) -> String {
    let quote = if text.contains('"') { '\'' } else { '"' };
    format!("{quote}{text}{quote}")
}

pub fn quoted_if_needed(text: &str) -> String {
    let is_plain = |c: char| !c.is_whitespace() && !",\"'#".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) { text.to_owned() } else { quoted(text) }
}

/// The flags of a `start`. A flag in quotes goes to a real program as it is.
pub const FLAGS: Value<Vec<Setting>> = Value {
    read: |words| {
        let (mut flags, has_flags) = (Vec::new(), words.take("with"));
        while has_flags && words.peek().is_some_and(|word| word.starts_with("--")) {
            flags.push(if words.is_quoted() { Setting::verbatim(words.text("a flag")?) } else { Phrase::read(words)? });
        }
        if has_flags && flags.is_empty() {
            return Err(words.expected("a flag, as in --force-new-cluster", []));
        }
        Ok(flags)
    },
    write: |flags| {
        let written = |flag: &Setting| match flag.is_verbatim() {
            true => format!(" {}", quoted(&flag.value)),
            false => format!(" --{}={}", flag.name, flag.value),
        };
        if flags.is_empty() { String::new() } else { format!("with{}", String::from_iter(flags.iter().map(written))) }
    },
};

/// As on a command line: `--name=value`, `--name value`, or `--name` for a switch. The dashes are optional.
impl Phrase for Setting {
    fn read(words: &mut LineWords) -> Result<Self, ScenarioError> {
        let word = words.peek().unwrap_or_default().to_owned();
        let (dashes, flag) = word.split_at(word.len() - word.trim_start_matches('-').len());
        let (name, value) = flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
        if !settings::names().any(|known| known == name) {
            let known = Vec::from_iter(settings::names().map(|known| format!("{dashes}{known}")));
            return Err(words.expected("a setting, by the name of a flag", known.iter().map(String::as_str)));
        }
        let what = format!("a value of {name}");
        if let Some(value) = value {
            return words.value(&what, |_| Self::new(name, value));
        }
        words.text(&what)?;
        let apart = words.value(&what, |value| Self::new(name, value).filter(|_| !value.starts_with("--")));
        apart.or_else(|error| Self::new(name, "true").ok_or(error))
    }
}

/// One selector, such as `m1` or `a follower`, or several that are joined by `,` or `and`.
impl Phrase for MachineSelector {
    fn read(words: &mut LineWords) -> Result<Self, ScenarioError> {
        const MACHINE: Value<u64> =
            Value { read: |words| words.value("a machine", machine_number), write: |number| machine_name(*number) };
        let mut all = Vec::new();
        while all.is_empty() || words.take(",") || words.take("and") {
            all.push(
                read_rows! { words, "a member: m1, `leader`, `a follower`, `a member`, `all`, or a name with a capital";
                    Self::Machine(number) => [(number: MACHINE)],
                    Self::Leader => ["the leader"],
                    Self::Leader => ["leader"],
                    Self::Follower => ["a follower"],
                    Self::AnyMember => ["a member"],
                    Self::All => ["all"],
                    Self::AllBut(Box::new(who)) => ["all but" who],
                    Self::Named(name) => [(name: NAME)],
                }?,
            );
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Self::Several(all) })
    }
}

impl Display for MachineSelector {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Machine(machine) => write!(f, "{}", machine_name(*machine)),
            Self::Leader => write!(f, "the leader"),
            Self::Follower => write!(f, "a follower"),
            Self::AnyMember => write!(f, "a member"),
            Self::All => write!(f, "all"),
            Self::AllBut(who) => write!(f, "all but {who}"),
            Self::Named(name) => write!(f, "{name}"),
            Self::Several(all) => write!(f, "{}", Vec::from_iter(all.iter().map(Self::to_string)).join(", ")),
        }
    }
}

impl Phrase for NumberExpression {
    fn read(words: &mut LineWords) -> Result<Self, ScenarioError> {
        read_rows! { words, "a number, or the name of one";
            Self { name: None, figure } => [(figure: NUMBER)],
            Self { name: Some(name), figure: 0 } => [(name: NAME)],
            Self { name: Some(name), figure } => [(name: NAME) "+" (figure: NUMBER)],
        }
    }
}

impl Display for NumberExpression {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) if self.figure == 0 => write!(f, "{name}"),
            Some(name) => write!(f, "{name} + {}", self.figure),
            None => write!(f, "{}", self.figure),
        }
    }
}

/// Implements [`Phrase`] for types that list their values with their words.
macro_rules! listed {
    ($($type:ident),*) => {$(
        impl Phrase for $type {
            fn read(words: &mut LineWords) -> Result<Self, ScenarioError> {
                words.longest("other words", Self::WORDS, |(value, text), words| words.need(text).map(|()| value))
            }
        }
    )*};
}
listed!(ProgramDeed, Mishap, Vintage, Layout);

impl Display for ProgramDeed {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(Self::WORDS.iter().find(|(known, _)| known == self).expect("it has words").1)
    }
}

/// Reads a share as parts of a million.
fn share(words: &mut LineWords) -> Result<u64, ScenarioError> {
    words.value("a share, as in 5% or 200ppm", Share::read).map(|Share(ppm)| ppm)
}

impl Phrase for DiskErrorRates {
    fn read(words: &mut LineWords) -> Result<Self, ScenarioError> {
        let mut rates = Self::default();
        while !words.is_empty() {
            match words.one_of("`reads`, `writes` or `syncs`", ["reads", "writes", "syncs"])? {
                "reads" => rates.reads = share(words)?,
                "writes" => rates.writes = share(words)?,
                _ => rates.syncs = share(words)?,
            }
        }
        Ok(rates)
    }
}

/// The properties of the network that differ from the usual ones.
impl Phrase for NetKnobs {
    fn read(words: &mut LineWords) -> Result<Self, ScenarioError> {
        let mut knobs = Self::default();
        let keys = ["latency", "spread", "tail", "loss", "resets", "partial", "window"];
        let time_ns = |words: &mut LineWords| (TIME.read)(words).map(|time| time.as_nanos() as u64);
        while words.peek().is_some_and(|word| word != "needs") {
            match words.one_of("what of the network changes", keys)? {
                "latency" => knobs.latency.base_ns = time_ns(words)?,
                "spread" => knobs.latency.spread_ns = time_ns(words)?,
                "tail" => (knobs.latency.tail_per_million, knobs.latency.tail_ns) = (share(words)?, time_ns(words)?),
                "loss" => knobs.loss_per_million = share(words)?,
                "resets" => knobs.reset_per_million = share(words)?,
                "partial" => knobs.partial_percent = (PERCENT.read)(words)?,
                _ => knobs.window_bytes = words.number("a number of bytes")? as usize,
            }
        }
        Ok(knobs)
    }
}
