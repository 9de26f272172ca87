//! Restores snapshots of a small member, also over what an interrupted restore has left.

use std::fs;
use std::path::{Path, PathBuf};

use prost::Message as _;
use quorate_member::offline::{DirContent, StoppedMember, claim};
use quorate_member::{DataDirError, MemberConfig};
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::Rt;
use quorate_types::Revision;
use sha2::{Digest as _, Sha256};

use super::restore::{self, RestoreOptions};
use super::status;
use crate::convert::needs_conversion;
use crate::disks::overlay;
use crate::hashkv;
use crate::testing::{MemberHistory, edit_bucket, files_in, run, write_member};

/// Saves a snapshot of a stopped member, as `etcdctl snapshot save` writes it.
async fn save(rt: &Rt, work: &Path, history: MemberHistory) -> PathBuf {
    let dir = work.join("source");
    write_member(rt, &dir, history).await;
    let config = MemberConfig::single("", &dir, "", "");
    let member = StoppedMember::open(&overlay::read_only(rt), &config).unwrap();
    let mut export = member.store.reader().view().snapshot().unwrap();
    let mut content = Vec::new();
    while let Some(chunk) = export.next_chunk().unwrap() {
        content.extend_from_slice(&chunk);
    }
    let sum = Sha256::digest(&content);
    content.extend_from_slice(&sum);
    let snapshot = work.join("snapshot.db");
    fs::write(&snapshot, content).unwrap();
    snapshot
}

fn options(snapshot: &Path, data_dir: &Path) -> RestoreOptions {
    RestoreOptions {
        snapshot: snapshot.to_path_buf(),
        archive: None,
        data_dir: data_dir.to_path_buf(),
        wal_dir: None,
        name: "m1".to_owned(),
        initial_cluster: "m1=http://127.0.0.1:1,m2=http://127.0.0.1:2".to_owned(),
        initial_cluster_token: "new".to_owned(),
        initial_advertise_peer_urls: "http://127.0.0.1:1".to_owned(),
        skip_hash_check: false,
        identity: String::new(),
        revision_bump: None,
    }
}

#[test]
fn a_restored_member_has_the_data_and_the_new_cluster() {
    let work = tempfile::tempdir().unwrap();
    run(|rt| async move {
        let snapshot = save(&rt, work.path(), MemberHistory::default()).await;
        let (dir, wal_dir) = (work.path().join("restored"), work.path().join("log"));
        let status = serde_json::to_value(status::read(&rt, &snapshot).await.unwrap()).unwrap();
        let with_log =
            RestoreOptions { wal_dir: Some(wal_dir.clone()), revision_bump: Some(500), ..options(&snapshot, &dir) };
        restore::run(&rt, &with_log).await.unwrap();

        let config = MemberConfig { wal_dir: Some(wal_dir), ..MemberConfig::single("", &dir, "", "") };
        let member = StoppedMember::open(&overlay::read_only(&rt), &config).unwrap();
        let view = member.store.reader().view();
        let bumped = status["revision"].as_i64().unwrap() + 500;
        assert_eq!((view.revision(), view.compact_revision()), (Revision(bumped), Revision(bumped)));
        assert_eq!(view.members().iter().map(|member| member.name.as_str()).collect::<Vec<_>>().len(), 2);
        assert!(view.members().iter().any(|known| known.id == member.id));
        assert_eq!((member.base.index, member.base.term, member.entries.len()), (2, 1, 0));
        assert_eq!(view.leases().len(), 15);

        // Nothing is ever overwritten.
        let before = files_in(&dir);
        let failure = restore::run(&rt, &options(&snapshot, &dir)).await.unwrap_err();
        assert!(failure.what.ends_with("not empty or could not be read"), "{failure:?}");
        assert!(files_in(&dir) == before);
    });
}

#[test]
fn an_interrupted_restore_is_refused_by_members_and_repeated_by_the_tool() {
    let work = tempfile::tempdir().unwrap();
    run(|rt| async move {
        let snapshot = save(&rt, work.path(), MemberHistory::default()).await;
        let dir = work.path().join("restored");
        restore::run(&rt, &options(&snapshot, &dir)).await.unwrap();
        fs::write(dir.join("quorate.unfinished"), "").unwrap();
        // This `member` may be the old one, which the operator has put back.
        let before = files_in(&dir);
        let failure = restore::run(&rt, &options(&snapshot, &dir)).await.unwrap_err();
        assert!(failure.what.contains("not empty") && files_in(&dir) == before, "{failure:?}");

        fs::write(dir.join("member/quorate.unfinished"), "new member\n").unwrap();
        fs::rename(dir.join("member/wal"), dir.join("member/old")).unwrap();
        restore::run(&rt, &options(&snapshot, &dir)).await.unwrap_err();
        fs::remove_dir_all(dir.join("member/old")).unwrap();
        let config = MemberConfig::single("", &dir, "", "");
        assert!(matches!(claim(&rt, &config), Err(DataDirError::Unfinished { .. })));

        restore::run(&rt, &options(&snapshot, &dir)).await.unwrap();
        assert!(matches!(claim(&rt, &config), Ok((DirContent::Member, _))));
    });
}

#[test]
fn a_bad_snapshot_leaves_nothing_behind() {
    let work = tempfile::tempdir().unwrap();
    run(|rt| async move {
        let snapshot = save(&rt, work.path(), MemberHistory::default()).await;
        let (whole, dir) = (fs::read(&snapshot).unwrap(), work.path().join("restored"));
        let bad = work.path().join("bad.db");
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        let without_sum = &whole[..whole.len() - 32];
        let cases: [(&[u8], bool, &str); 5] = [
            (&whole[..whole.len() / 2], false, "snapshot missing hash but --skip-hash-check=false"),
            (&flipped, false, "expected sha256 ["),
            (without_sum, false, "snapshot missing hash but --skip-hash-check=false"),
            (b"this is a text", true, "invalid database"),
            (&without_sum[..without_sum.len() / 2], true, "invalid database"),
        ];
        for (content, skip_hash_check, text) in cases {
            fs::write(&bad, content).unwrap();
            let options = RestoreOptions { skip_hash_check, ..options(&bad, &dir) };
            let failure = restore::run(&rt, &options).await.unwrap_err();
            assert!(failure.what.starts_with(text) && failure.advice.is_some(), "{text:?}: {failure:?}");
            assert!(!dir.exists(), "{text}");
        }
        fs::write(&bad, without_sum).unwrap();
        restore::run(&rt, &RestoreOptions { skip_hash_check: true, ..options(&bad, &dir) }).await.unwrap();
    });
}

#[test]
fn a_snapshot_of_a_newer_release_is_refused() {
    let work = tempfile::tempdir().unwrap();
    run(|rt| async move {
        let history = MemberHistory { cluster_version: "3.8.0", ..MemberHistory::default() };
        let snapshot = save(&rt, work.path(), history).await;
        let dir = work.path().join("restored");
        let failure = restore::run(&rt, &options(&snapshot, &dir)).await.unwrap_err();
        assert!(failure.what.starts_with("the snapshot is of version 3.8.0"), "{failure:?}");
        assert!(!dir.exists());
    });
}

#[test]
fn an_id_that_is_both_a_member_and_removed_is_restored() {
    let work = tempfile::tempdir().unwrap();
    run(|rt| async move {
        let snapshot = save(&rt, work.path(), MemberHistory::default()).await;
        let mut id = Vec::new();
        edit_bucket(&rt, &snapshot, "members", |members| id.clone_from(members.keys().next().unwrap()));
        edit_bucket(&rt, &snapshot, "members_removed", |removed| drop(removed.insert(id, b"removed".to_vec())));
        let dir = work.path().join("restored");
        restore::run(&rt, &RestoreOptions { skip_hash_check: true, ..options(&snapshot, &dir) }).await.unwrap();
        let member = StoppedMember::open(&rt, &MemberConfig::single("", &dir, "", "")).unwrap();
        let view = member.store.reader().view();
        assert_eq!((view.members().len(), view.removed(), view.leases().len()), (2, &[][..], 15));
    });
}

#[test]
fn two_rows_of_one_revision_are_refused_by_restore_and_hashkv() {
    let work = tempfile::tempdir().unwrap();
    run(|rt| async move {
        let snapshot = save(&rt, work.path(), MemberHistory::default()).await;
        edit_bucket(&rt, &snapshot, "key", |rows| {
            let (revision, row) = rows.iter().rfind(|(revision, _)| !revision.ends_with(b"t")).unwrap();
            rows.insert(
                [revision, &b"t"[..]].concat(),
                KeyValue { key: KeyValue::decode(&row[..]).unwrap().key, ..KeyValue::default() }.encode_to_vec(),
            );
        });
        let dir = work.path().join("restored");
        let options = RestoreOptions { skip_hash_check: true, ..options(&snapshot, &dir) };
        for failure in [restore::run(&rt, &options).await.unwrap_err(), hashkv::of_file(&rt, &snapshot, 0).unwrap_err()]
        {
            assert!(failure.what.contains("both a put and a deletion"), "{failure:?}");
        }
        assert!(!dir.exists());
    });
}

#[test]
fn only_a_directory_on_which_no_etcd_has_run_is_converted_unasked() {
    let work = tempfile::tempdir().unwrap();
    run(|rt| async move {
        let snapshot = save(&rt, work.path(), MemberHistory::default()).await;
        let dir = work.path().join("restored");
        restore::run(&rt, &options(&snapshot, &dir)).await.unwrap();
        assert!(!needs_conversion(&rt, &dir, None, true));
        // etcdutl writes the same log, beside a database of etcd.
        fs::remove_file(dir.join("member/snap/quorate.redb")).unwrap();
        fs::rename(&snapshot, dir.join("member/snap/db")).unwrap();
        assert!(needs_conversion(&rt, &dir, None, false));
        let used = Path::new("fixtures/etcd-3.4");
        assert!(!needs_conversion(&rt, used, None, false) && needs_conversion(&rt, used, None, true));
    });
}
