//! Explains logs that are written here: one incident in every form, and inputs that are wrong in some way.

mod clones;
mod evidence;
mod exports;
mod healing;
mod measured;
mod pauses;
mod stalls;
mod verdicts;

use std::io::{Read, Write as _};

use flate2::Compression;
use flate2::write::GzEncoder;
use quorate_explain::{Cause, ClusterLogs, Error, Reader, SECOND};

const IDS: [&str; 3] = ["a1a1a1a1a1a1a1a1", "b2b2b2b2b2b2b2b2", "c3c3c3c3c3c3c3c3"];
const NAMES: [&str; 3] = ["ash", "birch", "cedar"];

/// The member that writes a line, its second after noon, and its message. `$a`, `$b` and `$c` stand for the ids.
type Line = (usize, f64, String);

fn lines(lines: &[(usize, f64, &str)]) -> Vec<Line> {
    let expand = |text: &str| text.replace("$a", IDS[0]).replace("$b", IDS[1]).replace("$c", IDS[2]);
    lines.iter().map(|(member, second, text)| (*member, *second, expand(text))).collect()
}

/// `winner` is elected with the vote of `voter`.
fn election(second: f64, term: u64, winner: usize, voter: usize) -> Vec<Line> {
    let (w, v) = (IDS[winner], IDS[voter]);
    vec![
        (winner, second, format!("{w} is starting a new election at term {}", term - 1)),
        (winner, second, format!("{w} became candidate at term {term}")),
        (
            voter,
            second + 0.01,
            format!("{v} [logterm: 1, index: 3, vote: 0] cast MsgVote for {w} [logterm: 1, index: 3] at term {term}"),
        ),
        (winner, second + 0.02, format!("{w} received MsgVoteResp from {v} at term {term}")),
        (winner, second + 0.02, format!("{w} became leader at term {term}")),
        (winner, second + 0.02, format!("raft.node: {w} elected leader {w} at term {term}")),
        (voter, second + 0.03, format!("raft.node: {v} elected leader {w} at term {term}")),
    ]
}

/// Three members start, and ash leads.
fn bootstrap() -> Vec<Line> {
    let start = |at: usize| {
        [
            (at, 0.0, "etcd Version: 3.4.1".to_owned()),
            (at, 0.1, format!("name = {}", NAMES[at])),
            (at, 0.2, format!("starting member {} in cluster 77aa77aa77aa77aa", IDS[at])),
        ]
    };
    let learns = lines(&[(2, 1.03, "raft.node: $c elected leader $a at term 2")]);
    [(0..3).flat_map(start).collect(), election(1.0, 2, 0, 1), learns].concat()
}

/// The disk of ash is slow, and birch takes over.
fn slow_disk() -> Vec<Line> {
    let trouble = lines(&[
        (0, 58.0, "sync duration of 1.5s, expected less than 1s"),
        (1, 60.0, "raft.node: $b lost leader $a at term 3"),
        (0, 60.04, "raft.node: $a changed leader from $a to $b at term 3"),
        (0, 62.0, "sync duration of 3.25s, expected less than 1s"),
        (2, 90.0, "the clock difference against peer $b is too high [1.2s > 1s]"),
    ]);
    [bootstrap(), trouble, election(60.0, 3, 1, 2)].concat()
}

fn clock(second: f64) -> String {
    let whole = (43_200.0 + second) as u64;
    format!(
        "{:02}:{:02}:{:02}.{:06}",
        whole / 3600,
        whole / 60 % 60,
        whole % 60,
        (second.rem_euclid(1.0) * 1e6).round() as u64
    )
}

fn text((_, second, message): &Line) -> String {
    format!("2024-05-06 {} I | etcdserver: {message}", clock(*second))
}

fn json((_, second, message): &Line) -> String {
    format!(
        r#"{{"level":"info","ts":"2024-05-06T{}Z","caller":"etcdserver/server.go:1","msg":"{message}"}}"#,
        clock(*second)
    )
}

fn log<'a>(lines: impl IntoIterator<Item = &'a Line>, form: &dyn Fn(&Line) -> String) -> String {
    let mut lines = Vec::from_iter(lines);
    lines.sort_by(|one, other| one.1.total_cmp(&other.1));
    lines.into_iter().map(|line| form(line) + "\n").collect()
}

fn files(lines: &[Line], form: &dyn Fn(&Line) -> String) -> Vec<String> {
    (0..3).map(|member| log(lines.iter().filter(|line| line.0 == member), form)).collect()
}

fn try_explain(files: &[impl AsRef<[u8]>]) -> Result<ClusterLogs, Error> {
    let mut reader = Reader::default();
    for (number, file) in files.iter().enumerate() {
        reader.read(&format!("file{number}.log"), &mut file.as_ref());
    }
    reader.explain(None)
}

fn explain(files: &[impl AsRef<[u8]>]) -> ClusterLogs {
    let logs = try_explain(files).unwrap();
    let text = logs.text(false);
    assert!(text.lines().all(|line| line.chars().count() <= 80) && text.lines().count() <= 66, "{text}");
    logs
}

/// The name of the cause, and those of its members.
fn blamed(logs: &ClusterLogs) -> String {
    let Some(cause) = logs.cause() else { return String::new() };
    cause.members.iter().fold(cause.cause.name().to_owned(), |text, &member| text + " " + &logs.members[member].name)
}

fn words(logs: &ClusterLogs) -> String {
    logs.text(true).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_slow_disk(logs: &ClusterLogs, form: &str) {
    let terms: Vec<_> = logs.elections.iter().map(|election| (election.term, election.leader)).collect();
    let found = (blamed(logs), logs.members.len(), terms, logs.cause().map(|cause| (cause.elections, cause.amount)));
    let wanted = ("slow-disk ash".to_owned(), 3, vec![(2, 0), (3, 1)], Some((1, 2_375_000)));
    assert_eq!(found, wanted, "{form}\n{}", logs.text(true));
    assert!((SECOND..2 * SECOND).contains(&logs.leaderless()), "{form}\n{}", logs.text(true));
}

#[test]
fn every_form_of_a_line_gives_the_same_verdict() {
    let rfc = |line: &Line| format!("2024-05-06T{}000Z", clock(line.1));
    let syslog =
        |line: &Line, shift: f64| format!("{} {} etcd[7{}]: ", &clock(line.1 + shift)[..8], NAMES[line.0], line.0);
    let quoted = |text: String| serde_json::to_string(&(text + "\n")).unwrap();
    type Form<'a> = &'a dyn Fn(&Line) -> String;
    let forms: [(&str, Form<'_>); 19] = [
        ("text", &text),
        ("JSON", &json),
        ("etcd 2.0", &|line| format!("2024/05/06 {} etcdserver: {}", &clock(line.1)[..8], line.2)),
        ("seconds", &|line| {
            format!(
                r#"{{"level":"info","ts":{},"caller":"raft/raft.go:1","msg":"{}"}}"#,
                1_714_996_800.0 + line.1,
                line.2
            )
        }),
        ("a zone", &|line| {
            json(&(line.0, line.1 + 3600.0 * line.0 as f64, line.2.clone())).replacen(
                "Z\"",
                &format!("+0{}00\"", line.0),
                1,
            )
        }),
        ("console", &|line| format!("{}\tinfo\tetcdserver/server.go:1\t{}\t{{\"n\": 1}}", rfc(line), line.2)),
        ("journald", &|line| format!("May  6 {}{}", syslog(line, 0.0), line.2)),
        ("journald in Chinese", &|line| format!("5月 06 {}{}", syslog(line, 0.0), line.2)),
        ("syslog in another zone", &|line| format!("May 06 {}{}", syslog(line, 7200.0), text(line))),
        ("RFC 5424", &|line| format!("<30>1 {} {} etcd 7{} - - {}", rfc(line), NAMES[line.0], line.0, line.2)),
        ("RFC 5424 with structured data", &|line| {
            let data = r#"[timeQuality tzKnown="1"][origin software="a \] b"]"#;
            format!("214 <30>1 {} {} 4f1c09 - ID7 {data} \u{feff}{}", rfc(line), NAMES[line.0], text(line))
        }),
        ("RFC 5424 without a priority", &|line| format!("{} {} etcd - - - {}", rfc(line), NAMES[line.0], json(line))),
        ("k3s", &|line| {
            let prefix = format!("May 06 {}", syslog(line, 0.0).replace("etcd", "k3s"));
            format!("{prefix}{}\n{prefix}E0506 12:00:00.000000 7 a.go:1] no space left on device", json(line))
        }),
        ("compose", &|line| format!("\x1b[3{}m{}_1  |\x1b[0m {}", line.0, NAMES[line.0], text(line))),
        ("CRI", &|line| format!("{} stderr F {}", rfc(line), json(line))),
        ("kubectl", &|line| format!("[pod/{}/etcd] {} {}\r", NAMES[line.0], rfc(line), text(line))),
        ("Docker", &|line| format!(r#"{{"log":{},"stream":"stderr","time":"{}"}}"#, quoted(json(line)), rfc(line))),
        ("journald's JSON", &|line| {
            let (micros, host) = (1_714_996_800e6 + line.1 * 1e6, NAMES[line.0]);
            format!(
                r#"{{"__REALTIME_TIMESTAMP":"{micros}","_HOSTNAME":"{host}","SYSLOG_IDENTIFIER":"etcd","MESSAGE":"{}"}}"#,
                line.2
            )
        }),
        ("zones that are not written", &|line| {
            text(&(line.0, line.1 + if line.0 == 0 { 8.0 * 3600.0 } else { 0.0 }, line.2.clone()))
        }),
    ];
    for (name, form) in forms {
        let files = files(&slow_disk(), form);
        assert_slow_disk(&explain(&files), name);
        assert_slow_disk(&explain(&[files.concat()]), &format!("{name}, joined"));
        if ["journald", "k3s", "compose", "kubectl", "journald's JSON"].contains(&name) || name.contains("5424") {
            assert_slow_disk(&explain(&[log(&slow_disk(), form)]), &format!("{name}, mixed"));
        }
    }
}

#[test]
fn files_may_be_packed_rotated_doubled_reversed_or_cut_off() {
    let plain = files(&slow_disk(), &json);
    let changed = |change: &dyn Fn(&String) -> Vec<u8>| explain(&plain.iter().map(change).collect::<Vec<_>>());
    let gzip = |log: &String| {
        let mut packed = GzEncoder::new(Vec::new(), Compression::default());
        packed.write_all(log.as_bytes()).unwrap();
        packed.finish().unwrap()
    };
    assert_slow_disk(&changed(&gzip), "gzip");
    let cut = changed(&|log| gzip(log)[..gzip(log).len() - 6].to_vec());
    assert_slow_disk(&cut, "gzip, cut off");
    assert!(words(&cut).contains("The rest of file0.log: it is cut off."), "{}", words(&cut));
    assert_slow_disk(&changed(&|log| log.as_bytes()[..log.len() - 3].to_vec()), "cut off");
    assert_slow_disk(
        &changed(&|log| log.lines().flat_map(|line| [line, "\n", line, "\n"]).collect::<String>().into()),
        "doubled lines",
    );
    assert_slow_disk(&changed(&|log| log.repeat(2).into()), "doubled");
    assert_slow_disk(
        &changed(&|log| log.lines().rev().flat_map(|line| [line, "\n"]).collect::<String>().into()),
        "reversed",
    );
    assert_slow_disk(
        &changed(&|log| format!("\u{feff}{log}").encode_utf16().flat_map(u16::to_le_bytes).collect()),
        "UTF-16",
    );
    let (old, new): (Vec<_>, Vec<_>) = slow_disk().into_iter().partition(|line| line.1 < 30.0);
    let (old, new) = (files(&old, &json), files(&new, &json));
    assert_slow_disk(&explain(&[new.clone(), old.clone()].concat()), "rotated");
    assert_slow_disk(&explain(&[0, 1, 2].map(|at| new[at].clone() + &old[at])), "rotated and joined");
}

#[test]
fn a_warning_that_caused_nothing_is_not_blamed() {
    let logs = explain(&files(&slow_disk(), &text));
    assert_eq!(
        Vec::from_iter(logs.verdict.harmless.iter().map(|finding| logs.troubles[finding.worst].cause)),
        [Cause::ClockDrift]
    );
    let json: serde_json::Value = serde_json::from_str(&logs.json()).unwrap();
    let proof = json["cause"]["evidence"]
        .as_array()
        .unwrap()
        .iter()
        .find(|proof| proof["text"].as_str().unwrap().contains("3.25s"))
        .unwrap();
    assert_eq!((&proof["file"], &proof["line"]), (&"file0.log".into(), &11.into()));

    // The slow disk is a follower's, an hour before the leader is killed.
    let crash = lines(&[
        (2, 100.0, "sync duration of 2s, expected less than 1s"),
        (2, 103.0, "sync duration of 2s, expected less than 1s"),
        (1, 3700.0, "lost the TCP streaming connection with peer $a (stream Message reader)"),
        (1, 3701.0, "raft.node: $b lost leader $a at term 3"),
        (0, 3720.0, "etcd Version: 3.4.1"),
    ]);
    assert_eq!(
        blamed(&explain(&files(&[bootstrap(), crash, election(3701.0, 3, 1, 2)].concat(), &text))),
        "member-crashed ash"
    );
    assert_eq!(blamed(&explain(&files(&bootstrap(), &text))), "");
}

#[test]
fn one_log_tells_a_stopped_leader_from_a_killed_one() {
    let seen_by_cedar = |closed: f64| {
        let lost = lines(&[
            (2, 60.0, "raft.node: $c lost leader $a at term 3"),
            (2, closed, "lost the TCP streaming connection with peer $a (stream Message reader)"),
            (2, 65.0, "peer $a became active"),
        ]);
        blamed(&explain(&files(&[bootstrap(), lost, election(60.0, 3, 1, 2)].concat(), &text)[2..]))
    };
    assert_eq!(seen_by_cedar(60.5), "");
    assert_eq!(seen_by_cedar(59.0), format!("member-unreachable {}", IDS[0]));
}

#[test]
fn a_clock_that_was_set_back_is_told_and_corrected() {
    let form =
        |line: &Line| json(&(line.0, line.1 - if line.0 == 0 && line.1 > 30.0 { 3600.0 } else { 0.0 }, line.2.clone()));
    let logs = explain(&files(&slow_disk(), &form));
    assert!(words(&logs).contains("The clock of ash was set back"), "{}", words(&logs));
    assert_eq!(blamed(&logs), "slow-disk ash");
}

#[test]
fn broken_rules_of_raft_are_found() {
    let after = |more: &[(usize, f64, &str)]| blamed(&explain(&files(&[slow_disk(), lines(more)].concat(), &text)));
    assert_eq!(after(&[(0, 61.0, "$a became leader at term 3")]), "two-leaders ash birch");
    let damaged = "raft.node: $a changed leader from $b to 1234567812345678 at term 3";
    assert_eq!(after(&[(0, 61.0, damaged)]), "slow-disk ash");
    let restart = (2, 200.0, "restarting member $c in cluster 77aa77aa77aa77aa at commit index 9");
    assert_eq!(after(&[restart, (2, 200.1, "$c became follower at term 2")]), "lost-writes cedar");
    let ballot = |vote: &str| {
        format!("$c [logterm: 3, index: 9, vote: {vote}] cast MsgPreVote for $a [logterm: 3, index: 9] at term 3")
    };
    assert_eq!(
        after(&[restart, (2, 200.1, "$c became follower at term 3"), (2, 201.0, &ballot("0"))]),
        "lost-writes cedar"
    );
    assert_eq!(
        after(&[restart, (2, 200.1, "$c became follower at term 3"), (2, 201.0, &ballot("$b"))]),
        "slow-disk ash"
    );
    // A term is logged before it is written, so a crash may lose the last one.
    assert_eq!(
        after(&[(2, 199.0, "$c became candidate at term 4"), restart, (2, 200.1, "$c became follower at term 3")]),
        "slow-disk ash"
    );
}

#[test]
fn short_excerpts_of_one_member_get_a_verdict() {
    let campaigns = [0, 2, 3]
        .map(|second| format!("raft2024/05/06 12:00:0{second} INFO: $a is starting a new election at term 1{second}\n"))
        .concat();
    for (excerpt, cause) in [
        (
            "panic: tocommit(900) is out of range [lastIndex(3)]. Was the raft log corrupted, truncated, or lost?",
            "wiped-member",
        ),
        (
            "panic: tocommit(900) is out of range [lastIndex(897)]. Was the raft log corrupted, truncated, or lost?",
            "lost-writes",
        ),
        (
            r#"{"level":"fatal","ts":1714996800.5,"caller":"etcdmain/etcd.go:1","msg":"discovery failed","error":"member $a has already been bootstrapped"}"#,
            "wiped-member",
        ),
        (
            "2024-05-06 12:00:00.000000 C | etcdserver: raft save state and entries error: write 0.wal: no space left on device",
            "disk-full",
        ),
        (
            "2024-05-06 12:00:00.000000 C | etcdmain: listen tcp 192.0.2.1:2380: bind: address already in use",
            "bad-configuration",
        ),
        ("panic: freepages: failed to get all reachable pages (page 7: multiple references)", "corrupt-data"),
        (
            "May  6 12:00:00 db1 etcd[7]: request cluster ID mismatch (got 11aa11aa11aa want 77aa77aa77aa)",
            "foreign-cluster",
        ),
        ("May  6 12:00:00 db1 etcd[7]: alarm NOSPACE raised by peer $b", "quota-full"),
        (
            "May  6 12:00:00 db1 etcd[7]: health check for peer $b could not connect: dial tcp 192.0.2.2:2380: connect: connection refused",
            "member-down",
        ),
        (
            "May  6 12:00:00 db1 etcd[7]: health check for peer $b could not connect: dial tcp 192.0.2.2:2380: i/o timeout",
            "member-unreachable",
        ),
        (
            "May  6 12:00:00 db1 etcd[7]: health check for peer $b could not connect: x509: certificate has expired or is not yet valid",
            "tls-failure",
        ),
        ("May  6 12:00:00 db1 etcd[7]: the clock difference against peer $b is too high [8h0m2s > 1s]", "clock-drift"),
        (
            "May  6 12:00:00 db1 etcd[7]: failed to send out heartbeat on time (exceeded the 100ms timeout for 340ms)",
            "overload",
        ),
        ("May  6 12:00:00 db1 etcd[7]: the member has been permanently removed from the cluster", "removed-member"),
        ("May  6 12:00:00 db1 kernel: Out of memory: Killed process 7 (etcd) total-vm:1kB", "out-of-memory"),
        (&campaigns, "lost-majority"),
        // A key is not a message.
        (
            r#"2024-05-06 12:00:00.000000 W | etcdserver: request "put:<key:\"slow fdatasync\">" with result "" took too long (2s) to execute"#,
            "overload",
        ),
    ] {
        let logs = explain(&[&lines(&[(0, 0.0, excerpt)])[0].2]);
        assert_eq!(logs.cause().map(|cause| cause.cause.name()), Some(cause), "{excerpt}\n{}", logs.text(true));
        assert!(!logs.cause().unwrap().proofs.is_empty(), "{excerpt}");
    }
}

#[test]
fn what_is_no_log_gets_a_clear_sentence() {
    let other = "{\"level\":\"fatal\",\"ts\":1714996800,\"caller\":\"web/main.go:1\",\"msg\":\"no space left on device\"}\npanic: oops\n";
    for (file, sentence) in [
        (&b""[..], "file0.log is empty"),
        (other.as_bytes(), "file0.log has no line that etcd or Quorate writes (2 read)"),
        (b"\x28\xb5\x2f\xfd....", "cannot read file0.log: it is compressed with zstd"),
    ] {
        let error = try_explain(&[file]).unwrap_err().to_string();
        assert!(error.starts_with(sentence), "{error}");
    }
}

#[test]
fn of_two_clusters_one_is_explained_and_the_other_is_named() {
    let other = files(&bootstrap(), &|line| text(line).replace("a1", "d4").replace("b2", "e5").replace("77aa", "88bb"));
    let heap = [files(&slow_disk(), &text), other[..2].to_vec()].concat();
    let logs = explain(&heap);
    assert_slow_disk(&logs, "two clusters");
    assert!(words(&logs).contains("another cluster, 88bb88bb88bb88bb"), "{}", words(&logs));
    let mut reader = Reader::default();
    heap.iter().for_each(|file| reader.read("etcd.log", &mut file.as_bytes()));
    assert_eq!(blamed(&reader.explain(Some(0x88bb_88bb_88bb_88bb)).unwrap()), "");
}

#[test]
fn a_huge_line_is_skipped_and_listed_harmlessly() {
    let log = log(&slow_disk()[..], &|line| format!("{} | {}", NAMES[line.0], text(line)));
    let mut source =
        b"\x1b]0;title\x07".chain(std::io::repeat(b'x').take(20 << 20)).chain(&b"\n"[..]).chain(log.as_bytes());
    let mut listed = Vec::new();
    let mut list = |_: &str, number, line: &str| listed.push((number, line[..24].to_owned()));
    let mut reader = Reader::listing(&mut list);
    reader.read("all.log", &mut source);
    assert_slow_disk(&reader.explain(None).unwrap(), "a huge line");
    assert_eq!(listed, [(1, r"\u{1b}]0;title\u{7}xxxxx".to_owned())]);
}

#[test]
fn control_characters_are_escaped_and_anonymous_lines_have_no_names() {
    let error =
        r"dial tcp db.example.org:2380 192.0.2.7 lookup vault \u001b]0;x\u0007 \u202e /srv/keys: connection refused";
    let line = format!(
        r#"{{"level":"warn","ts":1714996800,"caller":"rafthttp/a.go:1","msg":"prober detected unhealthy status","remote-peer-id":"{}","error":"{error}"}}"#,
        IDS[1]
    );
    let logs = explain(&[line]);
    assert!(!logs.text(true).contains(['\x1b', '\x07', '\u{202e}']) && logs.text(true).contains("example.org"));
    let anonymous = logs.anonymous_line(logs.cause().unwrap().proofs[0], &|_| "m2".to_owned());
    assert!(
        anonymous.starts_with("prober detected unhealthy status remote-peer-id=m2 error=dial tcp …"),
        "{anonymous}"
    );
    assert!(
        ["example", "192", "vault", "srv", "keys", "b2b2"].iter().all(|name| !anonymous.contains(name)),
        "{anonymous}"
    );
}
