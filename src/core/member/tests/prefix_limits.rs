//! Tests the rules of limits by prefix, and the books of a member on real files.

use std::sync::Arc;

use quorate_member::{Member, MemberConfig, NotAdmitted, PrefixRules, PrefixRulesSource};
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, CompactionRequest, DeleteRangeRequest,
    InternalRaftRequest, PutRequest, RequestHeader,
};
use quorate_runtime_tokio::TokioRuntime;
use quorate_types::Error;
use quorate_types::usage::UsageQuery;

#[derive(Debug)]
struct Fixed(&'static str);

impl PrefixRulesSource for Fixed {
    fn first(&self) -> PrefixRules {
        self.read().unwrap()
    }

    fn read(&self) -> Result<PrefixRules, String> {
        PrefixRules::parse(self.0)
    }
}

#[test]
fn a_bad_rule_is_refused_with_its_line() {
    for (line, mistake) in [
        ("/b bytes=1", "must end with /"),
        ("/*/b/ bytes=1", "no other *"),
        ("/a/,/b/ bytes=1", "separately"),
        ("${ROOT}/b/ bytes=1", "variable"),
        ("/b/ # bytes=1", "no limit"),
        ("/b/ byte=1", "expected bytes="),
        ("/b/ bytes=1G", "a size"),
        ("/b/ bytes=1.5GB", "a size"),
        ("/b/ bytes=99999999999GiB", "a size"),
        ("/b/ puts-per-second=0.5", "a whole number"),
        ("/b/ puts-per-second=0", "above 0"),
        ("/b/ bytes=1 bytes=2", "once"),
        ("/a/ puts-per-second=1", "a rule already"),
    ] {
        let error = PrefixRules::parse(format!("# comment\n/a/ bytes=1MB\r\n{line}")).unwrap_err();
        assert!(error.starts_with("line 3: ") && error.contains(mistake) && error.ends_with(line), "{error}");
    }
}

#[test]
fn all_line_ends_give_the_same_rules() {
    let wide = Vec::from_iter("\u{feff}/ä/ bytes=1".encode_utf16().flat_map(u16::to_le_bytes));
    assert_eq!(PrefixRules::parse(wide), PrefixRules::parse("/ä/ bytes=1"));
    assert_eq!(PrefixRules::parse(b"/\xe4/ bytes=1"), Err("it is not UTF-8".to_owned()));
    for end in ["\r\n", "\r"] {
        assert_eq!(PrefixRules::parse(format!("# comment{end}/a/ bytes=1{end}")), PrefixRules::parse("/a/ bytes=1"));
    }
}

/// Puts a value as the API does. Returns the prefix that has no room for it.
async fn put(member: &Member, key: &'static str, bytes: usize) -> Option<String> {
    let put = PutRequest { key: key.into(), value: vec![7; bytes].into(), ..Default::default() };
    let request = InternalRaftRequest { put: Some(put), ..Default::default() };
    match member.prefix_limits().unwrap().admit(None, &request).await {
        Ok(admitted) => {
            member.propose(Box::new(request)).await.unwrap();
            admitted.applied();
            None
        }
        Err(NotAdmitted::Full(prefix)) => Some(String::from_utf8(prefix).unwrap()),
        Err(other) => panic!("{other:?}"),
    }
}

/// Waits until the books of `/t/` have the bytes that `du` finds there.
async fn until_books_agree(member: &Member) {
    for _ in 0..500 {
        let usage = member.usage(UsageQuery { prefix: "/t/".into(), depth: 1, limit: 10 }).await.unwrap();
        if usage.limits.iter().any(|it| it.prefix == "/t/" && it.bytes == usage.v3.bytes()) {
            return;
        }
        member.runtime().sleep(std::time::Duration::from_millis(20)).await;
    }
    panic!("the books differ from the rows");
}

#[test]
fn the_books_follow_puts_deletions_restarts_and_compactions() {
    let dir = tempfile::tempdir().unwrap();
    let config = MemberConfig {
        prefix_rules: Some(Arc::new(Fixed("/t/ bytes=100kB\n/t/* bytes=30kB\n/t/large/ bytes=90kB"))),
        ..MemberConfig::single("m1", dir.path(), "http://127.0.0.1:2380", "http://127.0.0.1:2379")
    };
    TokioRuntime::run(1, |rt| async move {
        let member = Member::start(rt.clone(), config.clone()).await.unwrap();
        for (key, bytes, full) in [
            ("/t/a/1", 14_000, None),
            ("/t/a/1", 14_000, None),
            ("/t/a/deep/2", 14_000, Some("/t/a/")),
            ("/t/flat", 31_000, Some("/t/flat")),
            ("/t/large/1", 60_000, None),
            ("/t/b/1", 20_000, Some("/t/")),
            ("/t0", 200_000, None),
        ] {
            assert_eq!(put(&member, key, bytes).await.as_deref(), full, "{key}");
        }
        let delete = DeleteRangeRequest { key: "/t/a/1".into(), ..Default::default() };
        member
            .propose(Box::new(InternalRaftRequest { delete_range: Some(delete), ..Default::default() }))
            .await
            .unwrap();
        until_books_agree(&member).await;
        member.stop();
        member.stopped().await;
        drop(member);

        let member = Member::start(rt.clone(), config).await.unwrap();
        assert_eq!(put(&member, "/t/a/1", 5_000).await.as_deref(), Some("/t/a/"));
        until_books_agree(&member).await;
        let revision = member.view().revision();
        let compaction = Some(CompactionRequest { revision: revision.0, physical: false });
        member.propose(Box::new(InternalRaftRequest { compaction, ..Default::default() })).await.unwrap();
        member.compacted(revision).await.unwrap();
        until_books_agree(&member).await;
        assert_eq!(put(&member, "/t/a/1", 25_000).await, None);
        member.stop();
        member.stopped().await;
    });
}

#[test]
fn a_put_without_permission_is_refused_before_it_enters_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let config = MemberConfig {
        prefix_rules: Some(Arc::new(Fixed("/t/ puts-per-second=1"))),
        ..MemberConfig::single("m1", dir.path(), "http://127.0.0.1:2380", "http://127.0.0.1:2379")
    };
    TokioRuntime::run(1, |rt| async move {
        let member = Member::start(rt, config).await.unwrap();
        let (none, root) = (InternalRaftRequest::default, || "root".to_owned());
        for request in [
            InternalRaftRequest {
                auth_user_add: Some(AuthUserAddRequest { name: root(), ..Default::default() }),
                ..none()
            },
            InternalRaftRequest {
                auth_user_grant_role: Some(AuthUserGrantRoleRequest { user: root(), role: root() }),
                ..none()
            },
            InternalRaftRequest { auth_enable: Some(AuthEnableRequest {}), ..none() },
        ] {
            member.propose(Box::new(request)).await.unwrap();
        }
        let put_as = |username| InternalRaftRequest {
            header: Some(RequestHeader { username, auth_revision: member.auth().revision(), ..Default::default() }),
            put: Some(PutRequest { key: "/t/a".into(), ..Default::default() }),
            ..none()
        };
        let limits = member.prefix_limits().unwrap();
        let refusal = limits.admit(None, &put_as("stranger".to_owned())).await.err();
        assert!(matches!(refusal, Some(NotAdmitted::Failed(Error::PermissionDenied))), "{refusal:?}");
        assert!(limits.admit(None, &put_as(root())).await.is_ok());
        member.stop();
        member.stopped().await;
    });
}
