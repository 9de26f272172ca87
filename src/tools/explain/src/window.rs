//! Limits an explanation to a part of the logs.

use std::str::FromStr;

use crate::event::{Calendar, Micros, SECOND};
use crate::read::stamp::{self, NO_YEAR, Stamp};

const DAY: Micros = 86_400 * SECOND;

/// A time as an operator types it: `2024-05-06 03:10`, `May 6 03:10`, `03:10`, or `2h` before the end of the logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct When(Form);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Date(Stamp),
    TimeOfDay(Micros),
    BeforeEnd(Micros),
}

impl FromStr for When {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let whole = |text: String| stamp::find(&text, 0).filter(|(_, place)| *place == (0..text.len())).map(|at| at.0);
        let date = |text: &str| ["", ":00", " 00:00:00"].into_iter().find_map(|rest| whole(format!("{text}{rest}")));
        let text = text.trim();
        let time_of_day = || date(&format!("1970-01-01 {text}")).map(|time| time.at.rem_euclid(DAY));
        let duration = || match text.strip_suffix('d') {
            Some(days) => days.parse::<u16>().ok().map(|days| Micros::from(days) * DAY),
            None if text.ends_with(['h', 'm', 's']) && !text.contains([' ', 'd']) => stamp::duration(text),
            None => None,
        };
        let form =
            date(text).map(Form::Date).or(time_of_day().map(Form::TimeOfDay)).or(duration().map(Form::BeforeEnd));
        form.map(Self).ok_or("a time such as \"2024-05-06 03:10\" or 03:10, or 2h or 3d before the end of the logs")
    }
}

impl When {
    /// The time in logs that end at `end`. A time of day is the last such time.
    fn at(self, calendar: Calendar, end: Micros) -> Micros {
        match self.0 {
            Form::Date(date) if date.has_year && calendar == Calendar::Full => date.at,
            Form::Date(date) => {
                let year = if date.has_year { stamp::civil(date.at).year() } else { NO_YEAR };
                let years = stamp::civil(end).year() - year;
                let times = [years - 1, years].map(|years| stamp::years_later(date.at, years));
                if times[1] - end > 183 * DAY { times[0] } else { times[1] }
            }
            Form::TimeOfDay(time) => end - (end - time).rem_euclid(DAY),
            Form::BeforeEnd(duration) => end - duration,
        }
    }
}

/// The part of the logs that is explained.
#[derive(Clone, Copy, Debug, Default)]
pub struct Window {
    pub since: Option<When>,
    pub until: Option<When>,
}

impl Window {
    /// Its beginning and its end in logs that end at `end`.
    pub fn times(self, calendar: Calendar, end: Micros) -> (Micros, Micros) {
        let since = self.since.map_or(Micros::MIN, |since| since.at(calendar, end));
        let until = match self.until {
            Some(When(Form::TimeOfDay(time))) if self.since.is_some() => {
                // An earlier time of day means the next morning. After more than half a day it is a slip.
                let ahead = time - since.rem_euclid(DAY);
                let is_next_day = ahead < 0 && (ahead <= -DAY / 2 || since + ahead + DAY <= end);
                since + ahead + if is_next_day { DAY } else { 0 }
            }
            until => until.map_or(Micros::MAX, |until| until.at(calendar, end)),
        };
        (since, until)
    }

    /// True if a line of this time is outside, whatever its time zone is.
    pub fn is_far_from(self, at: Micros) -> bool {
        let date = |when: Option<When>| match when?.0 {
            Form::Date(date) if date.has_year => Some(date.at),
            _ => None,
        };
        date(self.since).is_some_and(|since| at < since - DAY) || date(self.until).is_some_and(|until| at > until + DAY)
    }
}
