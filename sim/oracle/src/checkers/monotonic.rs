//! Numbers that must never fall: the revision, and a member's term and indexes.

use std::fmt::Debug;

use crate::history::Operation;

/// Checks that no call is told a smaller number than a call that had ended before it began. `told` lists the calls with
/// the numbers in their responses, and `what` names the number in the error.
pub(super) fn never_falls<'a, Q: Debug + 'a, A: Debug + 'a, N: Copy + Ord>(
    what: &str,
    told: impl Iterator<Item = (&'a Operation<Q, A>, N)>,
) -> Result<(), String> {
    let mut by_start: Vec<_> = told.collect();
    let mut by_end = by_start.clone();
    by_end.sort_by_key(|(call, _)| call.end);
    by_start.sort_by_key(|(call, _)| call.start);
    let mut ended = by_end.into_iter().peekable();
    let mut highest: Option<(&Operation<Q, A>, N)> = None;
    for (later, number) in by_start {
        while let Some(earlier) = ended.next_if(|(earlier, _)| earlier.end < later.start) {
            if highest.is_none_or(|(_, highest)| highest < earlier.1) {
                highest = Some(earlier);
            }
        }
        if let Some((earlier, _)) = highest.filter(|(_, highest)| *highest > number) {
            return Err(format!("{what} went back: {} and then {}", earlier.describe(), later.describe()));
        }
    }
    Ok(())
}
