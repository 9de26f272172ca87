//! Tests that the gRPC proxy's cache and shared watches respect the rights of each user.

use quorate_client::{Connection, WatchStream};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest,
    AuthUserAddRequest, AuthUserGrantRoleRequest, RangeRequest, WatchCreateRequest,
};
use quorate_types::Error;

use super::served::{ServedProxy, options, with_proxy};

/// Creates the users `root`, `ann`, who may read keys that begin with `a`, and `bob`, who may read nothing.
async fn with_users(served: &ServedProxy) -> [Connection; 3] {
    let mut auth = AuthClient::with_origin(served.connection.clone(), served.connection.origin());
    let names = ["root", "ann", "bob"];
    for name in names {
        let user = AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() };
        auth.user_add(user).await.unwrap();
        auth.role_add(AuthRoleAddRequest { name: name.into() }).await.unwrap();
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        auth.user_grant_role(grant).await.unwrap();
    }
    let perm = Some(Permission { perm_type: 0, key: "a".into(), range_end: "b".into() });
    auth.role_grant_permission(AuthRoleGrantPermissionRequest { name: "ann".into(), perm }).await.unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    let mut connections = Vec::new();
    for name in names {
        connections.push(served.connection.log_in(name, name).await.unwrap());
    }
    connections.try_into().unwrap()
}

fn watch(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..Default::default() }
}

#[test]
fn a_cached_response_is_not_shown_to_another_user() {
    with_proxy(options(), 1, async |served, _| {
        served.put("a1", "secret").await;
        let read = RangeRequest { key: "a1".into(), serializable: true, ..Default::default() };
        served.kv().range(read.clone()).await.unwrap();
        let [_, ann, bob] = with_users(served).await;
        let read = async |connection: &Connection| {
            KvClient::with_origin(connection.clone(), connection.origin()).range(read.clone()).await
        };
        assert_eq!(read(&ann).await.unwrap().into_inner().count, 1);
        assert_eq!(read(&bob).await.unwrap_err().message(), Error::PermissionDenied.message());
        assert_eq!(read(&served.connection).await.unwrap_err().message(), Error::UserEmpty.message());
    });
}

#[test]
fn the_rights_of_each_user_are_checked_also_for_shared_watches() {
    with_proxy(options(), 1, async |served, _| {
        let [root, ann, bob] = with_users(served).await;
        let mut permitted = Vec::new();
        let again = served.connection.log_in("ann", "ann").await.unwrap();
        for connection in [&ann, &again] {
            let mut stream = WatchStream::with_watch(connection, false, watch("a1")).await.unwrap();
            let created = served.within("a response", stream.next()).await.unwrap().unwrap();
            assert!(created.created && !created.canceled, "{created:?}");
            permitted.push(stream);
        }
        assert_eq!(served.metric("etcd_debugging_mvcc_watcher_total"), 1.0, "two logins of one user share a watch");
        for (connection, code) in [(&bob, "PermissionDenied"), (&served.connection, "InvalidArgument")] {
            let mut stream = WatchStream::with_watch(connection, false, watch("a1")).await.unwrap();
            let refused = served.within("a response", stream.next()).await.unwrap().unwrap();
            let expected = format!("rpc error: code = {code} desc = etcdserver: ");
            assert!(refused.canceled && refused.cancel_reason.starts_with(&expected), "{refused:?}");
        }
        let mut admin = AuthClient::with_origin(root.clone(), root.origin());
        let revoke = AuthRoleRevokePermissionRequest { role: "ann".into(), key: "a".into(), range_end: "b".into() };
        admin.role_revoke_permission(revoke).await.unwrap();
        let put = quorate_proto::etcdserverpb::PutRequest { key: "a1".into(), ..Default::default() };
        KvClient::with_origin(root.clone(), root.origin()).put(put).await.unwrap();
        for mut stream in permitted {
            let last = served.within("the end", stream.next()).await.unwrap().unwrap();
            assert!(last.canceled && last.events.is_empty(), "{last:?}");
        }
    });
}
