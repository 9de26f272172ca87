//! A failing run is cut down to a short scenario, and the saved scenario fails again.

use std::sync::Arc;

use quorate_sim::cluster::Depth;
use quorate_sim::run::shrink::{is_fair, shrink};
use quorate_sim::run::{Options, run};
use quorate_sim::scenario::{Scenario, parse};

#[test]
fn a_failing_run_is_cut_down_to_a_short_scenario() {
    let bug = "own-disk-counted-before-its-sync";
    // These runs are short, so that there is less to cut away.
    let small = Options { bug: Some(bug), depth: Some(Depth::Core), clients: Some(2), ..Options::new(0) };
    let short = |seed| Options { seed, seconds: Some(20), operations: Some(300), ..small.clone() };
    let failing = (0..200).map(short).filter_map(|options| {
        let report = run(&options);
        // No line of a scenario can delay a task at a mark.
        (!report.is_good() && !report.strikes.contains_key("marks")).then_some((options, report))
    });
    // A failure may depend on timing that no scenario has, but not three in a row.
    let shrunk = failing.take(3).find_map(|(options, report)| shrink(&options, &report, 400, |_| {}));
    let shrunk = shrunk.expect("it is noticed soon, and what was done can be done again");
    let text = shrunk.scenario.to_string();
    assert!(shrunk.scenario.lines.len() <= 5, "{text}");
    // A machine whose disk has failed to sync also loses its power.
    let loses_power = ["crash", "fail disk"].iter().any(|cause| text.contains(cause));
    assert!(loses_power, "without a lost power nothing is lost:\n{text}");

    let again = parse("saved.scenario", &text).unwrap();
    let replayed = run(&Options { bug: Some(bug), ..Options::of_scenario(Arc::new(again.clone()), again.seed) });
    assert_eq!(replayed.hash, shrunk.report.hash);
    assert_eq!(replayed.violations, shrunk.report.violations);
    let without_the_bug = run(&Options::of_scenario(Arc::new(again.clone()), again.seed));
    assert!(without_the_bug.is_good(), "{without_the_bug}");
}

#[test]
fn a_candidate_that_fails_with_a_correct_product_is_not_tried() {
    let text = "title: T\nsource: none\nthen: nothing\ncluster: 3 members\n\nat 5s lose m2, m3\nthen kill m1\n\
                then start m1 with --force-new-cluster\nthen declare lost what m1 lacks\n";
    let whole = parse("whole.scenario", text).unwrap();
    let is_fair_without = |line: usize| {
        let mut candidate = whole.clone();
        candidate.lines.remove(line);
        is_fair(&candidate, &whole)
    };
    assert_eq!([0, 1, 2, 3].map(is_fair_without), [false, true, true, false]);
    assert!(!is_fair(&Scenario { members: 1, ..whole.clone() }, &whole), "m2 and m3 are gone");
    assert!(is_fair(&Scenario { members: 1, spares: 2, ..whole.clone() }, &whole));
}
