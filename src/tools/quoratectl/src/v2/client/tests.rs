//! Tests repetitions, time limits and redirections of the v2 client, against servers that respond with a fixed text.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use quorate_runtime_tokio::TokioRuntime;

use super::error::V2CallError;
use super::exchange::BasicAuth;
use super::keys::{KeyCondition, request};
use super::url::ServerUrl;
use super::{V2GlobalOptions, V2HttpClient};
use crate::options::TlsOptions;

const FOUND: &str = r#"{"action":"get","node":{"key":"/a","value":"1","modifiedIndex":4,"createdIndex":4}}"#;

/// A server that gives a fixed response, and records the heads of the requests that it receives.
struct FixedServer {
    endpoint: ServerUrl,
    heads: Receiver<String>,
}

impl FixedServer {
    /// Responds to each request with this status line, these headers and this body. Without a status it never responds.
    fn start(status: &'static str, headers: String, body: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = ServerUrl::parse(&listener.local_addr().unwrap().to_string()).unwrap();
        let (sender, heads) = channel();
        let response = format!("HTTP/1.1 {status}\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (reader, sender) = (BufReader::new(stream.unwrap()), sender.clone());
                let response = if status.is_empty() { String::new() } else { response.clone() };
                thread::spawn(move || serve(reader, &sender, response.as_bytes()));
            }
        });
        Self { endpoint, heads }
    }

    fn requests(&self) -> usize {
        self.heads.try_iter().count()
    }
}

/// Serves all requests on a connection. Returns when the connection ends, which is not an error.
fn serve(mut reader: BufReader<TcpStream>, heads: &Sender<String>, response: &[u8]) -> Option<()> {
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            (reader.read_line(&mut head).ok()? > 0).then_some(())?;
        }
        let lower = head.to_lowercase();
        let length = lower.split_once("content-length: ").and_then(|(_, rest)| rest.lines().next()?.parse().ok());
        reader.read_exact(&mut vec![0; length.unwrap_or_default()]).ok()?;
        heads.send(head).ok()?;
        reader.get_mut().write_all(response).ok()?;
    }
}

/// Runs `test` with a client that tries the endpoints in this order.
fn with_client(endpoints: &[&ServerUrl], test: impl AsyncFnOnce(V2HttpClient)) {
    let endpoints: Vec<ServerUrl> = endpoints.iter().map(|endpoint| (*endpoint).clone()).collect();
    let options = V2GlobalOptions {
        endpoints: endpoints.clone(),
        security: TlsOptions::default(),
        server_name: None,
        login: Some(BasicAuth { name: "ann".into(), password: "secret".into() }),
        request_limit: Some(Duration::from_secs(20)),
        total_limit: Duration::from_secs(20),
        syncs: false,
        debug: false,
    };
    TokioRuntime::run(1, async |rt| {
        let mut client = V2HttpClient::new(&rt, options).unwrap();
        client.endpoints = endpoints;
        test(client).await;
    });
}

#[test]
fn a_request_that_changes_something_is_not_repeated() {
    let (broken, good) = (FixedServer::start("500 x", "".into(), ""), FixedServer::start("200 OK", "".into(), FOUND));
    with_client(&[&broken.endpoint, &good.endpoint], async |mut client| {
        let event = client.event(&request("GET", &"a".into())).await.unwrap();
        assert_eq!((event.node.value.as_str(), broken.requests(), good.requests()), ("1", 1, 1));
        // The client stays at the server that has responded.
        client.event(&request("GET", &"a".into())).await.unwrap();
        assert_eq!((broken.requests(), good.requests()), (0, 1));
    });
    with_client(&[&broken.endpoint, &good.endpoint], async |mut client| {
        let failed = client.event(&KeyCondition::Missing.on(request("PUT", &"a".into()))).await.unwrap_err();
        assert_eq!(failed.to_string(), format!("client: etcd member {} has no leader", broken.endpoint));
        assert_eq!((broken.requests(), good.requests()), (1, 0));
    });
}

#[test]
fn a_server_with_https_that_is_found_later_gets_no_plain_text() {
    let plain = FixedServer::start("200 OK", "".into(), FOUND);
    let secure = plain.endpoint.to_string().replace("http://", "https://");
    let first = FixedServer::start("307 x", format!("Location: {secure}/v2/keys/a\r\n"), "");
    with_client(&[&first.endpoint], async |mut client| {
        let failed = client.event(&request("GET", &"a".into())).await.unwrap_err();
        // The server closes the connection, because a handshake of TLS is not a request.
        assert!(failed.to_string().to_lowercase().ends_with("error #0: eof\n"), "{failed}");
        assert_eq!((first.requests(), plain.requests()), (1, 0));
    });
}

#[test]
fn a_server_that_hangs_is_left_in_time() {
    let (silent, good) = (FixedServer::start("", "".into(), ""), FixedServer::start("200 OK", "".into(), FOUND));
    with_client(&[&silent.endpoint, &good.endpoint], async |mut client| {
        client.options.request_limit = Some(Duration::from_secs(1));
        assert!(client.event(&request("GET", &"a".into())).await.is_ok());
        client.endpoints.truncate(1);
        client.current = 0;
        let failed = client.event(&request("GET", &"a".into())).await.unwrap_err();
        let text = format!("error #0: client: endpoint {} exceeded header timeout\n", silent.endpoint);
        assert_eq!(failed.detail(), Some(text));
        client.options.total_limit = Duration::from_millis(50);
        client.start_clock();
        assert_eq!(client.event(&request("GET", &"a".into())).await, Err(V2CallError::TimedOut));
    });
}

#[test]
fn a_redirection_takes_no_password_to_another_server() {
    let other = FixedServer::start("200 OK", "".into(), FOUND);
    let location = format!("Location: {}/v2/keys/b\r\n", other.endpoint);
    let first = FixedServer::start("307 x", location, "");
    with_client(&[&first.endpoint], async |mut client| {
        assert!(client.event(&request("GET", &"a".into())).await.is_ok());
        let (asked, redirected) = (first.heads.recv().unwrap(), other.heads.recv().unwrap());
        assert!(
            asked.starts_with("GET /v2/keys/a HTTP/1.1\r\n") && asked.contains("Basic YW5uOnNlY3JldA=="),
            "{asked}"
        );
        assert!(redirected.starts_with("GET /v2/keys/b HTTP/1.1\r\n"), "{redirected}");
        assert!(!redirected.to_lowercase().contains("authorization"), "{redirected}");
    });
}
