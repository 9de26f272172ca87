//! Gives each event a full date, and puts the log of each member into the order in which it was written.

use std::collections::BTreeSet;

use crate::event::{Calendar, Event, Kind, Micros, SECOND, Start};
use crate::member::Member;
use crate::read::LogFile;
use crate::read::heap::Stream;
use crate::read::stamp::{self, NO_YEAR};
use crate::words::span;

/// Lines may be out of order by this much, because threads and collectors take their time.
const JITTER: Micros = 2 * SECOND;

/// Adds the year to times that lack it, and moves the times of prefixes to the clock of the program's own times.
pub fn complete_dates(streams: &mut [Stream]) -> Calendar {
    let timed = |has_year: bool| {
        let mut events = streams.iter().flat_map(|stream| &stream.events);
        events.find(|(_, basis)| basis.is_some_and(|basis| basis.has_year == has_year)).map(|(event, _)| event.at)
    };
    let (dated, undated) = (timed(true), timed(false));
    let Some(near) = dated.or(undated) else { return Calendar::NoTimes };
    let years_to = |at: Micros, near: Micros| {
        let years = stamp::civil(near).year() - NO_YEAR;
        (years - 2..=years + 1).min_by_key(|years| (stamp::years_later(at, *years) - near).abs()).unwrap_or(years)
    };
    // A file without any time has only a panic or a refused flag, and is mostly the newest.
    let events = streams.iter().flat_map(|stream| &stream.events);
    let last = events.filter(|(_, basis)| basis.is_some_and(|basis| basis.has_year == dated.is_some()));
    let last = last.map(|(event, _)| event.until).max().unwrap_or(near);
    // A process that only panics has no times of its own, so it takes the pair of another one on its host.
    let pairs: Vec<_> =
        streams.iter().filter_map(|stream| Some((stream.file, stream.source.clone(), stream.pair?))).collect();
    for stream in streams {
        let of_host = pairs.iter().find(|(file, source, _)| (*file, source) == (stream.file, &stream.source));
        let pair = stream.pair.or(of_host.map(|(.., pair)| *pair));
        let first_undated = stream.events.iter().find(|(_, basis)| basis.is_some_and(|basis| !basis.has_year));
        let years = match pair {
            Some((prefix, own)) if !prefix.has_year && own.has_year => years_to(prefix.at, own.at),
            _ => first_undated.map_or(0, |(event, _)| years_to(event.at, near)),
        };
        let dated = |at: Micros, has_year: bool| if has_year { at } else { stamp::years_later(at, years) };
        let zone = pair
            .map_or(0, |(prefix, own)| nearest_zone(dated(own.at, own.has_year) - dated(prefix.at, prefix.has_year)));
        for (event, basis) in &mut stream.events {
            if let Some(basis) = basis {
                event.shift(dated(event.at, basis.has_year) - event.at + if basis.is_single { zone } else { 0 });
            }
        }
        let first = stream.events.iter().find(|(_, basis)| basis.is_some()).map_or(last, |(event, _)| event.at);
        for (event, _) in stream.events.iter_mut().filter(|(_, basis)| basis.is_none()) {
            (event.at, event.until) = (first, first);
        }
    }
    if dated.is_some() { Calendar::Full } else { Calendar::NoYear }
}

/// The nearest difference that two time zones can have.
pub fn nearest_zone(difference: Micros) -> Micros {
    const QUARTER: Micros = 900 * SECOND;
    (difference + QUARTER / 2).div_euclid(QUARTER) * QUARTER
}

/// Sorts the events of `member` by time and drops doubled ones. Returns the times at which its clock was set back.
pub fn put_in_order(member: &mut Member, files: &[LogFile], remarks: &mut Vec<String>) -> Vec<Micros> {
    let key = |event: &Event| {
        let fact = &event.fact;
        (event.at, fact.kind, fact.peer, fact.term, fact.value, fact.notes.len(), event.text.len())
    };
    let mut seen = BTreeSet::new();
    for event in member.events.iter_mut().filter(|event| event.fact.kind != Kind::About) {
        if !seen.insert(key(event)) {
            event.count = 0;
        }
    }
    for file in member.events.chunk_by_mut(|one, other| one.file == other.file) {
        let steps_by = |order| file.windows(2).filter(|pair| pair[1].at.cmp(&pair[0].at) == order).count();
        if steps_by(std::cmp::Ordering::Less) > 2 * steps_by(std::cmp::Ordering::Greater) + 1 {
            file.reverse();
        }
    }
    let place = |event: &Event| format!("{}:{}", files[event.file as usize].name, event.line);
    let stepped = |by: Micros, event: &Event, which: &str| {
        let (name, way, by) = (&member.name, if by < 0 { "back" } else { "forward" }, span(by));
        format!("The clock of {name} was set {way} by about {by} ({}); its {which} times are corrected.", place(event))
    };
    let last = crate::steps::undo(&mut member.events).map(|at| &member.events[at]);
    remarks.extend(last.map(|step| stepped(step.fact.value, step, "earlier")));
    let (mut steps, mut has_told) = (Vec::new(), false);
    for file in member.events.chunk_by_mut(|one, other| one.file == other.file) {
        // The events keep the times of their lines until the whole file has been looked at.
        let (mut high, mut shift, mut term) = (file[0].at, 0, 0);
        let mut shifts = Vec::with_capacity(file.len());
        for (at, event) in file.iter().enumerate() {
            let back = high - event.at;
            if back > JITTER && is_step(&file[..at], &file[at..], term) {
                steps.push(high + shift);
                shift += back;
                remarks.extend((steps.len() == 1).then(|| stepped(-back, event, "later")));
            } else if back > JITTER && event.count > 0 && !std::mem::replace(&mut has_told, true) {
                let (by, place) = (span(back), place(event));
                remarks.push(format!("The time goes back by {by} at {place}; those lines are taken to be older ones."));
            }
            high = if back > JITTER { event.at } else { high.max(event.at) };
            term = if event.fact.term > 0 { event.fact.term } else { term };
            shifts.push(shift + high - event.at);
        }
        file.iter_mut().zip(shifts).for_each(|(event, shift)| event.shift(shift));
    }
    member.events.retain(|event| event.count > 0);
    member.events.sort_by_key(|event| event.at);
    steps
}

/// True if the clock was set back between `before` and `after`. Otherwise `after` is an older part of the log.
fn is_step(before: &[Event], after: &[Event], term: u64) -> bool {
    let (last, next) = (before[before.len() - 1].at, &after[..after.len().min(1000)]);
    let is_doubled = next.iter().take(5).any(|event| event.count == 0);
    let is_stray = last - after[0].at > 60 * SECOND
        && next.iter().take(5).any(|event| (0..5 * SECOND).contains(&(event.at - last)));
    if is_doubled || is_stray {
        return false;
    }
    let is_first_start = |event: &Event| event.fact.kind == Kind::Started(Start::Empty);
    match next.iter().map(|event| event.fact.term).find(|term| *term > 0) {
        Some(later) if later < term => false,
        Some(later) if term > 0 && next.iter().any(|event| event.fact.term > term.max(later - 1)) => true,
        // A rotated file that follows a newer one lies before all of it.
        _ => after[after.len() - 1].at > before[0].at || before.iter().take(100).any(is_first_start),
    }
}
