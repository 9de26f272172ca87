//! The tree of the index: leaves with sorted keys, and branches with a summary of each subtree.
//!
//! Snapshots share nodes. A change walks from the root to one leaf. It modifies each node on this path in place if no
//! snapshot shares the node, and otherwise replaces it by a copy. So a snapshot costs one pointer, and the first change
//! after it copies a few nodes. Readers never wait, and never see half a change.
//!
//! A node that exceeds its limit is split in the middle. If the change was at the end or at the start of the node, it
//! is split there, so that inserts in rising or falling order leave full nodes. A node that has lost content is joined
//! with a neighbour if one of the two is small and one node can hold both. Empty nodes are removed. Key lengths vary,
//! so there is also a limit for the key bytes of a node.
//!
//! Invariants, checked by [`IndexTree::check_invariants`]:
//! - All leaves have the same depth. Only the root may be an empty leaf. A root that is a branch has at least two
//!   children.
//! - Keys rise. Separator `i` is above all keys of child `i`, and not above any key of child `i + 1`.
//! - Each summary is the sum over everything below its node.
//! - No node exceeds its limits, and no two neighbouring siblings are both small if one node could hold them.

use std::sync::Arc;

use quorate_runtime::{mark, tunable};

use super::key_history::KeyHistory;
use super::keys::{self, PackedKeys};

/// The maximum number of keys in a leaf. This and the other limits are small in tests, so that few keys make deep
/// trees.
pub(super) const LEAF_LEN_MAX: usize = if cfg!(test) { 8 } else { 32 };
/// The maximum number of children of a branch.
pub(super) const BRANCH_LEN_MAX: usize = if cfg!(test) { 8 } else { 16 };
// A node with a single key or child must count as small; see `TreeNode::is_small`.
const _: () = assert!(LEAF_LEN_MAX / 4 >= 2 && BRANCH_LEN_MAX / 4 >= 2);
/// A node is split if it has more key bytes than this, and more than one key (a branch: more than three children). Only
/// keys of more than 128 bytes lead to that.
pub(super) const KEY_BYTES_MAX: usize = if cfg!(test) { 256 } else { 8192 };
/// A branch is split because of its key bytes only if it has at least this many children. With fewer, a split would
/// gain nothing.
pub(super) const BRANCH_LEN_SPLIT_MIN: usize = 4;
/// Spare places in a leaf that is copied for an insert, because the next inserts often go into the same leaf.
const COPY_ROOM: usize = 4;

/// The number of keys at which a leaf is full.
pub(super) fn leaf_len_max() -> usize {
    tunable!("index-leaf-keys", LEAF_LEN_MAX, 8..=32)
}

/// The number of children at which a branch is full.
pub(super) fn branch_len_max() -> usize {
    tunable!("index-branch-children", BRANCH_LEN_MAX, 8..=16)
}

/// The number of key bytes at which a node with several keys is full.
pub(super) fn key_bytes_max() -> usize {
    tunable!("index-node-bytes", KEY_BYTES_MAX, 256..=8192)
}

/// A summary of everything below a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SubtreeSummary {
    /// The number of keys that exist now.
    pub live: u64,
    /// The number of all other rows: older ones, and tombstones. A compaction skips a subtree that has none.
    pub stale: u64,
    /// The highest `main` revision. A read at this revision or later sees exactly the live keys.
    pub newest: i64,
}

impl SubtreeSummary {
    /// Adds the summary of another subtree to this one.
    pub(super) fn add(&mut self, other: Self) {
        self.live += other.live;
        self.stale += other.stale;
        self.newest = self.newest.max(other.newest);
    }

    /// The summary of a single key.
    pub(super) fn of_history(history: &KeyHistory) -> Self {
        Self { live: u64::from(history.is_alive()), stale: history.stale_rows() as u64, newest: history.row().main }
    }

    /// The summary of several subtrees together.
    pub(super) fn of_all(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut sum = Self::default();
        parts.into_iter().for_each(|part| sum.add(part));
        sum
    }
}

#[derive(Debug)]
pub(super) enum TreeNode {
    Leaf(Leaf),
    Branch(Branch),
}

#[derive(Debug, Default)]
pub(super) struct Leaf {
    /// Has room for one key above the limit, because a leaf is split after the insert that exceeds it.
    pub keys: PackedKeys<{ LEAF_LEN_MAX + 1 }>,
    pub histories: Vec<KeyHistory>,
}

#[derive(Debug, Default)]
pub(super) struct Branch {
    /// One fewer than `children`.
    pub separators: PackedKeys<BRANCH_LEN_MAX>,
    pub children: Vec<ChildNode>,
}

/// A child node with its summary. The summary is stored here so that a count need not read the node itself.
#[derive(Clone, Debug)]
pub(super) struct ChildNode {
    pub node: Arc<TreeNode>,
    pub summary: SubtreeSummary,
}

/// The B-tree of all keys. A clone shares all nodes with the original.
#[derive(Clone, Debug)]
pub(super) struct IndexTree {
    pub root: ChildNode,
}

/// The effect of a change on a node.
struct EditOutcome<R> {
    value: R,
    /// The node has lost keys or children, so it may be small or empty now.
    has_shrunk: bool,
    split: Option<Split>,
}

/// The right part of a node that was split.
struct Split {
    separator: Box<[u8]>,
    right: ChildNode,
}

/// A leaf that is being changed.
pub(super) struct LeafEdit<'a> {
    pub leaf: &'a mut Leaf,
    /// The change must update this summary.
    pub summary: &'a mut SubtreeSummary,
    /// `Ok` with the position of the key, or `Err` with the position at which it would be inserted.
    pub found: Result<usize, usize>,
}

/// The condition under which two siblings are joined, if one node can hold both.
#[derive(Clone, Copy)]
enum JoinIf {
    BothSmall,
    EitherSmall,
}

impl JoinIf {
    fn applies(self, left: &TreeNode, right: &TreeNode) -> bool {
        match self {
            Self::BothSmall => left.is_small() && right.is_small(),
            Self::EitherSmall => left.is_small() || right.is_small(),
        }
    }
}

impl Default for IndexTree {
    fn default() -> Self {
        Self { root: ChildNode::new(TreeNode::Leaf(Leaf::default())) }
    }
}

impl IndexTree {
    /// The history of `key`, also if its newest row is a tombstone.
    pub(super) fn get(&self, key: &[u8]) -> Option<&KeyHistory> {
        let mut node = &self.root.node;
        loop {
            match &**node {
                TreeNode::Branch(branch) => node = &branch.children[branch.separators.up_to(key)].node,
                TreeNode::Leaf(leaf) => return leaf.keys.search(key).ok().map(|index| &leaf.histories[index]),
            }
        }
    }

    /// Calls `change` with the leaf that contains `key`, or into which `key` belongs.
    pub(super) fn edit<R>(&mut self, key: &[u8], change: impl FnOnce(LeafEdit<'_>) -> R) -> R {
        let EditOutcome { value, has_shrunk, split } = edit(&mut self.root, key, change);
        if let Some(Split { separator, right }) = split {
            let mut branch = Branch { separators: PackedKeys::default(), children: vec![self.root.clone(), right] };
            branch.separators.push(&separator);
            self.root = ChildNode::new(TreeNode::Branch(branch));
        }
        if has_shrunk {
            while let TreeNode::Branch(branch) = &*self.root.node {
                match branch.children.as_slice() {
                    [] => *self = Self::default(),
                    [only] => self.root = only.clone(),
                    _ => break,
                }
            }
        }
        value
    }

    /// Panics with a description if an invariant from the head of this file does not hold. Walks through the whole
    /// tree.
    pub(super) fn check_invariants(&self) {
        if let TreeNode::Branch(branch) = &*self.root.node {
            assert!(branch.children.len() >= 2, "the root has a single child");
        }
        check(&self.root, None, None, true);
    }
}

impl ChildNode {
    /// Wraps a node, and computes its summary.
    pub(super) fn new(node: TreeNode) -> Self {
        Self { summary: node.summary(), node: Arc::new(node) }
    }
}

impl TreeNode {
    /// The number of keys of a leaf, or of children of a branch.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.histories.len(),
            Self::Branch(branch) => branch.children.len(),
        }
    }

    fn len_max(&self) -> usize {
        match self {
            Self::Leaf(_) => leaf_len_max(),
            Self::Branch(_) => branch_len_max(),
        }
    }

    /// True if the node should be joined with a neighbour when one node can hold both.
    fn is_small(&self) -> bool {
        self.len() < self.len_max() / 4
    }

    fn key_bytes_len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.keys.bytes_len(),
            Self::Branch(branch) => branch.separators.bytes_len(),
        }
    }

    fn summary(&self) -> SubtreeSummary {
        match self {
            Self::Leaf(leaf) => SubtreeSummary::of_all(leaf.histories.iter().map(SubtreeSummary::of_history)),
            Self::Branch(branch) => SubtreeSummary::of_all(branch.children.iter().map(|child| child.summary)),
        }
    }

    fn copy(&self, room: usize) -> Self {
        match self {
            Self::Leaf(leaf) => {
                Self::Leaf(Leaf { keys: leaf.keys.copy(room), histories: keys::copy(&leaf.histories, room) })
            }
            Self::Branch(branch) => Self::Branch(Branch {
                separators: branch.separators.copy(room),
                children: keys::copy(&branch.children, room),
            }),
        }
    }
}

/// Returns the node for changes. If a snapshot shares it, it is first replaced by a copy, with `room` spare places.
fn own(node: &mut Arc<TreeNode>, room: usize) -> &mut TreeNode {
    if Arc::get_mut(node).is_none() {
        *node = Arc::new(node.copy(room));
    }
    Arc::get_mut(node).expect("a node that was just copied is not shared")
}

fn edit<R>(child: &mut ChildNode, key: &[u8], change: impl FnOnce(LeafEdit<'_>) -> R) -> EditOutcome<R> {
    let ChildNode { node, summary } = child;
    // The search comes before the copy, because only an insert needs spare places in it.
    let found = match &**node {
        TreeNode::Leaf(leaf) => leaf.keys.search(key),
        TreeNode::Branch(branch) => Ok(branch.separators.up_to(key)),
    };
    match own(node, if found.is_err() { COPY_ROOM } else { 0 }) {
        TreeNode::Leaf(leaf) => {
            let len_before = leaf.histories.len();
            let value = change(LeafEdit { leaf, summary, found });
            let has_shrunk = leaf.histories.len() < len_before;
            let split = leaf.split_if_over(found.unwrap_or_else(|index| index));
            if split.is_some() {
                *summary = node.summary();
            }
            EditOutcome { value, has_shrunk, split }
        }
        TreeNode::Branch(branch) => {
            let index = found.unwrap_or_else(|index| index);
            let (len_before, before) = (branch.children.len(), branch.children[index].summary);
            let below = edit(&mut branch.children[index], key, change);
            let mut after = branch.children[index].summary;
            if let Some(split) = below.split {
                after.add(split.right.summary);
                branch.insert(index + 1, split);
                branch.rebalance_split(index);
            }
            if below.has_shrunk {
                branch.rebalance_shrunk(index);
            }
            let has_shrunk = branch.children.len() < len_before;
            let split = branch.split_if_over(index);
            if split.is_some() || after.newest < before.newest {
                *summary = node.summary();
            } else {
                summary.live = summary.live - before.live + after.live;
                summary.stale = summary.stale - before.stale + after.stale;
                summary.newest = summary.newest.max(after.newest);
            }
            EditOutcome { value: below.value, has_shrunk, split }
        }
    }
}

/// The position at which a node of `len` parts is split. It exceeds `len_max` or the limit of key bytes, and has last
/// grown at position `grown`.
fn split_point<const MAX: usize>(len: usize, len_max: usize, grown: usize, keys: &PackedKeys<MAX>) -> usize {
    match grown {
        0 => 1,
        grown if grown + 1 == len => len - 1,
        _ if len > len_max => len / 2,
        _ => keys.middle_by_bytes().clamp(1, len - 1),
    }
}

impl Leaf {
    /// Inserts a key at position `index`. The caller updates the summary, and splits the leaf if necessary.
    pub(super) fn insert(&mut self, index: usize, key: &[u8], history: KeyHistory) {
        self.keys.insert(index, key);
        keys::reserve(&mut self.histories, 1);
        self.histories.insert(index, history);
    }

    /// Splits the leaf if it exceeds a limit. `grown` is the position of the last insert.
    fn split_if_over(&mut self, grown: usize) -> Option<Split> {
        let len = self.histories.len();
        if len <= leaf_len_max() && (len < 2 || self.keys.bytes_len() <= key_bytes_max()) {
            return None;
        }
        let point = split_point(len, leaf_len_max(), grown, &self.keys);
        let right = Self { keys: self.keys.split_off(point), histories: self.histories.split_off(point) };
        let last = self.keys.last().expect("a split leaves keys on the left");
        let separator = keys::separator(last, right.keys.get(0)).into();
        Some(Split { separator, right: ChildNode::new(TreeNode::Leaf(right)) })
    }
}

impl Branch {
    fn insert(&mut self, index: usize, split: Split) {
        self.separators.insert(index - 1, &split.separator);
        keys::reserve(&mut self.children, 1);
        self.children.insert(index, split.right);
    }

    /// Splits the branch if it exceeds a limit. `grown` is the child that was split.
    fn split_if_over(&mut self, grown: usize) -> Option<Split> {
        let len = self.children.len();
        let is_over =
            len > branch_len_max() || len >= BRANCH_LEN_SPLIT_MIN && self.separators.bytes_len() > key_bytes_max();
        if !is_over {
            return None;
        }
        mark!("index_branch_splits");
        // The new child is the one after `grown`. If `grown` was the last child before, the new one is the last now.
        let grown = if grown == 0 { 0 } else { grown + 1 };
        let point = split_point(len, branch_len_max(), grown, &self.separators);
        let right = Self { separators: self.separators.split_off(point), children: self.children.split_off(point) };
        let separator = self.separators.remove(point - 1);
        Some(Split { separator, right: ChildNode::new(TreeNode::Branch(right)) })
    }

    /// Call this after child `index` was split. A split at the end of a node makes a small node. Many such splits in
    /// one place would fill the tree with small nodes, so small neighbours are joined.
    fn rebalance_split(&mut self, index: usize) {
        self.join_if(index + 1, JoinIf::BothSmall);
        if index > 0 {
            self.join_if(index - 1, JoinIf::BothSmall);
        }
    }

    /// Call this after child `index` has lost content. It is removed if it is empty, and otherwise joined with its
    /// neighbours if one node can hold both.
    fn rebalance_shrunk(&mut self, index: usize) {
        if self.children[index].node.len() == 0 {
            self.children.remove(index);
            if self.separators.len() > 0 {
                self.separators.remove(index.saturating_sub(1));
            }
        }
        let mut left = index.saturating_sub(1);
        while left <= index && left + 1 < self.children.len() {
            if !self.join_if(left, JoinIf::EitherSmall) {
                left += 1;
            }
        }
    }

    /// Joins child `left` with the next child, if there is one, if `wanted` applies, and if one node can hold both.
    fn join_if(&mut self, left: usize, wanted: JoinIf) -> bool {
        let Some([ChildNode { node: one, .. }, ChildNode { node: other, .. }]) = self.children.get(left..left + 2)
        else {
            return false;
        };
        if !wanted.applies(one, other) || !fit_together(one, self.separators.get(left), other, key_bytes_max()) {
            return false;
        }
        let (right, separator) = (self.children.remove(left + 1), self.separators.remove(left));
        let joined = &mut self.children[left];
        joined.summary.add(right.summary);
        let right = Arc::try_unwrap(right.node).unwrap_or_else(|shared| shared.copy(0));
        match (own(&mut joined.node, right.len()), right) {
            (TreeNode::Leaf(left), TreeNode::Leaf(right)) => {
                left.keys.append(&right.keys);
                keys::reserve(&mut left.histories, right.histories.len());
                left.histories.extend(right.histories);
            }
            (TreeNode::Branch(left), TreeNode::Branch(right)) => {
                let seam = left.children.len() - 1;
                left.separators.push(&separator);
                left.separators.append(&right.separators);
                keys::reserve(&mut left.children, right.children.len());
                left.children.extend(right.children);
                // Two children that were not siblings before are neighbours now.
                left.join_if(seam, JoinIf::BothSmall);
            }
            _ => unreachable!("siblings are equally deep"),
        }
        true
    }
}

fn fit_together(left: &TreeNode, separator: &[u8], right: &TreeNode, key_bytes_max: usize) -> bool {
    let key_bytes = left.key_bytes_len() + separator.len() + right.key_bytes_len();
    // Leave a quarter free: if the joined node were full, the next insert would split it again.
    left.len() + right.len() <= left.len_max() * 3 / 4 && key_bytes <= key_bytes_max
}

/// Checks the invariants of a node and returns its depth. Its keys must not be below `low`, and must be below `high`.
fn check(child: &ChildNode, low: Option<&[u8]>, high: Option<&[u8]>, is_root: bool) -> usize {
    let node = &*child.node;
    assert!(node.len() <= node.len_max(), "a node is over its limit");
    assert!(is_root || node.len() > 0, "an empty node was not removed");
    assert_eq!(node.summary(), child.summary, "the summary of a node is wrong");
    match node {
        TreeNode::Leaf(leaf) => {
            check_keys(&leaf.keys, low, high);
            assert_eq!(leaf.keys.len(), leaf.histories.len(), "a leaf needs a key for each history");
            leaf.histories.iter().for_each(KeyHistory::check_invariants);
            1
        }
        TreeNode::Branch(branch) => {
            check_keys(&branch.separators, low, high);
            let len = branch.children.len();
            assert_eq!(branch.separators.len() + 1, len, "a branch needs a separator between children");
            let depths: Vec<usize> = (0..len)
                .map(|index| {
                    let low = index.checked_sub(1).map(|before| branch.separators.get(before)).or(low);
                    let high = (index + 1 < len).then(|| branch.separators.get(index)).or(high);
                    check(&branch.children[index], low, high, false)
                })
                .collect();
            assert!(depths.iter().all(|depth| *depth == depths[0]), "leaves are not equally deep");
            for (index, pair) in branch.children.windows(2).enumerate() {
                let (left, right) = (&pair[0].node, &pair[1].node);
                // Checked with half of the limit for key bytes: separators change their length, so two nodes that were
                // too large to join may fit together later.
                let could_join = fit_together(left, branch.separators.get(index), right, key_bytes_max() / 2);
                assert!(!(left.is_small() && right.is_small() && could_join), "two small siblings were not joined");
            }
            depths[0] + 1
        }
    }
}

fn check_keys<const MAX: usize>(keys: &PackedKeys<MAX>, low: Option<&[u8]>, high: Option<&[u8]>) {
    keys.check_invariants();
    for key in keys.iter() {
        assert!(low.is_none_or(|low| low <= key) && high.is_none_or(|high| key < high), "a key is in the wrong node");
    }
    let longest = keys.iter().map(<[u8]>::len).max().unwrap_or(0);
    assert!(keys.bytes_len() <= key_bytes_max() + 2 * longest, "the keys of a node are over their limit");
}
