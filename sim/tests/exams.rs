//! The exams repeat to the bit, and find the seeded bugs that only they can find. `chaos.rs` plays them with its seeds.

use quorate_sim::run::{EXAM, Options, examine};
use quorate_sim::{bugs, exams};

#[test]
fn the_same_seed_gives_the_same_exam() {
    for seed in 0..exams::ALL.len() as u64 {
        let [first, second] = [(); 2].map(|()| examine(&Options::new(seed)));
        assert!(first.is_good(), "{first}");
        assert_eq!(first.hash, second.hash, "the exam {}", exams::of_seed(seed).0);
    }
}

#[test]
fn exams_find_their_seeded_bugs() {
    let has_bugs = |seed: &u64| match exams::of_seed(*seed).0 {
        // A seed plays only one of its five parts.
        "crowds" => true,
        name => *seed < 200 && ["limits", "outage", "top", "corruption"].contains(&name),
    };
    for bug in bugs::ALL.iter().filter(|bug| bug.checker == EXAM) {
        let is_caught = |seed| !examine(&Options { bug: Some(bug.name), ..Options::new(seed) }).is_good();
        assert!((0..800).filter(has_bugs).any(is_caught), "no exam finds {}", bug.name);
    }
}

#[test]
fn volumes_runs_find_the_decisions_that_lose_data() {
    for bug in bugs::ALL.iter().filter(|bug| bug.checker == "last_copy") {
        assert!(bugs::hunt(bug, 200, 1, |_| {}).caught.is_some(), "no run finds {}", bug.name);
    }
}
