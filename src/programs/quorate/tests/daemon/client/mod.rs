//! Tests `quoratectl` where it does more than etcdctl 3.7, or needs more than one member.

mod holder;

use std::path::Path;
use std::process::{Command, Stdio};

use super::process::{Daemon, FREE_PORTS, ProcessOutput, quorate, run, send, serving, start, start_serving};

pub fn ctl(dir: &Path, endpoints: &str) -> Command {
    let mut command = quorate(dir);
    command.args(["quoratectl", "--endpoints", endpoints]);
    command
}

pub fn printed(said: ProcessOutput) -> String {
    assert!(said.status.success(), "{}", said.stderr);
    said.stdout
}

#[test]
fn a_deleted_key_has_no_value_whatever_v2_holds() {
    let dir = tempfile::tempdir().unwrap();
    let (_daemon, address) = start_serving(dir.path());
    let ask = |line: &str| printed(run(ctl(dir.path(), &address).args(line.split(' '))));
    for line in ["--no-sync set /name old", "put /name new", "del /name"] {
        ask(line);
    }
    assert_eq!(ask("get /name"), "");
}

#[test]
fn an_empty_condition_of_v2_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (_daemon, address) = start_serving(dir.path());
    let ask =
        |line: &str| run(ctl(dir.path(), &address).arg("--no-sync").args(line.split(' ')).env("ETCDCTL_API", "2"));
    printed(ask("set a kept"));
    for line in
        ["rm a --with-value ", "rm a --with-index 0", "set a b --swap-with-value ", "set a b --swap-with-index 0"]
    {
        let said = ask(line);
        assert!(!said.status.success() && said.stderr.contains("is no condition"), "{line}: {}", said.stderr);
    }
    assert_eq!(printed(ask("get a")), "kept\n");
}

#[test]
fn a_mirror_without_the_permission_does_not_blame_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--bcrypt-cost=4"));
    let address = serving(&mut daemon);
    let ask = |line: &str| run(ctl(dir.path(), &address).args(line.split(' ')));
    for line in ["user add root:secret", "user add ann:secret", "auth enable"] {
        printed(ask(line));
    }
    let said = ask(&format!("--user=ann:secret make-mirror --rev=2 {address}"));
    assert!(!said.status.success() && said.stderr.contains("permission denied"), "{}", said.stderr);
}

/// Runs a command line that `quoratectl` has printed, with the variable `ETCDCTL_ENDPOINTS` if there are `endpoints`.
fn paste(dir: &Path, line: &str, endpoints: Option<&str>) -> ProcessOutput {
    let _ = std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_quorate"), dir.join("quoratectl"));
    let mut shell = Command::new("sh");
    shell.args(["-ec", line]).current_dir(dir).env("PATH", format!("{}:/usr/bin:/bin", dir.display()));
    shell.envs(endpoints.map(|endpoints| ("ETCDCTL_ENDPOINTS", endpoints)));
    run(shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()))
}

#[test]
fn reclaim_needs_a_yes_and_the_advice_for_a_full_cluster_works_as_printed() {
    const BOTH: &str = "unix://n1:0,unix://n2:0";
    for (flag, variable) in [(format!("--endpoints={BOTH}"), None), (String::new(), Some(BOTH))] {
        let dir = tempfile::tempdir().unwrap();
        let urls =
            [format!("--listen-client-urls={BOTH},http://127.0.0.1:0"), format!("--advertise-client-urls={BOTH}")];
        let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(urls));
        let is_tcp = |line: &serde_json::Value| line["address"].as_str().is_some_and(|at| at.starts_with("127."));
        daemon.wait_for("ready to serve client requests");
        let address = daemon.wait_until("the TCP address", is_tcp)["address"].as_str().unwrap().to_owned();
        let ask = |line: &str| paste(dir.path(), &format!("quoratectl {flag} {line}"), variable);
        let fill_up = || {
            for line in ["put a 1", "del a", "put b 1"] {
                printed(ask(line));
            }
            send(&address, "POST", "/v3/maintenance/alarm", r#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#);
        };
        fill_up();
        let refused = ask("reclaim");
        assert!(!refused.status.success() && refused.stderr.contains("add --yes"), "{}", refused.stderr);
        assert_eq!(printed(ask("get a --rev=2")), "a\n1\n");

        let advice = ask("doctor --sample=500ms").stdout;
        printed(paste(dir.path(), advice.split_once("\nNext:\n").unwrap().1, variable));
        assert!(dir.path().join("history.db").exists() && printed(ask("alarm list")).is_empty(), "{advice}");

        fill_up();
        let advice = ask("undelete a --yes").stdout;
        let commands = advice.split_once("and go on:\n").unwrap().1.trim_end();
        printed(paste(dir.path(), &format!("{commands} --yes"), variable));
        assert_eq!(printed(ask("get a")), "a\n1\n");
    }
}

#[test]
fn the_version_has_the_flags_of_old_guides() {
    let dir = tempfile::tempdir().unwrap();
    let version = |word| printed(run(quorate(dir.path()).args(["quoratectl", word])));
    assert_eq!([version("-v"), version("--version")], [version("version"), version("version")]);
}

#[test]
fn the_output_of_member_add_can_be_sourced_whatever_the_name_is() {
    const NAME: &str = "m$(touch x)`touch x`\";touch x;\\'";
    for api in ["", "2"] {
        let dir = tempfile::tempdir().unwrap();
        let (_daemon, address) = start_serving(dir.path());
        let member = |words: &[&str]| {
            let mut command = ctl(dir.path(), &address);
            command.args((api == "2").then_some("--no-sync")).arg("member").args(words);
            printed(run(command.env("ETCDCTL_API", api)))
        };
        if api.is_empty() {
            let list = member(&["list"]);
            member(&["update", list.split(',').next().unwrap(), "unix://moved"]);
            assert!(member(&["list"]).contains("unix://moved"));
        }
        // The v2 command lists the members afterwards, which needs no quorum.
        std::fs::write(dir.path().join("settings"), member(&["add", NAME, "unix://new"])).unwrap();
        let script = ". ./settings; printf %s \"$ETCD_NAME\"";
        let sourced = Command::new("sh").args(["-c", script]).current_dir(&dir).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&sourced.stdout), NAME, "API {api}");
        assert!(!dir.path().join("x").exists(), "API {api}");
    }
}

#[test]
fn debugging_shows_no_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = start(dir.path());
    let endpoint = format!("http://ann:secret@{}", serving(&mut daemon));
    for login in ["--user=root:secret", "--user=root --password=secret", "--auth-jwt-token=secret"] {
        let mut command = ctl(dir.path(), &endpoint);
        let said =
            run(command.args(["--debug", "get", "a"]).args(login.split(' ')).env("ETCDCTL_USERNAME", "a:secret"));
        assert!(said.stderr.contains("ETCDCTL_USER=") && !said.stderr.contains("secret"), "{}", said.stderr);
    }
    for line in ["endpoint health", "endpoint status", "endpoint hashkv", "defrag"] {
        let said = printed(run(ctl(dir.path(), &endpoint).args(line.split(' '))));
        assert!(said.contains("http://ann:***@"), "{said}");
    }
}

#[test]
fn a_client_at_the_port_for_peers_is_told_so() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = start(dir.path());
    let peer = daemon.wait_for("serving peer traffic")["address"].as_str().unwrap().to_owned();
    for line in ["put a 1", "get a --command-timeout=1s", "get a --user=a:b"] {
        let said = run(ctl(dir.path(), &peer).args(line.split(' ')));
        assert!(said.stderr.contains("this port is for other members"), "{line}: {}", said.stderr);
    }
}

#[test]
fn a_call_that_a_learner_refuses_goes_to_a_voter() {
    let dir = tempfile::tempdir().unwrap();
    let member = |name: &str, cluster: &str, state: &str| {
        let mut command = quorate(dir.path());
        command.args(FREE_PORTS).args([format!("--name={name}"), format!("--data-dir=data-{name}")]);
        command.args(["listen", "initial-advertise"].map(|flag| format!("--{flag}-peer-urls=unix://{name}")));
        Daemon::start(command.args(["--initial-cluster", cluster, "--initial-cluster-state", state]))
    };
    let mut first = member("a", "a=unix://a", "new");
    let voter = serving(&mut first);
    printed(run(ctl(dir.path(), &voter).args(["member", "add", "b", "--learner", "--peer-urls=unix://b"])));
    let mut second = member("b", "a=unix://a,b=unix://b", "existing");
    let learner = serving(&mut second);
    // The endpoint that responds first is used, so the learner gets several chances.
    let endpoints = format!("{learner},{learner},{learner},nonsense,{voter},");
    for login in ["--user=", "--user=root:pw"].repeat(3) {
        assert_eq!(printed(run(ctl(dir.path(), &endpoints).args(["put", "a", "1", login]))), "OK\n");
    }
    let alone = run(ctl(dir.path(), &format!("{learner},{learner}")).args(["put", "a", "1"]));
    assert_eq!(alone.stderr, "Error: etcdserver: rpc not supported for learner\n");

    let flags = ["grpc-proxy", "start", "--listen-addr=127.0.0.1:0", &format!("--endpoints={learner},{voter}")];
    let mut proxy = Daemon::start(quorate(dir.path()).args(flags));
    let address = proxy.wait_for("started gRPC proxy")["address"].as_str().unwrap().to_owned();
    for _ in 0..4 {
        assert_eq!(printed(run(ctl(dir.path(), &address).args(["put", "a", "1"]))), "OK\n");
    }
}
