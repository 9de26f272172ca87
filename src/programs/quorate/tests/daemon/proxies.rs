//! Tests the commands and the flag that run a proxy in place of a member.

use std::fs;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;

use super::process::{Daemon, PATIENCE, get, quorate, run, send_with, serving};

/// Listens in place of a member. The proxies must not reach any other server on this machine.
fn silent_member() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

#[test]
fn mistakes_in_the_flags_of_proxies_are_printed() {
    for (arguments, sentence) in [
        (["gateway", "start", "--bad"].as_slice(), "Error: unknown flag: --bad"),
        (&["gateway", "start", "--endpoints=127.0.0.1"], "error parsing endpoint \"127.0.0.1\""),
        (&["gateway", "start", "--endpoints="], "no endpoints found"),
        (&["gateway", "start", "--listen-addr=127.0.0.1"], "failed to validate listen address: 127.0.0.1"),
        (&["gateway", "start", "--trusted-ca-file=ca"], "--trusted-ca-file verifies only"),
        (&["grpc-proxy", "start", "--client-crl-file=crl"], "--client-crl-file needs --trusted-ca-file"),
        (&["grpc-proxy", "start", "--auto-tls", "--trusted-ca-file=ca"], "--trusted-ca-file needs --cert-file"),
        (&["grpc-proxy", "start", "--resolver-ttl=5"], "invalid resolver-prefix \"\""),
        (&["grpc-proxy", "start", "--resolver-prefix=p"], "invalid resolver-ttl 0"),
        (&["grpc-proxy", "start", "--listen-addr=127.0.0.1:0", "--cert=no", "--key=no"], "open no: no such file"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let said = run(quorate(dir.path()).args(arguments));
        assert_eq!(said.status.code(), Some(1), "{arguments:?}");
        assert!(said.stderr.lines().any(|line| line.starts_with(sentence)), "{arguments:?}: {}", said.stderr);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{arguments:?} left something behind");
    }
}

#[test]
fn groups_of_commands_print_their_help() {
    let dir = tempfile::tempdir().unwrap();
    for (arguments, part) in [
        (["gateway"].as_slice(), "start       Starts the gateway"),
        (&["grpc-proxy", "start", "--help"], "--namespace string"),
    ] {
        let said = run(quorate(dir.path()).args(arguments));
        assert_eq!((said.status.code(), said.stderr.as_str()), (Some(0), ""));
        assert!(said.stdout.contains(part), "{}", said.stdout);
    }
}

#[test]
fn proxies_tell_that_they_are_ready_and_die_of_their_signal() {
    let (_member, address) = silent_member();
    let (endpoints, cluster) = (format!("--endpoints={address}"), format!("--initial-cluster=m1=http://{address}"));
    for (arguments, ready) in [
        (["gateway", "start", "--listen-addr=127.0.0.1:0", &endpoints], "ready to proxy client requests"),
        (["grpc-proxy", "start", "--listen-addr=127.0.0.1:0", &endpoints], "started gRPC proxy"),
        (
            ["--proxy=on", "--listen-client-urls=http://127.0.0.1:0", &cluster, "--data-dir=data"],
            "v2 proxy started listening on client requests",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let socket = UnixDatagram::bind(dir.path().join("notify")).unwrap();
        let mut proxy =
            Daemon::start(quorate(dir.path()).args(arguments).env("NOTIFY_SOCKET", dir.path().join("notify")));
        proxy.wait_for(ready);
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut message = [0; 100];
        let bytes = socket.recv(&mut message).unwrap();
        assert_eq!(message[..bytes].trim_ascii(), b"READY=1");
        assert_eq!(proxy.terminate().0, Err(15), "{arguments:?}");
    }
}

#[test]
fn no_listener_responds_to_a_web_page() {
    let (_member, address) = silent_member();
    let member = "--listen-client-urls=http://127.0.0.1:0 --advertise-client-urls=http://127.0.0.1:1 \
                  --listen-peer-urls=http://127.0.0.1:0";
    let grpc_proxy = format!("grpc-proxy start --listen-addr=127.0.0.1:0 --endpoints={address}");
    for (line, messages) in [
        (
            member,
            ["serving peer traffic", "serving client traffic insecurely; this is strongly discouraged!"].as_slice(),
        ),
        (&grpc_proxy, &["started gRPC proxy"]),
        ("discovery --listen-addr=127.0.0.1:0", &["serving discovery"]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut server = Daemon::start(quorate(dir.path()).args(line.split(' ')));
        for message in messages {
            let address = server.wait_for(message)["address"].as_str().unwrap().to_owned();
            for (headers, is_refused) in [("", false), ("Origin: https://page\r\n", true)] {
                let (head, _) = send_with(&address, "GET", "/nothing/at/all", headers, "");
                assert_eq!(head.starts_with("HTTP/1.1 403"), is_refused, "{message}: {head}");
            }
        }
    }
}

#[test]
fn a_grpc_proxy_serves_profiles_only_with_their_flag() {
    let dir = tempfile::tempdir().unwrap();
    let (_member, address) = silent_member();
    let endpoints = format!("--endpoints={address}");
    for (flag, first_line) in [("--enable-pprof", "HTTP/1.1 200"), ("--permit-without-stream", "HTTP/1.1 404")] {
        let flags = ["grpc-proxy", "start", "--listen-addr=127.0.0.1:0", &endpoints, flag];
        let mut proxy = Daemon::start(quorate(dir.path()).args(flags));
        let address = proxy.wait_for("started gRPC proxy")["address"].as_str().unwrap().to_owned();
        let (head, command_line) = get(&address, "/debug/pprof/cmdline");
        assert!(head.starts_with(first_line), "{head}");
        assert_eq!(command_line.contains("grpc-proxy\0start"), flag == "--enable-pprof", "{command_line}");
    }
}

#[test]
fn a_grpc_proxy_logs_messages_without_values() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0"];
    let mut member = Daemon::start(quorate(dir.path()).args(flags).arg("--listen-peer-urls=http://127.0.0.1:0"));
    let endpoints = format!("--endpoints={}", serving(&mut member));
    let flags = ["start", "--listen-addr=127.0.0.1:0", &endpoints, "--experimental-enable-grpc-logging"];
    let mut proxy = Daemon::start(quorate(dir.path()).arg("grpc-proxy").args(flags));
    let address = proxy.wait_for("started gRPC proxy")["address"].as_str().unwrap().to_owned();
    let said = run(quorate(dir.path()).args(["quoratectl", "--endpoints", &address, "put", "a", "secret"]));
    assert_eq!(said.stdout, "OK\n", "{}", said.stderr);
    let request = proxy.wait_for("request message");
    assert_eq!((&request["grpc.method"], &request["content"]), (&"Put".into(), &r#"key:"a" value_size:6"#.into()));
    assert_eq!(proxy.wait_for("response message")["grpc.method"], "Put");
}

#[test]
fn the_directory_of_a_proxy_starts_the_proxy_without_its_flag() {
    let dir = tempfile::tempdir().unwrap();
    let (_member, address) = silent_member();
    fs::create_dir_all(dir.path().join("data/proxy")).unwrap();
    fs::write(dir.path().join("data/proxy/cluster"), format!(r#"{{"PeerURLs":["http://{address}"]}}"#)).unwrap();
    let flags =
        ["--data-dir=data", "--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0"];
    let mut proxy = Daemon::start(quorate(dir.path()).args(flags));
    proxy.wait_for("v2 proxy started listening on client requests");
    assert_eq!(proxy.terminate().0, Err(15));
    assert!(!dir.path().join("data/member").exists());
}
