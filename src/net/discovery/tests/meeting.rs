//! Members join by URL at a real discovery server, in one process.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use quorate_discovery::server::{DiscoveryServer, Limits};
use quorate_discovery::{InitialMember, JoinError, url};
use quorate_runtime::io::{AsyncReadExt as _, AsyncWriteExt as _};
use quorate_runtime::net::{Address, ListenOptions};
use quorate_runtime::{Rt, join, select};
use quorate_runtime_tokio::TokioRuntime;
use quorate_types::MemberId;

const LIMITS: Limits = Limits { tokens_max: 10, age_max: Duration::from_secs(3600) };

fn initial_member(id: u64) -> InitialMember {
    InitialMember { id: MemberId(id), name: format!("m{id}"), peer_urls: vec![format!("http://10.0.0.{id}:2380")] }
}

/// Runs `test` beside a server with its data in `dir`.
fn with_server(dir: &Path, test: impl AsyncFnOnce(Rt, String)) {
    TokioRuntime::run(1, async |rt| {
        let any = Address::Tcp(SocketAddr::from(([127, 0, 0, 1], 0)));
        let listener = rt.listen(any, ListenOptions::default()).await.unwrap();
        let url = format!("http://{}", listener.local_address());
        let server = DiscoveryServer::open(&rt, dir, &url, &LIMITS).await.unwrap();
        select! {
            error = server.serve(listener) => panic!("{error}"),
            () = test(rt.clone(), url) => {}
        }
    });
}

/// Sends a request, and returns the whole response.
async fn send(rt: &Rt, url: &str, method: &str, path: &str, form: &str) -> String {
    let address = url.strip_prefix("http://").unwrap();
    let mut stream = rt.connect(Address::Tcp(address.parse().unwrap())).await.unwrap();
    let length = form.len();
    let request =
        format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{form}");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// Makes a token, and returns its URL.
async fn token(rt: &Rt, url: &str, size: usize) -> String {
    let response = send(rt, url, "GET", &format!("/new?size={size}"), "").await;
    response.rsplit("\r\n\r\n").next().unwrap().to_owned()
}

#[test]
fn members_find_each_other_and_later_ones_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    with_server(dir.path(), async |rt: Rt, server: String| {
        let token = token(&rt, &server, 3).await;
        let members = [initial_member(1), initial_member(2), initial_member(3), initial_member(4)];
        let join = |member| url::join(&rt, &token, "", member);
        let (first, second, third) = join!(join(&members[0]), join(&members[1]), join(&members[2]));
        let expected: Vec<_> =
            members[..3].iter().map(|member| (member.name.clone(), member.peer_urls.clone())).collect();
        assert_eq!((&first, &second, &third), (&Ok(expected.clone()), &Ok(expected.clone()), &Ok(expected)));
        assert_eq!(join(&members[3]).await, Err(JoinError::Full));
        assert_eq!(join(&members[0]).await, Err(JoinError::DuplicateId));
    });
}

#[test]
fn two_members_with_one_name_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    with_server(dir.path(), async |rt: Rt, server: String| {
        let token = token(&rt, &server, 2).await;
        let twin = InitialMember { name: "m1".into(), ..initial_member(2) };
        let (member, url) = (initial_member(1), token.as_str());
        let both = join!(url::join(&rt, url, "", &member), url::join(&rt, url, "", &twin));
        assert_eq!(both, (Err(JoinError::DuplicateName), Err(JoinError::DuplicateName)));
    });
}

#[test]
fn unknown_tokens_and_invalid_urls_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    with_server(dir.path(), async |rt: Rt, server: String| {
        let member = initial_member(1);
        let join = async |url: String| url::join(&rt, &url, "", &member).await;
        assert_eq!(join(format!("{server}/0123")).await, Err(JoinError::SizeNotFound));
        // The member asks for `/health/_config/size`, so the server takes `health` for an unknown token.
        assert_eq!(join(format!("{server}/health?x=")).await, Err(JoinError::SizeNotFound));
        for url in ["ftp://a/b", "nonsense", ""] {
            assert!(matches!(join(url.into()).await, Err(JoinError::Other(_))), "{url}");
        }
    });
}

#[test]
fn a_proxy_gets_the_whole_url() {
    let dir = tempfile::tempdir().unwrap();
    with_server(dir.path(), async |rt: Rt, server: String| {
        let token = token(&rt, &server, 1).await;
        // The server also responds to requests with a whole URL, whatever host that names. So it can stand for a proxy.
        let elsewhere = token.replace(&server, "http://discovery.invalid");
        let proxy = server.strip_prefix("http://").unwrap();
        assert_eq!(url::join(&rt, &elsewhere, proxy, &initial_member(1)).await.unwrap().len(), 1);
    });
}

#[test]
fn responses_are_those_of_etcds_key_api() {
    let dir = tempfile::tempdir().unwrap();
    let mut path = String::new();
    with_server(dir.path(), async |rt: Rt, server: String| {
        path = token(&rt, &server, 2).await.replace(&server, "");
        let ask = async |method: &str, path: String, form: &str| {
            let response = send(&rt, &server, method, &path, form).await;
            let (head, body) = response.split_once("\r\n\r\n").unwrap();
            (head.split(' ').nth(1).unwrap().to_owned(), body.trim_end().to_owned())
        };
        let size = ask("GET", format!("{path}/_config/size"), "").await;
        let node = format!(r#"{{"key":"{path}/_config/size","value":"2","modifiedIndex":1,"createdIndex":1}}"#);
        assert_eq!(size, ("200".into(), format!(r#"{{"action":"get","node":{node}}}"#)));

        let waiting = ask("GET", format!("{path}?wait=true&recursive=true&waitIndex=2"), "");
        let registering = ask("PUT", format!("{path}/a1?prevExist=false"), "value=m%3Dhttp%3A%2F%2Fa%3A1");
        let node = format!(r#"{{"key":"{path}/a1","value":"m=http://a:1","modifiedIndex":2,"createdIndex":2}}"#);
        let event = format!(r#"{{"action":"create","node":{node}}}"#);
        assert_eq!(join!(waiting, registering), (("200".into(), event.clone()), ("201".into(), event)));

        let (status, body) = ask("PUT", format!("{path}/a1?prevExist=false"), "value=x").await;
        let refusal = format!(r#"{{"errorCode":105,"message":"Key already exists","cause":"{path}/a1","index":2}}"#);
        assert_eq!((status.as_str(), body), ("412", refusal));
        let (status, body) = ask("GET", "/0123/a1".into(), "").await;
        assert_eq!(status, "404");
        assert!(body.contains(r#""errorCode":100,"message":"Key not found","cause":"/0123""#), "{body}");
        for (path, status) in [("/new?size=0", "400"), ("/new?size=x", "400"), ("/health", "200"), ("/a/b/c", "404")] {
            assert_eq!(ask("GET", path.into(), "").await.0, status, "{path}");
        }
        assert_eq!(ask("PUT", format!("{path}/a2"), &format!("value={}", "x".repeat(20_000))).await.0, "400");
        assert_eq!(ask("DELETE", path.clone(), "").await.0, "405");
    });
    // The next server has the same tokens and members.
    with_server(dir.path(), async |rt: Rt, server: String| {
        let response = send(&rt, &server, "GET", &path, "").await;
        assert!(response.contains(r#""value":"m=http://a:1","modifiedIndex":2,"createdIndex":2"#), "{response}");
        assert!(response.to_lowercase().contains("x-etcd-index: 2"), "{response}");
    });
}
