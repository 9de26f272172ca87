//! An ordered map whose copies cost one pointer. It holds the rows that are not in the database yet.
//!
//! The entries are in chunks, ordered by key. Copies share the chunks. A write to a shared map copies only the affected
//! chunk and the list of chunks. So readers keep their state, and the writer never waits for them.

use std::sync::Arc;

/// The maximum number of entries in a chunk. Small in tests, so that few entries fill many chunks.
const CHUNK_LEN_MAX: usize = if cfg!(test) { 4 } else { 64 };

type Chunk<V> = Vec<(Arc<[u8]>, V)>;

/// An ordered map from byte strings to values. A clone costs one pointer, and later changes do not affect it.
#[derive(Clone, Debug)]
pub(crate) struct OverlayMap<V> {
    /// No chunk is empty.
    chunks: Arc<Vec<Arc<Chunk<V>>>>,
    len: usize,
}

impl<V> Default for OverlayMap<V> {
    fn default() -> Self {
        Self { chunks: Arc::default(), len: 0 }
    }
}

/// The position of an entry. Stays valid as long as the map does not change.
#[derive(Clone, Copy, Debug)]
pub(super) struct OverlayPosition {
    chunk: usize,
    entry: usize,
}

impl<V: Clone> OverlayMap<V> {
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The place of the first entry whose key is not below `key`.
    pub(super) fn place_of(&self, key: &[u8]) -> OverlayPosition {
        let chunk = self.chunks.partition_point(|chunk| chunk.last().is_some_and(|(last, _)| &**last < key));
        let entry = self.chunks.get(chunk).map_or(0, |chunk| chunk.partition_point(|(found, _)| &**found < key));
        OverlayPosition { chunk, entry }
    }

    /// The entry at a place, and the next place. `None` at the end.
    pub(super) fn at(&self, place: OverlayPosition) -> Option<(&Arc<[u8]>, &V, OverlayPosition)> {
        let chunk = self.chunks.get(place.chunk)?;
        let (key, value) = &chunk[place.entry];
        let next = match place.entry + 1 < chunk.len() {
            true => OverlayPosition { entry: place.entry + 1, ..place },
            false => OverlayPosition { chunk: place.chunk + 1, entry: 0 },
        };
        Some((key, value, next))
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        let (found, value, _) = self.at(self.place_of(key))?;
        (**found == *key).then_some(value)
    }

    /// Adds or replaces an entry. Returns the old value.
    pub(super) fn insert(&mut self, key: impl AsRef<[u8]> + Into<Arc<[u8]>>, value: V) -> Option<V> {
        let OverlayPosition { chunk, entry } = self.place_of(key.as_ref());
        let chunks = Arc::make_mut(&mut self.chunks);
        if let Some(found) = chunks.get_mut(chunk)
            && *found[entry].0 == *key.as_ref()
        {
            return Some(std::mem::replace(&mut Arc::make_mut(found)[entry].1, value));
        }
        self.len += 1;
        let new = (key.into(), value);
        if chunk == chunks.len() {
            // The key is above all others. Keys often rise, so the last chunk is not split and stays full.
            match chunks.last_mut().filter(|last| last.len() < CHUNK_LEN_MAX) {
                Some(last) => Arc::make_mut(last).push(new),
                None => chunks.push(Arc::new(vec![new])),
            }
            return None;
        }
        let changed = Arc::make_mut(&mut chunks[chunk]);
        changed.insert(entry, new);
        if changed.len() > CHUNK_LEN_MAX {
            let right = changed.split_off(changed.len() / 2);
            chunks.insert(chunk + 1, Arc::new(right));
        }
        None
    }

    /// All entries in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<[u8]>, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter().map(|(key, value)| (key, value)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_overlay_works_like_a_map_and_copies_do_not_change(
            changes in prop::collection::vec((0_u8..40, 0_u32..9), 0..200),
        ) {
            let (mut overlay, mut model) = (OverlayMap::default(), BTreeMap::new());
            let mut copies = Vec::new();
            for (number, (key, value)) in changes.into_iter().enumerate() {
                let key = [key];
                prop_assert_eq!(overlay.insert(key.as_slice(), value), model.insert(key, value));
                if number % 16 == 0 {
                    copies.push((overlay.clone(), model.clone()));
                }
            }
            copies.push((overlay, model));
            for (overlay, model) in copies {
                let found: Vec<_> = overlay.iter().map(|(key, value)| (key[0], *value)).collect();
                let expected: Vec<_> = model.iter().map(|(key, value)| (key[0], *value)).collect();
                prop_assert_eq!(&found, &expected);
                prop_assert_eq!(overlay.len(), model.len());
                for key in 0..41 {
                    prop_assert_eq!(overlay.get(&[key]), model.get(&[key]));
                    let above = overlay.at(overlay.place_of(&[key])).map(|(key, _, _)| key[0]);
                    prop_assert_eq!(above, model.range([key]..).next().map(|(key, _)| key[0]));
                }
            }
        }
    }
}
