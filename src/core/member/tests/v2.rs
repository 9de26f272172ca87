//! Tests keys of the v2 API at a running member.

use std::path::Path;
use std::time::Duration;

use quorate_member::{Member, MemberConfig, V2Error};
use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest, Request};
use quorate_runtime::Rt;
use quorate_runtime_tokio::TokioRuntime;
use quorate_store::v2::{Action, ErrorCode, Event};

async fn start(rt: &Rt, dir: &Path) -> Member {
    let config = MemberConfig::single("m1", &dir.join("m1.etcd"), "http://127.0.0.1:2380", "http://127.0.0.1:2379");
    let member = Member::start(rt.clone(), config).await.unwrap();
    member.ready().await;
    // The cluster's version takes an index, too.
    while member.cluster_version().is_none() {
        rt.sleep(Duration::from_millis(10)).await;
    }
    member
}

async fn stop(member: Member) {
    member.stop();
    member.stopped().await;
}

fn request(method: &str, path: &str, value: &str) -> Request {
    Request { method: method.to_owned(), path: path.to_owned(), val: value.to_owned(), ..Request::default() }
}

fn value(event: &Event) -> Option<&str> {
    event.node.value.as_deref()
}

#[test]
fn keys_survive_a_restart_and_end_with_their_time_to_live() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_path_buf();
    TokioRuntime::run(2, |rt| async move {
        let member = start(&rt, &path).await;
        let first = member.v2_do(request("PUT", "/1/a", "1")).await.unwrap();
        assert_eq!((first.action, first.index, member.v2_index()), (Action::Set, 4, 4));
        let expiration = rt.wall_now().unix_nanos().cast_signed() + 2_000_000_000;
        let session = member.v2_do(Request { expiration, ..request("PUT", "/1/s", "") }).await.unwrap();
        assert_eq!(session.node.ttl_secs, 2);
        let shown = session.node.expiration.unwrap();
        assert!((shown - expiration).abs() < 100_000_000, "{shown} and {expiration}");
        stop(member).await;

        let member = start(&rt, &path).await;
        assert_eq!(value(&member.v2_do(request("QGET", "/1/a", "")).await.unwrap()), Some("1"));
        assert_eq!(value(&member.v2_get("/1/a", false, false).unwrap()), Some("1"));
        assert!((1..=2).contains(&member.v2_get("/1/s", false, false).unwrap().node.ttl_secs));
        let mut watcher = member.v2_watch("/1/s", false, false, 0).unwrap();
        let before = watcher.index();
        let expired = quorate_runtime::clock::timeout(&*rt, Duration::from_secs(10), watcher.next()).await;
        let expired = expired.expect("it ends within seconds").expect("the watch goes on");
        assert_eq!((expired.action, expired.index), (Action::Expire, before + 1));
        assert_eq!(member.v2_get("/1/s", false, false).unwrap_err().code, ErrorCode::KeyNotFound);
        assert_eq!(member.v2_statistics().expire_count, 1);
        let refused = member.v2_do(request("PUT", "/1/../0/version", "9.9.9")).await;
        assert!(matches!(refused, Err(V2Error::Store(error)) if error.code == ErrorCode::RootReadOnly));
        stop(member).await;
    });
}

#[test]
fn while_a_member_might_be_an_etcd_v2_writes_are_refused_and_others_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_path_buf();
    TokioRuntime::run(2, |rt| async move {
        let member = start(&rt, &path).await;
        member.v2_do(request("PUT", "/1/a", "1")).await.unwrap();
        let (added, _) = member.add_member(vec!["http://127.0.0.1:1".to_owned()], true).await.unwrap();
        let Err(V2Error::Store(error)) = member.v2_do(request("PUT", "/1/a", "2")).await else { panic!("written") };
        assert_eq!(error.code, ErrorCode::RaftInternal);
        assert!(error.cause.contains(&format!("member {} does not respond", added.id)), "{error}");
        assert_eq!(value(&member.v2_get("/1/a", false, false).unwrap()), Some("1"));
        let put = PutRequest { key: "a".into(), value: "1".into(), ..PutRequest::default() };
        member
            .propose(Box::new(InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() }))
            .await
            .unwrap();
        member.remove_member(added.id).await.unwrap();
        member.v2_do(request("PUT", "/1/a", "2")).await.unwrap();
        stop(member).await;
    });
}
