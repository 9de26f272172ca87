//! The events that watchers are sent. Each event is made once, and shared by all watchers that want it.
//!
//! The key-value of an event is the encoded row itself. For a delete, the revision is appended to the row. Nothing is
//! decoded and encoded again.
//!
//! The hub counts the bytes of all its events that still exist. This limits the memory that slow clients can use.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::encode_varint;

use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::revision::RowRevision;

/// The protobuf tag of the field `mod_revision` of a `KeyValue`.
const MOD_REVISION_TAG: u8 = 3 << 3;

/// The memory of an event besides its key-values.
const EVENT_OVERHEAD_BYTES: usize = 96;

/// One write, as a watcher gets it.
#[derive(Debug)]
pub struct Event {
    revision: i64,
    is_delete: bool,
    kv: Bytes,
    /// Empty if the key did not exist before, if its previous row is compacted, or if no watcher wanted it when the
    /// event was made.
    prev_kv: Bytes,
    /// The previous row, if the hub has left it to the streams that want it.
    pub(super) unread_previous: Option<RowRevision>,
    held: HeldBytes,
}

/// The size of all events that still exist.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldBytes(Arc<AtomicUsize>);

impl HeldBytes {
    pub(super) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl Event {
    /// Makes the event of a row. `prev_kv` is empty if the key did not exist before.
    pub(super) fn new(revision: i64, is_delete: bool, encoded: Bytes, prev_kv: Bytes, held: &HeldBytes) -> Self {
        let kv = if is_delete { with_revision(&encoded, revision) } else { encoded };
        let event = Self { revision, is_delete, kv, prev_kv, unread_previous: None, held: held.clone() };
        held.0.fetch_add(event.weight_bytes(), Ordering::Relaxed);
        event
    }

    fn weight_bytes(&self) -> usize {
        self.kv.len() + self.prev_kv.len() + EVENT_OVERHEAD_BYTES
    }

    /// The revision of the write.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// True if the key was deleted.
    pub fn is_delete(&self) -> bool {
        self.is_delete
    }

    /// The key that was written.
    pub fn key(&self) -> &[u8] {
        KeyValueRef::parse(&self.kv).map_or(&[], |fields| fields.key)
    }

    /// The encoded key-value. For a delete, it has only the key and the revision.
    pub fn kv(&self) -> &Bytes {
        &self.kv
    }

    /// The encoded previous key-value. Empty if the key did not exist, or if the previous row is not available.
    pub fn prev_kv(&self) -> &Bytes {
        &self.prev_kv
    }

    /// True if [`Event::prev_kv`] is empty only because it was not read; see
    /// [`StoreReader::list_previous`](crate::StoreReader::list_previous).
    pub fn is_previous_unread(&self) -> bool {
        self.unread_previous.is_some()
    }
}

impl Drop for Event {
    fn drop(&mut self) {
        self.held.0.fetch_sub(self.weight_bytes(), Ordering::Relaxed);
    }
}

/// Appends the revision to the row of a deletion. Such a row contains only the key.
fn with_revision(encoded: &Bytes, revision: i64) -> Bytes {
    let mut kv = BytesMut::with_capacity(encoded.len() + 11);
    kv.put_slice(encoded);
    kv.put_u8(MOD_REVISION_TAG);
    encode_varint(revision as u64, &mut kv);
    kv.freeze()
}

/// Events in the order of their writes. Watchers that get the same events share this list.
#[derive(Clone, Debug)]
pub struct Events(Arc<[Arc<Event>]>);

impl Events {
    pub(super) fn new(events: impl Into<Arc<[Arc<Event>]>>) -> Self {
        Self(events.into())
    }

    /// The approximate size of these events in a response.
    pub(super) fn bytes(&self, with_previous: bool) -> usize {
        self.iter().map(|event| event.kv.len() + if with_previous { event.prev_kv.len() } else { 0 }).sum()
    }

    /// The events for which `passes` is true. Returns the same shared list if that is all of them.
    pub(super) fn filtered(self, passes: impl Fn(&Event) -> bool) -> Self {
        if self.iter().all(&passes) {
            return self;
        }
        Self(self.0.iter().filter(|event| passes(event)).cloned().collect())
    }

    /// The number of events.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// True if there are no events.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The events, in the order of their writes.
    pub fn iter(&self) -> impl Iterator<Item = &Event> {
        self.0.iter().map(|event| &**event)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn existing_events_are_counted_and_a_delete_has_its_revision() {
        let held = HeldBytes::default();
        let row = Bytes::from(KeyValue { key: "k".into(), ..Default::default() }.encode_to_vec());
        let event = Event::new(300, true, row, Bytes::new(), &held);
        assert_eq!(
            KeyValue::decode(event.kv().clone()).unwrap(),
            KeyValue { key: "k".into(), mod_revision: 300, ..Default::default() }
        );
        assert_eq!(held.bytes(), event.kv().len() + EVENT_OVERHEAD_BYTES);
        let shared = Arc::new(event);
        let (one, other) = (Events::new([shared.clone()]), Events::new([shared]));
        drop(one);
        assert!(held.bytes() > 0);
        drop(other);
        assert_eq!(held.bytes(), 0);
    }
}
