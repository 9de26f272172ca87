//! The checker `append_cycles`: transactions on lists that only grow happen in one order, and real time agrees with it.
//! It looks only at lists and never at revisions, so it is independent of the other checkers. The method is Elle's, by
//! Kingsbury and Alvaro; the names of the anomalies are Adya's.
//!
//! 1. Elements are unique, and an append writes the whole list. So a list that was read must be exactly what its last
//!    append wrote, and all versions of a list must be prefixes of the longest one. This shows that no element is lost,
//!    doubled, swapped or made up, and that nothing is seen of a refused write or of a branch that was not taken (G1a).
//!    If an element of an append with unknown outcome was seen, its whole transaction has happened.
//! 2. The longest version gives the order of all versions. From that follow dependencies between operations: A comes
//!    before B if B overwrote A's version (`ww`), B read A's version (`wr`), or B overwrote the version that A read
//!    (`rw`).
//! 3. An operation that ended before another began comes first. The exception is a read that may see an old state: real
//!    time does not order it after any operation.
//! 4. A cycle of dependencies proves that no order exists: of `ww` alone (G0), with `wr` (G1c), with one `rw`
//!    (G-single), with several (G2), or with real time. Cycles are strongly connected components, found in linear time.
//!    The error shows the shortest cycle.
//!
//! Other workloads delete ranges, and with them lists. A list that begins anew has another first element, and is judged
//! as a list of its own. If a list may have been deleted, a missing key proves nothing.

mod graph;
mod lists;
#[cfg(test)]
mod tests;

use graph::{Anomaly, DependencyGraph};
use lists::ListEvidence;

use crate::checkers::{Case, Evidence};

/// Checks that appends to lists have one order.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    let mut lists = ListEvidence::collect(&evidence.operations)?;
    if lists.is_empty() {
        return Ok(());
    }
    lists.decide_unknown()?;
    lists.count_judged();
    let graph = DependencyGraph::new(&lists.histories()?, &lists, &evidence.operations);
    match graph.anomaly() {
        None => Ok(()),
        Some(anomaly) => Err(tell(&anomaly, &lists, evidence)),
    }
}

/// Describes a cycle, with one line for each operation.
fn tell(anomaly: &Anomaly, lists: &ListEvidence, evidence: &Evidence) -> String {
    let mut text = format!("{}, a cycle of {} operations:", anomaly.name(), anomaly.cycle.len());
    for (operation, edge) in &anomaly.cycle {
        text += &format!("\n  {}\n    {}", evidence.operations[*operation].describe(), edge.tell(lists));
    }
    text + "\n  the first one again"
}
