//! The layout of redb's file format 3, as in its `docs/design.md`: the header, and the pages of a tree.
//!
//! redb does all writing. `cursor` reads many rows past redb's cache, and `own_pages` verifies what redb does not. Nothing
//! here trusts a page: a number that points outside of it gives `None`.

use std::ops::Range;

use twox_hash::XxHash3_128;

pub(crate) const PAGE_BYTES: usize = 4 << 10;
pub(crate) const HEADER_BYTES: usize = 320;

const MAGIC: &[u8] = b"redb\x1a\x0a\xa9\x0d\x0a";
const FORMAT: u8 = 3;
const SECOND_SLOT_IS_PRIMARY: u8 = 1;
const TWO_PHASE_COMMIT: u8 = 4;
const CACHE_LINE_BYTES: usize = 64;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// The beginning of the file. It names the last commit.
#[derive(Clone, Copy)]
pub(crate) struct Header(pub(crate) [u8; HEADER_BYTES]);

impl Header {
    /// The list of redb's own tables. `None` if there is nothing to verify: redb refuses a file of another kind, and
    /// verifies all pages itself after a commit in one phase.
    pub(crate) fn own_tables(&self) -> Option<Tree> {
        self.list(2, 40).filter(|_| self.0[MAGIC.len()] & TWO_PHASE_COMMIT != 0)
    }

    /// The list of our tables.
    pub(crate) fn tables(&self) -> Option<Tree> {
        self.list(1, 8)
    }

    fn list(&self, flag: usize, root: usize) -> Option<Tree> {
        let slot = &self.0[if self.0[MAGIC.len()] & SECOND_SLOT_IS_PRIMARY == 0 { 64 } else { 192 }..];
        let has_root = self.0.starts_with(MAGIC) && slot[0] == FORMAT && slot[flag] != 0;
        Tree::at(slot, root, None, None).filter(|_| has_root)
    }

    /// The bytes of the file that hold the first page of `tree`.
    pub(crate) fn place_of(&self, tree: &Tree) -> Option<Range<u64>> {
        let (order, region) = (tree.page >> 59, (tree.page >> 20) & 0xf_ffff);
        let (region_header, region_data) = (u32_at(&self.0, 16)? as u64, u32_at(&self.0, 20)? as u64);
        let within = (tree.page & (0xf_ffff >> order)) << order;
        let offset =
            (1 + region * (region_header + region_data) + region_header + within).checked_mul(PAGE_BYTES as u64)?;
        Some(offset..offset.checked_add((PAGE_BYTES as u64) << order)?)
    }
}

/// A page of a table, and all pages below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tree {
    pub(crate) page: u64,
    pub(crate) checksum: u128,
    /// The length of the table's keys, if it is fixed.
    key_bytes: Option<usize>,
    value_bytes: Option<usize>,
}

impl Tree {
    fn at(bytes: &[u8], at: usize, key_bytes: Option<usize>, value_bytes: Option<usize>) -> Option<Self> {
        let (page, checksum) =
            (u64::from_le_bytes(bytes_at(bytes, at)?), u128::from_le_bytes(bytes_at(bytes, at + 8)?));
        Some(Self { page, checksum, key_bytes, value_bytes })
    }

    /// The tree of the table that a value in a list of tables describes. `None` if the table is empty.
    pub(crate) fn of_table(definition: &[u8]) -> Option<Self> {
        let has = |flag: usize| definition.get(flag).is_some_and(|flag| *flag != 0);
        let fixed = |flag: usize| u32_at(definition, flag + 1).filter(|_| has(flag));
        Self::at(definition, 10, fixed(42), fixed(47)).filter(|_| has(9))
    }
}

/// The first page of a tree: a leaf with keys and values, or a branch with a key between each two children.
#[derive(Clone, Copy)]
pub(crate) struct Page<'a> {
    bytes: &'a [u8],
    tree: &'a Tree,
    pub(crate) is_leaf: bool,
    /// The number of keys. It is not 0.
    pub(crate) count: usize,
    keys: Fields,
}

/// Where the keys or the values of a page are. Those without a fixed length have a list of their ends.
#[derive(Clone, Copy)]
struct Fields {
    fixed_bytes: Option<usize>,
    ends_at: usize,
    start: usize,
}

impl Fields {
    #[inline]
    fn place(&self, page: &[u8], number: usize) -> Option<Range<usize>> {
        if let Some(bytes) = self.fixed_bytes {
            return Some(self.start + number * bytes..self.start + (number + 1) * bytes);
        }
        let end = |number| u32_at(page, self.ends_at + 4 * number);
        Some(number.checked_sub(1).map_or(Some(self.start), end)?..end(number)?)
    }
}

impl<'a> Page<'a> {
    #[inline]
    pub(crate) fn new(bytes: &'a [u8], tree: &'a Tree) -> Option<Self> {
        let [kind, _, count @ ..] = bytes_at::<4>(bytes, 0)?;
        let count = usize::from(u16::from_le_bytes(count));
        let list_bytes = |fixed: Option<usize>| if fixed.is_some() { 0 } else { 4 * count };
        let (ends_at, value_ends_bytes) = match kind {
            LEAF => (4, list_bytes(tree.value_bytes)),
            BRANCH => (8 + 24 * (count + 1), 0),
            _ => return None,
        };
        let start = ends_at + list_bytes(tree.key_bytes) + value_ends_bytes;
        let keys = Fields { fixed_bytes: tree.key_bytes, ends_at, start };
        (count > 0).then_some(Self { bytes, tree, is_leaf: kind == LEAF, count, keys })
    }

    #[inline]
    pub(crate) fn key(&self, number: usize) -> Option<&'a [u8]> {
        self.bytes.get(self.keys.place(self.bytes, number)?)
    }

    /// A value of a leaf.
    #[inline]
    pub(crate) fn value(&self, number: usize) -> Option<&'a [u8]> {
        self.bytes.get(self.value_place(number)?)
    }

    #[inline]
    fn value_place(&self, number: usize) -> Option<Range<usize>> {
        let start = self.keys.place(self.bytes, self.count - 1)?.end;
        let ends_at = if self.tree.key_bytes.is_some() { 4 } else { 4 + 4 * self.count };
        Fields { fixed_bytes: self.tree.value_bytes, ends_at, start }.place(self.bytes, number)
    }

    /// A child of a branch. Its keys are above the key before it, and at most the key with the same number.
    #[inline]
    pub(crate) fn child(&self, number: usize) -> Option<Tree> {
        let checksum = u128::from_le_bytes(bytes_at(self.bytes, 8 + 16 * number)?);
        let page = u64::from_le_bytes(bytes_at(self.bytes, 8 + 16 * (self.count + 1) + 8 * number)?);
        (number <= self.count).then_some(Tree { page, checksum, ..*self.tree })
    }

    /// The number of keys that are below `key`.
    #[inline]
    pub(crate) fn rank(&self, key: &[u8]) -> Option<usize> {
        // Each step of the search would wait for the memory. Loads that do not depend on each other wait together.
        let keys = self.bytes.get(self.keys.start..self.keys.place(self.bytes, self.count - 1)?.end)?;
        std::hint::black_box(keys.iter().step_by(CACHE_LINE_BYTES).fold(0, |all, byte| all | byte));
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low.midpoint(high);
            if self.key(middle)? < key { low = middle + 1 } else { high = middle }
        }
        Some(low)
    }

    /// True if the page has the checksum that its parent names.
    pub(crate) fn is_whole(&self) -> bool {
        let last = self.count - 1;
        let end = if self.is_leaf { self.value_place(last) } else { self.keys.place(self.bytes, last) };
        let used = end.and_then(|last| self.bytes.get(..last.end));
        used.is_some_and(|used| XxHash3_128::oneshot(used) == self.tree.checksum)
    }
}

#[inline]
fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

#[inline]
fn u32_at(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(bytes_at(bytes, at)?) as usize)
}
