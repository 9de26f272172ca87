//! The keys that a request means: one key, or all keys between two bounds. Ranges, deletes and comparisons pass a
//! `KeyRange` to the scans and counts of `KeyIndex`.

/// A range of keys, from `start` up to its end, which is not included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRange<'a> {
    start: &'a [u8],
    end: RangeEnd<'a>,
}

/// The end of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RangeEnd<'a> {
    /// The range is the key `start` alone.
    Single,
    /// The range has the keys below this one. It is empty if this key is not above the start.
    Before(&'a [u8]),
    /// The range has no end.
    Unbounded,
}

impl<'a> KeyRange<'a> {
    /// The range of a request. Without `range_end` it is `key` alone. If `range_end` is one zero byte, the range has no
    /// end. Otherwise `range_end` is the first key after the range. If that is not above `key`, the range is empty,
    /// which is no error.
    pub(crate) fn from_request(key: &'a [u8], range_end: &'a [u8]) -> Self {
        let end = match range_end {
            [] => RangeEnd::Single,
            [0] => RangeEnd::Unbounded,
            end => RangeEnd::Before(end),
        };
        Self { start: key, end }
    }

    /// One key.
    pub fn single(key: &'a [u8]) -> Self {
        Self { start: key, end: RangeEnd::Single }
    }

    /// All keys.
    pub fn all() -> Self {
        Self { start: &[], end: RangeEnd::Unbounded }
    }

    /// The key, if the range is a single key.
    pub(crate) fn as_single(&self) -> Option<&'a [u8]> {
        (self.end == RangeEnd::Single).then_some(self.start)
    }

    /// True if `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self.end {
            RangeEnd::Single => key == self.start,
            RangeEnd::Before(end) => self.start <= key && key < end,
            RangeEnd::Unbounded => self.start <= key,
        }
    }

    /// The lowest key that the range can contain.
    pub(super) fn start(&self) -> &'a [u8] {
        self.start
    }

    /// The upper bound of the range.
    pub(super) fn end(&self) -> RangeEnd<'a> {
        self.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_means_one_key_a_range_or_all_keys_from_a_key() {
        type Keys = &'static [&'static str];
        let cases: [(&[u8], &[u8], Keys, Keys); 6] = [
            (b"b", b"", &["b"], &["a", "ba", "c"]),
            (b"b", b"c", &["b", "ba", "bz"], &["a", "c"]),
            (b"b", b"\0", &["b", "ba", "c", "\u{7f}"], &["a", "", "az"]),
            (b"\0", b"\0", &["\0", "a", "z"], &[""]),
            (b"c", b"b", &[], &["b", "bb", "c", "d"]),
            (b"c", b"c", &[], &["c"]),
        ];
        for (key, range_end, inside, outside) in cases {
            let range = KeyRange::from_request(key, range_end);
            assert!(inside.iter().all(|key| range.contains(key.as_bytes())), "{range:?}");
            assert!(!outside.iter().any(|key| range.contains(key.as_bytes())), "{range:?}");
        }
    }
}
