//! Tests the headers of calls: time limits and compression.

use std::convert::Infallible;
use std::io::{Read as _, Write as _};
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::{Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use prost::Message;
use quorate_api::ApiBody;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    PutRequest, PutResponse, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use quorate_proto::v3lockpb::{LockRequest, LockResponse};
use quorate_runtime::select;
use tonic::{Code, Status};
use tower_service::Service as _;

use super::served::{ServedMember, plain, with_member};

const PREFIX_BYTES: usize = 5;

fn framed(flag: u8, message: &[u8]) -> Bytes {
    let mut framed = BytesMut::new();
    framed.put_u8(flag);
    framed.put_u32(message.len() as u32);
    framed.extend_from_slice(message);
    framed.freeze()
}

fn packed(message: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message).unwrap();
    framed(1, &encoder.finish().unwrap())
}

/// Decodes the first message of a compressed response.
fn unpacked<M: Message + Default>(response: &[u8]) -> M {
    assert_eq!(response[0], 1, "it is marked as compressed");
    let mut message = Vec::new();
    GzDecoder::new(&response[PREFIX_BYTES..]).read_to_end(&mut message).unwrap();
    M::decode(&message[..]).unwrap()
}

impl ServedMember {
    /// Makes a gRPC call with additional headers.
    async fn call(&self, path: &str, headers: &[(&str, &str)], body: Bytes) -> Response<ApiBody> {
        let request = headers.iter().fold(Request::post(path), |request, (name, value)| request.header(*name, *value));
        let request = request.header("content-type", "application/grpc").body(Full::new(body)).unwrap();
        let Ok(response) = self.within("a response", self.service.clone().call(request)).await;
        response
    }

    /// Makes a call over JSON. Returns the status and the body.
    pub async fn call_json(&self, path: &str, time_limit: &str, body: &str) -> (StatusCode, String) {
        let request = Request::post(path).header("grpc-timeout", time_limit);
        let request = request.body(Full::new(Bytes::copy_from_slice(body.as_bytes()))).unwrap();
        let Ok(response) = self.service.clone().call(request).await;
        let status = response.status();
        let body = self.within("an end", response.into_body().collect()).await.unwrap();
        (status, String::from_utf8(body.to_bytes().to_vec()).unwrap())
    }

    /// How many calls of `method` have ended with `code`, according to the metrics.
    async fn handled(&self, method: &str, code: &str) -> u64 {
        let request = Request::get("/metrics").body(Full::new(Bytes::new())).unwrap();
        let Ok(response) = self.service.clone().call(request).await;
        let text = response.into_body().collect().await.unwrap().to_bytes();
        let text = String::from_utf8(text.to_vec()).unwrap();
        let start = format!("grpc_server_handled_total{{grpc_code=\"{code}\",grpc_method=\"{method}\"");
        let line = text.lines().find(|line| line.starts_with(&start)).expect("every code is there");
        line.rsplit_once(' ').unwrap().1.parse().unwrap()
    }

    /// Takes the lock `door`, so that later calls wait for it.
    async fn lock_door(&self) {
        let lock = LockRequest { name: "door".into(), lease: 0 };
        let response = self.call("/v3lockpb.Lock/Lock", &[], framed(0, &lock.encode_to_vec())).await;
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(LockResponse::decode(&body[PREFIX_BYTES..]).unwrap().key.slice(..5), "door/");
    }
}

fn status(response: &Response<ApiBody>) -> Status {
    Status::from_header_map(response.headers()).expect("a response that is nothing but an error")
}

const PUT: &str = "/etcdserverpb.KV/Put";
const GZIP: (&str, &str) = ("grpc-encoding", "gzip");

#[test]
fn a_client_that_compresses_gets_compressed_responses() {
    with_member(plain, 2, async |served| {
        let put = PutRequest { key: "k".into(), value: vec![b'v'; 1_000_000].into(), ..Default::default() };
        let response = served.call(PUT, &[GZIP], packed(&put.encode_to_vec())).await;
        assert_eq!(response.headers()["grpc-encoding"], "gzip");
        let collected = response.into_body().collect().await.unwrap();
        assert_eq!(collected.trailers().unwrap()["grpc-status"], "0");
        assert_eq!(unpacked::<PutResponse>(&collected.to_bytes()).header.unwrap().revision, 2);

        // A client that has named a compression may still send uncompressed messages.
        let range = RangeRequest { key: "k".into(), ..Default::default() };
        let response = served.call("/etcdserverpb.KV/Range", &[GZIP], framed(0, &range.encode_to_vec())).await;
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert!(body.len() < 10_000, "{} bytes", body.len());
        let range: quorate_proto::etcdserverpb::RangeResponse = unpacked(&body);
        assert_eq!(range.kvs[0].len() / 1_000_000, 1);

        let refused = status(&served.call(PUT, &[("grpc-encoding", "zstd")], packed(b"")).await);
        let told = "grpc: Decompressor is not installed for grpc-encoding \"zstd\"";
        assert_eq!((refused.code(), refused.message()), (Code::Unimplemented, told));
        let empty_key = served.call(PUT, &[GZIP], packed(&PutRequest::default().encode_to_vec())).await;
        assert_eq!(status(&empty_key).message(), "etcdserver: key is not provided");
        assert!(!empty_key.headers().contains_key("grpc-encoding"));
    });
}

#[test]
fn a_message_that_decompresses_beyond_the_limit_is_refused() {
    with_member(
        |config, _| config.max_request_bytes = 100_000,
        2,
        async |served| {
            let limit_bytes = 100_000 + 512 * 1024;
            let bomb = packed(&vec![0; 200 << 20]);
            assert!(bomb.len() < limit_bytes * 2, "{} bytes", bomb.len());
            let refused = status(&served.call(PUT, &[GZIP], packed(&vec![0; limit_bytes + 1])).await);
            let told = format!("grpc: received message after decompression larger than max {limit_bytes}");
            assert_eq!((refused.code(), refused.message()), (Code::ResourceExhausted, told.as_str()));
            assert_eq!(status(&served.call(PUT, &[GZIP], bomb).await).code(), Code::ResourceExhausted);
        },
    );
}

#[test]
fn each_response_of_a_stream_is_compressed_separately() {
    with_member(plain, 2, async |served| {
        let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let asked = packed(&create.encode_to_vec());
        let (first, second) = asked.split_at(7);
        let pieces = [first, second].map(|piece| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(piece))));
        let request = Request::post("/etcdserverpb.Watch/Watch").header(GZIP.0, GZIP.1);
        let request = request.header("content-type", "application/grpc");
        let request = request.body(StreamBody::new(futures_util::stream::iter(pieces))).unwrap();
        let Ok(response) = served.service.clone().call(request).await;
        assert_eq!(response.headers()["grpc-encoding"], "gzip");
        let mut body = response.into_body();
        let mut next = async || {
            let frame = served.within("a response", body.frame()).await;
            unpacked::<WatchResponse>(&frame.unwrap().unwrap().into_data().unwrap())
        };
        assert!(next().await.created);
        served.put("k", "1").await;
        served.put("k", "2").await;
        let mut events = 0;
        while events < 2 {
            events += next().await.events.len();
        }
        assert_eq!(events, 2);
    });
}

#[test]
fn a_call_ends_at_its_deadline_and_counts_as_exceeded_or_cancelled() {
    with_member(plain, 2, async |served| {
        served.lock_door().await;
        let lock = framed(0, &LockRequest { name: "door".into(), lease: 0 }.encode_to_vec());
        let path = "/v3lockpb.Lock/Lock";
        let limit = [("grpc-timeout", "300m")];
        let begun_at = served.rt.mono_now();
        let refused = status(&served.call(path, &limit, lock.clone()).await);
        assert_eq!((refused.code(), refused.message()), (Code::DeadlineExceeded, "context deadline exceeded"));
        assert!(served.rt.mono_now() - begun_at >= Duration::from_millis(300));
        assert_eq!(served.handled("Lock", "DeadlineExceeded").await, 1);

        served.expect_queued("door", 1).await;
        // The client cancels the call long before its deadline, while its key is in the queue.
        select! {
            biased;
            _ = served.call(path, &[("grpc-timeout", "1H")], lock.clone()) => panic!("the lock is taken"),
            () = served.expect_queued("door", 2) => {}
        }
        let counted = (served.handled("Lock", "DeadlineExceeded").await, served.handled("Lock", "Canceled").await);
        assert_eq!(counted, (1, 1));

        let put = framed(0, &PutRequest { key: "k".into(), ..Default::default() }.encode_to_vec());
        let refused = status(&served.call(PUT, &[("grpc-timeout", "0n")], put).await);
        assert_eq!((refused.code(), served.handled("Put", "OK").await), (Code::DeadlineExceeded, 0));
        let refused = served.call(path, &[("grpc-timeout", "300")], lock).await;
        assert_eq!((refused.status(), status(&refused).code()), (StatusCode::BAD_REQUEST, Code::Internal));

        let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let watched = served.call("/etcdserverpb.Watch/Watch", &limit, framed(0, &create.encode_to_vec())).await;
        let collected = served.within("an end", watched.into_body().collect()).await.unwrap();
        assert_eq!(collected.trailers().unwrap()["grpc-status"], "4");
        assert_eq!(served.handled("Watch", "DeadlineExceeded").await, 1);
    });
}

#[test]
fn a_call_over_json_ends_at_its_deadline() {
    with_member(plain, 2, async |served| {
        served.lock_door().await;
        let lock = r#"{"name":"ZG9vcg=="}"#;
        let told = r#"{"code":4,"message":"context deadline exceeded"}"#;
        let refused = served.call_json("/v3/lock/lock", "200m", lock).await;
        assert_eq!(refused, (StatusCode::GATEWAY_TIMEOUT, told.to_owned()));
        let (status, lines) = served.call_json("/v3/watch", "1S", r#"{"create_request":{"key":"aw=="}}"#).await;
        let lines: Vec<_> = lines.lines().collect();
        assert_eq!((status, lines.len()), (StatusCode::OK, 2), "{lines:?}");
        assert!(lines[0].contains("created"), "{lines:?}");
        assert_eq!(lines[1], format!("{{\"error\":{told}}}"));
        let refused = served.call_json("/v3/kv/range", "2", r#"{"key":"aw=="}"#).await;
        assert_eq!(refused, (StatusCode::BAD_REQUEST, r#"{"code":3,"message":"invalid grpc-timeout: 2"}"#.to_owned()));
        assert_eq!(served.call_json("/v3/kv/range", "1H", r#"{"key":"aw=="}"#).await.0, StatusCode::OK);
    });
}

#[test]
fn an_unclean_path_is_redirected_to_the_clean_one() {
    with_member(plain, 2, async |served| {
        for (method, path, location) in [
            ("GET", "//health?serializable=true", "/health?serializable=true"),
            ("POST", "//v3/kv/range", "/v3/kv/range"),
            ("POST", "/v3beta//kv/range", "/v3/kv/range"),
            ("GET", "/v3", "/v3/"),
            ("GET", "/a/../version", "/version"),
        ] {
            let request = Request::builder().method(method).uri(path).body(Full::new(Bytes::new())).unwrap();
            let Ok(response) = served.service.clone().call(request).await;
            assert_eq!(response.status(), StatusCode::TEMPORARY_REDIRECT, "{path}");
            assert_eq!(response.headers()["location"], location);
            assert_eq!(response.headers().get("access-control-allow-origin"), None);
        }
    });
}
