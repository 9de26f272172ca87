//! Tests a member's process from its start to its end: listeners, signals, log, configuration file and profiles.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::process::{
    Daemon, FREE_PORTS, PATIENCE, get, quorate, run, send, send_for_bytes, send_with, serving, start, start_serving,
};

const SIGINT: i32 = 2;
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

/// Checks that the log has no errors.
fn assert_healthy(log: &[Value]) {
    for line in log {
        assert!(!matches!(line["level"].as_str(), Some("error" | "panic" | "fatal")), "{line}");
    }
}

/// Some tools look for these lines in the log of a Go server.
#[test]
fn authorities_of_requests_are_logged_when_godebug_asks_for_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).env("GODEBUG", "x=1,http2debug=2"));
    let mut stream = TcpStream::connect(serving(&mut daemon)).unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    for (stream_id, authority) in [(1, "localhost:2379"), (3, "http://localhost:2379")] {
        // Method, scheme and path are indexes into HPACK's static table; the authority is a literal.
        let headers = [b"\x82\x86\x84\x41", &[authority.len() as u8][..], authority.as_bytes()].concat();
        let whole_request = [0, 0, headers.len() as u8, 1, 5, 0, 0, 0, stream_id];
        stream.write_all(&[&whole_request[..], &headers].concat()).unwrap();
        let line = daemon.plain_line();
        let told = format!(r#" http2: decoded hpack field header field ":authority" = "{authority}""#);
        assert!(line.ends_with(&told), "{line}");
    }
}

#[test]
fn a_json_call_above_the_limit_of_streams_waits_for_a_free_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--max-concurrent-streams=2"));
    let client = serving(&mut daemon);
    let call = |path: &str, timeout: &str, body: &str| {
        let mut stream = TcpStream::connect(&client).unwrap();
        let headers = format!("Host: localhost\r\nGrpc-Timeout: {timeout}\r\nContent-Length: {}", body.len());
        write!(stream, "POST {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
        stream
    };
    let status = |stream: &mut TcpStream| {
        let mut status = [0; 12];
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.read_exact(&mut status).unwrap();
        String::from_utf8_lossy(&status).into_owned()
    };
    let watch = || {
        let mut stream = call("/v3/watch", "1H", r#"{"create_request":{"key":"YQ=="}}"#);
        assert_eq!(status(&mut stream), "HTTP/1.1 200");
        stream
    };
    let range = |timeout| call("/v3/kv/range", timeout, r#"{"key":"YQ=="}"#);
    let (_first, second) = (watch(), watch());
    let mut waiting = range("1H");
    assert_eq!(status(&mut range("300m")), "HTTP/1.1 504");
    drop(second);
    assert_eq!(status(&mut waiting), "HTTP/1.1 200");
}

#[test]
fn a_member_serves_notifies_its_supervisor_and_dies_of_the_signal() {
    let dir = tempfile::tempdir().unwrap();
    let notify = dir.path().join("notify");
    let supervisor = UnixDatagram::bind(&notify).unwrap();
    supervisor.set_read_timeout(Some(PATIENCE)).unwrap();

    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).env("NOTIFY_SOCKET", &notify));
    let peer = daemon.wait_for("serving peer traffic")["address"].as_str().unwrap().to_owned();
    let client = serving(&mut daemon);
    daemon.wait_for("successfully notified init daemon");
    let mut message = [0; 64];
    let len = supervisor.recv(&mut message).unwrap();
    assert_eq!(message[..len].trim_ascii_end(), b"READY=1");

    // The cluster's version is decided a moment after the start.
    let start = Instant::now();
    let (head, body) = loop {
        let (head, body) = get(&client, "/version");
        if !body.contains("not_decided") {
            break (head, body);
        }
        assert!(start.elapsed() < PATIENCE, "{body}");
        std::thread::sleep(Duration::from_millis(10));
    };
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let version: Value = serde_json::from_str(&body).unwrap();
    assert_eq!((&version["etcdserver"], &version["etcdcluster"]), (&"3.7.1".into(), &"3.7.0".into()));
    assert_eq!(serde_json::from_str::<Value>(&get(&client, "/health").1).unwrap()["health"], "true");

    let (head, body) = get(&peer, "/members");
    assert!(head.to_ascii_lowercase().contains("x-etcd-cluster-id: "), "{head}");
    let members: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(members[0]["name"], "n1");
    assert_eq!(members[0]["peerURLs"][0], "http://localhost:2380");
    assert_eq!(members[0]["clientURLs"][0], "http://127.0.0.1:2379");
    assert!(get(&peer, "/version").0.starts_with("HTTP/1.1 200"));
    assert!(get(&peer, "/v2/keys").0.starts_with("HTTP/1.1 404"));

    let mode = |path: &str| fs::metadata(dir.path().join(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("data"), mode("data/member"), mode("data/member/wal")), (0o700, 0o700, 0o700));

    let (how, log) = daemon.terminate();
    assert_eq!(how, Err(SIGTERM), "{log:#?}");
    assert_healthy(&log);
    let messages: Vec<&str> = log.iter().map(|line| line["msg"].as_str().unwrap()).collect();
    let at =
        |message| messages.iter().position(|m| *m == message).unwrap_or_else(|| panic!("no {message}: {messages:?}"));
    let order = [
        "Running: ",
        "Initialize and start etcd server",
        "configuring peer listeners",
        "configuring client listeners",
        "starting an etcd server",
        "now serving peer/client/metrics",
        "ready to serve client requests",
        "notifying init daemon",
        "received signal; shutting down",
        "closing etcd server",
        "closed etcd server",
    ];
    assert!(order.windows(2).all(|pair| at(pair[0]) < at(pair[1])), "{messages:?}");
    assert_eq!(log[at("received signal; shutting down")]["signal"], "terminated");
    let started = &log[at("starting an etcd server")];
    assert_eq!((&started["etcd-version"], &started["snapshot-catchup-entries"]), (&"3.7.1".into(), &5000.into()));
}

#[test]
fn a_restarted_member_keeps_its_data_and_ignores_the_bootstrap_flags() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = start(dir.path());
    let id = first.wait_for("now serving peer/client/metrics")["local-member-id"].clone();
    serving(&mut first);
    first.signal("-INT");
    let (how, log) = first.wait();
    assert_eq!(how, Err(SIGINT));
    assert_healthy(&log);

    let mut command = quorate(dir.path());
    let mut again = Daemon::start(command.args(FREE_PORTS).arg("--initial-cluster=other=unix://other"));
    again.wait_for("server has already been initialized");
    assert_eq!(again.wait_for("now serving peer/client/metrics")["local-member-id"], id);
    serving(&mut again);
    let (how, log) = again.terminate();
    assert_eq!(how, Err(SIGTERM));
    assert_healthy(&log);
}

#[test]
fn a_second_process_on_the_directory_serves_when_the_first_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = start(dir.path());
    let id = first.wait_for("now serving peer/client/metrics")["local-member-id"].clone();
    serving(&mut first);

    let mut second = Daemon::start(quorate(dir.path()).args(FREE_PORTS));
    let waiting = |daemon: &mut Daemon| {
        let line = daemon.wait_for(
            "the data directory is locked by another process; waiting until it has ended. If both are meant to run, give each \
             its own --data-dir",
        );
        assert!(line["file"].as_str().unwrap().ends_with("quorate.lock"), "{line}");
    };
    waiting(&mut second);
    // A daemon that waits for the lock can be stopped.
    let mut third = Daemon::start(quorate(dir.path()).args(FREE_PORTS));
    waiting(&mut third);
    assert_eq!(third.terminate().0, Err(SIGTERM));

    first.signal("-TERM");
    assert_healthy(&first.wait().1);
    assert_eq!(second.wait_for("now serving peer/client/metrics")["local-member-id"], id);
    serving(&mut second);
    assert_eq!(second.terminate().0, Err(SIGTERM));
}

#[test]
fn a_taken_port_ends_the_start_before_anything_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = holder.local_addr().unwrap();
    for flag in ["--listen-client-urls", "--listen-peer-urls"] {
        let said = run(quorate(dir.path()).args(FREE_PORTS).arg(format!("{flag}=http://{taken}")));
        assert_eq!(said.status.code(), Some(1));
        let error = said.line("cannot listen")["error"].as_str().unwrap().to_owned();
        assert_eq!(error, format!("listen tcp {taken}: bind: address already in use"));
        assert!(!dir.path().join("data").exists());
    }
}

#[test]
fn the_log_can_go_to_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--log-outputs=log.json,stderr"));
    serving(&mut daemon);
    let (_, log) = daemon.terminate();
    let file = fs::read_to_string(dir.path().join("log.json")).unwrap();
    assert_eq!(file.lines().map(super::process::parse).collect::<Vec<_>>(), log);
}

/// The first of three initial members. The other two never run: their URLs are sockets in the test's directory.
const FIRST_OF_THREE: &str = "--initial-cluster=n1=http://localhost:2380,n2=unix://n2,n3=unix://n3";

#[test]
fn the_first_of_three_members_waits_and_can_be_forced_into_a_cluster_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg(FIRST_OF_THREE));
    let waits =
        first.wait_for("waiting for other members: the cluster serves once a majority of its voters is connected");
    assert_eq!((&waits["connected-voters"], &waits["needed-voters"]), (&1.into(), &2.into()));
    let mut missing: Vec<_> = waits["missing-peer-urls"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    missing.sort_unstable();
    assert_eq!(missing, ["unix://n2", "unix://n3"]);
    let (how, log) = first.terminate();
    assert_eq!(how, Err(SIGTERM));
    assert_healthy(&log);
    assert!(log.iter().all(|line| line["msg"] != "ready to serve client requests"));

    let mut alone = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--force-new-cluster"));
    let peer = alone.wait_for("serving peer traffic")["address"].as_str().unwrap().to_owned();
    serving(&mut alone);
    let members: Value = serde_json::from_str(&get(&peer, "/members").1).unwrap();
    assert_eq!((members.as_array().unwrap().len(), &members[0]["name"]), (1, &"n1".into()));
    let (how, log) = alone.terminate();
    assert_eq!(how, Err(SIGTERM));
    assert_healthy(&log);
    let forced = log.iter().find(|line| line["msg"] == "forcing restart member").unwrap();
    assert_eq!((&forced["wal-commit-index"], &forced["commit-index"]), (&3.into(), &5.into()));
}

#[test]
fn members_connect_over_unix_sockets_even_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let start = |name: &str| {
        let peer_urls = |flag: &str| format!("--{flag}-peer-urls=unix://localhost:{name}");
        let cluster = "--initial-cluster=1=unix://localhost:1,2=unix://localhost:2,3=unix://localhost:3";
        let mut command = quorate(dir.path());
        command.args([&format!("--name={name}"), &format!("--data-dir=data-{name}"), cluster]);
        command.args(["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:2379"]);
        Daemon::start(command.args([peer_urls("listen"), peer_urls("initial-advertise")]))
    };
    let [mut first, mut second, mut third] = ["1", "2", "3"].map(start);
    let clients = [&mut first, &mut second, &mut third].map(serving);
    let (head, body) = send(&clients[0], "POST", "/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#);
    assert!(head.starts_with("HTTP/1.1 200 OK"), "{head}{body}");
    second.signal("-KILL");
    assert_eq!(second.wait().0, Err(SIGKILL));
    assert!(dir.path().join("localhost:2").exists(), "the killed member's socket file is still there");
    let mut second = start("2");
    let (_, body) = send(&serving(&mut second), "POST", "/v3/kv/range", r#"{"key":"YQ=="}"#);
    assert!(body.contains(r#""value":"MQ==""#), "{body}");
}

#[test]
fn a_cluster_without_running_members_cannot_be_joined() {
    let dir = tempfile::tempdir().unwrap();
    let said = run(quorate(dir.path()).args(FREE_PORTS).arg(FIRST_OF_THREE).arg("--initial-cluster-state=existing"));
    assert_eq!(said.status.code(), Some(1));
    assert_eq!(
        said.line("cannot start the member")["error"],
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    );
    assert!(said.line("cannot start the member")["advice"].as_str().unwrap().contains("--initial-cluster-state=new"));
    assert!(!dir.path().join("data").exists());
}

#[test]
fn an_operator_can_read_variables_and_metrics_and_change_the_log_level() {
    let dir = tempfile::tempdir().unwrap();
    let (mut daemon, client) = start_serving(dir.path());

    let variables: Value = serde_json::from_str(&get(&client, "/debug/vars").1).unwrap();
    assert!(variables["cmdline"].as_array().unwrap().iter().any(|word| word == "--name=n1"), "{variables}");
    assert_eq!(variables["raft.status"]["raftState"], "StateLeader");
    assert!(variables["file_descriptor_limit"].is_u64() && variables["memstats"]["Sys"].is_u64(), "{variables}");
    let metrics = get(&client, "/metrics").1;
    for name in [
        "process_resident_memory_bytes ",
        "process_open_fds ",
        "os_fd_limit ",
        "go_goroutines ",
        "etcd_server_has_leader 1",
    ] {
        assert!(metrics.lines().any(|line| line.starts_with(name)), "{name}");
    }
    let described: Value = serde_json::from_str(&get(&client, "/openapi.json").1).unwrap();
    assert!(described["paths"]["/v3/kv/range"]["post"].is_object());

    let level = |level: &str| send(&client, "PUT", "/config/local/log", level);
    assert!(level(r#"{"Level":"DEBUG"}"#).0.starts_with("HTTP/1.1 204"));
    assert_eq!(get(&client, "/livez").1, "ok\n");
    daemon.wait_for("Health check OK");
    assert!(level(r#"{"Level":"ERROR"}"#).0.starts_with("HTTP/1.1 204"));
    assert_eq!(level(r#"{"Level":"LOUD"}"#).1, r#"{"message":"Invalid log level LOUD"}"#);
    assert_eq!(level("LOUD").1, r#"{"message":"Invalid json body"}"#);
    assert!(get(&client, "/config/local/log").0.starts_with("HTTP/1.1 405"));

    daemon.signal("-INT");
    let (how, log) = daemon.wait();
    assert_eq!(how, Err(SIGINT), "{log:#?}");
    let changes = log.iter().filter(|line| line["msg"] == "the log's level was changed");
    assert_eq!(changes.map(|line| line["least"].as_str().unwrap()).collect::<Vec<_>>(), ["debug", "error"]);
    assert!(log.iter().all(|line| line["msg"] != "closed etcd server"), "only errors are logged now");
}

#[test]
fn a_configuration_file_replaces_flags_and_variables() {
    let dir = tempfile::tempdir().unwrap();
    let file = "name: from-file\ndata-dir: data\nlisten-client-urls: http://127.0.0.1:0\nlisten-peer-urls: http://127.0.0.1:0\n\
                max-txn-ops: 7\ncorrupt-check-time: 60000000000\nlisten-metric-urls: http://127.0.0.1:0\n\
                wal-dir:\ncors:\ndiscovery-srv:\ninitial-cluster:\ncipher-suites: [\n  TLS_AES_128_GCM_SHA256\n]\n\
                tls-max-version: 'TLS1.3'\nclient-transport-security:\n  cert-file:\n  auto-tls: false\n";
    fs::write(dir.path().join("conf.yaml"), file).unwrap();
    let mut command = quorate(dir.path());
    command.args(["--config-file=conf.yaml", "--name=flag", "--max-txn-ops=9"]).env("ETCD_MAX_TXN_OPS", "8");
    let mut daemon = Daemon::start(&mut command);
    let loaded = daemon.wait_for(
        "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided",
    );
    assert_eq!(loaded["path"], "conf.yaml");
    let unknown = daemon.wait_for("the configuration file has an unknown key; it is ignored");
    assert_eq!((&unknown["key"], &unknown["nearest"]), (&"listen-metric-urls".into(), &"listen-metrics-urls".into()));
    let started = daemon.wait_for("starting an etcd server");
    assert_eq!((&started["name"], &started["max-txn-ops"]), (&"from-file".into(), &7.into()));
    serving(&mut daemon);
    assert_eq!(daemon.terminate().0, Err(SIGTERM));
}

#[test]
fn an_invalid_configuration_file_ends_the_start_and_the_error_names_the_key() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("wrong.yaml"), "name: x\nheartbeat-interval: fast\n").unwrap();
    for (path, why) in [
        ("wrong.yaml", "wrong.yaml: heartbeat-interval: cannot unmarshal \"fast\" into a whole number"),
        ("nothing.yaml", "open nothing.yaml: no such file or directory"),
    ] {
        for command in [
            quorate(dir.path()).arg(format!("--config-file={path}")),
            quorate(dir.path()).env("ETCD_CONFIG_FILE", path),
        ] {
            let said = run(command);
            assert_eq!(said.status.code(), Some(1));
            assert_eq!(said.line("failed to verify flags")["error"], why);
        }
    }
    assert!(!dir.path().join("default.etcd").exists());
}

#[test]
fn slow_requests_are_logged_without_their_values() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--warning-unary-request-duration=1ns"));
    let client = serving(&mut daemon);
    // The key is "foo", the value "secret".
    let (head, _) = send(&client, "POST", "/v3/kv/put", r#"{"key":"Zm9v","value":"c2VjcmV0"}"#);
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let line = daemon.wait_for("request stats");
    assert_eq!((&line["level"], &line["response type"]), (&"warn".into(), &"/etcdserverpb.KV/Put".into()));
    assert_eq!(line["request content"], r#"key:"foo" value_size:6"#);
    assert_eq!((&line["request count"], &line["request size"]), (&1.into(), &13.into()));
    assert!(line["remote"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    assert!(line["start time"].as_str().unwrap().starts_with("20"), "{line}");
    daemon.signal("-INT");
    assert_eq!(daemon.wait().0, Err(SIGINT));
}

#[test]
fn a_slow_request_is_logged_even_if_its_client_gives_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS));
    let client = serving(&mut daemon);
    // The name of the lock is "door".
    let lock = r#"{"name":"ZG9vcg=="}"#;
    let (head, _) = send(&client, "POST", "/v3/lock/lock", lock);
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let (head, _) = send_with(&client, "POST", "/v3/lock/lock", "Grpc-Timeout: 400m\r\n", lock);
    assert!(head.starts_with("HTTP/1.1 504"), "{head}");
    let line = daemon.wait_for("request stats");
    assert_eq!((&line["level"], &line["response type"]), (&"warn".into(), &"/v3lockpb.Lock/Lock".into()));
    daemon.signal("-INT");
    assert_eq!(daemon.wait().0, Err(SIGINT));
}

#[test]
fn slow_entries_are_logged_and_extensive_metrics_have_latencies() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--warning-apply-duration=1ns", "--metrics=extensive"];
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(flags));
    let client = serving(&mut daemon);
    let (head, _) = send(&client, "POST", "/v3/kv/range", r#"{"key":"Zm9v"}"#);
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let metrics = get(&client, "/metrics").1;
    for line in [
        "etcd_server_request_duration_seconds_count{success=\"true\",type=\"Range\"} 1",
        "etcd_server_range_duration_seconds_count{success=\"true\"} 1",
        "etcd_server_apply_duration_seconds_count{op=\"ClusterMemberAttrSet\",success=\"true\",version=\"v3\"} 1",
        "etcd_server_client_requests_total{client_api_version=\"unknown\",type=\"unary\"} 1",
        "grpc_server_handling_seconds_count{grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 1",
    ] {
        assert!(metrics.lines().any(|found| found == line), "no {line} in\n{metrics}");
    }
    daemon.signal("-INT");
    let (how, log) = daemon.wait();
    assert_eq!(how, Err(SIGINT));
    let slow: Vec<_> = log.iter().filter(|line| line["msg"] == "apply request took too long").collect();
    assert!(slow.iter().any(|line| line["prefix"] == "read-only range " && line["request"] == "Range"), "{slow:#?}");
    assert!(slow.iter().all(|line| line["level"] == "warn" && line["expected-duration"] == "1ns"), "{slow:#?}");
}

/// Whether this process may lock all its memory. A daemon that it starts has the same rights.
fn may_lock_all_memory() -> bool {
    const CAP_IPC_LOCK: u64 = 14;
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap().trim().to_owned();
    let limits = fs::read_to_string("/proc/self/limits").unwrap();
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max locked memory")).unwrap();
    u64::from_str_radix(&capabilities, 16).unwrap() >> CAP_IPC_LOCK & 1 == 1 || limit.trim().starts_with("unlimited")
}

#[test]
fn memory_is_locked_or_the_error_says_how_to_allow_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--memory-mlock"));
    if may_lock_all_memory() {
        serving(&mut daemon);
        assert_ne!(daemon.status("VmLck"), "0 kB");
        daemon.signal("-INT");
        assert_eq!(daemon.wait().0, Err(SIGINT));
    } else {
        let (how, log) = daemon.wait();
        let told = log.iter().any(|line| line["error"].as_str().is_some_and(|error| error.contains("LimitMEMLOCK")));
        assert!(how == Ok(1) && told, "{log:#?}");
    }
}

#[test]
fn a_log_is_rotated_only_when_it_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let flags =
        ["--log-outputs=new/log.json,stderr", "--enable-log-rotation", r#"--log-rotation-config-json={"MaxSize": 1}"#];
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(flags));
    serving(&mut daemon);
    let (_, log) = daemon.terminate();
    let file = fs::read_to_string(dir.path().join("new/log.json")).unwrap();
    assert_eq!(file.lines().map(super::process::parse).collect::<Vec<_>>(), log);
}

/// Decompresses a profile. Its names are readable between the binary parts.
fn unpacked(profile: &[u8]) -> String {
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(profile).read_to_end(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
fn profiles_name_the_functions_that_use_cpu_and_memory() {
    let dir = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--enable-pprof"));
    daemon.wait_for("pprof is enabled");
    let client = serving(&mut daemon);
    let ask = |path: &str| send_for_bytes(&client, "GET", &format!("/debug/pprof/{path}"), "");
    let mut responses = std::thread::scope(|scope| {
        let asking = [(); 2].map(|()| scope.spawn(|| ask("profile?seconds=3")));
        // Puts create load that the profile can show.
        while !asking.iter().all(|thread| thread.is_finished()) {
            send(&client, "POST", "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
        }
        asking.map(|thread| thread.join().unwrap())
    });
    // The request that arrives first gets the profile.
    responses.sort();
    let [busy, second] = responses;
    assert!(busy.0.starts_with("HTTP/1.1 200"), "{}", busy.0);
    let profile = unpacked(&busy.1);
    assert!(profile.contains("nanoseconds") && profile.contains("quorate/main.rs:"), "{profile}");
    assert!(second.0.starts_with("HTTP/1.1 500"), "{}", second.0);
    assert_eq!(second.1, b"Could not enable CPU profiling: cpu profiling already in use\n");

    let (head, heap) = ask("heap");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let heap = unpacked(&heap);
    // The memory that the CPU profiler keeps is large enough to be sampled in any case.
    assert!(heap.contains("inuse_space") && heap.contains("quorate/profile/mod.rs:"), "{heap}");
    let (_, cmdline) = ask("cmdline");
    assert!(cmdline.ends_with(b"\0--enable-pprof"));
    assert!(ask("").1.starts_with(b"<!DOCTYPE html>"));
    assert_eq!(ask("symbol?0x1").1, b"num_symbols: 1\n");
    assert!(ask("goroutine").0.starts_with("HTTP/1.1 404"));
    daemon.signal("-TERM");
    assert_healthy(&daemon.wait().1);
}

#[test]
fn profiles_are_served_only_with_their_flag_or_the_log_level_debug() {
    for (flag, status) in [("--log-level=debug", "200"), ("--enable-pprof=false", "404")] {
        let dir = tempfile::tempdir().unwrap();
        let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg(flag));
        let client = serving(&mut daemon);
        for path in ["/debug/pprof/", "/debug/pprof/heap", "/debug/requests"] {
            let (head, _) = send_for_bytes(&client, "GET", path, "");
            assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{flag} {path}: {head}");
        }
    }
}

/// A member that has waited for its first election counts as cut off until its next tick.
#[test]
fn a_member_that_says_it_is_ready_passes_its_probe() {
    let dir = tempfile::tempdir().unwrap();
    let start = |name: &str, election_ms: u32| {
        let flags = format!(
            "--name={name} --data-dir={name}.etcd --listen-peer-urls=unix://{name} --initial-advertise-peer-urls=unix://{name} \
             --initial-cluster=a=unix://a,b=unix://b,c=unix://c --heartbeat-interval=300 --election-timeout={election_ms} \
             --initial-election-tick-advance=false"
        );
        Daemon::start(quorate(dir.path()).args(&FREE_PORTS[1..3]).args(flags.split(' ')))
    };
    let mut followers = [start("b", 50_000), start("c", 50_000)];
    followers.iter_mut().for_each(|follower| drop(follower.wait_for("starting local member")));
    let mut leader = start("a", 1500);
    let (head, body) = get(&serving(&mut leader), "/readyz");
    assert!(head.starts_with("HTTP/1.1 200"), "{body}");
}
