//! Tests the audit log of a real process, through gRPC, JSON and the v2 API.

use std::os::unix::fs::PermissionsExt as _;

use serde_json::Value;

use super::client::{ctl, printed};
use super::process::{Daemon, FREE_PORTS, quorate, run, send, serving};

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
    for line in ["get /open", "get / --prefix", "user add root:SECRET", "user add ann:SECRET", "auth enable"] {
        printed(ask(line));
    }
    for line in ["--user=ann:SECRET put /s/a SECRET", "--user=ann:SECRET2 get a", "--user=ann:SECRET watch a"] {
        assert!(!ask(line).status.success(), "{line}");
    }
    send(&address, "GET", "/v2/keys/other", "");
    printed(ask("--user=root:SECRET del j"));
    printed(ask("--user=root:SECRET snapshot save copy.db"));
    daemon.signal("-TERM");
    drop(daemon.wait());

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
    let lines = Vec::from_iter(text.lines().map(short));
    let mut rest = lines.iter();
    for wanted in [
        "|Txn|put|j|OK",
        "|Put|||InvalidArgument",
        "|Txn|compare|many|InvalidArgument",
        "|v2 GET||/odd|Bad Request",
        "|v2 PUT||/s/old|OK",
        "|v2 GET||/|OK",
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
