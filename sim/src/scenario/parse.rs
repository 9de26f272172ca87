//! Reads a scenario file: a header of `key: text` lines, an empty line, and a timeline.

use std::mem::discriminant;
use std::time::Duration;

use quorate_sim_oracle::checkers;
use quorate_sim_oracle::checkers::{AUDIT, NO_PANIC};

use super::budget::Harm;
use super::phrase::{Phrase as _, read_part, read_rows};
use super::read::{LineWords, ScenarioError};
use super::values::{TIME, TIMES};
use super::{Load, NEEDS, NOBODY, Scenario, SeededBug};
use crate::cluster::Depth;
use crate::cluster::settings::Setting;
use crate::thresholds::{self, ThresholdOverride};
use crate::timeline::{Deed, TimelineLine, When};
use crate::{bugs, workloads};

/// Reads the text of a scenario file.
///
/// # Errors
/// The first error in the file, with its place.
pub fn parse(path: &str, source: &str) -> Result<Scenario, ScenarioError> {
    let mut scenario = Scenario { path: path.to_owned(), ..Scenario::default() };
    let mut lines = source.lines().enumerate().map(|(index, text)| (index + 1, text)).peekable();
    // The texts after `caught by` that name no checker. Each must be the text of a line of the timeline, or it is an
    // error.
    let mut unknown_catchers = Vec::new();
    let mut last_text: Option<&'static str> = None;
    let mut seen = Vec::new();
    while let Some((number, text)) = lines.next_if(|(_, text)| !text.trim().is_empty()) {
        if text.trim_start().starts_with('#') {
            continue;
        }
        if text.starts_with(' ') {
            // An indented line continues the text before it.
            let field = match last_text {
                Some("title") => &mut scenario.title,
                Some("source") => &mut scenario.source,
                Some("then") => &mut scenario.then,
                _ => {
                    return Err(LineWords::of(number, 1, text)?
                        .expected("a key of the header, at the beginning of the line", KEYS));
                }
            };
            field.push('\n');
            field.push_str(text.trim());
            continue;
        }
        let key = header_key(number, text)?;
        if !["option", "limit", "budget", "bug"].contains(&key) && seen.contains(&key) {
            return Err(LineWords::of(number, 1, text)?.expected(format!("`{key}` only once"), []));
        }
        seen.push(key);
        last_text = Some(key);
        let column = key.chars().count() + 2;
        let rest = &text[key.len() + 1..];
        match key {
            "title" => scenario.title = rest.trim().to_owned(),
            "source" => scenario.source = rest.trim().to_owned(),
            "then" => scenario.then = rest.trim().to_owned(),
            "bug" => unknown_catchers.extend(seeded_bug(&mut scenario, LineWords::of(number, column, rest)?)?),
            _ => header_words(&mut scenario, key, LineWords::of(number, column, rest)?)?,
        }
    }
    let header_end = lines.peek().map_or(source.lines().count(), |(number, _)| *number);
    for (key, text) in [("title", &scenario.title), ("source", &scenario.source), ("then", &scenario.then)] {
        if text.is_empty() {
            return Err(LineWords::of(header_end.max(1), 1, "")?.expected(format!("a `{key}:` in the header"), []));
        }
    }
    let mut numbered = Vec::new();
    for (number, text) in lines {
        let words = LineWords::of(number, 1, text)?;
        if !words.is_empty() {
            numbered.push((number, words));
        }
    }
    let mut numbered = numbered.into_iter();
    scenario.lines = block(&mut numbered, None)?.0;
    let deeds = Vec::from_iter(scenario.all_lines().iter().map(|line| line.deed.to_string()));
    match unknown_catchers.into_iter().find(|(caught_by, _)| !deeds.contains(caught_by)) {
        Some((_, error)) => Err(error),
        None => Ok(scenario),
    }
}

/// The deed that `text` is, if it is one. The story of a run has deeds among its sentences.
pub(crate) fn read_deed(text: &str) -> Option<Deed> {
    let mut words = LineWords::of(1, 1, text).ok()?;
    Deed::read(&mut words).ok().filter(|_| words.is_empty())
}

const KEYS: [&str; 10] = ["title", "source", "then", "cluster", "option", "limit", "load", "budget", "bug", "seed"];

fn header_key(number: usize, text: &str) -> Result<&'static str, ScenarioError> {
    let word = text.split_once(':').map_or(text, |(key, _)| key);
    match KEYS.iter().find(|key| **key == word && text.contains(':')) {
        Some(key) => Ok(key),
        None => {
            let mut error = LineWords::of(number, 1, word)?.expected("a key of the header and `:`", KEYS);
            error.width = word.chars().count();
            Err(error)
        }
    }
}

fn header_words(scenario: &mut Scenario, key: &str, mut words: LineWords) -> Result<(), ScenarioError> {
    match key {
        "cluster" => {
            scenario.members = words.number("a number of members")?;
            words.one_of("`members`", ["members", "member"])?;
            if words.take("and") {
                scenario.spares = words.number("a number of spare machines")?;
                words.need("spare")?;
                words.one_of("`machines`", ["machines", "machine"])?;
            }
            while words.take(",") {
                if words.take("not started") {
                    scenario.starts = false;
                } else if words.take("with users") {
                    scenario.has_users = true;
                } else if words.take("with TLS") {
                    scenario.has_tls = true;
                } else if words.take(Depth::Core.name()) {
                    scenario.depth = Depth::Core;
                } else {
                    let number: u64 = words
                        .value("`not started`, `with users`, `with TLS`, `core`, or a number of reactors", |word| {
                            word.parse().ok()
                        })?;
                    match words.one_of("`reactors` or `percent busy`", ["reactors", "reactor", "percent"])? {
                        "percent" => {
                            words.need("busy")?;
                            scenario.busy_percent = number;
                        }
                        _ => scenario.reactors = number as usize,
                    }
                }
            }
        }
        "option" => scenario.settings.push(Setting::read(&mut words)?),
        "limit" => scenario.thresholds.push(threshold(&mut words)?),
        "budget" => {
            let twice = words.expected("only one budget of each kind", []);
            let (limit, budget) = (Harm::read(&mut words)?, scenario.budget.get_or_insert_default());
            if budget.iter().any(|other| discriminant(other) == discriminant(&limit)) {
                return Err(twice);
            }
            budget.push(limit);
        }
        "seed" => scenario.seed = words.number("a seed")?,
        "load" => {
            loop {
                let left = CLIENTS_MAX - scenario.load.clients.len();
                let what = format!("a number of clients (at most {CLIENTS_MAX} in all)");
                let count = words.value(&what, |word| word.parse().ok().filter(|count: &usize| *count <= left))?;
                let known = workloads::ALL.iter().map(|(name, _)| *name).chain([NOBODY]);
                let name = words.one_of("a workload", known)?;
                scenario.load.clients.extend(std::iter::repeat_n((name != NOBODY).then_some(name), count));
                if !words.take(",") {
                    break;
                }
            }
            load(&mut scenario.load, &mut words)?;
        }
        _ => unreachable!("the keys are known"),
    }
    words.finish()
}

/// Higher numbers of clients belong to the operators of a run.
const CLIENTS_MAX: usize = 50;

/// Reads how the clients of a `load` behave.
fn load(load: &mut Load, words: &mut LineWords) -> Result<(), ScenarioError> {
    let mut calls_per_second = 50;
    let mut think = None;
    while !words.is_empty() {
        match words.one_of(
            "`at`, `every`, `keys`, `timeout`, `padding`, `pods` or `rude`",
            ["at", "every", "keys", "timeout", "padding", "pods", "rude"],
        )? {
            "at" => {
                calls_per_second = words.number("a number of calls")?.max(1);
                words.need("calls a second")?;
            }
            "every" => think = Some((TIME.read)(words)?),
            "keys" => load.keys = words.number("a number of keys")?.max(1),
            "timeout" => load.timeout = Some((TIME.read)(words)?),
            "pods" => load.writes_pods = true,
            "rude" => load.is_rude = true,
            _ => load.padding_bytes_max = words.number("a number of bytes")?.max(1),
        }
    }
    let clients = load.clients.len() as u64;
    load.think = think.unwrap_or(Duration::from_micros(clients * 1_000_000 / calls_per_second));
    Ok(())
}

/// Reads a `bug:` line of the header. If the text after `caught by` names no checker, it must be a line of the
/// timeline. The timeline is read later, so this returns that text with a prepared error. The caller reports the error
/// if the timeline lacks the line.
fn seeded_bug(scenario: &mut Scenario, mut words: LineWords) -> Result<Option<(String, ScenarioError)>, ScenarioError> {
    let name = words.one_of("a seeded bug", bugs::ALL.iter().map(|bug| bug.name))?;
    words.need("caught by")?;
    let checkers: Vec<_> = checkers::ALL.iter().map(|(name, _)| *name).chain([AUDIT, NO_PANIC]).collect();
    let error = words.expected("a checker, or what a line of the timeline does, in quotes", checkers.iter().copied());
    let caught_by = words.text("a checker, or what a line of the timeline does, in quotes")?;
    words.finish()?;
    let is_checker = checkers.contains(&caught_by.as_str());
    scenario.bugs.push(SeededBug { name, caught_by: caught_by.clone() });
    Ok((!is_checker).then_some((caught_by, error)))
}

fn threshold(words: &mut LineWords) -> Result<ThresholdOverride, ScenarioError> {
    let name = words.one_of("a threshold of the product", thresholds::ALL.iter().map(|threshold| threshold.name))?;
    words.value("a value that it takes, or those of m1, m2 and so on as in 3/-/7", |values| {
        ThresholdOverride::new(name, values)
    })
}

/// The end of a list of lines: the word `or`, the word `end`, or the end of the file.
#[derive(PartialEq)]
enum BlockEnd {
    Or,
    End,
    File,
}

/// Reads the lines up to the end of the block that `opener` began, or up to the end of the file. The `bool` in `opener`
/// is true if the block may contain `or`.
fn block(
    numbered: &mut impl Iterator<Item = (usize, LineWords)>,
    opener: Option<(&LineWords, bool)>,
) -> Result<(Vec<TimelineLine>, BlockEnd), ScenarioError> {
    let mut lines = Vec::new();
    while let Some((number, mut words)) = numbered.next() {
        for (word, end) in [("end", BlockEnd::End), ("or", BlockEnd::Or)] {
            if words.peek() == Some(word) {
                if opener.is_none_or(|(_, has_choices)| end == BlockEnd::Or && !has_choices) {
                    return Err(words.expected("a time: there is nothing to end here", []));
                }
                words.need(word)?;
                words.finish()?;
                return Ok((lines, end));
            }
        }
        let (when, maybe) = (when(&mut words)?, words.take("maybe"));
        let mut deed = Deed::read(&mut words)?;
        match &mut deed {
            Deed::Repeat(_, inner) => {
                words.finish()?;
                *inner = block(numbered, Some((&words, false)))?.0;
            }
            Deed::OneOf(lists) => loop {
                words.finish()?;
                let (list, end) = block(numbered, Some((&words, true)))?;
                lists.push(list);
                if end == BlockEnd::End {
                    break;
                }
            },
            _ => {}
        }
        if matches!(deed, Deed::Later(_)) && words.peek() != Some("needs") {
            return Err(words.expected("`needs` and a feature", []));
        }
        let needs =
            if words.take("needs") { Some(words.one_of("a feature", NEEDS.iter().copied())?.to_owned()) } else { None };
        words.finish()?;
        lines.push(TimelineLine { number, when, maybe, needs, deed });
    }
    match opener {
        Some((words, _)) => Err(words.expected("an `end` of this block before the end of the file", [])),
        None => Ok((lines, BlockEnd::File)),
    }
}

fn when(words: &mut LineWords) -> Result<When, ScenarioError> {
    read_rows! { words, "`at`, `after` or `then`";
        When::At(at, at) => ["at" (at: TIME)],
        When::At(times.0, times.1) => ["at some time in" (times: TIMES)],
        When::After(times.0, times.1) => ["after" (times: TIMES)],
        When::After(Duration::ZERO, Duration::ZERO) => ["then"],
    }
}
