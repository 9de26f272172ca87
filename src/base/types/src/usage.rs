//! Adds up keys, living bytes and history by prefix, for `quoratectl du`.
//!
//! Prefixes end at a `/`. Bytes are those that the quota counts. A row is *living* if it has the current value of a
//! key. All other rows are *history*, which a compaction removes. Keys of the v2 API have no history.
//!
//! Memory is bounded whatever the keys are: if there are too many prefixes, the smaller half is forgotten. Totals are
//! always exact.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::escaped_key;

/// The most prefixes of one API that are counted at a time.
const PREFIXES_MAX: usize = if cfg!(test) { 50 } else { 50_000 };

/// A prefix is cut this many bytes after the prefix of the query.
const NAME_BYTES_MAX: usize = 256;

/// Which keys are counted, and how many prefixes are reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageQuery {
    /// Only keys that begin with it count.
    pub prefix: Vec<u8>,
    /// The levels of prefixes below it.
    pub depth: usize,
    /// The most prefixes in the result.
    pub limit: usize,
}

impl UsageQuery {
    /// The largest `depth`.
    pub const DEPTH_MAX: usize = 10;
    /// The largest `limit`.
    pub const LIMIT_MAX: usize = 1000;
}

/// The space that some keys take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    /// The keys that exist.
    pub keys: u64,
    /// The size of their current rows.
    pub live_bytes: u64,
    /// The number of overwritten rows and of deletions.
    pub history_rows: u64,
    /// The size of these.
    pub history_bytes: u64,
}

impl Amount {
    /// Living bytes and history together.
    pub fn bytes(&self) -> u64 {
        self.live_bytes.saturating_add(self.history_bytes)
    }

    fn add(&mut self, is_live: bool, bytes: u64) {
        let (count, sum) = match is_live {
            true => (&mut self.keys, &mut self.live_bytes),
            false => (&mut self.history_rows, &mut self.history_bytes),
        };
        *count += 1;
        *sum += bytes;
    }
}

/// The space below one prefix, or of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixUsage {
    /// The prefix, as [`escaped_key`] writes it.
    pub prefix: String,
    /// The number of prefixes in the result that contain this one.
    pub level: usize,
    /// True if the keys are those of the v2 API.
    pub is_v2: bool,
    /// False if the prefix may have been forgotten for a while, so that its figures are too low.
    pub is_exact: bool,
    /// Its keys and bytes.
    #[serde(flatten)]
    pub amount: Amount,
}

/// A prefix with a limit on its bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitedPrefix {
    /// The prefix, as [`escaped_key`] writes it.
    pub prefix: String,
    /// The bytes that count against the limit.
    pub bytes: u64,
    /// The limit.
    pub limit_bytes: u64,
}

/// The result of a [`UsageQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The revision that was examined.
    pub revision: i64,
    /// History begins at this revision; -1 if there was no compaction.
    pub compact_revision: i64,
    /// All keys of the v3 API below the prefix of the query.
    pub v3: Amount,
    /// All keys of the v2 API below that prefix.
    pub v2: Amount,
    /// The largest prefixes as a tree: each is followed by those below it, and larger ones come first.
    pub prefixes: Vec<PrefixUsage>,
    /// The fullest limited prefixes. Only a running member knows them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<LimitedPrefix>,
}

/// Counts rows for a [`UsageQuery`].
pub struct UsageTally {
    query: UsageQuery,
    /// The revision, and the compacted one.
    pub revisions: (i64, i64),
    v3: ApiTally,
    v2: ApiTally,
}

#[derive(Default)]
struct ApiTally {
    total: Amount,
    /// Each prefix with its amount, and whether that is exact.
    prefixes: BTreeMap<Vec<u8>, (Amount, bool)>,
    has_forgotten: bool,
}

impl ApiTally {
    fn add(&mut self, query: &UsageQuery, key: &[u8], is_live: bool, bytes: u64) {
        if !key.starts_with(&query.prefix) {
            return;
        }
        self.total.add(is_live, bytes);
        let key = &key[..key.len().min(query.prefix.len() + NAME_BYTES_MAX)];
        let mut end = query.prefix.len();
        for _ in 0..query.depth.min(UsageQuery::DEPTH_MAX) {
            // A `/` at the beginning of a name does not end it.
            let slash = key.iter().skip(end + 1).position(|byte| *byte == b'/');
            end = slash.map_or(key.len(), |at| end + at + 2);
            if !self.prefixes.contains_key(&key[..end]) {
                self.make_room();
                self.prefixes.insert(key[..end].to_vec(), (Amount::default(), !self.has_forgotten));
            }
            self.prefixes.get_mut(&key[..end]).expect("inserted above").0.add(is_live, bytes);
            if end == key.len() {
                break;
            }
        }
    }

    fn make_room(&mut self) {
        if self.prefixes.len() < PREFIXES_MAX {
            return;
        }
        let mut sizes: Vec<u64> = self.prefixes.values().map(|(amount, _)| amount.bytes()).collect();
        let median = *sizes.select_nth_unstable(PREFIXES_MAX / 2).1;
        self.prefixes.retain(|_, (amount, _)| amount.bytes() > median);
        self.has_forgotten = true;
        assert!(self.prefixes.len() < PREFIXES_MAX);
    }
}

impl UsageTally {
    /// A tally without rows.
    pub fn new(query: UsageQuery) -> Self {
        Self { query, revisions: (1, -1), v3: ApiTally::default(), v2: ApiTally::default() }
    }

    /// Counts a row of the v3 API. `is_live` is only called for a key that the query wants.
    pub fn add_v3(&mut self, key: &[u8], bytes: u64, is_live: impl FnOnce() -> bool) {
        if key.starts_with(&self.query.prefix) {
            self.v3.add(&self.query, key, is_live(), bytes);
        }
    }

    /// Counts a key of the v2 API, by the name that clients use.
    pub fn add_v2(&mut self, key: &str, bytes: u64) {
        self.v2.add(&self.query, key.as_bytes(), true, bytes);
    }

    /// The totals and the largest prefixes. Below the first level, prefixes with less than 1 % of all bytes are left
    /// out.
    pub fn finish(self) -> Usage {
        let of_api = [(false, &self.v3), (true, &self.v2)].into_iter();
        let mut all: Vec<_> = of_api
            .flat_map(|(is_v2, api)| api.prefixes.iter().map(move |(name, counted)| (is_v2, &name[..], *counted)))
            .collect();
        all.sort_by_key(|(_, name, (amount, _))| (Reverse(amount.bytes()), name.len()));
        let bytes_min = (self.v3.total.bytes() + self.v2.total.bytes()) / 100;
        let first_end = self.query.prefix.len() + 1;
        let is_deep = |name: &[u8]| name.len() > first_end && name[first_end..name.len() - 1].contains(&b'/');
        all.retain(|(_, name, (amount, _))| amount.bytes() >= bytes_min || !is_deep(name));
        all.truncate(self.query.limit.min(UsageQuery::LIMIT_MAX));

        // The place of a prefix in the tree: the ranks of the prefixes above it, and its own.
        let place = |is_v2: bool, name: &[u8]| -> Vec<usize> {
            let contains = |other: &[u8]| other.len() > first_end && other.ends_with(b"/") && name.starts_with(other);
            let ranks = 0..all.len();
            let mut place: Vec<usize> =
                ranks.filter(|at| all[*at].0 == is_v2 && (all[*at].1 == name || contains(all[*at].1))).collect();
            place.sort_by_key(|at| all[*at].1.len());
            place
        };
        let mut placed: Vec<_> = all.iter().map(|row| (place(row.0, row.1), *row)).collect();
        placed.sort_by(|(left, _), (right, _)| left.cmp(right));
        let prefixes = placed.into_iter().map(|(place, (is_v2, name, (amount, is_exact)))| PrefixUsage {
            prefix: escaped_key(name),
            level: place.len() - 1,
            is_v2,
            is_exact,
            amount,
        });
        let (revision, compact_revision) = self.revisions;
        Usage {
            revision,
            compact_revision,
            v3: self.v3.total,
            v2: self.v2.total,
            prefixes: prefixes.collect(),
            limits: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(prefix: &str, limit: usize, keys: &[(&str, u64)]) -> Usage {
        let mut tally = UsageTally::new(UsageQuery { prefix: prefix.into(), depth: 2, limit });
        keys.iter().for_each(|(key, bytes)| tally.add_v2(key, *bytes));
        tally.finish()
    }

    fn tree(usage: &Usage) -> Vec<(usize, &str, u64)> {
        usage.prefixes.iter().map(|row| (row.level, row.prefix.as_str(), row.amount.bytes())).collect()
    }

    #[test]
    fn the_largest_prefixes_form_a_tree() {
        let keys = [("/r/a/1", 300), ("/r/b/1", 200), ("/r/b/2", 200), ("/r/c/1", 1), ("x", 350), ("/", 2)];
        let all = [(0, "/r/", 701), (1, "/r/b/", 400), (1, "/r/a/", 300), (0, "x", 350), (0, "/", 2)];
        assert_eq!(tree(&tally("", 20, &keys)), all);
        assert_eq!(tree(&tally("", 3, &keys)), [all[0], all[1], all[3]]);
        for prefix in ["/r/b", "/r/b/"] {
            assert_eq!(tree(&tally(prefix, 20, &keys)), [(0, "/r/b/1", 200), (0, "/r/b/2", 200)]);
        }
        assert_eq!(tree(&tally("x", 20, &keys)), [(0, "x", 350)]);
    }

    #[test]
    fn with_too_many_prefixes_the_totals_and_the_large_ones_stay() {
        let names: Vec<String> = (0..10 * PREFIXES_MAX).map(|number| format!("k{number}")).collect();
        let mut keys = vec![("early", 1000)];
        keys.extend(names.iter().map(|name| (name.as_str(), 1)));
        keys.push(("late", 2000));
        let usage = tally("", 2, &keys);
        assert_eq!((usage.v2.keys, usage.v2.live_bytes), (keys.len() as u64, 3000 + names.len() as u64));
        assert_eq!(tree(&usage), [(0, "late", 2000), (0, "early", 1000)]);
        assert_eq!([usage.prefixes[0].is_exact, usage.prefixes[1].is_exact], [false, true]);
    }
}
