//! Tests the plans that seeds draw, and what a sweep of them must cover.

use std::collections::{BTreeMap, BTreeSet};

use quorate_sim::cluster::Depth;
use quorate_sim::run::coverage::{missing, of_plans};
use quorate_sim::run::demands::{RUNS_FOR_CALLS, RUNS_FOR_CRASHES, unmet};
use quorate_sim::run::soak::Tally;
use quorate_sim::run::{Options, Plan};

#[test]
fn a_plan_is_a_function_of_the_seed_and_seeds_differ() {
    let shape = |seed| {
        let plan = Plan::draw(&Options::new(seed));
        let clients: Vec<_> = plan.clients.iter().flatten().map(|workload| workload.name).collect();
        let faults: Vec<_> = plan.faults.iter().map(|fault| fault.name).collect();
        (clients, faults, format!("{:?} {:?} {:?}", plan.limits, plan.client_options, plan.thresholds))
    };
    assert_eq!(shape(5), shape(5));
    let distinct: BTreeSet<_> = (0..50).map(shape).collect();
    assert_eq!(distinct.len(), 50);
}

#[test]
fn every_fault_and_workload_is_drawn_and_every_plan_crashes() {
    let (mut faults, mut clients) = (BTreeSet::new(), BTreeSet::new());
    for seed in 0..100 {
        let plan = Plan::draw(&Options::new(seed));
        assert!(plan.faults.iter().any(|fault| ["kill", "crash_in_call"].contains(&fault.name)));
        faults.extend(plan.faults.iter().map(|fault| fault.name));
        clients.extend(plan.clients.iter().flatten().map(|workload| workload.name));
    }
    assert_eq!(faults.len(), quorate_sim::faults::ALL.len());
    assert_eq!(clients.len(), quorate_sim::workloads::ALL.len());
}

#[test]
fn each_feature_and_each_fault_meets_every_fault() {
    for (name, counts) in of_plans(0..2000) {
        assert!(!counts.contains(&0), "{name}: {counts:?}");
    }
}

#[test]
fn pairs_that_never_met_are_listed_as_missing() {
    let mut covered = BTreeMap::new();
    let all = missing(&covered);
    assert!(all.contains(&("partition", "compaction")) && all.contains(&("member_removed", "txns")));
    covered.insert(("partition", "compaction"), 1);
    assert_eq!(missing(&covered).len() + 1, all.len());
}

#[test]
fn a_sweep_in_which_little_happens_has_unmet_demands() {
    let mut tally = Tally { runs: RUNS_FOR_CALLS, ..Tally::default() };
    let all = unmet(&tally);
    assert!(all.iter().any(|what| what.contains("mark snapshot_installed")));
    assert!(all.iter().any(|what| what.contains("partition never met compaction")));
    assert!(all.iter().any(|what| what.contains("quorum_lost never met txns")));
    assert!(all.iter().any(|what| what.contains("no entry LeaseGrant was")));
    assert!(all.iter().any(|what| what.contains("no entry ConfChangeUpdateNode was")));
    assert!(all.iter().any(|what| what.contains("no cluster_downgraded")));
    assert!(all.iter().any(|what| what.contains("no entry AuthUserAdd was")));
    assert!(!all.iter().any(|what| what.contains("entry Range")), "{all:?}");
    assert!(!all.iter().any(|what| what.contains("no call of")), "there was no run in full depth");
    tally.by_depth.insert(Depth::Full.name(), (1.0, 1.0));
    assert!(unmet(&tally).iter().any(|what| what == "no call of /etcdserverpb.Maintenance/Status was served"));
    assert!(unmet(&tally).iter().any(|what| what == "no request has set etcdserverpb.PutRequest.ignore_lease"));
    tally.marks.extend([("+leases: expiries", 1), ("-leases: expiries", 2)]);
    assert!(unmet(&tally).iter().any(|what| what == "only 1 of 3 were judged by leases: expiries"));
    tally.runs = RUNS_FOR_CRASHES - 1;
    assert_eq!(unmet(&tally), Vec::<String>::new(), "too few runs to judge");
}
