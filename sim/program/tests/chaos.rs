//! Plays many seeds, and proves that this means something: runs repeat to the bit, crashes really lose bytes, and a
//! known bug is found.
//!
//! `SIM_SEEDS=N` plays N seeds instead of 200, and a fifth as many in which members come and go. `SIM_SEED=S` plays
//! only that seed.

use std::ops::ControlFlow;
use std::process::Command;

use quorate_sim::cluster::Depth;
use quorate_sim::run::soak::{Tally, soak};
use quorate_sim::run::{Options, RunReport, demands, run};

fn number(name: &str) -> Option<u64> {
    #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

fn jobs() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn must_be_good(report: &RunReport) {
    assert!(report.is_good(), "{report}");
}

/// Plays `options` with this many seeds. Panics with the first run that found something.
fn sweep(seeds: u64, options: &Options) -> Tally {
    let tally = soak(0..seeds, jobs(), options, |report| {
        println!("{}", report.summary());
        ControlFlow::Continue(())
    });
    println!("{}", tally.table());
    if let Some(report) = tally.failed.first() {
        let all: Vec<_> = tally.failed.iter().map(|report| report.seed).collect();
        panic!("seeds {all:?} found something; the first:\n{report}");
    }
    tally
}

#[test]
fn no_seed_finds_a_violation_and_crashes_really_lose_bytes() {
    if let Some(seed) = number("SIM_SEED") {
        let report = run(&Options::new(seed));
        println!("{report}");
        return must_be_good(&report);
    }
    let seeds = number("SIM_SEEDS").unwrap_or(200);
    let options = Options::new(0);
    let tally = sweep(seeds, &options);
    assert_eq!(demands::unmet(&tally), Vec::<String>::new());
}

/// If one of these runs installs no snapshot or adds no member, it counts as failed.
#[test]
fn members_come_and_go_and_nothing_is_lost() {
    if number("SIM_SEED").is_some() {
        return;
    }
    let seeds = number("SIM_SEEDS").unwrap_or(200).div_ceil(5);
    let options = Options { membership: true, ..Options::new(0) };
    let tally = sweep(seeds, &options);
    let count =
        |counts: &std::collections::BTreeMap<&'static str, u64>, name: &str| counts.get(name).copied().unwrap_or(0);
    assert!(count(&tally.marks, "snapshot_installed") >= seeds);
    assert!(count(&tally.strikes, "member_added") >= seeds);
    // With only a few seeds some of these may not happen.
    if seeds >= 20 {
        assert!(count(&tally.strikes, "member_removed") > 0 && count(&tally.strikes, "member_promoted") > 0);
    }
}

#[test]
fn the_same_seed_gives_the_same_trace_in_this_process_and_in_another() {
    for seed in [3, 14, 15] {
        let (first, second) = (run(&Options::new(seed)), run(&Options::new(seed)));
        must_be_good(&first);
        assert_eq!(first.summary(), second.summary());
        assert_eq!((first.events, &first.marks), (second.events, &second.marks));
        let output = Command::new(env!("CARGO_BIN_EXE_quorate-sim"))
            .args(["run", "--seed", &seed.to_string()])
            .output()
            .expect("the simulator's binary runs");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_eq!(printed.trim(), first.summary(), "another process played another history");
    }
}

#[test]
fn another_seed_or_one_flipped_bit_gives_another_trace() {
    let short = Options { seconds: Some(5), operations: Some(50), ..Options::new(9) };
    let plain = run(&short);
    assert_ne!(plain.hash, run(&Options { seed: 10, ..short.clone() }).hash);
    // A later value may belong to a call that reaches no member.
    let flipped = run(&Options { flip_value: Some(1), ..short });
    assert_ne!(plain.hash, flipped.hash);
}

/// Most of these runs end early, because the database is damaged and the member says so. If it survives, acknowledged
/// writes are missing.
#[test]
fn members_that_do_not_sync_are_reported() {
    // A single member cannot be repaired, and its runs are short.
    let (fault, members, depth) = (Some("crash_in_call"), Some(1), Some(Depth::Core));
    let options = Options {
        unsafe_no_fsync: true,
        fault,
        members,
        depth,
        seconds: Some(20),
        operations: Some(0),
        ..Options::new(0)
    };
    let mut reports = (0..500).map(|seed| run(&Options { seed, ..options.clone() }));
    let loss = reports.find_map(|report| {
        // A single power failure may lose only bytes that no promise depends on, such as a commit index.
        let may_be_good = report.disk.crashes_with_loss <= 1 || report.acked == 0;
        assert!(!report.is_good() || may_be_good, "lost bytes and found nothing:\n{report}");
        let found = |checker| report.violations.iter().any(|violation| violation.checker == checker);
        (found("durable_acks") && found("linearizable")).then_some(report)
    });
    println!("{}", loss.expect("500 runs without fsync lost no acknowledged write, so the simulator finds nothing"));
}
