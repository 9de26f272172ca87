//! Undoes the steps of its clock that a Quorate member has measured.
//!
//! A step mostly corrects a wrong clock, so the earlier lines of that process are moved. If the step has made the clock
//! wrong, `clocks` then finds the whole log off by that much.

use crate::event::{Event, Kind, SECOND};

/// Each step moves many lines, so only the last ones are undone.
const STEPS_MAX: usize = 64;

/// `events` has each file in the order of its lines. Returns the index of the last step.
pub fn undo(events: &mut [Event]) -> Option<usize> {
    let mut steps = Vec::from_iter((0..events.len()).filter(|&at| events[at].fact.kind == Kind::ClockStepped));
    steps.retain(|&at| events[at].count > 0);
    for &step in &steps[steps.len().saturating_sub(STEPS_MAX)..] {
        let (time, by, mut next) = (events[step].at, events[step].fact.value, 0);
        let files = events.chunk_by(|one, other| one.file == other.file).map(|file| {
            next += file.len();
            let lines = next - file.len()..next;
            if lines.contains(&step) { (time, lines.start..step) } else { (file[0].at, lines) }
        });
        let mut files = Vec::from_iter(files.filter(|(begin, _)| *begin <= time));
        files.sort_by_key(|(begin, _)| *begin);
        let mut earlier = Vec::from_iter(files.into_iter().flat_map(|(_, lines)| lines));
        // The member notices a step at its next tick, so a few lines before that have the new time.
        while earlier.pop_if(|at| (0..SECOND.min(by.abs() / 2)).contains(&(time - events[*at].at))).is_some() {}
        let boot = earlier.iter().rposition(|&at| events[at].fact.kind == Kind::Boot).unwrap_or(0);
        // A process writes some lines before the last one that shows its start.
        let is_older = |&at: &usize| events[at].at.abs_diff(events[earlier[boot]].at) > 2 * SECOND.cast_unsigned();
        let first = earlier[..boot].iter().rposition(is_older).map_or(0, |last| last + 1);
        earlier[first..].iter().for_each(|&at| events[at].shift(by));
    }
    steps.pop()
}
