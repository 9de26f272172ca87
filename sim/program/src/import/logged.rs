//! What an incident has cost according to its logs, and whether a replay has cost about the same.

use std::fmt;

use quorate_explain::{Micros, Night, Reach, count, span};
use quorate_sim::scenario::budget::Impact;

use super::acts::{self, Step};

pub struct Logged {
    elections: usize,
    /// The time in which the cluster had no leader, stalled, or refused writes.
    harm: Micros,
    election_timeout: Micros,
}

impl Logged {
    /// The harm in the times that `steps` play. A replay cuts long pauses short, and ends with the logs.
    pub fn of(night: &Night, steps: &[Step]) -> Self {
        let times = Vec::from_iter(steps.iter().map(|step| step.at).chain([night.end]));
        let played =
            Vec::from_iter(times.windows(2).map(|pair| (pair[0], pair[1].min(pair[0] + acts::pause_max(night)))));
        let harms = Vec::from_iter(night.harms.iter().filter(|harm| harm.reach == Reach::Cluster));
        let harm = played
            .iter()
            .flat_map(|(from, until)| harms.iter().map(|it| (it.until.min(*until) - it.from.max(*from)).max(0)));
        let elections = played.iter().flat_map(|&(from, until)| night.elections_between(from, until));
        Self {
            elections: elections.filter(|election| !election.is_planned).count(),
            harm: harm.sum(),
            election_timeout: night.election_timeout,
        }
    }

    /// False if the logs have nothing that a replay could be compared with.
    pub fn has_harm(&self) -> bool {
        self.elections > 0 || self.harm > 0
    }

    /// True if elections and stalls are within a factor of two. Random timers may save or add a part of an election timeout.
    pub fn resembles(&self, replay: &Impact) -> bool {
        let stalled = replay.stalled().as_micros() as Micros;
        (self.elections.div_ceil(2)..=2 * self.elections).contains(&(replay.elections as usize))
            && stalled.max(self.harm) <= 2 * stalled.min(self.harm) + self.election_timeout
            && (stalled > 0 || replay.elections > 0)
    }
}

impl fmt::Display for Logged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} and {} stalled", count(self.elections, "unplanned election"), span(self.harm))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_explain::SECOND;
    use quorate_sim::world::clock::SimTime;

    #[test]
    fn a_replay_needs_both_the_elections_and_the_outage_of_the_logs() {
        let logged = Logged { elections: 3, harm: 20 * SECOND, election_timeout: SECOND };
        let resembles = |(elections, secs): (u64, u64)| {
            let stalls = vec![(SimTime::default(), SimTime::default().plus_nanos(secs * 1_000_000_000))];
            logged.resembles(&Impact { elections, stalls, ..Impact::default() })
        };
        assert_eq!([(2, 15), (0, 20), (7, 20), (3, 2), (3, 60)].map(resembles), [true, false, false, false, false]);
    }
}
