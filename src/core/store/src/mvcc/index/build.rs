//! Builds the index from all rows at once, when a member starts.
//!
//! The rows come in the order in which they were written, so their keys are unordered. Inserting a million keys one by
//! one into a growing tree is slow. Instead the keys are collected in one buffer and sorted, and full leaves are built
//! from left to right.
//!
//! The sort compares eight cached bytes for each key, which are stored beside the row's number. Keys often share a long
//! prefix, and then these bytes are equal. Groups of keys with equal bytes are sorted again, by the bytes after their
//! common prefix.

use std::ops::Range;

use super::KeyIndex;
use super::key_history::{KeyHistory, KeyMetadata};
use super::keys;
use super::tree::{
    BRANCH_LEN_SPLIT_MIN, Branch, ChildNode, IndexTree, Leaf, TreeNode, branch_len_max, key_bytes_max, leaf_len_max,
};
use crate::mvcc::revision::RowRevision;

/// A row as the table `narrow` stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexRow<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The revision of the row.
    pub row: RowRevision,
    /// The metadata of the key after a put; `None` for a tombstone.
    pub written: Option<KeyMetadata>,
}

/// Collects rows and builds an index from them.
#[derive(Debug, Default)]
pub struct IndexBuilder {
    keys: Vec<u8>,
    rows: Vec<BuilderRow>,
}

/// A row whose key is in the buffer of the builder.
#[derive(Debug)]
struct BuilderRow {
    key_start: usize,
    key_len: u32,
    row: RowRevision,
    written: Option<KeyMetadata>,
}

/// A row in the order of keys.
#[derive(Clone, Copy)]
struct SortedRow {
    /// A part of the key that is compared first; see [`head`]. Each pass of the sort sets it from another depth.
    head: u64,
    /// The position of the row in the order of writing.
    row: u32,
}

impl IndexBuilder {
    /// Adds a row. Its revision must be above all rows before it.
    pub fn push(&mut self, row: IndexRow<'_>) {
        assert!(self.rows.last().is_none_or(|last| last.row < row.row), "rows are not in rising order at {}", row.row);
        let key_len = u32::try_from(row.key.len()).expect("a key is far smaller than 4 GiB: requests are limited");
        self.rows.push(BuilderRow { key_start: self.keys.len(), key_len, row: row.row, written: row.written });
        self.keys.extend_from_slice(row.key);
    }

    /// Builds the index from the added rows.
    pub fn finish(self) -> KeyIndex {
        let mut leaves = TreeLevel::default();
        let (mut leaf, mut leaf_separator) = (Leaf::default(), Box::default());
        let mut rows = self.sorted().into_iter().map(|place| &self.rows[place.row as usize]).peekable();
        while let Some(first) = rows.next() {
            let key = self.key(first);
            let mut history = KeyHistory::new(first.row, first.written);
            while let Some(next) = rows.next_if(|next| self.key(next) == key) {
                history.write(next.row, next.written);
            }
            if let Some(last) = leaf.keys.last()
                && (leaf.histories.len() >= leaf_len_max() || leaf.keys.bytes_len() + key.len() > key_bytes_max())
            {
                let separator = keys::separator(last, key).into();
                leaves.push(TreeNode::Leaf(close(&mut leaf)), std::mem::replace(&mut leaf_separator, separator));
            }
            leaf.insert(leaf.histories.len(), key, history);
        }
        if !leaf.histories.is_empty() {
            leaves.push(TreeNode::Leaf(close(&mut leaf)), leaf_separator);
        }
        KeyIndex { tree: leaves.into_tree() }
    }

    fn key(&self, row: &BuilderRow) -> &[u8] {
        &self.keys[row.key_start..][..row.key_len as usize]
    }

    /// The rows ordered by key, and the rows of one key in the order of writing.
    fn sorted(&self) -> Vec<SortedRow> {
        let count = u32::try_from(self.rows.len()).expect("the rows of an index fit in memory: fewer than 2^32");
        let mut places: Vec<SortedRow> = (0..count).map(|row| SortedRow { head: 0, row }).collect();
        let whole = 0..places.len();
        let mut ties = vec![whole];
        while let Some(tie) = ties.pop() {
            let first_tie = tie.start;
            let tied = &mut places[tie];
            let Some(first) = tied.first() else { continue };
            let first_key = self.key(&self.rows[first.row as usize]);
            let in_common =
                |place: &SortedRow| keys::common_prefix(first_key, self.key(&self.rows[place.row as usize]));
            let depth = tied.iter().map(in_common).min().unwrap_or(0);
            for place in tied.iter_mut() {
                place.head = head(self.key(&self.rows[place.row as usize]), depth);
            }
            tied.sort_unstable_by_key(|place| (place.head, place.row));
            ties.extend(new_ties(tied).map(|tie| first_tie + tie.start..first_tie + tie.end));
        }
        places
    }
}

/// Seven bytes of the key from `depth` on, followed by the number of remaining bytes, where 8 means more than seven. So
/// two different keys have equal heads only if both have more than seven bytes left, and the end of a key differs from
/// a zero byte.
fn head(key: &[u8], depth: usize) -> u64 {
    let rest = &key[depth..];
    let mut head = [0; 8];
    let shown = rest.len().min(7);
    head[..shown].copy_from_slice(&rest[..shown]);
    head[7] = rest.len().min(8) as u8;
    u64::from_be_bytes(head)
}

/// The groups of rows with equal heads whose keys may still differ.
fn new_ties(places: &[SortedRow]) -> impl Iterator<Item = Range<usize>> {
    let mut start = 0;
    let may_differ = |place: &SortedRow| place.head & 0xff == 8;
    places.chunk_by(|left, right| left.head == right.head).filter_map(move |equal| {
        let tie = start..start + equal.len();
        start = tie.end;
        (equal.len() > 1 && may_differ(&equal[0])).then_some(tie)
    })
}

fn close(leaf: &mut Leaf) -> Leaf {
    let mut full = std::mem::take(leaf);
    full.keys.shrink_to_fit();
    full.histories.shrink_to_fit();
    full
}

/// The nodes of one level of the tree, from left to right.
#[derive(Default)]
struct TreeLevel {
    nodes: Vec<LevelNode>,
}

/// A complete node.
struct LevelNode {
    child: ChildNode,
    /// The separator between this node and its left neighbour. Not used for the first node.
    separator: Box<[u8]>,
}

impl TreeLevel {
    fn push(&mut self, node: TreeNode, separator: Box<[u8]>) {
        self.nodes.push(LevelNode { child: ChildNode::new(node), separator });
    }

    /// The branches above these nodes.
    fn branches(self) -> Self {
        let mut branches = Self::default();
        let (mut branch, mut branch_separator) = (Branch::default(), Box::default());
        for LevelNode { child, separator } in self.nodes {
            let is_full = branch.children.len() >= branch_len_max()
                || branch.children.len() + 1 >= BRANCH_LEN_SPLIT_MIN
                    && branch.separators.bytes_len() + separator.len() > key_bytes_max();
            if is_full {
                branches.push(TreeNode::Branch(std::mem::take(&mut branch)), std::mem::take(&mut branch_separator));
            }
            if branch.children.is_empty() {
                branch_separator = separator;
            } else {
                branch.separators.push(&separator);
            }
            branch.children.push(child);
        }
        branches.push(TreeNode::Branch(branch), branch_separator);
        branches
    }

    /// Adds levels of branches until there is one root.
    fn into_tree(mut self) -> IndexTree {
        while self.nodes.len() > 1 {
            self = self.branches();
        }
        self.nodes.pop().map_or_else(IndexTree::default, |root| IndexTree { root: root.child })
    }
}
