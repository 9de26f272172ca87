//! Keeps damaged pages out of redb's commits.
//!
//! redb does not verify the pages that it reads. Over a damaged list of freed pages its commit panics, and a destructor
//! inside the commit then panics too. Rust aborts the process then, before any caller can catch the panic. So a commit
//! gets redb's own tables only after they were checked:
//!
//! - Before the file is opened, [`verify`] compares these tables with the checksums that redb has stored.
//! - [`KnownPages`] remembers a checksum of those pages, and of each page that is written later. A commit that reads
//!   one of them back with other content gets an error.

use std::cell::Cell;
use std::io;
use std::path::Path;

use quorate_runtime::disk::File;
use twox_hash::XxHash3_128;

use crate::error::StoreError;

const PAGE_BYTES: usize = 4 << 10;

// The layout of redb's file format 3, as in its `docs/design.md`.
const MAGIC: &[u8] = b"redb\x1a\x0a\xa9\x0d\x0a";
const FORMAT: u8 = 3;
const HEADER_BYTES: usize = 320;
const SECOND_SLOT_IS_PRIMARY: u8 = 1;
const TWO_PHASE_COMMIT: u8 = 4;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

thread_local! {
    /// True within [`committing`]. redb passes nothing from its caller to its file.
    static IS_COMMITTING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `commit`, whose reads are checked. Other reads are not: rows have checksums of their own, and after an error of
/// its file redb would refuse the intact rows, too.
pub(crate) fn committing<T>(commit: impl FnOnce() -> T) -> T {
    struct Ending;
    impl Drop for Ending {
        fn drop(&mut self) {
            IS_COMMITTING.set(false);
        }
    }
    IS_COMMITTING.set(true);
    let _ending = Ending;
    commit()
}

/// True if the calling thread is within [`committing`].
pub(crate) fn is_committing() -> bool {
    IS_COMMITTING.get()
}

/// The CRC of each page of a file, by its number; 0 if it is not known.
#[derive(Debug, Default)]
pub(crate) struct KnownPages(Vec<u32>);

impl KnownPages {
    /// Notes that the file has `data` at `offset`.
    pub(crate) fn note(&mut self, offset: u64, data: &[u8]) {
        for (number, page) in pages(offset, data) {
            if self.0.len() <= number {
                self.0.resize(number + 1, 0);
            }
            self.0[number] = crc32c::crc32c(page);
        }
    }

    /// Fails if something else than `data` was noted at `offset`.
    pub(crate) fn check(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let has_changed = |(number, page): &(usize, &[u8])| {
            self.0.get(*number).is_some_and(|known| *known != 0 && *known != crc32c::crc32c(page))
        };
        match pages(offset, data).find(has_changed) {
            Some((number, _)) => {
                let what = format!("the page at offset {} has changed", number * PAGE_BYTES);
                Err(io::Error::new(io::ErrorKind::InvalidData, what))
            }
            None => Ok(()),
        }
    }
}

/// The pages in `data` with their numbers. Apart from its header, redb reads and writes only whole pages.
fn pages(offset: u64, data: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    (offset as usize / PAGE_BYTES..).zip(data.chunks_exact(PAGE_BYTES)).filter(|(number, _)| *number > 0)
}

/// Verifies redb's own tables in `file`, and returns their pages. Blocks on the disk.
pub(crate) fn verify(file: &dyn File, path: &Path, len_bytes: u64) -> Result<KnownPages, StoreError> {
    let read = |offset, bytes: &mut [u8]| {
        file.read_exact_at(bytes, offset).map_err(|error| StoreError::io(path, "reading redb's own tables", error))
    };
    let (mut header, mut known) = ([0; HEADER_BYTES], KnownPages::default());
    if len_bytes >= HEADER_BYTES as u64 {
        read(0, &mut header)?;
    }
    let mut trees = Vec::from_iter(list_of_own_tables(&header));
    while let Some(tree) = trees.pop() {
        let damaged = |place: &str| {
            StoreError::damaged(path, format!("the checksums of its pages are wrong: redb's own tables, {place}"))
        };
        let (offset, page_bytes) = place_of(&header, tree.page)
            .filter(|(offset, page_bytes)| offset.checked_add(*page_bytes).is_some_and(|end| end <= len_bytes))
            .ok_or_else(|| damaged("beyond the end of the file"))?;
        let mut page = vec![0; page_bytes as usize];
        read(offset, &mut page)?;
        trees.extend(tree.below(&page).ok_or_else(|| damaged(&format!("at offset {offset}")))?);
        known.note(offset, &page);
    }
    Ok(known)
}

/// `None` if there is nothing to verify: redb refuses a file of another kind, and verifies all pages itself after a
/// commit in one phase.
fn list_of_own_tables(header: &[u8; HEADER_BYTES]) -> Option<Tree> {
    let flags = header[MAGIC.len()];
    let slot = &header[if flags & SECOND_SLOT_IS_PRIMARY == 0 { 64 } else { 192 }..];
    let has_root = header.starts_with(MAGIC) && flags & TWO_PHASE_COMMIT != 0 && slot[0] == FORMAT && slot[2] != 0;
    let (page, checksum) = (u64::from_le_bytes(bytes_at(slot, 40)?), u128::from_le_bytes(bytes_at(slot, 48)?));
    has_root.then_some(Tree { page, checksum, key_bytes: None, value_bytes: None, lists_tables: true })
}

/// The offset and the length of the page with this number.
fn place_of(header: &[u8], page: u64) -> Option<(u64, u64)> {
    let (order, region) = (page >> 59, (page >> 20) & 0xf_ffff);
    let (region_header, region_data) = (u32_at(header, 16)? as u64, u32_at(header, 20)? as u64);
    let first = 1 + region * (region_header + region_data) + region_header + ((page & (0xf_ffff >> order)) << order);
    Some((first.checked_mul(PAGE_BYTES as u64)?, (PAGE_BYTES as u64) << order))
}

/// A page of a table, and all pages below it.
#[derive(Clone, Copy)]
struct Tree {
    page: u64,
    checksum: u128,
    /// The length of the table's keys, if it is fixed.
    key_bytes: Option<usize>,
    value_bytes: Option<usize>,
    /// True if the values describe further tables.
    lists_tables: bool,
}

impl Tree {
    /// The trees that `page`, the root of this one, refers to. `None` if it does not have its checksum.
    fn below(self, page: &[u8]) -> Option<Vec<Self>> {
        let count = usize::from(u16::from_le_bytes(bytes_at(page, 2)?));
        let last = count.checked_sub(1)?;
        let check = |end| page.get(..end).filter(|used| XxHash3_128::oneshot(used) == self.checksum);
        // Keys and values without a fixed length have a list of their ends.
        let list_bytes = |fixed: Option<usize>| if fixed.is_some() { 0 } else { 4 * count };
        let end_of_all = |fixed: Option<usize>, list: usize, start: usize| match fixed {
            Some(bytes) => Some(start + count * bytes),
            None => u32_at(page, list + 4 * last),
        };
        match page[0] {
            BRANCH => {
                let (numbers, key_ends) = (8 + 16 * (count + 1), 8 + 24 * (count + 1));
                check(end_of_all(self.key_bytes, key_ends, key_ends)?)?;
                let child = |child: usize| {
                    let checksum = u128::from_le_bytes(bytes_at(page, 8 + 16 * child)?);
                    Some(Self { page: u64::from_le_bytes(bytes_at(page, numbers + 8 * child)?), checksum, ..self })
                };
                (0..=count).map(child).collect()
            }
            LEAF => {
                let value_ends = 4 + list_bytes(self.key_bytes);
                let values = end_of_all(self.key_bytes, 4, value_ends + list_bytes(self.value_bytes))?;
                check(end_of_all(self.value_bytes, value_ends, values)?)?;
                let starts = [Some(values)].into_iter().chain((0..last).map(|at| u32_at(page, value_ends + 4 * at)));
                let tables = starts.filter(|_| self.lists_tables);
                Some(tables.filter_map(|start| Self::of_table(page.get(start?..)?)).collect())
            }
            _ => None,
        }
    }

    /// The tree of the table that `definition` describes. `None` if the table is empty.
    fn of_table(definition: &[u8]) -> Option<Self> {
        let has = |flag: usize| definition.get(flag).is_some_and(|flag| *flag != 0);
        let fixed = |flag: usize| u32_at(definition, flag + 1).filter(|_| has(flag));
        let page = u64::from_le_bytes(bytes_at(definition, 10)?);
        let checksum = u128::from_le_bytes(bytes_at(definition, 18)?);
        has(9).then_some(Self { page, checksum, key_bytes: fixed(42), value_bytes: fixed(47), lists_tables: false })
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn u32_at(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(bytes_at(bytes, at)?) as usize)
}
