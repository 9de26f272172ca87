//! Opens a file: chooses the valid meta, and reads the names of the buckets. The store's import of snapshots and
//! `quorateutl` read files through it. A file that is shorter than its meta says is refused.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_runtime::disk::File;

use crate::cursor::{BucketCursor, BucketRoot, Entries};
use crate::error::ReadError;
use crate::format::{self, BUCKET_BYTES, HEADER_BYTES, META_BYTES, MetaPage, PAGE_BYTES_MAX, PAGE_BYTES_MIN};

/// The most buckets that a file may have, because all their names are kept in memory. Real files have far fewer.
const BUCKETS_MAX: usize = 1024;

/// An open file. All calls block on the disk.
pub struct Reader {
    opened: Arc<BoltFile>,
    buckets: Vec<(Bytes, Bucket)>,
}

/// The file, and what its meta says about it.
pub(crate) struct BoltFile {
    pub(crate) file: Box<dyn File>,
    pub(crate) name: PathBuf,
    pub(crate) page_bytes: usize,
    pub(crate) pages: u64,
}

/// A bucket of the file.
#[derive(Clone)]
pub struct Bucket {
    opened: Arc<BoltFile>,
    root: BucketRoot,
}

impl Reader {
    /// Opens a file and reads the names of its buckets. `name` is used in error messages.
    pub fn open(file: Box<dyn File>, name: &Path) -> Result<Self, ReadError> {
        let (meta_page, meta) = newest_meta(&*file, name)?;
        let page_bytes = meta.page_bytes as usize;
        let len_bytes = len_bytes(&*file, name)?;
        if meta.pages.checked_mul(page_bytes as u64).is_none_or(|wanted| wanted > len_bytes) {
            let what = format!("{} pages of {page_bytes} bytes, and the file has {len_bytes} bytes", meta.pages);
            return Err(ReadError::invalid(name, meta_page, what));
        }
        let opened = Arc::new(BoltFile { file, name: name.to_path_buf(), page_bytes, pages: meta.pages });
        let buckets = directory(&opened, meta.root)?;
        Ok(Self { opened, buckets })
    }

    /// The size of a page.
    pub fn page_bytes(&self) -> usize {
        self.opened.page_bytes
    }

    /// The size of the database. The file may be longer: the snapshots that an operator saves end with a checksum.
    pub fn len_bytes(&self) -> u64 {
        self.opened.pages * self.opened.page_bytes as u64
    }

    /// The buckets, ordered by name.
    pub fn buckets(&self) -> impl Iterator<Item = (&[u8], &Bucket)> {
        self.buckets.iter().map(|(name, bucket)| (&name[..], bucket))
    }

    /// The bucket with this name.
    pub fn bucket(&self, name: &[u8]) -> Option<&Bucket> {
        let place = self.buckets.binary_search_by(|(found, _)| found[..].cmp(name)).ok()?;
        Some(&self.buckets[place].1)
    }
}

impl Bucket {
    /// All pairs, ordered by key.
    pub fn entries(&self) -> Entries {
        Entries::new(BucketCursor::new(&self.opened, &self.root))
    }
}

/// The names of the buckets, and the root of each.
fn directory(opened: &Arc<BoltFile>, root: u64) -> Result<Vec<(Bytes, Bucket)>, ReadError> {
    let mut buckets = Vec::new();
    let mut cursor = BucketCursor::new(opened, &BucketRoot::Page(root));
    while let Some(element) = cursor.next_element()? {
        let invalid = |what: &str| {
            let what = format!("bucket {}: {what}", format::printable(&element.key));
            ReadError::invalid(&opened.name, element.page, what)
        };
        if !element.is_bucket {
            return Err(invalid("a plain value among the buckets"));
        }
        let Some((header, inline)) = element.value.split_at_checked(BUCKET_BYTES) else {
            return Err(invalid("its header is cut short"));
        };
        let root = match format::u64_at(header, 0) {
            // bbolt stores a bucket inline if it needs at most a quarter of a page.
            0 if inline.len() > opened.page_bytes => return Err(invalid("inline, and larger than a page")),
            0 => BucketRoot::Inline { within: element.page, page: Bytes::copy_from_slice(inline) },
            page => BucketRoot::Page(page),
        };
        if buckets.len() == BUCKETS_MAX {
            return Err(invalid(&format!("more than {BUCKETS_MAX} buckets")));
        }
        buckets.push((Bytes::copy_from_slice(&element.key), Bucket { opened: opened.clone(), root }));
    }
    Ok(buckets)
}

fn len_bytes(file: &dyn File, name: &Path) -> Result<u64, ReadError> {
    file.len_bytes().map_err(|source| ReadError::Io { file: name.to_path_buf(), page: 0, source })
}

/// The valid meta with the higher transaction id, and its page.
///
/// The offset of the second meta is the page size, which only a valid meta can tell. So if the first meta is damaged,
/// all possible page sizes are tried.
fn newest_meta(file: &dyn File, name: &Path) -> Result<(u64, MetaPage), ReadError> {
    let first = meta_at(file, name, 0, 0)?;
    let second = match &first {
        Ok(first) => meta_at(file, name, 1, u64::from(first.page_bytes))?
            .ok()
            .filter(|second| second.page_bytes == first.page_bytes),
        Err(_) => {
            let mut found = None;
            let mut page_bytes = PAGE_BYTES_MIN;
            while found.is_none() && page_bytes <= PAGE_BYTES_MAX {
                let candidate = meta_at(file, name, 1, page_bytes as u64)?;
                found = candidate.ok().filter(|meta| meta.page_bytes as usize == page_bytes);
                page_bytes *= 2;
            }
            found
        }
    };
    match (first, second) {
        (Ok(first), Some(second)) if second.txid > first.txid => Ok((1, second)),
        (Ok(first), _) => Ok((0, first)),
        (Err(_), Some(second)) => Ok((1, second)),
        (Err(what), None) => Err(ReadError::invalid(name, 0, format!("{what}, and there is no second meta"))),
    }
}

/// Reads the meta at `offset`. The outer error is an I/O error; the inner error says why the meta is invalid.
fn meta_at(file: &dyn File, name: &Path, page: u64, offset: u64) -> Result<Result<MetaPage, String>, ReadError> {
    const LEN: usize = HEADER_BYTES + META_BYTES;
    if len_bytes(file, name)? < offset + LEN as u64 {
        return Ok(Err("the file ends before its meta does".into()));
    }
    let mut bytes = [0; LEN];
    file.read_exact_at(&mut bytes, offset).map_err(|source| ReadError::Io {
        file: name.to_path_buf(),
        page,
        source,
    })?;
    let meta = bytes.last_chunk().expect("the buffer ends with a whole meta");
    Ok(MetaPage::read(meta))
}
