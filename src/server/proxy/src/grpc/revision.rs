//! The newest revision that clients of the proxy may have seen.
//!
//! One member can lag behind another. So a new watch must not begin with the revision of the member that happens to
//! respond, or it could show writes that its client knows already.
//!
//! A revision is remembered for a minute or two. If the cluster is restored from a backup, its revisions are lower than
//! before, and new watches must not wait for the higher revisions from before the restore.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;

/// The minimum time for which a revision is remembered.
const WINDOW: Duration = Duration::from_secs(60);

/// How a revision compares with those seen before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionOrder {
    /// A later revision was seen before.
    Older,
    /// No later one was seen.
    Newest,
}

/// The highest revision in recent responses.
#[derive(Default)]
pub struct NewestRevision(Mutex<Windows>);

#[derive(Default)]
struct Windows {
    began_at: Option<MonoTime>,
    current: i64,
    previous: i64,
}

impl Windows {
    /// Begins new windows if time has passed, and returns the highest revision.
    fn newest(&mut self, now: MonoTime) -> i64 {
        let age = now.since(*self.began_at.get_or_insert(now));
        if age >= WINDOW {
            self.previous = if age < 2 * WINDOW { self.current } else { 0 };
            (self.current, self.began_at) = (0, Some(now));
        }
        self.current.max(self.previous)
    }
}

impl NewestRevision {
    /// Remembers `revision`.
    pub fn see(&self, revision: i64, now: MonoTime) -> RevisionOrder {
        let mut windows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = windows.newest(now);
        windows.current = windows.current.max(revision);
        if revision < newest { RevisionOrder::Older } else { RevisionOrder::Newest }
    }

    /// The highest revision; 0 if none was seen.
    pub fn get(&self, now: MonoTime) -> i64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).newest(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_counts_for_a_while() {
        let (revision, start) = (NewestRevision::default(), MonoTime::from_nanos(0));
        assert_eq!(revision.see(9, start), RevisionOrder::Newest);
        assert_eq!((revision.see(8, start), revision.see(9, start)), (RevisionOrder::Older, RevisionOrder::Newest));
        assert_eq!(revision.get(start + WINDOW), 9);
        assert_eq!(revision.see(7, start + WINDOW), RevisionOrder::Older);
        assert_eq!(revision.get(start + 2 * WINDOW), 7);
        assert_eq!(revision.get(start + 5 * WINDOW), 0);
    }
}
