//! The keys that this proxy owns, with their rows (encoded key-values).
//!
//! The proxy serves a read from a row only while its lease is certain to be alive, and while no write of that key
//! through this proxy is in flight.
//!
//! The handlers in the parent module read and update this state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;

/// After another proxy has asked to write a key, this proxy waits this long before it acquires the key again, as in
/// etcd.
const PAUSE_AFTER_REVOCATION: Duration = Duration::from_secs(2);

/// The most keys that the proxy owns, and the most bytes of their rows.
const KEYS_MAX: usize = 100_000;
const BYTES_MAX: usize = 64 << 20;

/// The lease to which all lease keys of this proxy are attached. A lease key marks the proxy as the owner of a key.
#[derive(Clone, Copy, Debug)]
struct Session {
    lease: i64,
    /// Before this time the lease certainly lives.
    lives_until: MonoTime,
}

#[derive(Debug)]
struct OwnedKey {
    /// The create revision of the lease key.
    since: i64,
    /// The row as of the revision `row_at`. Empty if the key does not exist.
    row: Bytes,
    row_at: i64,
    /// The number of writes through this proxy that have no response yet.
    writes: usize,
}

/// All keys that this proxy owns.
#[derive(Debug, Default)]
pub struct OwnedKeys {
    session: Option<Session>,
    keys: BTreeMap<Bytes, OwnedKey>,
    bytes: usize,
    /// Keys that are being acquired. A key that is released meanwhile is no longer among them.
    acquiring: BTreeSet<Bytes>,
    /// For each key, when another proxy last wanted to write it.
    revoked_at: BTreeMap<Bytes, MonoTime>,
}

impl OwnedKeys {
    /// Forgets all keys, and starts over with a new lease.
    pub fn begin(&mut self, lease: i64, lives_until: MonoTime) {
        *self = Self { session: Some(Session { lease, lives_until }), ..Self::default() };
    }

    /// Records that the lease was renewed and lives at least until `lives_until`.
    pub fn renewed(&mut self, lives_until: MonoTime) {
        if let Some(session) = &mut self.session {
            session.lives_until = lives_until;
        }
    }

    /// Gives up all keys. Returns the lease, which the caller should revoke.
    pub fn end(&mut self) -> Option<i64> {
        std::mem::take(self).session.map(|session| session.lease)
    }

    /// The lease, if it still lives.
    pub fn lease(&self, now: MonoTime) -> Option<i64> {
        self.session.filter(|session| now < session.lives_until).map(|session| session.lease)
    }

    /// Begins to acquire `key`, if the proxy may do that now. Returns the lease for the lease key. Then [`acquired`] or
    /// [`not_acquired`] must follow.
    ///
    /// [`acquired`]: Self::acquired
    /// [`not_acquired`]: Self::not_acquired
    pub fn begin_to_acquire(&mut self, key: &Bytes, now: MonoTime) -> Option<i64> {
        let lease = self.lease(now)?;
        let is_wanted = |at: &MonoTime| now.since(*at) < PAUSE_AFTER_REVOCATION;
        let has_room = self.keys.len() < KEYS_MAX && self.bytes < BYTES_MAX;
        let is_free = !self.keys.contains_key(key) && !self.revoked_at.get(key).is_some_and(is_wanted);
        (has_room && is_free && self.acquiring.insert(key.clone())).then_some(lease)
    }

    /// Records that the proxy has not become the owner of `key`.
    pub fn not_acquired(&mut self, key: &Bytes) {
        self.acquiring.remove(key);
    }

    /// Records that the lease key of `key` was created at the revision `since`, with `lease`. Returns false if the key
    /// was released meanwhile. Then the row may be outdated, and the lease key must be deleted.
    pub fn acquired(&mut self, lease: i64, key: Bytes, since: i64, row: Bytes) -> bool {
        if !self.acquiring.remove(&key) || self.session.is_none_or(|session| session.lease != lease) {
            return false;
        }
        self.remove(&key);
        self.bytes += key.len() + row.len();
        self.keys.insert(key, OwnedKey { since, row, row_at: since, writes: 0 });
        true
    }

    /// The row of an owned key; empty if the key does not exist. `None` if the members must be asked.
    pub fn row(&self, key: &Bytes, now: MonoTime) -> Option<Bytes> {
        self.lease(now)?;
        self.keys.get(key).filter(|owned| owned.writes == 0).map(|owned| owned.row.clone())
    }

    /// Begins to write an owned key. Returns the create revision of its lease key.
    pub fn begin_write(&mut self, key: &Bytes, now: MonoTime) -> Option<i64> {
        self.lease(now)?;
        let owned = self.keys.get_mut(key)?;
        owned.writes += 1;
        Some(owned.since)
    }

    /// Ends a write of an owned key. The write has created `row` at the revision `row_at`.
    pub fn wrote(&mut self, key: &Bytes, since: i64, row: Bytes, row_at: i64) {
        let Some(owned) = self.keys.get_mut(key).filter(|owned| owned.since == since) else { return };
        owned.writes -= 1;
        if row_at > owned.row_at {
            self.bytes = self.bytes - owned.row.len() + row.len();
            (owned.row, owned.row_at) = (row, row_at);
        }
    }

    /// Forgets `key` if its lease key was created at the revision `since` or before. In any case, cancels an
    /// acquisition of `key` that is under way.
    pub fn forget(&mut self, key: &Bytes, since: i64) {
        self.acquiring.remove(key);
        if self.keys.get(key).is_some_and(|owned| owned.since <= since) {
            self.remove(key);
        }
    }

    /// Forgets `key`, because another proxy has asked at `revision` to write it. The key is not acquired again for a
    /// while.
    pub fn revoked(&mut self, key: Bytes, revision: i64, now: MonoTime) {
        self.forget(&key, revision);
        self.revoked_at.retain(|_, at| now.since(*at) < PAUSE_AFTER_REVOCATION);
        self.revoked_at.insert(key, now);
    }

    fn remove(&mut self, key: &Bytes) {
        if let Some(owned) = self.keys.remove(key) {
            self.bytes -= key.len() + owned.row.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: MonoTime = MonoTime::from_nanos(0);
    const LATER: MonoTime = MonoTime::from_nanos(1_000_000_000);

    fn owning(key: &'static str) -> OwnedKeys {
        let mut owned = OwnedKeys::default();
        owned.begin(7, LATER);
        assert_eq!(owned.begin_to_acquire(&key.into(), START), Some(7));
        assert_eq!(owned.begin_to_acquire(&key.into(), START), None, "one attempt at a time");
        assert!(owned.acquired(7, key.into(), 10, "row 1".into()));
        owned
    }

    #[test]
    fn a_row_is_known_as_long_as_the_lease_lives() {
        let mut owned = owning("a");
        assert_eq!(owned.row(&"a".into(), START), Some("row 1".into()));
        assert_eq!((owned.row(&"b".into(), START), owned.row(&"a".into(), LATER)), (None, None));
        owned.renewed(LATER + Duration::from_secs(1));
        assert_eq!(owned.row(&"a".into(), LATER), Some("row 1".into()));
        assert_eq!((owned.end(), owned.row(&"a".into(), START), owned.end()), (Some(7), None, None));
        owned.begin(8, LATER);
        assert_eq!(owned.begin_to_acquire(&"a".into(), START), Some(8));
        assert!(!owned.acquired(7, "a".into(), 20, "row 2".into()), "that lease has ended");
    }

    #[test]
    fn the_newest_write_stays_and_no_row_is_known_before_all_get_responses() {
        let mut owned = owning("a");
        let key = "a".into();
        assert_eq!((owned.begin_write(&key, START), owned.begin_write(&key, START)), (Some(10), Some(10)));
        owned.wrote(&key, 10, "row 3".into(), 13);
        assert_eq!(owned.row(&key, START), None);
        owned.wrote(&key, 10, "row 2".into(), 12);
        assert_eq!(owned.row(&key, START), Some("row 3".into()));
        assert_eq!(owned.bytes, 6);
    }

    #[test]
    fn a_key_that_others_want_is_released_even_if_they_were_faster() {
        let mut owned = owning("a");
        owned.revoked("a".into(), 11, START);
        assert_eq!((owned.row(&"a".into(), START), owned.begin_to_acquire(&"a".into(), START)), (None, None));
        owned.renewed(LATER + Duration::from_secs(9));
        assert_eq!(owned.begin_to_acquire(&"a".into(), LATER + Duration::from_secs(1)), Some(7));
        owned.not_acquired(&"a".into());
        assert_eq!(owned.begin_to_acquire(&"b".into(), START), Some(7));
        owned.revoked("b".into(), 21, START);
        assert!(!owned.acquired(7, "b".into(), 20, Bytes::new()), "the call for its release came first");
        assert_eq!(owned.begin_to_acquire(&"b".into(), LATER + Duration::from_secs(1)), Some(7));
        assert!(owned.acquired(7, "b".into(), 22, Bytes::new()));
        owned.forget(&"b".into(), 21);
        assert_eq!(owned.row(&"b".into(), START), Some(Bytes::new()), "that was an earlier lease key");
    }
}
