//! Tests gRPC proxies that own keys: when they serve reads by themselves, and when they give a key up.

use bytes::Bytes;
use prost::Message as _;
use quorate_client::Connection;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proxy::grpc::{self, ProxyService, Traffic};

use super::served::{Port, ServedProxy, members, open_port, options, with_proxy};

/// A further proxy for the same member. Proxies own keys below `own/`.
async fn proxy(served: &ServedProxy, ports: &[Port]) -> (Port, KvClient<Connection>) {
    let proxy = grpc::start(&served.rt, members(&served.rt, ports), options(), Vec::new()).unwrap();
    grpc::begin_leasing(&proxy, "own/");
    let port = open_port(&served.rt, ProxyService::new(&proxy, Traffic::Both)).await;
    let connection = Connection::connect(&served.rt, port.address.clone()).await.unwrap();
    (port, KvClient::with_origin(connection.clone(), connection.origin()))
}

async fn get(kv: &mut KvClient<Connection>, key: &'static str) -> Option<String> {
    let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
    let row = kv.range(range).await.unwrap().into_inner().kvs.pop()?;
    Some(String::from_utf8_lossy(&KeyValue::decode(row).unwrap().value).into_owned())
}

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

fn some(value: &str) -> Option<String> {
    Some(value.to_owned())
}

/// Reads a key until the proxy owns it.
async fn own(served: &ServedProxy, kv: &mut KvClient<Connection>, key: &'static str) {
    let lease_key = Bytes::from(format!("own/{key}"));
    served
        .until("an owner", async || {
            get(kv, key).await;
            let range = RangeRequest { key: lease_key.clone(), ..RangeRequest::default() };
            served.kv().range(range).await.unwrap().into_inner().count == 1
        })
        .await;
}

#[test]
fn an_owned_key_is_read_without_the_member_and_released_for_other_proxies() {
    with_proxy(options(), 1, async |served, ports| {
        let ((_one, mut one), (_other, mut other)) = (proxy(served, &ports).await, proxy(served, &ports).await);
        one.put(put("a", "1")).await.unwrap();
        own(served, &mut one, "a").await;
        served.put("a", "not through a proxy with leases").await;
        assert_eq!(get(&mut one, "a").await, some("1"), "the proxy does not ask the member");
        one.put(put("a", "2")).await.unwrap();
        served.put("a", "x").await;
        assert_eq!(get(&mut one, "a").await, some("2"), "it stays the owner when it writes");

        other.put(put("a", "3")).await.unwrap();
        assert_eq!((get(&mut one, "a").await, get(&mut other, "a").await), (some("3"), some("3")));
        own(served, &mut one, "b").await;
        assert_eq!(get(&mut one, "b").await, None);
        let success = vec![RequestOp { request: Some(Request::RequestPut(put("b", "4"))) }];
        let written = other.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap().into_inner();
        assert_eq!((written.succeeded, written.responses.len()), (true, 1));
        assert_eq!(get(&mut one, "b").await, some("4"));
        own(served, &mut one, "b").await;
        let delete = DeleteRangeRequest { key: "a".into(), range_end: "c".into(), ..DeleteRangeRequest::default() };
        assert_eq!(other.delete_range(delete).await.unwrap().into_inner().deleted, 2);
        assert_eq!((get(&mut one, "a").await, get(&mut one, "b").await), (None, None));
    });
}

#[test]
fn a_key_that_can_expire_is_not_owned() {
    with_proxy(options(), 1, async |served, ports| {
        let (_one, mut one) = proxy(served, &ports).await;
        let mut leases = LeaseClient::with_origin(served.connection.clone(), served.connection.origin());
        leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 7 }).await.unwrap();
        own(served, &mut one, "other").await;
        one.put(PutRequest { lease: 7, ..put("a", "1") }).await.unwrap();
        assert_eq!(get(&mut one, "a").await, some("1"));
        served.put("a", "2").await;
        assert_eq!(get(&mut one, "a").await, some("2"));
    });
}

#[test]
fn clients_without_a_login_lose_the_owned_keys_when_users_are_switched_on() {
    with_proxy(options(), 1, async |served, ports| {
        let (_one, mut one) = proxy(served, &ports).await;
        one.put(put("a", "1")).await.unwrap();
        own(served, &mut one, "a").await;
        let mut auth = AuthClient::with_origin(served.connection.clone(), served.connection.origin());
        let root = AuthUserAddRequest { name: "root".into(), password: "root".into(), ..Default::default() };
        auth.user_add(root).await.unwrap();
        auth.user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
        auth.auth_enable(AuthEnableRequest {}).await.unwrap();
        let range = || RangeRequest { key: "a".into(), ..RangeRequest::default() };
        served.until("a refusal", async || one.range(range()).await.is_err()).await;
        let refusal = one.range(range()).await.unwrap_err();
        assert_eq!(refusal.message(), "etcdserver: user name is empty");
    });
}
