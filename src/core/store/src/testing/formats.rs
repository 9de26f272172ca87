//! Databases of all versions of the format, as earlier programs have left them. Every later program must open them with
//! all their content.
//!
//! The files in `fixtures` are compressed databases. When a format is added, this test writes its file with
//! `UPDATE_GOLDENFILES=1`. It never replaces an existing one.

use std::io::{Read as _, Write as _};
use std::path::Path;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::disk::Disk as _;
use quorate_types::lineage::Lineage;
use quorate_types::{Error, Revision};

use super::disk::{MemoryDisk, Rng};
use super::large_rows::{verified, with_large_rows};
use super::snapshots::{filled, put_file, with_users};
use super::v2::with_v2_keys;
use super::{FILE, TestBench};
use crate::{AuthInfo, Comparison, StateHashes, Store, StoreOptions};

/// The database of a bench after all its jobs.
fn file_of(mut bench: TestBench) -> Vec<u8> {
    bench.run_jobs().expect("a healthy disk");
    let TestBench { disk, store, .. } = bench;
    drop(store);
    disk.contents(Path::new(FILE))
}

/// Opens the fixture of a format. `today` makes the same content with today's program, for a new format.
#[expect(clippy::disallowed_methods, reason = "fixtures are real files")]
fn open(format: impl std::fmt::Display, today: fn() -> TestBench) -> Store {
    let path = format!("fixtures/format-{format}.redb.gz");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() && !Path::new(&path).exists() {
        let mut packed = GzEncoder::new(Vec::new(), Compression::best());
        packed.write_all(&file_of(today())).unwrap();
        std::fs::write(&path, packed.finish().unwrap()).unwrap();
    }
    bench_on(&path).store
}

#[expect(clippy::disallowed_methods, reason = "fixtures are real files")]
fn bench_on(path: &str) -> TestBench {
    let mut file = Vec::new();
    GzDecoder::new(&std::fs::read(path).unwrap()[..]).read_to_end(&mut file).unwrap();
    let disk = MemoryDisk::default();
    put_file(&disk, FILE, file);
    disk.sync_dir(Path::new("member/snap")).unwrap();
    let store =
        Store::open_on(&disk, Path::new(FILE), StoreOptions::default()).expect("a database of an earlier version");
    TestBench { disk, options: StoreOptions::default(), store, now: MonoTime::from_nanos(1) }
}

#[test]
fn a_database_of_format_1_opens_whole() {
    let store = open(1, filled);
    let view = store.reader().view();
    let state = view.replicated();
    assert_eq!((state.revision, state.compact_revision, state.key_count), (Revision(5), Revision(3), 1));
    assert_eq!((state.members.len(), state.removed.len(), state.alarms.len(), state.leases.len()), (1, 1, 1, 1));
    assert_eq!(state.cluster_version.as_deref(), Some("3.7.0"));
    assert_eq!(view.hash_kv(Revision(0)).unwrap().hash, 1_468_967_122);
    assert!(!view.auth().was_used());
}

#[test]
fn a_database_of_format_2_opens_whole() {
    let store = open(2, with_users);
    let view = store.reader().view();
    assert_eq!(view.hash_kv(Revision(0)).unwrap().hash, 1_468_967_122);
    let auth = view.auth();
    assert_eq!((auth.is_enabled(), auth.revision(), auth.users().size(), auth.roles().size()), (true, 7, 2, 1));
    assert_eq!(auth.password_hash("alice"), Ok(&b"hash of alice"[..]));
    let alice = AuthInfo { username: "alice".into(), revision: 7 };
    assert_eq!(auth.check_write(&alice, b"b"), Ok(()));
    assert_eq!(auth.check_write(&alice, b"c"), Err(Error::PermissionDenied));
}

#[test]
fn a_database_of_format_3_opens_whole() {
    let store = open(3, with_v2_keys);
    let state = store.replicated();
    assert_eq!(state.v2, with_v2_keys().store.replicated().v2);
    assert_eq!(state.members.len(), 1);
    assert_eq!(store.reader().view().v2_key_count(), Some(9));
}

#[test]
fn a_database_of_format_4_opens_whole() {
    let (store, today) = (open(4, with_large_rows), with_large_rows());
    let view = store.reader().view();
    assert_eq!(view.hash_kv(Revision(0)).unwrap(), today.store.reader().view().hash_kv(Revision(0)).unwrap());
    assert_eq!(view.replicated(), today.store.replicated());
    assert_eq!(view.key_count(), 24);
}

#[test]
fn a_database_of_format_4_1_opens_whole() {
    let today = || {
        let mut bench = with_large_rows();
        bench.apply(crate::Command::Empty);
        bench.store.note_request(77);
        bench
    };
    let store = open("4.1", today);
    assert_eq!(store.last_request(), Some((store.applied().0, 77)));
    assert_eq!(store.replicated(), today().store.replicated());
}

#[test]
fn a_database_of_format_4_2_opens_whole() {
    let store = open("4.2", super::damage::with_a_lease_and_events);
    assert_eq!(store.replicated(), super::damage::with_a_lease_and_events().store.replicated());
    assert_eq!(store.replicated().leases.len(), 1);
}

#[test]
fn a_database_of_format_4_3_opens_whole() {
    let today = || {
        let mut bench = with_large_rows();
        bench.run_jobs().unwrap();
        bench.store.note_lineage(Lineage::decode("7.1.7.0.0,2.4.5.5.7").unwrap());
        let hashes = [(1, StateHashes { keys: (5, -1, 6), rest: Some(7) })].into();
        assert!(bench.store.note_comparison(Comparison { index: bench.store.applied().0.0, hashes }));
        bench
    };
    let store = open("4.3", today);
    assert_eq!(store.notes(), today().store.notes());
    assert_eq!(store.replicated(), today().store.replicated());
}

/// Version 0.1.0 has written this file, and has told its hash.
#[test]
fn large_rows_of_an_older_format_are_carried_over_whenever_the_power_fails() {
    let hash = |bench: &TestBench| bench.store.reader().view().hash_kv(Revision(0)).unwrap().hash;
    for operations in (0..).step_by(13) {
        let mut bench = bench_on("fixtures/format-1-large-rows.redb.gz");
        let before_bytes = bench.store.file_bytes();
        bench.disk.fail_after(operations);
        // A trim that fails returns no error.
        let has_ended = bench.run_jobs().is_ok() && bench.disk.sync_dir(Path::new("member/snap")).is_ok();
        let after_bytes = bench.store.file_bytes();
        let TestBench { disk, options, store, now } = bench;
        drop(store);
        disk.power_cycle(&mut Rng(operations));
        let store = Store::open_on(&disk, Path::new(FILE), options.clone()).unwrap();
        let mut bench = TestBench { disk, options, store, now };
        assert_eq!(hash(&bench), 2_363_189_612, "after {operations} operations");
        bench.run_jobs().unwrap();
        let bench = verified(bench);
        assert_eq!(hash(&bench), 2_363_189_612, "after {operations} operations");
        if has_ended {
            assert!(operations > 50 && after_bytes < before_bytes / 2, "{after_bytes} of {before_bytes}");
            return assert_eq!(bench.store.next_job_at(), None);
        }
    }
}
