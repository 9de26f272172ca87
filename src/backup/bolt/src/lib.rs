//! Reads and writes bbolt files without a database. Every etcd snapshot has this format.
//!
//! **The format.** A file is a sequence of pages. Pages 0 and 1 are *metas*. A meta has the page size, the number of
//! pages and the page of the root. Of the valid metas, the one with the higher transaction id counts. The root is a
//! tree whose leaves contain named *buckets*, and each bucket is a tree too. *Branch* pages have the first key of each
//! child. *Leaf* pages have the pairs, ordered by key. Content that is larger than a page continues in *overflow* pages
//! directly after it. A small bucket can be stored *inline*, in the leaf that names it.
//!
//! **[`Reader`]** trusts nothing in a file, because the sender of a snapshot may be faulty. It checks each position
//! before it reads there, and it checks that keys rise. For one bucket it visits at most as many pages as the file has.
//! An error names the file and the page. The reader holds one page for each level of a tree.
//!
//! **[`Writer`]** writes a file from front to back, so that the file can be sent meanwhile. It needs all pairs in
//! order. The metas come first and must contain the page of the root. So there are two passes: the first tells a
//! [`Planner`] the lengths, and the second gives the writer the data. Both use the same code for the layout. Pages are
//! filled as far as possible, buckets keep their order, and there are no free pages.
//!
//! | file | holds |
//! |---|---|
//! | `format` | the bytes of pages, elements and metas |
//! | `reader` `cursor` | opens a file; walks through one bucket |
//! | `layout` | decides which pair goes on which page |
//! | `writer` | plans a file and writes it |
//!
//! This crate does not interpret keys and values.

mod cursor;
mod error;
mod format;
mod layout;
mod reader;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod writer;

pub use cursor::Entries;
pub use error::{ReadError, WriteError};
pub use reader::{Bucket, Reader};
pub use writer::{FilePlan, PAGE_BYTES, Planner, Writer};
