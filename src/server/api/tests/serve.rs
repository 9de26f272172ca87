//! Tests the server over real sockets with a simple service: both protocols on one port, invalid clients, and shutdown.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_client::Connection;
use quorate_http_server::server::{ServerOptions, serve_each};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::kv_server::{Kv, KvServer};
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use quorate_runtime::io::{AsyncReadExt, AsyncWriteExt};
use quorate_runtime::net::{Address, BoxStream, ListenOptions};
use quorate_runtime::spawn::spawn_with_result;
use quorate_runtime::sync::oneshot::error::TryRecvError;
use quorate_runtime::sync::{oneshot, watch};
use quorate_runtime::{Rt, clock};
use quorate_runtime_tokio::TokioRuntime;
use tonic::{Code, Request, Response, Status};

use crate::frames::{ACK, DATA, END_STREAM, Frame, Frames, GOAWAY, LOCALHOST, PING, RST_STREAM, frame, headers};
use crate::served::PATIENCE;

/// Responds to a put with its own value, and a delete with the number of puts so far. Responds to a compaction once the
/// test allows it.
#[derive(Default)]
struct TestKv {
    puts: AtomicUsize,
    /// How many compactions have begun.
    compactions: watch::Sender<usize>,
    may_compact: watch::Sender<bool>,
}

#[tonic::async_trait]
impl Kv for TestKv {
    type RangeStreamStream = futures_util::stream::Empty<Result<RangeStreamResponse, Status>>;

    async fn range(&self, _: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        Err(Status::out_of_range("no such thing"))
    }

    async fn range_stream(&self, _: Request<RangeRequest>) -> Result<Response<Self::RangeStreamStream>, Status> {
        Ok(Response::new(futures_util::stream::empty()))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.puts.fetch_add(1, Ordering::Relaxed);
        Ok(Response::new(PutResponse { prev_kv: request.into_inner().value, ..Default::default() }))
    }

    async fn delete_range(&self, _: Request<DeleteRangeRequest>) -> Result<Response<DeleteRangeResponse>, Status> {
        let deleted = self.puts.load(Ordering::Relaxed) as i64;
        Ok(Response::new(DeleteRangeResponse { deleted, ..Default::default() }))
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        Ok(Response::new(TxnResponse { succeeded: true, ..Default::default() }))
    }

    async fn compact(&self, _: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        self.compactions.send_modify(|count| *count += 1);
        // An error means that the test has ended.
        let _ = self.may_compact.subscribe().wait_for(|may| *may).await;
        Ok(Response::new(CompactionResponse::default()))
    }
}

struct TestServer {
    address: SocketAddr,
    kv: Arc<TestKv>,
    shutdown: watch::Sender<bool>,
    ended: oneshot::Receiver<()>,
}

impl TestServer {
    async fn start(rt: &Rt, grace: Duration) -> Self {
        let any_port = Address::Tcp(SocketAddr::from(([127, 0, 0, 1], 0)));
        let listener = rt.listen(any_port, ListenOptions::default()).await.unwrap();
        let Address::Tcp(address) = listener.local_address() else { panic!("a TCP address") };
        let kv = Arc::new(TestKv::default());
        let (shutdown, asked) = watch::channel(false);
        let service = KvServer::from_arc(kv.clone());
        let options = ServerOptions { grace, ..Default::default() };
        let make = move |_: &Address| service.clone();
        let ended = spawn_with_result(&**rt, serve_each(rt.clone(), listener, make, asked, options));
        Self { address, kv, shutdown, ended }
    }

    async fn stream(&self, rt: &Rt) -> BoxStream {
        rt.connect(Address::Tcp(self.address)).await.unwrap()
    }

    async fn client(&self, rt: &Rt) -> KvClient<Connection> {
        let connection = Connection::connect(rt, Address::Tcp(self.address)).await.unwrap();
        let origin = connection.origin();
        KvClient::with_origin(connection, origin)
    }

    /// Returns once the server has read everything that was sent to it before this call. The server has a single
    /// reactor, so it responds to this later call after that.
    async fn has_read(&self, client: &mut KvClient<Connection>) {
        assert!(client.txn(TxnRequest::default()).await.unwrap().into_inner().succeeded);
    }

    async fn expect_compactions(&self, rt: &Rt, count: usize) {
        let mut begun = self.kv.compactions.subscribe();
        within(rt, "compactions that have begun", begun.wait_for(|begun| *begun == count)).await.unwrap();
    }
}

fn put(value: &str) -> PutRequest {
    PutRequest { key: "k".into(), value: value.to_owned().into(), ..Default::default() }
}

async fn within<T>(rt: &Rt, what: &str, work: impl Future<Output = T>) -> T {
    clock::timeout(&**rt, PATIENCE, work).await.unwrap_or_else(|_| panic!("{what}: not within {PATIENCE:?}"))
}

#[test]
fn many_connections_are_served_at_once() {
    TokioRuntime::run(2, async |rt| {
        let server = TestServer::start(&rt, PATIENCE).await;
        let clients = (0..5).map(|number| {
            let rt = rt.clone();
            let server = &server;
            async move {
                let client = server.client(&rt).await;
                let calls = (0..100).map(|call| {
                    let mut client = client.clone();
                    async move {
                        let value = format!("{number}/{call}");
                        let response = client.put(put(&value)).await.unwrap().into_inner();
                        assert_eq!(response.prev_kv, value);
                    }
                });
                futures_util::future::join_all(calls).await;
            }
        });
        within(&rt, "500 puts", futures_util::future::join_all(clients)).await;
        let mut client = server.client(&rt).await;
        let deleted = client.delete_range(DeleteRangeRequest::default()).await.unwrap().into_inner().deleted;
        assert_eq!(deleted, 500);
        let status = client.range(RangeRequest::default()).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::OutOfRange, "no such thing"));
    });
}

#[test]
fn a_value_larger_than_every_window_arrives() {
    TokioRuntime::run(1, async |rt| {
        let server = TestServer::start(&rt, PATIENCE).await;
        let mut client = server.client(&rt).await;
        let value = "x".repeat(3 << 20);
        let response = within(&rt, "3 MiB there and back", client.put(put(&value))).await.unwrap();
        assert_eq!(response.into_inner().prev_kv, value);
    });
}

#[test]
fn http1_works_on_the_same_port_and_has_no_date_header() {
    TokioRuntime::run(1, async |rt| {
        let server = TestServer::start(&rt, PATIENCE).await;
        let mut stream = server.stream(&rt).await;
        let mut other = server.client(&rt).await;
        // Two requests on one connection. The second one is sent in pieces.
        for pieces in [&["GET /x HTTP/1.1\r\nhost: h\r\n\r\n"][..], &["GE", "T /x HTTP/1.1\r\n", "host: h\r\n\r\n"]] {
            for piece in pieces {
                stream.write_all(piece.as_bytes()).await.unwrap();
                stream.flush().await.unwrap();
                server.has_read(&mut other).await;
            }
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(within(&rt, "a response", stream.read_u8()).await.unwrap());
            }
            let head = String::from_utf8(head).unwrap().to_ascii_lowercase();
            // tonic responds to unknown paths like this.
            assert!(head.starts_with("http/1.1 200 ok\r\n"), "{head}");
            assert!(head.contains("grpc-status: 12\r\n"), "{head}");
            assert!(!head.contains("\r\ndate:"), "{head}");
        }
    });
}

#[test]
fn invalid_data_ends_only_the_connection_that_sent_it() {
    TokioRuntime::run(1, async |rt| {
        let server = TestServer::start(&rt, PATIENCE).await;
        let mut good = server.client(&rt).await;
        good.put(put("1")).await.unwrap();
        for nonsense in [
            &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..],
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
            b"PRI * HTTP/2.0\r\n\r\nxx\r\n\r\n",
            b"\r\n\r\n\r\n\0\0\0\0",
        ] {
            let mut stream = server.stream(&rt).await;
            stream.write_all(nonsense).await.unwrap();
            let mut response = Vec::new();
            // The server may close or reset the connection. Either way it ends.
            let _ = within(&rt, "the end of a bad connection", stream.read_to_end(&mut response)).await;
            good.put(put("2")).await.unwrap();
        }
    });
}

#[test]
fn invalid_authorities_are_accepted_as_by_etcd() {
    let authorities: [&[u8]; 9] = [
        // etcdctl 3.4 sends this in the Huffman code and adds it to the dynamic table. The next request refers to that
        // entry.
        b"\x41\x90\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x34\x00\x3c\xdf",
        b"\xbe",
        // clientv3 3.5.0 sends this one. The next two requests refer to both entries.
        b"\x41\x22#initially=[http://127.0.0.1:2379]",
        b"\xbe",
        b"\xbf",
        b"\x01\x15http://127.0.0.1:2379",
        b"\x01\x12https://[::1]:2379",
        b"\x01\x0d/run/etcd.soc",
        LOCALHOST,
    ];
    TokioRuntime::run(1, async |rt| {
        let server = TestServer::start(&rt, PATIENCE).await;
        let mut client = Frames::connect(&rt, Address::Tcp(server.address)).await;
        let mut other = server.client(&rt).await;
        for (number, authority) in (0..).zip(authorities) {
            let id = 2 * number + 1;
            let headers = headers(id, "/etcdserverpb.KV/Put", authority);
            // Two pieces, of which the first ends within the authority.
            for piece in [&headers[..40], &headers[40..]] {
                client.send(piece).await;
                server.has_read(&mut other).await;
            }
            client.send(&frame(DATA, END_STREAM, id, &[0; 5])).await;
            let is_refused = |frame: &Frame| [RST_STREAM, GOAWAY].contains(&frame.kind);
            let response = client.until(|frame| is_refused(frame) || frame.stream == id && frame.ends_stream()).await;
            assert!(!response.iter().any(is_refused), "request {number} is refused: {response:?}");
            assert_eq!(server.kv.puts.load(Ordering::Relaxed), number as usize + 1);
        }
    });
}

#[test]
fn a_client_that_stops_sending_after_its_request_gets_a_response() {
    TokioRuntime::run(1, async |rt| {
        let server = TestServer::start(&rt, PATIENCE).await;
        for version in ["1.0", "1.1"] {
            let mut stream = server.stream(&rt).await;
            stream.write_all(format!("GET /x HTTP/{version}\r\nhost: h\r\n\r\n").as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
            let mut response = Vec::new();
            // The server must close at once. If it assumed that the client is gone, it would wait ten seconds.
            let end = clock::timeout(&*rt, Duration::from_secs(5), stream.read_to_end(&mut response));
            end.await.expect("a response and its end").unwrap();
            assert!(response.starts_with(format!("HTTP/{version} 200 OK\r\n").as_bytes()), "{version}: {response:?}");
        }
    });
}

#[test]
fn shutdown_closes_the_port_and_lets_requests_in_flight_finish() {
    TokioRuntime::run(1, async |rt| {
        let server = TestServer::start(&rt, PATIENCE).await;
        let silent = server.stream(&rt).await;
        let mut client = server.client(&rt).await;
        client.put(put("1")).await.unwrap();
        let compaction = spawn_with_result(&*rt, async move { client.compact(CompactionRequest::default()).await });
        server.expect_compactions(&rt, 1).await;

        server.shutdown.send_replace(true);
        let refused = async {
            loop {
                match rt.connect(Address::Tcp(server.address)).await.map_err(|error| error.kind()) {
                    // A connection that the server has not accepted is reset when the port closes.
                    Ok(_) | Err(ErrorKind::ConnectionReset) => rt.yield_now().await,
                    Err(kind) => return kind,
                }
            }
        };
        assert_eq!(within(&rt, "a closed port", refused).await, ErrorKind::ConnectionRefused);
        let mut ended = server.ended;
        assert_eq!(ended.try_recv(), Err(TryRecvError::Empty), "one request still goes on");

        server.kv.may_compact.send_replace(true);
        within(&rt, "the response to the compaction", compaction).await.unwrap().unwrap();
        within(&rt, "the end of the server", ended).await.unwrap();
        drop(silent);
    });
}

#[test]
fn shutdown_cuts_off_calls_that_do_not_finish_in_time() {
    TokioRuntime::run(2, async |rt| {
        let server = TestServer::start(&rt, Duration::from_millis(100)).await;
        let mut clients = Vec::new();
        for _ in 0..3 {
            let mut client = server.client(&rt).await;
            clients.push(spawn_with_result(&*rt, async move { client.compact(CompactionRequest::default()).await }));
        }
        server.expect_compactions(&rt, 3).await;
        server.shutdown.send_replace(true);
        within(&rt, "the end of the server", server.ended).await.unwrap();
        for client in clients {
            let status = within(&rt, "the call that was cut off", client).await.unwrap().unwrap_err();
            assert_eq!(status.code(), Code::Unavailable, "{status}");
        }
    });
}

#[test]
fn a_server_ends_when_its_shutdown_sender_is_dropped() {
    TokioRuntime::run(1, async |rt| {
        let TestServer { shutdown, ended, .. } = TestServer::start(&rt, PATIENCE).await;
        drop(shutdown);
        within(&rt, "the end of the server", ended).await.unwrap();
    });
}

#[test]
fn a_client_that_pings_all_the_time_is_told_to_be_calm_and_cut_off() {
    TokioRuntime::run(1, async |rt| {
        let server = TestServer::start(&rt, PATIENCE).await;
        let mut other = server.client(&rt).await;
        other.put(put("before")).await.unwrap();
        let mut client = Frames::connect(&rt, Address::Tcp(server.address)).await;
        let mut served = 0;
        let last = loop {
            client.send(&frame(PING, 0, 0, b"pingping")).await;
            let is_response = |frame: &Frame| frame.kind == GOAWAY || (frame.kind, frame.flags) == (PING, ACK);
            let response = client.until(is_response).await.pop().unwrap();
            if response.kind == GOAWAY {
                break response;
            }
            served += 1;
        };
        assert!(last.payload.ends_with(b"too_many_pings"), "{last:?}");
        assert_eq!(served, 3);
        client.expect_end().await;
        other.put(put("after")).await.unwrap();
    });
}
