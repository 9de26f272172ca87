//! Admits writes while the first count after a start still runs, which takes long on a cold disk.
//!
//! Until then the tally has only the rows since the start. A write counts the older rows of its own prefixes, and keeps
//! what it has counted for the next write. So a write never waits for the rows of other prefixes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use quorate_store::{RowLengths, StoreError, View};

use crate::admission::queue::Queue;
use crate::config::prefix_rules::PrefixRules;

/// The workers mainly wait for the disk, which serves many reads at once.
pub(super) const WORKERS: usize = 8;

/// After so many rows, the count of a prefix lets those of other prefixes go on.
const SLICE_ROWS: usize = if cfg!(test) { 2 } else { 64 };

/// What the tally has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Nothing: the member has not applied the writes of its former process yet.
    Starting,
    /// The rows after those of [`EarlyCounts`].
    Early,
    /// All rows.
    Counted,
}

/// The rows from before the start, as far as writes have counted them.
pub(super) struct EarlyCounts {
    pub view: Arc<View>,
    prefixes: BTreeMap<Vec<u8>, Progress>,
}

pub(super) struct Progress {
    /// One write at a time counts.
    pub turn: Queue,
    pub bytes: u64,
    /// The first key that is not counted. `None` at the end.
    pub next: Option<Vec<u8>>,
}

impl EarlyCounts {
    pub fn new(view: Arc<View>) -> Self {
        Self { view, prefixes: BTreeMap::new() }
    }

    pub fn bytes_of(&self, prefix: &[u8]) -> u64 {
        self.prefixes.get(prefix).map_or(0, |progress| progress.bytes)
    }

    pub fn of(&mut self, prefix: &[u8]) -> &mut Progress {
        let begin = || Progress { turn: Queue::new(1), bytes: 0, next: Some(prefix.to_vec()) };
        self.prefixes.entry(prefix.to_vec()).or_insert_with(begin)
    }
}

/// The bytes of some keys of `prefix`, beginning with `from`, and the key that follows them. Blocking.
pub(super) fn count_slice(
    view: &View,
    rules: &PrefixRules,
    prefix: &[u8],
    from: &[u8],
) -> Result<(u64, Option<Vec<u8>>), StoreError> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX).expect("a limited prefix has a slash");
    let end = [&prefix[..last], &[prefix[last] + 1]].concat();
    let (mut bytes, mut rows, mut last_key, mut next) = (0, 0, Vec::new(), None);
    view.visit_sizes(&[(from, end)], &RowLengths::default(), |key, row_bytes| {
        if rows >= SLICE_ROWS && key != last_key {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        // The child `/a/b` begins like the key `/a/bc`, which is another child.
        rules.visit(key, |limited, _| bytes += if limited == prefix { row_bytes } else { 0 });
        (rows, last_key) = (rows + 1, key.to_vec());
        ControlFlow::Continue(())
    })?;
    Ok((bytes, next))
}
