//! Pending rows: applied, and not yet in the database.
//!
//! A *generation* is a list of rows in the order of their revisions. The writer appends to it while readers hold it.
//! Each view knows how many rows of the generation belong to it. So an append needs no lock, and moves no row: the rows
//! are in chunks of doubling size, and each row is in a cell that is written once. For a flush, the writer seals the
//! generation and begins a new one. The sealed generation is freed with the last view that refers to it.

use bytes::Bytes;
use quorate_runtime::tunable;

use crate::mvcc::revision::RowRevision;
use crate::sync::{Arc, OnceLock};

/// One write of a key: its new value, or a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyValueRow {
    pub(crate) revision: RowRevision,
    /// True if the key was deleted. Then `encoded` contains only the key.
    pub(crate) tombstone: bool,
    /// An encoded `mvccpb.KeyValue`. Its buffer has exactly this size.
    pub(crate) encoded: Bytes,
}

const FIRST_CHUNK_ROWS: usize = if cfg!(test) { 2 } else { 256 };
/// The number of chunks in a generation. They hold almost 2^32 rows, far more than the limit on pending bytes allows.
const CHUNKS: usize = 24;

type RowChunk = Box<[OnceLock<KeyValueRow>]>;

/// A list of pending rows, in the order of their revisions. It does not know its own length; each [`GenerationPrefix`]
/// does.
pub(crate) struct Generation {
    chunks: [OnceLock<RowChunk>; CHUNKS],
}

/// The size of the first chunk. It must not change while a generation exists.
fn first_chunk_rows() -> usize {
    tunable!("pending-chunk-rows", FIRST_CHUNK_ROWS, 1..=256, scope = All)
}

/// The chunk that holds row `index`, and the position of the row in it.
fn place(index: usize) -> (usize, usize) {
    let position = index / first_chunk_rows() + 1;
    let chunk = position.ilog2() as usize;
    (chunk, index - ((1 << chunk) - 1) * first_chunk_rows())
}

impl Generation {
    fn new() -> Self {
        Self { chunks: std::array::from_fn(|_| OnceLock::new()) }
    }

    fn set(&self, index: usize, row: KeyValueRow) {
        let (chunk, offset) = place(index);
        let cells =
            self.chunks[chunk].get_or_init(|| (0..first_chunk_rows() << chunk).map(|_| OnceLock::new()).collect());
        assert!(cells[offset].set(row).is_ok(), "row {index} of a generation was written twice");
    }

    fn get(&self, index: usize) -> &KeyValueRow {
        let (chunk, offset) = place(index);
        self.chunks[chunk]
            .get()
            .and_then(|cells| cells[offset].get())
            .expect("a view sees only rows that were written before it was published")
    }
}

/// The first `len` rows of a generation: all that one view or the writer can see.
#[derive(Clone)]
pub(crate) struct GenerationPrefix {
    generation: Arc<Generation>,
    len: usize,
}

impl GenerationPrefix {
    /// An empty generation.
    pub(crate) fn new() -> Self {
        Self { generation: Arc::new(Generation::new()), len: 0 }
    }

    /// True if this prefix has no rows.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends a row. Only the writer may call this, on the prefix that contains all rows of the generation.
    pub(crate) fn push(&mut self, row: KeyValueRow) {
        if let Some(last) = self.last() {
            assert!(last < row.revision, "row {} after row {last}", row.revision);
        }
        self.generation.set(self.len, row);
        self.len += 1;
    }

    /// All rows in order.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &KeyValueRow> {
        (0..self.len).map(|index| self.generation.get(index))
    }

    /// The row at a position, if it belongs to this prefix.
    pub(crate) fn row(&self, index: usize) -> Option<&KeyValueRow> {
        (index < self.len).then(|| self.generation.get(index))
    }

    /// The position of the first row with revision `main` or later; the number of rows if there is no such row.
    pub(crate) fn place_of(&self, main: i64) -> usize {
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = low + (high - low) / 2;
            if self.generation.get(middle).revision.main < main {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// The revision of the first row.
    pub(crate) fn first(&self) -> Option<RowRevision> {
        (self.len > 0).then(|| self.generation.get(0).revision)
    }

    fn last(&self) -> Option<RowRevision> {
        self.len.checked_sub(1).map(|index| self.generation.get(index).revision)
    }

    /// The row with this revision.
    pub(crate) fn find(&self, revision: RowRevision) -> Option<&KeyValueRow> {
        let first = self.first()?;
        // If every transaction made one write, and no revision was skipped, the row is exactly here.
        let place = usize::try_from(revision.main.checked_sub(first.main)?).ok()?;
        let mut low = match self.row(place) {
            Some(guess) if guess.revision == revision => return Some(guess),
            Some(guess) if guess.revision < revision => place,
            _ => 0,
        };
        let mut high = self.len;
        while low < high {
            let middle = low + (high - low) / 2;
            let row = self.generation.get(middle);
            match row.revision.cmp(&revision) {
                std::cmp::Ordering::Equal => return Some(row),
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        None
    }
}
