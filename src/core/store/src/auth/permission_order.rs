//! Puts a new permission where etcd puts it in the list of a role.
//!
//! The list is ordered by key. etcd appends the new permission and calls Go's `sort.Sort`, which is not stable: in
//! lists of 13 to 49 permissions, those with equal keys can change places. This matters, because a later grant looks
//! only at the first permission with its key. So such lists are sorted here by the same steps: pattern-defeating
//! quicksort as Go has implemented it since version 1.19.
//!
//! Go changes to heap sort after several unbalanced partitions. That step is left out here: a list of this length,
//! which was sorted before its last permission was appended, never has that many unbalanced partitions.

use std::ops::RangeInclusive;

use quorate_proto::authpb::Permission;

/// The lengths of lists in which equal keys can change places. Shorter and longer lists get a plain insertion.
const UNSTABLE_LENGTHS: RangeInclusive<usize> = 13..=49;

/// Adds `granted` to a list that is in order.
pub(super) fn insert(permissions: &mut Vec<Permission>, granted: Permission) {
    let place = permissions.partition_point(|known| known.key <= granted.key);
    if place == permissions.len() || !UNSTABLE_LENGTHS.contains(&(permissions.len() + 1)) {
        permissions.insert(place, granted);
    } else {
        permissions.push(granted);
        let end = permissions.len();
        sort(permissions, 0, end);
    }
}

/// Sorts the permissions from `from` to before `to`. All permissions before them have lower or equal keys.
fn sort(list: &mut [Permission], mut from: usize, mut to: usize) {
    let (mut was_balanced, mut was_partitioned) = (true, true);
    loop {
        let length = to - from;
        if length < *UNSTABLE_LENGTHS.start() {
            return list[from..to].sort_by(|left, right| left.key.cmp(&right.key));
        }
        if !was_balanced {
            scatter(&mut list[from..to]);
        }
        let quarter = length / 4;
        let (pivot, is_ordered) = median(list, [1, 2, 3].map(|number| from + number * quarter));
        if was_balanced && was_partitioned && is_ordered && list[from..to].is_sorted_by_key(|known| &known.key) {
            return;
        }
        if from > 0 && list[from - 1].key >= list[pivot].key {
            from = after_equal(list, from, to, pivot);
            continue;
        }
        let middle;
        (middle, was_partitioned) = partition(list, from, to, pivot);
        let (left, right) = (middle - from, to - middle);
        was_balanced = left.min(right) >= length / 8;
        if left < right {
            sort(list, from, middle);
            from = middle + 1;
        } else {
            sort(list, middle + 1, to);
            to = middle;
        }
    }
}

/// The place with the median key of three places, and whether they were in order.
fn median(list: &[Permission], places: [usize; 3]) -> (usize, bool) {
    let mut sorted = places;
    for at in [0, 1, 0] {
        if list[sorted[at + 1]].key < list[sorted[at]].key {
            sorted.swap(at, at + 1);
        }
    }
    (sorted[1], sorted == places)
}

/// Moves keys below that of `pivot` to the left, and all others to the right. Returns the new place of the pivot, and
/// whether the keys were partitioned like this already.
fn partition(list: &mut [Permission], from: usize, to: usize, pivot: usize) -> (usize, bool) {
    list.swap(from, pivot);
    let (mut left, mut right) = (from + 1, to - 1);
    let mut was_partitioned = true;
    loop {
        while left <= right && list[left].key < list[from].key {
            left += 1;
        }
        while left <= right && list[right].key >= list[from].key {
            right -= 1;
        }
        if left > right {
            list.swap(right, from);
            return (right, was_partitioned);
        }
        list.swap(left, right);
        (left, right, was_partitioned) = (left + 1, right - 1, false);
    }
}

/// Moves keys equal to that of `pivot` to the left. No key is lower. Returns the place after them.
fn after_equal(list: &mut [Permission], from: usize, to: usize, pivot: usize) -> usize {
    list.swap(from, pivot);
    let (mut left, mut right) = (from + 1, to - 1);
    loop {
        while left <= right && list[left].key <= list[from].key {
            left += 1;
        }
        while left <= right && list[right].key > list[from].key {
            right -= 1;
        }
        if left > right {
            return left;
        }
        list.swap(left, right);
        (left, right) = (left + 1, right - 1);
    }
}

/// Exchanges the three permissions in the middle with others. Go chooses the others by xorshift, with the length as its
/// seed.
fn scatter(list: &mut [Permission]) {
    let (length, middle) = (list.len(), list.len() / 4 * 2);
    let mask = (length + 1).next_power_of_two() - 1;
    let mut random = length as u64;
    for place in middle - 1..=middle + 1 {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let other = random as usize & mask;
        list.swap(place, if other < length { other } else { other - length });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Grants `count` permissions, each with a number of its own as the end of its range. `keys` is the number of
    /// different keys. Returns a checksum of the list after each grant.
    fn checksum(count: u32, keys: u32) -> u32 {
        let (mut list, mut random, mut sum) = (Vec::new(), keys, 0);
        for number in 0..count {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let key = vec![(random >> 16) as u8 % keys as u8].into();
            let permission =
                Permission { key, range_end: number.to_be_bytes().to_vec().into(), ..Permission::default() };
            insert(&mut list, permission);
            for known in &list {
                sum = crc32c::crc32c_append(sum, &known.range_end);
            }
        }
        sum
    }

    #[test]
    fn equal_keys_have_the_order_that_go_gives_them() {
        // From the same program in Go 1.26, with `sort.Sort`.
        let expected = [
            (1, 0xf5ba_2e65),
            (2, 0x914c_c39b),
            (3, 0x86f9_3a48),
            (4, 0xf934_dfdc),
            (5, 0xa3d6_fdef),
            (7, 0x7686_2d9d),
            (10, 0x7b57_8f54),
            (20, 0x9aee_2317),
            (200, 0x0c98_309a),
        ];
        assert_eq!(expected.map(|(keys, _)| (keys, checksum(60, keys))), expected);
    }
}
