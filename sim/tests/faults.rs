//! Plays each fault alone. It must strike, have the intended effect, and break nothing that it may not break.

use quorate_sim::faults;
use quorate_sim::run::{Options, RunReport, run};

/// A rare fault has this many seeds to strike in.
const SEEDS_MAX: u64 = 40;

/// True if the report shows the effect of this fault, which no run without it has.
fn has_happened(fault: &str, report: &RunReport) -> bool {
    let told = |words: &str| report.story.iter().any(|(_, sentence)| sentence.contains(words));
    match fault {
        "kill" | "crash_in_call" => report.disk.crashes > 0,
        "pause" => told("is paused") && told("goes on"),
        "slow_disk" => told("slow disk of") || told("slow reads of") || told("hang database of"),
        "disk_errors" => report.disk.errors > 0,
        "full_disk" => told("bytes on disk of"),
        "clocks" => told("clock of") || told("clocks of"),
        "network" => told("network latency"),
        "partition" => told("cut m") || told("cut c"),
        "quorum_lost" => told("--force-new-cluster=true"),
        "membership" => told("is to join"),
        "versions" => told("--server-version="),
        "lost_data" => report.marks.contains_key("database_repaired") || report.marks.contains_key("old_self_removed"),
        "restore" => told("are restored from the snapshot"),
        "mistakes" => told("by mistake") || told("are swapped") || told("gets a clone"),
        "marks" => told(" at the mark "),
        "tools" => told("done: "),
        other => panic!("this test does not know the effect of the fault {other}"),
    }
}

#[test]
fn each_fault_alone_strikes_and_stays_within_its_budget() {
    for (fault, _) in faults::ALL {
        let options = Options { fault: Some(fault), members: Some(3), ..Options::new(0) };
        let mut reports = (0..SEEDS_MAX).map(|seed| run(&Options { seed, ..options.clone() }));
        // A weak fault may strike without any effect.
        let struck = reports.find(|report| {
            assert!(report.is_good(), "{fault}:\n{report}");
            !report.strikes.is_empty() && has_happened(fault, report)
        });
        let report = struck.unwrap_or_else(|| panic!("{fault} did not happen within {SEEDS_MAX} seeds"));
        let others = faults::ALL.iter().map(|(name, _)| name).filter(|name| *name != fault);
        let strangers: Vec<_> = others.filter(|name| report.strikes.contains_key(*name)).collect();
        assert!(strangers.is_empty(), "{fault} came with {strangers:?}");
    }
}

/// If the product cannot let the survivor of a lost majority go on, the run must fail instead of waiting for ever.
/// So it must if the survivor keeps less than its disk proves committed.
#[test]
fn a_survivor_that_cannot_go_on_alone_is_reported() {
    let lost = Options { fault: Some("quorum_lost"), members: Some(3), ..Options::new(0) };
    let seeds = (0..SEEDS_MAX).map(|seed| Options { seed, ..lost.clone() });
    let struck = seeds.filter(|options| run(options).strikes.contains_key("quorum_lost"));
    // It strikes in about a quarter of the seeds.
    let struck: Vec<_> = struck.take(crate::share_of(SEEDS_MAX / 4) as usize).collect();
    assert!(!struck.is_empty(), "it did not strike within {SEEDS_MAX} seeds");
    let with_bug = |options: &Options| run(&Options { bug: Some("forced-in-memory-only"), ..options.clone() });
    let reports: Vec<_> = struck.iter().map(with_bug).collect();
    let dropping = |seed| run(&Options { seed, bug: Some("forced-start-drops-committed-entries"), ..lost.clone() });
    let is_noticed = |report: RunReport| report.violations.iter().any(|violation| violation.checker == "raft_safety");
    assert!((0..SEEDS_MAX).map(dropping).any(is_noticed), "a survivor may discard committed entries");
    for report in reports {
        let complaint = report.violations.iter().find(|violation| violation.checker == "member_health");
        let what = complaint.unwrap_or_else(|| panic!("no checker reports that the survivor is not alone:\n{report}"));
        assert!(what.what.contains("was to go on alone"), "{report}");
    }
}
