//! The keys of locks and elections. The one with the lowest `create_revision` holds the lock, and keys of one transaction
//! would all hold it. So they are written one by one, in their old order.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;

use crate::kubernetes::is_object;

/// The memory for waiting keys. Further ones need another walk through the file.
const QUEUE_BYTES: usize = 8 << 20;
/// What an entry takes beside its key and its value.
const ENTRY_BYTES: usize = 256;

/// True if the last segment of `key` is its lease in hexadecimal, as etcd's locks and elections name their keys.
pub(crate) fn is_lock_key(key: &[u8], lease: i64) -> bool {
    let name = || str::from_utf8(key.rsplit(|byte| *byte == b'/').next()?).ok();
    lease != 0 && name().is_some_and(|name| i64::from_str_radix(name, 16) == Ok(lease))
}

/// True if a client may take `present` for its lock or its leadership, and would not notice that the key is removed or gets the
/// lease `next`. Libraries name such keys as they like. An object of Kubernetes has a lease only in order to expire.
pub(crate) fn is_taken_from_holder(present: &KeyValue, next: i64) -> bool {
    present.lease != 0 && present.lease != next && !is_object(&present.value)
}

/// The old `create_revision`, and the key.
pub(crate) type Turn = (i64, Bytes);

/// Keeps the earliest of the items that it is offered, as many as fit.
pub(crate) struct LockQueue<T> {
    items: BTreeMap<Turn, (usize, T)>,
    bytes: usize,
    /// Earlier turns are done.
    from: Turn,
    /// The first turn that did not fit.
    pub rest: Option<Turn>,
}

impl<T> LockQueue<T> {
    pub fn new(from: Turn) -> Self {
        Self { items: BTreeMap::new(), bytes: 0, from, rest: None }
    }

    pub fn offer(&mut self, turn: Turn, bytes: usize, item: T) {
        if turn < self.from || self.rest.as_ref().is_some_and(|rest| turn >= *rest) {
            return;
        }
        self.items.insert(turn, (bytes + ENTRY_BYTES, item));
        self.bytes += bytes + ENTRY_BYTES;
        while self.bytes > QUEUE_BYTES && self.items.len() > 1 {
            let (turn, (bytes, _)) = self.items.pop_last().expect("it has items");
            (self.rest, self.bytes) = (Some(turn), self.bytes - bytes);
        }
    }

    pub fn pop(&mut self) -> Option<T> {
        self.items.pop_first().map(|(_, (_, item))| item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_that_is_named_after_its_lease_is_a_lock() {
        assert!(is_lock_key(b"/lock/1f", 31) && is_lock_key(b"/lock/-1f", -31));
        assert!(!is_lock_key(b"/lock/1f", 30) && !is_lock_key(b"/lock/0", 0) && !is_lock_key(b"/1f/x", 31));
    }

    #[test]
    fn several_rounds_give_each_item_once_and_in_order() {
        let (mut from, mut given, mut rounds) = (Some(Turn::default()), Vec::new(), 0);
        while let Some(turn) = from {
            let mut queue = LockQueue::new(turn);
            for revision in (0..100).map(|at| at * 37 % 100) {
                queue.offer((revision, Bytes::new()), QUEUE_BYTES / 50 * revision as usize, revision);
                assert!(queue.bytes <= QUEUE_BYTES || queue.items.len() == 1);
            }
            given.extend(std::iter::from_fn(|| queue.pop()));
            (from, rounds) = (queue.rest, rounds + 1);
        }
        assert_eq!(given, Vec::from_iter(0..100));
        assert!(rounds > 1);
    }
}
