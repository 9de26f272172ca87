//! Tests the gateway over real sockets, with endpoints that echo what they receive.

use std::net::SocketAddr;

use quorate_runtime::io::{AsyncReadExt as _, AsyncWriteExt as _};
use quorate_runtime::net::{Address, ListenOptions};
use quorate_runtime_tokio::TokioRuntime;

use super::*;

async fn listen(rt: &Rt) -> (Box<dyn Listener>, SocketAddr) {
    let any = Address::Tcp("127.0.0.1:0".parse().unwrap());
    let listener = rt.listen(any, ListenOptions::default()).await.unwrap();
    let Address::Tcp(address) = listener.local_address() else { panic!("a TCP address") };
    (listener, address)
}

fn record(address: SocketAddr) -> SrvRecord {
    SrvRecord { target: address.ip().to_string(), port: address.port(), priority: 0, weight: 0 }
}

/// Starts a gateway, and returns its address.
async fn start(rt: &Rt, endpoints: Vec<SrvRecord>, retry_delay: Duration) -> Address {
    let (listener, address) = listen(rt).await;
    let gateway = Gateway::new(rt, endpoints, retry_delay);
    rt.spawn(Box::pin(gateway.serve(listener)));
    Address::Tcp(address)
}

/// Responds to each connection with `name` and everything that it has received, once the client has sent its last byte.
async fn echo(rt: Rt, mut listener: Box<dyn Listener>, name: u8) {
    loop {
        let mut stream = listener.accept().await.unwrap().into_stream().unwrap();
        rt.spawn(Box::pin(async move {
            let mut received = vec![name];
            stream.read_to_end(&mut received).await.unwrap();
            stream.write_all(&received).await.unwrap();
            stream.shutdown().await.unwrap();
        }));
    }
}

async fn ask(rt: &Rt, gateway: &Address, text: &[u8]) -> Vec<u8> {
    let mut stream = rt.connect(gateway.clone()).await.unwrap();
    let mut response = Vec::new();
    // A gateway without endpoints closes the connection, perhaps before this write.
    if stream.write_all(text).await.is_ok() && stream.shutdown().await.is_ok() {
        let _ = stream.read_to_end(&mut response).await;
    }
    response
}

#[test]
fn a_client_that_has_closed_its_half_gets_the_whole_response() {
    TokioRuntime::run(1, async |rt| {
        let (server, address) = listen(&rt).await;
        rt.spawn(Box::pin(echo(rt.clone(), server, b'a')));
        let gateway = start(&rt, vec![record(address)], Duration::ZERO).await;
        let text = vec![b'x'; 3 * BUFFER_BYTES + 1];
        assert_eq!(ask(&rt, &gateway, &text).await, [&b"a"[..], &text].concat());
    });
}

#[test]
fn an_endpoint_that_fails_is_set_aside_and_used_again_later() {
    TokioRuntime::run(1, async |rt| {
        let (first, first_at) = listen(&rt).await;
        let (second, second_at) = listen(&rt).await;
        rt.spawn(Box::pin(echo(rt.clone(), first, b'1')));
        drop(second);
        let gateway = start(&rt, vec![record(second_at), record(first_at)], Duration::from_millis(20)).await;
        for _ in 0..3 {
            assert_eq!(ask(&rt, &gateway, b"x").await, b"1x");
        }
        let second = rt.listen(Address::Tcp(second_at), ListenOptions::default()).await.unwrap();
        rt.spawn(Box::pin(echo(rt.clone(), second, b'2')));
        let used_again = async {
            while ask(&rt, &gateway, b"x").await != b"2x" {
                rt.sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(&*rt, Duration::from_secs(10), used_again).await.expect("the endpoint is used again");
    });
}

#[test]
fn without_a_working_endpoint_connections_are_closed() {
    TokioRuntime::run(1, async |rt| {
        let (closed, address) = listen(&rt).await;
        drop(closed);
        let gateway = start(&rt, vec![record(address)], Duration::from_secs(60)).await;
        assert_eq!(ask(&rt, &gateway, b"x").await, b"");
    });
}
