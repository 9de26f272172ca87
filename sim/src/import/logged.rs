//! What an incident has cost according to its logs, and whether a replay has cost about the same.

use std::fmt;

use quorate_explain::{Micros, Night, SECOND, count, span};

use crate::scenario::budget::Impact;

pub struct Logged {
    elections: usize,
    leaderless: Micros,
    /// How long the cause has lasted. Writes may have failed for that long, even with a leader.
    cause: Micros,
    election_timeout: Micros,
}

impl Logged {
    pub fn of(night: &Night) -> Self {
        Self {
            elections: night.elections.iter().filter(|election| !election.is_planned).count(),
            leaderless: night.leaderless(),
            cause: night.cause().map_or(0, |cause| cause.until - cause.from),
            election_timeout: night.election_timeout,
        }
    }

    /// True if elections and outage are within a factor of two. Random timers may add or save two election timeouts.
    pub fn resembles(&self, replay: &Impact) -> bool {
        let (outage, slack) = ((replay.seconds().sum::<f64>() * SECOND as f64) as Micros, 2 * self.election_timeout);
        (self.elections.div_ceil(2)..=2 * self.elections).contains(&(replay.elections as usize))
            && (self.leaderless / 2 - slack..=2 * self.leaderless.max(self.cause) + slack).contains(&outage)
    }
}

impl fmt::Display for Logged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, and {} without a leader", count(self.elections, "unplanned election"), span(self.leaderless))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::clock::SimTime;

    #[test]
    fn a_replay_needs_both_the_elections_and_the_outage_of_the_logs() {
        let logged = Logged { elections: 3, leaderless: 20 * SECOND, cause: 0, election_timeout: SECOND };
        let resembles = |(elections, secs): (u64, u64)| {
            let outages = vec![(SimTime::default(), SimTime::default().plus_nanos(secs * 1_000_000_000))];
            logged.resembles(&Impact { elections, outages, ..Impact::default() })
        };
        assert_eq!([(2, 15), (0, 20), (7, 20), (3, 2), (3, 60)].map(resembles), [true, false, false, false, false]);
    }
}
