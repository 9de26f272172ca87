//! A cause needs evidence that overlaps the harm in time and can produce it. Harm is measured, and never assumed.

use super::stalls::{alive, late, waited};
use super::verdicts::{alone, assert_says, logs_with};
use super::*;

/// `times` lines, `step` seconds apart.
fn every(from: f64, step: f64, times: u16, line: impl Fn(f64) -> Line) -> Vec<Line> {
    (0..times).map(|at| line(from + step * f64::from(at))).collect()
}

/// Requests of 0.9 s from second 100 to second 218.
fn slowness(member: usize) -> Vec<Line> {
    every(100.0, 2.0, 60, |at| waited(member, at, 0.9))
}

fn synced(member: usize, second: f64, took: f64) -> Line {
    (member, second, format!("sync duration of {took}s, expected less than 1s"))
}

fn read(second: f64, took: f64, result: &str) -> Line {
    (0, second, format!(r#"range request "key:\"/pods/a\" " with result "{result}" took too long ({took}s)"#))
}

fn skew() -> Vec<Line> {
    lines(&[(2, 30.0, "the clock difference against peer $a is too high [1.2s > 1s]")])
}

/// birch replaces ash, which runs and sees that.
fn deposed(second: f64) -> Vec<Line> {
    let seen = lines(&[
        (1, second, "raft.node: $b lost leader $a at term 3"),
        (0, second + 0.04, "raft.node: $a changed leader from $a to $b at term 3"),
    ]);
    [seen, election(second, 3, 1, 2)].concat()
}

#[test]
fn slowness_outweighs_the_warnings_that_cannot_have_caused_it() {
    let standing = |message: &str| every(10.0, 10.0, 30, |at| (2, at, message.to_owned()));
    for warnings in [
        skew(),
        standing("invalid auth token: abc"),
        standing("rejected connection (tls: first record does not look like a TLS handshake)"),
        vec![synced(0, 20.0, 1.1), synced(0, 30.0, 1.1)],
    ] {
        assert_eq!(blamed(&logs_with([slowness(0), warnings].concat())), "overload ash");
    }
    let syncs = every(100.0, 20.0, 6, |at| synced(0, at, 1.5));
    assert_eq!(blamed(&logs_with([slowness(0), syncs, skew()].concat())), "slow-disk ash");
    let round_trips = every(100.0, 20.0, 6, |at| (0, at, format!("prober found high round-trip time {} 0.8s", IDS[1])));
    let form = |line: &Line| json(line).replace(" 0.8s\"", "\",\"rtt\":\"0.8s\"");
    assert_eq!(blamed(&explain(&files(&[bootstrap(), slowness(0), round_trips].concat(), &form))), "slow-network");
}

#[test]
fn syncs_do_not_explain_a_far_longer_pause() {
    let with = |pause: f64| {
        let lines = vec![synced(0, 100.0, 2.1), synced(0, 103.0, 2.8), late(103.0, pause), waited(0, 103.0, 5.0)];
        blamed(&logs_with(lines))
    };
    assert_eq!((with(2.8).as_str(), with(16.0).as_str()), ("slow-disk ash", "overload ash"));
}

#[test]
fn a_slow_follower_explains_only_the_election_that_it_overlaps() {
    let with = |more: Vec<Line>| blamed(&logs_with([more, deposed(100.0)].concat()));
    assert_eq!(with(vec![synced(1, 95.0, 1.1)]), "unknown ash");
    assert_eq!(with(vec![synced(1, 99.9, 1.1)]), "slow-disk birch");
    let defragmented = lines(&[(1, 93.0, "starting defragment"), (1, 95.5, "finished defragment")]);
    assert_eq!(with([defragmented, vec![late(100.5, 0.9)]].concat()), "overload ash");
    let fall = lines(&[(0, 99.0, "$a stepped down to follower since quorum is not active")]);
    assert_eq!(with([fall, vec![synced(2, 95.0, 1.1)]].concat()), "unknown ash");
}

#[test]
fn timeouts_alone_explain_no_election() {
    let timeout = lines(&[(1, 99.9, "timed out waiting for read index response")]);
    assert_eq!(blamed(&logs_with([timeout, deposed(100.0)].concat())), "unknown ash");
}

#[test]
fn an_error_that_the_process_outlives_is_not_its_end() {
    let error = lines(&[(1, 60.0, "failed to find database snapshot file")]);
    assert_says(&logs_with([error.clone(), alive(90.0)].concat()), &["no fault was found"], &["birch is down"]);
    let fatal = |line: &Line| if line.1 == 60.0 { text(line).replace(" I | ", " C | ") } else { text(line) };
    let texts = files(&[bootstrap(), error.clone(), alive(90.0)].concat(), &fatal);
    assert_eq!(blamed(&explain(&texts)), "corrupt-data birch");
    // This line is the first of the next process.
    let restart = lines(&[(1, 90.5, "etcd Version: 3.4.1")]);
    assert_eq!(blamed(&logs_with([error, alive(90.0), restart].concat())), "corrupt-data birch");
    let mistyped = lines(&[(1, 60.0, "reject downgrade request: invalid downgrade target version")]);
    assert_eq!(blamed(&logs_with(mistyped)), "");
}

#[test]
fn an_old_blip_does_not_outweigh_an_outage() {
    let outage = [every(9000.0, 8.0, 3, |at| synced(0, at, 7.0)), deposed(9014.0)].concat();
    let tokens = every(130.0, 100.0, 29, |at| (2, at, "invalid auth token: abc".to_owned()));
    for blip in [
        lines(&[(2, 100.0, "accept4: too many open files")]),
        [lines(&[(2, 100.0, "deleted a user")]), tokens].concat(),
    ] {
        assert_eq!(blamed(&logs_with([blip, outage.clone()].concat())), "slow-disk ash");
    }
}

#[test]
fn a_large_read_is_blamed_only_if_its_size_explains_the_wait() {
    let (small, huge) = ("count:9 size:6000000", "count:9 size:1900000000");
    let with = |result, more: Vec<Line>| logs_with([vec![read(120.0, 45.0, result)], alive(110.0), more].concat());
    assert_says(
        &with(small, Vec::new()),
        &["Cause unknown", "stall for at least 45 s: unexplained", "up to 6 MB"],
        &[],
    );
    assert_says(&with(huge, Vec::new()), &["Likely cause: expensive range", "waited for up to 45 s"], &[]);
    assert_eq!(blamed(&with(small, deposed(100.0))), "overload ash");
    let list = |size: &str, at, took| read(at, took, &format!("count:9 size:{size}000000"));
    let verdict = |reads: Vec<Line>| blamed(&logs_with([reads, alive(110.0)].concat()));
    assert_eq!(verdict(vec![list("30", 120.0, 2.0)]), "overload ash");
    assert_eq!(verdict(vec![list("40", 120.0, 0.15)]), "");
    let piled_up = every(120.0, 0.01, 5, |at| list("30", at, 2.0));
    assert_eq!(verdict(piled_up.clone()), "large-reads ash");
    assert_eq!(verdict([vec![list("30", 100.0, 0.11)], piled_up].concat()), "overload ash");
    let lists = every(20.0, 30.0, 9, |at| read(at, 0.2, small));
    assert_eq!(blamed(&logs_with([lists, deposed(100.0)].concat())), "unknown ash");
}

#[test]
fn a_missing_file_is_no_wrong_configuration_once_the_member_has_served() {
    let error = "save snapshot error: open /d/member/snap/1.snap: no such file or directory";
    let form = |line: &Line| if line.2 == error { text(line).replace(" I | ", " C | ") } else { text(line) };
    let logs = explain(&files(&[bootstrap(), alive(50.0), vec![(0, 60.0, error.to_owned())]].concat(), &form));
    assert_says(&logs, &["Cause unknown", "ash exited with an error", "1.snap"], &["refused to start"]);
}

#[test]
fn an_entry_that_cannot_be_decoded_proves_no_corruption() {
    let stop = lines(&[(0, 60.0, "received terminated signal, shutting down..."), (0, 61.0, "etcd Version: 3.7.1")]);
    let mut texts = files(&[bootstrap(), stop].concat(), &text);
    texts[0] += "panic: unmarshal should never fail (proto: cannot parse invalid wire-format data)\n";
    assert_says(&explain(&texts), &["could not decode", "another version"], &["data corruption"]);
}

#[test]
fn the_fields_of_a_line_outweigh_its_message() {
    let with = |line: &str| super::healing::logs_with(every(60.0, 1.0, 9, |at| (0, at, line.to_owned())));
    let mismatch =
        r#"request cluster ID mismatch|"local-member-cluster-id":"77aa77aa77aa77aa","remote-peer-cluster-id""#;
    assert_says(&with(&format!(r#"{mismatch}:"""#)), &["Cause unknown", "a proxy"], &["member of another cluster"]);
    assert_says(&with(&format!(r#"{mismatch}:"1234567812345678""#)), &["member of another cluster"], &["a proxy"]);
    let refused = with(r#"failed to read WAL, cannot be repaired|"error":"operation not permitted""#);
    assert_says(&refused, &["exited with an error"], &["are damaged"]);
}

#[test]
fn failed_or_slow_requests_are_never_called_harmless() {
    let failed = every(100.0, 0.1, 90, |at| read(at, 0.45, "error:context deadline exceeded"));
    assert_says(&logs_with([failed, alive(300.0)].concat()), &["Cause unknown", "90 timeouts"], &["Not the cause"]);
    let retries = every(100.5, 0.5, 13, |at| (1, at, "waiting for ReadIndex response took too long".to_owned()));
    let logs = logs_with([vec![waited(1, 100.0, 0.12)], retries, alive(300.0)].concat());
    assert_says(&logs, &["1 slow-request warning (up to 120 ms) and 13 timeouts"], &["Not the cause"]);
}

#[test]
fn clock_skew_is_not_excused_beside_a_refused_certificate() {
    let refused = every(100.0, 2.0, 30, |at| (0, at, "rejected connection (x509: now is before 2025)".to_owned()));
    let said = ["Likely cause: failed TLS", "Not judged, 12:00:30: The clock of cedar"];
    assert_says(&logs_with([skew(), refused.clone()].concat()), &said, &["Not the cause"]);
    let hours = lines(&[(2, 30.0, "the clock difference against peer $a is too high [2h0m0s > 1s]")]);
    assert_says(&logs_with([hours, refused].concat()), &["Likely cause: clock skew"], &["Not the cause"]);
}

#[test]
fn a_short_fault_does_not_explain_a_long_stall() {
    let restart = lines(&[
        (2, 100.0, "Killed process 7 (etcd)"),
        (2, 100.1, "etcd Version: 3.4.1"),
        (2, 101.0, "raft.node: $c elected leader $a at term 2"),
    ]);
    let stall =
        |times| blamed(&logs_with([restart.clone(), every(104.0, 6.0, times, |at| waited(0, at, 6.1))].concat()));
    assert_eq!((stall(1), stall(20)), ("overload ash".to_owned(), "overload ash".to_owned()));
    assert_eq!(blamed(&logs_with(restart)), "out-of-memory cedar");
    let killed = lines(&[(0, 100.0, "etcd.service: Main process exited, code=killed, status=9/KILL")]);
    let waits = every(106.5, 6.0, 20, |at| waited(1, at, 6.1));
    assert_eq!(blamed(&logs_with([killed, election(101.0, 3, 1, 2), waits].concat())), "overload birch");
}

/// Each request for a vote arrives when the next one is sent, so it looks prompt unless its term is read.
#[test]
fn a_vote_that_is_as_late_as_the_next_campaign_shows_a_slow_network() {
    let round = |(own, other): (usize, usize), term: u32| {
        let (at, id, peer) = (54.0 + 2.0 * f64::from(term), IDS[own], IDS[other]);
        [
            (own, at, format!("{id} is starting a new election at term {}", term - 1)),
            (own, at, format!("{id} became candidate at term {term}")),
            (other, at + 2.0, format!("{peer} [logterm: 2, vote: {peer}] rejected MsgVote from {id} at term {term}")),
        ]
    };
    let rounds = (3..12).flat_map(|term| [round((1, 2), term), round((2, 1), term)]).flatten().collect();
    assert_says(&logs_with(rounds), &["Likely cause: high network latency", "took about 2.0 s"], &[]);
}

#[test]
fn many_lines_without_times_are_not_all_compared_with_each_other() {
    let campaigns =
        |id| String::from_iter((2..8000).map(|term| format!("{id} is starting a new election at term {term}\n")));
    let began = std::time::Instant::now();
    assert_says(&explain(&[campaigns(IDS[0]), campaigns(IDS[1])]), &["Cause unknown"], &[]);
    assert!(began.elapsed().as_secs() < 20, "it took {:?}", began.elapsed());
}

#[test]
fn the_largest_term_after_a_start_breaks_no_rule() {
    let start =
        lines(&[(0, 49.0, "etcd Version: 3.4.1"), (0, 50.0, "$a became follower at term 18446744073709551615")]);
    assert_says(&logs_with(start), &["no line shows a violation"], &[]);
}

#[test]
fn refusals_end_when_authentication_is_disabled() {
    let refused = every(61.0, 0.1, 120, |at| (0, at, "invalid auth token".to_owned()));
    let log = [lines(&[(0, 60.0, "enabled authentication")]), refused].concat();
    assert_says(&logs_with(log.clone()), &["lately refused the"], &[]);
    let disabled = lines(&[(0, 73.0, "disabled authentication")]);
    assert_says(&logs_with([log, disabled].concat()), &["failed authentication"], &["lately refused"]);
}

#[test]
fn a_failed_handshake_gets_the_advice_for_its_error() {
    for (error, advice) in [
        ("tls: private key does not match public key", "Install the key"),
        ("tls: client offered only unsupported versions: [303]", "--tls-min-version"),
        ("open /etc/s.crt: no such file or directory", "Put the file back"),
        ("client certificate authentication failed", "--peer-cert-allowed-cn"),
    ] {
        let refused = every(60.0, 0.1, 121, |at| (0, at, format!("rejected connection ({error})")));
        assert_says(&logs_with(refused), &["12:01:00 to 12:01:12", advice], &["expiry"]);
    }
}

#[test]
fn a_forced_member_leads_alone_when_the_others_exit_as_removed() {
    let forced = lines(&[
        (0, 60.0, "forcing restart of member $a in cluster 77aa77aa77aa77aa at commit index 9"),
        (0, 60.1, "removed member $b from cluster 77aa77aa77aa77aa"),
        (0, 60.1, "removed member $c from cluster 77aa77aa77aa77aa"),
        (1, 60.5, "the member has been permanently removed from the cluster"),
        (2, 60.5, "the member has been permanently removed from the cluster"),
        (0, 61.0, "$a became leader at term 3"),
        (0, 61.0, "raft.node: $a elected leader $a at term 3"),
    ]);
    assert_says(
        &explain(&files(&[bootstrap(), forced].concat(), &text)),
        &["is up", "a forced new cluster"],
        &["DOWN"],
    );
}

#[test]
fn a_removal_that_most_members_believe_and_none_has_logged_is_not_blamed() {
    let exits = [0, 1, 2].map(|member| (member, 60.0, "the member has been permanently removed from the cluster"));
    let logs = explain(&files(&[bootstrap(), lines(&exits)].concat(), &text));
    assert_says(&logs, &["Cause unknown", "HTTP_PROXY"], &["Keep it stopped"]);
}

#[test]
fn an_error_of_the_system_is_named_without_a_guess_at_its_reason() {
    for (error, said) in [
        ("cannot open database at /data/db (cannot allocate memory)", "a refused request for memory"),
        ("listen tcp 192.0.2.1:2380: bind: cannot assign requested address", "does not have that address"),
    ] {
        let logs = explain(&[format!("2024-05-06 12:00:00.000000 C | etcdmain: {error}")]);
        assert_says(&logs, &[said], &["OOM", "is killed"]);
    }
}

/// cedar is stopped, and starts again at second 62 with these lines.
fn restarted(start: &[(usize, f64, &str)]) -> Vec<Line> {
    let stop = [(2, 60.0, "received terminated signal, shutting down..."), (2, 62.0, "etcd Version: 3.4.1")];
    lines(&[&stop, start].concat())
}

#[test]
fn a_member_that_looks_in_another_directory_has_lost_no_data() {
    let with = |directory| {
        let start = [(2, 62.1, directory), (2, 62.2, "starting member $c in cluster 77aa77aa77aa77aa")];
        logs_with([lines(&[(2, 0.1, "data dir = /old")]), restarted(&start), alive(90.0)].concat())
    };
    assert_says(&with("data dir = /new"), &["another data directory", "was /old before"], &["member remove"]);
    assert_says(&with("data dir = /old/"), &["a missing WAL", "member remove"], &["another data directory"]);
    let broken = lines(&[(2, 0.1, "data dir = /old"), (2, 59.0, "walpb: crc mismatch")]);
    let start = restarted(&[(2, 62.1, "data dir = /new"), (2, 62.2, "starting member $c in cluster 77aa77aa77aa77aa")]);
    assert_says(&logs_with([broken, start, alive(90.0)].concat()), &[], &["was /old before"]);
}

#[test]
fn a_member_that_bootstraps_another_cluster_does_not_lead_this_one() {
    let start = [
        (2, 62.2, "starting member $c in cluster 1234567812345678"),
        (2, 62.3, "$c became follower at term 1"),
        (2, 63.0, "$c became leader at term 2"),
    ];
    assert_says(&logs_with([restarted(&start), alive(90.0)].concat()), &["ash leads."], &["cedar leads"]);
}

#[test]
fn a_restart_explains_the_warnings_just_after_it() {
    let with = |step| {
        let start = restarted(&[(2, 62.2, "restarting member $c in cluster 77aa77aa77aa77aa")]);
        let warnings = every(63.0, step, 30, |at| (0, at, "cannot sign".to_owned()));
        let form = |line: &Line| text(line).replace(" I | etcdserver: cannot", " W | etcdserver: cannot");
        explain(&files(&[bootstrap(), start, warnings, alive(71.0)].concat(), &form))
    };
    assert_says(&with(0.1), &["no fault was found"], &[]);
}

#[test]
fn a_stack_dump_shows_the_signal_that_ended_a_member() {
    let mut texts = files(&[bootstrap(), alive(50.0)].concat(), &text);
    texts[2] += "SIGQUIT: quit\nPC=0x4723a1 m=0 sigcode=0\n";
    assert_says(&explain(&texts), &["cedar was killed", "SIGQUIT"], &["without a log line"]);
}

#[test]
fn a_start_under_a_wrong_name_is_no_further_member() {
    let start = [(2, 62.1, "name = host7"), (2, 62.2, "couldn't find local name \"host7\" in the initial cluster")];
    let logs = logs_with([restarted(&start), alive(61.0)].concat());
    assert_eq!((blamed(&logs), logs.members.len()), ("bad-configuration cedar".to_owned(), 3));
}

#[test]
fn members_that_start_as_another_cluster_are_not_just_stopped() {
    let anew = |at: usize| {
        [
            (at, 60.0, "received terminated signal, shutting down...".to_owned()),
            (at, 62.0, "etcd Version: 3.4.1".to_owned()),
            (at, 62.2, "restarting member 8e9e05c52164694d in cluster cdf818194e3a8c32".to_owned()),
        ]
    };
    assert_says(&logs_with((0..3).flat_map(anew).collect()), &["a restart as another cluster"], &["are stopped"]);
}

#[test]
fn refused_connections_are_no_partition() {
    let with = |error: &str| {
        let probe = format!("health check for peer {} could not connect: dial tcp: {error}", IDS[2]);
        let probes = [0, 1].map(|by| every(61.0, 5.0, 4, |at| (by, at, probe.clone()))).concat();
        logs_with([alone(2, 60.0), probes, alive(70.0), alive(90.0)].concat())
    };
    assert_says(&with("i/o timeout"), &["a network partition"], &[]);
    assert_says(&with("connection refused"), &["--listen-peer-urls"], &["a network partition"]);
}

#[test]
fn a_panic_after_a_defragmentation_without_room_is_a_full_disk() {
    let with = |error: &str| {
        let failed = vec![(2, 55.0, format!("failed to defragment the storage backend (write db.tmp.1: {error})"))];
        let mut texts = files(&[bootstrap(), alive(50.0), failed].concat(), &text);
        texts[2] += "panic: runtime error: invalid memory address or nil pointer dereference\n";
        explain(&texts)
    };
    assert_says(
        &with("no space left on device"),
        &["Likely cause: a full disk", "cedar panicked"],
        &["is defragmented"],
    );
    assert_says(&with("timeout"), &["a panic"], &["a full disk"]);
}

#[test]
fn a_server_that_closes_before_a_fatal_line_has_got_no_signal() {
    let start =
        restarted(&[(2, 62.2, "restarting member $c in cluster 77aa77aa77aa77aa"), (2, 62.3, "closing etcd server")]);
    let lines = [bootstrap(), start, vec![(2, 62.4, "no key for the metrics".to_owned())], alive(61.0)].concat();
    let form = |line: &Line| text(line).replace(" I | etcdserver: no key", " C | etcdserver: no key");
    assert_says(&explain(&files(&lines, &form)), &["cedar exited with an error", "no key for the metrics"], &[]);
}

#[test]
fn a_crashed_leader_is_gone_when_its_streams_close_and_its_new_election_is_unplanned() {
    let crash = lines(&[
        (1, 55.0, "health check for peer $a could not connect: dial tcp: connection refused"),
        (1, 60.0, "lost the TCP streaming connection with peer $a (stream Message reader)"),
        (1, 60.0, "failed to read $a on stream Message (unexpected EOF)"),
        (0, 60.5, "etcd Version: 3.4.1"),
        (0, 60.6, "restarting member $a in cluster 77aa77aa77aa77aa"),
    ]);
    let logs = logs_with([crash, election(61.5, 3, 0, 1), alive(90.0)].concat());
    assert_says(&logs, &["1 unplanned", "12:01:00 ash is gone"], &["12:00:55 ash is gone"]);
}
