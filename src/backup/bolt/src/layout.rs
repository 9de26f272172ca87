//! Decides which pair goes on which page.
//!
//! A leaf takes pairs until the next one does not fit. A pair that is larger than a page gets a leaf of its own, with
//! overflow pages. A full leaf gets the next page number and becomes a child of the branch above. A branch is also
//! closed when the next child does not fit, but only once it has at least two children. So a branch comes after its
//! children in the file, and their page numbers are known when it is written.
//!
//! The planner knows only the lengths of the pairs, and the writer has their bytes. Both use a [`BucketTree`], so they
//! always get the same layout.

use crate::format::{ELEMENT_BYTES, HEADER_BYTES};

/// The first key of a page. The planner has only its length.
pub(crate) trait FirstKey {
    fn len_bytes(&self) -> usize;
}

impl FirstKey for usize {
    fn len_bytes(&self) -> usize {
        *self
    }
}

impl FirstKey for Box<[u8]> {
    fn len_bytes(&self) -> usize {
        self.len()
    }
}

/// A page with its overflow pages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageRun {
    pub(crate) page: u64,
    pub(crate) pages: u64,
}

/// Receives the complete pages, in the order of their numbers.
pub(crate) trait PageSink<K> {
    /// A leaf with all pairs that were added since the last leaf.
    fn leaf(&mut self, run: PageRun);
    /// A branch with these children, each with its first key and its page.
    fn branch(&mut self, run: PageRun, children: &[(K, u64)]);
}

/// Assigns page numbers.
#[derive(Debug)]
pub(crate) struct PageNumbering {
    pub(crate) page_bytes: usize,
    /// The number of the next page.
    pub(crate) next: u64,
}

impl PageNumbering {
    fn take(&mut self, bytes: usize) -> PageRun {
        let run = PageRun { page: self.next, pages: bytes.div_ceil(self.page_bytes) as u64 };
        self.next += run.pages;
        run
    }
}

/// The unfinished tree of one bucket.
pub(crate) struct BucketTree<K> {
    leaf: OpenLeaf<K>,
    /// One branch for each level, beginning with the level above the leaves.
    branches: Vec<OpenBranch<K>>,
}

struct OpenLeaf<K> {
    first_key: Option<K>,
    bytes: usize,
}

struct OpenBranch<K> {
    children: Vec<(K, u64)>,
    bytes: usize,
}

impl<K> OpenLeaf<K> {
    fn new() -> Self {
        Self { first_key: None, bytes: HEADER_BYTES }
    }
}

impl<K> OpenBranch<K> {
    fn new() -> Self {
        Self { children: Vec::new(), bytes: HEADER_BYTES }
    }
}

impl<K: FirstKey> BucketTree<K> {
    /// A tree without pairs.
    pub(crate) fn new() -> Self {
        Self { leaf: OpenLeaf::new(), branches: Vec::new() }
    }

    /// Adds a pair of `pair_bytes` bytes to the current leaf. If the pair does not fit, the leaf is closed first.
    pub(crate) fn add(
        &mut self,
        first_key: impl FnOnce() -> K,
        pair_bytes: usize,
        numbering: &mut PageNumbering,
        sink: &mut impl PageSink<K>,
    ) {
        let needed = ELEMENT_BYTES + pair_bytes;
        if self.leaf.first_key.is_some() && self.leaf.bytes + needed > numbering.page_bytes {
            self.close_leaf(numbering, sink);
        }
        self.leaf.first_key.get_or_insert_with(first_key);
        self.leaf.bytes += needed;
    }

    fn close_leaf(&mut self, numbering: &mut PageNumbering, sink: &mut impl PageSink<K>) {
        let leaf = std::mem::replace(&mut self.leaf, OpenLeaf::new());
        let run = numbering.take(leaf.bytes);
        sink.leaf(run);
        let first_key = leaf.first_key.expect("a leaf that is closed has pairs");
        self.add_child(0, first_key, run.page, numbering, sink);
    }

    fn add_child(
        &mut self,
        level: usize,
        key: K,
        page: u64,
        numbering: &mut PageNumbering,
        sink: &mut impl PageSink<K>,
    ) {
        if level == self.branches.len() {
            self.branches.push(OpenBranch::new());
        }
        let needed = ELEMENT_BYTES + key.len_bytes();
        let branch = &self.branches[level];
        if branch.children.len() >= 2 && branch.bytes + needed > numbering.page_bytes {
            self.close_branch(level, numbering, sink);
        }
        let branch = &mut self.branches[level];
        branch.children.push((key, page));
        branch.bytes += needed;
    }

    fn close_branch(&mut self, level: usize, numbering: &mut PageNumbering, sink: &mut impl PageSink<K>) {
        let branch = std::mem::replace(&mut self.branches[level], OpenBranch::new());
        let run = numbering.take(branch.bytes);
        sink.branch(run, &branch.children);
        let (first_key, _) = branch.children.into_iter().next().expect("a branch that is closed has children");
        self.add_child(level + 1, first_key, run.page, numbering, sink);
    }

    /// Closes all unfinished pages. Returns the page of the root.
    pub(crate) fn finish(mut self, numbering: &mut PageNumbering, sink: &mut impl PageSink<K>) -> u64 {
        if self.leaf.first_key.is_none() && self.branches.is_empty() {
            // An empty bucket is one empty leaf.
            let run = numbering.take(self.leaf.bytes);
            sink.leaf(run);
            return run.page;
        }
        if self.leaf.first_key.is_some() {
            self.close_leaf(numbering, sink);
        }
        let mut level = 0;
        loop {
            let is_top = level + 1 == self.branches.len();
            match &self.branches[level].children[..] {
                [(_, only)] if is_top => return *only,
                _ => self.close_branch(level, numbering, sink),
            }
            level += 1;
        }
    }
}
