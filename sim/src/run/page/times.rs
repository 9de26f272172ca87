//! Times of a run, for its page.

use quorate_report::Micros;
use quorate_sim_world::clock::SimTime;

use crate::run::RunReport;

pub fn micros(time: SimTime) -> Micros {
    (time.as_nanos() / 1000) as Micros
}

/// When the faults ended.
pub fn healed_at(report: &RunReport) -> SimTime {
    SimTime::from_nanos((report.seconds * 1e9).round() as u64)
}
