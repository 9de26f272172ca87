//! A small member for tests: a few hundred entries in a log of several segments, and a database that is a little
//! behind.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use prost::Message as _;
use quorate_bolt::{PAGE_BYTES, Planner, Reader, Writer};
use quorate_member::MemberConfig;
use quorate_member::offline::{BootstrapPlan, plan_restored};
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest, Request,
};
use quorate_proto::membershippb::ClusterVersionSetRequest;
use quorate_proto::raftpb::{ConfChange, ConfState, Entry, HardState};
use quorate_proto::walpb;
use quorate_raft::wal::{Batch, Wal, WalOptions};
use quorate_runtime::Rt;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::disk::OpenMode;
use quorate_runtime_tokio::TokioRuntime;
use quorate_store::{ApplyProgress, Command, Store, StoreOptions};
use quorate_types::{LogIndex, Term};

/// Small, so that a few hundred entries need several segments.
const SEGMENT_BYTES: u64 = 16 << 10;

const ALL_DUE: MonoTime = MonoTime::from_nanos(u64::MAX);

/// What distinguishes one member's data from another's.
#[derive(Clone, Copy, Debug)]
pub struct MemberHistory {
    /// The cluster's token, from which the ids are computed.
    pub token: &'static str,
    pub term: u64,
    /// Entries after the bootstrap.
    pub entries: u64,
    /// The number of entries at the end of the log that the database does not contain.
    pub behind: u64,
    pub cluster_version: &'static str,
    /// A voter in Raft's stored configuration that is no member.
    pub stray_voter: Option<u64>,
    /// True if the log ends with two more entries, which write a key of the v2 API and delete it.
    pub ends_with_v2: bool,
}

impl Default for MemberHistory {
    fn default() -> Self {
        Self {
            token: "etcd-cluster",
            term: 2,
            entries: 300,
            behind: 10,
            cluster_version: "3.7.0",
            stray_voter: None,
            ends_with_v2: false,
        }
    }
}

/// Runs `test` on a real runtime.
pub fn run<T, F: Future<Output = T>>(test: impl FnOnce(Rt) -> F) -> T {
    TokioRuntime::run(1, test)
}

/// Runs `test` on the data directory of a member with the default history.
pub fn with_member<F: Future<Output = ()>>(test: impl FnOnce(Rt, PathBuf) -> F) {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path().join("data");
    run(|rt| async move {
        write_member(&rt, &dir, MemberHistory::default()).await;
        test(rt, dir).await;
    });
}

/// Writes the data directory of a member with this history.
pub async fn write_member(rt: &Rt, data_dir: &Path, history: MemberHistory) {
    let config = MemberConfig {
        initial_cluster_token: history.token.to_owned(),
        ..MemberConfig::single("m1", data_dir, "http://127.0.0.1:2380", "http://127.0.0.1:2379")
    };
    let bootstrap = plan_restored(rt, &config).await.unwrap();
    fs::create_dir_all(config.snap_dir()).unwrap();
    let mut entries = bootstrap.batch().entries;
    for number in 1..=history.entries {
        let index = entries.len() as u64 + 1;
        let data = Some(request(number, history).encode_to_vec().into());
        entries.push(Entry { r#type: Some(0), term: Some(history.term), index: Some(index), data });
    }
    for method in ["PUT", "DELETE"].into_iter().filter(|_| history.ends_with_v2) {
        let request = Request { id: 1, method: method.to_owned(), path: "/1/key".to_owned(), ..Request::default() };
        let (index, data) = (Some(entries.len() as u64 + 1), Some(request.encode_to_vec().into()));
        entries.push(Entry { r#type: Some(0), term: Some(history.term), index, data });
    }
    write_log(rt, &config, &bootstrap, &entries, history);
    let mut store = Store::create(rt, &config.database_path(), StoreOptions::default()).unwrap();
    let voters: Vec<u64> = [bootstrap.own.0].into_iter().chain(history.stray_voter).collect();
    for entry in &entries[..entries.len() - history.behind as usize] {
        apply(&mut store, entry, &voters);
    }
    while let Some(job) = store.take_job(ALL_DUE) {
        let outcome = job.run(&**rt);
        store.finish_job(outcome, ALL_DUE).unwrap();
    }
    fs::write(data_dir.join("member/quorate.lock"), "").unwrap();
}

fn write_log(rt: &Rt, config: &MemberConfig, bootstrap: &BootstrapPlan, entries: &[Entry], history: MemberHistory) {
    let metadata = walpb::Metadata { node_id: Some(bootstrap.own.0), cluster_id: Some(bootstrap.cluster_id.0) };
    let options = WalOptions { segment_bytes: SEGMENT_BYTES, ..WalOptions::default() };
    let mut wal = Wal::create_with(rt.clone(), &config.wal_path(), metadata, &bootstrap.batch(), options).unwrap();
    for batch in entries[1..].chunks(7) {
        let commit = batch.last().map(Entry::index);
        let hard_state = Some(HardState { term: Some(history.term), vote: Some(bootstrap.own.0), commit });
        wal.append(&Batch { hard_state, entries: batch.to_vec(), sync: true }).unwrap();
    }
}

fn apply(store: &mut Store, entry: &Entry, voters: &[u64]) {
    let data = entry.data.clone().unwrap();
    let command = match entry.r#type() as i32 {
        0 => Command::Request(Box::new(InternalRaftRequest::decode(data).unwrap())),
        _ => Command::ConfChange {
            change: ConfChange::decode(data).unwrap(),
            conf_state: ConfState { voters: voters.to_vec(), ..ConfState::default() },
        },
    };
    let mut progress = store.start(LogIndex(entry.index()), Term(entry.term()), command).unwrap();
    while progress == ApplyProgress::More {
        progress = store.resume().unwrap();
    }
}

/// Puts with some deletions, leases and a compaction between them.
fn request(number: u64, history: MemberHistory) -> InternalRaftRequest {
    let key = format!("key{:03}", number % 60).into();
    let mut request = InternalRaftRequest::default();
    match number % 20 {
        1 if number == 1 => {
            request.cluster_version_set = Some(ClusterVersionSetRequest { ver: history.cluster_version.to_owned() });
        }
        3 => request.delete_range = Some(DeleteRangeRequest { key, ..Default::default() }),
        7 => request.lease_grant = Some(LeaseGrantRequest { id: number as i64, ttl: 600 }),
        _ if number == 100 => request.compaction = Some(CompactionRequest { revision: 40, physical: false }),
        _ => {
            let value = format!("value {number} {}", "x".repeat(100)).into();
            request.put = Some(PutRequest { key, value, ..Default::default() });
        }
    }
    request
}

/// Copies a directory with everything in it.
pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let copy = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &copy);
        } else {
            fs::copy(entry.path(), copy).unwrap();
        }
    }
}

/// All files in a directory with their content, in order.
pub fn files_in(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_in(&path));
        } else {
            files.push((path.clone(), fs::read(&path).unwrap()));
        }
    }
    files.sort();
    files
}

/// The pairs of a bucket.
pub type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Changes one bucket of a file in the format of etcd's database. A checksum at its end is lost.
pub fn edit_bucket(rt: &Rt, file: &Path, name: &str, edit: impl FnOnce(&mut Pairs)) {
    let reader = Reader::open(rt.open(file, OpenMode::ReadOnly).unwrap(), file).unwrap();
    let mut buckets = BTreeMap::<_, Pairs>::new();
    for (name, bucket) in reader.buckets() {
        let pairs = bucket.entries().map(Result::unwrap).map(|(key, value)| (key.to_vec(), value.to_vec()));
        buckets.insert(name.to_vec(), pairs.collect());
    }
    edit(buckets.entry(name.into()).or_default());
    let mut planner = Planner::new(PAGE_BYTES);
    for (name, pairs) in &buckets {
        planner.bucket(name.len());
        pairs.iter().for_each(|(key, value)| planner.pair(key.len(), value.len()));
    }
    let mut writer = Writer::new(planner.finish());
    for (name, pairs) in &buckets {
        writer.bucket(name).unwrap();
        pairs.iter().for_each(|(key, value)| writer.pair(key, value).unwrap());
    }
    writer.finish().unwrap();
    fs::write(file, std::iter::from_fn(|| writer.pop_chunk()).flatten().collect::<Vec<u8>>()).unwrap();
}
