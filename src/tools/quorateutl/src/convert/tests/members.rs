//! Converts directories of etcd whose database has wrong members, and directories for an older etcd.

use std::cell::RefCell;

use quorate_member::MemberConfig;
use quorate_member::offline::StoppedMember;

use super::{ConvertOptions, Owner, convert, convert_to, kept, options};
use crate::migrate::Release;
use crate::testing::{edit_bucket, with_member};

#[test]
fn the_members_are_those_of_the_v2_store_and_are_printed() {
    with_member(|rt, dir| async move {
        let id = kept(&rt, &dir).id;
        convert_to(&rt, &dir, Owner::Etcd).await.unwrap();
        edit_bucket(&rt, &dir.join("member/snap/db"), "members", |members| {
            let stale = format!(r#"{{"id":{},"peerURLs":["http://old:2380"],"name":"m1","isLearner":true}}"#, id.0);
            members.insert(id.to_string().into(), stale.into());
            members.insert("a".into(), r#"{"id":10,"peerURLs":["http://gone:2380"],"name":"former"}"#.into());
        });
        let said = RefCell::new(Vec::new());
        let say = |line| {
            said.borrow_mut().push(line);
            Ok(())
        };
        convert(&rt, &options(&dir, None, Owner::Quorate), &say).await.unwrap();
        let listed: Vec<String> = said.take().into_iter().filter(|line: &String| line.starts_with("  ")).collect();
        assert_eq!(listed, [format!("  voter {id} \"m1\" at http://127.0.0.1:2380")]);
        let member = StoppedMember::open(&rt, &MemberConfig::single("", &dir, "", "")).unwrap();
        let view = member.store.reader().view();
        assert_eq!((view.members().len(), &view.conf_state().voters[..]), (1, &[id.0][..]));
    });
}

#[test]
fn the_way_back_can_lower_the_version_of_the_cluster() {
    with_member(|rt, dir| async move {
        let back = ConvertOptions { target: Some(Release(3, 5)), ..options(&dir, None, Owner::Etcd) };
        convert(&rt, &back, &|_line| Ok(())).await.unwrap();
        let database = dir.join("member/snap/db");
        edit_bucket(&rt, &database, "cluster", |pairs| assert_eq!(pairs[&b"clusterVersion"[..]], b"3.5.0"));
        edit_bucket(&rt, &database, "meta", |pairs| assert!(!pairs.contains_key(&b"storageVersion"[..])));
    });
}

#[test]
fn the_directory_of_a_later_etcd_is_refused_and_untouched() {
    for (bucket, key) in [("cluster", "clusterVersion"), ("meta", "storageVersion")] {
        with_member(|rt, dir| async move {
            convert_to(&rt, &dir, Owner::Etcd).await.unwrap();
            edit_bucket(&rt, &dir.join("member/snap/db"), bucket, |pairs| {
                drop(pairs.insert(key.into(), "3.8.0".into()))
            });
            let failure = convert_to(&rt, &dir, Owner::Quorate).await.unwrap_err();
            assert!(failure.what.starts_with("the data is of etcd 3.8"), "{failure:?}");
            assert_eq!(rt.list_dir(&dir).unwrap(), ["member", "member.quorate"]);
            assert_eq!(Owner::of(&rt, &dir, None), Ok(Owner::Etcd));
        });
    }
}
