//! Tests a member on real files: bootstrapping, stopping, restarting, and each reason to refuse a start.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_member::{Member, MemberConfig, StartError, StopReason};
use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest};
use quorate_runtime::Rt;
use quorate_runtime_tokio::TokioRuntime;
use quorate_store::Response;
use quorate_types::{Error, Revision};

/// Runs `test` on the real runtime, with a temporary directory.
fn in_new_dir<F: Future<Output = ()>>(test: impl FnOnce(Rt, PathBuf) -> F) {
    let dir = tempfile::tempdir().unwrap();
    TokioRuntime::run(1, |rt| test(rt, dir.path().to_path_buf()));
}

fn config(dir: &Path) -> MemberConfig {
    MemberConfig::single("m1", &dir.join("m1.etcd"), "http://127.0.0.1:2380", "http://127.0.0.1:2379")
}

fn put(key: &'static str, value: &'static str) -> InternalRaftRequest {
    let put = PutRequest {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::from_static(value.as_bytes()),
        ..PutRequest::default()
    };
    InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() }
}

async fn start(rt: &Rt, config: MemberConfig) -> Result<Member, StartError> {
    let member = Member::start(rt.clone(), config).await?;
    member.ready().await;
    Ok(member)
}

async fn stop(member: &Member) {
    member.stop();
    assert_eq!(member.stopped().await, StopReason::Asked);
}

async fn count(member: &Member) -> i64 {
    member.linearize().await.unwrap();
    let all = RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        count_only: true,
        ..RangeRequest::default()
    };
    member.view().range(&all).unwrap().count
}

/// Starts a member that must be refused. Returns the error's text.
async fn refusal(rt: &Rt, config: MemberConfig) -> String {
    match Member::start(rt.clone(), config).await {
        Ok(_) => panic!("started where it must refuse"),
        Err(error) => error.to_string(),
    }
}

#[test]
fn keys_and_ids_are_the_same_after_a_restart() {
    in_new_dir(|rt, path| async move {
        let member = start(&rt, config(&path)).await.unwrap();
        let response = member.propose(Box::new(put("a", "1"))).await.unwrap();
        let Response::Put(response) = response else { panic!("a put gets a put response") };
        assert_eq!(response.header.unwrap().revision, 2);
        member.propose(Box::new(put("b", "2"))).await.unwrap();
        let ids = (member.id(), member.cluster_id());
        assert_eq!(count(&member).await, 2);
        stop(&member).await;
        assert_eq!(member.propose(Box::new(put("c", "3"))).await, Err(Error::Stopped));
        drop(member);

        // A restart ignores the flags about bootstrapping.
        let other = MemberConfig { name: "other".to_owned(), ..config(&path) };
        let member = start(&rt, other).await.unwrap();
        assert_eq!((member.id(), member.cluster_id()), ids);
        assert_eq!(count(&member).await, 2);
        assert_eq!(member.view().revision(), Revision(3));
        assert_eq!(member.view().members()[0].name, "other");
        assert_eq!(member.view().cluster_version(), Some("3.7.0"));
        stop(&member).await;
    });
}

#[test]
fn a_member_stops_before_an_unsupported_entry_at_every_start() {
    in_new_dir(|rt, path| async move {
        let member = start(&rt, config(&path)).await.unwrap();
        // The three become one batch, because no other task runs between them.
        // The second is like a request of a later version: parsing drops its unknown field.
        let (before, unknown, after) = quorate_runtime::join!(
            member.propose(Box::new(put("before", "1"))),
            member.propose(Box::new(InternalRaftRequest::default())),
            member.propose(Box::new(put("after", "1")))
        );
        assert!(before.is_ok());
        assert_eq!((unknown, after), (Err(Error::Stopped), Err(Error::Stopped)));
        let view = member.view();
        let seen = |key: &'static str| {
            let asked = RangeRequest { key: Bytes::from_static(key.as_bytes()), ..RangeRequest::default() };
            view.range(&asked).unwrap().count
        };
        assert_eq!((seen("before"), seen("after")), (1, 0));
        let index = view.applied().0.next();
        let is_told = |reason: &StopReason| {
            let StopReason::Failed(text) = reason else { panic!("{reason:?}") };
            assert!(text.starts_with(&format!("entry {index} of the log is a request of an unknown kind")), "{text}");
            assert!(text.contains("remove this member from the cluster"), "{text}");
        };
        is_told(&member.stopped().await);
        drop((view, member));

        for _ in 0..2 {
            let member = Member::start(rt.clone(), config(&path)).await.unwrap();
            is_told(&member.stopped().await);
            assert_eq!(member.view().applied().0.next(), index);
            drop(member);
        }
    });
}

#[test]
fn the_log_begins_with_the_entries_that_etcd_writes() {
    in_new_dir(|rt, path| async move {
        let member = start(&rt, config(&path)).await.unwrap();
        stop(&member).await;
        let log = quorate_raft::wal::read_all(&rt, &config(&path).wal_path()).unwrap();
        assert_eq!(log.metadata.node_id, Some(member.id().0));
        assert_eq!(log.metadata.cluster_id, Some(member.cluster_id().0));
        let positions: Vec<_> =
            log.entries.iter().map(|entry| (entry.index(), entry.term(), entry.r#type() as i32)).collect();
        assert_eq!(positions, [(1, 1, 1), (2, 2, 0), (3, 2, 0), (4, 2, 0)]);
        let bootstrap = String::from_utf8_lossy(log.entries[0].data()).into_owned();
        assert!(
            bootstrap
                .contains(&format!(r#"{{"id":{},"peerURLs":["http://127.0.0.1:2380"],"name":"m1"}}"#, member.id().0)),
            "{bootstrap}"
        );
    });
}

#[test]
fn a_directory_serves_one_member_at_a_time() {
    in_new_dir(|rt, path| async move {
        let member = start(&rt, config(&path)).await.unwrap();
        assert!(refusal(&rt, config(&path)).await.contains("is locked by another process"));
        assert_eq!(count(&member).await, 0);
        stop(&member).await;
    });
}

#[test]
fn etcds_directory_is_refused_and_untouched() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_path_buf();
    let snap = config(&path).snap_dir();
    fs::create_dir_all(&snap).unwrap();
    let mut page = vec![0; 4096];
    page[16..20].copy_from_slice(&0xED0C_DAED_u32.to_le_bytes());
    fs::write(snap.join("db"), &page).unwrap();
    let tree = || {
        let mut names: Vec<_> =
            fs::read_dir(config(&path).data_dir).unwrap().map(|entry| entry.unwrap().path()).collect();
        names.sort();
        (names, fs::read(snap.join("db")).unwrap())
    };
    let before = tree();
    TokioRuntime::run(1, |rt| {
        let path = path.clone();
        async move {
            let text = refusal(&rt, config(&path)).await;
            assert!(text.contains("belongs to etcd") && text.contains("make-mirror"), "{text}");
        }
    });
    assert_eq!(tree(), before);
}

#[test]
fn a_directory_with_only_the_log_or_only_the_database_is_refused() {
    in_new_dir(|rt, path| async move {
        let member = start(&rt, config(&path)).await.unwrap();
        member.propose(Box::new(put("a", "1"))).await.unwrap();
        stop(&member).await;
        drop(member);
        let (database, aside) = (config(&path).database_path(), path.join("aside"));
        fs::rename(&database, &aside).unwrap();
        assert!(refusal(&rt, config(&path)).await.contains("is missing"));
        assert!(!database.exists());
        fs::rename(&aside, &database).unwrap();
        let wal = config(&path).wal_path();
        fs::rename(&wal, &aside).unwrap();
        assert!(refusal(&rt, config(&path)).await.contains("is missing"));
        fs::rename(&aside, &wal).unwrap();
        let member = start(&rt, config(&path)).await.unwrap();
        assert_eq!(count(&member).await, 1);
        stop(&member).await;
    });
}

#[test]
fn an_interrupted_bootstrap_is_finished_by_the_next_start() {
    in_new_dir(|rt, path| async move {
        let member = start(&rt, config(&path)).await.unwrap();
        stop(&member).await;
        let ids = (member.id(), member.cluster_id());
        drop(member);
        // There is an empty database and no log, because the process was killed between creating the two.
        let fresh = path.join("fresh");
        let halfway = config(&fresh);
        fs::create_dir_all(halfway.snap_dir()).unwrap();
        drop(
            quorate_store::Store::create(&rt, &halfway.database_path(), quorate_store::StoreOptions::default())
                .unwrap(),
        );
        let member = start(&rt, halfway).await.unwrap();
        assert_eq!((member.id(), member.cluster_id()), ids);
        stop(&member).await;
    });
}

#[test]
fn unfinished_snapshots_are_removed_by_the_next_start() {
    in_new_dir(|rt, path| async move {
        let member = start(&rt, config(&path)).await.unwrap();
        member.propose(Box::new(put("a", "1"))).await.unwrap();
        stop(&member).await;
        drop(member);
        let snap = config(&path).snap_dir();
        let left = ["0000000000000007-0.snap.db", "0000000000000007-0.snap.db.tmp", "incoming-0000000000000007.redb"];
        for name in left {
            fs::write(snap.join(name), b"a part of it").unwrap();
        }
        let member = start(&rt, config(&path)).await.unwrap();
        assert_eq!(left.map(|name| snap.join(name).exists()), [false; 3]);
        assert_eq!(count(&member).await, 1);
        stop(&member).await;
    });
}

#[test]
fn flags_that_contradict_each_other_are_refused_in_etcds_words() {
    in_new_dir(|rt, path| async move {
        let stranger = MemberConfig { name: "m9".to_owned(), ..config(&path) };
        assert_eq!(
            refusal(&rt, stranger).await,
            "couldn't find local name \"m9\" in the initial cluster configuration"
        );
        let elsewhere = MemberConfig { advertise_peer_urls: vec!["http://127.0.0.1:9".to_owned()], ..config(&path) };
        assert!(refusal(&rt, elsewhere).await.starts_with(
            "--initial-cluster has m1=http://127.0.0.1:2380 but missing from --initial-advertise-peer-urls="
        ));
        assert!(!config(&path).data_dir.exists(), "a refused start creates nothing");
    });
}

#[test]
fn a_request_that_is_too_large_changes_nothing() {
    in_new_dir(|rt, path| async move {
        let member = start(&rt, MemberConfig { max_request_bytes: 64, ..config(&path) }).await.unwrap();
        let before = member.raft_status().committed;
        let mut large = put("a", "1");
        large.put.as_mut().unwrap().value = Bytes::from(vec![0; 100]);
        assert_eq!(member.propose(Box::new(large)).await, Err(Error::RequestTooLarge));
        assert_eq!(member.raft_status().committed, before);
        stop(&member).await;
    });
}

#[test]
fn old_log_entries_are_deleted_once_the_database_has_them() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_path_buf();
    let small = MemberConfig {
        snapshot_count: 10,
        snapshot_catchup_entries: 3,
        wal_segment_bytes: 4096,
        flush_interval: std::time::Duration::from_millis(1),
        quiet_flush_interval: std::time::Duration::ZERO,
        ..config(&path)
    };
    TokioRuntime::run(1, |rt| async move {
        let member = start(&rt, small.clone()).await.unwrap();
        // The member may remove a segment between the listing and the read.
        let read_log = || (0..5).find_map(|_| quorate_raft::wal::read_all(&rt, &small.wal_path()).ok()).unwrap();
        let mut puts = 0;
        // The number of puts in one flush depends on the disk.
        while read_log().entries[0].index() == 1 {
            assert!(puts < 20_000, "the first segment should be gone by now");
            for _ in 0..50 {
                member.propose(Box::new(put("a", "1"))).await.unwrap();
            }
            puts += 50;
        }
        stop(&member).await;
        drop(member);
        let log = read_log();
        let snapshot_index = log.snapshots.iter().filter_map(|record| record.index).max().unwrap();
        assert!(
            snapshot_index >= log.entries[0].index(),
            "entries behind the snapshot record {snapshot_index} are gone"
        );
        let member = start(&rt, small).await.unwrap();
        assert_eq!(member.view().revision(), Revision(1 + puts));
        stop(&member).await;
    });
}

#[test]
fn the_scrub_of_the_log_finds_each_flipped_bit_in_a_record_type() {
    let dir = tempfile::tempdir().unwrap();
    let config = MemberConfig { wal_segment_bytes: 4096, ..config(dir.path()) };
    TokioRuntime::run(1, |rt| async move {
        let member = start(&rt, config.clone()).await.unwrap();
        member.propose(Box::new(put("a", "1"))).await.unwrap();
        member.stop();
        member.stopped().await;
        let path = config.wal_path().join("0000000000000000-0000000000000000.wal");
        let (bytes, mut at) = (quorate_runtime::disk::read_file(&*rt, &path).unwrap(), 0);
        let file = rt.open(&path, quorate_runtime::disk::OpenMode::ReadWrite).unwrap();
        // A frame is a length, the tag of the type, and the type.
        while let len_bytes @ 1.. = usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]])) {
            for flip in [1, 2, 4, 0] {
                file.write_all_at(&[bytes[at + 9] ^ flip], at as u64 + 9).unwrap();
                let verified = quorate_raft::wal::verify_records(&rt, &config.wal_path(), drop);
                assert_eq!(matches!(verified, Ok(None)), flip == 0, "type {} ^ {flip} at {at}", bytes[at + 9]);
            }
            at += 8 + len_bytes.next_multiple_of(8);
        }
        assert!(at > 200, "the log has records");
    });
}
