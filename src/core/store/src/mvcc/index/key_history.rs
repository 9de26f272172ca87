//! The history of one key: its newest row in full, and the revisions of its older rows. The leaves of `tree` hold one
//! history for each key.
//!
//! A *generation* of a key begins with a put when the key does not exist, and ends with the next tombstone. The create
//! revision is that of its first put, and the versions count from 1. The index keeps these numbers for the newest row
//! only, because no other row needs them. Of each older row, the index keeps the revision and whether it is a
//! tombstone. That shows where generations end.
//!
//! A compaction at revision `at` keeps every row that a read at `at` or later can see: all rows above `at`, and the
//! newest row up to `at` if it is a value. If that row is a tombstone, the key does not exist at `at`, and the row is
//! removed. There is one exception: a tombstone written exactly at `at` is kept. etcd does so since 3.5.16, and members
//! compare hashes over the remaining rows.

use std::sync::Arc;

use quorate_runtime::bug;
use quorate_types::{LeaseId, Revision};

use super::older_rows::{OldRow, OlderRows};
use crate::mvcc::revision::RowRevision;

/// The current state of a live key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// The row with the value. Its `main` is the mod revision of the key.
    pub row: RowRevision,
    /// The create revision: that of the first put after the last deletion.
    pub create: i64,
    /// The number of puts since then, including the first.
    pub version: i64,
    /// The lease of the newest put; 0 is none.
    pub lease: LeaseId,
}

/// The effect of a put on its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PutEffect {
    /// The create revision of the key, to be stored in the row.
    pub create: i64,
    /// The version of the key, to be stored in the row.
    pub version: i64,
    /// The state of the key before the put, if it existed.
    pub previous: Option<KeyState>,
}

/// What a row with a value says about its key, besides the value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyMetadata {
    /// The create revision.
    pub create: i64,
    /// The version.
    pub version: i64,
    /// The lease; 0 is none.
    pub lease: LeaseId,
}

/// All that the index knows about one key.
#[derive(Clone, Debug)]
pub(super) struct KeyHistory {
    main: i64,
    create: i64,
    version: i64,
    lease: LeaseId,
    older: Option<Arc<OlderRows>>,
    sub: u32,
    alive: bool,
}

// With one word more for each key, a million keys would need 10 MB more.
const _: () = assert!(size_of::<KeyHistory>() == 48);

impl KeyHistory {
    /// A key whose first row is `row`. `written` is `None` for a tombstone, which a compaction may have left as the
    /// only row of the key.
    pub(super) fn new(row: RowRevision, written: Option<KeyMetadata>) -> Self {
        let alive = written.is_some();
        let KeyMetadata { create, version, lease } = written.unwrap_or_default();
        Self { main: row.main, create, version, lease, older: None, sub: row.sub, alive }
    }

    /// A key that is put for the first time.
    pub(super) fn born(row: RowRevision, lease: LeaseId) -> Self {
        Self::new(row, Some(KeyMetadata { create: row.main, version: 1, lease }))
    }

    /// Gives the newest row the create revision and the version that a row without bytes has.
    pub(super) fn clear_metadata(&mut self) {
        (self.create, self.version) = (0, 0);
    }

    /// The revision of the newest row.
    pub(super) fn row(&self) -> RowRevision {
        RowRevision::new(self.main, self.sub)
    }

    /// True if the newest row is a value, false if it is a tombstone.
    pub(super) fn is_alive(&self) -> bool {
        self.alive
    }

    /// The current state, if the key exists.
    pub(super) fn newest(&self) -> Option<KeyState> {
        let state = KeyState { row: self.row(), create: self.create, version: self.version, lease: self.lease };
        self.alive.then_some(state)
    }

    /// The row of the key at revision `at`, if the key existed then.
    pub(super) fn get_at(&self, at: Revision) -> Option<RowRevision> {
        if self.main <= at.0 {
            return self.alive.then(|| self.row());
        }
        let found = self.older.as_ref()?.newest_at(at)?;
        found.alive().then(|| found.row())
    }

    /// Of the rows up to `at`, the one that a compaction at `at` keeps.
    pub(super) fn kept_at(&self, at: Revision) -> Option<RowRevision> {
        let newest =
            if self.main <= at.0 { OldRow::new(self.row(), self.alive) } else { self.older.as_ref()?.newest_at(at)? };
        survives(newest, at).then(|| newest.row())
    }

    /// The number of rows that a compaction may remove at some time: all except the newest row of a live key.
    pub(super) fn stale_rows(&self) -> usize {
        self.older_rows() + usize::from(!self.alive)
    }

    fn older_rows(&self) -> usize {
        self.older.as_ref().map_or(0, |older| older.len())
    }

    /// Adds a row with a value.
    pub(super) fn put(&mut self, row: RowRevision, lease: LeaseId) -> PutEffect {
        let previous = self.newest();
        let (create, version) = previous.map_or((row.main, 1), |old| (old.create, old.version + 1));
        self.write(row, Some(KeyMetadata { create, version, lease }));
        PutEffect { create, version, previous }
    }

    /// Adds a row. `written` is `None` for a tombstone.
    pub(super) fn write(&mut self, row: RowRevision, written: Option<KeyMetadata>) {
        assert!(row > self.row(), "row {row} is written to a key that already has row {}", self.row());
        let old = OldRow::new(self.row(), self.alive);
        match &mut self.older {
            Some(older) => Arc::make_mut(older).push(old),
            older => *older = Some(Arc::new(OlderRows::new(old))),
        }
        *self = Self { older: self.older.take(), ..Self::new(row, written) };
    }

    /// The number of rows, counted from the oldest, that a compaction at `at` removes.
    pub(super) fn droppable(&self, at: Revision) -> usize {
        let (rows_count, newest) = if self.main <= at.0 {
            (self.older_rows() + 1, OldRow::new(self.row(), self.alive))
        } else {
            let Some(older) = &self.older else { return 0 };
            let Some(newest) = older.newest_at(at) else { return 0 };
            (older.count_up_to(at), newest)
        };
        rows_count
            - usize::from(survives(newest, at) && !(self.main > at.0 && bug!("compaction-drops-what-is-visible")))
    }

    /// The rows that remain after a compaction at `at`, oldest first. A tombstone is `None`.
    pub(super) fn rows_after_compaction(&self, at: Revision) -> impl Iterator<Item = Option<RowRevision>> {
        let all = self.older.iter().flat_map(|older| older.iter()).chain([OldRow::new(self.row(), self.alive)]);
        all.skip(self.droppable(at)).map(|row| row.alive().then(|| row.row()))
    }

    /// The old rows that remain after a compaction at `at`, each with the first compaction that would remove it. A
    /// tombstone is `None`.
    pub(super) fn old_rows(&self, at: Revision) -> impl Iterator<Item = (Option<RowRevision>, Revision)> {
        let all = self.older.iter().flat_map(|older| older.iter()).chain([OldRow::new(self.row(), self.alive)]);
        let mut rows = all.skip(self.droppable(at)).peekable();
        std::iter::from_fn(move || match rows.next()? {
            row if row.alive() => Some((Some(row.row()), rows.peek()?.row().revision())),
            row => Some((None, Revision(row.row().main + 1))),
        })
    }

    /// Removes the oldest `rows_count` rows and adds their revisions to `dropped`. False if no row remains.
    #[must_use]
    pub(super) fn drop_oldest(&mut self, rows_count: usize, dropped: &mut Vec<RowRevision>) -> bool {
        let from_older = rows_count.min(self.older_rows());
        if let Some(older) = self.older.as_mut().filter(|_| from_older > 0)
            && !Arc::make_mut(older).drop_oldest(from_older, dropped)
        {
            self.older = None;
        }
        if rows_count > from_older {
            assert!(
                !self.alive && self.older.is_none(),
                "the newest row is dropped last, and only if it is a tombstone"
            );
            dropped.push(self.row());
        }
        rows_count == from_older
    }

    /// Panics if the rows do not rise, or if the create revision, version or lease of the newest row is impossible.
    pub(super) fn check_invariants(&self) {
        if let Some(older) = &self.older {
            older.check_invariants(self.row());
        }
        if self.alive {
            // A restore that bumps the revision adds a row with neither number (`snapshot::import`).
            let is_bump = (self.create, self.version) == (0, 0);
            let is_sane = self.create <= self.main && self.version >= 1;
            assert!(is_sane || is_bump, "row {} has a wrong create or version", self.row());
        } else {
            assert_eq!((self.create, self.version, self.lease), (0, 0, LeaseId::NONE), "a tombstone has no state");
        }
    }
}

/// True if a compaction at `at` keeps this row. `newest` is the newest row up to `at`.
fn survives(newest: OldRow, at: Revision) -> bool {
    newest.alive() || (newest.row().main == at.0 && !bug!("compaction-drops-its-own-deletion"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a key from words like `2 4.1 6t`: its rows in order, each with an optional sub revision, and with `t` for
    /// a tombstone.
    fn key(rows: &str) -> KeyHistory {
        let mut history: Option<KeyHistory> = None;
        for word in rows.split_whitespace() {
            let (name, dead) = word.strip_suffix('t').map_or((word, false), |name| (name, true));
            let (main, sub) = name.split_once('.').unwrap_or((name, "0"));
            let row = RowRevision::new(main.parse().unwrap(), sub.parse().unwrap());
            match &mut history {
                None if dead => history = Some(KeyHistory::new(row, None)),
                None => history = Some(KeyHistory::born(row, LeaseId::NONE)),
                Some(history) if dead => history.write(row, None),
                Some(history) => {
                    history.put(row, LeaseId::NONE);
                }
            }
        }
        let history = history.expect("a key has rows");
        history.check_invariants();
        history
    }

    /// Formats the rows of a key in the same way.
    fn rows(history: &KeyHistory) -> String {
        let all = |rows_count| {
            let (mut copy, mut dropped) = (history.clone(), Vec::new());
            let _ = copy.drop_oldest(rows_count, &mut dropped);
            dropped
        };
        let newest = if history.alive { format!("{}", history.row()) } else { format!("{}t", history.row()) };
        let older = all(history.older_rows());
        let words = older.iter().map(|row| {
            let old = history.older.as_ref().and_then(|older| older.newest_at(row.revision()));
            let dead = old.is_some_and(|old| old.row() == *row && !old.alive());
            format!("{row}{}", if dead { "t" } else { "" })
        });
        words.chain([newest]).map(|word| word.replace(".0", "")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn versions_start_again_after_a_tombstone() {
        let mut history = KeyHistory::born(RowRevision::new(5, 0), LeaseId(9));
        assert_eq!(
            history.newest(),
            Some(KeyState { row: RowRevision::new(5, 0), create: 5, version: 1, lease: LeaseId(9) })
        );
        let put = history.put(RowRevision::new(7, 2), LeaseId::NONE);
        assert_eq!((put.create, put.version), (5, 2));
        assert_eq!(put.previous.map(|old| old.row), Some(RowRevision::new(5, 0)));
        history.write(RowRevision::new(8, 0), None);
        assert_eq!(history.newest(), None);
        let put = history.put(RowRevision::new(8, 1), LeaseId::NONE);
        assert_eq!(put, PutEffect { create: 8, version: 1, previous: None });
    }

    #[test]
    #[should_panic(expected = "row 7.0 is written to a key that already has row 7.0")]
    fn a_row_below_the_newest_is_refused() {
        key("5 7").put(RowRevision::new(7, 0), LeaseId::NONE);
    }

    /// Three generations. The expected rows are those of etcd's test table, with gaps and with two rows in one
    /// revision.
    #[test]
    fn a_read_finds_the_newest_row_of_a_live_key() {
        let history = key("2 4 6t 8 10.1 12t 14 14.1t 15.1 16t");
        let cases = [
            (17, None),
            (16, None),
            (15, Some("15.1")),
            (14, None),
            (13, None),
            (12, None),
            (11, Some("10.1")),
            (10, Some("10.1")),
            (9, Some("8.0")),
            (8, Some("8.0")),
            (7, None),
            (6, None),
            (5, Some("4.0")),
            (4, Some("4.0")),
            (3, Some("2.0")),
            (2, Some("2.0")),
            (1, None),
            (0, None),
        ];
        for (at, expected) in cases {
            let found = history.get_at(Revision(at)).map(|row| row.to_string());
            assert_eq!(found.as_deref(), expected, "at {at}");
        }
    }

    /// One key, compacted at each revision: the remaining rows, or `None` if the key is gone. The table is etcd's.
    #[test]
    fn a_compaction_keeps_visible_rows_and_tombstones_of_its_own_revision() {
        let all = "2 4 6t 8 10 12t 14.1 16t";
        let cases = [
            (1, Some(all)),
            (2, Some(all)),
            (3, Some(all)),
            (4, Some("4 6t 8 10 12t 14.1 16t")),
            (5, Some("4 6t 8 10 12t 14.1 16t")),
            (6, Some("6t 8 10 12t 14.1 16t")),
            (7, Some("8 10 12t 14.1 16t")),
            (8, Some("8 10 12t 14.1 16t")),
            (9, Some("8 10 12t 14.1 16t")),
            (10, Some("10 12t 14.1 16t")),
            (11, Some("10 12t 14.1 16t")),
            (12, Some("12t 14.1 16t")),
            (13, Some("14.1 16t")),
            (14, Some("14.1 16t")),
            (15, Some("14.1 16t")),
            (16, Some("16t")),
            (17, None),
        ];
        // The result is the same for a single compaction, and after compactions at all smaller revisions.
        let mut steps = Some(key(all));
        for (at, expected) in cases {
            let compacted = |mut history: KeyHistory| {
                let (count, mut dropped) = (history.droppable(Revision(at)), Vec::new());
                let remains = history.drop_oldest(count, &mut dropped);
                assert_eq!(dropped.len(), count);
                remains.then(|| {
                    history.check_invariants();
                    history
                })
            };
            assert_eq!(compacted(key(all)).as_ref().map(rows).as_deref(), expected, "at {at}");
            steps = steps.and_then(compacted);
            assert_eq!(steps.as_ref().map(rows).as_deref(), expected, "step by step at {at}");
        }
    }

    #[test]
    fn a_live_newest_row_is_never_dropped() {
        for at in 0..10 {
            assert_eq!(key("3").droppable(Revision(at)), 0);
        }
        assert_eq!(key("3 5").droppable(Revision(100)), 1);
    }

    /// A compaction may leave a tombstone as the only row of a key. The key can be created again, and the next
    /// compaction removes the tombstone.
    #[test]
    fn a_key_can_be_created_again_after_a_lone_tombstone() {
        let mut history = key("5t");
        assert_eq!(history.newest(), None);
        assert_eq!(
            history.put(RowRevision::new(9, 0), LeaseId::NONE),
            PutEffect { create: 9, version: 1, previous: None }
        );
        assert_eq!(history.get_at(Revision(5)), None);
        assert_eq!(history.droppable(Revision(5)), 0);
        assert_eq!(history.droppable(Revision(6)), 1);
    }
}
