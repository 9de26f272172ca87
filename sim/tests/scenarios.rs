//! Plays every scenario file on a few seeds. `make scenarios` plays more of them, and each scenario with its bugs.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_sim::run::soak::soak;
use quorate_sim::run::{Options, run};
use quorate_sim::scenario::catalogue::{self, Coverage};
use quorate_sim::scenario::{Scenario, parse};
use quorate_sim_oracle::checkers::{AUDIT, EXPECT, NO_PANIC};

const SEEDS: u64 = 5;

#[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
fn scenarios() -> Vec<(String, Scenario)> {
    let files = catalogue::files_in(Path::new("../scenarios")).unwrap();
    let read = |file: &PathBuf| {
        let path = file.strip_prefix("..").unwrap().display().to_string();
        let source = std::fs::read_to_string(file).unwrap();
        let scenario = parse(&path, &source).unwrap_or_else(|error| panic!("{}", error.render(&path, &source)));
        (source, scenario)
    };
    files.iter().map(read).collect()
}

/// The catalogue links every file (`documents.rs`), so no folder is overlooked.
#[test]
fn the_scenarios_that_are_played_are_those_of_the_catalogue() {
    let links = include_str!("../../scenarios/CATALOGUE.md").split(['(', ')']);
    let links = links.filter(|link| link.ends_with(".scenario") && !link.starts_with("programs/"));
    let played = BTreeSet::from_iter(scenarios().into_iter().map(|(_, scenario)| scenario.path));
    assert_eq!(played, BTreeSet::from_iter(links.map(|link| format!("scenarios/{link}"))));
}

#[test]
fn every_scenario_holds() {
    // The group `player` of interop plays those that need real processes.
    for (_, scenario) in scenarios().into_iter().filter(|(_, scenario)| !scenario.needs_real_processes()) {
        let options = Options::of_scenario(Arc::new(scenario), 0);
        let tally = soak(0..crate::share_of(SEEDS), 2, &options, |_| ControlFlow::Continue(()));
        let failed: String = tally.failed.iter().map(|report| report.to_string()).collect();
        assert!(failed.is_empty(), "{failed}");
    }
}

#[test]
fn every_scenario_is_written_as_it_is_read() {
    for (_, scenario) in scenarios() {
        let printed = scenario.to_string();
        let again = parse(&scenario.path, &printed).unwrap_or_else(|error| panic!("{error}\n{printed}"));
        assert_eq!(again.to_string(), printed);
    }
}

/// The group `programs` of interop plays them.
#[test]
#[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
fn the_scenarios_for_programs_and_a_budget_are_written_as_they_are_read() {
    let files = std::fs::read_dir("../scenarios/programs").unwrap().map(|file| file.unwrap().path());
    for file in files.filter(|file| file.extension().is_some_and(|extension| extension == "scenario")) {
        let budget =
            "budget: at most 1 election\nbudget: at most 2 leases of 1m lost\nbudget: at most 1.5s without service\n";
        let scenario = parse("a", &(budget.to_owned() + &std::fs::read_to_string(file).unwrap())).unwrap();
        let again = parse("a", &scenario.to_string()).unwrap();
        assert_eq!((again.to_string(), again.budget.map(|budget| budget.len())), (scenario.to_string(), Some(3)));
    }
}

/// Each bug is named by at most one scenario, and the table of bugs names the same checker as that scenario. If a line
/// of the scenario notices the bug, the table has `expect`.
#[test]
fn scenarios_and_the_table_of_bugs_name_the_same_checker() {
    let scenarios = scenarios();
    let named = |bug: &str| {
        let seeded = scenarios.iter().flat_map(|(_, scenario)| &scenario.bugs);
        seeded.filter(|seeded| seeded.name == bug).map(|seeded| seeded.caught_by.clone()).collect::<Vec<_>>()
    };
    let checkers: Vec<_> =
        quorate_sim_oracle::checkers::ALL.iter().map(|(name, _)| *name).chain([AUDIT, NO_PANIC]).collect();
    for bug in quorate_sim::bugs::ALL {
        match &named(bug.name)[..] {
            [] => assert_ne!(bug.checker, EXPECT, "{}: no scenario names it", bug.name),
            [by] if checkers.contains(&by.as_str()) => assert_eq!(bug.checker, by, "{}", bug.name),
            [_line] => assert_eq!(bug.checker, EXPECT, "{}", bug.name),
            many => panic!("{}: {} scenarios name it", bug.name, many.len()),
        }
    }
}

#[test]
fn every_failure_of_the_catalogue_has_a_scenario_with_a_bug_of_that_failure() {
    let mut coverage = Coverage::of(include_str!("../../scenarios/CATALOGUE.md"));
    let scenarios = scenarios();
    for (_, scenario) in &scenarios {
        let is_its_own = |bug: &quorate_sim::bugs::Bug| {
            bug.source.split(", ").any(|source| scenario.path.contains(&format!("/{source}-")))
        };
        coverage
            .note(scenario, scenario.bugs.iter().filter_map(|bug| quorate_sim::bugs::named(bug.name)).any(is_its_own));
    }
    assert_eq!(coverage.to_string(), "56 of 56 failures of the catalogue are covered");

    // One of the two scenarios of F-13 is enough to leave it uncovered.
    let (_, of_13) = scenarios.iter().find(|(_, scenario)| scenario.path.contains("F-13")).unwrap();
    coverage.note(of_13, false);
    coverage.note(of_13, true);
    assert_eq!(coverage.to_string(), "55 of 56 failures of the catalogue are covered; not covered: F-13");
}

/// The result of a call beside the timeline counts, also if no line waits for it.
#[test]
fn a_call_that_fails_meanwhile_fails_the_run() {
    let source = "title: t\nsource: s\nthen: w\ncluster: 1 member\n\nat 1s meanwhile expect put x = 1 fails\n";
    let report = quorate_sim::run::run(&Options::of_scenario(Arc::new(parse("x.scenario", source).unwrap()), 0));
    let said: Vec<_> = report.violations.iter().map(|violation| violation.what.as_str()).collect();
    assert_eq!(said, ["line 6: meanwhile expect put x = 1 fails: it worked"]);
}

/// Plays a scenario twice with one seed, which must give equal runs, and once with another seed.
#[test]
fn a_scenario_is_a_function_of_its_seed() {
    let (_, scenario) = scenarios().remove(0);
    let scenario = Arc::new(scenario);
    let hash = |seed| quorate_sim::run::run(&Options::of_scenario(Arc::clone(&scenario), seed)).hash;
    assert_eq!(hash(1), hash(1));
    assert_ne!(hash(1), hash(2));
}

/// The member that is asked logs why a request was slow.
#[test]
fn slow_requests_are_logged_with_their_steps() {
    let source = "title:   All machines are far apart\nsource:  none\nthen:    The log did not say why requests were slow.\n\
        cluster: 3 members\n\n\
        at 3s  let L be the leader\n\
        then   network latency 150ms spread 1ms\n\
        then   put x = 1 at L\n\
        then   get x at L\n\
        then   expect log of L has 'operation=\"put\"'\n\
        then   expect log of L has \"'process raft request'\"\n\
        then   expect log of L has \"'agreement among raft nodes before linearized reading'\"\n";
    let path = "slow.scenario";
    let scenario = parse(path, source).unwrap_or_else(|error| panic!("{}", error.render(path, source)));
    let report = quorate_sim::run::run(&Options::of_scenario(Arc::new(scenario), 1));
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_declared_loss_excuses_only_what_the_survivors_disk_lacked() {
    let passes = |lines: &str, bug| {
        let head = "title: T\nsource: none\nthen: nothing\ncluster: 3 members and 2 spare machines\n\
                    option: flush-interval 1h\nload: 2 register, 1 lists\n\n";
        let lines = lines.replace("FORCE", "then start m1 with --force-new-cluster");
        let text = format!("{head}{lines}\nthen declare lost what m1 lacks\nafter 1s put x = 2\n");
        let scenario = Arc::new(parse("forced.scenario", &text).unwrap());
        run(&Options { bug, ..Options::of_scenario(scenario, 0) }).is_good()
    };
    let declared_twice = "at 4s lose m2, m3\nthen kill m1\nFORCE\nthen declare lost what m1 lacks";
    assert!(passes(declared_twice, None));
    assert!(!passes(declared_twice, Some("forced-start-drops-committed-entries")));
    let from_an_image = "at 3s take an image of m1\nthen start m1\nafter 3s lose m2, m3\nthen kill m1\nFORCE\n\
                         then expect m1 serves within 10s\nthen put back the image of m1\nFORCE";
    assert!(passes(from_an_image, None));
}
