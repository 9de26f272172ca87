//! Tests that clients can act on a refusal.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use super::process::{Daemon, FREE_PORTS, quorate, send_with, serving, start_serving};

const PAGE: &str = "Origin: https://page\r\n";
const LOGGED: &str = "refused a request that may come from a web page";

#[test]
fn a_member_that_waits_sends_each_client_on_in_its_own_protocol() {
    let dir = tempfile::tempdir().unwrap();
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let mut command = quorate(dir.path());
    command.args(FREE_PORTS).args(["--auto-join", "--cors=https://page:443"]);
    command.args(["--listen-peer-urls=unix://localhost:1", "--initial-advertise-peer-urls=unix://localhost:1"]);
    command.arg("--initial-cluster=n1=unix://localhost:1,n2=unix://localhost:2");
    let mut daemon = Daemon::start(command.arg(format!("--listen-client-urls=http://{address}")));
    daemon.wait_for("waiting for a majority of the cluster, or for all initial members");

    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
    for (method, path, headers) in [
        ("POST", "/v3/auth/authenticate", ""),
        ("POST", "/v3beta/lease/keepalive", ""),
        ("GET", "/v3/watch", upgrade),
        ("POST", "/v3/kv/range", PAGE),
    ] {
        let (head, body) = send_with(&address, method, path, headers, "");
        assert!(head.starts_with("HTTP/1.1 503"), "{path}: {head}");
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&body).unwrap()["code"], 14, "{path}");
        assert_eq!(head.contains("access-control-allow-origin: https://page"), headers == PAGE, "{head}");
    }
    assert!(send_with(&address, "OPTIONS", "/v3/kv/range", PAGE, "").0.starts_with("HTTP/1.1 200"));
    assert!(send_with(&address, "POST", "/v3/kv/range", "Origin: https://other\r\n", "").0.starts_with("HTTP/1.1 403"));
    for path in ["/v2/keys/a", "/v2/machines", "/version"] {
        let (mut stream, mut response) = (TcpStream::connect(&address).unwrap(), String::new());
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").as_bytes()).unwrap();
        stream.read_to_string(&mut response).unwrap();
        assert_eq!(response, "", "{path}");
    }
}

#[test]
fn a_refused_page_is_told_the_setting_that_allows_it_and_cannot_flood_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let (daemon, address) = start_serving(dir.path());
    let responses = Vec::from_iter((0..50).map(|_| send_with(&address, "GET", "/version", PAGE, "")));
    let advice = String::from_utf8_lossy(&responses[0].1).into_owned();
    daemon.signal("-TERM");
    let lines = Vec::from_iter(daemon.wait().1.into_iter().filter(|line| line["msg"] == LOGGED));
    assert!(lines.len() == 1 && lines[0]["origin"] == "https://page:443", "{lines:?}");

    let allowed = advice.split('\'').nth_back(1).unwrap();
    let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(["--cors", allowed]));
    assert!(send_with(&serving(&mut daemon), "GET", "/version", PAGE, "").0.starts_with("HTTP/1.1 200"));
}
