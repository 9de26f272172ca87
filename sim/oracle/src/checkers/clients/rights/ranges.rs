//! Ranges of keys as intervals, to compare what a call touches with what its user may touch.

/// The keys from `first` on and before `end`. Without an end these are all keys from `first` on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyInterval {
    first: Vec<u8>,
    end: Option<Vec<u8>>,
}

impl KeyInterval {
    /// The keys of a range in a request or a permission.
    pub fn new(key: &[u8], range_end: &[u8]) -> Self {
        let end = match range_end {
            // The next key after `key` is `key` with a zero byte appended.
            [] => Some([key, b"\0"].concat()),
            [0] => None,
            end => Some(end.to_vec()),
        };
        Self { first: key.to_vec(), end }
    }

    /// True if the interval can contain no key.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.first)
    }
}

/// True if each key of `wanted` is in one of the intervals.
pub fn cover(mut intervals: Vec<KeyInterval>, wanted: &KeyInterval) -> bool {
    intervals.sort();
    let mut covered_to = wanted.first.clone();
    for interval in intervals.into_iter().filter(|interval| !interval.is_empty()) {
        if interval.first > covered_to {
            return false;
        }
        match interval.end {
            None => return true,
            Some(end) => covered_to = covered_to.max(end),
        }
        if wanted.end.as_ref().is_some_and(|end| covered_to >= *end) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_covered(ranges: &[(&str, &str)], (key, range_end): (&str, &str)) -> bool {
        let of = |(key, range_end): &(&str, &str)| KeyInterval::new(key.as_bytes(), range_end.as_bytes());
        cover(ranges.iter().map(of).collect(), &of(&(key, range_end)))
    }

    #[test]
    fn the_end_of_a_range_has_three_meanings() {
        assert!(is_covered(&[("b", "")], ("b", "")));
        assert!(is_covered(&[("b", "")], ("b", "b\0")));
        assert!(!is_covered(&[("b", "")], ("b", "\0")), "everything from b on is more than b");
        assert!(!is_covered(&[("b", "")], ("b", "c")));
        assert!(is_covered(&[("a", "c")], ("b", "")));
        assert!(!is_covered(&[("a", "c")], ("c", "")));
        assert!(!is_covered(&[("a", "z")], ("b", "\0")));
        assert!(is_covered(&[("a", "\0")], ("b", "\0")));
        assert!(is_covered(&[("\0", "\0")], ("\0", "\0")));
        assert!(!is_covered(&[], ("a", "")));
        assert!(KeyInterval::new(b"c", b"b").is_empty() && !KeyInterval::new(b"b", b"").is_empty());
    }

    #[test]
    fn several_ranges_cover_one_if_no_key_is_between_them() {
        assert!(is_covered(&[("c", "e"), ("a", "c")], ("a", "e")));
        assert!(is_covered(&[("a", "d"), ("b", "c"), ("c", "\0")], ("b", "\0")));
        assert!(!is_covered(&[("a", "c"), ("d", "f")], ("a", "f")));
        assert!(!is_covered(&[("a", "c"), ("z", "y")], ("b", "d")));
    }
}
