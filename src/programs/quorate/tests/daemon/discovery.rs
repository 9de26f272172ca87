//! Tests that initial members find each other. Their peer URLs are unix sockets, so no test needs a certain port.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::Command;

use super::process::{Daemon, get, quorate, run, send, serving};

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

/// Starts a discovery server, and returns its URL.
fn discovery_server(dir: &Path, listen: &str) -> (Daemon, String) {
    let mut server =
        Daemon::start(quorate(dir).args(["discovery", "--data-dir=tokens", &format!("--listen-addr={listen}")]));
    let url = server.wait_for("serving discovery")["advertise-url"].as_str().unwrap().to_owned();
    (server, url)
}

fn new_token(server: &str, size: usize) -> String {
    get(server.strip_prefix("http://").unwrap(), &format!("/new?size={size}")).1
}

/// An initial member that has no list of the others.
fn member(dir: &Path, name: &str, discovery: &[&str]) -> Command {
    let mut command = quorate(dir);
    command.args([&format!("--name={name}"), &format!("--data-dir=data-{name}")]);
    command.args(["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:2379"]);
    command.args(["listen", "initial-advertise"].map(|flag| format!("--{flag}-peer-urls=unix://localhost:{name}")));
    command.args(discovery);
    command
}

/// Starts three members that find each other, and returns them with their client addresses.
fn three_members(dir: &Path, discovery: &[&str]) -> [(Daemon, String); 3] {
    let mut members = ["1", "2", "3"].map(|name| Daemon::start(&mut member(dir, name, discovery)));
    let addresses = members.each_mut().map(serving);
    let mut addresses = addresses.into_iter();
    members.map(|member| (member, addresses.next().unwrap()))
}

#[test]
fn three_members_find_each_other_by_url_and_the_token_is_used_up() {
    let dir = tempfile::tempdir().unwrap();
    let (_server, server_url) = discovery_server(dir.path(), "127.0.0.1:0");
    let url = format!("--discovery={}", new_token(&server_url, 3));
    let [(first, address), _second, _third] = three_members(dir.path(), &[&url]);
    let (_, members) = send(&address, "POST", "/v3/cluster/member/list", "{}");
    assert_eq!(members.matches("peerURLs").count(), 3, "{members}");

    let said = run(&mut member(dir.path(), "4", &[&url]));
    assert_eq!(said.status.code(), Some(1));
    let line = said.line("failed to bootstrap; discovery token was already used");
    assert_eq!(line["error"], "failed to join discovery cluster (discovery: cluster is full)");
    assert!(!dir.path().join("data-4").exists());

    let mut fourth = member(dir.path(), "4", &[&url, "--discovery-fallback=proxy"]);
    let mut proxy = Daemon::start(&mut fourth);
    proxy.wait_for("discovery cluster is full, falling back to proxy");
    let peers = proxy.wait_for("proxy using peer URLS")["peer-urls"].clone();
    assert_eq!(peers.as_array().map(Vec::len), Some(3), "{peers}");
    proxy.wait_for("v2 proxy started listening on client requests");
    assert_eq!(proxy.terminate().0, Err(SIGTERM));
    assert!(!dir.path().join("data-4/member").exists());

    // With its data, a member needs no discovery.
    assert_eq!(first.terminate().0, Err(SIGTERM));
    let mut first = Daemon::start(&mut member(dir.path(), "1", &[&url]));
    first.wait_for("discovery token is ignored since cluster already initialized; valid logs are found");
    serving(&mut first);
    assert_eq!(first.terminate().0, Err(SIGTERM));
    // Without its data, the member must not bootstrap the cluster again.
    std::fs::remove_dir_all(dir.path().join("data-1")).unwrap();
    let said = run(&mut member(dir.path(), "1", &[&url]));
    let line = said.line("member has been registered with discovery service");
    assert_eq!((said.status.code(), &line["error"]), (Some(1), &"discovery: found duplicate id".into()));
    assert!(!dir.path().join("data-1").exists());
}

#[test]
fn a_discovery_server_that_restarts_keeps_its_members() {
    let dir = tempfile::tempdir().unwrap();
    let (server, server_url) = discovery_server(dir.path(), "127.0.0.1:0");
    let url = format!("--discovery={}", new_token(&server_url, 2));
    let mut first = Daemon::start(&mut member(dir.path(), "1", &[&url]));
    first.wait_for("found peers from discovery server; waiting for more");
    server.signal("-KILL");
    assert_eq!(server.wait().0, Err(SIGKILL));
    first.wait_for("retry connecting to discovery service");
    let (_server, _) = discovery_server(dir.path(), server_url.strip_prefix("http://").unwrap());
    let mut second = Daemon::start(&mut member(dir.path(), "2", &[&url]));
    serving(&mut first);
    serving(&mut second);
}

#[test]
fn three_members_find_each_other_by_a_token_in_another_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut other = Daemon::start(&mut member(dir.path(), "9", &[]));
    let other_address = serving(&mut other);
    let flags = [format!("--discovery-endpoints={other_address}"), "--discovery-token=t".to_owned()];
    let flags = flags.each_ref().map(String::as_str);
    let said = run(&mut member(dir.path(), "1", &flags));
    let line = said.line("failed to bootstrap; discovery token was already used");
    assert_eq!(line["error"], "failed to join discovery cluster (discovery: size key not found)");
    assert!(!dir.path().join("data-1").exists());

    // The key is /_etcd/registry/t/_config/size, and the value is 3.
    let put = r#"{"key":"L19ldGNkL3JlZ2lzdHJ5L3QvX2NvbmZpZy9zaXpl","value":"Mw=="}"#;
    assert!(send(&other_address, "POST", "/v3/kv/put", put).0.starts_with("HTTP/1.1 200"));
    let members = three_members(dir.path(), &flags);
    let (_, list) = send(&members[0].1, "POST", "/v3/cluster/member/list", "{}");
    assert_eq!(list.matches("peerURLs").count(), 3, "{list}");
    let said = run(&mut member(dir.path(), "4", &flags));
    let line = said.line("failed to bootstrap; discovery token was already used");
    assert_eq!(line["error"], "failed to join discovery cluster (discovery: cluster is full)");
}

#[test]
fn an_error_page_is_no_discovery_service() {
    let dir = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("--discovery=http://{}/t", listener.local_addr().unwrap());
    let serving = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let _ = stream.read(&mut [0; 4096]).unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n<html>").unwrap();
    });
    let said = run(&mut member(dir.path(), "1", &[&url]));
    serving.join().unwrap();
    let line = said.line("failed to bootstrap; discovery token was already used");
    assert_eq!(line["error"], "failed to join discovery cluster (discovery: bad discovery endpoint)");
    assert!(!dir.path().join("data-1").exists());
}

#[test]
fn a_domain_without_records_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let dns = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = dns.local_addr().unwrap();
    std::fs::write(dir.path().join("resolv.conf"), format!("nameserver [127.0.0.1]:{}\n", address.port())).unwrap();
    std::thread::spawn(move || {
        let mut packet = [0; 512];
        while let Ok((len, client)) = dns.recv_from(&mut packet) {
            // The query becomes a response: there is no such name.
            (packet[2], packet[3]) = (0x81, 0x83);
            dns.send_to(&packet[..len], client).unwrap();
        }
    });
    let missing = |service| format!("lookup _{service}._tcp.example.org on {address}: no such host");
    let mut command = member(dir.path(), "1", &["--discovery-srv=example.org"]);
    let said = run(command.env("QUORATE_RESOLV_CONF", "resolv.conf"));
    assert_eq!(said.status.code(), Some(1));
    assert_eq!(
        said.line("discovery failed")["error"],
        format!(
            "error setting up initial cluster: error querying DNS SRV records for _etcd-server-ssl {}\nerror querying DNS SRV \
             records for _etcd-server {}",
            missing("etcd-server-ssl"),
            missing("etcd-server")
        )
    );
    assert!(!dir.path().join("data-1").exists());

    let mut command = quorate(dir.path());
    command.args(["quoratectl", "get", "a", "--discovery-srv=example.org", "--discovery-srv-name=west"]);
    let said = run(command.env("QUORATE_RESOLV_CONF", "resolv.conf"));
    let expected = [missing("etcd-client-ssl-west"), missing("etcd-client-west")].join(" and ");
    assert_eq!((said.status.code(), said.stderr), (Some(1), format!("Error: dns lookup errors: {expected}\n")));

    let mut command = quorate(dir.path());
    command.args(["gateway", "start", "--discovery-srv=example.org", "--discovery-srv-name=west"]);
    let said = run(command.env("QUORATE_RESOLV_CONF", "resolv.conf"));
    assert_eq!(said.status.code(), Some(1));
    assert!(said.stderr.ends_with(&format!("\ndns lookup errors: {expected}\n")), "{}", said.stderr);
}

#[test]
fn the_discovery_command_checks_its_flags() {
    let dir = tempfile::tempdir().unwrap();
    let said = run(quorate(dir.path()).args(["discovery", "--help"]));
    assert_eq!(said.status.code(), Some(0));
    assert!(said.stdout.contains("--advertise-url"), "{}", said.stdout);
    for flag in ["--listen-addr=localhost:1", "--advertise-url=x", "--token-ttl=0s", "--max-tokens=-1", "--nonsense"] {
        let said = run(quorate(dir.path()).args(["discovery", flag]));
        assert_eq!(said.status.code(), Some(2), "{flag}");
        assert!(said.stderr.contains("error: "), "{}", said.stderr);
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}
