//! What an incident has cost according to its logs, and whether a replay has cost about the same.

use std::fmt;

use quorate_explain::{ClusterLogs, Micros, Reach, SECOND, count, span};
use quorate_sim::scenario::budget::Impact;

use super::acts::{self, Step};

pub struct Logged {
    elections: usize,
    /// The time in which the cluster had no leader, stalled, or refused writes.
    harm: Micros,
    /// True if that was only time without a leader.
    is_leaderless: bool,
    election_timeout: Micros,
}

impl Logged {
    /// The harm in the times that `steps` play. A replay cuts long pauses short, and ends with the logs.
    pub fn of(logs: &ClusterLogs, steps: &[Step]) -> Self {
        let times = Vec::from_iter(steps.iter().map(|step| step.at).chain([logs.end]));
        let played =
            Vec::from_iter(times.windows(2).map(|pair| (pair[0], pair[1].min(pair[0] + acts::pause_max(logs)))));
        let harms = Vec::from_iter(logs.harms.iter().filter(|harm| harm.reach == Reach::Cluster));
        let harm = played
            .iter()
            .flat_map(|(from, until)| harms.iter().map(|it| (it.until.min(*until) - it.from.max(*from)).max(0)));
        let elections = played.iter().flat_map(|&(from, until)| logs.elections_between(from, until));
        Self {
            elections: elections.filter(|election| !election.is_planned).count(),
            harm: harm.sum(),
            is_leaderless: harms
                .iter()
                .all(|it| logs.outages.iter().any(|(from, until)| *from <= it.from && it.until <= *until)),
            election_timeout: logs.election_timeout,
        }
    }

    /// False if the logs have nothing that a replay could be compared with.
    pub fn has_harm(&self) -> bool {
        self.elections > 0 || self.harm > 0
    }

    /// True if elections and stalls are within a factor of two. Random timers may save or add a part of an election timeout.
    pub fn resembles(&self, replay: &Impact) -> bool {
        let stalled = replay.stalled().as_micros() as Micros;
        // A replay counts a slow write only from a second on.
        let slack = self.election_timeout.max(SECOND);
        let is_alike = |time: Micros| time.max(self.harm) <= 2 * time.min(self.harm) + slack;
        // A write that was sent to the old leader waits for longer than the election takes.
        let without_service = (replay.seconds().sum::<f64>() * 1e6) as Micros;
        (self.elections.div_ceil(2)..=2 * self.elections).contains(&(replay.elections as usize))
            && (is_alike(stalled) || (self.is_leaderless && is_alike(without_service)))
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
    use quorate_sim_world::clock::SimTime;

    #[test]
    fn a_replay_needs_both_the_elections_and_the_outage_of_the_logs() {
        let logged = Logged { elections: 3, harm: 20 * SECOND, is_leaderless: false, election_timeout: SECOND };
        let resembles = |(elections, secs): (u64, u64)| {
            let stalls = vec![(SimTime::default(), SimTime::default().plus_nanos(secs * 1_000_000_000))];
            logged.resembles(&Impact { elections, stalls, ..Impact::default() })
        };
        assert_eq!([(2, 15), (0, 20), (7, 20), (3, 2), (3, 60)].map(resembles), [true, false, false, false, false]);
    }

    #[test]
    fn a_time_without_a_leader_is_compared_with_the_time_without_service() {
        let until = |millis: u64| vec![(SimTime::default(), SimTime::default().plus_nanos(millis * 1_000_000))];
        let replay = Impact { elections: 1, outages: until(1400), stalls: until(3200), ..Impact::default() };
        let logged = |is_leaderless| Logged { elections: 1, harm: SECOND, is_leaderless, election_timeout: SECOND };
        assert_eq!([true, false].map(|it| logged(it).resembles(&replay)), [true, false]);
    }
}
