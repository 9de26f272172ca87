//! Times as operators write and read them.

use std::fmt;

use jiff::civil::{Date, Time};
use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Span, Timestamp, Unit};
use quorate_types::Quoted;

/// Milliseconds since 1970. Displayed in UTC, in a form that [`parse`] reads back exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Utc(pub u64);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}", timestamp(self.0))
    }
}

fn timestamp(time_ms: u64) -> Timestamp {
    i64::try_from(time_ms).ok().and_then(|time_ms| Timestamp::from_millisecond(time_ms).ok()).unwrap_or(Timestamp::MAX)
}

/// Reads a time in the past, and returns it in milliseconds since 1970. A time without an offset is one of `zone`, which
/// is `None` if the local zone is unknown.
///
/// # Errors
/// The text says what is wrong, and which spellings there are.
pub fn parse(text: &str, now_ms: u64, zone: Option<&TimeZone>) -> Result<u64, String> {
    let (now, given) = (timestamp(now_ms), Quoted(text));
    let time = read(text.trim(), now, zone).map_err(|why| format!("the time {given} {why}"))?;
    if time > now {
        return Err(format!("the time {given} is {time:.0}, which is in the future: it is now {now:.0}"));
    }
    Ok(u64::try_from(time.as_millisecond()).unwrap_or(0))
}

const SPELLINGS: &str = "cannot be read: write it like \"10m ago\", 2026-03-01T02:30:00Z, or in local time like \
                         \"2026-03-01 03:30\" or 03:30, or as date and journalctl print it";

fn read(text: &str, now: Timestamp, zone: Option<&TimeZone>) -> Result<Timestamp, &'static str> {
    if text == "now" {
        return Ok(now);
    }
    if text.ends_with(" ago") || text.starts_with('-') {
        let span: Span = text.parse().map_err(|_| SPELLINGS)?;
        return Ok(now.to_zoned(TimeZone::UTC).checked_add(span).map_err(|_| SPELLINGS)?.timestamp());
    }
    if let Some(secs) = text.strip_prefix('@') {
        let time = secs.parse().ok().and_then(|secs| SignedDuration::try_from_secs_f64(secs).ok());
        // As a float, .688 is a little less, and would be cut to .687.
        let time = time.and_then(|time| time.round(Unit::Microsecond).ok());
        return time.and_then(|time| Timestamp::from_duration(time).ok()).ok_or(SPELLINGS);
    }
    if let Ok(time) = text.parse() {
        return Ok(time);
    }
    let words = Words::read(text).ok_or(SPELLINGS)?;
    let fixed = words.offset.map(TimeZone::fixed);
    let unknown = "has no offset, and the local time zone is unknown: add Z or an offset like +01:00";
    let zone = fixed.as_ref().or(zone).ok_or(unknown)?;
    let local = words.date(zone.to_datetime(now).date()).ok_or(SPELLINGS)?.to_datetime(words.time.unwrap_or_default());
    let time = zone.to_ambiguous_timestamp(local);
    match words.zone.filter(|_| fixed.is_none()) {
        // An abbreviation has several meanings in the world, so only those of this machine's zone count.
        Some(name) => {
            let mut meanings = [time.earlier(), time.later()].into_iter().flatten();
            let foreign = "is not in this machine's time zone: write an offset like +01:00 in place of the zone's name";
            meanings.find(|time| zone.to_offset_info(*time).abbreviation() == name).ok_or(foreign)
        }
        None => {
            time.unambiguous().map_err(|_| "is skipped or repeated when the clocks change: add an offset like +01:00")
        }
    }
}

/// The parts of a time. `date` orders them by the locale, and journalctl by `--output`.
#[derive(Default)]
struct Words<'a> {
    date: Option<Date>,
    days_ago: Option<i8>,
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    time: Option<Time>,
    offset: Option<Offset>,
    zone: Option<&'a str>,
}

impl<'a> Words<'a> {
    /// `None` if a word is unknown, or a part is given twice.
    fn read(text: &'a str) -> Option<Self> {
        fn set<T>(part: &mut Option<T>, value: Option<T>) -> Option<()> {
            part.replace(value?).is_none().then_some(())
        }
        let mut all = Self::default();
        let is_utc = |rest: &&str| rest.ends_with(|letter: char| letter.is_ascii_digit());
        let text = text.strip_suffix('Z').filter(is_utc).inspect(|_| all.offset = Some(Offset::UTC)).unwrap_or(text);
        let halves = |word: &'a str| match word.split_once(['T', 't']) {
            Some((date, time)) if date.contains('-') => [date, time],
            _ => [word, ""],
        };
        for word in text.split([' ', ',']).flat_map(halves).filter(|word| !word.is_empty()) {
            let consists_of =
                |signs: &str| word.chars().all(|letter| letter.is_ascii_digit() || signs.contains(letter));
            let read_as = |formats: &[&str]| formats.iter().find_map(|format| strtime::parse(format, word).ok());
            match word {
                "today" | "yesterday" => set(&mut all.days_ago, Some(i8::from(word == "yesterday")))?,
                "UTC" | "GMT" if all.offset.is_none_or(|offset| offset == Offset::UTC) => {
                    all.offset = Some(Offset::UTC)
                }
                "AM" | "PM" | "am" | "pm" => {
                    let time = all.time.filter(|time| (1..=12).contains(&time.hour()))?;
                    let hour = time.hour() % 12 + if word.eq_ignore_ascii_case("pm") { 12 } else { 0 };
                    all.time = time.with().hour(hour).build().ok();
                }
                _ if consists_of("") && word.len() == 4 => set(&mut all.year, word.parse().ok())?,
                _ if consists_of("") => set(&mut all.day, word.parse().ok())?,
                _ if word.starts_with(['+', '-']) => set(&mut all.offset, read_as(&["%z", "%:z", "%:::z"])?.offset())?,
                _ if consists_of("-") => set(&mut all.date, word.parse().ok())?,
                _ if consists_of(":.") && word.contains(':') => {
                    let padding = if word.find(':') == Some(1) { "0" } else { "" };
                    set(&mut all.time, format!("{padding}{word}").parse().ok())?;
                }
                _ => match read_as(&["%b", "%B", "%a", "%A"]) {
                    Some(name) if name.month().is_some() => set(&mut all.month, name.month())?,
                    Some(_weekday) => {}
                    None => {
                        set(&mut all.zone, Some(word).filter(|_| word.bytes().all(|byte| byte.is_ascii_uppercase())))?
                    }
                },
            }
        }
        Some(all)
    }

    fn date(&self, today: Date) -> Option<Date> {
        match (self.date, self.days_ago, self.year, self.month, self.day) {
            (Some(date), None, None, None, None) => Some(date),
            (None, Some(days), None, None, None) => today.checked_sub(Span::new().days(days)).ok(),
            (None, None, None, None, None) => self.time.map(|_| today),
            (None, None, Some(year), Some(month), Some(day)) => Date::new(year, month, day).ok(),
            // journalctl leaves out the year.
            (None, None, None, Some(month), Some(day)) => {
                Date::new(today.year() - i16::from(month > today.month()), month, day).ok()
            }
            // A number alone may be meant as a revision.
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_spellings_are_read_and_doubtful_ones_are_refused() {
        let now_ms = "2026-11-02T10:00:00Z".parse::<Timestamp>().unwrap().as_millisecond().cast_unsigned();
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let parsed = |text| parse(text, now_ms, Some(&berlin)).map(|time_ms| Utc(time_ms).to_string());
        for (text, utc) in [
            ("now", "2026-11-02T10:00:00.000Z"),
            ("10m ago", "2026-11-02T09:50:00.000Z"),
            ("1h30m ago", "2026-11-02T08:30:00.000Z"),
            ("2 days ago", "2026-10-31T10:00:00.000Z"),
            ("2026-11-02T09:00:00.123Z", "2026-11-02T09:00:00.123Z"),
            ("2026-11-02 09:00:00+02:00", "2026-11-02T07:00:00.000Z"),
            ("2026-11-02 09:00 UTC", "2026-11-02T09:00:00.000Z"),
            ("2026-07-01 09:00", "2026-07-01T07:00:00.000Z"),
            ("2026-11-02", "2026-11-01T23:00:00.000Z"),
            ("3:30", "2026-11-02T02:30:00.000Z"),
            ("03:30:10Z", "2026-11-02T03:30:10.000Z"),
            ("@86400", "1970-01-02T00:00:00.000Z"),
            ("@86400.25", "1970-01-02T00:00:00.250Z"),
            ("@1772332200.688", "2026-03-01T02:30:00.688Z"),
            ("@1772332200.001", "2026-03-01T02:30:00.001Z"),
            ("-10min", "2026-11-02T09:50:00.000Z"),
            ("yesterday 23:00", "2026-11-01T22:00:00.000Z"),
            ("2026-11-02T09:00", "2026-11-02T08:00:00.000Z"),
            ("Mon Nov  2 09:00:01 UTC 2026", "2026-11-02T09:00:01.000Z"),
            ("Sun Nov  1 09:00:01 PM CET 2026", "2026-11-01T20:00:01.000Z"),
            ("Mon 02 Nov 2026 12:30:00 AM +03", "2026-11-01T21:30:00.000Z"),
            ("Mon, 02 Nov 2026 09:00:01 +0200", "2026-11-02T07:00:01.000Z"),
            ("Nov 02 09:00:01.123456", "2026-11-02T08:00:01.123Z"),
            ("Dec 31 23:00:00", "2025-12-31T22:00:00.000Z"),
            ("Sun 2026-10-25 02:30:00 CEST", "2026-10-25T00:30:00.000Z"),
            ("2026-11-02T09:00:01+0100", "2026-11-02T08:00:01.000Z"),
            ("2026-11-02 09:00:01.5 +0100 CET", "2026-11-02T08:00:01.500Z"),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(utc), "{text}");
        }
        for (text, why) in [
            ("11:01", "in the future"),
            ("2026-10-25 02:30", "clocks change"),
            ("1234", "cannot be read"),
            ("Mon Nov  2 01:00:00 EST 2026", "not in this machine's time zone"),
            ("03:30 04:30", "cannot be read"),
            ("10m", "cannot be read"),
            ("03:30+05:00", "cannot be read"),
            ("", "cannot be read"),
        ] {
            assert!(parsed(text).is_err_and(|error| error.contains(why)), "{text}: {:?}", parsed(text));
        }
        assert!(parse("03:30", now_ms, None).unwrap_err().contains("zone is unknown"));
    }
}
