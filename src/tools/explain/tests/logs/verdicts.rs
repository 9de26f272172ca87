//! What an answer says, and what it must not say.

use super::*;

pub fn logs_with(more: Vec<Line>) -> ClusterLogs {
    explain(&files(&[bootstrap(), more].concat(), &text))
}

#[track_caller]
pub fn assert_says(logs: &ClusterLogs, said: &[&str], unsaid: &[&str]) {
    let words = words(logs);
    let is_right = said.iter().all(|part| words.contains(part)) && !unsaid.iter().any(|part| words.contains(part));
    assert!(is_right, "wanted {said:?} and not {unsaid:?} in\n{}", logs.text(true));
}

/// `member` campaigns in vain for some seconds.
pub fn alone(member: usize, from: f64) -> Vec<Line> {
    let line =
        |at: u8| (member, from + f64::from(at) * 1.5, format!("{} is starting a new election at term 2", IDS[member]));
    (0..8).map(line).collect()
}

fn start(member: usize, second: f64, term: u64) -> Vec<Line> {
    vec![
        (member, second, "etcd Version: 3.4.1".to_owned()),
        (
            member,
            second + 0.1,
            format!("restarting member {} in cluster 77aa77aa77aa77aa at commit index 9", IDS[member]),
        ),
        (member, second + 0.2, format!("{} became follower at term {term}", IDS[member])),
    ]
}

/// A quota alarm is repaired. Six days later, ash and birch are killed.
fn week() -> Vec<String> {
    let quota = lines(&[(0, 60.0, "alarm NOSPACE raised by peer $a"), (0, 3000.0, "alarm disarmed")]);
    let killed =
        [0, 1].map(|at| (at, 9000.0, "etcd.service: Main process exited, code=killed, status=9/KILL".to_owned()));
    let form = |line: &Line| if line.1 > 8000.0 { text(line).replace("05-06", "05-12") } else { text(line) };
    files(&[bootstrap(), quota, killed.to_vec(), alone(2, 9001.0)].concat(), &form)
}

#[test]
fn an_old_incident_does_not_hide_that_the_cluster_is_down() {
    let logs = explain(&week());
    assert!(
        logs.text(false).starts_with("At the end of the logs the cluster is DOWN. ash and birch are down."),
        "{}",
        words(&logs)
    );
    let causes = Vec::from_iter(logs.incidents.iter().map(|incident| logs.troubles[incident.cause.worst].cause));
    assert_eq!(
        (blamed(&logs), causes),
        ("lost-majority ash birch".to_owned(), vec![Cause::LostMajority, Cause::QuotaFull])
    );
    assert_says(&logs, &["start cedar with --force-new-cluster", "Earlier: an exceeded space quota"], &[]);
    assert!(logs.page().summary.contains("What to do: Bring ash and birch back"), "{}", logs.page().summary);
}

#[test]
fn since_and_until_choose_an_incident() {
    let within = |since: &str, until: &str| {
        let mut reader = Reader::default();
        reader.limit(since.parse().ok(), until.parse().ok());
        week().iter().for_each(|file| reader.read("etcd.log", &mut file.as_bytes()));
        reader.explain(None).map(|logs| (blamed(&logs), logs.incidents.len())).map_err(|error| error.to_string())
    };
    for since in ["2h", "1d", "14:00", "2024-05-12", "2024-05-12T16:00:00+02:00", "May 12 14:00"] {
        assert_eq!(within(since, ""), Ok(("lost-majority ash birch".to_owned(), 1)), "{since}");
    }
    assert_eq!(within("", "2024-05-06 13:00"), Ok(("quota-full".to_owned(), 1)));
    assert!(within("2025-01-01", "").unwrap_err().starts_with("no line lies in the time"));
    for wrong in ["yesterday", "2h ago", "25:00", "7", "2024-13-01", "5 mins"] {
        assert!(wrong.parse::<quorate_explain::When>().is_err(), "{wrong}");
    }
}

#[test]
fn a_name_that_does_not_resolve_is_no_cut_network() {
    let error = "dial tcp: lookup birch.etcd.svc on 192.0.2.10:53: read: connection refused";
    let probes = (0..6).map(|at| {
        (2, 60.0 + 5.0 * f64::from(at), format!("health check for peer {} could not connect: {error}", IDS[1]))
    });
    let others = [0, 1].map(|at| (at, 90.0, "compacted raft log at 9".to_owned()));
    let logs = logs_with([probes.collect(), others.to_vec(), alone(2, 60.0)].concat());
    assert_says(
        &logs,
        &["Likely cause: a DNS failure", "the DNS server 192.0.2.10:53 gives no response"],
        &["partitioned from ash and birch"],
    );

    let probe = |by: usize, about: usize, at: u8| {
        let error = format!("dial tcp: lookup {}.etcd.svc on 192.0.2.10:53: no such host", NAMES[about]);
        (by, 60.0 + 5.0 * f64::from(at), format!("health check for peer {} could not connect: {error}", IDS[about]))
    };
    let logs = logs_with(
        (0..6)
            .flat_map(|at| [probe(0, 2, at), probe(1, 2, at), (2, 60.0 + f64::from(at) * 5.0, "compacted".to_owned())])
            .collect(),
    );
    assert_eq!(blamed(&logs), "unresolved-name cedar");
    assert_says(&logs, &["The name cedar.etcd.svc does not resolve"], &["firewall"]);
}

#[test]
fn a_member_that_is_stopped_after_each_start_is_an_incident() {
    let life =
        |at: f64| [start(2, at, 2), lines(&[(2, at + 8.0, "received terminated signal, shutting down...")])].concat();
    let stop = lines(&[(2, 50.0, "received terminated signal, shutting down...")]);
    let logs = logs_with([stop.clone(), life(60.0), life(90.0), life(150.0)].concat());
    assert_eq!(blamed(&logs), "restart-loop cedar");
    assert_says(&logs, &["kubelet", "cedar is stopped"], &["no fault was found"]);
    assert_eq!(blamed(&logs_with([stop, start(2, 55.0, 2)].concat())), "");
}

#[test]
fn starts_that_die_of_a_flag_get_no_forced_cluster() {
    let stops = [0, 1].map(|at| (at, 60.0, "received terminated signal, shutting down...".to_owned()));
    let mut texts = files(&[bootstrap(), stops.to_vec(), alone(2, 61.0)].concat(), &text);
    texts[..2]
        .iter_mut()
        .for_each(|log| *log += &"flag provided but not defined: -enable-v2\nUsage:\n\n  etcd [flags]\n".repeat(3));
    let logs = explain(&texts);
    assert_eq!(blamed(&logs), "bad-configuration ash");
    assert_says(&logs, &["is DOWN", "no flag --enable-v2"], &["force-new-cluster"]);
}

#[test]
fn a_start_that_dies_of_a_value_names_the_flag() {
    for error in [
        r#"invalid value "8GB" for flag -size: parse error"#,
        r#"invalid boolean value "yes" for -size: parse error"#,
        "flag needs an argument: -size",
    ] {
        let stop = lines(&[(0, 60.0, "received terminated signal, shutting down...")]);
        let mut texts = files(&[bootstrap(), stop].concat(), &text);
        texts[0] += &format!("{error}\nUsage:\n");
        assert_says(&explain(&texts), &["--size has no valid value", error], &[]);
    }
}

#[test]
fn an_exit_shows_its_last_lines_and_no_guess() {
    let mut texts =
        files(&[bootstrap(), start(2, 60.0, 2), lines(&[(2, 61.0, "polishing the widget")])].concat(), &text);
    let before = texts[2].clone();
    let stack = "panic: runtime error: index out of range [3]\n\ngoroutine 1 [running]:\ngo.etcd.io/etcd/server/v3/lease.(*lessor).Grant(0x0)\n";
    texts[2] += stack;
    let said = ["cedar panicked in lease.(*lessor).Grant", "polishing the widget"];
    assert_says(&explain(&texts), &said, &["flags"]);
    assert_eq!(explain(&[stack]).cause().unwrap().cause, Cause::Panic);
    texts[2] = before + "2024-05-06 12:01:02.000000 C | etcdmain: the widget is crooked\n";
    assert_says(&explain(&texts), &["Cause unknown", "the widget is crooked"], &["flags", "Likely"]);
}

#[test]
fn the_kernel_tells_of_a_member_and_is_none() {
    for line in [
        "[18026.221140] Memory cgroup out of memory: Kill process 7 (etcd) score 999 or sacrifice child",
        "[Mon May  6 12:05:00 2024] oom-kill:constraint=CONSTRAINT_MEMCG,task_memcg=/a,task=etcd,pid=7,uid=0",
        "May  6 12:05:00 birch kernel: etcd invoked oom-killer: gfp_mask=0xcc0",
    ] {
        assert_eq!(explain(&[line]).cause().unwrap().cause, Cause::OutOfMemory, "{line}");
        let logs = explain(&[files(&bootstrap(), &text), vec![line.to_owned()]].concat());
        assert_eq!(logs.voters_and_quorum(logs.end), (3, 2));
        assert_eq!(
            blamed(&logs),
            if line.contains("birch") { "out-of-memory birch" } else { "out-of-memory some member" }
        );
    }
    assert!(try_explain(&["[1.0] Out of memory: Killed process 7 (etcdctl) total-vm:1kB"]).is_err());
}

#[test]
fn large_reads_are_blamed_with_their_heaviest_prefix() {
    let read = |second: f64, prefix: &str, size: u64| {
        let result = format!("range_response_count:9000 size:{size}");
        (
            0,
            second,
            format!(
                r#"read-only range request "key:\"{prefix}\" " with result "{result}" took too long (2s) to execute"#
            ),
        )
    };
    let reads = vec![
        read(60.0, "/registry/secrets/", 9_000_000),
        read(60.5, "/registry/pods/web/", 310_000_000),
        read(61.0, "/registry/secrets/", 9_000_000),
    ];
    let logs = logs_with(reads);
    assert_eq!(blamed(&logs), "large-reads ash");
    assert_says(&logs, &["up to 310 MB", "prefix is /registry/pods/ "], &[]);
    assert_eq!(blamed(&logs_with(vec![read(60.0, "/a", 900)])), "overload ash");
}

#[test]
fn a_flood_of_unknown_warnings_is_shown_and_left_open() {
    let flood = (0..40).map(|at| (1, 60.0 + f64::from(at), format!("widget {at} is crooked")));
    let form = |line: &Line| if line.2.contains("widget") { text(line).replace(" I | ", " W | ") } else { text(line) };
    let logs = explain(&files(&[bootstrap(), flood.collect()].concat(), &form));
    assert_says(&logs, &["a warning that may name it", "40x birch: etcdserver: widget"], &["no fault was found"]);
    let one = r#"{"level":"warn","ts":1714996800,"caller":"etcdserver/a.go:1","msg":"the widget is crooked"}"#;
    assert_says(&explain(&[format!("a\nb\n{one}\n")]), &["a warning that may name it", "widget"], &[]);
    assert_says(
        &logs_with(Vec::new()),
        &["the cluster is up. ash leads.", "Not judged: no fault", "What to collect"],
        &[],
    );
}

#[test]
fn a_member_that_steps_aside_for_a_full_disk_is_not_cut_off() {
    let full = lines(&[
        (2, 59.0, "the disk is nearly full: this member steps aside until twice the reserve is free"),
        (0, 80.0, "compacted raft log at 9"),
        (1, 80.0, "compacted raft log at 9"),
    ]);
    let logs = logs_with([full, alone(2, 60.0)].concat());
    assert_says(&logs, &["the cluster is up", "Likely cause: a full disk"], &["partition", "writes are refused"]);
}

#[test]
fn logs_without_a_fault_get_no_good_verdict() {
    let logs = logs_with(Vec::new());
    let json: serde_json::Value = serde_json::from_str(&logs.json()).unwrap();
    assert_eq!(json["verdict"], "not-judged");
    assert_says(&logs, &["does not prove that clients were served"], &[]);
    assert!(matches!(logs.page().verdict, quorate_report::Verdict::Open));
}

#[test]
fn expired_tokens_do_not_outweigh_a_fault() {
    let refused = Vec::from_iter((0..40).map(|at| (1, 40.0 + f64::from(at), "invalid auth token: abc".to_owned())));
    assert_says(&logs_with(refused.clone()), &["Likely cause: failed authentication"], &[]);
    assert_eq!(blamed(&explain(&files(&[slow_disk(), refused].concat(), &text))), "slow-disk ash");
}

#[test]
fn a_power_cut_gets_no_duration_that_the_logs_lack() {
    let last = (0..3).map(|at| (at, 60.0, "compacted raft log at 9".to_owned())).collect();
    let logs =
        logs_with([last, start(0, 85.0, 2), start(1, 85.0, 2), start(2, 85.0, 2), election(85.5, 3, 1, 2)].concat());
    assert_eq!(blamed(&logs), "lost-majority ash birch cedar");
    assert_says(&logs, &["is up", "between 530 ms and 26 s", "took no part"], &["Also"]);
}

#[test]
fn a_gap_in_an_excerpt_is_no_frozen_member() {
    let lost = lines(&[(1, 60.0, "raft.node: $b lost leader $a at term 3"), (0, 400.0, "compacted raft log at 9")]);
    let logs = logs_with([lost, election(60.0, 3, 1, 2)].concat());
    assert_says(&logs, &["Cause unknown", "whether lines of its log are missing"], &["frozen member"]);
}

#[test]
fn a_term_that_goes_back_in_one_log_breaks_a_rule() {
    for before in [
        lines(&[(2, 50.0, "$c became follower at term 8"), (2, 55.0, "compacted raft log at 9")]),
        lines(&[(2, 50.0, "$c became follower at term 8"), (2, 51.0, "received terminated signal, shutting down...")]),
    ] {
        let logs = explain(&[log(&[before, start(2, 60.0, 7)].concat(), &text)]);
        assert_says(&logs, &["went back", "VIOLATED"], &[]);
    }
}

#[test]
fn errors_are_named_whichever_message_has_them() {
    for (error, cause, said) in [
        (
            "x509: certificate has expired or is not yet valid: current time 2024-05-06T12:00:00Z is after 2024-05-01T08:00:00Z",
            Cause::TlsFailure,
            "expired on 2024-05-01T08:00:00Z",
        ),
        (
            "x509: certificate is valid for a.example, b.example, not c.example",
            Cause::TlsFailure,
            "lacks the name c.example",
        ),
        (
            "lookup db.example on 192.0.2.10:53: server misbehaving",
            Cause::UnresolvedName,
            "the DNS server 192.0.2.10:53 gives no response",
        ),
        ("open /data/0.tmp: too many open files", Cause::FileLimit, "LimitNOFILE"),
    ] {
        for level in ["warn", "fatal"] {
            let line = format!(
                r#"{{"level":"{level}","ts":1714996800,"caller":"embed/a.go:1","msg":"a new message","error":"{error}"}}"#
            );
            let logs = explain(&[line]);
            assert_eq!(logs.cause().map(|cause| cause.cause), Some(cause), "{level} {error}");
            assert_says(&logs, &[said], &[]);
        }
    }
}

#[test]
fn a_start_that_does_not_fit_the_data_is_named() {
    for (line, said) in [
        (
            "2024-05-06 12:00:00.0 C | membership: cluster cannot be downgraded (3.4.1 is lower than determined cluster version: 3.5)",
            "is older",
        ),
        (
            r#"May  6 12:00:00 ash k3s[7]: level=info msg="this server is not a member of the etcd cluster""#,
            "another name or address",
        ),
    ] {
        assert_says(&explain(&[line]), &[said], &[]);
    }
}

#[test]
fn advice_that_destroys_data_names_its_member_or_is_not_given() {
    let damaged = |member| (member, 60.0, "walpb: crc mismatch".to_owned());
    assert_says(&logs_with(vec![damaged(1)]), &["`member remove b2b2b2b2b2b2b2b2`", "start birch with an empty"], &[]);
    let destructive = ["member remove", "empty", "force-new-cluster"];
    assert_says(&logs_with(vec![damaged(1), damaged(2)]), &["a WAL that fails its checks"], &destructive);
    assert_says(&explain(&[text(&damaged(0))]), &["a WAL that fails its checks", "member/wal"], &destructive);
    assert_says(&explain(&[log(&alone(2, 60.0), &text)]), &["a loss of quorum"], &destructive);
}

/// cedar loses its streams from ash and birch with this error, and campaigns in vain.
fn deserted(second: f64, error: &str) -> Vec<Line> {
    let lost = |id: &str| (2, second, format!("failed to read {id} on stream Message ({error})"));
    [vec![lost(IDS[0]), lost(IDS[1])], alone(2, second + 1.0)].concat()
}

#[test]
fn members_whose_streams_close_where_their_logs_end_are_down() {
    let logs = logs_with(deserted(60.0, "unexpected EOF"));
    assert_eq!(blamed(&logs), "lost-majority ash birch");
    assert_says(&logs, &["is DOWN. ash and birch are down."], &["which ran", "are missing"]);
    assert_says(
        &logs_with(deserted(60.0, "i/o timeout")),
        &["Nothing has been logged by"],
        &["which ran", "are missing"],
    );
}

#[test]
fn a_member_that_logs_the_loss_of_a_stream_too_is_not_down() {
    let own = lines(&[0, 1].map(|at| (at, 60.0, "failed to read $c on stream Message (unexpected EOF)")));
    assert_says(&logs_with([own, deserted(60.0, "unexpected EOF")].concat()), &[], &["are down", "is gone"]);
}

#[test]
fn a_majority_that_stays_lost_outweighs_a_graver_trouble_that_is_over() {
    let quota = lines(&[(0, 20.0, "alarm NOSPACE raised by peer $a"), (0, 30.0, "alarm disarmed")]);
    let logs = logs_with([quota, deserted(60.0, "unexpected EOF")].concat());
    assert_says(&logs, &["a loss of quorum (since 12:01:00)"], &[]);
}

#[test]
fn the_advice_to_compact_names_its_price() {
    let logs = logs_with(lines(&[(0, 20.0, "alarm NOSPACE raised by peer $a")]));
    assert_says(&logs, &["drops the history that `undelete` needs"], &[]);
}

#[test]
fn an_unseen_end_counts_for_one_outage_only() {
    let starts = (0..3).flat_map(|member| start(member, 3600.0, 2)).collect();
    let lost = lines(&[
        (2, 3602.03, "raft.node: $c elected leader $a at term 3"),
        (1, 3606.0, "raft.node: $b lost leader $a at term 4"),
    ]);
    let logs = logs_with([starts, election(3602.0, 3, 0, 1), lost, election(3606.0, 4, 1, 2)].concat());
    assert_says(&logs, &["and 1 h: no line shows"], &["happened 2 times", "cost 2 elections"]);
}

#[test]
fn an_id_that_may_be_that_of_a_log_is_no_further_member() {
    let replay = lines(&[
        (0, 0.0, "added member $a [http://ash:2380] to cluster 77aa"),
        (0, 0.1, "cluster cannot be downgraded"),
    ]);
    let logs = explain(&[log(&replay, &text)]);
    assert_says(&logs, &["Whether a log without an id is that of"], &["no log", "is added", "no quorum"]);
}

#[test]
fn the_commonest_warnings_keep_their_peers_apart() {
    let probe = "health check for peer $a could not connect: EOF";
    let other = probe.replace("$a", "$b");
    let logs = logs_with(lines(&[(1, 60.0, probe), (2, 60.0, probe), (0, 61.0, &other)]));
    assert_says(&logs, &["2x birch and cedar: etcdserver: health check for peer a1a1", "1x ash:"], &["3x"]);
}

#[test]
fn an_until_before_since_is_refused_unless_it_is_the_next_morning() {
    let within = |since: &str, until: &str| {
        let mut reader = Reader::default();
        reader.limit(since.parse().ok(), until.parse().ok());
        files(&slow_disk(), &text).iter().for_each(|file| reader.read("etcd.log", &mut file.as_bytes()));
        reader.explain(None).map(|_| ()).map_err(|error| error.to_string())
    };
    assert!(within("12:01:00", "12:00:50").unwrap_err().contains("--until lies before --since"));
    assert_eq!(within("23:00", "12:01"), Ok(()));
}

#[test]
fn short_excerpts_get_their_kind() {
    let started = lines(&[(0, 0.0, "enabled capabilities for version 3.3"); 9]);
    let late = lines(&[(0, 600.0, "failed to send out heartbeat on time (exceeded the 100ms timeout for 250ms)")]);
    let one = |message: &str| json(&(0, 0.0, message.to_owned()));
    for (excerpt, cause) in [
        (
            "2015/03/04 05:06:07 etcd: listen tcp 10.0.0.1:2380: bind: address already in use".to_owned(),
            Cause::BadConfiguration,
        ),
        ("2015/03/04 05:06:07 etcd: mkdir /data/member: permission denied".to_owned(), Cause::BadConfiguration),
        (one("db file is flocked by another process, or taking too long"), Cause::BlockedStart),
        (one("the data directory is locked by another process; waiting until it has ended"), Cause::BlockedStart),
        (
            "2018-03-04 05:06:07.000000 C | etcdserver: open wal error: fileutil: file already locked".to_owned(),
            Cause::BlockedStart,
        ),
        (log(&[started, late].concat(), &text), Cause::Overload),
    ] {
        assert_eq!(explain(&[&excerpt]).cause().map(|trouble| trouble.cause), Some(cause), "{excerpt}");
    }
}

#[test]
fn days_without_power_do_not_make_an_old_cause_recent() {
    let quota = lines(&[(0, 20.0, "alarm NOSPACE raised by peer $a"), (0, 30.0, "alarm disarmed")]);
    let anew = bootstrap().into_iter().map(|(member, second, text)| (member, second + 9000.0, text)).collect();
    let form = |line: &Line| if line.1 > 8000.0 { text(line).replace("05-06", "05-12") } else { text(line) };
    let logs = explain(&files(&[bootstrap(), quota, anew].concat(), &form));
    assert_says(&logs, &["Likely cause: a missing WAL", "Earlier: an exceeded space quota"], &[]);
}

#[test]
fn a_members_lines_count_if_only_the_tag_of_syslog_is_left() {
    let tagged = |program: &str| {
        let end = "systemd[1]: etcd.service: Main process exited, code=exited, status=2/INVALIDARGUMENT";
        explain(&[format!("{program}[70]: saving failed: write /data/member/snap/db: no space left on device\n{end}")])
    };
    assert_eq!(tagged("etcd").cause().map(|trouble| trouble.cause), Some(Cause::DiskFull));
    for other in ["postgres", "etcd-backup"] {
        assert_says(&tagged(other), &["Cause unknown"], &["no space left", "a full disk"]);
    }
}

#[test]
fn a_panic_that_refuses_v2_records_blames_neither_a_bug_nor_damage() {
    let ended = |message: &str| explain(&[json(&(0, 0.0, message.to_owned())).replace("info", "panic")]);
    for refusal in ["found a disallowed v2 WAL entry", "there is custom content in v2store", "illegal v2store content"]
    {
        let logs = ended(refusal);
        assert_eq!(logs.cause().map(|trouble| trouble.cause), Some(Cause::BadConfiguration), "{refusal}");
        assert_says(&logs, &["records of the v2 API", "Start it with 3.5 again"], &["bug", "damaged"]);
    }
}

#[test]
fn flags_that_differ_because_a_name_did_not_resolve_are_not_blamed() {
    let refused = |before: &str| {
        let end = "--initial-cluster must include ash=http://ash.lan:7001";
        explain(&[log(&lines(&[(0, 1.0, before), (0, 1.1, end)]), &text)])
    };
    let said = ["Likely cause: a DNS failure", "The name ash.lan does not resolve"];
    assert_says(&refused("could not resolve host ash.lan:7001"), &said, &["Compare the member's flags"]);
    // This lookup is tried again, and may have succeeded.
    let logs = refused("failed resolving host ash.lan:7001 (lookup ash.lan: no such host); retrying in 1s");
    assert_eq!(logs.cause().map(|trouble| trouble.cause), Some(Cause::BadConfiguration));
}

#[test]
fn an_error_just_before_an_error_status_is_the_cause() {
    let ended = |error: &str, second: u8, how: &str| {
        blamed(&explain(&[format!(
            "May 06 12:00:01 ash etcd[70]: {error}\n\
             May 06 12:00:{second:02} ash systemd[1]: etcd.service: Main process exited, {how}\n"
        )]))
    };
    let (error, status) = ("write /srv/ash/0.wal: input/output error", "code=exited, status=1/FAILURE");
    assert_eq!(ended(error, 1, status), "disk-error ash");
    assert_eq!(ended("open /srv/ash/key.pem: permission denied", 2, status), "bad-configuration ash");
    assert_eq!(ended("wal error: unexpected EOF", 1, status), "corrupt-data ash");
    // The member outlived these errors.
    assert_eq!(ended(error, 30, status), "member-crashed ash");
    assert_eq!(ended(error, 1, "code=killed, status=9/KILL"), "member-crashed ash");
}

#[test]
fn a_timeout_during_an_outage_is_not_called_harmless() {
    let timed_out = |second: f64| {
        let timeout = lines(&[(2, second, "timed out waiting for read index response")]);
        explain(&files(&[bootstrap(), alone(2, 300.0), timeout].concat(), &text)[2..])
    };
    assert_says(&timed_out(304.0), &["Cause unknown"], &["Not the cause"]);
    assert_says(&timed_out(100.0), &["Not judged, 12:01:40: cedar logged 1 timeout"], &["Not the cause"]);
}

#[test]
fn starts_and_ends_within_one_second_keep_their_order() {
    let (start, end) = ("restarting member $a in cluster 77aa77aa77aa77aa at commit index 9", "wal: crc mismatch");
    let story =
        |first, second| explain(&[log(&lines(&[(0, 4.0, "name = ash"), (0, 5.0, first), (0, 5.0, second)]), &text)]);
    assert_says(&story(start, end), &["12:00:05 ash starts 12:00:05 ash exits with an error"], &[]);
    assert_says(&story(end, start), &["12:00:05 ash exits with an error 12:00:05 ash starts"], &[]);
}

#[test]
fn entries_that_are_gone_are_not_blamed_on_the_disk() {
    let logs = logs_with(lines(&[(2, 50.0, "tocommit(700) is out of range [lastIndex(640)]")]));
    assert_says(&logs, &["Likely cause: a loss of synced data", "deleted WAL files"], &["a disk has lost"]);
}

#[test]
fn one_slow_sync_explains_only_the_slow_requests_of_its_time() {
    let slow_until = |last: f64| {
        let request = |second: f64| (0, second, "apply entries took too long [1.4s for 2 entries]".to_owned());
        let sync = lines(&[(0, 60.0, "sync duration of 4.9s, expected less than 1s")]);
        let requests = (0..5).map(|step| request(last - 1.05 * f64::from(step))).collect();
        blamed(&logs_with([sync, requests].concat()))
    };
    assert_eq!(slow_until(60.9), "slow-disk ash");
    assert_eq!(slow_until(80.0), "overload ash");
}

#[test]
fn a_timeout_in_logs_without_a_leader_is_not_called_harmless() {
    let mut all = lines(&[(0, 9.0, "timed out waiting for read index response")]);
    all.extend((0..8).map(|second| (0, f64::from(second), "purged an old file".to_owned())));
    assert_says(&explain(&[log(&all, &text)]), &["Cause unknown", "1 timeout"], &["Not the cause"]);
    all.extend(lines(&[(0, 8.0, "peer $b became inactive")]));
    assert_says(&explain(&[log(&all, &text)]), &["cannot be reached"], &["Not the cause"]);
}

#[test]
fn names_that_do_not_match_are_no_proof_that_a_certificate_lacks_the_address() {
    let refusal = lines(&[(0, 1.0, "rejected connection (tls: 192.0.2.7 does not match any of DNSNames [birch.lan])")]);
    assert_says(
        &explain(&[log(&refusal, &text)]),
        &["No name in a certificate matches the address 192.0.2.7"],
        &["lacks"],
    );
}

#[test]
fn a_campaign_without_a_winner_is_an_incident_with_an_open_cause() {
    let logs = explain(&[log(&alone(2, 5.0)[..1], &text)]);
    assert_says(&logs, &["Cause unknown", "began an election"], &["no fault was found"]);
}

#[test]
fn the_hint_after_a_slow_request_is_no_warning_of_its_own() {
    let pair =
        [(0, 1.0, "apply entries took too long [700ms for 3 entries]"), (0, 1.0, "avoid queries with large ranges")];
    assert_says(&explain(&[log(&lines(&pair), &text)]), &["slow requests"], &["does not know"]);
}

#[test]
fn a_restore_is_not_blamed_on_a_flag() {
    let logs =
        logs_with([lines(&[(2, 50.0, "received terminated signal, shutting down...")]), start(2, 60.0, 1)].concat());
    assert_says(&logs, &["a restore from a snapshot", "the same file"], &["--force-new-cluster"]);
}
