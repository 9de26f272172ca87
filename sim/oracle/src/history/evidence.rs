//! Hands the record of a run to the checkers.

use quorate_sim_world::lock;

use super::Recorder;
use super::election::Observation;
use crate::checkers::Evidence;

impl Recorder {
    /// The evidence that simulated and real runs both take from the record. The outcome of a call that meets a loss is
    /// unknown, and observations that began before a loss are left out.
    pub fn evidence(&self) -> Evidence {
        let (operations, watches, leases, locks) = (self.operations(), self.watches(), self.leases(), self.locks());
        let state = lock(&self.state);
        let is_kept = |call: &&Observation| state.losses.iter().all(|loss| call.start >= loss.at);
        Evidence {
            operations,
            watches,
            leases,
            locks,
            elections: state.uncertain(&state.elections),
            observations: state.observations.iter().filter(is_kept).cloned().collect(),
            alarms: state.uncertain(&state.alarms),
            auth: state.uncertain(&state.auth),
            accesses: state.accesses.clone(),
            claims: state.claims.clone(),
            watchers: state.watchers.clone(),
            losses: state.losses.clone(),
            taps: state.taps.clone(),
            ..Evidence::default()
        }
    }
}
