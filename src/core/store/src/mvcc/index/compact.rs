//! Compacts the index in slices. Writes and snapshots continue between two slices.
//!
//! A slice works leaf by leaf. It searches for the next key with a row to remove; this copies nothing, and skips
//! subtrees without old rows. Then it changes the leaf of that key once. A slice ends at a key and not at a position in
//! the tree, so the tree may change before the next slice. Writes in between add only rows above `at`.

use std::sync::Arc;

use quorate_runtime::assertion::IS_CHECKED;
use quorate_runtime::invariant_in_tests;
use quorate_types::Revision;

use super::tree::{ChildNode, IndexTree, Leaf, LeafEdit, SubtreeSummary, TreeNode};
use crate::mvcc::revision::RowRevision;

/// The result of one slice of a compaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactSlice {
    /// The rows that the index has removed, and that the database may delete. They are ordered by key, and the rows of
    /// one key by revision.
    pub dropped: Vec<RowRevision>,
    /// The key at which the next slice begins; `None` if the compaction is complete.
    pub next: Option<Arc<[u8]>>,
}

/// The work that a slice may still do. A key with old rows that is looked at costs one, and so does a removed row.
struct SliceBudget {
    left: usize,
}

/// The result of a search for rows to remove.
enum SearchResult<'a> {
    /// This key has rows to remove.
    Droppable(&'a [u8]),
    /// The budget is used up before this key.
    BudgetSpent(&'a [u8]),
}

/// How far a leaf was compacted.
enum LeafProgress {
    /// The whole leaf was compacted. This is its last key.
    Complete(Arc<[u8]>),
    /// The budget was used up at this key. It may have more rows to remove.
    Paused(Arc<[u8]>),
}

/// Runs one slice of the compaction at `at`, from the key `from` on. `KeyIndex::compact` explains `budget`.
pub(super) fn compact(tree: &mut IndexTree, at: Revision, from: Option<Arc<[u8]>>, budget: usize) -> CompactSlice {
    let mut budget = SliceBudget { left: budget.max(1) };
    let mut dropped = Vec::new();
    let mut from = from.map_or_else(Vec::new, |from| from.to_vec());
    loop {
        let key: Arc<[u8]> = match find(&tree.root, Some(&from), at, &mut budget) {
            None => return CompactSlice { dropped, next: None },
            Some(SearchResult::BudgetSpent(key)) => return CompactSlice { dropped, next: Some(key.into()) },
            Some(SearchResult::Droppable(key)) => key.into(),
        };
        match tree.edit(&key, |edit| compact_leaf(edit, at, &mut budget, &mut dropped)) {
            LeafProgress::Paused(key) => return CompactSlice { dropped, next: Some(key) },
            LeafProgress::Complete(last) => {
                // The smallest possible next key.
                from.clear();
                from.extend_from_slice(&last);
                from.push(0);
            }
        }
    }
}

/// Searches for the first key from `from` on that has rows to remove. This key is not charged to the budget here, but
/// when it is changed.
fn find<'a>(
    child: &'a ChildNode,
    from: Option<&[u8]>,
    at: Revision,
    budget: &mut SliceBudget,
) -> Option<SearchResult<'a>> {
    if child.summary.stale == 0 {
        return None;
    }
    match &*child.node {
        TreeNode::Leaf(leaf) => {
            for index in from.map_or(0, |from| leaf.keys.below(from))..leaf.histories.len() {
                if budget.left == 0 {
                    return Some(SearchResult::BudgetSpent(leaf.keys.get(index)));
                }
                let history = &leaf.histories[index];
                if history.droppable(at) > 0 {
                    return Some(SearchResult::Droppable(leaf.keys.get(index)));
                }
                budget.left -= usize::from(history.stale_rows() > 0);
            }
            None
        }
        TreeNode::Branch(branch) => {
            let first = from.map_or(0, |from| branch.separators.up_to(from));
            (first..branch.children.len()).find_map(|index| {
                let from = from.filter(|_| index == first);
                find(&branch.children[index], from, at, budget)
            })
        }
    }
}

/// Removes rows from a leaf, beginning with the key that was found. The budget must not be empty.
fn compact_leaf(
    edit: LeafEdit<'_>,
    at: Revision,
    budget: &mut SliceBudget,
    dropped: &mut Vec<RowRevision>,
) -> LeafProgress {
    let LeafEdit { leaf, summary, found } = edit;
    let first = found.expect("the key was just found");
    let mut progress = LeafProgress::Complete(leaf.keys.last().expect("the key was just found").into());
    let mut gone = Vec::new();
    for index in first..leaf.histories.len() {
        if budget.left == 0 {
            progress = LeafProgress::Paused(leaf.keys.get(index).into());
            break;
        }
        let history = &mut leaf.histories[index];
        if history.stale_rows() == 0 {
            continue;
        }
        budget.left -= 1;
        let droppable = history.droppable(at);
        let visible = IS_CHECKED.then(|| history.get_at(at));
        // Removes at least one row, even with a spent budget, so that each slice makes progress.
        let dropping = droppable.min(budget.left.max(1));
        budget.left -= dropping.min(budget.left);
        if dropping > 0 && !history.drop_oldest(dropping, dropped) {
            gone.push(index);
        }
        invariant_in_tests!(
            visible == Some(history.get_at(at).filter(|_| gone.last() != Some(&index))),
            "a compaction keeps what a read at its revision sees"
        );
        if dropping < droppable {
            progress = LeafProgress::Paused(leaf.keys.get(index).into());
            break;
        }
    }
    leaf.remove_all(&gone);
    *summary = SubtreeSummary::of_all(leaf.histories.iter().map(SubtreeSummary::of_history));
    progress
}

impl Leaf {
    /// Removes the keys at these positions, which must be in rising order.
    fn remove_all(&mut self, positions: &[usize]) {
        if positions.is_empty() {
            return;
        }
        let is_kept = |index: usize| positions.binary_search(&index).is_err();
        self.keys = self.keys.filtered(is_kept);
        let mut index = 0;
        self.histories.retain(|_| {
            index += 1;
            is_kept(index - 1)
        });
    }
}
