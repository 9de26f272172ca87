//! A preset is a run whose cluster and faults are not drawn from all that is possible, because its script checks exact
//! times or responses. Otherwise it is a run like any other: it heals, is audited, and meets all checkers.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use quorate_sim_oracle::checkers::Violation;

use crate::cluster::Limits;
use crate::faults::Stage;
use crate::log::LogCollector;
use crate::thresholds::ThresholdOverride;

/// The number of the client whose machine a script uses. No client of the run has it, or the next one.
pub(crate) const CLIENT: u64 = 40;

/// Plays on a stage that was just built, and returns what its own checks have found.
pub(crate) type Script = Box<dyn FnOnce(Arc<Stage>, LogCollector) -> LocalBoxFuture<'static, Vec<Violation>>>;

/// What a preset decides of its plan.
pub(crate) struct Setup {
    pub members: u64,
    pub spares: u64,
    pub limits: Limits,
    pub thresholds: Vec<ThresholdOverride>,
    pub has_users: bool,
    /// False if the script starts the initial members.
    pub starts: bool,
    /// True if tools or other protocols write, whose calls are not recorded. The checkers get these writes from the log.
    pub has_other_writers: bool,
}

impl Setup {
    /// A cluster of `members`, without clients and users.
    pub fn new(members: u64, limits: Limits) -> Self {
        let thresholds = Vec::new();
        Self { members, spares: 0, limits, thresholds, has_users: false, starts: true, has_other_writers: false }
    }
}
