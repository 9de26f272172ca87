//! Finds the deletions in a history.
//!
//! A revision that deleted several keys is one deletion. Revisions that deleted one key each belong together, until a key
//! is created or a pause comes. Updates in between do not end a deletion, because Kubernetes updates an object before it
//! deletes it. These limits are a guess, so the caller gets all deletions, and can join them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::past::{Change, KeyRange, Past, Span, UndeleteError};

/// The length of a pause: in time, or in revisions if the history has no times.
const PAUSE_MS: u64 = 60_000;
const PAUSE_REVISIONS: i64 = 1000;

/// True if two revisions are too far apart to belong to one deletion.
pub(crate) fn is_pause(past: &impl Past, from: i64, to: i64) -> bool {
    match past.time_ms(from).zip(past.time_ms(to)) {
        Some((from_ms, to_ms)) => to_ms.saturating_sub(from_ms) >= PAUSE_MS,
        None => to - from >= PAUSE_REVISIONS,
    }
}

/// Keys that were deleted together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deletion {
    /// The keys, each with the last revision that deleted it.
    pub keys: BTreeMap<Bytes, i64>,
    /// The first revision of the deletion.
    pub first: i64,
    /// Its last revision.
    pub last: i64,
    /// The last revision before `first` that deleted keys.
    pub earlier: Option<i64>,
}

/// All deletions of a history whose earlier values that history still has.
#[derive(Debug, Default)]
pub struct Deletions {
    steps: Vec<Step>,
}

/// A revision that deleted keys.
#[derive(Debug)]
struct Step {
    revision: i64,
    keys: Vec<Bytes>,
    /// No creation and no pause lies between the previous step and this one.
    continues: bool,
    /// The history was compacted shortly before this step, and one of its keys is from before that.
    is_near_start: bool,
}

impl Deletions {
    /// Reads the changes of `keys` in `span`.
    pub async fn read(past: &impl Past, keys: &KeyRange, span: Span) -> Result<Self, UndeleteError> {
        let mut search = Search { oldest: span.oldest, ..Search::default() };
        past.changes(keys, span, &mut |change| search.add(change, |from, to| is_pause(past, from, to))).await?;
        Ok(search.found)
    }

    /// The deletions, the oldest first.
    pub fn list(&self) -> Vec<Deletion> {
        let runs = self.steps.chunk_by(|one, next| next.continues && one.keys.len() == 1 && next.keys.len() == 1);
        runs.filter_map(|run| self.between(run[0].revision, run[run.len() - 1].revision)).collect()
    }

    /// Everything that the revisions from `first` to `last` have deleted, as one deletion.
    pub fn between(&self, first: i64, last: i64) -> Option<Deletion> {
        let (before, steps) = self.steps.split_at(self.steps.partition_point(|step| step.revision < first));
        let steps = &steps[..steps.partition_point(|step| step.revision <= last)];
        Some(Deletion {
            keys: steps.iter().flat_map(|step| step.keys.iter().map(|key| (key.clone(), step.revision))).collect(),
            first: steps.first()?.revision,
            last: steps.last()?.revision,
            earlier: before.last().map(|step| step.revision),
        })
    }

    /// True if `deletion` went key by key, and its beginning may lie before that of the history.
    pub fn may_begin_earlier(&self, deletion: &Deletion) -> bool {
        let mut steps = self.steps.iter().filter(|step| (deletion.first..=deletion.last).contains(&step.revision));
        steps.any(|step| step.is_near_start && step.keys.len() == 1)
    }
}

#[derive(Default)]
struct Search {
    found: Deletions,
    oldest: i64,
    /// The keys that were created in the history, and still exist.
    created: BTreeSet<Bytes>,
    /// A key was created since the last step.
    has_ended: bool,
}

impl Search {
    fn add(&mut self, Change { is_deletion, pair }: Change, is_pause: impl Fn(i64, i64) -> bool) {
        let revision = pair.mod_revision;
        if !is_deletion && pair.version == 1 {
            self.has_ended = true;
            self.created.insert(pair.key);
            return;
        }
        // The values before the oldest revision are compacted.
        if !is_deletion || revision <= self.oldest {
            return;
        }
        let is_near_start = !self.created.remove(&pair.key) && self.oldest > 1 && !is_pause(self.oldest, revision);
        match self.found.steps.last_mut() {
            Some(step) if step.revision == revision => step.keys.push(pair.key),
            last => {
                let has_ended = std::mem::take(&mut self.has_ended);
                let continues = !has_ended && last.is_some_and(|last| !is_pause(last.revision, revision));
                self.found.steps.push(Step { revision, keys: vec![pair.key], continues, is_near_start });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::mvccpb::KeyValue;

    use super::*;

    /// Each word is a revision: `+` creates keys, `=` updates them, and `-` deletes them. A key is a letter. Four revisions
    /// are a pause.
    fn read(history: &str, oldest: i64) -> Deletions {
        let mut search = Search { oldest, ..Search::default() };
        for (word, mod_revision) in history.split(' ').zip(1..).filter(|(_, revision)| *revision >= oldest) {
            for key in word[1..].bytes() {
                let version = if word.starts_with('+') { 1 } else { 2 };
                let pair = KeyValue { key: vec![key].into(), mod_revision, version, ..KeyValue::default() };
                search.add(Change { is_deletion: word.starts_with('-'), pair }, |from, to| to - from >= 4);
            }
        }
        search.found
    }

    fn letters(deletion: &Deletion) -> String {
        deletion.keys.keys().map(|key| char::from(key[0])).collect()
    }

    fn found(history: &str) -> Vec<String> {
        read(history, 1).list().iter().map(letters).collect()
    }

    #[test]
    fn a_deletion_is_one_request_or_a_row_of_single_ones() {
        assert_eq!(found("+ab =a"), [""; 0]);
        assert_eq!(found("+abcd -a -bc -d"), ["a", "bc", "d"]);
        assert_eq!(found("+abc -a +d -b =c -c -d"), ["a", "bcd"]);
        assert_eq!(found("+abc -a =c =c =c -b -c"), ["a", "bc"]);
    }

    #[test]
    fn keys_that_were_written_back_do_not_change_the_deletion() {
        assert_eq!(found("+abc -a -b -c +a +b"), found("+abc -a -b -c"));
    }

    #[test]
    fn deletions_can_be_joined() {
        let joined = read("+abcd -a -b +e -c +f -d", 1).between(3, 6).unwrap();
        assert_eq!((letters(&joined).as_str(), joined.first, joined.last, joined.earlier), ("bc", 3, 5, Some(2)));
    }

    #[test]
    fn a_deletion_soon_after_a_compaction_may_have_begun_before_it() {
        let is_in_doubt = |history: &str| {
            let deletions = read(history, 3);
            deletions.may_begin_earlier(&deletions.list().pop().unwrap())
        };
        assert_eq!(read("+abcd -a -b -c -d", 3).list().iter().map(letters).collect::<Vec<_>>(), ["cd"]);
        assert!(is_in_doubt("+abcd -a -b -c -d") && is_in_doubt("+abcd -a -b +e -c -d"));
        assert!(!is_in_doubt("+abcd -a -b -cd"), "one request");
        assert!(!is_in_doubt("+a -a +b +c -b -c"), "the history has the whole life of these keys");
        assert!(!is_in_doubt("+abcd -a =d =d =d =d -c"), "a pause");
    }
}
