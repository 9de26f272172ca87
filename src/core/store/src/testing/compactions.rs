//! Random compactions against a model of etcd's `HashKV`. The store must return the hashes of an etcd that completes
//! each compaction before the next one. That must hold for any order of compactions and jobs.
//!
//! The model has the rows in the form of etcd's file, and shares no code with the store.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use prost::Message as _;
use quorate_proto::etcdserverpb::*;
use quorate_proto::mvccpb::KeyValue;
use quorate_types::Revision;

use super::{TestBench, entry};
use crate::{Command, HashKv, StoreOptions};

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// The name of a row: its main and sub revision.
type RowName = (i64, u64);

#[derive(Clone, Debug)]
struct EtcdRow {
    key: &'static str,
    is_tombstone: bool,
    encoded: Vec<u8>,
}

/// The rows of an etcd, and the hashes that it remembers.
#[derive(Default)]
struct Etcd {
    rows: BTreeMap<RowName, EtcdRow>,
    revision: i64,
    compacted: i64,
    /// For each revision, the hash and the revision of the compaction before.
    remembered: BTreeMap<i64, (u32, i64)>,
}

impl Etcd {
    fn new() -> Self {
        Self { revision: 1, compacted: -1, ..Self::default() }
    }

    fn newest(&self, key: &str, at: i64) -> Option<(RowName, &EtcdRow)> {
        self.rows.iter().rev().map(|(name, row)| (*name, row)).find(|(name, row)| name.0 <= at && row.key == key)
    }

    /// Puts or deletes keys in one revision.
    fn write(&mut self, writes: &[(&'static str, Option<u8>)]) {
        let (main, mut sub) = (self.revision + 1, 0);
        for &(key, value) in writes {
            let before = self.newest(key, main).filter(|(_, row)| !row.is_tombstone);
            let before = before.map(|(_, row)| KeyValue::decode(&row.encoded[..]).expect("written below"));
            let kv = match (value, before) {
                (None, None) => continue,
                (None, Some(_)) => KeyValue { key: key.into(), ..KeyValue::default() },
                (Some(value), before) => KeyValue {
                    key: key.into(),
                    create_revision: before.as_ref().map_or(main, |kv| kv.create_revision),
                    mod_revision: main,
                    version: before.map_or(0, |kv| kv.version) + 1,
                    value: vec![value].into(),
                    lease: 0,
                },
            };
            self.rows.insert((main, sub), EtcdRow { key, is_tombstone: value.is_none(), encoded: kv.encode_to_vec() });
            sub += 1;
        }
        self.revision += i64::from(sub > 0);
    }

    /// For each key, its newest row up to `at`, if the key is live there. With `with_tombstones`, also the tombstones
    /// written at `at`, as in a compaction.
    fn kept(&self, at: i64, with_tombstones: bool) -> BTreeSet<RowName> {
        let newest = KEYS.iter().filter_map(|key| self.newest(key, at));
        newest
            .filter(|(name, row)| !row.is_tombstone || with_tombstones && name.0 == at)
            .map(|(name, _)| name)
            .collect()
    }

    fn hash(&self, compacted: i64, at: i64, kept: &BTreeSet<RowName>) -> u32 {
        let mut hash = crc32c::crc32c(b"key");
        for (name, row) in self.rows.range(..=(at, u64::MAX)) {
            let is_gone = name.0 <= compacted && !kept.is_empty() && !kept.contains(name);
            if is_gone || name.0 == compacted && row.is_tombstone {
                continue;
            }
            let suffix: &[u8] = if row.is_tombstone { b"t" } else { b"" };
            for bytes in [&name.0.to_be_bytes()[..], b"_", &name.1.to_be_bytes(), suffix, &row.encoded] {
                hash = crc32c::crc32c_append(hash, bytes);
            }
        }
        hash
    }

    fn compact(&mut self, at: i64) {
        let kept = self.kept(at, true);
        let hash = self.hash(self.compacted, at, &kept);
        self.rows.retain(|name, _| name.0 > at || kept.contains(name));
        self.remembered.insert(at, (hash, self.compacted));
        if self.remembered.len() > 10 {
            self.remembered.pop_first();
        }
        self.compacted = at;
    }

    fn hash_kv(&self, at: i64) -> (u32, i64) {
        let now = || (self.hash(self.compacted, at, &self.kept(at, false)), self.compacted);
        self.remembered.get(&at).copied().unwrap_or_else(now)
    }
}

#[derive(Clone, Debug)]
enum CompactionStep {
    Write(Vec<(&'static str, Option<u8>)>),
    /// Compacts at a revision between the last compaction (0) and the current revision (255).
    Compact(u8),
    /// Runs one job: a flush, or a slice of a hash or of a compaction.
    Job,
    /// Flushes all entries and restarts. A compaction may be incomplete then.
    Restart,
    /// Continues in a new store that has imported a snapshot of this one.
    Install,
}

fn step() -> impl Strategy<Value = CompactionStep> {
    let write = (prop::sample::select(&KEYS[..]), prop::option::weighted(0.6, any::<u8>()));
    prop_oneof![
        12 => prop::collection::vec(write, 1..4).prop_map(|mut writes| {
            let mut seen = BTreeSet::new();
            writes.retain(|(key, _)| seen.insert(*key));
            CompactionStep::Write(writes)
        }),
        4 => any::<u8>().prop_map(CompactionStep::Compact),
        10 => Just(CompactionStep::Job),
        1 => Just(CompactionStep::Restart),
        1 => Just(CompactionStep::Install),
    ]
}

fn txn(writes: &[(&'static str, Option<u8>)]) -> TxnRequest {
    let op = |(key, value): &(&'static str, Option<u8>)| {
        let request = match value {
            Some(value) => request_op::Request::RequestPut(PutRequest {
                key: (*key).into(),
                value: vec![*value].into(),
                ..PutRequest::default()
            }),
            None => request_op::Request::RequestDeleteRange(DeleteRangeRequest {
                key: (*key).into(),
                ..DeleteRangeRequest::default()
            }),
        };
        RequestOp { request: Some(request) }
    };
    TxnRequest { success: writes.iter().map(op).collect(), ..TxnRequest::default() }
}

fn one_job(bench: &mut TestBench) {
    if let Some(at) = bench.store.next_job_at() {
        bench.now = bench.now.max(at);
        if let Some(job) = bench.store.take_job(bench.now) {
            bench.store.finish_job(job.run(&bench.disk), bench.now).expect("a healthy disk");
        }
    }
}

fn run(bench: &mut TestBench, etcd: &mut Etcd, step: &CompactionStep) {
    match step {
        CompactionStep::Write(writes) => {
            bench.apply(entry(|request| request.txn = Some(txn(writes)))).result.expect("no alarm is active");
            etcd.write(writes);
        }
        CompactionStep::Compact(part) => {
            let first = etcd.compacted.max(0) + 1;
            let revision = first + (etcd.revision - first) * i64::from(*part) / 255;
            if revision > etcd.revision {
                return;
            }
            let request = CompactionRequest { revision, physical: false };
            bench.apply(entry(|entry| entry.compaction = Some(request))).result.expect("not compacted yet");
            etcd.compact(revision);
        }
        CompactionStep::Job => one_job(bench),
        CompactionStep::Restart => {
            while bench.store.durable_index() < bench.store.applied().0 {
                one_job(bench);
            }
            let options = bench.options.clone();
            let old = std::mem::replace(bench, TestBench::new(options));
            *bench = old.reopen().expect("an undamaged file");
            // After a restart, neither the store nor etcd has any hashes.
            etcd.remembered.clear();
        }
        CompactionStep::Install => {
            let view = bench.store.reader().view();
            let successor = super::snapshots::copy_of(&view, bench.options.clone(), bench.now);
            // The hashes that were still due are lost.
            let left: BTreeSet<i64> = view.compaction_hashes().iter().map(|left| left.hash_revision.0).collect();
            etcd.remembered.retain(|revision, _| left.contains(revision));
            bench.succeed_with(successor);
            bench.store.publish();
        }
    }
}

fn check(bench: &TestBench, etcd: &Etcd) {
    let view = bench.store.reader().view();
    let kept = etcd.compacted.max(1)..=etcd.revision;
    for revision in etcd.remembered.keys().copied().chain(kept) {
        let HashKv { hash, compact_revision, .. } = view.hash_kv(Revision(revision)).expect("kept or remembered");
        assert_eq!((hash, compact_revision.0), etcd.hash_kv(revision), "revision {revision}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 256, rng_seed: RngSeed::Fixed(29), failure_persistence: None, max_shrink_iters: 4000, ..Default::default()
    })]
    #[test]
    fn hashes_equal_those_of_etcd_for_any_order_of_compactions_and_jobs(steps in prop::collection::vec(step(), 1..80)) {
        let options = StoreOptions { compaction_batch_rows: 1, ..StoreOptions::default() };
        let (mut bench, mut etcd) = (TestBench::new(options), Etcd::new());
        bench.apply(Command::Empty);
        for step in &steps {
            run(&mut bench, &mut etcd, step);
            check(&bench, &etcd);
        }
        bench.run_jobs().expect("a healthy disk");
        check(&bench, &etcd);
    }
}
