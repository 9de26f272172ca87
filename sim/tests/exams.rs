//! The exams repeat to the bit, and find the seeded bugs that only they can find. `chaos.rs` plays them with its seeds.

use quorate_sim::checkers::EXAM;
use quorate_sim::run::{Options, examine, outages, recovery, run, service, volumes};
use quorate_sim::{bugs, exams};

const OF_CROWDS: &[&str] = &[
    "answer-reserves-its-whole-size",
    "answer-outlives-its-rows",
    "memory-given-in-order",
    "large-answers-all-at-once",
    "slow-reader-keeps-its-turn",
    "work-begun-too-late",
    "one-caller-fills-the-queue",
    "hub-reads-all-previous-values",
];

#[test]
#[ignore = "`make hunts` runs it"]
fn the_same_seed_gives_the_same_exam() {
    for seed in 0..exams::ALL.len() as u64 {
        let [first, second] = [(); 2].map(|()| examine(&Options::new(seed)));
        assert!(first.is_good(), "{first}");
        assert_eq!(first.hash, second.hash, "the exam {}", exams::of_seed(seed).0);
    }
}

#[test]
#[ignore = "`make hunts` runs it"]
fn the_same_seed_gives_the_same_preset() {
    let worlds = [recovery::world(), service::world(), volumes::world(), outages::world(true, |_| {})];
    for (number, world) in worlds.into_iter().enumerate() {
        for seed in 0..3 {
            let [first, second] = [(); 2].map(|()| run(&Options { world: Some(world.clone()), ..Options::new(seed) }));
            assert_eq!(first.hash, second.hash, "seed {seed} of world {number}");
        }
    }
}

/// The watchers wait 2.5 s for the read of a watcher that catches up, and then their own read hangs.
#[test]
fn streams_end_in_time_if_a_read_hangs_after_a_slow_one() {
    let report = run(&Options { world: Some(service::world()), ..Options::new(18_091_000_169) });
    assert!(report.is_good(), "{report}");
}

/// The store loses the name of a series. When a member writes it again, the store accepts it and drops it.
#[test]
fn the_archive_lag_goes_on_until_a_lost_name_is_listed_again() {
    let report = run(&Options::new(18_100_000_385));
    assert!(report.is_good(), "{report}");
}

/// One series of the archive ends in a hole of the next.
#[test]
fn a_hole_in_the_archive_is_not_taken_for_a_second_cluster() {
    let report = run(&Options { membership: true, ..Options::new(18_100_001_590) });
    assert!(report.is_good(), "{report}");
}

/// The members have logins and a desired state, so the run ends with changes of a password.
#[test]
fn an_outdated_file_brings_no_password_back() {
    let report = run(&Options { world: Some(volumes::world()), ..Options::new(7) });
    assert!(report.is_good(), "{report}");
}

/// A seed plays only one part of these exams.
#[test]
fn every_part_of_the_exams_on_members_passes() {
    let has_parts =
        |seed: &u64| ["members", "mending", "corruption", "full_disk", "crowds"].contains(&exams::of_seed(*seed).0);
    for seed in (0..).filter(has_parts).take(5 * 8) {
        let report = examine(&Options::new(seed));
        assert!(report.is_good(), "{report}");
    }
}

#[test]
#[ignore = "`make hunts` runs it"]
fn exams_find_their_seeded_bugs() {
    for bug in bugs::ALL.iter().filter(|bug| bug.checker == EXAM) {
        // A seed plays only one of the seven parts of `crowds`.
        let (names, seeds): (&[_], _) = match OF_CROWDS.contains(&bug.name) {
            true => (&["crowds"], 800),
            false => (&["limits", "outage", "top", "corruption", "growth"], 200),
        };
        let has_bugs = |seed: &u64| names.contains(&exams::of_seed(*seed).0);
        let is_caught = |seed| !examine(&Options { bug: Some(bug.name), ..Options::new(seed) }).is_good();
        assert!((0..seeds).filter(has_bugs).any(is_caught), "no exam finds {}", bug.name);
    }
}

#[test]
#[ignore = "`make hunts` runs it"]
fn volumes_runs_find_the_decisions_that_lose_data() {
    for bug in bugs::ALL.iter().filter(|bug| bug.checker == "last_copy") {
        assert!(bugs::hunt(bug, 200, 1, |_| {}).caught.is_some(), "no run finds {}", bug.name);
    }
}
