//! What an incident has cost according to its logs, and whether a replay has cost about the same.

use std::fmt;

use quorate_explain::{Cause, Micros, Night, SECOND, count, span};
use quorate_sim::scenario::budget::Impact;

use super::acts;

pub struct Logged {
    elections: usize,
    /// The time without a leader, or with a full quota.
    outage: Micros,
    /// How long writes may have waited for the disk of a leader.
    stall: Micros,
    election_timeout: Micros,
}

impl Logged {
    pub fn of(night: &Night) -> Self {
        let full = night.troubles.iter().filter(|trouble| trouble.cause == Cause::QuotaFull);
        Self {
            elections: night.elections.iter().filter(|election| !election.is_planned).count(),
            outage: night.leaderless().max(full.map(|trouble| trouble.until - trouble.from).max().unwrap_or(0)),
            stall: acts::stall_of_etcd(night),
            election_timeout: night.election_timeout,
        }
    }

    /// False if the logs have nothing that a replay could be compared with.
    pub fn has_harm(&self) -> bool {
        self.elections > 0 || self.outage > 2 * self.election_timeout
    }

    /// True if elections and outage are within a factor of two. Random timers may save one election timeout, or add two.
    pub fn resembles(&self, replay: &Impact) -> bool {
        let outage = (replay.seconds().sum::<f64>() * SECOND as f64) as Micros;
        let (least, most) =
            (self.outage / 2 - self.election_timeout, 2 * (self.outage.max(self.stall) + self.election_timeout));
        (self.elections.div_ceil(2)..=2 * self.elections).contains(&(replay.elections as usize))
            && (least..=most).contains(&outage)
    }
}

impl fmt::Display for Logged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} and {} without service", count(self.elections, "unplanned election"), span(self.outage))?;
        if self.stall > self.outage {
            write!(f, " (writes may have waited {} for a disk)", span(self.stall))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_sim::world::clock::SimTime;

    #[test]
    fn a_replay_needs_both_the_elections_and_the_outage_of_the_logs() {
        let logged = Logged { elections: 3, outage: 20 * SECOND, stall: 0, election_timeout: SECOND };
        let resembles = |(elections, secs): (u64, u64)| {
            let outages = vec![(SimTime::default(), SimTime::default().plus_nanos(secs * 1_000_000_000))];
            logged.resembles(&Impact { elections, outages, ..Impact::default() })
        };
        assert_eq!([(2, 15), (0, 20), (7, 20), (3, 2), (3, 60)].map(resembles), [true, false, false, false, false]);
    }
}
