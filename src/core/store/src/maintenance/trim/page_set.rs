//! A set of pages of a file, with one bit for each.

use std::ops::Range;

/// redb's smallest page.
pub(crate) const PAGE_BYTES: u64 = 4096;

/// A set of pages.
#[derive(Debug, Default)]
pub(crate) struct PageSet(Vec<u64>);

impl PageSet {
    /// Adds each page that has one of these bytes.
    pub(crate) fn add(&mut self, bytes: Range<u64>) {
        for page in bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES) {
            let word = (page / 64) as usize;
            if self.0.len() <= word {
                self.0.resize(word + 1, 0);
            }
            self.0[word] |= 1 << (page % 64);
        }
    }

    /// Removes the pages of `other`.
    pub(crate) fn remove(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(word, other)| *word &= !other);
    }

    /// The bytes of the first adjacent pages from `from_bytes` on. It has at most `bytes_max`, but at least one page.
    pub(super) fn next_run(&self, from_bytes: u64, bytes_max: u64) -> Option<Range<u64>> {
        let has = |page: &u64| self.0.get((page / 64) as usize).is_some_and(|word| word >> (page % 64) & 1 == 1);
        let first = (from_bytes / PAGE_BYTES..self.0.len() as u64 * 64).find(has)?;
        let pages = (first..first + (bytes_max / PAGE_BYTES).max(1)).take_while(has).count() as u64;
        Some(first * PAGE_BYTES..(first + pages) * PAGE_BYTES)
    }
}
