//! Reads phrases that many lines of a timeline contain: times, shares, names and members. `parse` and its other modules
//! use it.

use std::time::Duration;

use crate::scenario::MachineSelector;
use crate::scenario::read::{LineWords, ScenarioError};
use crate::world::cluster::machine_number;
use crate::world::units::{Share, Span};

/// Reads a duration such as `1.5s` or `200ms`.
pub(super) fn span(words: &mut LineWords) -> Result<Duration, ScenarioError> {
    words.value("a time, as in 1.5s or 200ms", read_span)
}

pub(super) fn read_span(text: &str) -> Option<Duration> {
    Span::read(text).map(|Span(ns)| Duration::from_nanos(ns))
}

/// Reads a time such as `5s`, or two such as `5s..20s`.
pub(super) fn range(words: &mut LineWords) -> Result<(Duration, Duration), ScenarioError> {
    words.value("a time, or two as in 5s..20s", |text| {
        let (from, to) = text.split_once("..").unwrap_or((text, text));
        let range = (read_span(from)?, read_span(to)?);
        (range.0 <= range.1).then_some(range)
    })
}

/// Reads one selector of machines, such as `m1` or `a follower`, or several that are joined by `,` or `and`.
pub(super) fn who(words: &mut LineWords) -> Result<MachineSelector, ScenarioError> {
    let first = one(words)?;
    let mut all = vec![first];
    while words.take(",") || words.take("and") {
        all.push(one(words)?);
    }
    Ok(if all.len() == 1 { all.remove(0) } else { MachineSelector::Several(all) })
}

pub(super) fn one(words: &mut LineWords) -> Result<MachineSelector, ScenarioError> {
    for (phrase, who) in [
        ("the leader", MachineSelector::Leader),
        ("leader", MachineSelector::Leader),
        ("a follower", MachineSelector::Follower),
        ("a member", MachineSelector::AnyMember),
    ] {
        if words.take(phrase) {
            return Ok(who);
        }
    }
    if words.take("all but") {
        return Ok(MachineSelector::AllBut(Box::new(who(words)?)));
    }
    if words.take("all") {
        return Ok(MachineSelector::All);
    }
    let known = ["the leader", "leader", "a follower", "a member", "all"];
    let read = |word: &str| match machine_number(word) {
        Some(machine) => Some(MachineSelector::Machine(machine)),
        None => read_name(word).map(MachineSelector::Named),
    };
    words
        .value("a member: m1, `leader`, `a follower`, `a member`, `all`, or a name with a capital", read)
        .map_err(|error| ScenarioError { suggestion: words.expected("", known).suggestion, ..error })
}

/// Reads the name that a `let` line defines.
pub(super) fn name(words: &mut LineWords) -> Result<String, ScenarioError> {
    words.value("a name that begins with a capital", read_name)
}

/// Returns `word` if it is a name: an ASCII capital, followed by ASCII letters and digits.
pub(super) fn read_name(word: &str) -> Option<String> {
    let is_name = word.starts_with(|c: char| c.is_ascii_uppercase()) && word.chars().all(|c| c.is_ascii_alphanumeric());
    is_name.then(|| word.to_owned())
}

/// Reads a share as parts of a million.
pub(super) fn share(words: &mut LineWords) -> Result<u64, ScenarioError> {
    words.value("a share, as in 5% or 200ppm", Share::read).map(|Share(ppm)| ppm)
}

/// Reads a whole percentage such as `300%`.
pub(super) fn percent(words: &mut LineWords) -> Result<u64, ScenarioError> {
    words.value("a percentage, as in 300%", |text| text.strip_suffix('%')?.parse().ok())
}
