//! The page of a run, the comparison of settings, and the files that `quorate-sim` leaves for a CI system.
#![expect(clippy::disallowed_methods, reason = "outside the simulated world")]

mod imports;

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use quorate_report::{Kind, Lane, Page, Role, Verdict};
use quorate_sim::cluster::Depth;
use quorate_sim::run::{Options, page, run, run_observed};
use quorate_sim::scenario::parse;
use quorate_sim_oracle::checkers;

const SECOND: i64 = 1_000_000;

fn options_of(rest: &str, seed: u64) -> Options {
    let text = format!("title: A test\nsource: none\nthen: nothing\n{rest}");
    Options::of_scenario(Arc::new(parse("test.scenario", &text).unwrap()), seed)
}

fn lane<'a>(page: &'a Page, name: &str) -> &'a Lane {
    page.timeline.lanes.iter().find(|lane| lane.name == name).unwrap()
}

/// Runs the program in `directory`. Returns its exit code, and its standard output followed by its standard error.
fn program(directory: &Path, arguments: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-sim"));
    let done = command.current_dir(directory).args(arguments.split(' ')).output().unwrap();
    (done.status.code().unwrap(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
}

fn read(directory: &Path, file: &str) -> String {
    std::fs::read_to_string(directory.join(file)).unwrap()
}

#[test]
fn an_observed_run_has_the_same_trace() {
    for (seed, depth) in [(0, Depth::Full), (1, Depth::Core), (2, Depth::Core)] {
        let options = Options { seconds: Some(15), operations: Some(0), depth: Some(depth), ..Options::new(seed) };
        let (plain, (observed, _)) = (run(&options), run_observed(&options));
        assert_eq!((observed.hash, observed.events, observed.story), (plain.hash, plain.events, plain.story));
    }
}

#[test]
fn every_checker_has_a_headline_of_its_own() {
    for (checker, _) in checkers::ALL {
        assert_ne!(page::headline(checker), page::headline(""), "add {checker} to run/page/finding.rs");
    }
}

#[test]
fn the_lanes_have_the_roles_faults_and_calls_of_the_run() {
    let timeline = "cluster: 3 members\n\nat 0s put x = 1\nat 20s kill m1\nat 21s start m1\nat 22s cut m2 -> m3\n\
                    at 23s slow disk of m2 to 300%\nat 24s heal\nat 25s pause m3\nat 26s resume m3\n";
    let page = page::play(&options_of(timeline, 0));
    assert_eq!((page.verdict, &page.timeline.moment), (Verdict::Good, &None));
    let seconds = |from: i64, to: i64| (from / SECOND, to / SECOND);
    let down = lane(&page, "m1").bands.iter().find(|band| band.role == Role::Down).unwrap();
    assert_eq!(seconds(down.from, down.to), (20, 21));
    let spans = |name| -> Vec<_> {
        lane(&page, name).spans.iter().map(|span| (seconds(span.from, span.to), &span.text[..])).collect()
    };
    assert_eq!(spans("m2"), [((22, 24), "cannot send to m3"), ((23, 26), "disk 3 times as slow")]);
    assert_eq!(spans("m3"), [((22, 24), "cannot hear m2"), ((25, 26), "frozen")]);
    let lanes = &page.timeline.lanes;
    assert!(lanes.iter().flat_map(|lane| &lane.bands).any(|band| band.role == Role::Leader && band.term >= Some(2)));
    assert!(lanes[..3].iter().all(|lane| lane.commit.last().unwrap().1 > 3 && lane.applied.last().unwrap().1 > 3));
    let put =
        lane(&page, "writer 2").events.iter().find(|call| call.text.starts_with("writer 2 puts x = \"1")).unwrap();
    assert!(put.kind == Kind::Answered && put.text.ends_with("\" and succeeds at revision 2"), "{}", put.text);
    for (name, sentence) in [
        ("m1", "m1 is killed"),
        ("m2", "m2 can no longer send to m3"),
        ("m2", "the disk of m2 takes 300% of its usual time"),
        ("world", "all links work again"),
        ("world", "the scenario says “put x = 1”"),
    ] {
        assert!(lane(&page, name).events.iter().any(|event| event.text == sentence), "{sentence}");
    }
}

#[test]
fn clients_are_named_by_what_they_do() {
    let page = page::play(&options_of("cluster: 1 member\nload: 2 locks, 1 watch\n\nat 10s wait\n", 0));
    for (name, words) in [("lock holder 2", "lock holder 2 waits for the lock "), ("watcher 1", "watcher 1 watches ")] {
        assert!(lane(&page, name).events.iter().any(|event| event.text.starts_with(words)), "{words}");
    }
    assert!(page.timeline.lanes.iter().all(|lane| !lane.name.starts_with("client")));
}

#[test]
fn the_page_of_a_failure_opens_where_a_member_broke_its_promise() {
    // A flush of the database would sync the log.
    let timeline = "cluster: 3 members, core\noption: flush-interval 20s\n\nat 5s put 20 keys\nthen crash m2\n\
                    at 10s start m2\nat 15s wait\n";
    let with_bug = |seed| Options { bug: Some("ack-before-fsync"), ..options_of(timeline, seed) };
    let mut pages = (0..100).map(|seed| page::play(&with_bug(seed)));
    let page = pages.find(|page| page.headline == page::headline("raft_safety")).expect("unsynced entries get lost");
    assert!(page.summary.starts_with("m2 starts "), "{}", page.summary);
    let moment = page.timeline.moment.as_ref().unwrap();
    assert!((10 * SECOND..15 * SECOND).contains(&moment.from), "{moment:?}");
    assert!(lane(&page, "m2").events.iter().any(|event| event.kind == Kind::Proof && event.from == moment.from));
}

#[test]
fn the_demo_leaves_a_report_and_a_scenario_that_fails_only_with_its_bug() {
    let directory = tempfile::tempdir().unwrap();
    let (code, said) = program(directory.path(), "demo");
    assert_eq!(code, 0, "{said}");
    let page = read(directory.path(), "demo.html");
    assert!(page.contains("<h1>An acknowledged write was lost.</h1>") && page.contains("\"kind\":\"proof\""), "{said}");
    let again = said.lines().find_map(|line| line.split_once("quorate-sim ")).unwrap().1;
    assert_eq!(program(directory.path(), again).0, 1, "{said}");
    assert_eq!(program(directory.path(), "scenario demo.scenario").0, 0, "{said}");
}

#[test]
fn a_longer_election_timeout_sits_out_a_frozen_leader() {
    let directory = tempfile::tempdir().unwrap();
    let text = "title: Frozen\nsource: none\nthen: nothing\ncluster: 3 members\n\nat 0s put x = 1\nthen let L be the leader\n\
                then let T be term of L\nthen pause L\nafter 8s resume L\nthen expect term of L is at least T + 1 within 3s\n";
    std::fs::write(directory.path().join("a.scenario"), text).unwrap();
    let (code, said) =
        program(directory.path(), "scenario a.scenario --seeds 1 --option election-timeout=10000 --report a.html");
    assert_eq!(code, 0, "{said}");
    let means = |name: &str| -> Vec<f64> {
        let row = said.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        row.split_whitespace().step_by(4).map(|mean| mean.parse().unwrap()).collect()
    };
    assert!(matches!(means("elections")[..], [(1.0..), 0.0]), "{said}");
    assert!(matches!(means("seconds without service")[..], [(0.5..), (7.5..)]), "{said}");
    assert!(read(directory.path(), "a.html").contains("<h1>With election-timeout=10000: 0.0 elections instead of"));

    let (code, said) = program(directory.path(), "scenario a.scenario --option election-time=5");
    assert!(code == 2 && said.contains("no such setting"), "{said}");
}

#[test]
fn a_cure_has_a_margin_and_holds_on_twenty_seeds() {
    let directory = tempfile::tempdir().unwrap();
    let text = "title: T\nsource: none\nthen: nothing\noption: election-timeout 1000\nbudget: at most 0 elections\n\n\
                then expect all serves within 60s\nthen let Old be the leader\nafter 1s pause Old\nafter 3s resume Old\nafter 1s wait\n";
    std::fs::write(directory.path().join("a.scenario"), text).unwrap();
    let (code, said) = program(directory.path(), "scenario a.scenario --find-cure --seeds 1");
    let timeout = said.split_once("election-timeout=").and_then(|(_, rest)| rest.lines().next()?.parse::<u64>().ok());
    assert!(code == 0 && timeout > Some(3500) && said.contains("at worst on 20 seeds"), "{said}");
}

#[test]
fn a_risky_change_of_the_real_configuration_fails_a_scenario() {
    let directory = tempfile::tempdir().unwrap();
    let play = |option: &str, config: &str| {
        let text = format!(
            "title: T\nsource: none\nthen: nothing\nconfig: etcd.env\n{option}budget: at most 0 elections\n\n\
             then expect all serves within 60s\nthen let Old be the leader\nafter 1s pause Old\nafter 3s resume Old\n"
        );
        std::fs::create_dir_all(directory.path().join("ci")).unwrap();
        std::fs::write(directory.path().join("ci/a.scenario"), text).unwrap();
        std::fs::write(directory.path().join("ci/etcd.env"), config).unwrap();
        program(directory.path(), "scenario ci")
    };
    for (option, config, wanted) in [
        ("", "ETCD_ELECTION_TIMEOUT=8000\n", (0, "from ci/etcd.env: election-timeout 8000")),
        ("", "ETCD_DATA_DIR=/data\n#ETCD_ELECTION_TIMEOUT=8000\n", (1, "it costs 1 election")),
        ("option: election-timeout 8000\n", "ETCD_DATA_DIR=/data\n", (1, "remove the line `option: election-timeout")),
        ("", "", (1, "it has no flag")),
    ] {
        let (code, said) = play(option, config);
        assert!(code == wanted.0 && said.contains(wanted.1), "{config}: {said}");
    }
}

#[test]
fn a_recovery_is_written_as_on_a_command_line_and_a_member_that_is_left_behind_is_named() {
    let recovery = |end: &str| {
        let timeline = format!(
            "cluster: 3 members\n\nthen put x = 1\nthen {end} m2, m3\nthen stop m1\n\
             then start m1 with --force-new-cluster --election-timeout 2000\nthen declare lost what m1 lacks\nthen put x = 2 at m1\n"
        );
        run(&options_of(&timeline, 0)).to_string()
    };
    assert!(!recovery("lose").contains("FAIL"), "{}", recovery("lose"));
    assert!(recovery("lose m4,").contains("there is no machine m4"));
    assert!(recovery("stop").contains("m2 was at revision"), "{}", recovery("stop"));
}

#[test]
fn no_seeds_are_no_soak_and_a_closed_pipe_is_no_panic() {
    for nothing in
        ["soak --seeds 0", "soak --minutes 0", "run --seed 1 --repeat 0", "scenario a --seeds 0", "import a --seeds 0"]
    {
        assert_eq!(program(Path::new("."), nothing).0, 2, "{nothing}");
    }
    assert_eq!(program(Path::new("."), "run --seed 1 --clients 51").0, 2);
    assert_eq!(program(Path::new("."), "check-history /dev/null").0, 1);
    let (_, closed) = std::io::pipe().map(|(reader, writer)| (drop(reader), writer)).unwrap();
    let command = || Command::new(env!("CARGO_BIN_EXE_quorate-sim"));
    let failed = command().args(["scenario", "missing"]).stderr(closed.try_clone().unwrap()).status().unwrap();
    assert_eq!(failed.code(), Some(1));
    let done = command().args(["run", "--seed=1", "--seconds=1", "--operations=0"]).stdout(closed).output().unwrap();
    assert_eq!((done.status.code(), &done.stderr[..]), (None, &b""[..]));
}

#[test]
fn timers_with_which_no_member_starts_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    for (header, options) in [
        ("", " --option election-timeout=50"),
        ("", " --option election-timeout=60000"),
        ("", " --option heartbeat-interval=0"),
        ("option: heartbeat-interval 500\n", ""),
    ] {
        let text =
            format!("title: T\nsource: none\nthen: nothing\n{header}budget: at most 0 elections\n\nat 1s wait\n");
        std::fs::write(directory.path().join("a.scenario"), text).unwrap();
        let (code, said) = program(directory.path(), &format!("scenario a.scenario{options}"));
        assert!(code == 1 && said.contains("a member does not start with"), "{header}{options}: {said}");
    }
}

#[test]
fn a_budget_counts_outages_and_lost_leases_but_no_transfer() {
    let directory = tempfile::tempdir().unwrap();
    let play = |events: &str, options: &str| {
        let text = format!(
            "title: T\nsource: none\nthen: nothing\nbudget: at most 0 elections\nbudget: at most 3s without service\n\
             budget: at most 0 leases of 3s lost\nbudget: at most 0 failed calls\n\nat 3s put x = 1\n{events}after 3s wait\n"
        );
        std::fs::write(directory.path().join("a.scenario"), text).unwrap();
        program(directory.path(), &format!("scenario a.scenario{options}"))
    };
    let (code, said) = play("then move leader to m1\nthen move leader to m2\nafter 1s stop m2\n", "");
    assert_eq!(code, 0, "{said}");
    let (code, said) = play("then kill m1, m2\nafter 12s start m1, m2\n", "");
    let costs = ["s without service (budget: 3s", "1 lease of 3s lost", "failed calls (budget"];
    assert!(code == 1 && costs.iter().all(|cost| said.contains(cost)), "{said}");
    let (code, said) = play("then kill the leader\n", " --find-cure --seeds 1");
    assert!(code == 1 && said.contains("election-timeout=50000: 1 election"), "{said}");
}

#[test]
fn a_scenario_that_fails_is_in_the_junit_file_and_has_a_page() {
    let directory = tempfile::tempdir().unwrap();
    for (file, members) in [("a.scenario", 1), ("b<&>.scenario", 2)] {
        let text = format!(
            "title: T\nsource: none\nthen: nothing\ncluster: 1 member\n\nat 0s put x = 1\nthen expect members of m1 is {members}\n"
        );
        std::fs::write(directory.path().join(file), text).unwrap();
    }
    let (code, said) =
        program(directory.path(), "scenario . --seeds 2 --junit out/junit.xml --reports out --report first.html");
    assert!(code == 1 && said.contains("scenario './b<&>.scenario' --seed 1"), "{said}");
    let junit = read(directory.path(), "out/junit.xml");
    assert!(junit.contains("<testsuites tests=\"4\" failures=\"2\""), "{junit}");
    assert!(junit.contains("<testcase classname=\"./b&lt;&amp;&gt;.scenario\" name=\"seed 0\""), "{junit}");
    assert!(read(directory.path(), "out/index.html").contains("href=\"2-b%3C%26%3E-seed-0.html\""));
    assert_eq!(read(directory.path(), "first.html"), read(directory.path(), "out/2-b<&>-seed-0.html"));
    assert!(read(directory.path(), "first.html").contains(page::headline("expect")));
}

#[test]
fn shards_merge_to_the_whole_soak_and_a_missing_doubled_or_foreign_one_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let program = |arguments: &str| program(directory.path(), arguments);
    // Each run has too few calls, so there are failures to merge.
    let soak =
        "soak --first 7 --seeds 3 --seconds 1 --operations 100000 --members 1 --clients 1 --depth core --reduce-runs 0";
    let table = |said: &str| -> Vec<String> {
        let rows = said.lines().skip_while(|line| !line.starts_with("runs "));
        rows.take_while(|line| !line.contains("seconds a second")).map(str::to_owned).collect()
    };
    let whole = table(&program(soak).1);
    assert!(whole.last().unwrap().starts_with("failed") && whole.last().unwrap().ends_with(" 3"), "{whole:?}");

    program(&format!("{soak} --shard 0/2 --reports a"));
    let (_, said) = program("merge a");
    assert!(said.contains("NOT WHOLE: shard 1/2 is missing"), "{said}");

    program(&format!("{soak} --shard 1/2 --reports b"));
    let (code, said) = program("merge a b --reports all --junit all/junit.xml");
    assert!(code == 1 && !said.contains("NOT WHOLE"), "{said}");
    assert_eq!(table(&said), whole);
    assert!(read(directory.path(), "all/junit.xml").contains("tests=\"5\" failures=\"3\""));
    assert!(read(directory.path(), "all/index.html").contains("href=\"seed-8.html\""));
    assert_eq!(read(directory.path(), "all/seed-8.html"), read(directory.path(), "b/seed-8.html"));

    let (_, said) = program("merge a b a");
    assert!(said.contains("NOT WHOLE: shard 0/2 is there twice") && table(&said) == whole, "{said}");

    let passing = "soak --seeds 1 --seconds 1 --operations 0 --members 1 --fault kill";
    program(&format!("{passing} --shard 1/2 --reports c"));
    let (_, said) = program("merge a b c");
    assert!(said.contains("NOT WHOLE: c/shard-1-of-2.json is left out") && table(&said) == whole, "{said}");
    assert_eq!(program("merge c").0, 1, "no run has failed, but a shard is missing");
    program(&format!("{passing} --shard 0/2 --reports c"));
    assert_eq!(program("merge c").0, 0);
    assert_eq!(program("soak --shard 2/2 --reports c").0, 2);
}
