//! Keeps the events of all logs, in bounded memory.

use std::collections::BTreeMap;

use super::line::{Line, Writer};
use super::phrases::text_of;
use super::stamp::{self, Stamp};
use crate::event::{Event, Fact, Id, Kind, Micros, SECOND};
use crate::window::Window;
use crate::words::harmless;

/// Above this estimate of the events' memory, some are dropped.
const BYTES_MAX: usize = 48 << 20;

/// A line continues a series if it follows within the first time, and the series is shorter than the second.
const SERIES_GAP: Micros = SECOND;
const SERIES_MAX: Micros = 60 * SECOND;

/// Events of a kind that has fewer are never dropped.
const RARE: usize = 200;

/// Where the time of an event comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Basis {
    pub has_year: bool,
    /// True if the line had only one time. In a stream whose other lines have two, that is the prefix's.
    pub is_single: bool,
}

/// The lines of one file that have the same prefix.
#[derive(Default)]
pub struct Stream {
    pub file: u32,
    /// The host, container or pod.
    pub source: String,
    /// The events in the order of the file. An event has no basis if neither its line nor an earlier one had a time.
    pub events: Vec<(Event, Option<Basis>)>,
    /// The times of a line that had two: the prefix's and the program's.
    pub pair: Option<(Stamp, Stamp)>,
    /// True if some time had no zone.
    pub lacks_zone: bool,
    /// True if some time had no fraction of a second.
    pub is_coarse: bool,
    /// True if the form of a line, or an id in it, shows that a member wrote the stream, and no other program.
    pub is_members: bool,
    /// The events that later lines may continue.
    series: BTreeMap<(Kind, Id, Id, u16), usize>,
}

/// All streams.
#[derive(Default)]
pub struct Heap {
    pub streams: Vec<Stream>,
    /// True if lines were dropped that are more than repeated warnings.
    pub has_holes: bool,
    pub window: Window,
    bytes: usize,
    /// The time of the previous line in the file.
    last: Option<(Micros, Basis)>,
    /// How often the year has changed in the file's times that have none.
    years: i16,
}

fn size(event: &Event) -> usize {
    // A vector has up to twice the room that it needs.
    2 * size_of::<(Event, Option<Basis>)>() + event.text.len() + 256 * event.fact.notes.len()
}

impl Heap {
    /// Says that the next line is the first of a file.
    pub fn begin_file(&mut self) {
        (self.last, self.years) = (None, 0);
    }

    /// Adds what the line with this number says.
    pub fn add(&mut self, stream: usize, number: u64, line: &Line<'_>, mut fact: Fact) {
        self.read_time(stream, line);
        let (place, stream) = (stream as u32, &mut self.streams[stream]);
        let (at, basis) = self.last.map_or((number as Micros, None), |(at, basis)| (at, Some(basis)));
        stream.is_members |= line.writer == Writer::Member || fact.own != 0 || fact.kind == Kind::Boot;
        if basis.is_some_and(|basis| basis.has_year) && self.window.is_far_from(at) {
            if fact.notes.is_empty() || fact.prefix().is_some() {
                return;
            }
            fact.kind = Kind::About;
        }
        // Any line may be the last one of its process.
        let text_of =
            |line: &Line<'_>| if fact.kind == Kind::Alive { harmless(line.message, 160).into() } else { text_of(line) };
        let key = (fact.kind, fact.own, fact.peer, fact.topic);
        if fact.kind.is_noise() {
            let continues = |(event, of): &&mut (Event, Option<Basis>)| {
                // A stall is measured from the time of its line, which a long series would lose.
                let longest = if fact.is_long_wait() { SECOND / 4 } else { SERIES_MAX };
                let is_alike =
                    !matches!(fact.kind, Kind::Delay(_)) && *of == basis && (event.fact.size > 0) == (fact.size > 0);
                is_alike && (0..=SERIES_GAP).contains(&(at - event.until)) && at - event.at < longest
            };
            if let Some((event, _)) = stream.series.get(&key).map(|&at| &mut stream.events[at]).filter(continues) {
                let is_doubled = at == event.until && fact.value == event.fact.value;
                (event.until, event.count) = (at, event.count.saturating_add(u32::from(!is_doubled)));
                event.fact.size = event.fact.size.max(fact.size);
                if fact.value > event.fact.value || fact.kind == Kind::Alive {
                    self.bytes -= event.text.len();
                    (event.fact.value, event.line, event.text) = (fact.value, number, text_of(line));
                    self.bytes += event.text.len();
                }
                return;
            }
            stream.series.insert(key, stream.events.len());
        } else if matches!(fact.kind, Kind::Reachable | Kind::Boot | Kind::Leader | Kind::Stopping | Kind::Ended(_)) {
            stream.series.clear();
        }
        let text = if matches!(fact.kind, Kind::About | Kind::Hole) && !fact.is_forced() {
            Box::default()
        } else {
            text_of(line)
        };
        let event = Event {
            fact,
            at,
            until: at,
            count: 1,
            file: stream.file,
            stream: place,
            first_line: number,
            line: number,
            text,
        };
        self.bytes += size(&event);
        stream.events.push((event, basis));
        if self.bytes > BYTES_MAX {
            self.thin();
        }
    }

    /// Sets `last` to the best time of `line`, if it has one.
    fn read_time(&mut self, stream: usize, line: &Line<'_>) {
        let stream = &mut self.streams[stream];
        let Some(mut first) = line.first else { return };
        if !first.has_year {
            const HALF_YEAR: Micros = 183 * 86_400 * SECOND;
            let moved = |years| if years == 0 { first.at } else { stamp::years_later(first.at, years) };
            let is_new_year = |(last, basis): (Micros, Basis)| !basis.has_year && last - moved(self.years) > HALF_YEAR;
            self.years = (self.years + i16::from(self.last.is_some_and(is_new_year))).min(9);
            first.at = moved(self.years);
        }
        let best = match line.second {
            Some(second) if second.has_zone || !(first.has_zone && first.has_fraction) => {
                stream.pair = Some((first, second));
                second
            }
            _ => first,
        };
        stream.lacks_zone |= !best.has_zone;
        stream.is_coarse |= !best.has_fraction;
        // etcd 3.4 gives Raft's lines whole seconds, between lines with microseconds.
        let in_same_second = |last: &Micros| !best.has_fraction && (best.at..best.at + SECOND).contains(last);
        let at = self.last.map(|(last, _)| last).filter(in_same_second).unwrap_or(best.at);
        self.last = Some((at, Basis { has_year: best.has_year, is_single: line.second.is_none() }));
    }

    /// Drops repeated warnings first. If that is not enough, drops the middle of each stream.
    fn thin(&mut self) {
        let mut counts = BTreeMap::<Kind, usize>::new();
        let mut noise_bytes = 0;
        for (event, _) in self.streams.iter().flat_map(|stream| &stream.events) {
            *counts.entry(event.fact.kind).or_default() += 1;
            noise_bytes += if event.fact.kind.is_noise() { size(event) } else { 0 };
        }
        let is_common = |event: &Event| counts[&event.fact.kind] > RARE;
        self.streams.iter_mut().for_each(|stream| stream.series.clear());
        if noise_bytes > BYTES_MAX / 4 {
            self.streams.iter_mut().for_each(|stream| stream.halve_noise(&is_common));
            self.measure();
        }
        if self.bytes > BYTES_MAX / 10 * 9 {
            self.has_holes = true;
            self.streams.iter_mut().for_each(|stream| stream.drop_middle(&is_common));
            self.measure();
        }
    }

    fn measure(&mut self) {
        self.streams.iter_mut().for_each(|stream| stream.events.shrink_to_fit());
        self.bytes = self.streams.iter().flat_map(|stream| &stream.events).map(|(event, _)| size(event)).sum();
    }
}

impl Stream {
    /// The stream of the lines in `file` whose prefix has this source.
    pub fn new(file: u32, source: String) -> Self {
        Self { file, source, ..Self::default() }
    }

    /// Of each two like warnings, keeps the one with the larger value.
    fn halve_noise(&mut self, is_common: &dyn Fn(&Event) -> bool) {
        let mut waiting = BTreeMap::new();
        for at in 0..self.events.len() {
            let event = &self.events[at].0;
            let key = (event.fact.kind, event.fact.own, event.fact.peer, event.fact.topic);
            if !event.fact.kind.is_noise() || !is_common(event) {
                continue;
            }
            let Some(other) = waiting.remove(&key) else {
                waiting.insert(key, at);
                continue;
            };
            let is_larger = event.fact.value > self.events[other].0.fact.value;
            let (kept, dropped) = if is_larger { (at, other) } else { (other, at) };
            let count = std::mem::take(&mut self.events[dropped].0.count);
            self.events[kept].0.count = self.events[kept].0.count.saturating_add(count);
        }
        self.events.retain(|(event, _)| event.count > 0);
    }

    fn drop_middle(&mut self, is_common: &dyn Fn(&Event) -> bool) {
        let length = self.events.len();
        let mut middle = self.events[length / 4..length - length / 4].iter_mut().filter(|(event, _)| is_common(event));
        if let Some((first, _)) = middle.next() {
            (first.fact, first.text) = (Fact::new(Kind::Hole).own(Some(first.fact.own)), Box::default());
        }
        middle.for_each(|(event, _)| event.count = 0);
        self.events.retain(|(event, _)| event.count > 0);
    }
}
