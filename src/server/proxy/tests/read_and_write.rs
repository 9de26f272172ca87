//! Tests the gRPC proxy's cache, namespace, list of members, and size limits.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use quorate_client::Connection;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, MemberListRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proxy::grpc::ProxyOptions;
use quorate_types::Error;
use tonic::Code;
use tower_service::Service as _;

use super::served::{ServedProxy, options, with_proxy};

fn all() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

/// The keys and values that a request finds.
async fn read(connection: &Connection, request: RangeRequest) -> Vec<(String, String)> {
    let mut kv = KvClient::with_origin(connection.clone(), connection.origin());
    let rows = kv.range(request).await.unwrap().into_inner().kvs;
    let text = |bytes: bytes::Bytes| String::from_utf8(bytes.into()).unwrap();
    let row = |row| {
        let KeyValue { key, value, .. } = KeyValue::decode(row).unwrap();
        (text(key), text(value))
    };
    rows.into_iter().map(row).collect()
}

fn rows<const N: usize>(rows: [(&str, &str); N]) -> Vec<(String, String)> {
    rows.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

async fn direct(served: &ServedProxy, ports: &[super::served::Port]) -> Connection {
    Connection::connect(&served.rt, ports[0].address.clone()).await.unwrap()
}

#[test]
fn a_serializable_read_is_cached_until_a_write_through_the_proxy() {
    with_proxy(options(), 1, async |served, ports| {
        let member = direct(served, &ports).await;
        let cached = RangeRequest { serializable: true, ..all() };
        served.put("a", "1").await;
        assert_eq!(read(&served.connection, cached.clone()).await, rows([("a", "1")]));
        let put = PutRequest { key: "b".into(), value: "2".into(), ..Default::default() };
        KvClient::with_origin(member.clone(), member.origin()).put(put).await.unwrap();
        assert_eq!(
            read(&served.connection, cached.clone()).await,
            rows([("a", "1")]),
            "the proxy has not seen the write"
        );
        assert_eq!(read(&served.connection, all()).await, rows([("a", "1"), ("b", "2")]));
        let delete = DeleteRangeRequest { key: "a".into(), ..Default::default() };
        served.kv().delete_range(delete).await.unwrap();
        assert_eq!(read(&served.connection, cached).await, rows([("b", "2")]));
    });
}

#[test]
fn keys_of_a_namespace_have_its_prefix_at_the_member_only() {
    with_proxy(ProxyOptions { namespace: "n/".into(), ..options() }, 1, async |served, ports| {
        let member = direct(served, &ports).await;
        let mut outside = KvClient::with_origin(member.clone(), member.origin());
        outside.put(PutRequest { key: "o".into(), ..Default::default() }).await.unwrap();
        let mut leases = LeaseClient::with_origin(served.connection.clone(), served.connection.origin());
        let lease = leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 7 }).await.unwrap().into_inner().id;
        let put = PutRequest { key: "a".into(), value: "1".into(), lease, ..Default::default() };
        let ops = vec![
            RequestOp { request: Some(Request::RequestPut(put)) },
            RequestOp { request: Some(Request::RequestRange(all())) },
        ];
        let txn = served.kv().txn(TxnRequest { success: ops, ..Default::default() }).await.unwrap().into_inner();
        let shown = format!("{txn:?}");
        assert!(shown.contains('a') && !shown.contains("n/"), "{shown}");
        assert_eq!(read(&served.connection, all()).await, rows([("a", "1")]));
        assert_eq!(read(&member, all()).await, rows([("n/a", "1"), ("o", "")]));
        let left = leases.lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: true }).await.unwrap().into_inner();
        assert_eq!(left.keys, ["a"]);
        let mut locks = LockClient::with_origin(served.connection.clone(), served.connection.origin());
        let lock = locks.lock(LockRequest { name: "l".into(), lease }).await.unwrap().into_inner();
        assert_eq!(lock.key, "l/7");
        assert_eq!(read(&member, RangeRequest { key: "n/l/7".into(), ..Default::default() }).await.len(), 1);
        let empty = served.kv().put(PutRequest::default()).await.unwrap_err();
        assert_eq!((empty.code(), empty.message()), (Code::InvalidArgument, Error::EmptyKey.message()));
    });
}

#[test]
fn the_proxy_is_the_only_member_in_the_list() {
    with_proxy(options(), 1, async |served, _| {
        let mut cluster = ClusterClient::with_origin(served.connection.clone(), served.connection.origin());
        let members = cluster.member_list(MemberListRequest::default()).await.unwrap().into_inner().members;
        let shown: Vec<_> =
            members.iter().map(|member| (member.name.as_str(), member.client_ur_ls.join(","))).collect();
        assert_eq!(shown, [("here", "127.0.0.1:1".to_owned())]);
    });
    let options = ProxyOptions { registry: Some(("proxies".into(), 60)), ..options() };
    with_proxy(options, 1, async |served, ports| {
        let member = direct(served, &ports).await;
        let registration = RangeRequest { key: "proxies/127.0.0.1:1".into(), ..Default::default() };
        served.until("a registration", async || read(&member, registration.clone()).await.len() == 1).await;
        let mut kv = KvClient::with_origin(member.clone(), member.origin());
        let other = r#"{"Op":0,"Addr":"h:2","Metadata":"{\"name\":\"there\"}"}"#;
        kv.put(PutRequest { key: "proxies/h:2".into(), value: other.into(), ..Default::default() }).await.unwrap();
        let mut cluster = ClusterClient::with_origin(served.connection.clone(), served.connection.origin());
        let members = cluster.member_list(MemberListRequest::default()).await.unwrap().into_inner().members;
        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        assert_eq!(names, ["here", "there"]);
    });
}

#[test]
fn large_messages_are_refused_with_the_texts_of_grpc_go() {
    with_proxy(ProxyOptions { response_bytes_max: 100_000, ..options() }, 1, async |served, _| {
        let put = |bytes: usize| PutRequest { key: "a".into(), value: vec![0; bytes].into(), ..Default::default() };
        let refused = served.kv().put(put(1 << 20)).await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert!(refused.message().starts_with("trying to send message larger than max ("), "{refused}");
        served.kv().put(put(200_000)).await.unwrap();
        let refused = served.kv().range(all()).await.unwrap_err();
        assert!(refused.message().starts_with("grpc: received message larger than max ("), "{refused}");
    });
}

/// Sends a request to the proxy. Returns the headers and the body of the response.
async fn ask(served: &ServedProxy, request: http::request::Builder, body: Bytes) -> (http::HeaderMap, Bytes) {
    let request = request.body(tonic::body::Body::new(Full::new(body))).unwrap();
    let (head, body) = served.connection.clone().call(request).await.unwrap().into_parts();
    (head.headers, body.collect().await.unwrap().to_bytes())
}

#[test]
fn a_namespace_reaches_the_last_level_of_a_transaction() {
    with_proxy(ProxyOptions { namespace: "n/".into(), ..options() }, 1, async |served, ports| {
        served.put("deep", "old").await;
        let txn = |request| TxnRequest { success: vec![RequestOp { request: Some(request) }], ..Default::default() };
        let put = PutRequest { key: "deep".into(), value: "new".into(), prev_kv: true, ..Default::default() };
        let deep = (1..128).fold(txn(Request::RequestPut(put)), |inner, _| txn(Request::RequestTxn(inner)));
        let request = http::Request::post("http://p/etcdserverpb.KV/Txn").header("content-type", "application/grpc");
        let (headers, response) = ask(served, request, quorate_http_server::grpc::frame::encode(&deep).unwrap()).await;
        assert!(response.windows(6).any(|key| key == b"\x0a\x04deep"), "{headers:?}");
        assert_eq!(read(&direct(served, &ports).await, all()).await, rows([("n/deep", "new")]));
    });
}

#[test]
fn metrics_are_compressed_for_a_client_that_accepts_it() {
    with_proxy(options(), 1, async |served, _ports| {
        for page in ["http://p/metrics", "http://p/proxy/metrics"] {
            let (headers, packed) =
                ask(served, http::Request::get(page).header("accept-encoding", "gzip"), Bytes::new()).await;
            assert!(headers["content-encoding"] == "gzip" && packed.starts_with(b"\x1f\x8b"), "{page}");
            assert!(ask(served, http::Request::get(page), Bytes::new()).await.1.starts_with(b"# HELP"), "{page}");
        }
    });
}
