//! Tests the audit log of a real process, through gRPC, JSON and the v2 API.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::client::{ctl, printed};
use super::process::{Daemon, FREE_PORTS, PATIENCE, get, quorate, run, send, send_with, serving};

/// Waits until the file has `text`, and returns all of it.
fn until_has(path: &Path, text: &str) -> String {
    let start = Instant::now();
    loop {
        let all = fs::read_to_string(path).unwrap_or_default();
        if all.contains(text) {
            return all;
        }
        assert!(start.elapsed() < PATIENCE, "no {text} in {all}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn the_audit_log_tells_who_did_what_and_shows_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--bcrypt-cost=4", "--audit-log-outputs=audit.log", "--audit-read-prefixes=/s/"];
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(flags));
    let address = serving(&mut daemon);
    let ask = |line: &str| run(ctl(dir.path(), &address).args(line.split(' ')));
    // The key is `j`, and the value `SECRET`.
    let put = r#"{"requestPut":{"key":"ag==","value":"U0VDUkVU"}}"#;
    send(
        &address,
        "POST",
        "/v3/kv/txn",
        &format!(r#"{{"success":[{put}],"failure":[{{"requestPut":{{"key":"eA=="}}}}]}}"#),
    );
    send(&address, "POST", "/v3/kv/put", r#"{"value":"SECRET!"}"#);
    let compares = [r#"{"key":"bWFueQ=="}"#; 200].join(",");
    send(&address, "POST", "/v3/kv/txn", &format!(r#"{{"compare":[{compares}]}}"#));
    send(&address, "GET", "/v2/keys/odd?recursive=maybe", "");
    send(&address, "PUT", "/v2/keys/s/old?value=SECRET", "");
    send(&address, "GET", "/v2/keys/other", "");
    send(&address, "GET", "/v2/keys/?recursive=true", "");
    for url in ["http://u:SECRET@127.0.0.1:1", "http://u:SECRET/x@127.0.0.1:1"] {
        send(&address, "POST", "/v3/cluster/member/add", &format!(r#"{{"isLearner":true,"peerURLs":["{url}"]}}"#));
    }
    for line in ["get /open", "get / --prefix", "user add root:SECRET", "user add ann:SECRET", "auth enable"] {
        printed(ask(line));
    }
    for line in ["--user=ann:SECRET put /s/a SECRET", "--user=ann:SECRET2 get a", "--user=ann:SECRET watch a"] {
        assert!(!ask(line).status.success(), "{line}");
    }
    send(&address, "GET", "/v2/keys/other", "");
    printed(ask("--user=root:SECRET del j"));
    printed(ask("--user=root:SECRET snapshot save copy.db"));
    drop(daemon.terminate());

    let path = dir.path().join("audit.log");
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(!text.contains("SECRET") && !text.contains("U0VDUkVU"), "{text}");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let short = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        assert!(line["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
        let fields =
            ["user", "operation", "action", "key", "result"].map(|name| line[name].as_str().unwrap_or_default());
        fields.join("|")
    };
    let lines = Vec::from_iter(text.lines().filter(|line| !line.contains("MemberAdded")).map(short));
    let mut rest = lines.iter();
    for wanted in [
        "|Txn|put|j|OK",
        "|Put|||InvalidArgument",
        "|Txn|compare|many|InvalidArgument",
        "|v2 GET||/odd|Bad Request",
        "|v2 PUT||/s/old|OK",
        "|v2 GET||/|OK",
        "|MemberAdd|||OK",
        "|MemberAdd|||InvalidArgument",
        "|Range||/|OK",
        "|UserAdd|||OK",
        "|AuthEnable|||OK",
        "ann|Authenticate|||OK",
        "ann|Put||/s/a|PermissionDenied",
        "ann|Authenticate|||InvalidArgument",
        "ann|Watch||a|PermissionDenied",
        "|v2 GET||/other|Unauthorized",
        "root|DeleteRange||j|OK",
        "root|Snapshot|||OK",
    ] {
        assert!(rest.any(|line| line == wanted), "no {wanted} at its place in {lines:#?}");
    }
    assert_eq!(lines.iter().filter(|line| line.contains("|many|")).count(), 1, "a malformed call has one line");
    for unwanted in ["|x|", "/open", "/other|Not Found"] {
        assert!(lines.iter().all(|line| !line.contains(unwanted)), "{unwanted} in {lines:#?}");
    }
}

#[test]
fn a_flood_of_refusals_is_bounded_and_counted_and_costs_nobody_else_a_line() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--bcrypt-cost=4", "--audit-log-outputs=audit.log"];
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(flags));
    let address = serving(&mut daemon);
    let ask = |line: &str| run(ctl(dir.path(), &address).args(line.split(' ')));
    ["user add root:x", "user add ann:x", "auth enable"].into_iter().for_each(|line| drop(printed(ask(line))));
    let reading = std::thread::spawn(move || {
        daemon.wait_for("the log's level was changed");
        daemon
    });
    // Each failed login has a line of 1 kB in the audit log, and half as much in the log output.
    let (name, logins) = ("n".repeat(2000), 6000);
    for _ in 0..logins {
        send(&address, "POST", "/v3/auth/authenticate", &format!(r#"{{"name":"{name}","password":"y"}}"#));
    }
    assert!(!ask("--user=ann:x put refused v").status.success());
    printed(ask("--user=root:x put accepted v"));
    let metrics = get(&address, "/metrics").1;
    let dropped = |log: &str| -> usize {
        let name = format!("quorate_{log}_dropped_total ");
        metrics.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
    };
    // The login is `root:x`.
    let root = "Authorization: Basic cm9vdDp4\r\n";
    send_with(&address, "PUT", "/config/local/log", root, r#"{"level":"info"}"#);
    let daemon = reading.join().unwrap();
    let log = daemon.terminate().1;

    let text = fs::read_to_string(dir.path().join("audit.log")).unwrap();
    let lines = Vec::from_iter(text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    assert!(text.len() < 2_200_000, "{} bytes", text.len());
    assert!(text.contains(r#""key":"refused""#) && text.contains(r#""key":"accepted""#));
    let told = lines.iter().filter(|line| line["operation"] == "Dropped" && line["address"] == "127.0.0.1");
    assert_eq!(told.map(|line| line["count"].as_u64().unwrap()).sum::<u64>(), dropped("audit") as u64);
    assert_eq!(lines.iter().filter(|line| line["cut"] == true).count() + dropped("audit"), logins);
    let logged = log.iter().filter(|line| line["user"].as_str().is_some_and(|user| user.starts_with("nnn"))).count();
    assert!(logged < 5000, "{logged} lines");
    assert_eq!(logged + dropped("log"), logins);
    assert_eq!(log.iter().filter_map(|line| line["lines"].as_u64()).sum::<u64>(), dropped("log") as u64);
}

#[test]
fn both_logs_follow_their_names_after_logrotate() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--audit-log-outputs=audit.log", "--log-outputs=stderr,member.log"];
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(flags));
    let address = serving(&mut daemon);
    let (audit, log) = (dir.path().join("audit.log"), dir.path().join("member.log"));
    let changes: [fn(&Path) -> std::io::Result<()>; 3] =
        [|path| fs::rename(path, path.with_extension("1")), |path| fs::remove_file(path), |path| fs::write(path, "")];
    for change in changes {
        [&audit, &log].into_iter().for_each(|path| change(path).unwrap());
        send(&address, "PUT", "/config/local/log", r#"{"level":"info"}"#);
        until_has(&audit, "/config/local/log");
        until_has(&log, "level was changed");
    }
    assert_eq!(audit.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    fs::write(&audit, "").unwrap();
    until_has(&audit, r#""operation":"Truncated""#);
}

#[test]
fn what_leaves_or_changes_without_a_clients_call_is_recorded() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, audit) = (dir.path(), dir.path().join("audit.log"));
    let write = |name: &str, text: &str| {
        fs::write(dir.join("new"), text).and_then(|()| fs::rename(dir.join("new"), dir.join(name))).unwrap();
    };
    let desire = |members: &str| {
        let users = r#""passwordDir": "pw", "users": {"ann": {"/a/": "read"}}"#;
        write("state.json", &format!(r#"{{"members": [{members}], {users}}}"#));
    };
    let start = |name: &str| {
        let peer_urls = |flag: &str| format!("--{flag}-peer-urls=unix://u:SECRET@localhost:{name}");
        let mut command = quorate(dir);
        command.args([format!("--name={name}"), peer_urls("listen"), peer_urls("initial-advertise")]);
        let own = if name == "1" { "--audit-log-outputs=audit.log" } else { "--pre-vote" };
        let second = if name == "1" { "" } else { ",2=unix://u:SECRET@localhost:2" };
        command.args([own, &format!("--initial-cluster=1=unix://u:SECRET@localhost:1{second}")]);
        command.args(["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:2379"]);
        Daemon::start(command.args(["--auto-join", "--desired-state-file=state.json", "--bcrypt-cost=4"]))
    };
    fs::create_dir(dir.join("pw")).unwrap();
    write("pw/root", "SECRET");
    desire(r#""1""#);
    let mut first = start("1");
    serving(&mut first);
    until_has(&audit, "AuthEnable");
    write("pw/root", "SECRET2");
    until_has(&audit, "RoleGrantPermission name:\\\"replaced-passwords");
    printed(run(quorate(dir).args(["quorateutl", "backup", "--data-dir=1.etcd", "--to=copy"])));

    desire(r#""1", "2""#);
    let mut second = start("2");
    serving(&mut second);
    until_has(&audit, "MemberPromoted");
    desire(r#""1""#);
    let text = until_has(&audit, "MemberRemoved");
    let lines = Vec::from_iter(text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    for (operation, request) in [
        ("DesiredState", r#"UserAdd name:"ann""#),
        ("DesiredState", r#"RoleGrantPermission name:"applied/ann" permType:READ key:"/a/""#),
        ("DesiredState", r#"UserChangePassword name:"root""#),
        ("Backup", "revision:"),
        ("PeerJoin", r#"name:"2""#),
        ("MemberAdded", "unix://u:***@localhost:2"),
        ("PeerPromote", "a learner"),
        ("MemberRemoved", r#"name:"2""#),
    ] {
        let is_it =
            |line: &Value| line["operation"] == operation && line["request"].as_str().unwrap().contains(request);
        assert!(lines.iter().any(|line| is_it(line) && line["result"] == "OK"), "no {operation} {request} in {text}");
    }
    assert!(!text.contains("SECRET") && !text.contains("$2"), "{text}");
}

#[test]
fn wrong_settings_are_refused_before_anything_is_created() {
    for (flags, said) in [
        ("--audit-read-prefixes=/s/", "--audit-log-outputs must name"),
        ("--audit-log-outputs=", "--audit-log-outputs must name"),
        ("--audit-log-outputs=missing/audit.log", "--audit-log-outputs: cannot open"),
        ("--audit-log-outputs=stdout --audit-read-prefixes=/s/*", "remove it"),
        ("--audit-log-outputs=one.log --log-outputs=./one.log,stderr", "a file of its own"),
        ("--leader-priority=1001", "between -1000 and 1000"),
        ("--standby", "--initial-cluster-state=existing"),
        ("--standby --auto-promote --initial-cluster-state=existing", "leave one of them out"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let output = run(quorate(dir.path()).args(FREE_PORTS).arg("--data-dir=data").args(flags.split(' ')));
        assert!(!output.status.success() && output.stderr.contains(said), "{flags}: {}", output.stderr);
        assert!(!dir.path().join("data").exists(), "{flags}");
    }
}
