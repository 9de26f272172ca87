//! Tests that scenarios are printed as they were read, and that errors name their place and suggest a word.

use std::time::Duration;

use quorate_sim::actions::{Action, DiskErrorRates};
use quorate_sim::scenario::*;
use quorate_sim::timeline::{Deed, MachineSelector, TimelineLine};
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::net::NetKnobs;
use quorate_sim_world::rng::{Latency, Rng};

const HEADER: &str =
    "title:   t\nsource:  s\nthen:    w\ncluster: 3 members and 2 spare machines, with users, with TLS\n";

fn line(text: &str) -> Result<Scenario, ScenarioError> {
    parse("x.scenario", &format!("{HEADER}\n{text}\n"))
}

/// Every kind of line, as it is printed.
const DEEDS: &[&str] = &[
    "wait",
    "let S be a member",
    "let S be all but m1, m2",
    "let R be revision of the leader",
    "let L be leased-keys of m1",
    "grant 20 leases of 10m with a key each at m2",
    "expect watch from R + 1 at S sees 9 events within 5s",
    "expect watch on x from 2 at m1, m2 sees \"a b\"",
    "expect leases of S is at least L",
    "start m1",
    "start S with --force-new-cluster=true --initial-cluster-state=existing",
    "kill all",
    "crash a follower",
    "crash m2 within 20 disk calls",
    "pause the leader",
    "resume all",
    "cut m1 -> c0",
    "cut large packets m1 -> m2",
    "heal",
    "heal network",
    "heal disk of m1",
    "fail disk of m1 no more",
    "network latency 1ms spread 20ms tail 5% 600ms loss 200ppm resets 0% partial 50% window 4096",
    "reset a connection of m3",
    "slow disk of m1 to 300%",
    "fail disk of m1 reads 5000ppm writes 0% syncs 10%",
    "leave 1024 bytes on disk of m1",
    "free disk of m1",
    "run clocks of m1 wrong by -20000ppm",
    "move clock of m1 by +8h",
    "leap clocks of m1 by 5s",
    "partition m1 from m2, m3 one-way",
    "isolate S",
    "stop m1",
    "lose all but S",
    "wipe m1",
    "set m1 apart",
    "back up m1",
    "restore the backup on m2",
    "restore the snapshot on m2, m3",
    "restore the snapshot on m4 among m2, m4 bumped by 1000 cut short",
    "copy the database of m1",
    "swap the log of m1 with its copy",
    "open watch W from R + 1 at m1",
    "open watch W on b.. from -1 at S requiring a leader",
    "expect watch W sees 3 events within 1s",
    "expect watch W fails with \"no leader\"",
    "meanwhile defragment at m1",
    "meanwhile expect lock door for 2s at m1 fails with \"expired\"",
    "wait for the calls",
    "put x = 1 padded to 5000 bytes at m1",
    "put x = 1 owning door",
    "try put x = 1 reading revision 2",
    "list alarms",
    "disarm alarms at m1",
    "expect alarms of all is 0",
    "expect own-alarms of m1 is 1",
    "update peer URL of m2",
    "declare lost what S lacks",
    "flip a bit in the log of m1",
    "put x = 1",
    "put x = \"two words\" at m1",
    "put 20 keys at the leader",
    "try put x = 1 at m1",
    "expect put x = 1 at m1 fails",
    "expect put x = 1 at m1 fails with \"no space, it says\"",
    "get x",
    "local get x at m1",
    "expect get x at m1 = 1",
    "expect local get x at m1 = nothing",
    "delete x",
    "compact",
    "defragment at m1",
    "defragment 50 times at m1",
    "add m4 as learner",
    "promote m4",
    "remove the leader at m1",
    "move leader to m1",
    "expect start m1 fails with 'it said \"no\"'",
    "expect a leader for 90% of 10s",
    "expect no leader for 1.5s",
    "expect m1 leads within 2s",
    "expect m1, m2 serves",
    "expect m1 ended",
    "expect m1 ended with \"removed\" within 5s",
    "expect log of m1 has \"a b\"",
    "expect log of m1 lacks \"a b\"",
    "expect term of m1 is at most T + 2",
    "expect revision of m1 is at least R",
    "expect members of m1 is 1 within 2s",
    "expect same applied-index of all",
    "expect same auth-revision of all",
    "expect users of S is at least L",
    "enable authentication",
    "disable authentication at m1",
    "add user ann",
    "delete user ann",
    "change password of ann",
    "add role readers",
    "delete role readers",
    "give role readers to ann",
    "take role readers from ann",
    "allow role readers to read b..d",
    "allow role readers to write b",
    "allow role readers to change b..",
    "forbid role readers b..d",
    "put x = 1 at m1 as ann",
    "try delete x as ann",
    "expect put x = 1 at m1 as ann fails with \"denied\"",
    "expect get x as ann = 1",
    "expect watch on b.. from 1 at m1 as ann sees 3 events",
    "expect watch from R at all as ann fails with \"denied\"",
    "reclaim and be interrupted",
    "erase the files of m1",
    "run etcd 3.7 as m3 for 5s",
    "convert m1 to etcd 3.5, then back in place",
    "isolate the member of the program",
    "start m1 with \"--name=a b\"",
    "expect token of ann is valid at all",
    "expect token of ann is invalid at m1 within 5s",
];

#[test]
fn every_kind_of_line_is_written_as_it_is_read() {
    for deed in DEEDS {
        let read = line(&format!("then {deed}")).unwrap_or_else(|error| panic!("{deed}: {error}"));
        assert_eq!(read.lines[0].deed.to_string(), *deed);
    }
}

#[test]
fn a_setting_is_written_in_any_form_of_a_command_line() {
    for form in ["election-timeout 2500", "election-timeout=2500", "--election-timeout 2500"] {
        let read = parse("x.scenario", &format!("{HEADER}option: {form}\n")).unwrap();
        assert_eq!(read.settings[0].to_string(), "election-timeout 2500");
    }
    let start = line("then start m1 with --force-new-cluster --election-timeout 2500").unwrap().lines.remove(0).deed;
    assert_eq!(start.to_string(), "start m1 with --force-new-cluster=true --election-timeout=2500");
}

#[test]
fn only_a_call_of_a_client_can_be_made_meanwhile() {
    for deed in ["kill m1", "start m1 with --pre-vote=false", "expect a leader", "meanwhile get x"] {
        let error = line(&format!("then meanwhile {deed}")).unwrap_err();
        assert_eq!((error.column, error.expected.as_str()), (16, "a call other than `start`"), "{deed}");
    }
}

#[test]
fn a_scenario_is_written_as_it_is_read() {
    let text = format!(
        "{HEADER}option:  snapshot-count 3\nload:    2 register, 1 txns at 70 calls a second\n\
         bug:     vote-not-written caught by 'expect log of m1 has \"x\"'\n\n\
         at some time in 5s..9s    maybe kill leader # a comment\n\
         then                      repeat 3 times\n\
         after 1s..2s              one of\n\
         then start m1\nor\nthen crash m1\nthen put x = 1 needs auth\nend\nend\n\
         then later \"20 leases with a key each\" needs auth\n\
         then                      expect log of m1 has \"x\"\n"
    );
    let read = parse("x.scenario", &text).unwrap();
    assert!(read.is_partial());
    let again = parse("x.scenario", &read.to_string()).unwrap_or_else(|error| panic!("{error}\n{read}"));
    assert_eq!(without_numbers(again), without_numbers(read));
}

fn without_numbers(mut scenario: Scenario) -> Scenario {
    fn clear(lines: &mut [TimelineLine]) {
        for line in lines {
            line.number = 0;
            match &mut line.deed {
                Deed::Repeat(_, inner) => clear(inner),
                Deed::OneOf(lists) => lists.iter_mut().for_each(|list| clear(list)),
                _ => {}
            }
        }
    }
    clear(&mut scenario.lines);
    scenario
}

#[test]
fn an_error_has_its_place_and_a_suggestion() {
    for (text, column, expected, suggestion) in [
        ("at 5s kil m1", 7, "something that happens", Some("kill")),
        ("at 5 kill m1", 4, "a time", None),
        ("then later \"20 leases\"", 23, "`needs` and a feature", None),
        ("att 5s kill m1", 1, "`at`, `after` or `then`", Some("at")),
        ("at some time in 9s..5s kill m1", 17, "a time, or two", None),
        ("then kill leadr", 11, "a member", Some("leader")),
        ("then kill m1 now", 14, "the end of the line", None),
        ("then expect m1 servs", 16, "`leads`, `serves` or `ended`", Some("serves")),
        ("then expect log of m1 hass \"x\"", 23, "`has` or `lacks`", Some("has")),
        ("then expect log of m1 has \"x", 27, "a `\"` at the end", None),
        ("then start m1 with --force-new-clutser", 20, "a flag", Some("--force-new-cluster")),
        ("then slow disk of m1 to fast", 25, "a percentage", None),
        ("then put x 1", 12, "`=`", None),
        ("then put x", 11, "`=`", None),
        ("then wait needs aut", 17, "a feature", Some("auth")),
        ("then allow role r to reed x", 22, "`read`, `write` or `change`", Some("read")),
        ("then give role r too ann", 18, "`to`", Some("to")),
        ("end", 1, "nothing to end", None),
        ("then repeat 3 times", 20, "an `end`", None),
        ("then expect term of m1 is at leest 3", 30, "`least` or `most`", Some("least")),
        ("then crash m1 within many disk calls", 22, "a number", None),
        ("then start m1 with --election-timeout soon", 39, "a value of election-timeout", None),
    ] {
        let error = line(text).unwrap_err();
        assert_eq!((error.line, error.column), (6, column), "{text}: {error}");
        assert!(error.expected.contains(expected), "{text}: {error}");
        assert_eq!(error.suggestion.as_deref(), suggestion, "{text}");
    }
}

#[test]
fn an_error_in_the_header_has_its_place() {
    for (header, place, expected) in [
        ("titel: t\n", (1, 1), "a key of the header"),
        ("title: t\ntitle: u\n", (2, 1), "only once"),
        ("title: t\nsource: s\n\n", (3, 1), "a `then:`"),
        ("title: t\nsource: s\nthen: w\ncluster: three members\n", (4, 10), "a number of members"),
        ("title: t\nsource: s\nthen: w\noption: snapshot-cout 3\n", (4, 9), "a setting"),
        ("title: t\nsource: s\nthen: w\noption: snapshot-count x\n", (4, 24), "a value of snapshot-count"),
        ("title: t\nsource: s\nthen: w\nload: 2 registers\n", (4, 9), "a workload"),
        ("title: t\nsource: s\nthen: w\nload: 50 register, 1 txns\n", (4, 20), "at most 50 in all"),
        ("title: t\nsource: s\nthen: w\nbug: no-such caught by x\n", (4, 6), "a seeded bug"),
        (
            "title: t\nsource: s\nthen: w\nbug: vote-not-written caught by raft-safety\n",
            (4, 33),
            "a checker, or what a line",
        ),
    ] {
        let error = parse("x.scenario", header).unwrap_err();
        assert_eq!((error.line, error.column), place, "{header}: {error}");
        assert!(error.expected.contains(expected), "{header}: {error}");
    }
}

#[test]
fn an_error_is_shown_in_its_line() {
    let source = format!("{HEADER}\nat 5s kil m1\n");
    let shown = parse("x.scenario", &source).unwrap_err().render("x.scenario", &source);
    assert!(shown.contains("--> x.scenario:6:7"), "{shown}");
    assert!(shown.contains("at 5s kil m1\n  |       ^^^ here"), "{shown}");
    assert!(shown.contains("did you mean `kill`?"), "{shown}");
}

fn drawn_action(rng: &mut Rng) -> Action<MachineSelector> {
    let machine = MachineSelector::Machine(rng.between(1, 7));
    match rng.below(19) {
        0 => Action::Start(machine),
        1 => Action::Kill(machine),
        2 => Action::Crash(machine),
        3 => Action::Pause(machine),
        4 => Action::Resume(machine),
        5 => Action::Cut { from: machine, to: MachineSelector::Machine(rng.between(100, 105)) },
        6 => Action::HealAll,
        7 => Action::Network(NetKnobs {
            latency: Latency {
                base_ns: rng.magnitude(1, 1 << 40),
                spread_ns: rng.magnitude(1, 1 << 40),
                tail_per_million: rng.below(1_000_001),
                tail_ns: rng.magnitude(1, 1 << 40),
            },
            loss_per_million: rng.below(1_000_001),
            reset_per_million: rng.below(1_000_001),
            partial_percent: rng.below(101),
            window_bytes: rng.magnitude(1, 1 << 30) as usize,
        }),
        8 => Action::ResetConnection(machine),
        9 => Action::DiskSpeed(machine, rng.below(5000)),
        10 => Action::DiskErrors(
            machine,
            DiskErrorRates { reads: rng.below(2), writes: rng.below(2), syncs: rng.below(2) * rng.below(1_000_001) },
        ),
        11 => Action::DiskRoom(machine, rng.percent(50).then(|| rng.magnitude(1, 1 << 40))),
        12 => Action::ClockRate(machine, rng.below(400_000) as i64 - 200_000),
        13 => Action::HealDisk(machine),
        14 => Action::ClockJump(machine, rng.magnitude(1, 1 << 50) as i64 - (1 << 40)),
        15 => Action::Mishap(machine, rng.pick(&Mishap::WORDS).0),
        16 => Action::DiskReads(machine, Duration::from_nanos(rng.magnitude(1, 1 << 40))),
        17 => Action::DatabaseHangs(machine, Duration::from_nanos(rng.magnitude(1, 1 << 40))),
        _ => Action::ClockLeap(machine, Duration::from_nanos(rng.magnitude(1, 1 << 40))),
    }
}

/// Stories contain these texts, so a story can be played again.
#[test]
fn every_action_is_written_as_it_is_read() {
    let mut rng = Rng::new(1, "actions");
    for _ in 0..2000 {
        let action = drawn_action(&mut rng);
        let read = line(&format!("then {action}")).unwrap_or_else(|error| panic!("{action}: {error}"));
        assert_eq!(read.lines[0].deed, Deed::Act(action));
    }
}
