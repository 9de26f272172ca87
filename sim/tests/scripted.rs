//! The scripted tests and the other presets repeat to the bit. `chaos.rs` plays them with its seeds.

use quorate_sim::run::{Options, outages, run, run_scripted, service, volumes};
use quorate_sim::{bugs, scripted};

#[test]
#[ignore = "`make slow-tests` runs it"]
fn the_same_seed_gives_the_same_scripted_test() {
    for seed in 0..scripted::ALL.len() as u64 {
        let [first, second] = [(); 2].map(|()| run_scripted(&Options::new(seed)));
        assert!(first.is_good(), "{first}");
        assert_eq!(first.hash, second.hash, "the scripted test {}", scripted::of_seed(seed).0);
    }
}

#[test]
#[ignore = "`make slow-tests` runs it"]
fn the_same_seed_gives_the_same_preset() {
    let worlds = [service::world(), volumes::world(), outages::world(true, |_| {})];
    for (number, world) in worlds.into_iter().enumerate() {
        for seed in 0..3 {
            let [first, second] = [(); 2].map(|()| run(&Options { world: Some(world.clone()), ..Options::new(seed) }));
            assert_eq!(first.hash, second.hash, "seed {seed} of world {number}");
        }
    }
}

/// A seed plays only one part of these scripted tests.
#[test]
fn every_part_of_the_scripted_tests_on_members_passes() {
    let has_parts = |seed: &u64| ["healing", "corruption", "full_disk", "crowds"].contains(&scripted::of_seed(*seed).0);
    for seed in (0..).filter(has_parts).take(4 * 8) {
        let report = run_scripted(&Options::new(seed));
        assert!(report.is_good(), "{report}");
    }
}

#[test]
#[ignore = "`make slow-tests` runs it"]
fn volumes_runs_find_the_decisions_that_lose_data() {
    for bug in bugs::ALL.iter().filter(|bug| bug.checker == "last_copy") {
        assert!(bugs::search(bug, 200, 1, |_| {}).caught.is_some(), "no run finds {}", bug.name);
    }
}
