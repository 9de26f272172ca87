//! Tests logins and rights on a real member, as clients see them.

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use quorate_client::{Connection, WatchStream};
use quorate_jwt::TokenKind;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{self as pb, WatchCreateRequest};
use quorate_proto::v3electionpb::LeaderRequest;
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_runtime::net::ClientCertificate;
use quorate_types::Error;
use tonic::{Code, Status};
use tower_service::Service as _;

use super::served::{ServedMember, with_member};

/// A client in the name of one user.
pub struct User(pub Connection);

macro_rules! client {
    ($name:ident $client:ident) => {
        pub fn $name(&self) -> $client<Connection> {
            $client::with_origin(self.0.clone(), self.0.origin())
        }
    };
}

impl User {
    client!(auth AuthClient);
    client!(kv KvClient);
    client!(lease LeaseClient);
    client!(maintenance MaintenanceClient);
    client!(cluster ClusterClient);
    client!(election ElectionClient);

    pub async fn put(&self, key: &str, lease: i64) -> Result<(), Status> {
        let put = pb::PutRequest { key: key.to_owned().into(), lease, ..Default::default() };
        self.kv().put(put).await.map(drop)
    }

    async fn get(&self, key: &str, range_end: &str) -> Result<(), Status> {
        let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
        self.kv().range(pb::RangeRequest { key, range_end, ..Default::default() }).await.map(drop)
    }
}

impl ServedMember {
    pub async fn user(&self, name: &str) -> User {
        User(self.connection.log_in(name, name).await.unwrap())
    }
}

fn refused<T>(response: Result<T, Status>, error: Error) {
    let Err(status) = response else { panic!("it was allowed; expected: {error}") };
    assert_eq!((status.message(), status.code() as u8), (error.message(), error.code() as u8));
}

/// Makes the users `root` and `alice`, whose passwords are their names, and lets alice use the keys from b to d. Then
/// clients must log in.
pub async fn enable(served: &ServedMember) -> User {
    let anonymous = User(served.connection.clone());
    let mut auth = anonymous.auth();
    for name in ["root", "alice"] {
        let (name, password) = (name.to_owned(), name.to_owned());
        auth.user_add(pb::AuthUserAddRequest { name, password, ..Default::default() }).await.unwrap();
    }
    auth.role_add(pb::AuthRoleAddRequest { name: "bc".into() }).await.unwrap();
    let perm = Permission { perm_type: PermissionType::Readwrite.into(), key: "b".into(), range_end: "d".into() };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "bc".into(), perm: Some(perm) };
    auth.role_grant_permission(grant).await.unwrap();
    for (user, role) in [("root", "root"), ("alice", "bc")] {
        let grant = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        auth.user_grant_role(grant).await.unwrap();
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    served.user("root").await
}

pub fn cheap(config: &mut quorate_member::MemberConfig, _: &mut quorate_api::ApiOptions) {
    config.bcrypt_cost = 4;
}

#[test]
fn everything_needs_a_login_once_authentication_is_on() {
    with_member(cheap, 1, async |served| {
        let anonymous = User(served.connection.clone());
        anonymous.put("b", 0).await.unwrap();
        enable(served).await;
        refused(anonymous.put("b", 0).await, Error::UserEmpty);
        refused(anonymous.get("b", "").await, Error::UserEmpty);
        refused(
            anonymous
                .kv()
                .txn(pb::TxnRequest {
                    compare: vec![pb::Compare { key: "b".into(), ..Default::default() }],
                    ..Default::default()
                })
                .await,
            Error::UserEmpty,
        );
        refused(anonymous.kv().compact(pb::CompactionRequest { revision: 2, physical: false }).await, Error::UserEmpty);
        refused(anonymous.lease().lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 60 }).await, Error::UserEmpty);
        refused(anonymous.lease().lease_leases(pb::LeaseLeasesRequest {}).await, Error::UserEmpty);
        refused(anonymous.cluster().member_list(pb::MemberListRequest { linearizable: false }).await, Error::UserEmpty);
        refused(anonymous.maintenance().status(pb::StatusRequest {}).await, Error::UserEmpty);
        refused(anonymous.maintenance().hash_kv(pb::HashKvRequest { revision: 0 }).await, Error::UserEmpty);
        refused(anonymous.auth().user_list(pb::AuthUserListRequest {}).await, Error::UserEmpty);
        let status = anonymous.auth().auth_status(pb::AuthStatusRequest {}).await.unwrap().into_inner();
        assert_eq!((status.enabled, status.auth_revision), (true, 7), "this needs no login, as in etcd");

        for (name, password) in [("alice", "bob"), ("bob", "bob"), ("", "")] {
            refused(served.connection.log_in(name, password).await, Error::AuthFailed);
        }
        let forged = User(served.connection.clone().with_token("abcdefghijklmnop.7").unwrap());
        refused(forged.get("b", "").await, Error::InvalidAuthToken);
        let future = User(served.connection.clone().with_token("abcdefghijklmnop.999999").unwrap());
        refused(future.put("b", 0).await, Error::InvalidAuthToken);
    });
}

#[test]
fn a_user_may_do_what_the_roles_allow() {
    with_member(cheap, 1, async |served| {
        let root = enable(served).await;
        let alice = served.user("alice").await;
        alice.put("b", 0).await.unwrap();
        alice.get("b", "d").await.unwrap();
        refused(alice.put("d", 0).await, Error::PermissionDenied);
        refused(alice.get("b", "\0").await, Error::PermissionDenied);
        refused(alice.get("a", "").await, Error::PermissionDenied);
        refused(alice.maintenance().defragment(pb::DefragmentRequest {}).await, Error::PermissionDenied);
        refused(
            alice.kv().compact(pb::CompactionRequest { revision: 2, physical: false }).await,
            Error::PermissionDenied,
        );
        let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".into()], is_learner: true };
        refused(alice.cluster().member_add(add).await, Error::PermissionDenied);
        alice.maintenance().status(pb::StatusRequest {}).await.unwrap();

        // A lease with keys of others.
        root.lease().lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
        root.put("x", 7).await.unwrap();
        refused(alice.put("b", 7).await, Error::PermissionDenied);
        refused(alice.lease().lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await, Error::PermissionDenied);
        refused(alice.lease().lease_leases(pb::LeaseLeasesRequest {}).await, Error::PermissionDenied);
        let ask = |keys| pb::LeaseTimeToLiveRequest { id: 7, keys };
        refused(alice.lease().lease_time_to_live(ask(true)).await, Error::PermissionDenied);
        assert_eq!(alice.lease().lease_time_to_live(ask(false)).await.unwrap().into_inner().granted_ttl, 600);
        let mut renewals = quorate_client::KeepAliveStream::open(&alice.0).await.unwrap();
        renewals.renew(7);
        refused(renewals.next().await, Error::PermissionDenied);
        root.lease().lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.unwrap();

        // A new password ends the tokens of the old one.
        let (name, password) = ("alice".to_owned(), "new".to_owned());
        let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        root.auth().user_change_password(change).await.unwrap();
        refused(alice.get("b", "").await, Error::InvalidAuthToken);
        refused(served.connection.log_in("alice", "alice").await, Error::AuthFailed);
        assert!(served.connection.log_in("alice", "new").await.is_ok());

        let (name, password) = ("bob".to_owned(), "x".repeat(73));
        let long = pb::AuthUserAddRequest { name, password, ..Default::default() };
        refused(root.auth().user_add(long).await, Error::PasswordTooLong);
    });
}

#[test]
fn a_watch_keeps_its_user_while_authentication_is_off() {
    with_member(cheap, 1, async |served| {
        let root = enable(served).await;
        let alice = served.user("alice").await;
        let mut stream = WatchStream::open(&alice.0, false).await.unwrap();
        let next = async |stream: &mut WatchStream| {
            served.within("a response", stream.next()).await.unwrap().expect("the stream goes on")
        };
        let watch = || WatchCreateRequest { key: "b".into(), ..Default::default() };
        stream.create(watch());
        assert!(next(&mut stream).await.created);
        root.auth().auth_disable(pb::AuthDisableRequest {}).await.unwrap();
        stream.create(watch());
        assert!(next(&mut stream).await.created);
        User(served.connection.clone()).auth().auth_enable(pb::AuthEnableRequest {}).await.unwrap();
        served.user("root").await.put("b", 0).await.unwrap();
        for _ in 0..2 {
            let response = next(&mut stream).await;
            assert_eq!((response.canceled, response.events.len()), (false, 1), "{}", response.cancel_reason);
        }
    });
}

#[test]
fn a_watch_ends_when_its_user_loses_the_right() {
    with_member(cheap, 1, async |served| {
        let root = enable(served).await;
        let alice = served.user("alice").await;
        let mut stream = WatchStream::open(&alice.0, false).await.unwrap();
        let watch = |key: &str, range_end: &str| WatchCreateRequest {
            key: key.to_owned().into(),
            range_end: range_end.to_owned().into(),
            ..Default::default()
        };
        let next = async |stream: &mut WatchStream| {
            served.within("a response", stream.next()).await.unwrap().expect("the stream goes on")
        };
        const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        for (key, range_end) in [("b", "\0"), ("b", "e"), ("", "\0"), ("a", "")] {
            stream.create(watch(key, range_end));
            let refused = next(&mut stream).await;
            assert_eq!((refused.watch_id, &refused.cancel_reason[..]), (-1, DENIED), "{key:?} to {range_end:?}");
            assert!(refused.created && refused.canceled);
        }
        stream.create(watch("b", "d"));
        assert!(!next(&mut stream).await.canceled);
        root.put("b", 0).await.unwrap();
        assert_eq!(next(&mut stream).await.events.len(), 1);

        let revoke = pb::AuthUserRevokeRoleRequest { name: "alice".into(), role: "bc".into() };
        root.auth().user_revoke_role(revoke).await.unwrap();
        root.put("b", 0).await.unwrap();
        let ended = next(&mut stream).await;
        assert_eq!((ended.canceled, ended.events.len(), &ended.cancel_reason[..]), (true, 0, DENIED));
    });
}

#[test]
fn a_token_ends_when_it_is_not_used() {
    let brief = std::time::Duration::from_millis(1);
    let change = |config: &mut quorate_member::MemberConfig, options: &mut quorate_api::ApiOptions| {
        cheap(config, options);
        config.tokens = TokenKind::Simple { ttl: brief };
    };
    with_member(change, 1, async |served| {
        let root = enable(served).await;
        served.rt.sleep(2 * brief).await;
        let Err(status) = root.get("a", "").await else { panic!("an expired token was accepted") };
        assert_eq!(status.code(), Code::Unauthenticated);
    });
}

#[test]
fn only_the_gateway_refuses_certificates_with_a_name() {
    let with_certificates = |config: &mut quorate_member::MemberConfig, options: &mut quorate_api::ApiOptions| {
        cheap(config, options);
        options.has_certificate_users = true;
    };
    with_member(with_certificates, 1, async |served| {
        let ask = async |name: &str, path: &str| {
            let certificate = ClientCertificate::awaited();
            certificate.set(Some(name.to_owned()));
            let method = if path.starts_with("/v3") { Method::POST } else { Method::GET };
            let request =
                Request::builder().method(method).uri(path).body(Full::new(Bytes::from_static(b"{}"))).unwrap();
            let Ok(response) = served.service.for_client(&served.address, certificate).call(request).await;
            response.status().as_u16()
        };
        assert_eq!(ask("root", "/v3/auth/status").await, 200, "authentication is still off");
        enable(served).await;
        for (name, path, status) in [
            ("root", "/v3/auth/status", 400),
            ("root", "/v3beta/auth/status", 400),
            ("", "/v3/auth/status", 200),
            ("root", "/health", 200),
            ("root", "/metrics", 200),
        ] {
            assert_eq!(ask(name, path).await, status, "{path} for {name:?}");
        }
    });
}

#[test]
fn an_observer_ends_when_its_user_is_deleted() {
    with_member(cheap, 1, async |served| {
        let root = enable(served).await;
        root.put("b/1", 0).await.unwrap();
        let observe = LeaderRequest { name: "b".into() };
        let mut leaders = served.user("alice").await.election().observe(observe).await.unwrap().into_inner();
        leaders.message().await.unwrap().expect("there is a leader");
        root.auth().role_add(pb::AuthRoleAddRequest { name: "other".into() }).await.unwrap();
        root.put("b/1", 0).await.unwrap();
        leaders.message().await.unwrap().expect("a change of other roles does not matter");

        root.auth().user_delete(pb::AuthUserDeleteRequest { name: "alice".into() }).await.unwrap();
        root.put("b/1", 0).await.unwrap();
        refused(served.within("the end", leaders.message()).await, Error::PermissionDenied);
    });
}

#[test]
fn a_streamed_range_and_a_snapshot_end_when_their_user_loses_the_right() {
    with_member(cheap, 1, async |served| {
        // Much more than a connection buffers.
        for number in 0..30 {
            served.put(&format!("x{number}"), vec![0; 1 << 20]).await;
        }
        let root = enable(served).await;
        let grant = pb::AuthUserGrantRoleRequest { user: "alice".into(), role: "root".into() };
        root.auth().user_grant_role(grant).await.unwrap();
        let alice = async || {
            let connection = Connection::connect(&served.rt, served.address.clone()).await.unwrap();
            User(connection.log_in("alice", "alice").await.unwrap())
        };
        let all = pb::RangeRequest { key: "x".into(), range_end: "y".into(), ..Default::default() };
        let mut pieces = alice().await.kv().range_stream(all).await.unwrap().into_inner();
        let mut blobs = alice().await.maintenance().snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
        blobs.message().await.unwrap();
        pieces.message().await.expect("a piece is smaller than the 4 MiB that clients take");

        let revoke = pb::AuthUserRevokeRoleRequest { name: "alice".into(), role: "root".into() };
        root.auth().user_revoke_role(revoke).await.unwrap();
        refused(read_to_end(pieces).await, Error::PermissionDenied);
        refused(read_to_end(blobs).await, Error::PermissionDenied);
    });
}

async fn read_to_end<T>(mut stream: tonic::Streaming<T>) -> Result<(), Status> {
    while stream.message().await?.is_some() {}
    Ok(())
}
