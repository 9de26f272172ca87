//! Compares the index with a simple model: an ordered map from each key to all its rows, which is searched from the
//! newest row.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use proptest::prelude::*;
use quorate_types::{LeaseId, Revision};

use super::tree::{LEAF_LEN_MAX, TreeNode};
use super::{IndexRow, KeyIndex, KeyMetadata, KeyRange, KeyState, PutEffect};
use crate::mvcc::revision::RowRevision;

/// The simple model.
#[derive(Clone, Default)]
struct Model {
    keys: BTreeMap<Vec<u8>, Vec<(RowRevision, Option<KeyMetadata>)>>,
    compacted: i64,
    current: i64,
}

fn version(row: &(RowRevision, Option<KeyMetadata>)) -> Option<KeyState> {
    row.1.map(|KeyMetadata { create, version, lease }| KeyState { row: row.0, create, version, lease })
}

impl Model {
    fn get(&self, key: &[u8]) -> Option<KeyState> {
        version(self.keys.get(key)?.last()?)
    }

    fn get_at(&self, key: &[u8], at: i64) -> Option<RowRevision> {
        let rows = self.keys.get(key)?;
        version(rows.iter().rev().find(|row| row.0.main <= at)?).map(|version| version.row)
    }

    fn put(&mut self, key: &[u8], row: RowRevision, lease: LeaseId) -> PutEffect {
        let previous = self.get(key);
        let (create, version) = previous.map_or((row.main, 1), |old| (old.create, old.version + 1));
        self.keys.entry(key.into()).or_default().push((row, Some(KeyMetadata { create, version, lease })));
        PutEffect { create, version, previous }
    }

    fn delete(&mut self, key: &[u8], row: RowRevision) -> Option<KeyState> {
        let previous = self.get(key)?;
        self.keys.get_mut(key)?.push((row, None));
        Some(previous)
    }

    /// Removes the rows of a compaction and returns them, ordered by key.
    fn compact(&mut self, at: i64) -> Vec<RowRevision> {
        let mut dropped = Vec::new();
        for rows in self.keys.values_mut() {
            let newest = rows.iter().rev().find(|row| row.0.main <= at).copied();
            let is_kept = |row: &RowRevision| {
                row.main > at || newest.is_some_and(|(name, put)| name == *row && (put.is_some() || name.main == at))
            };
            dropped.extend(rows.iter().map(|row| row.0).filter(|row| !is_kept(row)));
            rows.retain(|row| is_kept(&row.0));
        }
        self.keys.retain(|_, rows| !rows.is_empty());
        self.compacted = at;
        dropped
    }

    fn rows(&self) -> Vec<IndexRow<'_>> {
        let mut rows: Vec<IndexRow<'_>> = self
            .keys
            .iter()
            .flat_map(|(key, rows)| rows.iter().map(move |&(row, written)| IndexRow { key, row, written }))
            .collect();
        rows.sort_unstable_by_key(|row| row.row);
        rows
    }
}

/// Panics unless the index gives the same responses as the model.
fn assert_same(index: &KeyIndex, model: &Model, ranges: &[(Vec<u8>, Vec<u8>)]) {
    index.check_invariants();
    let revisions = model.compacted..=model.current + 1;
    for key in model.keys.keys() {
        assert_eq!(index.get(key), model.get(key));
        for at in revisions.clone() {
            assert_eq!(index.get_at(key, Revision(at)), model.get_at(key, at), "{key:?} at {at}");
        }
    }
    for at in revisions.clone() {
        let expected = model.keys.keys().filter_map(|key| model.get_at(key, at));
        assert!(index.keep_at(Revision(at)).eq(expected), "the rows to keep at {at}");
    }
    let all = [(Vec::new(), vec![0]), (vec![0], vec![0])];
    for (start, end) in ranges.iter().chain(&all) {
        let range = KeyRange::from_request(start, end);
        let inside = || model.keys.keys().filter(|key| range.contains(key));
        let now: Vec<_> = inside().filter_map(|key| Some((key.clone(), model.get(key)?))).collect();
        assert_eq!(index.count(&range), now.len() as u64, "{range:?}");
        assert_eq!(collect(|visit| index.scan(&range, |key, version| visit(key, *version)), usize::MAX), now);
        let limit = now.len() / 2;
        assert_eq!(collect(|visit| index.scan(&range, |key, version| visit(key, *version)), limit + 1), {
            let end = now.len().min(limit + 1);
            now[..end].to_vec()
        });
        for at in revisions.clone() {
            let then: Vec<_> = inside().filter_map(|key| Some((key.clone(), model.get_at(key, at)?))).collect();
            assert_eq!(index.count_at(&range, Revision(at)), then.len() as u64, "{range:?} at {at}");
            assert_eq!(collect(|visit| index.scan_at(&range, Revision(at), visit), usize::MAX), then);
        }
    }
}

type Visit<'a, T> = &'a mut dyn FnMut(&[u8], T) -> ControlFlow<()>;

/// The first `limit` keys that a scan visits.
fn collect<T>(scan: impl FnOnce(Visit<'_, T>), limit: usize) -> Vec<(Vec<u8>, T)> {
    let mut found = Vec::new();
    scan(&mut |key, value| {
        found.push((key.to_vec(), value));
        if found.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    found
}

/// Keys of several kinds: short ones, long ones that fill a node alone, keys with a shared prefix, and keys that are
/// prefixes of others.
fn key(number: u16) -> Vec<u8> {
    match number % 5 {
        0 => number.to_be_bytes().to_vec(),
        1 if number.is_multiple_of(4) => vec![b'a' + (number % 7) as u8; usize::from(number)],
        1 => vec![0; usize::from(number % 40) + 1],
        2 => format!("/registry/pods/default/{number}").into_bytes(),
        _ => format!("/registry/leases/{:03}", number / 5).into_bytes(),
    }
}

fn sequential_key(number: u16) -> Vec<u8> {
    format!("/registry/events/{number:04}").into_bytes()
}

#[derive(Clone, Debug)]
enum IndexStep {
    /// The writes of one transaction: a key, and whether it is put or deleted.
    Txn(Vec<(u16, bool)>),
    /// Puts of neighbouring keys, each in its own transaction.
    Run { first: u16, len: u16, rising: bool },
    /// One transaction that deletes all keys of a range.
    DeleteRange(u16, u16),
    /// Keeps a snapshot, which is compared at the end.
    Snapshot,
    /// Starts a compaction `back` revisions below the current one, unless one is running.
    Compact { back: u8 },
    /// Runs one slice of the compaction.
    Slice { budget: usize },
}

fn step() -> impl Strategy<Value = IndexStep> {
    prop_oneof![
        6 => prop::collection::vec((0..400u16, prop::bool::weighted(0.7)), 1..12).prop_map(IndexStep::Txn),
        // With few keys, histories are long, and a transaction writes the same key several times.
        3 => prop::collection::vec((0..6u16, prop::bool::weighted(0.6)), 1..6).prop_map(IndexStep::Txn),
        2 => (0..300u16, 1..40u16, any::<bool>())
            .prop_map(|(first, len, rising)| IndexStep::Run { first, len, rising }),
        1 => (0..400u16, 0..400u16).prop_map(|(start, end)| IndexStep::DeleteRange(start, end)),
        1 => Just(IndexStep::Snapshot),
        2 => (0..30u8).prop_map(|back| IndexStep::Compact { back }),
        4 => (0..40usize).prop_map(|budget| IndexStep::Slice { budget }),
    ]
}

/// A compaction that is running.
struct ModelCompaction {
    at: Revision,
    next: Option<Arc<[u8]>>,
    /// The rows that it must still remove, in this order.
    expected: std::vec::IntoIter<RowRevision>,
}

#[derive(Default)]
struct IndexAndModel {
    index: KeyIndex,
    model: Model,
    compaction: Option<ModelCompaction>,
}

impl IndexAndModel {
    fn write(&mut self, writes: impl IntoIterator<Item = (Vec<u8>, bool)>) {
        let main = self.model.current + 1;
        let mut sub = 0;
        for (key, is_put) in writes {
            let row = RowRevision::new(main, sub);
            if is_put {
                let lease = LeaseId(main % 3);
                assert_eq!(self.index.put(&key, row, lease), self.model.put(&key, row, lease));
                sub += 1;
            } else {
                let deleted = self.index.delete(&key, row);
                assert_eq!(deleted, self.model.delete(&key, row));
                sub += u32::from(deleted.is_some());
            }
            self.model.current = main;
        }
    }

    fn slice(&mut self, budget: usize) {
        let Some(mut compaction) = self.compaction.take() else { return };
        let slice = self.index.compact(compaction.at, compaction.next.take(), budget);
        assert!(slice.dropped.len() <= budget.max(1), "a slice goes over its budget");
        for row in slice.dropped {
            assert_eq!(Some(row), compaction.expected.next());
        }
        if slice.next.is_none() {
            assert_eq!(compaction.expected.next(), None, "the compaction ended early");
        } else {
            self.compaction = Some(ModelCompaction { next: slice.next, ..compaction });
        }
    }

    fn apply(&mut self, step: IndexStep) {
        match step {
            IndexStep::Txn(writes) => self.write(writes.into_iter().map(|(number, is_put)| (key(number), is_put))),
            IndexStep::Run { first, len, rising } => {
                for number in 0..len {
                    let number = first + if rising { number } else { len - 1 - number };
                    self.write([(sequential_key(number), true)]);
                }
            }
            IndexStep::DeleteRange(start, end) => {
                let mut keys = Vec::new();
                let (start, end) = (key(start), key(end));
                self.index.scan(&KeyRange::from_request(&start, &end), |key, _| {
                    keys.push((key.to_vec(), false));
                    ControlFlow::Continue(())
                });
                self.write(keys);
            }
            IndexStep::Compact { back } if self.compaction.is_none() => {
                let at = (self.model.current - i64::from(back)).max(self.model.compacted);
                let expected = self.model.compact(at).into_iter();
                self.compaction = Some(ModelCompaction { at: Revision(at), next: None, expected });
            }
            IndexStep::Slice { budget } => self.slice(budget),
            IndexStep::Compact { .. } | IndexStep::Snapshot => {}
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_index_responds_as_the_model_does(
        steps in prop::collection::vec(step(), 1..80),
        ranges in prop::collection::vec((0..400u16, 0..400u16), 1..6),
    ) {
        let ranges: Vec<_> = ranges.into_iter().map(|(start, end)| (key(start), key(end))).collect();
        let mut pair = IndexAndModel::default();
        let mut snapshots = Vec::new();
        for step in steps {
            let is_snapshot = matches!(step, IndexStep::Snapshot);
            pair.apply(step);
            pair.index.check_invariants();
            if is_snapshot {
                snapshots.push((pair.index.clone(), pair.model.clone()));
            }
        }
        assert_same(&pair.index, &pair.model, &ranges);
        while pair.compaction.is_some() {
            pair.slice(7);
        }
        assert_same(&pair.index, &pair.model, &ranges);
        for (index, model) in &snapshots {
            assert_same(index, model, &ranges);
        }
        let rebuilt = KeyIndex::build(pair.model.rows());
        assert_same(&rebuilt, &pair.model, &ranges);
    }
}

fn row(main: usize) -> RowRevision {
    RowRevision::new(main as i64, 0)
}

/// The number of keys in each leaf.
fn leaves(index: &KeyIndex) -> Vec<usize> {
    fn walk(node: &TreeNode, leaves: &mut Vec<usize>) {
        match node {
            TreeNode::Leaf(_) => leaves.push(node.len()),
            TreeNode::Branch(branch) => branch.children.iter().for_each(|child| walk(&child.node, leaves)),
        }
    }
    let mut leaves = Vec::new();
    walk(&index.tree.root.node, &mut leaves);
    leaves
}

fn put_all(keys: impl Iterator<Item = u32>) -> KeyIndex {
    let mut index = KeyIndex::default();
    for (main, key) in keys.enumerate() {
        index.put(&key.to_be_bytes(), row(main), LeaseId::NONE);
        index.check_invariants();
    }
    index
}

#[test]
fn rising_and_falling_keys_leave_full_leaves() {
    let rising = leaves(&put_all(0..1000));
    assert!(rising[..rising.len() - 1].iter().all(|len| *len == LEAF_LEN_MAX), "{rising:?}");
    let falling = leaves(&put_all((0..1000).rev()));
    assert!(falling[1..].iter().all(|len| *len == LEAF_LEN_MAX), "{falling:?}");
}

#[test]
fn random_inserts_leave_leaves_more_than_half_full() {
    let scattered = leaves(&put_all((0..2000u32).map(|number| number.wrapping_mul(2_654_435_761))));
    assert!(scattered.len() * LEAF_LEN_MAX * 11 < 2000 * 20, "{} leaves for 2000 keys", scattered.len());
}

/// Inserts falling keys above a full leaf, and rising keys below one. Without the joining of small leaves, each insert
/// would split off a new leaf.
#[test]
fn no_order_of_inserts_makes_a_tree_of_tiny_leaves() {
    for towards in [false, true] {
        let block = (0..100).map(|number| number * 1000);
        let gaps = (0..100u32).flat_map(|gap| {
            (1..20u32).map(move |step| gap * 1000 + if towards { 500 - step * 20 } else { 500 + step * 20 })
        });
        let found = leaves(&put_all(block.chain(gaps)));
        let keys: usize = found.iter().sum();
        assert!(keys * 4 >= found.len() * LEAF_LEN_MAX, "{} leaves for {keys} keys", found.len());
    }
}

#[test]
fn a_compaction_of_almost_everything_leaves_a_small_tree() {
    let mut index = put_all(0..3000);
    for number in 0..3000u32 {
        if number % 50 != 0 {
            index.delete(&number.to_be_bytes(), row(3000 + number as usize));
        }
    }
    let snapshot = index.clone();
    assert_eq!(index.compact(Revision(10_000), None, usize::MAX).dropped.len(), 2 * 2940);
    index.check_invariants();
    assert_eq!(index.count(&KeyRange::all()), 60);
    let found = leaves(&index);
    assert!(60 * 4 >= found.len() * LEAF_LEN_MAX, "{found:?}");
    for number in 0..60u32 {
        index.delete(&(number * 50).to_be_bytes(), row(20_000 + number as usize));
    }
    index.compact(Revision(30_000), None, usize::MAX);
    index.check_invariants();
    assert_eq!((leaves(&index), index.keep_at(Revision(40_000)).count()), (vec![0], 0));
    snapshot.check_invariants();
    assert_eq!(snapshot.keep_at(Revision(2999)).count(), 3000);
}

#[test]
fn a_delete_that_finds_nothing_changes_nothing() {
    let mut index = put_all(0..100);
    let snapshot = index.clone();
    assert_eq!(index.delete(b"nobody", row(1000)), None);
    assert!(Arc::ptr_eq(&index.tree.root.node, &snapshot.tree.root.node));
    assert!(index.delete(&7u32.to_be_bytes(), row(1001)).is_some());
    assert_eq!(index.delete(&7u32.to_be_bytes(), row(1002)), None);
}

#[test]
fn a_compaction_that_finds_nothing_shares_all_nodes_and_costs_no_slice() {
    let mut index = put_all(0..1000);
    let snapshot = index.clone();
    assert_eq!(index.compact(Revision(1000), None, 1), super::CompactSlice::default());
    assert!(Arc::ptr_eq(&index.tree.root.node, &snapshot.tree.root.node));
}

/// The rows of a frequently written key need several slices. Each slice stays within its budget, and the next one
/// continues at the same key.
#[test]
fn one_key_can_take_many_slices() {
    let mut index = KeyIndex::default();
    for main in 1..=1000 {
        index.put(b"hot", row(main), LeaseId::NONE);
    }
    let (mut from, mut slices, mut dropped) = (None, 0, Vec::new());
    loop {
        let slice = index.compact(Revision(1000), from.take(), 100);
        index.check_invariants();
        assert!(slice.dropped.len() <= 100);
        dropped.extend(slice.dropped);
        slices += 1;
        from = slice.next;
        if from.is_none() {
            break;
        }
        index.put(b"hot", row(1000 + slices), LeaseId::NONE);
    }
    assert!((10..=12).contains(&slices), "{slices}");
    assert!(dropped.into_iter().eq((1..1000).map(row)));
    assert_eq!(index.get_at(b"hot", Revision(1000)), Some(row(1000)));
}

#[test]
fn an_empty_index_responds() {
    let mut index = KeyIndex::build([]);
    index.check_invariants();
    assert_eq!(index.get(b"a"), None);
    assert_eq!(index.count(&KeyRange::all()), 0);
    assert_eq!(index.keep_at(Revision(1)).count(), 0);
    assert_eq!(index.compact(Revision(1), None, 10), super::CompactSlice::default());
}

/// All keys share a long prefix. Some end with zero bytes, and some are prefixes of others. The sort by cached heads
/// must order them correctly.
#[test]
fn building_sorts_keys_that_differ_late_or_only_in_length() {
    let long = vec![b'x'; 100];
    let keys: Vec<Vec<u8>> = (0..64)
        .map(|number| [&long[..number % 13], &vec![0; number / 13], &long[..number % 3]].concat())
        .chain((0..20).map(|number| [&long[..], &vec![0; number]].concat()))
        .collect();
    let mut model = Model::default();
    for (main, key) in keys.iter().cycle().take(300).enumerate() {
        model.put(key, row(main + 1), LeaseId(main as i64));
        model.current = main as i64 + 1;
    }
    let built = KeyIndex::build(model.rows());
    assert_same(&built, &model, &[(long.clone(), [&long[..], &[0; 9]].concat())]);
}

#[test]
#[should_panic(expected = "rows are not in rising order at 3.0")]
fn building_refuses_rows_out_of_order() {
    let written = Some(KeyMetadata { create: 1, version: 1, lease: LeaseId::NONE });
    KeyIndex::build([5, 3].map(|main| IndexRow { key: b"a", row: row(main), written }));
}
