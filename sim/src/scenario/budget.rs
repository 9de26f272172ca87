//! What an incident costs the cluster's users, and what a scenario allows it to cost. `meter` measures the cost.

use std::fmt;
use std::time::Duration;

use quorate_sim_oracle::checkers::Violation;
use quorate_sim_world::clock::SimTime;

use super::Scenario;
use super::read::{LineWords, ScenarioError};
use super::values::{count, read_time as time, written_time as span};

/// The checker name of the violation that is reported if a run breaks its budget.
pub const BUDGET: &str = "budget";

/// What users have noticed of a run, from its first leader until the end of its timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Impact {
    /// How often a new leader was elected. A transfer that the timeline asks for does not count.
    pub elections: u64,
    /// The beginning and the end of each time in which no member acknowledged a write.
    pub outages: Vec<(SimTime, SimTime)>,
    /// The outages, joined with the times in which a write waited for more than a second at all members.
    pub stalls: Vec<(SimTime, SimTime)>,
    /// How often a client that renews its lease at all members has lost it. Zero unless the budget is about leases.
    pub leases_lost: u64,
    /// The writes that no member acknowledged in time.
    pub failed_calls: u64,
}

impl Impact {
    /// The length of each outage, in seconds.
    pub fn seconds(&self) -> impl Iterator<Item = f64> {
        self.outages.iter().map(|(from, to)| to.since(*from).as_secs_f64())
    }

    /// The length of all stalls.
    pub fn stalled(&self) -> Duration {
        self.stalls.iter().map(|(from, to)| to.since(*from)).sum()
    }
}

/// An amount of one kind of harm. In a budget it is the most that a run may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// Elections.
    Elections(u64),
    /// The time without service, in all.
    WithoutService(Duration),
    /// The time without service or with slow writes, in all.
    Stalled(Duration),
    /// Lost leases with this time to live.
    LeasesLost(u64, Duration),
    /// Failed calls.
    FailedCalls(u64),
}

impl Harm {
    /// The amount of this kind of harm in `impact`. Times are rounded up to tenths of a second.
    pub fn in_impact(self, impact: &Impact) -> Self {
        let rounded = |seconds: f64| Duration::from_millis((seconds * 10.0).ceil() as u64 * 100);
        match self {
            Self::Elections(_) => Self::Elections(impact.elections),
            Self::WithoutService(_) => Self::WithoutService(rounded(impact.seconds().sum())),
            Self::Stalled(_) => Self::Stalled(rounded(impact.stalled().as_secs_f64())),
            Self::LeasesLost(_, ttl) => Self::LeasesLost(impact.leases_lost, ttl),
            Self::FailedCalls(_) => Self::FailedCalls(impact.failed_calls),
        }
    }

    /// True if `impact` has more of this harm.
    pub fn is_exceeded_by(self, impact: &Impact) -> bool {
        self.in_impact(impact) > self
    }

    /// Reads the words after `budget:`.
    pub(super) fn read(words: &mut LineWords) -> Result<Self, ScenarioError> {
        words.need("at most")?;
        if let Ok(time) = words.value("a time", time) {
            if words.one_of("`without service` or `stalled`", ["without", "stalled"])? == "stalled" {
                return Ok(Self::Stalled(time));
            }
            words.need("service")?;
            return Ok(Self::WithoutService(time));
        }
        let number = words.number("a number, or a time as in 5s")?;
        let known = ["elections", "election", "leases", "lease", "failed"];
        Ok(match words.one_of("`elections`, `leases of 10s lost` or `failed calls`", known)? {
            "elections" | "election" => Self::Elections(number),
            "failed" => words.one_of("`calls`", ["calls", "call"]).map(|_| Self::FailedCalls(number))?,
            _ => {
                words.need("of")?;
                let is_ttl = |ttl: &Duration| ttl.as_secs() > 0 && ttl.subsec_nanos() == 0;
                let ttl = words.value("whole seconds, as in 10s", |text| time(text).filter(is_ttl))?;
                words.need("lost")?;
                Self::LeasesLost(number, ttl)
            }
        })
    }
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Elections(number) => f.write_str(&count(number as usize, "election")),
            Self::WithoutService(time) => write!(f, "{} without service", span(time)),
            Self::Stalled(time) => write!(f, "{} stalled", span(time)),
            Self::LeasesLost(number, ttl) => write!(f, "{} of {} lost", count(number as usize, "lease"), span(ttl)),
            Self::FailedCalls(number) => f.write_str(&count(number as usize, "failed call")),
        }
    }
}

impl Scenario {
    /// The violation of a run that has cost more than the budget allows.
    pub fn judge(&self, impact: &Impact) -> Option<Violation> {
        let broken = self.budget.iter().flatten().filter(|limit| limit.is_exceeded_by(impact));
        let broken: Vec<_> = broken.map(|limit| format!("{} (budget: {limit})", limit.in_impact(impact))).collect();
        let what = format!("with these settings it costs {}", broken.join(", "));
        (!broken.is_empty()).then_some(Violation { checker: BUDGET, what })
    }
}
