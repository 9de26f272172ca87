//! Writes that are lost for good, because a majority of the members is gone with its disks. An operator then lets the
//! survivor go on alone. The fault `quorum_lost` and scenarios declare such a loss, and the recorder (`history`) and
//! the checkers then stop demanding the lost writes.

use crate::clock::SimTime;

/// The end of the history that is still valid: the survivor holds everything up to `revision`, and all later revisions
/// are given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeclaredLoss {
    /// When the survivor began to serve alone.
    pub at: SimTime,
    /// The survivor's revision at that time, or before it raised the revision.
    pub revision: i64,
    /// The revision to which the survivor has raised it. etcd and a sole voter raise nothing.
    pub raised_to: Option<i64>,
}

impl DeclaredLoss {
    /// The loss of a survivor that goes on from `revision`.
    pub fn unraised(at: SimTime, revision: i64) -> Self {
        Self { at, revision, raised_to: None }
    }

    /// True if a member may have told a client of `revision` at the time `at`, and that revision is now lost.
    pub fn may_have_lost(&self, at: SimTime, revision: i64) -> bool {
        at < self.at && revision > self.revision
    }
}
