//! Runs `quorate-bench` as a user would, against its own reference servers and against quorate.

use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;
use tokio::net::TcpSocket;

fn program() -> Command {
    Command::new(env!("CARGO_BIN_EXE_quorate-bench"))
}

struct ReferenceProcess {
    child: Child,
    endpoint: String,
}

impl ReferenceProcess {
    /// Starts a reference server on a free port, and waits until it prints its address.
    fn start(kind: &str, dir: &Path) -> ReferenceProcess {
        let mut command = program();
        command.args(["server", kind, "--listen", "127.0.0.1:0", "--data-dir"]).arg(dir).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut said = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut said).unwrap();
        let endpoint = said.trim_end().strip_prefix("listening on ").expect("it says where it listens").to_owned();
        ReferenceProcess { child, endpoint }
    }

    fn bench(&self, line: &str) -> Value {
        let pid = self.child.id().to_string();
        let args = line.split(' ').chain(["--json", "--endpoints", &self.endpoint, "--server-pid", &pid]);
        json(program().args(args).output().unwrap())
    }
}

impl Drop for ReferenceProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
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
fn every_workload_runs_and_counts_its_operations() {
    let dir = tempfile::tempdir().unwrap();
    let floor = ReferenceProcess::start("floor", dir.path());
    for workload in ["put", "get", "serializable-get", "scan", "cas", "txn"] {
        let measured = floor.bench(&format!("{workload} --total 500 --clients 20 --connections 3 --threads 2"));
        assert_eq!(measured["workload"], workload);
        assert_eq!(measured["operations"], 500, "{measured}");
        assert_eq!(measured["refused"], serde_json::json!({}));
        let latency = |name: &str| measured["latency"][name].as_f64().unwrap();
        assert!(
            0.0 < latency("p50_us") && latency("p50_us") <= latency("p99_us") && latency("p99_us") <= latency("max_us")
        );
        assert!(measured["server"]["anonymous_peak_bytes"].as_u64().unwrap() > 0);
    }
    assert_eq!(floor.bench("put --total 100 --values pod --value-bytes 16000")["operations"], 100);
    for batch in [1, 7] {
        let measured = floor.bench(&format!("load --key-count 1000 --order random --batch {batch}"));
        assert_eq!(measured["operations"], 1000);
    }
}

#[test]
fn an_open_loop_keeps_its_rate() {
    let dir = tempfile::tempdir().unwrap();
    let echo = ReferenceProcess::start("echo", dir.path());
    let measured = echo.bench("get --rate 500 --duration 1s --warmup 100ms --clients 20");
    let per_second = measured["per_second"].as_f64().unwrap();
    assert!((450.0..=550.0).contains(&per_second), "{measured}");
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

#[test]
fn servers_are_compared() {
    let dir = tempfile::tempdir().unwrap();
    // These ports are below the range from which the system takes free ports, for example for servers of other tests.
    let port = (20_000 + std::process::id() % 10_000).to_string();
    let line = "compare --json --servers echo,floor --rounds 2 --duration 200ms --warmup 50ms --key-count 500 --memory-key-count 0";
    let compared = json(
        program()
            .args(line.split(' '))
            .args(["--base-port", &port, "--dir"])
            .arg(dir.path())
            .stderr(Stdio::inherit())
            .output()
            .unwrap(),
    );
    // Four workloads (put, get, serializable-get, put-one-client) on two servers in two rounds.
    assert_eq!(compared["samples"].as_array().unwrap().len(), 16);
    assert_eq!(compared["medians"]["runs"].as_array().unwrap().len(), 8);
    assert_keys(&compared, "cores goals medians samples memory_samples");
    assert_keys(&compared["samples"][0], "server round workload per_second latency refused");
    let median = &compared["medians"]["runs"][0];
    assert_keys(
        median,
        "server workload per_second mean_us p50_us p99_us p999_us server_cpu_us_per_op generator_cpu_us_per_op",
    );
    assert_eq!((median["rounds"].as_u64(), median["refused"].as_u64()), (Some(2), Some(0)));
    let puts = &compared["lines"][0];
    assert_eq!(puts["figure"], "put: calls a second");
    assert!(["echo", "floor"].iter().all(|server| puts["values"][server].as_f64().unwrap() > 0.0), "{puts}");
    assert_eq!(compared["goals"], serde_json::json!([]), "without quorate there is nothing to judge");
    let left: Vec<_> = dir.path().read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(left.iter().all(|path| path.is_file()), "the servers' data is still there: {left:?}");
}

#[test]
fn the_json_keeps_its_released_keys() {
    // Cargo builds quorate for the tests of the workspace, but not for those of this crate alone.
    if !Path::new(program().get_program()).with_file_name("quorate").exists() {
        eprintln!("skipped: quorate is not built");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    // These ports are above those of `servers_are_compared`, and below those that the system takes.
    let port = (30_010 + std::process::id() % 2_000).to_string();
    let run = |line: &str| {
        let args = line.split(' ').chain(["--json", "--base-port", &port, "--dir"]);
        json(program().args(args).arg(dir.path()).output().unwrap())
    };
    let saved = |name| serde_json::from_slice::<Value>(&std::fs::read(dir.path().join(name)).unwrap()).unwrap();

    let compared = run("compare --servers quorate --rounds 0 --memory-rounds 1 --memory-key-count 10 --without-v2");
    let memory = "server has_v2_keys anonymous_peak_bytes resident_peak_bytes load_per_second restart_secs";
    assert_keys(&compared["memory_samples"][0], &format!("{memory} round key_count"));
    assert_keys(&compared["medians"]["memory"][0], &format!("{memory} rounds"));
    assert_eq!(compared["samples"], serde_json::json!([]), "the load of a memory round is not a sample");

    let steps = run("growth --parts keys --key-count 10 --duration 20ms");
    assert_eq!(steps, saved("growth.json"));
    assert_eq!(steps.as_array().unwrap().len(), 3);
    assert_keys(&steps[2], "part size key_count watchers load puts gets events notes");
    assert_keys(&steps[2], "memory_bytes compaction_secs files_bytes restart_secs catch_up");
    assert_keys(&steps[2]["catch_up"], "secs leader_memory_bytes learner_memory_bytes");

    let caught_up = run("catch-up --key-count 10 --behind 10 --clients 2 --duration 200ms --warmup 0s");
    assert_keys(&caught_up, "server highest quiet catching_up caught_up_secs missed_entries goals");
    assert_keys(&caught_up["goals"][0], "name quorate other limit measured passed");
    assert_eq!(caught_up["goals"][0]["name"], "p99 of the leader's puts ≤ 2 × quiet");
    assert_eq!(caught_up["goals"][1]["limit"], 100e6);

    let costs = run("costs --servers quorate --rows get --scale 0.01");
    assert_eq!(costs, saved("costs.json"));
    assert_keys(&costs, "cores scale versions lines notes failures");
    assert_keys(
        &costs["lines"][0],
        "row title figure values ratio_to_etcd ratio_to_before goal falls_short is_worse notes",
    );
}
