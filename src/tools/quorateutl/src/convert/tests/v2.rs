//! Converts the data directory of an etcd that has keys of the v2 API.

use std::fs;
use std::path::{Path, PathBuf};

use prost::Message as _;
use quorate_member::MemberConfig;
use quorate_member::offline::{FORCING_NEW_CLUSTER, StoppedMember};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::Rt;
use quorate_store::Store;
use quorate_store::v2::Node;

use super::super::to_v3;
use super::{convert, convert_to, options};
use crate::directory::stopped::Owner;
use crate::disks::overlay;
use crate::failure::Outcome;
use crate::testing::{MemberHistory, copy_dir, files_in, run, write_member};

const FILES: [(&str, &str); 6] = [
    ("/app/0", "value 8"),
    ("/app/1", "value 9"),
    ("/app/2", "swapped"),
    ("/app/3", "value 11"),
    ("/leased", "x"),
    ("/quo\"te/_hidden", "\"<&>\\ é"),
];

/// The last index of the v2 store in the fixture, as etcd reported it.
const INDEX: u64 = 21;

const SNAPSHOTS: [&str; 2] = ["0000000000000002-000000000000000b.snap", "0000000000000002-0000000000000016.snap"];

/// The data directory of an etcd 3.4 that was killed.
fn etcd() -> tempfile::TempDir {
    fixture("etcd-3.4")
}

fn fixture(name: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    copy_dir(&PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name), dir.path());
    dir
}

fn snap(dir: &Path) -> PathBuf {
    dir.join("member/snap")
}

fn log(dir: &Path) -> PathBuf {
    dir.join("member/wal/0000000000000000-0000000000000000.wal")
}

/// Removes what an etcd 2 does not have: the database, and the padding of records.
fn make_etcd_2(dir: &Path) {
    fs::remove_file(snap(dir).join("db")).unwrap();
    let (old, mut new, mut at) = (fs::read(log(dir)).unwrap(), Vec::new(), 0);
    while let Some(field) = old.get(at..at + 8).map(|field| u64::from_le_bytes(field.try_into().unwrap()))
        && field != 0
    {
        let (length, padding) = ((field & (u64::MAX >> 8)) as usize, (field >> 56 & 7) as usize);
        new.extend((length as u64).to_le_bytes());
        new.extend(&old[at + 8..at + 8 + length]);
        at += 8 + length + padding;
    }
    fs::write(log(dir), new).unwrap();
}

async fn convert_keys(rt: &Rt, dir: &Path, to_v3: bool) -> Outcome<Vec<String>> {
    let said = std::cell::RefCell::new(Vec::new());
    let options = super::ConvertOptions { to_v3, ..options(dir, None, Owner::Quorate) };
    convert(rt, &options, &|line| {
        said.borrow_mut().push(line);
        Ok(())
    })
    .await?;
    Ok(said.into_inner())
}

/// The state after the last entry of the log.
fn last_state(rt: &Rt, dir: &Path) -> Store {
    let config = MemberConfig::single("", dir, "", "");
    let StoppedMember { mut store, entries, .. } = StoppedMember::open(&overlay::read_only(rt), &config).unwrap();
    let applied = store.applied().0.0;
    for entry in entries.iter().filter(|entry| entry.index() > applied) {
        to_v3::apply(&mut store, entry).unwrap();
    }
    store.publish();
    store
}

/// All files with their values, and the seconds until one of them expires.
fn v2_files(store: &Store) -> (Vec<(String, String)>, i64) {
    let (view, now) = (store.reader().view(), store.reader().v2_time().last);
    let (mut files, mut ttl_secs) = (Vec::new(), 0);
    let mut visit = |node: &Node| {
        if let Some(value) = &node.value {
            files.push((node.key.strip_prefix("/1").unwrap().to_owned(), value.clone()));
            ttl_secs += node.ttl_secs;
        }
    };
    // A hidden key is not in any list.
    for path in ["/1/app", "/1/leased", "/1/quo\"te/_hidden"] {
        let event = view.v2_get(path, true, now).unwrap();
        match &event.node.nodes {
            Some(nodes) => nodes.iter().for_each(&mut visit),
            None => visit(&event.node),
        }
    }
    (files, ttl_secs)
}

fn expected() -> Vec<(String, String)> {
    FILES.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec()
}

#[test]
fn a_conversion_keeps_the_keys_of_the_v2_api() {
    run(|rt| async move {
        for is_etcd_2 in [false, true] {
            let dir = etcd();
            if is_etcd_2 {
                make_etcd_2(dir.path());
            }
            let said = convert_keys(&rt, dir.path(), false).await.unwrap();
            assert!(said.iter().any(|line| line.contains("files and directories of the v2 API")), "{said:?}");
            let store = last_state(&rt, dir.path());
            let (files, ttl_secs) = v2_files(&store);
            assert!(files == expected() && (2_990..=3_000).contains(&ttl_secs), "{files:?} {ttl_secs}");
            let view = store.reader().view();
            assert_eq!((view.v2_index(), view.members().len()), (INDEX, 1));
        }
    });
}

#[test]
fn a_v2_store_that_only_the_log_uses_keeps_its_index_both_ways() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path().join("data");
    run(|rt| async move {
        let history = MemberHistory { cluster_version: "3.5.0", ends_with_v2: true, ..MemberHistory::default() };
        write_member(&rt, &dir, history).await;
        let before = last_state(&rt, &dir).v2_index();
        for to in [Owner::Etcd, Owner::Quorate] {
            convert_to(&rt, &dir, to).await.unwrap();
        }
        let stopped = StoppedMember::open(&overlay::read_only(&rt), &MemberConfig::single("", &dir, "", "")).unwrap();
        assert_eq!(stopped.store.reader().view().v2_key_count(), None);
        drop(stopped);
        assert_eq!(last_state(&rt, &dir).v2_index(), before);
    });
}

#[test]
fn keys_of_the_v2_api_become_keys_of_the_v3_api() {
    run(|rt| async move {
        for is_etcd_2 in [false, true] {
            let dir = etcd();
            if is_etcd_2 {
                make_etcd_2(dir.path());
            }
            convert_keys(&rt, dir.path(), true).await.unwrap();
            let store = last_state(&rt, dir.path());
            let view = store.reader().view();
            let all = RangeRequest { key: [0][..].into(), range_end: [0][..].into(), ..RangeRequest::default() };
            let found = view.range(&all).unwrap().kvs.into_iter();
            let found: Vec<_> = found.map(|kv| KeyValue::decode(kv).unwrap()).collect();
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            let files: Vec<_> = found.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect();
            assert_eq!((files, view.v2_key_count()), (expected(), None));
            let leases = view.leases();
            let [(lease, grant)] = &leases[..] else { panic!("{leases:?}") };
            let leased: Vec<_> = found.iter().filter(|kv| kv.lease == lease.0).map(|kv| text(&kv.key)).collect();
            assert_eq!(leased, ["/leased"]);
            assert!((2_990..=3_000).contains(&grant.ttl_secs), "{grant:?}");
            assert!(!dir.path().join("member").join(FORCING_NEW_CLUSTER).exists());
        }
    });
}

#[test]
fn a_copy_that_etcdctl_backup_made_is_converted() {
    run(|rt| async move {
        let dir = fixture("etcd-3.4-backup");
        convert_keys(&rt, dir.path(), false).await.unwrap();
        let store = last_state(&rt, dir.path());
        assert_eq!((v2_files(&store).0, store.v2_index()), (expected(), INDEX));

        // The copy has new ids, so the members in it are others.
        let dir = fixture("etcd-3.4-backup");
        let said = convert_keys(&rt, dir.path(), true).await.unwrap();
        assert!(said.last().unwrap().contains("with `quorate --force-new-cluster`"), "{said:?}");
        assert!(dir.path().join("member").join(FORCING_NEW_CLUSTER).exists());
        assert_eq!(last_state(&rt, dir.path()).reader().view().key_count(), expected().len() as u64);
    });
}

#[test]
fn a_damaged_snapshot_does_no_harm_as_long_as_the_log_has_all_entries() {
    run(|rt| async move {
        let dir = etcd();
        for snapshot in SNAPSHOTS.iter().rev() {
            let path = snap(dir.path()).join(snapshot);
            let whole = fs::read(&path).unwrap();
            fs::write(&path, &whole[..whole.len() / 2]).unwrap();
            let copy = tempfile::tempdir().unwrap();
            copy_dir(dir.path(), copy.path());
            convert_keys(&rt, copy.path(), false).await.unwrap();
            let store = last_state(&rt, copy.path());
            assert_eq!((v2_files(&store).0, store.v2_index()), (expected(), INDEX));
        }
    });
}

#[test]
fn missing_parts_are_named_and_nothing_is_changed() {
    run(|rt| async move {
        let case = async |what: &str, to_v3: bool, damage: &dyn Fn(&Path)| {
            let dir = etcd();
            damage(dir.path());
            let before = files_in(dir.path());
            let failure = convert_keys(&rt, dir.path(), to_v3).await.unwrap_err();
            assert!(failure.what.contains(what) && failure.advice.is_some(), "{what}: {failure:?}");
            assert_eq!(files_in(dir.path()), before, "{what}");
        };
        let purged = |dir: &Path| {
            // Only the name says with which entry a file begins.
            fs::rename(log(dir), log(dir).with_file_name("0000000000000001-0000000000000005.wal")).unwrap();
            SNAPSHOTS.iter().for_each(|snapshot| fs::write(snap(dir).join(snapshot), "torn").unwrap());
        };
        case("has no intact snapshot", false, &purged).await;
        case("has no intact snapshot", false, &|dir| {
            purged(dir);
            fs::remove_file(snap(dir).join("db")).unwrap();
        })
        .await;
        case("has no log", false, &|dir| fs::remove_file(log(dir)).unwrap()).await;
        case("has no log", false, &|dir| {
            fs::remove_file(log(dir)).unwrap();
            fs::remove_file(snap(dir).join("db")).unwrap();
        })
        .await;
        case("no such file or directory", false, &|dir| fs::remove_dir_all(dir.join("member")).unwrap()).await;
    });
}
