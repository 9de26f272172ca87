//! Walks through one bucket, from its first pair to its last.
//!
//! A cursor holds one page of each level of the tree. It verifies these conditions:
//!
//! - A page is inside the file, has its own number in its header, and is a branch or a leaf.
//! - The elements of a page fit into it. Their keys and values come after the elements, in order and without overlap.
//! - Keys rise through the whole bucket. No key in a child is below the key that the parent branch stores for that
//!   child.
//! - A walk visits at most as many pages as the file has, and its depth is limited.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::ReadError;
use crate::format::{BRANCH, ELEMENT_BYTES, HEADER_BYTES, IS_BUCKET, LEAF, PageHeader, printable, u32_at, u64_at};
use crate::reader::BoltFile;

/// The greatest depth of a tree that is read. A branch of bbolt has at least two children, so real trees are far less
/// deep.
const DEPTH_MAX: usize = 64;
/// The largest size of a page with its overflow pages. There is a limit because they are read into memory together. It
/// is this high because bbolt never splits a page with four values, and with a raised `--max-request-bytes` each value
/// may have half a gigabyte.
const RUN_BYTES_MAX: u64 = (4 * 512 + 1) << 20;
/// The number of bytes to read at once when pages are read in sequence.
const AHEAD_BYTES: u64 = 128 << 10;

/// The root of a bucket's tree.
#[derive(Clone)]
pub(crate) enum BucketRoot {
    Page(u64),
    /// A small bucket, whose only page is stored in the leaf that names it.
    Inline {
        within: u64,
        page: Bytes,
    },
}

/// The pairs of a bucket, ordered by key. Ends after an error.
///
/// Keys and values share a buffer of up to 128 KiB with their neighbours. Copy what you want to keep.
pub struct Entries {
    cursor: BucketCursor,
    failed: bool,
}

/// An element of a leaf.
pub(crate) struct LeafElement {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) is_bucket: bool,
    /// The number of the page that contains it.
    pub(crate) page: u64,
}

pub(crate) struct BucketCursor {
    pages: PageReader,
    frames: Vec<PageFrame>,
    /// The root; `None` after the first call.
    root: Option<BucketRoot>,
    /// The number of pages that may still be visited.
    pages_left: u64,
    /// The lower bound for the next key.
    bound: Option<KeyBound>,
}

/// A lower bound for the next key.
struct KeyBound {
    key: Bytes,
    /// True if the next key may also be equal. That is so after a key in a branch, which the first key of the child may
    /// repeat.
    or_equal: bool,
}

/// The position in a page.
struct PageFrame {
    page: TreePage,
    /// The next element.
    next: usize,
    /// The lowest offset at which the key of the next element may begin.
    data_from: usize,
}

/// A page with its overflow pages.
struct TreePage {
    id: u64,
    is_leaf: bool,
    count: usize,
    bytes: Bytes,
}

impl Entries {
    /// Iterates over the pairs that `cursor` walks through.
    pub(crate) fn new(cursor: BucketCursor) -> Self {
        Self { cursor, failed: false }
    }
}

impl Iterator for Entries {
    /// A key and its value.
    type Item = Result<(Bytes, Bytes), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let pair = match self.cursor.next_element() {
            Ok(Some(element)) if element.is_bucket => {
                Err(self.cursor.pages.invalid(element.page, "a bucket within a bucket, which is not supported"))
            }
            Ok(element) => return Ok(element.map(|element| (element.key, element.value))).transpose(),
            Err(error) => Err(error),
        };
        self.failed = true;
        Some(pair)
    }
}

impl BucketCursor {
    /// A cursor before the first element of the tree at `root`. It reads nothing yet.
    pub(crate) fn new(opened: &Arc<BoltFile>, root: &BucketRoot) -> Self {
        let pages = PageReader { opened: opened.clone(), window_at: 0, window: Bytes::new(), next_at: 0 };
        Self { pages, frames: Vec::new(), root: Some(root.clone()), pages_left: opened.pages, bound: None }
    }

    /// Returns the next element of a leaf.
    pub(crate) fn next_element(&mut self) -> Result<Option<LeafElement>, ReadError> {
        if let Some(root) = self.root.take() {
            let page = match root {
                BucketRoot::Page(id) => self.visit(id, None)?,
                BucketRoot::Inline { within, page } => self.pages.inline(within, page)?,
            };
            self.frames.push(PageFrame::new(page));
        }
        while let Some(frame) = self.frames.last_mut() {
            let id = frame.page.id;
            let invalid = |what: String| self.pages.invalid(id, what);
            if frame.next == frame.page.count {
                self.frames.pop();
            } else if frame.page.is_leaf {
                let (key, value, is_bucket) = frame.leaf_element().map_err(invalid)?;
                advance(&mut self.bound, &key, false).map_err(invalid)?;
                return Ok(Some(LeafElement { key, value, is_bucket, page: id }));
            } else {
                let (key, child) = frame.branch_element().map_err(invalid)?;
                advance(&mut self.bound, &key, true).map_err(invalid)?;
                let page = self.visit(child, Some(id))?;
                self.frames.push(PageFrame::new(page));
            }
        }
        Ok(None)
    }

    /// Reads the page `id`, to which the page `parent` refers.
    fn visit(&mut self, id: u64, parent: Option<u64>) -> Result<TreePage, ReadError> {
        let named_by = parent.unwrap_or(id);
        if self.frames.len() == DEPTH_MAX {
            return Err(self.pages.invalid(named_by, format!("the tree is deeper than {DEPTH_MAX} pages")));
        }
        let Some(left) = self.pages_left.checked_sub(1) else {
            let what =
                format!("names page {id}, but as many pages as the file has were visited already: some are used twice");
            return Err(self.pages.invalid(named_by, what));
        };
        self.pages_left = left;
        if !(2..self.pages.opened.pages).contains(&id) {
            let what = format!(
                "names page {id}, which is not one of a tree: pages go from 2 to below {}",
                self.pages.opened.pages
            );
            return Err(self.pages.invalid(named_by, what));
        }
        self.pages.read(id)
    }
}

/// Checks that `key` satisfies the bound, and makes it the new bound.
fn advance(bound: &mut Option<KeyBound>, key: &Bytes, or_equal: bool) -> Result<(), String> {
    if let Some(bound) = bound {
        let is_above = if bound.or_equal { key >= &bound.key } else { key > &bound.key };
        if !is_above {
            return Err(format!("key {} is not above key {} before it", printable(key), printable(&bound.key)));
        }
    }
    *bound = Some(KeyBound { key: key.clone(), or_equal });
    Ok(())
}

impl PageFrame {
    fn new(page: TreePage) -> Self {
        Self { next: 0, data_from: HEADER_BYTES + page.count * ELEMENT_BYTES, page }
    }

    /// The offset of the next element. There must be one.
    fn take_place(&mut self) -> usize {
        let place = HEADER_BYTES + self.next * ELEMENT_BYTES;
        self.next += 1;
        place
    }

    /// The next element of a leaf: its key, its value, and whether the value is a bucket.
    fn leaf_element(&mut self) -> Result<(Bytes, Bytes, bool), String> {
        let place = self.take_place();
        let number = |at| u32_at(&self.page.bytes, place + at);
        let (flags, pos, key_len, value_len) = (number(0), number(4), number(8), number(12));
        if flags & !IS_BUCKET != 0 {
            return Err(format!("element {} has unknown flags {flags:#x}", self.next - 1));
        }
        let data = self.data(place, pos, u64::from(key_len) + u64::from(value_len))?;
        let value = data.slice(key_len as usize..);
        Ok((data.slice(..key_len as usize), value, flags == IS_BUCKET))
    }

    /// The next element of a branch: the first key and the page number of a child.
    fn branch_element(&mut self) -> Result<(Bytes, u64), String> {
        let place = self.take_place();
        let (pos, key_len) = (u32_at(&self.page.bytes, place), u32_at(&self.page.bytes, place + 4));
        let child = u64_at(&self.page.bytes, place + 8);
        Ok((self.data(place, pos, u64::from(key_len))?, child))
    }

    /// The key and value of the element at offset `place`. They must lie inside the page, behind those of the element
    /// before.
    fn data(&mut self, place: usize, pos: u32, len: u64) -> Result<Bytes, String> {
        let from = place as u64 + u64::from(pos);
        let to = from + len;
        if from < self.data_from as u64 || to > self.page.bytes.len() as u64 {
            return Err(format!(
                "element {} lies at {from} to {to}, and only {} to {} is left of the page",
                self.next - 1,
                self.data_from,
                self.page.bytes.len()
            ));
        }
        self.data_from = to as usize;
        Ok(self.page.bytes.slice(from as usize..to as usize))
    }
}

/// Reads pages. Reads ahead if they are read in sequence.
struct PageReader {
    opened: Arc<BoltFile>,
    window_at: u64,
    window: Bytes,
    /// The offset after the last page that was read.
    next_at: u64,
}

impl PageReader {
    fn invalid(&self, page: u64, what: impl Into<String>) -> ReadError {
        ReadError::invalid(&self.opened.name, page, what)
    }

    /// Reads a page of a tree. `id` must be inside the file.
    fn read(&mut self, id: u64) -> Result<TreePage, ReadError> {
        let page_bytes = self.opened.page_bytes as u64;
        let at = id * page_bytes;
        let mut bytes = self.bytes(id, at, page_bytes)?;
        let header = PageHeader::read(bytes.first_chunk().expect("a page is longer than its header"));
        if header.id != id {
            return Err(self.invalid(id, format!("has the header of page {}", header.id)));
        }
        let run_pages = u64::from(header.overflow) + 1;
        let run_bytes = run_pages * page_bytes;
        if run_pages > self.opened.pages - id || run_bytes > RUN_BYTES_MAX {
            return Err(self.invalid(id, format!("is {run_pages} pages long, of {} in the file", self.opened.pages)));
        }
        if run_pages > 1 {
            bytes = self.bytes(id, at, run_bytes)?;
        }
        self.next_at = at + run_bytes;
        self.parse(id, header, bytes)
    }

    /// Parses the page of an inline bucket, which has no number of its own.
    fn inline(&self, within: u64, bytes: Bytes) -> Result<TreePage, ReadError> {
        let Some(header) = bytes.first_chunk() else {
            return Err(self.invalid(within, "an inline bucket is cut short"));
        };
        let header = PageHeader::read(header);
        if header.flags != LEAF {
            return Err(self.invalid(within, format!("an inline bucket with flags {:#x}", header.flags)));
        }
        self.parse(within, header, bytes)
    }

    fn parse(&self, id: u64, header: PageHeader, bytes: Bytes) -> Result<TreePage, ReadError> {
        let is_leaf = match header.flags {
            LEAF => true,
            BRANCH if header.count > 0 => false,
            BRANCH => return Err(self.invalid(id, "a branch without children")),
            flags => return Err(self.invalid(id, format!("neither branch nor leaf: flags {flags:#x}"))),
        };
        let count = usize::from(header.count);
        if HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return Err(self.invalid(id, format!("{count} elements do not fit into {} bytes", bytes.len())));
        }
        Ok(TreePage { id, is_leaf, count, bytes })
    }

    /// Reads `len` bytes at offset `at`. They must be inside the file.
    fn bytes(&mut self, page: u64, at: u64, len: u64) -> Result<Bytes, ReadError> {
        let window_end = self.window_at + self.window.len() as u64;
        if at < self.window_at || at + len > window_end {
            let file_end = self.opened.pages * self.opened.page_bytes as u64;
            let ahead = if at == self.next_at { AHEAD_BYTES.min(file_end - at) } else { 0 };
            let mut window = vec![0; ahead.max(len) as usize];
            self.opened.file.read_exact_at(&mut window, at).map_err(|source| ReadError::Io {
                file: self.opened.name.clone(),
                page,
                source,
            })?;
            self.window_at = at;
            self.window = window.into();
        }
        let from = (at - self.window_at) as usize;
        Ok(self.window.slice(from..from + len as usize))
    }
}
