//! Servers inside a tokio program, reached through their JSON gateway.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use quorate::{Error, Server, Settings};

const PUT: &str = r#"{"key":"YQ==","value":"a2VwdA=="}"#;
const GET: &str = r#"{"key":"YQ=="}"#;

/// Blocks the test's only thread, which no server may need.
fn post(server: &Server, path: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(server.client_urls()[0].strip_prefix("http://").unwrap()).unwrap();
    write!(stream, "POST /v3/{path} HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.contains(" 200 OK"), "{response}");
    response
}

#[tokio::test]
async fn two_servers_keep_their_own_data_and_leave_signals_alone() {
    let dir = tempfile::tempdir().unwrap();
    let one = Server::start(Settings::new(dir.path().join("one"))).await.unwrap();
    let other = Server::start(Settings::new(dir.path().join("other"))).await.unwrap();
    post(&one, "kv/put", PUT);
    assert!(!post(&other, "kv/range", GET).contains("a2VwdA=="));
    let members = post(&one, "cluster/member/list", "{}");
    assert!(members.contains(&one.client_urls()[0]) && members.contains(&one.peer_urls()[0]), "{members}");
    if let Ok(status) = std::fs::read_to_string("/proc/self/status") {
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:\t")).unwrap();
        assert_eq!(u64::from_str_radix(caught, 16).unwrap() & (1 << 1 | 1 << 14), 0, "SIGINT or SIGTERM is caught");
    }

    // A start that waits for the directory can be given up.
    let second = Server::start(Settings::new(dir.path().join("one")));
    assert!(tokio::time::timeout(Duration::from_millis(200), second).await.is_err());
    drop(one);
    let again = Server::start(Settings::new(dir.path().join("one"))).await.unwrap();
    assert!(post(&again, "kv/range", GET).contains("a2VwdA=="));
    again.ready().await.unwrap();
    let members = post(&again, "cluster/member/list", "{}");
    assert!(members.contains(&again.client_urls()[0]) && members.contains(&again.peer_urls()[0]), "{members}");
    assert_eq!((again.stop().await, other.stop().await), (Ok(()), Ok(())));
}

#[tokio::test]
async fn a_member_joins_and_learns_of_its_removal() {
    let dir = tempfile::tempdir().unwrap();
    let first = Server::start(Settings::new(dir.path().join("first"))).await.unwrap();
    first.ready().await.unwrap();
    let peer = format!("http://{}", TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap());
    let added = post(&first, "cluster/member/add", &format!(r#"{{"peerURLs":["{peer}"],"isLearner":true}}"#));
    let id = added.split_once(r#""member":{"ID":""#).unwrap().1.split_once('"').unwrap().0;
    let settings = Settings::new(dir.path().join("second"))
        .flag("name", "second")
        .flag("listen-peer-urls", &peer)
        .flag("initial-cluster", format!("embedded={},second={peer}", first.peer_urls()[0]))
        .flag("initial-cluster-state", "existing");
    let second = Server::start(settings).await.unwrap();
    second.ready().await.unwrap();
    post(&first, "cluster/member/remove", &format!(r#"{{"ID":"{id}"}}"#));
    assert_eq!(second.ended().await, Error::Removed);
    assert_eq!(second.stop().await, Err(Error::Removed));
}

#[tokio::test]
async fn a_start_that_fails_says_why_and_writes_nothing() {
    let (dir, taken) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let taken = format!("http://{}", taken.local_addr().unwrap());
    for (flag, value, words) in [
        ("no-such-flag", "1", "wrong settings: flag provided but not defined: -no-such-flag"),
        ("heartbeat-interval", "0", "wrong settings: --heartbeat-interval must be >0"),
        ("log-level", "debug", "wrong settings: --log-level concerns a whole process"),
        ("listen-client-urls", &taken, "cannot listen: listen tcp"),
    ] {
        let error = Server::start(Settings::new(dir.path()).flag(flag, value)).await.unwrap_err().to_string();
        assert!(error.starts_with(words), "{error}");
    }
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}
