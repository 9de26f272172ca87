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

use crate::database::pages::{HEADER_BYTES, Header, PAGE_BYTES, Page, Tree};
use crate::error::StoreError;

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
    let (mut header, mut known) = (Header([0; HEADER_BYTES]), KnownPages::default());
    if len_bytes >= HEADER_BYTES as u64 {
        read(0, &mut header.0)?;
    }
    let mut trees = Vec::from_iter(header.own_tables().map(|list| (list, true)));
    while let Some((tree, lists_tables)) = trees.pop() {
        let damaged = |place: &str| {
            StoreError::damaged(path, format!("the checksums of its pages are wrong: redb's own tables, {place}"))
        };
        let place = header.place_of(&tree).filter(|place| place.end <= len_bytes);
        let place = place.ok_or_else(|| damaged("beyond the end of the file"))?;
        let mut bytes = vec![0; (place.end - place.start) as usize];
        read(place.start, &mut bytes)?;
        let page = Page::new(&bytes, &tree).filter(Page::is_whole);
        let page = page.ok_or_else(|| damaged(&format!("at offset {}", place.start)))?;
        if !page.is_leaf {
            trees.extend((0..=page.count).filter_map(|child| Some((page.child(child)?, lists_tables))));
        } else if lists_tables {
            trees.extend((0..page.count).filter_map(|table| Some((Tree::of_table(page.value(table)?)?, false))));
        }
        known.note(place.start, &bytes);
    }
    Ok(known)
}
