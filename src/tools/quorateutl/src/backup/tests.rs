//! Backups of real members on real files.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_member::{Member, MemberConfig, offline};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_runtime::{Rt, select};
use quorate_types::{ClusterId, MemberId};

use super::{BackupRequest, back_up};
use crate::testing::{MemberHistory, files_in, run, write_member};

async fn start(rt: &Rt, data_dir: &Path) -> Member {
    let config = MemberConfig::single("m1", data_dir, "http://127.0.0.1:2380", "http://127.0.0.1:2379");
    let member = Member::start(rt.clone(), MemberConfig { wal_segment_bytes: 1 << 20, ..config }).await.unwrap();
    member.ready().await;
    member
}

/// Stops `member`. Returns its ids, its keys with their revisions, and its number of leases. The first start of a new
/// cluster raises the cluster's revision and compacts, so the hash of the history cannot be compared.
async fn stop(member: Member) -> ((MemberId, ClusterId), (Vec<Bytes>, usize)) {
    let view = member.view();
    assert_eq!(view.members().len(), 1);
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let content = (view.range(&all).unwrap().kvs, member.leases().len());
    assert!(!content.0.is_empty());
    drop(view);
    member.stop();
    member.stopped().await;
    ((member.id(), member.cluster_id()), content)
}

async fn copy(rt: &Rt, from: &Path, to: &Path) -> Result<(), String> {
    let request =
        BackupRequest { data_dir: from.into(), wal_dir: None, new_dir: to.into(), new_wal_dir: None, with_v3: false };
    back_up(rt, request, &|_| ()).await
}

async fn assert_new_cluster_with_the_same_data(original: Member, copy: Member) {
    assert_eq!(copy.view().members()[0].peer_urls, ["http://localhost:2380"]);
    let ((old_ids, old_content), (new_ids, new_content)) = (stop(original).await, stop(copy).await);
    assert_eq!(old_content, new_content);
    assert!(old_ids.0 != new_ids.0 && old_ids.1 != new_ids.1, "{old_ids:?} and {new_ids:?}");
}

#[test]
fn the_copy_of_a_running_member_is_a_new_cluster_with_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let (from, to) = (dir.path().join("from"), dir.path().join("to"));
    run(|rt| async move {
        write_member(&rt, &from, MemberHistory::default()).await;
        let original = start(&rt, &from).await;
        super::run(&rt, &from, None, &to, Some(Duration::ZERO)).await.unwrap();
        assert_eq!(
            rt.list_dir(&from.join("member")).unwrap(),
            ["quorate.history", "quorate.lock", "quorate.recovery", "snap", "wal"]
        );
        assert_eq!(rt.list_dir(&to.join("member/snap")).unwrap(), ["db", "quorate.redb"]);
        assert_new_cluster_with_the_same_data(original, start(&rt, &to).await).await;
    });
}

#[test]
fn the_copy_of_a_killed_member_has_the_entries_that_its_database_lacks() {
    // With 51 entries behind, the database is empty.
    for behind in [0, 10, 51] {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        run(|rt| async move {
            write_member(&rt, &from, MemberHistory { entries: 50, behind, ..MemberHistory::default() }).await;
            let before = files_in(&from);
            copy(&rt, &from, &to).await.unwrap();
            assert!(files_in(&from) == before, "the original has changed");
            assert_new_cluster_with_the_same_data(start(&rt, &from).await, start(&rt, &to).await).await;
        });
    }
}

#[test]
fn a_member_that_dies_during_the_backup_leaves_no_copy_and_no_request() {
    let dir = tempfile::tempdir().unwrap();
    let (from, to) = (dir.path().join("from"), dir.path().join("to"));
    run(|rt| async move {
        write_member(&rt, &from, MemberHistory::default()).await;
        let (before, lock) = (files_in(&from), offline::lock(&rt, &from).unwrap());
        // The second branch runs when the first one waits for the response.
        let error = select! {
            biased;
            copied = copy(&rt, &from, &to) => copied.unwrap_err(),
            never = async { drop(lock); std::future::pending::<String>().await } => never,
        };
        assert_eq!(error, "the member has stopped during the backup: run the command again");
        assert!(!to.exists() && files_in(&from) == before);
    });
}
