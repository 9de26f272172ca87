//! Tests the memory budget: large messages wait for free memory, and small ones do not.

use std::convert::Infallible;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, Full, StreamBody};
use prost::Message;
use quorate_api::{ApiBody, ApiOptions, ApiService};
use quorate_client::Connection;
use quorate_http_server::grpc::compression::Encoding;
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, request_op};
use quorate_proto::v3electionpb::CampaignRequest;
use tonic::{Code, Status};
use tower_service::Service;

use super::served::{ServedMember, plain, with_member};

const VALUE_BYTES: usize = 100 << 10;
/// How many large values there are. A small one comes before them.
const VALUES: usize = 6;

fn narrow(config: &mut MemberConfig, _: &mut ApiOptions) {
    // A call waits for memory as long as a request may take. That is five seconds plus two election timeouts.
    config.election_ms = 500;
    config.inflight_bytes_max = 1 << 20;
}

/// A response reserves memory for one large value at a time. Only one such reservation fits.
fn tight(config: &mut MemberConfig, options: &mut ApiOptions) {
    narrow(config, options);
    config.inflight_bytes_max = 150 << 10;
}

fn framed(request: &impl Message) -> Bytes {
    let mut framed = BytesMut::new();
    framed.put_u8(0);
    framed.put_u32(request.encoded_len() as u32);
    request.encode(&mut framed).unwrap();
    framed.freeze()
}

/// Makes a gRPC call. The response keeps its memory until it is dropped.
async fn call<B>(mut service: ApiService, path: &str, body: B) -> Result<http::Response<ApiBody>, Status>
where
    B: Body<Data = Bytes, Error = Infallible> + Send + 'static,
{
    let http = http::Request::post(path).header("content-type", "application/grpc");
    let response = service.call(http.body(body).unwrap()).await.unwrap();
    match Status::from_header_map(response.headers()) {
        Some(status) => Err(status),
        None => Ok(response),
    }
}

async fn range(service: &ApiService, limit: i64) -> Result<http::Response<ApiBody>, Status> {
    let request = RangeRequest { key: "a".into(), range_end: "b".into(), limit, ..Default::default() };
    call(service.clone(), "/etcdserverpb.KV/Range", Full::new(framed(&request))).await
}

async fn rows(response: http::Response<ApiBody>) -> usize {
    let body = response.into_body().collect().await.unwrap().to_bytes();
    RangeResponse::decode(body.slice(5..)).unwrap().kvs.len()
}

fn put(key: &str, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: vec![b'v'; value_bytes].into(), ..Default::default() }
}

async fn fill(served: &ServedMember) {
    served.kv().put(put("a", 10)).await.unwrap();
    for number in 0..VALUES {
        served.kv().put(put(&format!("a{number}"), VALUE_BYTES)).await.unwrap();
    }
}

#[test]
fn a_large_response_waits_until_earlier_ones_are_sent() {
    with_member(tight, 1, async |served| {
        fill(served).await;
        let service = &served.service;
        let first = range(service, 0).await.unwrap();
        let mut second = Box::pin(range(service, 0));
        served.expect_waiting(&mut second).await;
        // A small read need not wait for a large one.
        let little = RangeRequest { key: "a".into(), ..Default::default() };
        assert_eq!(served.kv().range(little).await.unwrap().into_inner().kvs.len(), 1);
        assert_eq!(rows(first).await, 1 + VALUES);
        assert_eq!(rows(second.await.unwrap()).await, 1 + VALUES);
    });
}

#[test]
fn the_default_budget_allows_a_hundred_large_responses() {
    with_member(plain, 1, async |served| {
        fill(served).await;
        let mut leaving = Vec::new();
        for _ in 0..100 {
            leaving.push(range(&served.service, 0).await.unwrap());
        }
        let other = Connection::connect(&served.rt, served.address.clone()).await.unwrap();
        let mut kv = KvClient::with_origin(other.clone(), other.origin());
        let all = RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
        assert_eq!(kv.range(all).await.unwrap().into_inner().kvs.len(), 1 + VALUES);
    });
}

#[test]
fn a_client_that_does_not_read_loses_its_response_when_others_need_the_memory() {
    with_member(tight, 1, async |served| {
        fill(served).await;
        let unread = range(&served.service, 0).await.unwrap();
        assert_eq!(rows(range(&served.service, 0).await.unwrap()).await, 1 + VALUES);
        // Clients would ignore a status that follows half a message.
        let reset = unread.into_body().collect().await.unwrap_err();
        assert_eq!(reset.reason(), Some(h2::Reason::ENHANCE_YOUR_CALM));
    });
}

#[test]
fn a_read_that_fits_beside_an_unread_response_does_not_disturb_it() {
    with_member(narrow, 1, async |served| {
        fill(served).await;
        let unread = range(&served.service, 2).await.unwrap();
        assert_eq!(rows(range(&served.service, 0).await.unwrap()).await, 1 + VALUES);
        assert_eq!(rows(unread).await, 2);
    });
}

#[test]
fn responses_that_together_exceed_the_budget_are_sent_side_by_side() {
    with_member(narrow, 1, async |served| {
        fill(served).await;
        let mut unread = Vec::new();
        for _ in 0..3 {
            unread.push(range(&served.service, 0).await.unwrap());
        }
        for response in unread {
            assert_eq!(rows(response).await, 1 + VALUES);
        }
    });
}

#[test]
fn a_large_response_to_a_transaction_waits_too() {
    with_member(tight, 1, async |served| {
        fill(served).await;
        let all = RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
        let op = RequestOp { request: Some(request_op::Request::RequestRange(all)) };
        let reading = framed(&TxnRequest { success: vec![op], ..Default::default() });
        let first = range(&served.service, 0).await.unwrap();
        let mut second = Box::pin(call(served.service.clone(), "/etcdserverpb.KV/Txn", Full::new(reading)));
        served.expect_waiting(&mut second).await;
        drop(first);
        second.await.unwrap();
    });
}

/// Writes 40 keys of 3,000 bytes, and returns the request for their names.
async fn long_keys(served: &ServedMember) -> RangeRequest {
    for number in 0..40 {
        served.put(&format!("k{number:03000}"), "").await;
    }
    RangeRequest { key: "k".into(), range_end: "l".into(), keys_only: true, ..Default::default() }
}

#[test]
fn a_list_of_keys_is_made_only_after_its_wait_for_memory() {
    with_member(tight, 1, async |served| {
        fill(served).await;
        let names = framed(&long_keys(served).await);
        let first = range(&served.service, 0).await.unwrap();
        let mut second = Box::pin(call(served.service.clone(), "/etcdserverpb.KV/Range", Full::new(names)));
        served.expect_waiting(&mut second).await;
        served.put("k-late", "").await;
        drop(first);
        assert_eq!(rows(second.await.unwrap()).await, 41);
    });
}

#[test]
fn the_length_of_keys_counts_against_the_memory_limit() {
    with_member(
        |config, _| config.fit_into_memory(32 << 20),
        1,
        async |served| {
            let op = RequestOp { request: Some(request_op::Request::RequestRange(long_keys(served).await)) };
            let lists = |count| TxnRequest { success: vec![op.clone(); count], ..Default::default() };
            served.kv().txn(lists(10)).await.unwrap();
            let refusal = served.kv().txn(lists(128)).await.unwrap_err();
            assert!(refusal.message().contains("too many for this member's memory limit"), "{refusal}");
        },
    );
}

#[test]
fn a_response_that_exceeds_the_budget_leaves_room_for_ordinary_ones() {
    with_member(narrow, 1, async |served| {
        fill(served).await;
        served.put("huge", vec![0; 1200 << 10]).await;
        let get = |key: &'static str| {
            let request = framed(&RangeRequest { key: key.into(), ..Default::default() });
            call(served.service.clone(), "/etcdserverpb.KV/Range", Full::new(request))
        };
        let (unread, mut waiting) = (get("huge").await.unwrap(), Box::pin(get("huge")));
        served.expect_waiting(&mut waiting).await;
        assert_eq!(rows(get("a0").await.unwrap()).await, 1);
        assert_eq!(rows(unread).await, 1);
    });
}

/// A put of `value_bytes` whose client stops after `sent_bytes`.
async fn unfinished_put(served: &ServedMember, value_bytes: usize, sent_bytes: usize) -> Status {
    let begun = framed(&put("k", value_bytes)).slice(..sent_bytes);
    let begun = stream::once(async { Ok::<_, Infallible>(Frame::data(begun)) }).chain(stream::pending());
    call(served.service.clone(), "/etcdserverpb.KV/Put", StreamBody::new(begun)).await.err().expect("it never ends")
}

#[test]
fn bytes_that_are_only_announced_take_no_memory() {
    with_member(narrow, 1, async |served| {
        let mut grpc = Box::pin(unfinished_put(served, 1 << 20, 5));
        let form = http::Request::put("/v2/keys/a").header("content-type", "application/x-www-form-urlencoded");
        let form = form.body(StreamBody::new(stream::pending::<Result<Frame<Bytes>, Infallible>>())).unwrap();
        let mut form = served.service.clone().call(form);
        served.expect_waiting(&mut grpc).await;
        served.expect_waiting(&mut form).await;
        served.kv().put(put("k", 600 << 10)).await.unwrap();
        served.expect_waiting(&mut grpc).await;
        served.expect_waiting(&mut form).await;
    });
}

#[test]
fn a_client_that_stops_sending_loses_its_request_when_others_need_the_memory() {
    with_member(narrow, 1, async |served| {
        let mut first = Box::pin(unfinished_put(served, 700 << 10, 600 << 10));
        served.expect_waiting(&mut first).await;
        let large = || Full::new(framed(&put("k", 600 << 10)));
        let mut second = Box::pin(call(served.service.clone(), "/etcdserverpb.KV/Put", large()));
        served.expect_waiting(&mut second).await;
        served.kv().put(put("k", 10)).await.expect("a small one is not counted");
        let (first, second) = served.within("both responses", async { quorate_runtime::join!(first, second) }).await;
        assert_eq!(first.code(), Code::DeadlineExceeded, "{first}");
        second.unwrap();
        call(served.service.clone(), "/etcdserverpb.KV/Put", large()).await.expect("what was served takes no room");
    });
}

#[test]
fn requests_that_fill_the_memory_with_their_beginnings_are_all_served() {
    with_member(narrow, 1, async |served| {
        let slowly = || {
            let whole = framed(&put("k", 600 << 10));
            let pieces: Vec<Bytes> = whole.chunks(16 << 10).map(Bytes::copy_from_slice).collect();
            let pieces = stream::iter(pieces).then(async |piece| {
                quorate_runtime::spawn::yield_once().await;
                Ok::<_, Infallible>(Frame::data(piece))
            });
            call(served.service.clone(), "/etcdserverpb.KV/Put", StreamBody::new(pieces))
        };
        for response in futures_util::future::join_all((0..20).map(|_| slowly())).await {
            response.unwrap();
        }
    });
}

#[test]
fn a_call_that_waits_for_a_lock_takes_no_memory_from_others() {
    with_member(narrow, 1, async |served| {
        served.put("post/first", "").await;
        let campaign = CampaignRequest { name: "post".into(), lease: 0, value: vec![0; 600 << 10].into() };
        let waiting = call(served.service.clone(), "/v3electionpb.Election/Campaign", Full::new(framed(&campaign)));
        served.rt.spawn(Box::pin(async { drop(waiting.await) }));
        served.expect_queued("post", 2).await;
        served.kv().put(put("k", 600 << 10)).await.unwrap();
    });
}

#[test]
fn a_write_gets_a_response_even_if_no_memory_is_free() {
    with_member(tight, 1, async |served| {
        fill(served).await;
        let _taken = range(&served.service, 0).await.unwrap();
        // While the other response is kept, there is not enough memory for this one.
        let before = PutRequest { prev_kv: true, ..put("large", 10) };
        served.kv().put(put("large", 600 << 10)).await.unwrap();
        let response = served.kv().put(before).await.unwrap().into_inner();
        assert!(response.prev_kv.len() > 600 << 10);
    });
}

#[test]
fn a_compressed_response_keeps_its_memory_until_it_is_sent() {
    with_member(narrow, 1, async |served| {
        // These bytes cannot be compressed.
        let noise = std::iter::successors(Some(1_u64), |x| Some(x.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1)));
        let value: Vec<u8> = noise.map(|x| (x >> 56) as u8).take(600 << 10).collect();
        served.put("a", value.clone()).await;
        let request = http::Request::post("/etcdserverpb.KV/Range").header("content-type", "application/grpc");
        let range_of_a = Full::new(framed(&RangeRequest { key: "a".into(), ..Default::default() }));
        let request = request.header("grpc-encoding", "gzip").body(range_of_a).unwrap();
        let mut first = served.service.clone().call(request).await.unwrap().into_body();
        let begun = first.frame().await.unwrap().unwrap().into_data().unwrap();
        let mut second = Box::pin(range(&served.service, 0));
        served.expect_waiting(&mut second).await;
        let packed = [begun, first.collect().await.unwrap().to_bytes()].concat();
        let message = Encoding::Gzip.unpack(Bytes::from(packed).slice(5..)).unwrap().all(1 << 20).await.unwrap();
        assert!(message.windows(64).any(|window| window == &value[value.len() - 64..]));
        assert_eq!(rows(second.await.unwrap()).await, 1);
    });
}
