//! Remembers the responses to reads, for later serializable reads.
//!
//! A serializable read may return an outdated state, so a response can be used again. It is forgotten as soon as a
//! write through this proxy has changed one of its keys. The proxy does not see writes that bypass it, so a response is
//! used for at most [`AGE_MAX`].
//!
//! Compactions, revoked leases and Auth.AuthEnable clear it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;

/// How long a response is used.
const AGE_MAX: Duration = Duration::from_secs(5);

/// The most responses in the cache, as in etcd.
const RESPONSES_MAX: usize = 2048;

/// The most bytes of all responses together, and of a single response.
const BYTES_MAX: usize = 64 << 20;
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// How many writes are remembered. See [`Cache::add`].
const WRITES_MAX: usize = 256;

/// A range of keys, as requests name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    pub key: Bytes,
    /// Empty for one key, and a zero byte for all keys from `key` on.
    pub end: Bytes,
}

impl KeyRange {
    /// The smallest range that has all keys of `ranges`.
    pub fn around(ranges: &[KeyRange]) -> KeyRange {
        let key = ranges.iter().map(|range| range.key.clone()).min().unwrap_or_default();
        let ends = ranges.iter().map(|range| match &range.end[..] {
            [] => Bytes::from([&range.key[..], &[0]].concat()),
            _ => range.end.clone(),
        });
        let has_no_end = ranges.iter().any(|range| *range.end == [0]);
        let end = if has_no_end { Bytes::from_static(&[0]) } else { ends.max().unwrap_or_default() };
        KeyRange { key, end }
    }

    fn overlaps(&self, other: &KeyRange) -> bool {
        self.begins_before_end_of(other) && other.begins_before_end_of(self)
    }

    fn begins_before_end_of(&self, other: &KeyRange) -> bool {
        match &other.end[..] {
            [] => self.key <= other.key,
            [0] => true,
            end => self.key < end,
        }
    }
}

/// The number of writes that the cache had seen at some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteCount(u64);

struct CachedResponse {
    message: Bytes,
    range: KeyRange,
    added_at: MonoTime,
    /// The key of this response in `order`.
    turn: u64,
}

/// The responses, by their requests.
#[derive(Default)]
pub struct Cache {
    responses: BTreeMap<Bytes, CachedResponse>,
    /// The requests, from the least to the most recently used.
    order: BTreeMap<u64, Bytes>,
    turn: u64,
    bytes: usize,
    /// The newest writes.
    writes: VecDeque<KeyRange>,
    write_count: u64,
}

impl Cache {
    /// The response to `request`, if it is known.
    pub fn get(&mut self, request: &Bytes, now: MonoTime) -> Option<Bytes> {
        let response = self.responses.get_mut(request)?;
        if now.since(response.added_at) > AGE_MAX {
            self.remove(&request.clone());
            return None;
        }
        self.turn += 1;
        self.order.remove(&response.turn);
        response.turn = self.turn;
        self.order.insert(self.turn, request.clone());
        Some(response.message.clone())
    }

    /// The number of writes so far. Call it before a read is sent to a member, and pass the result to `add`.
    pub fn write_count(&self) -> WriteCount {
        WriteCount(self.write_count)
    }

    /// Remembers the response to `request`, which reads `range`.
    ///
    /// A write may have changed the range after the member has read it. So the response is not stored if there was a
    /// write to the range since `asked_at`, or if the cache does not remember all writes since then.
    pub fn add(&mut self, request: Bytes, message: Bytes, range: KeyRange, asked_at: WriteCount, now: MonoTime) {
        let writes = usize::try_from(self.write_count - asked_at.0).unwrap_or(usize::MAX);
        if message.len() > RESPONSE_BYTES_MAX
            || writes > self.writes.len()
            || self.writes.iter().rev().take(writes).any(|write| write.overlaps(&range))
        {
            return;
        }
        self.remove(&request);
        self.turn += 1;
        self.bytes += message.len();
        self.order.insert(self.turn, request.clone());
        self.responses.insert(request, CachedResponse { message, range, added_at: now, turn: self.turn });
        while self.responses.len() > RESPONSES_MAX || self.bytes > BYTES_MAX {
            let Some((_, oldest)) = self.order.first_key_value() else { break };
            self.remove(&oldest.clone());
        }
    }

    /// Forgets all responses with keys of `range`. Call it when a write has got its response.
    pub fn invalidate(&mut self, range: KeyRange) {
        let outdated: Vec<Bytes> = self
            .responses
            .iter()
            .filter(|(_, response)| response.range.overlaps(&range))
            .map(|(request, _)| request.clone())
            .collect();
        outdated.iter().for_each(|request| self.remove(request));
        self.write_count += 1;
        self.writes.push_back(range);
        if self.writes.len() > WRITES_MAX {
            self.writes.pop_front();
        }
    }

    /// Forgets everything.
    pub fn clear(&mut self) {
        self.invalidate(KeyRange { key: Bytes::new(), end: Bytes::from_static(&[0]) });
    }

    /// The number of responses.
    pub fn len(&self) -> usize {
        self.responses.len()
    }

    fn remove(&mut self, request: &Bytes) {
        if let Some(response) = self.responses.remove(request) {
            self.order.remove(&response.turn);
            self.bytes -= response.message.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: MonoTime = MonoTime::from_nanos(0);

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange { key: key.into(), end: end.into() }
    }

    #[test]
    fn ranges_overlap_if_they_share_a_key() {
        for (one, other, expected) in [
            (range("b", ""), range("b", ""), true),
            (range("b", ""), range("a", ""), false),
            (range("b", ""), range("a", "b"), false),
            (range("b", ""), range("a", "c"), true),
            (range("b", "d"), range("c", "e"), true),
            (range("b", "c"), range("c", "e"), false),
            (range("b", "\0"), range("z", ""), true),
            (range("b", "\0"), range("a", "b"), false),
            (range("\0", "\0"), range("a", "\0"), true),
        ] {
            assert_eq!((one.overlaps(&other), other.overlaps(&one)), (expected, expected), "{one:?} {other:?}");
        }
    }

    #[test]
    fn one_range_can_have_the_keys_of_many() {
        assert_eq!(KeyRange::around(&[range("b", ""), range("a", ""), range("a", "b")]), range("a", "b\0"));
        assert_eq!(KeyRange::around(&[range("b", "d"), range("c", "")]), range("b", "d"));
        assert_eq!(KeyRange::around(&[range("b", "\0"), range("z", "")]), range("b", "\0"));
    }

    #[test]
    fn a_response_is_used_until_a_write_changes_its_keys() {
        let mut cache = Cache::default();
        let asked_at = cache.write_count();
        cache.add("one".into(), "1".into(), range("a", ""), asked_at, START);
        cache.add("all".into(), "2".into(), range("a", "c"), asked_at, START);
        assert_eq!((cache.get(&"one".into(), START), cache.len()), (Some("1".into()), 2));
        cache.invalidate(range("b", ""));
        assert_eq!((cache.get(&"one".into(), START), cache.get(&"all".into(), START)), (Some("1".into()), None));
        assert_eq!(cache.get(&"one".into(), START + AGE_MAX + Duration::from_nanos(1)), None);
        assert_eq!((cache.len(), cache.order.len(), cache.bytes), (0, 0, 0));
    }

    #[test]
    fn a_response_that_a_write_has_overtaken_is_not_remembered() {
        let mut cache = Cache::default();
        let asked_at = cache.write_count();
        cache.invalidate(range("b", ""));
        cache.add("b".into(), "1".into(), range("b", ""), asked_at, START);
        cache.add("a".into(), "1".into(), range("a", ""), asked_at, START);
        assert_eq!((cache.get(&"b".into(), START), cache.get(&"a".into(), START)), (None, Some("1".into())));
        (0..WRITES_MAX).for_each(|_| cache.invalidate(range("x", "")));
        cache.add("c".into(), "1".into(), range("c", ""), asked_at, START);
        assert_eq!(cache.get(&"c".into(), START), None, "too many writes to know them all");
    }

    #[test]
    fn the_least_recently_used_responses_are_forgotten_first() {
        let mut cache = Cache::default();
        let name = |number: usize| Bytes::from(number.to_string());
        for number in 0..=RESPONSES_MAX {
            cache.add(name(number), "1".into(), range("a", ""), cache.write_count(), START);
            assert!(cache.get(&name(0), START).is_some());
        }
        assert_eq!((cache.len(), cache.get(&name(1), START)), (RESPONSES_MAX, None));
        let large = Bytes::from(vec![0; RESPONSE_BYTES_MAX]);
        for number in 0..100 {
            cache.add(name(number), large.clone(), range("a", ""), cache.write_count(), START);
        }
        assert!(cache.bytes <= BYTES_MAX && cache.len() > 60, "{} responses", cache.len());
    }
}
