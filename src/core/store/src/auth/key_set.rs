//! A set of keys that consists of ranges. `rights` keeps two for each user: the readable keys and the writable keys.

use std::cmp::Ordering;

use bytes::Bytes;

/// The `range_end` with which a request or a permission says that its range has no upper limit.
pub(super) const OPEN_END: &[u8] = &[0];

/// A set of keys, made of ranges.
///
/// Clients may send a range that ends before it begins. Such a range has no keys, so both "covered" and "not covered"
/// would be correct. But all members must get the same result, because it decides whether the other operations
/// of the same transaction are applied. etcd searches a red-black tree, and for such a range the result depends on the
/// tree's shape. So this is the same tree (Cormen et al., *Introduction to Algorithms*, chapters 13.3 and 14.3), and
/// the ranges must be added in etcd's order.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct KeySet {
    nodes: Vec<RangeNode>,
    root: Option<usize>,
}

/// A range of keys. An empty end means that there is no upper limit, so empty bytes count as the largest ones.
#[derive(Clone, Debug, Default, PartialEq)]
struct KeySpan {
    begin: Bytes,
    end: Bytes,
}

#[derive(Clone, Debug, PartialEq)]
struct RangeNode {
    range: KeySpan,
    /// The largest end in this subtree.
    end_max: Bytes,
    parent: Option<usize>,
    left: Option<usize>,
    right: Option<usize>,
    is_red: bool,
}

fn is_less(one: &[u8], other: &[u8]) -> bool {
    !one.is_empty() && (other.is_empty() || one < other)
}

impl KeySpan {
    /// Reads a range as requests and permissions have it: an empty end stands for a single key, and [`OPEN_END`] for no
    /// upper limit.
    fn of(key: &[u8], range_end: &[u8]) -> Self {
        let end = match range_end {
            [] => [key, OPEN_END].concat().into(),
            OPEN_END => Bytes::new(),
            range_end => Bytes::copy_from_slice(range_end),
        };
        Self { begin: Bytes::copy_from_slice(key), end }
    }

    /// Where this range is, seen from another one. `Equal` means that they overlap.
    fn side_of(&self, begin: &[u8], end: &[u8]) -> Ordering {
        if is_less(&self.begin, begin) && !is_less(begin, &self.end) {
            Ordering::Less
        } else if !is_less(&self.begin, end) {
            Ordering::Greater
        } else {
            Ordering::Equal
        }
    }
}

/// The union of the set's ranges that overlap a requested range. They are added in the order of their first keys.
#[derive(Default)]
struct Overlap<'a> {
    /// The lowest first key and the largest end of the ranges that were added.
    bounds: Option<(&'a [u8], &'a [u8])>,
    has_gap: bool,
}

impl KeySet {
    /// Builds a set from the key and the range end of each permission.
    pub(super) fn of<'a>(ranges: impl Iterator<Item = (&'a Bytes, &'a Bytes)>) -> Self {
        let mut set = Self::default();
        ranges.for_each(|(key, end)| set.insert(KeySpan::of(key, end)));
        set.measure(set.root);
        set
    }

    /// True if the set has all keys of a request's range.
    pub(super) fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        let wanted = KeySpan::of(key, range_end);
        if range_end.is_empty() {
            return self.overlapping(&wanted).is_some();
        }
        let mut overlap = Overlap::default();
        self.visit(self.root, &wanted, &mut overlap);
        let Some((begin, end)) = overlap.bounds else { return false };
        !overlap.has_gap && !is_less(end, &wanted.end) && !is_less(&wanted.begin, begin)
    }

    /// The end of a range that has `key`. An empty end means that there is no upper limit.
    pub(super) fn end_of_range_with(&self, key: &[u8]) -> Option<&[u8]> {
        self.overlapping(&KeySpan::of(key, &[])).map(|range| &range.end[..])
    }

    fn overlapping(&self, wanted: &KeySpan) -> Option<&KeySpan> {
        let mut at = self.root;
        while let Some(node) = at.map(|at| &self.nodes[at]) {
            if wanted.side_of(&node.range.begin, &node.range.end).is_eq() {
                return Some(&node.range);
            }
            let may_be_left = node.left.is_some_and(|left| is_less(&wanted.begin, &self.nodes[left].end_max));
            at = if may_be_left { node.left } else { node.right };
        }
        None
    }

    /// Adds the overlapping ranges of a subtree, up to the first gap.
    fn visit<'a>(&'a self, at: Option<usize>, wanted: &KeySpan, overlap: &mut Overlap<'a>) {
        let Some(node) = at.map(|at| &self.nodes[at]) else { return };
        let (begin, end): (&[u8], &[u8]) = (&node.range.begin, &node.range.end);
        let side = wanted.side_of(begin, end);
        // This is where a range that ends before it begins can be missed.
        let may_be_below = || {
            let subtree = KeySpan { begin: node.range.begin.clone(), end: node.end_max.clone() };
            subtree.side_of(&wanted.begin, &wanted.end).is_eq()
        };
        if overlap.has_gap || (side.is_gt() && !may_be_below()) {
            return;
        }
        self.visit(node.left, wanted, overlap);
        if side.is_eq() && !overlap.has_gap {
            overlap.bounds = match overlap.bounds {
                None => Some((begin, end)),
                Some((_, last_end)) if is_less(last_end, begin) => {
                    overlap.has_gap = true;
                    return;
                }
                Some((first, last_end)) => Some((first, if is_less(last_end, end) { end } else { last_end })),
            };
        }
        if side.is_ge() {
            self.visit(node.right, wanted, overlap);
        }
    }

    fn insert(&mut self, range: KeySpan) {
        let is_before = |other: &KeySpan| {
            is_less(&range.begin, &other.begin) || (range.begin == other.begin && is_less(&range.end, &other.end))
        };
        let (mut parent, mut at, mut is_left) = (None, self.root, false);
        while let Some(node) = at {
            is_left = is_before(&self.nodes[node].range);
            parent = at;
            at = if is_left { self.nodes[node].left } else { self.nodes[node].right };
        }
        let added = self.nodes.len();
        self.nodes.push(RangeNode { range, end_max: Bytes::new(), parent, left: None, right: None, is_red: true });
        match parent {
            None => self.root = Some(added),
            Some(parent) if is_left => self.nodes[parent].left = Some(added),
            Some(parent) => self.nodes[parent].right = Some(added),
        }
        self.balance(added);
    }

    /// Restores the rules of a red-black tree after `at` was added.
    fn balance(&mut self, mut at: usize) {
        while let Some(parent) = self.nodes[at].parent.filter(|&parent| self.nodes[parent].is_red) {
            // The root is black, so a red node has a parent.
            let Some(grandparent) = self.nodes[parent].parent else { break };
            let is_left = self.nodes[grandparent].left == Some(parent);
            let uncle = self.child(grandparent, !is_left);
            if let Some(uncle) = uncle.filter(|&uncle| self.nodes[uncle].is_red) {
                self.nodes[parent].is_red = false;
                self.nodes[uncle].is_red = false;
                self.nodes[grandparent].is_red = true;
                at = grandparent;
                continue;
            }
            let mut upper = parent;
            if self.child(parent, !is_left) == Some(at) {
                self.rotate(parent, is_left);
                (upper, at) = (at, parent);
            }
            self.nodes[upper].is_red = false;
            self.nodes[grandparent].is_red = true;
            self.rotate(grandparent, !is_left);
        }
        if let Some(root) = self.root {
            self.nodes[root].is_red = false;
        }
    }

    fn child(&self, at: usize, is_left: bool) -> Option<usize> {
        if is_left { self.nodes[at].left } else { self.nodes[at].right }
    }

    fn set_child(&mut self, at: usize, is_left: bool, child: Option<usize>) {
        *if is_left { &mut self.nodes[at].left } else { &mut self.nodes[at].right } = child;
        if let Some(child) = child {
            self.nodes[child].parent = Some(at);
        }
    }

    /// Moves a node down, to the left or to the right. Its child on the other side takes its place.
    fn rotate(&mut self, at: usize, to_left: bool) {
        let Some(riser) = self.child(at, !to_left) else { return };
        self.set_child(at, !to_left, self.child(riser, to_left));
        match self.nodes[at].parent {
            None => {
                self.root = Some(riser);
                self.nodes[riser].parent = None;
            }
            Some(parent) => self.set_child(parent, self.nodes[parent].left == Some(at), Some(riser)),
        }
        self.set_child(riser, to_left, Some(at));
    }

    /// Finds the largest end of each subtree.
    fn measure(&mut self, at: Option<usize>) -> Option<Bytes> {
        let at = at?;
        let (left, right) = (self.nodes[at].left, self.nodes[at].right);
        let mut end_max = self.nodes[at].range.end.clone();
        for below in [self.measure(left), self.measure(right)].into_iter().flatten() {
            if is_less(&end_max, &below) {
                end_max = below;
            }
        }
        self.nodes[at].end_max = end_max.clone();
        Some(end_max)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn set(ranges: &[(&'static str, &'static str)]) -> KeySet {
        let ranges: Vec<(Bytes, Bytes)> = ranges.iter().map(|(key, end)| ((*key).into(), (*end).into())).collect();
        KeySet::of(ranges.iter().map(|(key, end)| (key, end)))
    }

    #[test]
    fn a_single_key_gives_no_right_to_the_keys_behind_it() {
        let b = set(&[("b", "")]);
        for (key, end, is_covered) in [
            ("b", "", true),
            ("b", "b\0", true),
            ("b", "\0", false),
            ("b", "c", false),
            ("a", "\0", false),
            ("\0", "\0", false),
            ("", "", false),
            ("a", "", false),
            ("b\0", "", false),
        ] {
            assert_eq!(b.covers(key.as_bytes(), end.as_bytes()), is_covered, "{key:?} to {end:?}");
        }
    }

    #[test]
    fn ranges_that_touch_are_one() {
        let touching = set(&[("c", "e"), ("a", "c"), ("x", "\0"), ("y", "z")]);
        assert!(touching.covers(b"a", b"e") && touching.covers(b"x", &[0]) && touching.covers(b"zz", b""));
        assert!(!touching.covers(b"a", b"f") && !touching.covers(b"e", b"") && !touching.covers(b"a", &[0]));
    }

    /// The expected results are those of etcd's interval tree for these requests. Some ranges end before they begin.
    #[test]
    fn every_range_is_judged_as_by_etcd() {
        let mut state = 1u64;
        let mut draw = |count: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % count
        };
        let mut results = Vec::new();
        for _ in 0..5_000 {
            let mut range = || -> (Bytes, Bytes) {
                let key = vec![b'a' + draw(9) as u8].into();
                let end = match draw(12) {
                    0 | 1 => Bytes::new(),
                    2 => OPEN_END.into(),
                    letter => vec![b'a' + letter as u8 - 3].into(),
                };
                (key, end)
            };
            let size = range().0[0] - b'a';
            let permissions: Vec<_> = (0..size).map(|_| range()).collect();
            let set = KeySet::of(permissions.iter().map(|(key, end)| (key, end)));
            results.extend((0..20).map(|_| range()).map(|(key, end)| u8::from(set.covers(&key, &end))));
        }
        let covered = results.iter().filter(|&&is_covered| is_covered == 1).count();
        assert_eq!((covered, crc32c::crc32c(&results)), (35_853, 0xc269_7fcd));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
        /// Compares the set with a list of ranges that is searched key by key, over a small alphabet.
        #[test]
        fn a_range_is_covered_if_all_its_keys_are(
            ranges in vec((1u8..9, 0u8..9), 0..6), key in 1u8..9, end in 0u8..10,
        ) {
            let bytes = |letter: u8| if letter == 0 { Bytes::new() } else { Bytes::from(vec![letter]) };
            // etcd refuses permissions that end before they begin.
            let ranges: Vec<_> = ranges.into_iter().filter(|&(from, to)| to == 0 || from < to).collect();
            let permissions: Vec<_> = ranges.iter().map(|&(key, end)| (bytes(key), bytes(end))).collect();
            let set = KeySet::of(permissions.iter().map(|(key, end)| (key, end)));
            // The letter itself is allowed by a single key, and everything between two letters only by a range.
            let allows = |letter: u8, behind_too: bool| {
                ranges.iter().any(|&(from, to)| match to {
                    0 => from == letter && !behind_too,
                    to => from <= letter && letter < to,
                })
            };
            let is_covered = set.covers(&[key], &bytes(end));
            match end {
                0 => prop_assert_eq!(is_covered, allows(key, false)),
                end if end < key => prop_assert!(!is_covered || allows(key, false)),
                end if end == key => prop_assert_eq!(is_covered, allows(key, false)),
                end => prop_assert_eq!(is_covered, (key..end).all(|letter| allows(letter, true))),
            }
        }
    }
}
