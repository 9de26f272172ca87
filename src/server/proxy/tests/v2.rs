//! Tests the proxy for plain HTTP, with fake members that echo each request.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use quorate_http_server::pages::access::Access;
use quorate_proxy::v2::cluster::Cluster;
use quorate_proxy::v2::transport::Transport;
use quorate_proxy::v2::{V2Options, V2Proxy, V2Service};
use quorate_runtime::clock::timeout;
use quorate_runtime::net::Address;
use quorate_runtime::{BoxFuture, Rt};
use quorate_runtime_tokio::TokioRuntime;
use quorate_types::{TimeLimits, Url};

use super::served::{PATIENCE, open_port};

/// A fake member. It lists the members, and echoes every other request.
#[derive(Clone)]
struct Echo {
    /// The list of members.
    members: Arc<std::sync::OnceLock<String>>,
}

impl tower_service::Service<Request<Incoming>> for Echo {
    type Response = Response<Full<Bytes>>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Infallible>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        let members = self.members.get().cloned().unwrap_or_default();
        Box::pin(async move {
            if request.uri().path() == "/members" {
                return Ok(Response::new(members.into()));
            }
            let header = |name: &str| request.headers().get(name).map(|value| format!("{value:?}")).unwrap_or_default();
            let headers = [header("x-forwarded-for"), header("connection"), header("x-own")].join(" ");
            let head = format!("{} {} {headers} ", request.method(), request.uri());
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let mut response = Response::new([head.as_bytes(), &body].concat().into());
            *response.status_mut() = StatusCode::CREATED;
            Ok(response)
        })
    }
}

fn transport(rt: &Rt) -> Arc<Transport> {
    Transport::new(rt, None, TimeLimits { dial: PATIENCE, write: Some(PATIENCE), read: None })
}

async fn start(rt: &Rt, dir: &Path, peer_urls: Vec<String>, is_readonly: bool) -> Address {
    let cluster = Cluster::open(rt, dir, transport(rt), peer_urls).unwrap();
    let options = V2Options {
        is_readonly,
        failure_wait: Duration::from_secs(60),
        refresh_interval: Duration::from_secs(60),
        access: Access { origins: vec!["http://page".into()], ..Access::default() },
    };
    let proxy = V2Proxy::new(rt, transport(rt), cluster, options, Vec::new()).unwrap();
    let port = open_port(rt, V2Service::new(&proxy, &Address::Tcp("10.1.1.1:5".parse().unwrap()))).await;
    let address = port.address.clone();
    // The proxy serves until the test ends.
    std::mem::forget(port);
    address
}

async fn ask(rt: &Rt, proxy: &Address, request: http::request::Builder, body: &'static str) -> (u16, String) {
    let url = Url::parse(&format!("http://{proxy}")).unwrap();
    let response = transport(rt).send(&url, request.body(body.into()).unwrap()).await.unwrap();
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.into()).unwrap())
}

#[test]
fn requests_go_to_a_member_that_responds() {
    let dir = tempfile::tempdir().unwrap();
    TokioRuntime::run(1, async |rt| {
        let echo = Echo { members: Arc::default() };
        let (member, dead) = (open_port(&rt, echo.clone()).await, open_port(&rt, echo.clone()).await);
        let (url, dead_url) = (format!("http://{}", member.address), format!("http://{}", dead.address));
        drop(dead);
        let list = format!(r#"[{{"id":1,"name":"a","peerURLs":["{url}"],"clientURLs":["{url}","{dead_url}"]}}]"#);
        echo.members.set(list).unwrap();
        let proxy = start(&rt, dir.path(), vec![dead_url, url.clone()], false).await;
        let ask = async |request, body| ask(&rt, &proxy, request, body).await;
        let is_found = async {
            while ask(Request::get("/v2/config/local/proxy"), "").await.1.len() < 20 {
                rt.sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(&*rt, PATIENCE, is_found).await.unwrap();
        let request = || {
            let request = Request::put("/v2/keys/a?b=c").header("x-forwarded-for", "10.0.0.9");
            request.header("connection", "keep-alive").header("x-own", "1")
        };
        let expected = r#"PUT /v2/keys/a?b=c "10.0.0.9, 10.1.1.1"  "1" value=1"#;
        for _ in 0..5 {
            assert_eq!(ask(request(), "value=1").await, (201, expected.to_owned()));
        }
        let metrics = ask(Request::get("/metrics"), "").await.1;
        assert!(metrics.contains(r#"etcd_proxy_handled_total{code="201",method="PUT"} 5"#), "{metrics}");
        assert_eq!(ask(request().header("origin", "http://page"), "value=1").await.0, 201);
        assert_eq!(ask(request().header("origin", "http://other"), "value=1").await.0, 403);
        let stored = std::fs::read_to_string(dir.path().join("cluster")).unwrap();
        assert_eq!(stored, format!(r#"{{"PeerURLs":["{url}"]}}"#));
        let again = start(&rt, dir.path(), Vec::new(), true).await;
        let is_found = async {
            while super::v2::ask(&rt, &again, Request::get("/x"), "").await.0 != 201 {
                rt.sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(&*rt, PATIENCE, is_found).await.expect("the file names the member");
        assert_eq!(super::v2::ask(&rt, &again, request(), "value=1").await, (501, String::new()));
    });
}

#[test]
fn without_members_the_errors_are_etcds() {
    let dir = tempfile::tempdir().unwrap();
    TokioRuntime::run(1, async |rt| {
        let stranger = open_port(&rt, Echo { members: Arc::default() }).await;
        let proxy = start(&rt, dir.path(), vec![format!("http://{}", stranger.address)], false).await;
        let none = r#"{"message":"httpproxy: zero endpoints currently available"}"#;
        assert_eq!(ask(&rt, &proxy, Request::get("/v2/keys"), "").await, (503, none.to_owned()));
        assert_eq!(
            ask(&rt, &proxy, Request::get("/v2/config/local/proxy"), "").await,
            (200, "{\"endpoints\":[]}\n".to_owned())
        );
        assert_eq!(ask(&rt, &proxy, Request::post("/v2/config/local/proxy"), "").await.0, 405);
    });
    std::fs::write(dir.path().join("cluster"), "damaged").unwrap();
    TokioRuntime::run(1, async |rt| {
        let error = Cluster::open(&rt, dir.path(), transport(&rt), Vec::new()).err().unwrap();
        assert!(error.contains("cluster: expected value"), "{error}");
    });
}
