//! Tests what the manifests and scripts around an etcd rely on: old flags, log lines, and the supervisor's socket.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use serde_json::Value;

use super::process::{Daemon, FREE_PORTS, PATIENCE, get, quorate, serving};

fn messages(daemon: &Daemon) -> Vec<&str> {
    daemon.log.iter().filter_map(|line| line["msg"].as_str()).collect()
}

#[test]
fn old_flags_and_variables_work_and_name_their_replacements() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = quorate(dir.path());
    command.args(FREE_PORTS).args(["--experimental-initial-corrupt-check=true", "-debug", "--logger=capnslog"]);
    command.args(["-log-output", "stderr", "-log-package-levels", "etcdserver=WARNING"]);
    let mut daemon = Daemon::start(command.env("ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES", "77"));
    assert_eq!(daemon.wait_for("starting an etcd server")["snapshot-catchup-entries"], 77);
    let metrics = get(&serving(&mut daemon), "/metrics").1;
    assert!(metrics.lines().any(|line| line.contains("InitialCorruptCheck") && line.ends_with(" 1")), "{metrics}");
    assert!(daemon.log.iter().any(|line| line["level"] == "debug"));
    for (old, new) in [
        ("experimental-initial-corrupt-check", "feature-gates=InitialCorruptCheck=true"),
        ("experimental-snapshot-catchup-entries", "snapshot-catchup-entries"),
        ("debug", "log-level=debug"),
        ("log-output", "log-outputs"),
        ("log-package-levels", "log-level"),
    ] {
        assert!(
            messages(&daemon).contains(&format!("--{old} is deprecated. Use '--{new}' instead.").as_str()),
            "{old}"
        );
    }
}

#[test]
fn a_supervisor_may_listen_on_an_abstract_socket() {
    let dir = tempfile::tempdir().unwrap();
    let name = dir.path().to_str().unwrap();
    let supervisor = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap();
    supervisor.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).env("NOTIFY_SOCKET", format!("@{name}")));
    serving(&mut daemon);
    let mut message = [0; 64];
    let len = supervisor.recv(&mut message).unwrap();
    assert_eq!(&message[..len], b"READY=1\n");
}

/// Starts one of the members `a` and `b`.
fn one_of_two(dir: &Path, name: &str, token: &str) -> Daemon {
    let mut command = quorate(dir);
    command.args(FREE_PORTS).args([format!("--name={name}"), format!("--data-dir={token}-{name}")]);
    command.args(["listen", "initial-advertise"].map(|flag| format!("--{flag}-peer-urls=unix://{name}")));
    command.args(["--initial-cluster=a=unix://a,b=unix://b", "--heartbeat-interval=30", "--election-timeout=300"]);
    Daemon::start(command.args(["--initial-cluster-token", token]))
}

#[test]
fn peers_and_elections_are_logged_in_etcds_words() {
    let dir = tempfile::tempdir().unwrap();
    let [mut a, mut b] = ["a", "b"].map(|name| one_of_two(dir.path(), name, "one"));
    let [id_a, id_b] = [&mut a, &mut b].map(|daemon| {
        let id = daemon.wait_for("now serving peer/client/metrics")["local-member-id"].as_str().unwrap().to_owned();
        serving(daemon);
        id
    });
    let established = a.log.iter().find(|line| line["msg"] == "established TCP streaming connection with remote peer");
    assert_eq!(established.unwrap()["remote-peer-id"], id_b);
    let both = [messages(&a), messages(&b)].concat();
    for part in [" is starting a new election at term ", " became leader at term "] {
        assert!(
            both.iter().any(|line| [&id_a, &id_b].iter().any(|id| line.starts_with(&format!("{id}{part}")))),
            "{part}"
        );
    }
    assert!(both.iter().any(|line| line.starts_with(&format!("raft.node: {id_a} elected leader "))), "{both:?}");
    let voted = |voter: &str, leader: &str| {
        let is_vote = |line: &&str| line.starts_with(voter) && line.contains(&format!("] cast MsgVote for {leader} ["));
        let counted = format!("{leader} received MsgVoteResp from {voter} at term ");
        both.iter().any(is_vote) && both.iter().any(|line| line.starts_with(&counted))
    };
    assert!(voted(&id_a, &id_b) || voted(&id_b, &id_a), "{both:?}");

    drop(b);
    let lost = format!("raft.node: {id_a} lost leader ");
    a.wait_until(&lost, |line| line["msg"].as_str().unwrap().starts_with(&lost));
    assert!(messages(&a).contains(&"lost TCP streaming connection with remote peer"));

    let _stranger = one_of_two(dir.path(), "b", "two");
    let mismatch = a.wait_for("request sent was ignored by remote peer due to cluster ID mismatch");
    assert_eq!(mismatch["error"], "cluster ID mismatch");
}

#[test]
fn a_grpc_proxy_logs_the_endpoints_that_it_has_synced() {
    let dir = tempfile::tempdir().unwrap();
    let urls = ["listen", "advertise"].map(|flag| format!("--{flag}-client-urls=unix://member"));
    let mut member = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(urls));
    serving(&mut member);
    let flags =
        ["start", "--listen-addr=127.0.0.1:0", "--endpoints=unix:member", "--endpoints-auto-sync-interval=50ms"];
    let mut proxy = Daemon::start(quorate(dir.path()).arg("grpc-proxy").args(flags));
    assert_eq!(proxy.wait_for("set etcd endpoints by autoSync")["endpoints"], Value::from(["unix://member"]));
}

#[test]
fn no_member_starts_under_gardener() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("safe_guard"), "shoot--a--b").unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--convert"));
    daemon.wait_until("the refusal", |line| line["error"].as_str().is_some_and(|error| error.contains("Gardener")));
    assert!(daemon.wait().0 == Ok(1) && !dir.path().join("data").exists());
}
