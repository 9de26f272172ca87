//! Reads many entries of a table straight from the file.
//!
//! redb allocates each page that it reads and evicts another one for it, which costs several times the read itself. A cursor
//! reads leaves into one buffer, and neighbouring leaves in one call. Only branches go to the row cache.
//!
//! redb changes no page while a read transaction can reach it, and writes all pages before a commit ends. So the
//! transaction that began at a [`Commit`] must stay open while cursors read it. As with redb, callers verify the values.

use std::ops::Range;

use bytes::Bytes;
use quorate_runtime::{mark, tunable};
use redb::StorageError;

use crate::database::backend::DatabaseFile;
use crate::database::format::{BLOCK_TABLE, PART_TABLE};
use crate::database::pages::{Header, PAGE_BYTES, Page, Tree};
use crate::rows::row_cache::RowCache;
use crate::sync::Arc;

/// The most bytes of neighbouring leaves in one read. More would not stay in the processor's cache.
const RUN_BYTES_MAX: u64 = 128 << 10;
/// Leaves count as neighbours across a gap of this size, such as a branch between them.
const GAP_BYTES_MAX: u64 = 2 * PAGE_BYTES as u64;
/// Only a damaged tree is deeper.
const DEPTH_MAX: usize = 32;

type Result<T> = std::result::Result<T, StorageError>;

/// The tables of one commit.
pub(crate) struct Commit {
    header: Header,
    pub(crate) file: Arc<DatabaseFile>,
    pub(crate) cache: Arc<RowCache>,
}

impl Commit {
    /// The last commit of `file`. No other one may be under way.
    pub(crate) fn last(file: &Arc<DatabaseFile>, cache: &Arc<RowCache>) -> Self {
        Self { header: file.header(), file: Arc::clone(file), cache: Arc::clone(cache) }
    }

    fn tree_of(&self, table: &str) -> Result<Option<Tree>> {
        let mut list = Cursor { root: Some(self.header.tables()), ..Cursor::new("") };
        let definition = list.get(self, table.as_bytes())?.ok_or_else(|| broken("the list of tables"))?;
        let tree = Tree::of_table(definition);
        list.keep_leaf(self);
        Ok(tree)
    }
}

/// A position in a table. All calls must name the same commit.
pub(crate) struct Cursor {
    table: &'static str,
    /// Looked up by the first call. The inner `None` is an empty table.
    root: Option<Option<Tree>>,
    /// The branches above the leaf, from the root down.
    path: Vec<Branch>,
    leaf: Option<Leaf>,
    run: Run,
}

struct Branch {
    tree: Tree,
    bytes: Bytes,
    child: usize,
}

struct Leaf {
    tree: Tree,
    bytes: LeafBytes,
    /// The entry that comes next.
    next: usize,
}

enum LeafBytes {
    Cached(Bytes),
    InRun(Range<usize>),
}

/// The last read of the file.
#[derive(Default)]
struct Run {
    buffer: Vec<u8>,
    place: Range<u64>,
    /// How much was read in sequence before. The next read is at most as long, so a short walk reads little ahead.
    sequence_bytes: u64,
}

fn broken(what: &str) -> StorageError {
    StorageError::Corrupted(format!("{what} cannot be read"))
}

/// Turns the `None` of an impossible page into an error.
fn sound<T>(found: Option<T>) -> Result<T> {
    found.ok_or_else(|| broken("a page"))
}

impl Branch {
    fn page(&self) -> Result<Page<'_>> {
        sound(Page::new(&self.bytes, &self.tree))
    }
}

impl Leaf {
    #[inline]
    fn page<'a>(&'a self, run: &'a Run) -> Result<Page<'a>> {
        let bytes = match &self.bytes {
            LeafBytes::Cached(bytes) => bytes,
            LeafBytes::InRun(within) => &run.buffer[within.clone()],
        };
        sound(Page::new(bytes, &self.tree))
    }

    /// The bytes of the page, which the cache gets unless they are from there.
    fn kept(&self, run: &Run, commit: &Commit) -> Bytes {
        match &self.bytes {
            LeafBytes::Cached(bytes) => bytes.clone(),
            LeafBytes::InRun(within) => {
                let bytes = Bytes::copy_from_slice(&run.buffer[within.clone()]);
                commit.cache.put_page(&self.tree, &bytes);
                bytes
            }
        }
    }
}

impl Cursor {
    /// A cursor of `table`. It reads nothing yet.
    pub(crate) fn new(table: &'static str) -> Self {
        Self { table, root: None, path: Vec::new(), leaf: None, run: Run::default() }
    }

    /// The value of `key`. That is cheapest for the key after the last one.
    pub(crate) fn get(&mut self, commit: &Commit, key: &[u8]) -> Result<Option<&[u8]>> {
        self.seek(commit, key)?;
        let Some(leaf) = &mut self.leaf else { return Ok(None) };
        let at = leaf.next;
        let page = leaf.page(&self.run)?;
        if at == page.count || page.key(at) != Some(key) {
            return Ok(None);
        }
        leaf.next += 1;
        sound(leaf.page(&self.run)?.value(at)).map(Some)
    }

    /// Moves before the first entry whose key is `key` or higher.
    pub(crate) fn seek(&mut self, commit: &Commit, key: &[u8]) -> Result<()> {
        if let Some(leaf) = &mut self.leaf {
            let page = leaf.page(&self.run)?;
            if leaf.next < page.count && page.key(leaf.next) == Some(key) {
                return Ok(());
            }
            if (page.key(0)..=page.key(page.count - 1)).contains(&Some(key)) {
                leaf.next = sound(page.rank(key))?;
                return Ok(());
            }
        }
        let root = self.root.map_or_else(|| commit.tree_of(self.table), Ok)?;
        self.root = Some(root);
        root.map_or(Ok(()), |root| self.descend(commit, 0, root, key))
    }

    /// The next key and its value, after a [`Cursor::seek`].
    pub(crate) fn next(&mut self, commit: &Commit) -> Result<Option<(&[u8], &[u8])>> {
        let Some(leaf) = &self.leaf else { return Ok(None) };
        if leaf.next == leaf.page(&self.run)?.count {
            let has_more = |branch: &Branch| branch.page().is_ok_and(|page| branch.child < page.count);
            let Some(depth) = self.path.iter().rposition(has_more) else { return Ok(None) };
            let branch = &mut self.path[depth];
            branch.child += 1;
            let child = sound(branch.page()?.child(branch.child))?;
            self.descend(commit, depth + 1, child, &[])?;
        }
        let leaf = self.leaf.as_mut().expect("a descent ends in a leaf");
        leaf.next += 1;
        let page = leaf.page(&self.run)?;
        sound(page.key(leaf.next - 1).zip(page.value(leaf.next - 1))).map(Some)
    }

    /// Leaves the present leaf in the cache, like a branch.
    pub(crate) fn keep_leaf(&mut self, commit: &Commit) {
        if let Some(leaf @ Leaf { bytes: LeafBytes::InRun(_), .. }) = &mut self.leaf {
            leaf.bytes = LeafBytes::Cached(leaf.kept(&self.run, commit));
        }
    }

    /// Goes from `tree`, which has `depth` branches above it, to the place of `key`.
    fn descend(&mut self, commit: &Commit, mut depth: usize, mut tree: Tree, key: &[u8]) -> Result<()> {
        self.leaf = None;
        while depth < DEPTH_MAX {
            if self.path.get(depth).is_none_or(|branch| branch.tree != tree) {
                self.path.truncate(depth);
                let mut found = Leaf { tree, bytes: self.read(commit, &tree)?, next: 0 };
                let page = found.page(&self.run)?;
                if page.is_leaf {
                    found.next = if key.is_empty() { 0 } else { sound(page.rank(key))? };
                    self.leaf = Some(found);
                    return Ok(());
                }
                self.path.push(Branch { tree, bytes: found.kept(&self.run, commit), child: 0 });
            }
            let branch = &mut self.path[depth];
            branch.child = sound(branch.page()?.rank(key))?;
            (tree, depth) = (sound(branch.page()?.child(branch.child))?, depth + 1);
        }
        Err(broken("the tree"))
    }

    /// Finds the first page of `tree`, which is the present child of the last branch.
    fn read(&mut self, commit: &Commit, tree: &Tree) -> Result<LeafBytes> {
        let (place, run) = (sound(commit.header.place_of(tree))?, &mut self.run);
        if place.start < run.place.start || place.end > run.place.end {
            if let Some(bytes) = commit.cache.get_page(tree) {
                return Ok(LeafBytes::Cached(bytes));
            }
            let follows = |end: u64, next: &Range<u64>| (end..=end + GAP_BYTES_MAX).contains(&next.start);
            let last = std::mem::take(&mut run.place);
            run.sequence_bytes = if follows(last.end, &place) { run.sequence_bytes + last.end - last.start } else { 0 };
            let end_max =
                place.start + run.sequence_bytes.min(tunable!("cursor-run-bytes", RUN_BYTES_MAX, 0..=128 << 10));
            let mut end = place.end;
            if let Some(branch) = self.path.last().filter(|_| end < end_max) {
                let page = branch.page()?;
                let siblings = (branch.child + 1..).map_while(|child| commit.header.place_of(&page.child(child)?));
                for sibling in siblings {
                    if !follows(end, &sibling) || sibling.end > end_max {
                        break;
                    }
                    mark!("leaves_read_in_one_call");
                    end = sibling.end;
                }
            }
            // A damaged number must not allocate gigabytes.
            if end - place.start > RUN_BYTES_MAX && end > commit.file.len_bytes()? {
                return Err(broken("a page beyond the end of the file"));
            }
            let len = (end - place.start) as usize;
            run.buffer.resize(run.buffer.len().max(len), 0);
            commit.file.read_pages(&mut run.buffer[..len], place.start)?;
            run.place = place.start..end;
        }
        Ok(LeafBytes::InRun((place.start - run.place.start) as usize..(place.end - run.place.start) as usize))
    }
}

/// The positions in the tables `block` and `part`.
pub(crate) struct PieceCursors {
    pub(crate) blocks: Cursor,
    pub(crate) parts: Cursor,
}

impl Default for PieceCursors {
    fn default() -> Self {
        Self { blocks: Cursor::new(BLOCK_TABLE), parts: Cursor::new(PART_TABLE) }
    }
}
