//! Finds the times in a log line.

use std::ops::Range;

use jiff::SignedDuration;
use jiff::civil::{DateTime, date};

use crate::event::{Micros, SECOND};

/// A time without a year is taken to be in this one, which has a 29 February.
pub const NO_YEAR: i16 = 1972;

const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// The beginnings of the months' names, as journalctl prints them in some common languages.
const MONTHS: [&[&str]; 12] = [
    &["jan", "ene", "gen", "янв"],
    &["feb", "fév", "fev", "фев"],
    &["mar", "mär", "мар"],
    &["apr", "avr", "abr", "апр"],
    &["may", "mai", "mag", "мая", "май"],
    &["jun", "juin", "giu", "июн"],
    &["jul", "juil", "lug", "июл"],
    &["aug", "aoû", "ago", "авг"],
    &["sep", "set", "сен"],
    &["oct", "okt", "ott", "out", "окт"],
    &["nov", "ноя"],
    &["dec", "dez", "déc", "dic", "дек"],
];

/// A time in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The time. Without a zone it is read as UTC.
    pub at: Micros,
    pub has_zone: bool,
    pub has_year: bool,
    pub has_fraction: bool,
}

/// The date and the time of day, in UTC.
pub fn civil(at: Micros) -> DateTime {
    EPOCH.saturating_add(SignedDuration::from_micros(at))
}

fn micros(time: DateTime) -> Micros {
    time.duration_since(EPOCH).as_micros() as Micros
}

/// Moves a time by whole years.
pub fn years_later(at: Micros, years: i16) -> Micros {
    jiff::Span::new().try_years(years).and_then(|span| civil(at).checked_add(span)).map_or(at, micros)
}

/// The first time in `text` from the byte `from` on, and its place.
pub fn find(text: &str, from: usize) -> Option<(Stamp, Range<usize>)> {
    let bytes = text.as_bytes();
    memchr::memchr_iter(b':', bytes.get(from..)?).find_map(|colon| around(text, (from + colon).checked_sub(2)?))
}

/// Reads a time that is a number: seconds with a fraction, or milliseconds, microseconds or nanoseconds.
pub fn of_number(text: &str) -> Option<Stamp> {
    let mut seconds: f64 = text.parse().ok().filter(|number| (1e8..1e19).contains(number))?;
    while seconds >= 1e11 {
        seconds /= 1000.0;
    }
    Some(Stamp { at: (seconds * 1e6).round() as Micros, has_zone: true, has_year: true, has_fraction: true })
}

fn digits(bytes: &[u8], at: usize, count: usize) -> Option<i16> {
    let add = |sum: i16, byte: &u8| byte.is_ascii_digit().then(|| sum * 10 + i16::from(byte - b'0'));
    bytes.get(at..at + count)?.iter().try_fold(0, add)
}

/// Reads the time whose hour begins at the byte `hour`.
fn around(text: &str, hour: usize) -> Option<(Stamp, Range<usize>)> {
    let bytes = text.as_bytes();
    if bytes.get(hour + 5) != Some(&b':') {
        return None;
    }
    let [h, m, s] = [digits(bytes, hour, 2)?, digits(bytes, hour + 3, 2)?, digits(bytes, hour + 6, 2)?];
    let (year, month, day, start) = numeric_date(bytes, hour).or_else(|| named_date(text.get(..hour)?))?;
    let time = DateTime::new(year, month as i8, day as i8, h as i8, m as i8, s.min(59) as i8, 0).ok()?;
    let mut stamp = Stamp { at: micros(time), has_year: year != NO_YEAR, ..Stamp::default() };
    let mut end = hour + 8;
    if matches!(bytes.get(end), Some(b'.' | b',')) && digits(bytes, end + 1, 1).is_some() {
        stamp.has_fraction = true;
        end += 1;
        let mut worth = SECOND;
        while let Some(digit) = digits(bytes, end, 1) {
            worth /= 10;
            stamp.at += Micros::from(digit) * worth;
            end += 1;
        }
    }
    // `dmesg -T` has the year after the time.
    if let Some(year) = digits(bytes, end + 1, 4).filter(|_| !stamp.has_year && bytes.get(end + 5) == Some(&b']')) {
        (stamp.at, stamp.has_year, end) = (years_later(stamp.at, year - NO_YEAR), true, end + 6);
    }
    if let Some((offset, length)) = zone(&bytes[end..]) {
        stamp.has_zone = true;
        stamp.at -= offset;
        end += length;
    }
    Some((stamp, start..end))
}

/// Reads `2024-05-06T` or `2024/05/06 ` before the hour: year, month, day, and where they begin.
fn numeric_date(bytes: &[u8], hour: usize) -> Option<(i16, i16, i16, usize)> {
    let start = hour.checked_sub(11)?;
    let year = digits(bytes, start, 4).filter(|year| *year >= 1970)?;
    matches!(bytes[start + 4], b'-' | b'/').then_some(())?;
    Some((year, digits(bytes, start + 5, 2)?, digits(bytes, start + 8, 2)?, start))
}

/// Reads `May  6 `, `5月 06 ` or `May 6, 2024 @ ` at the end of `before`.
fn named_date(before: &str) -> Option<(i16, i16, i16, usize)> {
    fn last_word(text: &str) -> (&str, &str) {
        let text = text.trim_end_matches([' ', '@', ',', '.']);
        let rest = text.trim_end_matches(char::is_alphanumeric);
        (rest, &text[rest.len()..])
    }
    let (mut rest, mut word) = last_word(before);
    let mut year = NO_YEAR;
    if word.len() == 4 {
        year = word.parse().ok().filter(|year| *year >= 1970)?;
        (rest, word) = last_word(rest);
    }
    let day = word.parse().ok().filter(|day| *day <= 31)?;
    let (rest, name) = last_word(rest);
    let month = match name.strip_suffix(['月', '월']) {
        Some(number) => number.parse().ok().filter(|month| *month <= 12)?,
        None => {
            let name = name.to_lowercase();
            MONTHS.iter().position(|names| names.iter().any(|known| name.starts_with(known)))? as i16 + 1
        }
    };
    Some((year, month, day, rest.len()))
}

/// Reads a zone: its offset and its length.
fn zone(bytes: &[u8]) -> Option<(Micros, usize)> {
    let space = usize::from(bytes.first() == Some(&b' '));
    let sign = match &bytes[space..] {
        [b'Z', ..] if space == 0 => return Some((0, 1)),
        [b'U', b'T', b'C', ..] => return Some((0, space + 3)),
        [b'+', ..] => 1,
        [b'-', ..] => -1,
        _ => return None,
    };
    let colon = usize::from(bytes.get(space + 3) == Some(&b':'));
    let minutes = digits(bytes, space + 1, 2)? * 60 + digits(bytes, space + 3 + colon, 2)?;
    Some((sign * Micros::from(minutes) * 60 * SECOND, space + 5 + colon))
}

/// Reads a duration as Go prints it, or a number of seconds, at the beginning of `text`.
pub fn duration(text: &str) -> Option<Micros> {
    let is_number = |letter: char| letter.is_ascii_digit() || letter == '.';
    let (mut rest, mut sum) = (text, None);
    while rest.starts_with(is_number) {
        let after_number = rest.trim_start_matches(is_number);
        let Ok(number) = rest[..rest.len() - after_number.len()].parse::<f64>() else { break };
        rest = after_number.trim_start_matches(char::is_alphabetic);
        let unit = match &after_number[..after_number.len() - rest.len()] {
            "h" => 3600e6,
            "m" => 60e6,
            "s" => 1e6,
            "" if rest.is_empty() => 1e6,
            "ms" => 1e3,
            "µs" | "μs" | "us" => 1.0,
            "ns" => 1e-3,
            _ => break,
        };
        *sum.get_or_insert(0.0) += number * unit;
    }
    // A century at most, so that sums of times cannot overflow.
    sum.map(|sum: f64| sum.min(3e15) as Micros)
}
