//! The checker `archive_claims`: what members and tools say of the archive is true, also if the store loses, hides and
//! delays objects. Whenever a member's lag is small, the store has that state. Each state between the archive's first and
//! last one can be restored, or the tools name its gap. `run::archive` collects the evidence.

use std::ops::RangeInclusive;

use quorate_sim_world::bucket::ProcessId;
use quorate_sim_world::clock::SimTime;

use crate::checkers::Case;

/// What was said of the archive of a run, beside what the store really had.
#[derive(Clone, Debug, Default)]
pub struct ArchiveClaims {
    /// The moments at which a member showed a small lag.
    pub lags: Vec<LagClaim>,
    /// The revisions that the store's objects can restore at the end.
    pub restorable: Vec<RangeInclusive<i64>>,
    /// The revisions that `archive list` names as lost.
    pub named: Vec<RangeInclusive<i64>>,
    /// What `archive list` would say from the store's own pages and from a directory with its objects, if these differ.
    pub listings: Option<(String, String)>,
    /// The revision that the healed cluster showed as archived, and what a restore of the last state gives.
    pub last: Option<(i64, Result<i64, String>)>,
}

/// A member's claim that an entry can be restored.
#[derive(Clone, Debug)]
pub struct LagClaim {
    /// When the lag was read.
    pub at: SimTime,
    /// The member's process.
    pub process: ProcessId,
    /// An entry that the member had applied before its lag began.
    pub claimed: u64,
    /// The last entry that the store's objects could restore.
    pub restorable: u64,
}

/// Checks the claims.
pub fn check(case: &Case) -> Result<(), String> {
    let ArchiveClaims { lags, restorable, named, listings, last } = &case.evidence.archive.claims;
    if let Some(LagClaim { at, process, claimed, restorable }) = lags.iter().find(|lag| lag.claimed > lag.restorable) {
        return Err(format!(
            "at {at} the lag of machine {} says that entry {claimed} is archived, but the store can restore only \
             entry {restorable}",
            process.0
        ));
    }
    if let Some((paged, whole)) = listings {
        return Err(format!("the tools find {paged} in the store, which has {whole}"));
    }
    // Each range of lost revisions begins after a stretch.
    let end = restorable.iter().map(|range| *range.end()).max().unwrap_or(0);
    let is_told = |revision: &i64| restorable.iter().chain(named).any(|range| range.contains(revision));
    if let Some(lost) = restorable.iter().map(|range| range.end() + 1).find(|next| *next < end && !is_told(next)) {
        return Err(format!("revision {lost} cannot be restored, and archive list names only the gaps {named:?}"));
    }
    match last {
        Some((shown, Ok(found))) if found < shown => {
            Err(format!("the lag says that revision {shown} is archived, but a restore gives revision {found}"))
        }
        Some((shown, Err(error))) => {
            Err(format!("the lag says that revision {shown} is archived, but a restore fails: {error}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::{ArchiveEvidence, Evidence};

    #[test]
    fn a_lag_must_be_true_and_a_gap_must_be_named() {
        let passes = |claims| {
            let archive = ArchiveEvidence { claims, ..ArchiveEvidence::default() };
            check(&Case::of(&Evidence { archive, ..Evidence::default() })).is_ok()
        };
        let lag = |claimed| vec![LagClaim { at: SimTime::default(), process: (1, 1), claimed, restorable: 7 }];
        let good =
            ArchiveClaims { lags: lag(7), restorable: vec![1..=3, 6..=9], named: vec![4..=5], ..Default::default() };
        assert!(passes(good.clone()) && passes(ArchiveClaims { last: Some((9, Ok(9))), ..good.clone() }));
        assert!(!passes(ArchiveClaims { lags: lag(8), ..good.clone() }));
        assert!(!passes(ArchiveClaims { named: Vec::new(), ..good.clone() }));
        assert!(!passes(ArchiveClaims { last: Some((9, Ok(8))), ..good }));
    }
}
