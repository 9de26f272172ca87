//! Runs `quorate-bench` as a user would, against quorate.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;
use tokio::net::TcpSocket;

fn program() -> Command {
    Command::new(env!("CARGO_BIN_EXE_quorate-bench"))
}

fn json(output: Output) -> Value {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[track_caller]
fn assert_keys(object: &Value, keys: &str) {
    for key in keys.split(' ') {
        assert!(object.get(key).is_some(), "no key {key} in {object}");
    }
}

#[test]
fn a_failed_connection_names_the_endpoint() {
    // The socket reserves its port, but does not listen.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let endpoint = socket.local_addr().unwrap().to_string();
    let output = program().args(["put", "--endpoints", &endpoint]).output().unwrap();
    assert!(!output.status.success());
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains(&format!("cannot connect to {endpoint}")), "{said}");
}

/// Runs a command of the driver. Its ports are below those that the system takes, and differ for each `test`.
fn drive(dir: &Path, test: u32, line: &str) -> Value {
    // Cargo builds quorate for the tests of the workspace, but not for those of this crate alone.
    assert!(Path::new(program().get_program()).with_file_name("quorate").exists(), "build quorate first");
    let port = (20_000 + test * 5_000 + std::process::id() % 4_000).to_string();
    json(program().args(line.split(' ').chain(["--json", "--base-port", &port, "--dir"])).arg(dir).output().unwrap())
}

#[test]
fn each_interface_gets_its_cpu_time_and_its_waiting_time() {
    let (dir, rows) = (tempfile::tempdir().unwrap(), "grpc,json,secure,users,v2,proxies,embedded,tools,bulk");
    let costs = drive(dir.path(), 0, &format!("costs --servers quorate --rows {rows} --scale 0.002"));
    for row in rows.split(',') {
        let lines = Vec::from_iter(costs["lines"].as_array().unwrap().iter().filter(|line| line["row"] == row));
        let values = |kind: &str| {
            let of_kind = lines.iter().filter(|line| line["figure"].as_str().unwrap().contains(kind));
            Vec::from_iter(of_kind.map(|line| line["values"]["quorate"].as_f64().unwrap()))
        };
        let (cpu, waits) = (values(": CPU, "), values(": wait, "));
        assert!(cpu.len() >= 2 && cpu.len() == waits.len(), "{row}: {lines:?}");
    }
    let left: Vec<_> = dir.path().read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(left.iter().all(|path| path.is_file()), "the servers' data is still there: {left:?}");
}

#[test]
fn the_json_keeps_its_released_keys() {
    let dir = tempfile::tempdir().unwrap();
    let run = |line: &str| drive(dir.path(), 1, line);
    let saved = |name| serde_json::from_slice::<Value>(&std::fs::read(dir.path().join(name)).unwrap()).unwrap();

    let steps = run("growth --parts keys --key-count 10 --duration 20ms");
    assert_eq!(steps, saved("growth.json"));
    assert_eq!(steps.as_array().unwrap().len(), 3);
    assert_keys(&steps[2], "part size key_count watchers load puts gets events notes");
    assert_keys(&steps[2], "memory_bytes compaction_secs files_bytes restart_secs catch_up");
    assert_keys(&steps[2]["catch_up"], "secs leader_memory_bytes learner_memory_bytes");

    let caught_up = run("catch-up --key-count 10 --behind 10 --duration 200ms --warmup 0s");
    assert_keys(&caught_up, "server highest quiet catching_up caught_up_secs missed_entries goals");
    assert_keys(&caught_up["goals"][0], "name quorate other limit measured passed");
    assert_eq!(caught_up["goals"][0]["name"], "p99 of the leader's puts ≤ 2 × quiet");
    assert_eq!(caught_up["goals"][1]["limit"], 100e6);

    let costs = run("costs --servers quorate --rows users --scale 0.01");
    assert_eq!(costs, saved("costs.json"));
    assert_keys(&costs, "cores scale versions lines notes failures");
    assert_keys(
        &costs["lines"][0],
        "row title figure values ratio_to_etcd ratio_to_before goal falls_short is_worse notes",
    );
}
