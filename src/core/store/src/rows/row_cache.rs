//! A cache for rows that were read from the database.
//!
//! A look-up here costs about a tenth of a look-up in the database's tree, and clients read the same lists again and
//! again. A row never changes, so a cached row is never stale. All views share one cache. Rows that a compaction has
//! deleted are no longer asked for, and leave the cache in time.
//!
//! The cache is set-associative: a row can be in one set only, and a set holds eight rows. The sets are divided into
//! shards with a lock each, so that threads rarely wait for each other. If a set is full, or if a shard exceeds its
//! share of the memory, the CLOCK policy evicts rows that were not used since the clock hand last passed them. A set
//! gets its memory with its first row, so a store that is rarely read needs little.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use quorate_runtime::invariant_in_tests;

use crate::database::pages::Tree;
use crate::mvcc::revision::RowRevision;

const SHARDS: usize = 64;
const WAYS: usize = 8;
/// The memory of a typical row with its overhead. The number of sets follows from it.
const PLACE_BYTES: usize = 320;
/// The memory of a row besides its bytes: its place in the set, the allocator's overhead, and the reference count.
const ROW_OVERHEAD_BYTES: usize = 96;
/// A row is not cached if it needs more than the memory of its shard divided by this number.
const LARGEST_PART: usize = 8;

/// The revision of a free place. No row has it.
const NO_ROW: RowRevision = RowRevision::new(i64::MIN, 0);

/// The cache of rows that were read from the database. Old and new views share it.
pub(crate) struct RowCache {
    shards: Box<[Mutex<Shard>]>,
    bytes_max: usize,
}

struct Shard {
    sets: Box<[Option<Box<CacheSet>>]>,
    bytes: usize,
    bytes_max: usize,
    /// The clock hand: the set from which the next eviction begins.
    hand: usize,
}

struct CacheSet {
    revisions: [RowRevision; WAYS],
    /// One bit for each row: set if the row was used since the clock hand last passed.
    used: u8,
    rows: [Bytes; WAYS],
}

impl RowCache {
    /// A cache that holds about `bytes_max` bytes.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max / SHARDS;
        let sets = bytes_max / (PLACE_BYTES * WAYS);
        let shard = || Shard { sets: (0..sets).map(|_| None).collect(), bytes: 0, bytes_max, hand: 0 };
        Self { shards: (0..SHARDS).map(|_| Mutex::new(shard())).collect(), bytes_max: bytes_max * SHARDS }
    }

    /// True if about half of `count` rows of `len_bytes` each fit. Far more would evict each other before they are read again.
    pub(crate) fn holds_half(&self, count: usize, len_bytes: usize) -> bool {
        (count / 2).saturating_mul((len_bytes + ROW_OVERHEAD_BYTES).max(PLACE_BYTES)) <= self.bytes_max
    }

    /// The row, if it is cached.
    pub(crate) fn get(&self, revision: RowRevision) -> Option<Bytes> {
        let hash = hash(revision);
        let mut shard = self.shard(hash);
        let place = shard.place(hash)?;
        let set = shard.sets[place].as_mut()?;
        let way = set.revisions.iter().position(|found| *found == revision)?;
        set.used |= 1 << way;
        Some(set.rows[way].clone())
    }

    /// Caches a row.
    pub(crate) fn put(&self, revision: RowRevision, row: &Bytes) {
        let hash = hash(revision);
        let mut shard = self.shard(hash);
        let cost = cost(row);
        if let Some(place) = shard.place(hash)
            && cost <= shard.bytes_max / LARGEST_PART
        {
            shard.insert(place, revision, row);
        }
    }

    /// The first page of `tree`, if it is cached.
    pub(crate) fn get_page(&self, tree: &Tree) -> Option<Bytes> {
        self.get(name_of(tree))
    }

    /// Caches a page for cursors.
    pub(crate) fn put_page(&self, tree: &Tree, page: &Bytes) {
        self.put(name_of(tree), page);
    }

    fn shard(&self, hash: u64) -> std::sync::MutexGuard<'_, Shard> {
        // After a panic, the only possible error here is a wrong count of bytes. So the lock may still be used.
        self.shards[hash as usize % SHARDS].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A page is named by its checksum, so it is never stale either. No row has a negative revision.
fn name_of(tree: &Tree) -> RowRevision {
    RowRevision::new((tree.checksum as u64 ^ tree.page) as i64 | i64::MIN, (tree.checksum >> 64) as u32)
}

/// Distributes revisions over shards and sets. Revisions that are read together are often consecutive.
fn hash(revision: RowRevision) -> u64 {
    let mixed = (revision.main as u64 ^ u64::from(revision.sub).rotate_left(40)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ (mixed >> 32)
}

fn cost(row: &Bytes) -> usize {
    row.len() + ROW_OVERHEAD_BYTES
}

impl Shard {
    /// The set in which a row can be. `None` if the cache is too small for any set.
    fn place(&self, hash: u64) -> Option<usize> {
        let place = (u128::from(hash) * self.sets.len() as u128) >> 64;
        (!self.sets.is_empty()).then_some(place as usize)
    }

    /// Puts a row into the set `place`. Other rows are evicted first, so that the new row is not evicted itself. The
    /// new row counts as unused until it is read again. So rows that are read once do not replace rows that are read
    /// often.
    fn insert(&mut self, place: usize, revision: RowRevision, row: &Bytes) {
        while self.bytes + cost(row) > self.bytes_max {
            self.sweep();
        }
        let set = self.sets[place].get_or_insert_with(|| Box::new(CacheSet::new()));
        let way = set.way_for(revision);
        if set.revisions[way] != NO_ROW {
            self.bytes -= cost(&set.rows[way]);
        }
        set.revisions[way] = revision;
        set.rows[way] = row.clone();
        self.bytes += cost(row);
        invariant_in_tests!(self.bytes <= self.bytes_max, "the cache stays within its memory");
    }

    /// Evicts the unused rows of one set. Its other rows count as unused from now on.
    fn sweep(&mut self) {
        if let Some(set) = &mut self.sets[self.hand] {
            for way in 0..WAYS {
                if set.revisions[way] != NO_ROW && set.used & (1 << way) == 0 {
                    self.bytes -= cost(&set.rows[way]);
                    set.revisions[way] = NO_ROW;
                    set.rows[way] = Bytes::new();
                }
            }
            set.used = 0;
        }
        self.hand = (self.hand + 1) % self.sets.len();
    }
}

impl CacheSet {
    fn new() -> Self {
        Self { revisions: [NO_ROW; WAYS], used: 0, rows: std::array::from_fn(|_| Bytes::new()) }
    }

    /// The position for a row: its present position, else a free one, else that of a row that was not used recently.
    fn way_for(&mut self, revision: RowRevision) -> usize {
        let found = |wanted| self.revisions.iter().position(|found| *found == wanted);
        if let Some(way) = found(revision).or_else(|| found(NO_ROW)) {
            return way;
        }
        if self.used == u8::MAX {
            self.used = 0;
        }
        self.used.trailing_ones() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(number: i64, len: usize) -> (RowRevision, Bytes) {
        (RowRevision::new(number, (number % 3) as u32), vec![number as u8; len].into())
    }

    fn bytes(cache: &RowCache) -> usize {
        cache.shards.iter().map(|shard| shard.lock().expect("no panic").bytes).sum()
    }

    #[test]
    fn a_cached_row_is_returned_unchanged() {
        let cache = RowCache::new(1 << 20);
        for number in 0..100_000 {
            let (revision, row) = row(number, number as usize % 700);
            cache.put(revision, &row);
            assert_eq!(cache.get(revision), Some(row), "just put");
        }
        let found = (0..100_000)
            .filter(|number| {
                let (revision, row) = row(*number, *number as usize % 700);
                cache.get(revision).is_some_and(|found| {
                    assert_eq!(found, row);
                    true
                })
            })
            .count();
        assert!(found > 1_000, "{found} rows");
        assert!(bytes(&cache) <= 1 << 20);
        let counted: usize = cache
            .shards
            .iter()
            .flat_map(|shard| {
                let shard = shard.lock().expect("no panic");
                let sets = shard.sets.iter().flatten();
                sets.flat_map(|set| {
                    (0..WAYS).filter(|way| set.revisions[*way] != NO_ROW).map(|way| cost(&set.rows[way]))
                })
                .collect::<Vec<_>>()
            })
            .sum();
        assert_eq!(counted, bytes(&cache));
    }

    #[test]
    fn a_frequently_read_row_is_not_evicted() {
        let cache = RowCache::new(1 << 20);
        let (revision, hot) = row(-1, 300);
        cache.put(revision, &hot);
        for number in 0..100_000 {
            let (other, row) = row(number, 300);
            cache.put(other, &row);
            assert_eq!(cache.get(revision).as_ref(), Some(&hot), "after {number} others");
        }
    }

    #[test]
    fn a_row_that_is_too_large_is_not_cached() {
        let cache = RowCache::new(1 << 20);
        let (revision, large) = row(1, 1 << 16);
        cache.put(revision, &large);
        assert_eq!(cache.get(revision), None);
        let none = RowCache::new(0);
        let (revision, small) = row(1, 1);
        none.put(revision, &small);
        assert_eq!(none.get(revision), None);
    }
}
