//! Tests `quoratectl` where it does more than etcdctl 3.7, or needs more than one member.

use std::path::Path;
use std::process::Command;

use super::process::{Daemon, FREE_PORTS, ProcessOutput, quorate, run, serving, start};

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
fn a_plain_get_finds_a_key_that_only_v2_has() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = start(dir.path());
    let address = serving(&mut daemon);
    let ask = |line: &str| run(ctl(dir.path(), &address).args(line.split(' ')));
    for line in ["--no-sync set name x", "--no-sync set dir/a y"] {
        printed(ask(line));
    }
    let said = ask("get name");
    assert!(said.stdout == "x\n" && said.stderr.contains("only in the v2 API"), "{}", said.stderr);
    for line in
        ["get other", "get dir", "get dir/../name", "get name --prefix", "get name z", "get name --print-value-only"]
    {
        let said = ask(line);
        assert_eq!((said.stderr.clone(), printed(said)), (String::new(), String::new()), "{line}");
    }
    assert!(!printed(ask("get name -w json")).contains("kvs"));
    assert_eq!(printed(run(ctl(dir.path(), &address).args(["get", "name"]).env("ETCDCTL_API", "3"))), "");
    printed(ask("put name z"));
    assert_eq!(printed(ask("get name")), "name\nz\n");

    drop(daemon);
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--enable-v2=false"));
    let said = run(ctl(dir.path(), &serving(&mut daemon)).args(["get", "dir/a"]));
    assert_eq!((said.stderr.clone(), printed(said)), (String::new(), String::new()));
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
        let mut daemon = start(dir.path());
        let address = serving(&mut daemon);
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
    // The endpoint that answers first is used, so the learner gets several chances.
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
