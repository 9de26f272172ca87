//! Exports views as snapshots, imports them into other stores, and compares the responses.

use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use prost::Message as _;
use quorate_bolt::{Planner, Reader, Writer};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::*;
use quorate_proto::membershippb;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::raftpb::{ConfChange, ConfState, SnapshotMetadata};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::disk::{Disk, OpenMode};
use quorate_types::{Error, LogIndex, Revision, Term};

use super::disk::{MemoryDisk, Rng};
use super::histories::request;
use super::{FILE, TestBench, entry};
use crate::snapshot::import_on;
use crate::{
    AuthInfo, Command, HashKv, ImportOutcome, ReadError, SnapshotExport, Store, StoreError, StoreOptions, View,
};

const SNAPSHOT: &str = "member/snap/0000000000000007.snap.db";
const COPY: &str = "member/snap/copy";

fn options() -> StoreOptions {
    StoreOptions { compaction_batch_rows: 2, ..StoreOptions::default() }
}

/// The exported file of a view.
pub(super) fn exported(view: &View) -> Vec<u8> {
    file_from(view.snapshot().expect("an undamaged store"), view)
}

/// The file of an export of `view`.
pub(super) fn file_from(mut export: SnapshotExport, view: &View) -> Vec<u8> {
    assert_eq!((export.index(), export.term()), view.applied());
    assert_eq!(export.conf_state(), view.conf_state());
    let mut file = Vec::new();
    while let Some(chunk) = export.next_chunk().expect("an undamaged store") {
        file.extend_from_slice(&chunk);
    }
    assert_eq!(file.len() as u64, export.len_bytes());
    assert!(export.next_chunk().expect("an end is an end").is_none());
    file
}

pub(super) fn put_file(disk: &MemoryDisk, path: &str, contents: Vec<u8>) {
    disk.open(Path::new(path), OpenMode::OpenOrCreate).expect("a healthy disk");
    disk.set_contents(Path::new(path), contents);
}

pub(super) fn import(disk: &MemoryDisk, file: Vec<u8>) -> Result<(ImportOutcome, Store), StoreError> {
    put_file(disk, SNAPSHOT, file);
    let imported = import_on(disk, Path::new(SNAPSHOT), Path::new(COPY), None, &options())?;
    Ok((imported, Store::open_on(disk, Path::new(COPY), options())?))
}

/// A new store with the snapshot of a view.
pub(super) fn copy_of(view: &View, options: StoreOptions, now: MonoTime) -> TestBench {
    bench_of(exported(view), options, now)
}

/// A new store with the content of a snapshot file.
pub(super) fn bench_of(file: Vec<u8>, options: StoreOptions, now: MonoTime) -> TestBench {
    let disk = MemoryDisk::default();
    drop(import(&disk, file).expect("a snapshot that can be read"));
    disk.rename(Path::new(COPY), Path::new(FILE)).expect("a healthy disk");
    let store = Store::open_on(&disk, Path::new(FILE), options.clone()).expect("a whole file");
    TestBench { disk, options, store, now }
}

fn everything(revision: i64) -> RangeRequest {
    RangeRequest { key: vec![0].into(), range_end: vec![0].into(), revision, ..RangeRequest::default() }
}

fn hash(view: &View, revision: i64) -> Result<HashKv, quorate_types::Error> {
    view.hash_kv(Revision(revision)).map_err(|error| match error {
        ReadError::Refused(error) => error,
        ReadError::Damaged(error) | ReadError::Closed(error) => panic!("{error}"),
    })
}

/// Compares all responses of two views, except the hashes that compactions have left.
fn check_alike(copy: &View, original: &View) {
    assert_eq!(copy.applied(), original.applied());
    assert_eq!(copy.revision(), original.revision());
    assert_eq!(copy.compact_revision(), original.compact_revision());
    assert_eq!(copy.leases(), original.leases());
    assert_eq!(copy.alarms(), original.alarms());
    assert_eq!(copy.members(), original.members());
    assert_eq!(copy.removed(), original.removed());
    assert_eq!(copy.cluster_version(), original.cluster_version());
    assert_eq!(copy.downgrade_target(), original.downgrade_target());
    assert_eq!(copy.membership_v2_json(), original.membership_v2_json());
    assert_eq!(copy.conf_state().voters, original.conf_state().voters);
    assert_eq!(copy.conf_state().learners, original.conf_state().learners);
    let first = original.compact_revision().0.max(1);
    for revision in first..=original.revision().0 {
        let range = |view: &View| view.range(&everything(revision)).expect("a kept revision");
        assert_eq!(range(copy), range(original), "revision {revision}");
        let hashes = [copy, original].map(|view| hash(view, revision).expect("a kept revision"));
        if hashes.iter().all(|hash| hash.compact_revision == original.compact_revision()) {
            assert_eq!(hashes[0], hashes[1], "revision {revision}");
        }
    }
}

/// One step of a history.
#[derive(Clone, Debug)]
enum SnapshotStep {
    Request(Box<InternalRaftRequest>),
    AddMember(u64),
    RemoveMember(u64),
    Jobs,
    OneJob,
}

fn step() -> impl Strategy<Value = SnapshotStep> {
    let small = prop_oneof![
        (1..3i32, 1..5u64, 1..3i32).prop_map(|(action, member_id, alarm)| InternalRaftRequest {
            // Unknown kinds of alarms, because an active NOSPACE or CORRUPT alarm would refuse most other requests. The
            // order of these large ids differs from that of their encoded form.
            alarm: Some(AlarmRequest {
                action: if alarm == 2 { 2 } else { action },
                member_id: member_id << 60,
                alarm: 7 + alarm
            }),
            ..InternalRaftRequest::default()
        }),
        (1..4i64, 1..100i64).prop_map(|(id, remaining_ttl)| InternalRaftRequest {
            lease_checkpoint: Some(LeaseCheckpointRequest { checkpoints: vec![LeaseCheckpoint { id, remaining_ttl }] }),
            ..InternalRaftRequest::default()
        }),
        prop_oneof![Just("3.6.0"), Just("3.7.0")].prop_map(|version| InternalRaftRequest {
            cluster_version_set: Some(membershippb::ClusterVersionSetRequest { ver: version.into() }),
            ..InternalRaftRequest::default()
        }),
    ];
    prop_oneof![
        30 => request().prop_map(SnapshotStep::Request),
        3 => small.prop_map(|request| SnapshotStep::Request(Box::new(request))),
        1 => (1..200u64).prop_map(SnapshotStep::AddMember),
        1 => (1..200u64).prop_map(SnapshotStep::RemoveMember),
        1 => Just(SnapshotStep::Jobs),
        4 => Just(SnapshotStep::OneJob),
    ]
}

fn run(bench: &mut TestBench, step: SnapshotStep) {
    let conf_change = |kind, id: u64| {
        let context = format!(r#"{{"id":{id},"peerURLs":["http://m{id}:2380"],"name":"m{id}"}}"#);
        ConfChange { r#type: Some(kind), node_id: Some(id), context: Some(context.into()), ..ConfChange::default() }
    };
    let change = match step {
        SnapshotStep::Request(request) => {
            bench.apply(Command::Request(request));
            return;
        }
        SnapshotStep::Jobs => {
            bench.run_jobs().expect("a healthy disk");
            return;
        }
        SnapshotStep::OneJob => {
            if let Some(at) = bench.store.next_job_at() {
                bench.now = bench.now.max(at);
                if let Some(job) = bench.store.take_job(bench.now) {
                    bench.store.finish_job(job.run(&bench.disk), bench.now).expect("a healthy disk");
                }
            }
            return;
        }
        SnapshotStep::AddMember(id) => conf_change(0, id),
        SnapshotStep::RemoveMember(id) => conf_change(1, id),
    };
    let mut conf_state = ConfState { auto_leave: Some(false), ..ConfState::clone(&bench.store.conf_state()) };
    if let Err(error) = bench.store.check_conf_change(&change) {
        bench.apply(Command::RefusedConfChange(error));
        return;
    }
    match change.r#type {
        Some(0) => conf_state.voters.push(change.node_id()),
        _ => conf_state.voters.retain(|id| *id != change.node_id()),
    }
    bench.apply(Command::ConfChange { change, conf_state });
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64, rng_seed: RngSeed::Fixed(8), failure_persistence: None, max_shrink_iters: 2000, ..Default::default()
    })]
    #[test]
    fn an_imported_snapshot_gives_the_same_responses_as_the_original(
        before in prop::collection::vec(step(), 1..60),
        meanwhile in prop::collection::vec(step(), 0..20),
        after in prop::collection::vec(request(), 0..20),
    ) {
        let mut bench = TestBench::new(options());
        before.into_iter().for_each(|step| run(&mut bench, step));
        let view = bench.store.reader().view();
        let file = exported(&view);

        // A view never changes, so its snapshot does not change either. An export that has begun also continues with
        // the old state.
        let mut begun = view.snapshot().expect("an undamaged store");
        let first = begun.next_chunk().expect("an undamaged store");
        meanwhile.into_iter().for_each(|step| run(&mut bench, step));
        let rest = std::iter::from_fn(|| begun.next_chunk().expect("an undamaged store"));
        let chunks: Vec<Bytes> = first.into_iter().chain(rest).collect();
        prop_assert!(chunks.concat() == file);
        prop_assert!(exported(&view) == file);

        let disk = MemoryDisk::default();
        let (imported, store) = import(&disk, file.clone()).expect("a valid snapshot");
        prop_assert_eq!((imported.index, imported.term), view.applied());
        prop_assert_eq!(imported.revision, view.revision());
        prop_assert_eq!(&imported.conf_state, &*store.conf_state());
        check_alike(&store.reader().view(), &view);
        prop_assert!(exported(&store.reader().view()) == file, "the snapshot of the copy is another one");

        // Both stores must also apply later entries equally, and finish the same compactions.
        let mut original = {
            let disk = MemoryDisk::default();
            let store = import(&disk, file).expect("a valid snapshot").1;
            TestBench { disk, options: options(), store, now: bench.now }
        };
        let mut copy = TestBench { disk, options: options(), store, now: bench.now };
        for request in after {
            let outcome = original.apply(Command::Request(request.clone()));
            prop_assert_eq!(copy.apply(Command::Request(request)), outcome);
            copy.run_jobs().expect("a healthy disk");
        }
        check_alike(&copy.store.reader().view(), &original.store.reader().view());
    }
}

/// A store with some data of each kind. Nothing is flushed.
pub(super) fn filled() -> TestBench {
    let mut bench = TestBench::new(options());
    for (id, kind) in [(0x8e9e_05c5_2164_694d, 0), (0xabc, 0), (0xabc, 1)] {
        let context = format!(r#"{{"id":{id},"peerURLs":["http://127.0.0.1:2380"]}}"#)
            .replace("2380", if id == 0xabc { "1" } else { "2380" });
        let change = ConfChange {
            r#type: Some(kind),
            node_id: Some(id),
            context: Some(context.into()),
            ..ConfChange::default()
        };
        let conf_state =
            ConfState { voters: vec![0x8e9e_05c5_2164_694d], auto_leave: Some(false), ..ConfState::default() };
        bench.apply(match bench.store.check_conf_change(&change) {
            Ok(()) => Command::ConfChange { change, conf_state },
            Err(error) => Command::RefusedConfChange(error),
        });
    }
    let attributes = membershippb::Attributes { name: "m1".into(), client_urls: vec!["http://127.0.0.1:2379".into()] };
    bench.apply(entry(|request| {
        request.cluster_member_attr_set = Some(membershippb::ClusterMemberAttrSetRequest {
            member_id: 0x8e9e_05c5_2164_694d,
            member_attributes: Some(attributes),
        });
    }));
    bench.apply(entry(|request| {
        request.cluster_version_set = Some(membershippb::ClusterVersionSetRequest { ver: "3.7.0".into() });
    }));
    bench.apply(entry(|request| request.lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 60 })));
    bench.apply(entry(|request| {
        request.alarm = Some(AlarmRequest { action: 1, member_id: 5, alarm: 9 });
    }));
    for (key, value, lease) in [("a", "1", 0), ("b", "2", 7), ("a", "3", 0)] {
        let put = PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() };
        bench.apply(entry(|request| request.put = Some(put)));
    }
    bench.apply(entry(|request| {
        request.delete_range = Some(DeleteRangeRequest { key: "b".into(), ..DeleteRangeRequest::default() });
    }));
    bench.apply(entry(|request| request.compaction = Some(CompactionRequest { revision: 3, physical: false })));
    bench
}

/// The content of a snapshot file: for each bucket, its name and its pairs.
pub(super) type SnapshotContents = Vec<(Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>)>;

pub(super) fn contents(file: &[u8]) -> SnapshotContents {
    let disk = MemoryDisk::default();
    put_file(&disk, SNAPSHOT, file.to_vec());
    let handle = disk.open(Path::new(SNAPSHOT), OpenMode::ReadOnly).expect("just written");
    let reader = Reader::open(handle, Path::new(SNAPSHOT)).expect("a whole file");
    let pairs = |bucket: &quorate_bolt::Bucket| {
        bucket.entries().map(|pair| pair.map(|(key, value)| (key.to_vec(), value.to_vec())).expect("whole")).collect()
    };
    reader.buckets().map(|(name, bucket)| (name.to_vec(), pairs(bucket))).collect()
}

pub(super) fn file_of(contents: &SnapshotContents) -> Vec<u8> {
    let mut planner = Planner::new(quorate_bolt::PAGE_BYTES);
    for (name, pairs) in contents {
        planner.bucket(name.len());
        pairs.iter().for_each(|(key, value)| planner.pair(key.len(), value.len()));
    }
    let mut writer = Writer::new(planner.finish());
    for (name, pairs) in contents {
        writer.bucket(name).expect("in order");
        pairs.iter().for_each(|(key, value)| writer.pair(key, value).expect("in order"));
    }
    writer.finish().expect("as planned");
    std::iter::from_fn(|| writer.pop_chunk()).flatten().collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The expected bytes are those in the database file of an etcd.
#[test]
fn the_file_has_the_buckets_of_etcd() {
    let bench = filled();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
    let mut lines = Vec::new();
    for (bucket, pairs) in contents(&exported(&bench.store.reader().view())) {
        lines.push(text(&bucket));
        for (key, value) in pairs {
            let is_text = |bytes: &[u8]| bytes.iter().all(|byte| (b' '..=b'~').contains(byte));
            let shown = |bytes: &[u8]| if is_text(bytes) { text(bytes) } else { hex(bytes) };
            lines.push(format!("  {} = {}", shown(&key), shown(&value)));
        }
    }
    let expected = r#"
alarm
  08051009 =
auth
  authRevision = 0000000000000001
authRoles
authUsers
cluster
  clusterVersion = 3.7.0
key
  00000000000000025f0000000000000000 = 0a01611002180220012a0131
  00000000000000035f0000000000000000 = 0a0162100318032001 2a01323007
  00000000000000045f0000000000000000 = 0a016110021804200 22a0133
  00000000000000055f000000000000000074 = 0a0162
lease
  0000000000000007 = 0807103c
members
  8e9e05c52164694d = {"id":10276657743932975437,"peerURLs":["http://127.0.0.1:2380"],"name":"m1","clientURLs":["http://127.0.0.1:2379"]}
members_removed
  abc = removed
meta
  confState = {"voters":[10276657743932975437],"auto_leave":false}
  consistent_index = 000000000000000c
  scheduledCompactRev = 00000000000000035f0000000000000000
  storageVersion = 3.7.0
  term = 0000000000000001
"#;
    let squeezed =
        |text: &str| text.lines().map(|line| line.replace(' ', "")).filter(|line| !line.is_empty()).collect::<Vec<_>>();
    assert_eq!(squeezed(&lines.join("\n")), squeezed(expected));
}

type SnapshotEdit = Box<dyn FnOnce(&mut SnapshotContents)>;

/// Imports a valid snapshot after `change` has edited it.
fn changed(change: impl FnOnce(&mut SnapshotContents)) -> Result<(ImportOutcome, Store), StoreError> {
    let mut found = contents(&exported(&filled().store.reader().view()));
    change(&mut found);
    found.sort();
    found.iter_mut().for_each(|(_, pairs)| pairs.sort());
    import(&MemoryDisk::default(), file_of(&found))
}

fn set(contents: &mut SnapshotContents, bucket: &str, key: &[u8], value: &[u8]) {
    let (_, pairs) = contents.iter_mut().find(|(name, _)| name == bucket.as_bytes()).expect("the bucket");
    pairs.retain(|(found, _)| found != key);
    pairs.push((key.to_vec(), value.to_vec()));
}

fn unset(contents: &mut SnapshotContents, bucket: &str, key: &[u8]) {
    let (_, pairs) = contents.iter_mut().find(|(name, _)| name == bucket.as_bytes()).expect("the bucket");
    pairs.retain(|(found, _)| found != key);
}

fn row(key: &[u8], create: i64, modified: i64, version: i64) -> Vec<u8> {
    let kv = KeyValue {
        key: key.to_vec().into(),
        create_revision: create,
        mod_revision: modified,
        version,
        ..KeyValue::default()
    };
    kv.encode_to_vec()
}

#[test]
fn an_invalid_snapshot_is_refused_and_the_error_names_its_fault() {
    let row_key = |main: u64, sub: u64| [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat();
    let cases: Vec<(&str, SnapshotEdit)> = vec![
        ("bucket key: missing", Box::new(|all| all.retain(|(name, _)| name != b"key"))),
        ("bucket meta: missing", Box::new(|all| all.retain(|(name, _)| name != b"meta"))),
        ("bucket meta: key consistent_index: missing", Box::new(|all| unset(all, "meta", b"consistent_index"))),
        ("bucket meta: key term: not a positive u64", Box::new(|all| set(all, "meta", b"term", &[0; 8]))),
        (
            "bucket meta: key consistent_index: not a positive",
            Box::new(|all| set(all, "meta", b"consistent_index", b"7")),
        ),
        (
            "bucket meta: key finishedCompactRev: not a revision",
            Box::new(|all| set(all, "meta", b"finishedCompactRev", &[1; 17])),
        ),
        ("bucket meta: key confState: ", Box::new(|all| set(all, "meta", b"confState", b"{"))),
        ("bucket members: key abc: holds member 1", Box::new(|all| set(all, "members", b"abc", br#"{"id":1}"#))),
        ("bucket members: key abc: ", Box::new(|all| set(all, "members", b"abc", b"{}"))),
        (
            "key 8e9e05c52164694d: still a member",
            Box::new(|all| set(all, "members_removed", b"8e9e05c52164694d", b"removed")),
        ),
        ("key 0a: not an id in hex", Box::new(|all| set(all, "members_removed", b"0a", b"removed"))),
        ("key clusterVersion: not a version", Box::new(|all| set(all, "cluster", b"clusterVersion", b"new"))),
        (
            "bucket cluster: key downgrade: not a version",
            Box::new(|all| {
                set(all, "cluster", b"downgrade", br#"{"target-version":"new","enabled":true}"#);
            }),
        ),
        ("bucket alarm: key odd: not an alarm", Box::new(|all| set(all, "alarm", &[8, 5], b"x"))),
        (
            "bucket lease: key 0000000000000008: holds lease 0",
            Box::new(|all| set(all, "lease", &8u64.to_be_bytes(), b"")),
        ),
        ("bucket key: key odd: not a revision", Box::new(|all| set(all, "key", b"odd", b""))),
        ("bucket key: key 0000000000000000", Box::new(move |all| set(all, "key", &row_key(0, 0), &row(b"k", 1, 1, 1)))),
        (
            "bucket key: key 0000000000000009",
            Box::new(move |all| set(all, "key", &row_key(9, 1 << 32), &row(b"k", 9, 9, 1))),
        ),
        ("row 9.0: not a KeyValue", Box::new(move |all| set(all, "key", &row_key(9, 0), b"odd"))),
        (
            "row 9.0: not a KeyValue",
            Box::new(move |all| {
                // The varint 1 in two bytes instead of one.
                set(all, "key", &row_key(9, 0), &[&row(b"k", 9, 9, 0)[..], &[0x20, 0x81, 0x00]].concat());
            }),
        ),
        (
            "row 9.0: its KeyValue contradicts",
            Box::new(move |all| set(all, "key", &row_key(9, 0), &row(b"k", 8, 8, 1))),
        ),
        (
            "row 9.0: its KeyValue contradicts",
            Box::new(move |all| set(all, "key", &row_key(9, 0), &row(b"k", 10, 9, 1))),
        ),
        (
            "row 9.0: its KeyValue contradicts",
            Box::new(move |all| set(all, "key", &row_key(9, 0), &row(b"k", 9, 9, 0))),
        ),
        (
            "row 9.0: its KeyValue contradicts",
            Box::new(move |all| {
                set(all, "key", &[&row_key(9, 0)[..], b"t"].concat(), &row(b"k", 9, 9, 1));
            }),
        ),
    ];
    for (said, change) in cases {
        let Err(error) = changed(change) else { panic!("imported: {said}") };
        assert!(matches!(error, StoreError::Snapshot { .. }), "{error}");
        let text = error.to_string();
        let said = if said.starts_with("bucket alarm") {
            "bucket alarm: key 0805: not an alarm".into()
        } else {
            said.replace("\n", "")
        };
        assert!(text.contains(&said) && text.starts_with(SNAPSHOT), "{said}: {text}");
    }
}

/// A bench with users, roles and authentication.
pub(super) fn with_users() -> TestBench {
    let mut bench = filled();
    let password = |name: &str| STANDARD.encode(format!("hash of {name}"));
    let user =
        |name: &str| AuthUserAddRequest { name: name.into(), hashed_password: password(name), ..Default::default() };
    let grant = |user: &str, role: &str| AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    let perm = Permission { perm_type: 2, key: "a".into(), range_end: "c".into() };
    for command in [
        entry(|request| request.auth_user_add = Some(user("root"))),
        entry(|request| request.auth_user_add = Some(user("alice"))),
        entry(|request| request.auth_role_add = Some(AuthRoleAddRequest { name: "ab".into() })),
        entry(|request| {
            let grant = AuthRoleGrantPermissionRequest { name: "ab".into(), perm: Some(perm) };
            request.auth_role_grant_permission = Some(grant);
        }),
        entry(|request| request.auth_user_grant_role = Some(grant("root", "root"))),
        entry(|request| request.auth_user_grant_role = Some(grant("alice", "ab"))),
        entry(|request| request.auth_enable = Some(Default::default())),
    ] {
        assert!(bench.apply(command).result.is_ok());
    }
    bench
}

/// The expected bytes are those in the database file of an etcd.
#[test]
fn users_and_roles_are_in_etcds_buckets_and_come_back_with_their_rights() {
    let bench = with_users();
    let view = bench.store.reader().view();
    let found = contents(&exported(&view));
    let bucket = |name: &str| -> Vec<(String, String)> {
        let (_, pairs) = found.iter().find(|(bucket, _)| bucket == name.as_bytes()).expect("a bucket");
        pairs.iter().map(|(key, value)| (String::from_utf8(key.clone()).unwrap(), hex(value))).collect()
    };
    let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    assert_eq!(bucket("auth"), [pair("authEnabled", "01"), pair("authRevision", "0000000000000007")]);
    assert_eq!(
        bucket("authUsers"),
        [
            pair("alice", &format!("0a05{}120d{}1a0261622200", hex(b"alice"), hex(b"hash of alice"))),
            pair("root", &format!("0a04{}120c{}1a04{}2200", hex(b"root"), hex(b"hash of root"), hex(b"root"))),
        ]
    );
    assert_eq!(bucket("authRoles"), [pair("ab", "0a026162120808021201611a0163")]);

    let (_, store) = import(&MemoryDisk::default(), file_of(&found)).expect("a state with users");
    let again = store.reader().view();
    assert_eq!(again.auth(), view.auth());
    let alice = AuthInfo { username: "alice".into(), revision: 7 };
    assert_eq!(again.auth().check_range(&alice, b"a", b"c"), Ok(()));
    assert_eq!(again.auth().check_range(&alice, b"a", b"d"), Err(Error::PermissionDenied));
}

#[test]
fn users_and_roles_that_make_no_sense_are_refused() {
    for (bucket, key, value, said) in [
        ("auth", "authEnabled", vec![7], "key authEnabled: neither 0 nor 1"),
        ("auth", "authRevision", vec![7], "key authRevision: not a u64"),
        ("authUsers", "bob", vec![10, 1, b'b'], "key bob: holds b"),
        ("authRoles", "bob", vec![0xff], "key bob: "),
    ] {
        let Err(error) = changed(|all| set(all, bucket, key.as_bytes(), &value)) else { panic!("imported: {key}") };
        assert!(matches!(error, StoreError::Snapshot { .. }), "{error}");
        assert!(error.to_string().contains(&format!("bucket {bucket}: {said}")), "{error}");
    }
}

#[test]
fn data_without_a_use_are_ignored() {
    let (imported, store) = changed(|all| {
        set(all, "meta", b"storageVersion", b"3.9.0");
        set(all, "auth", b"authEnabled", &[0]);
        // Data of a later release, or of some tool.
        set(all, "meta", b"odd", b"");
        set(all, "cluster", b"odd", b"");
        all.push((b"more".to_vec(), vec![(b"odd".to_vec(), Vec::new())]));
        // etcd reads only the key here.
        set(all, "members_removed", b"abc", b"");
    })
    .expect("harmless");
    assert_eq!((imported.index, imported.term), (LogIndex(12), Term(1)));
    check_alike(&store.reader().view(), &filled().store.reader().view());
}

/// Up to etcd 3.4, the database had neither the term nor Raft's configuration. A member that was restored and never
/// started has no bucket for the cluster version.
#[test]
fn a_file_of_etcd_3_4_can_be_imported() {
    let (imported, store) = changed(|all| {
        unset(all, "meta", b"term");
        unset(all, "meta", b"confState");
        all.retain(|(name, _)| ![&b"alarm"[..], b"auth", b"authRoles", b"authUsers", b"cluster"].contains(&&name[..]));
    })
    .expect("a file of etcd 3.4");
    assert_eq!((imported.index, imported.term), (LogIndex(12), Term(1)));
    assert_eq!(imported.conf_state.voters, [0x8e9e_05c5_2164_694d]);
    let view = store.reader().view();
    assert_eq!((view.members().len(), view.cluster_version()), (1, None));
}

/// Imports the snapshot of [`filled`], which is at entry 12 of term 1, with a Raft message that names another entry or
/// term.
fn received(
    index: u64,
    term: u64,
    change: impl FnOnce(&mut SnapshotContents),
) -> Result<(ImportOutcome, Store), StoreError> {
    let mut found = contents(&exported(&filled().store.reader().view()));
    change(&mut found);
    found.iter_mut().for_each(|(_, pairs)| pairs.sort());
    let disk = MemoryDisk::default();
    put_file(&disk, SNAPSHOT, file_of(&found));
    let conf_state = ConfState { voters: vec![1, 2], learners: vec![3], ..ConfState::default() };
    let sent = SnapshotMetadata { conf_state: Some(conf_state), index: Some(index), term: Some(term) };
    let imported = import_on(&disk, Path::new(SNAPSHOT), Path::new(COPY), Some(&sent), &options())?;
    let store = Store::open_on(&disk, Path::new(COPY), options())?;
    assert_eq!((imported.index, imported.term), store.applied());
    assert_eq!(imported.conf_state, *store.conf_state());
    Ok((imported, store))
}

/// This happens after each `kill -9` of the sender: its log has fewer entries as committed than its database contains.
#[test]
fn a_database_that_is_ahead_of_its_message_is_accepted() {
    let own = 0x8e9e_05c5_2164_694d;
    for index in [1, 11] {
        let (imported, _) = received(index, 1, |_| {}).expect("as etcd takes it");
        // The configuration in the message belongs to an earlier entry.
        assert_eq!((imported.index, imported.conf_state.voters), (LogIndex(12), vec![own]));
    }
    // `confState` in the file may be outdated too, if an etcd 3.6 has written it.
    let stale = |all: &mut SnapshotContents| set(all, "meta", b"confState", br#"{"voters":[5],"auto_leave":false}"#);
    let (imported, _) = received(11, 1, stale).expect("as etcd takes it");
    assert_eq!(imported.conf_state.voters, [own]);
}

#[test]
fn a_message_about_the_same_entry_has_the_configuration() {
    let (imported, _) = received(12, 1, |_| {}).expect("a valid snapshot");
    assert_eq!((imported.conf_state.voters, imported.conf_state.learners), (vec![1, 2], vec![3]));
    // If the file has no term, that of the message is used.
    let (imported, _) = received(12, 7, |all| unset(all, "meta", b"term")).expect("a file of etcd 3.4");
    assert_eq!(imported.term, Term(7));
}

#[test]
fn a_database_that_is_behind_its_message_is_refused() {
    let behind = |index, term| received(index, term, |_| {}).map(|_| ()).expect_err("behind its message").to_string();
    for (index, term) in [(13, 1), (12, 2), (11, 2)] {
        let what = format!("ends with entry 12 of term 1, but the message names entry {index} of term {term}");
        assert!(behind(index, term).contains(&what), "{}", behind(index, term));
    }
    // The file is ahead of the message and has no term, so the term of its last entry is unknown.
    let without_term = received(11, 1, |all| unset(all, "meta", b"term")).map(|_| ()).expect_err("no term").to_string();
    assert!(without_term.contains("the message names entry 11 of term 1"), "{without_term}");
}

#[test]
fn a_downgrade_is_part_of_the_file_and_of_the_snapshot() {
    let mut bench = filled();
    let set = |bench: &mut TestBench, enabled: bool, version: &str| {
        let request = membershippb::DowngradeInfoSetRequest { enabled, ver: version.into() };
        bench.apply(entry(|entry| entry.downgrade_info_set = Some(request))).result
    };
    assert_eq!(set(&mut bench, true, "older"), Err(quorate_types::Error::WrongDowngradeVersionFormat));
    assert_eq!(bench.store.reader().view().downgrade_target(), None);
    for (enabled, version, json) in [
        (true, "3.6.0", r#"{"target-version":"3.6.0","enabled":true}"#),
        (false, "", r#"{"target-version":"","enabled":false}"#),
    ] {
        assert_eq!(set(&mut bench, enabled, version), Ok(crate::Response::Empty));
        let view = bench.store.reader().view();
        assert_eq!(view.downgrade_target(), enabled.then_some(version));
        let file = exported(&view);
        let (_, cluster) = contents(&file).swap_remove(4);
        assert_eq!(cluster[1], (b"downgrade".to_vec(), json.as_bytes().to_vec()));
        let (_, store) = import(&MemoryDisk::default(), file).expect("a whole snapshot");
        check_alike(&store.reader().view(), &view);
        drop(view);
        bench.run_jobs().expect("a healthy disk");
        bench = bench.reopen().expect("an undamaged file");
        assert_eq!(bench.store.reader().view().downgrade_target(), enabled.then_some(version));
    }
}

#[test]
fn the_hash_of_the_state_covers_the_exported_file() {
    let bench = filled();
    let view = bench.store.reader().view();
    let mut expected = 0;
    for (name, pairs) in contents(&exported(&view)) {
        expected = crc32c::crc32c_append(expected, &name);
        for (key, value) in pairs {
            let is_left_out = [&b"consistent_index"[..], b"term", b"storageVersion"].contains(&&key[..]);
            if name != b"meta" || !is_left_out {
                expected = crc32c::crc32c_append(crc32c::crc32c_append(expected, &key), &value);
            }
        }
    }
    assert_eq!(view.hash().expect("an undamaged store"), expected);
}

#[test]
fn an_import_never_overwrites_a_database() {
    let bench = filled();
    let file = exported(&bench.store.reader().view());
    put_file(&bench.disk, SNAPSHOT, file);
    let error = import_on(&bench.disk, Path::new(SNAPSHOT), Path::new(FILE), None, &options()).expect_err("in use");
    assert!(matches!(error, StoreError::Io { .. }), "{error}");
}

#[test]
fn a_crash_while_importing_leaves_a_complete_database_or_none() {
    let file = exported(&filled().store.reader().view());
    let mut whole = 0;
    for operations in (0..400).step_by(3) {
        let disk = MemoryDisk::default();
        put_file(&disk, SNAPSHOT, file.clone());
        disk.open(Path::new(SNAPSHOT), OpenMode::ReadWrite).expect("there").sync_all().expect("a healthy disk");
        disk.sync_dir(Path::new("member/snap")).expect("a healthy disk");
        disk.fail_after(operations);
        let imported = import_on(&disk, Path::new(SNAPSHOT), Path::new(COPY), None, &options());
        disk.fail_after(0);
        disk.power_cycle(&mut Rng(operations));
        let exists = disk.exists(Path::new(COPY)).expect("power is back");
        match &imported {
            Ok(_) => assert!(exists, "imported, and lost"),
            Err(error) => assert!(matches!(error, StoreError::Io { .. }), "{error}"),
        }
        if !exists {
            import_on(&disk, Path::new(SNAPSHOT), Path::new(COPY), None, &options()).expect("another attempt");
        }
        let store = Store::open_on(&disk, Path::new(COPY), options()).expect("a whole file");
        assert_eq!(store.applied().0, LogIndex(12));
        whole += u64::from(imported.is_ok());
    }
    assert!(whole > 0, "importing takes more than 400 operations");
}

/// A damaged row in the database must not reach another member.
#[test]
fn a_damaged_row_ends_the_export() {
    let mut bench = TestBench::new(options());
    for number in 0..20u8 {
        let put = PutRequest { key: vec![number].into(), value: vec![0xa5; 100].into(), ..PutRequest::default() };
        bench.apply(entry(|request| request.put = Some(put)));
    }
    bench.run_jobs().expect("a healthy disk");
    let TestBench { disk, store, options, .. } = bench;
    drop(store);
    let image = disk.contents(Path::new(FILE));
    let place = image.windows(100).position(|window| window == [0xa5; 100]).expect("a value");
    disk.flip(Path::new(FILE), place + 50, 1);
    let store = Store::open_on(&disk, Path::new(FILE), options).expect("values are not read at start");
    let view = store.reader().view();
    let Err(error) = view.snapshot() else { panic!("a damaged row was exported") };
    assert!(error.to_string().contains("checksum mismatch"), "{error}");
    let Err(ReadError::Damaged(error)) = view.hash_kv(Revision(0)) else { panic!("a damaged row was hashed") };
    assert!(error.to_string().contains("checksum mismatch"), "{error}");
}

#[test]
fn an_export_can_be_passed_between_threads() {
    fn is_send<T: Send>(_: &T) {}
    let bench = filled();
    let view: Arc<View> = bench.store.reader().view();
    is_send(&view.snapshot().expect("an undamaged store"));
}

/// The expected tree is the output of `etcdserver.GetMembershipInfoInV2Format` of etcd v3.7.3, for a
/// `membership.RaftCluster` with one member, one removed member and a version. The event history and the request
/// counters are not compared.
#[test]
fn the_v2_tree_equals_that_of_etcd() {
    let mut expected: serde_json::Value = serde_json::from_str(include_str!("membership_v2.json")).expect("JSON");
    let json = filled().store.reader().view().membership_v2_json();
    let found: serde_json::Value = serde_json::from_slice(&json).expect("JSON");
    let events = found["WatcherHub"]["EventHistory"]["Queue"]["Events"].as_array().expect("a list");
    assert!(events.len() == 1000 && events.iter().all(serde_json::Value::is_null));
    for left_out in ["WatcherHub", "Stats"] {
        expected.as_object_mut().expect("an object").remove(left_out);
    }
    for (name, expected) in expected.as_object().expect("an object") {
        assert_eq!(&found[name], expected, "{name}");
    }
}
