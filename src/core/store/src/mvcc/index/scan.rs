//! Walks through the index, and counts keys.
//!
//! A walk descends once to the start of its range, and then goes from leaf to leaf. It skips subtrees without a visible
//! key, so tombstones that wait for a compaction cost little. A count adds up the summaries of subtrees along both
//! edges of the range. A count at an older revision enters only subtrees that were changed since.

use std::ops::ControlFlow;

use quorate_runtime::work;
use quorate_types::Revision;

use super::key_history::KeyHistory;
use super::range::{KeyRange, RangeEnd};
use super::tree::{Branch, ChildNode, IndexTree, Leaf, SubtreeSummary, TreeNode};

/// The bounds of a walk inside one subtree. A bound is `None` if it excludes no key of the subtree.
#[derive(Clone, Copy)]
struct Edges<'a> {
    /// Keys below this one are outside.
    low: Option<&'a [u8]>,
    /// This key and those above it are outside.
    high: Option<&'a [u8]>,
}

impl<'a> Edges<'a> {
    /// The bounds of a range; `None` if the range is empty. A single key must be looked up instead.
    fn of(range: &KeyRange<'a>) -> Option<Self> {
        let start = range.start();
        let low = (!start.is_empty()).then_some(start);
        match range.end() {
            RangeEnd::Single => unreachable!("a single key is looked up"),
            RangeEnd::Before(end) => (start < end).then_some(Self { low, high: Some(end) }),
            RangeEnd::Unbounded => Some(Self { low, high: None }),
        }
    }

    fn cover_all(self) -> bool {
        self.low.is_none() && self.high.is_none()
    }

    /// The positions in a leaf that are inside.
    fn in_leaf(self, leaf: &Leaf) -> std::ops::Range<usize> {
        let end = self.high.map_or(leaf.histories.len(), |high| leaf.keys.below(high));
        self.low.map_or(0, |low| leaf.keys.below(low)).min(end)..end
    }

    /// The children of a branch that may have keys inside, each with its own bounds.
    fn in_branch(self, branch: &Branch) -> impl Iterator<Item = (usize, Self)> {
        let first = self.low.map_or(0, |low| branch.separators.up_to(low));
        // All keys of a child are outside if its lower separator is the high bound.
        let last = self.high.map_or(branch.children.len() - 1, |high| branch.separators.below(high)).max(first);
        (first..=last).map(move |index| {
            let low = self.low.filter(|_| index == first);
            let high = self.high.filter(|_| index == last);
            (index, Self { low, high })
        })
    }
}

/// Decides which subtrees a walk enters.
pub(super) trait SubtreeFilter: Copy {
    /// True if the subtree may have a key that the walk looks for.
    fn enters(self, summary: SubtreeSummary) -> bool;
}

/// Lets a walk enter the subtrees with keys that exist now.
#[derive(Clone, Copy)]
pub(super) struct AliveNow;

/// Lets a walk enter the subtrees that may have keys that existed at this revision.
#[derive(Clone, Copy)]
pub(super) struct AliveAt(pub Revision);

/// Lets a walk enter the subtrees with rows that a compaction may remove.
#[derive(Clone, Copy)]
pub(super) struct WithOldRows;

impl SubtreeFilter for WithOldRows {
    fn enters(self, summary: SubtreeSummary) -> bool {
        summary.stale > 0
    }
}

impl SubtreeFilter for AliveNow {
    fn enters(self, summary: SubtreeSummary) -> bool {
        summary.live > 0
    }
}

impl SubtreeFilter for AliveAt {
    fn enters(self, summary: SubtreeSummary) -> bool {
        summary.live > 0 || summary.newest > self.0.0
    }
}

impl IndexTree {
    /// Calls `visit` for the keys of the range until `visit` breaks. `wanted` skips whole subtrees only, so `visit`
    /// also gets keys that are not wanted.
    pub(super) fn walk(
        &self,
        range: &KeyRange<'_>,
        wanted: impl SubtreeFilter,
        mut visit: impl FnMut(&[u8], &KeyHistory) -> ControlFlow<()>,
    ) {
        let mut visit = |key: &[u8], history: &KeyHistory| {
            work::on_key();
            visit(key, history)
        };
        let _: ControlFlow<()> = match range.as_single() {
            Some(key) => self.get(key).map_or(ControlFlow::Continue(()), |history| visit(key, history)),
            None if !wanted.enters(self.root.summary) => ControlFlow::Continue(()),
            None => match Edges::of(range) {
                Some(edges) => walk(&self.root.node, edges, wanted, &mut visit),
                None => ControlFlow::Continue(()),
            },
        };
    }

    /// The number of keys in the range that exist now.
    pub(super) fn count(&self, range: &KeyRange<'_>) -> u64 {
        if let Some(key) = range.as_single() {
            return u64::from(self.get(key).is_some_and(KeyHistory::is_alive));
        }
        let Some(Edges { low, high }) = Edges::of(range) else { return 0 };
        let below_high = high.map_or(self.root.summary.live, |high| self.live_below(high));
        below_high - low.map_or(0, |low| self.live_below(low))
    }

    /// The number of keys below `key` that exist now.
    fn live_below(&self, key: &[u8]) -> u64 {
        let (mut child, mut sum) = (&self.root, 0);
        loop {
            match &*child.node {
                TreeNode::Branch(branch) => {
                    let index = branch.separators.up_to(key);
                    sum += branch.children[..index].iter().map(|child| child.summary.live).sum::<u64>();
                    child = &branch.children[index];
                }
                TreeNode::Leaf(leaf) => {
                    let index = leaf.keys.below(key);
                    let are_all_alive = child.summary.live == leaf.histories.len() as u64;
                    return sum + if are_all_alive { index as u64 } else { count_alive(&leaf.histories[..index]) };
                }
            }
        }
    }

    /// The number of keys in the range that existed at revision `at`.
    pub(super) fn count_at(&self, range: &KeyRange<'_>, at: Revision) -> u64 {
        if let Some(key) = range.as_single() {
            return u64::from(self.get(key).is_some_and(|history| history.get_at(at).is_some()));
        }
        Edges::of(range).map_or(0, |edges| count_at(&self.root, edges, at))
    }

    /// The histories of all keys, in key order.
    pub(super) fn histories(&self) -> HistoryIter<'_> {
        HistoryIter { nodes: vec![std::slice::from_ref(&self.root).iter()], leaf: [].iter() }
    }
}

fn count_alive(histories: &[KeyHistory]) -> u64 {
    histories.iter().filter(|history| history.is_alive()).count() as u64
}

fn walk(
    node: &TreeNode,
    edges: Edges<'_>,
    wanted: impl SubtreeFilter,
    visit: &mut impl FnMut(&[u8], &KeyHistory) -> ControlFlow<()>,
) -> ControlFlow<()> {
    match node {
        TreeNode::Leaf(leaf) => {
            let mut visit_at = |index: usize| visit(leaf.keys.get(index), &leaf.histories[index]);
            let mut inside = edges.in_leaf(leaf);
            inside.try_for_each(&mut visit_at)
        }
        TreeNode::Branch(branch) => {
            let mut enter = |(index, edges): (usize, Edges<'_>)| {
                if !wanted.enters(branch.children[index].summary) {
                    return ControlFlow::Continue(());
                }
                walk(&branch.children[index].node, edges, wanted, visit)
            };
            let mut inside = edges.in_branch(branch);
            inside.try_for_each(&mut enter)
        }
    }
}

fn count_at(child: &ChildNode, edges: Edges<'_>, at: Revision) -> u64 {
    if edges.cover_all() && child.summary.newest <= at.0 {
        return child.summary.live;
    }
    match &*child.node {
        TreeNode::Leaf(leaf) => {
            leaf.histories[edges.in_leaf(leaf)].iter().filter(|history| history.get_at(at).is_some()).count() as u64
        }
        TreeNode::Branch(branch) => edges
            .in_branch(branch)
            .filter(|(index, _)| AliveAt(at).enters(branch.children[*index].summary))
            .map(|(index, edges)| count_at(&branch.children[index], edges, at))
            .sum(),
    }
}

/// The iterator that [`IndexTree::histories`] returns.
pub(super) struct HistoryIter<'a> {
    /// The remaining children of each branch on the way to the current leaf.
    nodes: Vec<std::slice::Iter<'a, ChildNode>>,
    leaf: std::slice::Iter<'a, KeyHistory>,
}

impl<'a> Iterator for HistoryIter<'a> {
    type Item = &'a KeyHistory;

    fn next(&mut self) -> Option<&'a KeyHistory> {
        loop {
            if let Some(history) = self.leaf.next() {
                return Some(history);
            }
            match self.nodes.last_mut()?.next().map(|child| &*child.node) {
                Some(TreeNode::Leaf(leaf)) => self.leaf = leaf.histories.iter(),
                Some(TreeNode::Branch(branch)) => self.nodes.push(branch.children.iter()),
                None => drop(self.nodes.pop()),
            }
        }
    }
}
