//! Finds out which faults met which workloads. A fault that strikes while no client works proves nothing. So a pair
//! counts only if a call of the workload was under way when the fault struck, and a later call of that client was
//! served. `run` collects the pairs of each run, and `demands` requires that a large soak has every pair.

use std::collections::{BTreeMap, BTreeSet};

pub use super::report::FaultAndWorkload;
use crate::{faults, workloads};
use quorate_sim_oracle::history::CallSpan;
use quorate_sim_world::clock::SimTime;

/// Returns the pairs of a fault and a workload that met in a run. `workloads` has the workload of each client, by its
/// number.
pub fn of(
    strikes: &[(SimTime, &'static str)],
    calls: impl Iterator<Item = CallSpan>,
    workloads: &[Option<&'static str>],
) -> BTreeSet<FaultAndWorkload> {
    let mut by_client: BTreeMap<u64, Vec<CallSpan>> = BTreeMap::new();
    for call in calls {
        by_client.entry(call.client).or_default().push(call);
    }
    by_client.values_mut().for_each(|calls| calls.sort_by_key(|call| call.start));
    let known: BTreeSet<_> = faults::strikes().collect();
    let mut pairs = BTreeSet::new();
    let clients = workloads.iter().enumerate().filter_map(|(client, workload)| Some((client, (*workload)?)));
    for (client, workload) in clients {
        let Some(calls) = by_client.get(&(client as u64)) else { continue };
        let last_responded = calls.iter().rposition(|call| call.is_served);
        for &(at, fault) in strikes.iter().filter(|(_, fault)| known.contains(fault)) {
            let Some(newest) = calls.partition_point(|call| call.start <= at).checked_sub(1) else {
                continue;
            };
            // An older call may still be open, too: a watch.
            let is_under_way =
                calls[newest].end > at || calls[..newest].iter().any(|call| call.is_served && call.end > at);
            if is_under_way && last_responded.is_some_and(|last| last > newest) {
                pairs.insert((fault, workload));
            }
        }
    }
    pairs
}

/// All possible pairs that are not in `covered`.
pub fn missing(covered: &BTreeMap<FaultAndWorkload, u64>) -> Vec<FaultAndWorkload> {
    let all = faults::strikes().flat_map(|fault| workloads::ALL.iter().map(move |(workload, _)| (fault, *workload)));
    all.filter(|pair| !covered.contains_key(pair)).collect()
}

/// For each feature and each fault: how many of the plans of `seeds` have it together with each fault of [`faults::ALL`].
pub fn of_plans(seeds: std::ops::Range<u64>) -> BTreeMap<&'static str, Vec<u64>> {
    let mut rows: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    let random = seeds.map(super::Options::new).filter(|options| options.kind().is_random());
    for plan in random.map(|options| super::Plan::draw(&options)) {
        let drawn = faults::ALL.iter().map(|(name, _)| (*name, plan.faults.iter().any(|fault| fault.name == *name)));
        for (name, is_on) in plan.features().into_iter().chain(drawn.clone()) {
            let row = rows.entry(name).or_insert_with(|| vec![0; faults::ALL.len()]);
            row.iter_mut().zip(drawn.clone()).for_each(|(count, (_, strikes))| *count += u64::from(is_on && strikes));
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_sim_oracle::history::{KvRequest, KvResponse, Operation, Outcome};

    fn operation(client: u64, start_ms: u64, end_ms: u64, served: bool) -> Operation {
        let at = |ms: u64| SimTime::from_nanos(ms * 1_000_000);
        let outcome = if served { Outcome::Served(KvResponse::Range(Default::default())) } else { Outcome::Unknown };
        Operation {
            client,
            start: at(start_ms),
            end: at(end_ms),
            request: KvRequest::Range(Default::default()),
            outcome,
        }
    }

    #[test]
    fn a_pair_needs_an_operation_in_flight_and_a_later_response() {
        let operations = [
            operation(0, 0, 10, true),
            operation(1, 5, 8, true),
            operation(0, 20, 30, false),
            operation(0, 40, 50, true),
        ];
        let strike = |ms: u64| [(SimTime::from_nanos(ms * 1_000_000), "kill")];
        let found = |ms| {
            of(&strike(ms), operations.iter().map(CallSpan::from), &[Some("txns"), Some("ranges")])
                .into_iter()
                .collect::<Vec<_>>()
        };
        assert_eq!(found(7), [("kill", "txns")], "the other client has nothing served after it");
        assert_eq!(found(15), [], "nothing was in flight");
        assert_eq!(found(25), [("kill", "txns")], "what was in flight need not have been served");
        assert_eq!(found(45), [], "nothing was served after it");
    }
}
