//! What is known about the committed entries of one Raft log: enough to tell it from another log with the same cluster
//! id, indexes and terms. docs/data-safety.md has the rules.
//!
//! A lineage holds only true facts about its log, and may lack any of them. So a conflict proves that two logs differ,
//! and missing knowledge proves nothing.

use std::fmt;

/// The number of terms that are remembered. Their text must fit into an HTTP header.
const TERMS_MAX: usize = 128;

/// The identity of a log. Each number is 0 while it is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The id of the last bootstrap or restore.
    origin: u64,
    /// What that began with: a revision, the initial members' volumes, or [`UPGRADED`].
    base: u64,
    /// A hash of the data that it began with. Two snapshots can have the same revision.
    content: u64,
    /// The id of the last bootstrap, restore or forced start.
    id: u64,
    parent: u64,
    /// The first request from this index on gives `id`.
    draws_at: u64,
    /// Ordered by term, and so by index.
    terms: Vec<TermSpan>,
    /// True once the member's database has durably named its lineage. It is about one directory, so the text lacks it.
    pub is_in_database: bool,
}

/// The `base` of a log that is older than its id. No newly bootstrapped or restored member belongs to such a log.
const UPGRADED: u64 = u64::MAX;

/// Committed entries of one term. The term may have further ones on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TermSpan {
    term: u64,
    first: u64,
    last: u64,
    /// The index and the id of the earliest known request. It tells apart two leaders that have used the same term.
    request: Option<(u64, u64)>,
}

impl TermSpan {
    fn contradicts(&self, other: &Self) -> bool {
        match self.term.cmp(&other.term) {
            std::cmp::Ordering::Less => self.last >= other.first,
            std::cmp::Ordering::Greater => other.last >= self.first,
            std::cmp::Ordering::Equal => self.request.zip(other.request).is_some_and(|(a, b)| a.0 == b.0 && a.1 != b.1),
        }
    }
}

fn differ(own: u64, theirs: u64) -> bool {
    own != 0 && theirs != 0 && own != theirs
}

impl Lineage {
    /// The lineage of a bootstrap or a restore at `revision`, whose log ends at `last`. `parent` is the restored lineage.
    pub fn begin(revision: i64, last: u64, parent: u64) -> Self {
        Self { base: revision.cast_unsigned(), parent, draws_at: last + 1, ..Self::default() }
    }

    /// Notes the hash of the data with which a bootstrap or a restore has begun; 0 if it is unknown.
    #[must_use]
    pub fn with_content(mut self, content: u64) -> Self {
        // The text has the hash in the group of term 1.
        self.reach(1, 1);
        Self { content, ..self }
    }

    /// Notes the random numbers of the volumes with which `--auto-join` has bootstrapped. Release 0.3.0 records them too, so
    /// they tell its directories from a later bootstrap.
    pub fn note_first_volumes(&mut self, volumes: &[u64]) {
        if let Some(volume) = volumes.iter().min().filter(|_| self.origin == 0 && self.base <= 1) {
            self.base = volume | 1 << 63;
        }
    }

    /// False if this log has certainly begun with another revision or other data.
    pub fn may_begin_with(&self, revision: i64, content: u64) -> bool {
        // With the top bit set, `base` is no revision.
        let is_revision = [0, UPGRADED].contains(&self.base) || revision == self.base.cast_signed().max(1);
        is_revision && !differ(self.content, content)
    }

    /// Begins a child of this lineage after the entry `last`, for a forced start.
    pub fn branch(&mut self, last: u64) {
        if self.id != 0 {
            self.parent = std::mem::take(&mut self.id);
        }
        self.draws_at = last + 1;
    }

    /// The id; 0 if it is unknown.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The id of the lineage that this one was forced or restored from; 0 if there is none, or it is unknown.
    pub fn parent(&self) -> u64 {
        self.parent
    }

    /// The index and the term of the last known entry.
    pub fn end(&self) -> (u64, u64) {
        self.terms.last().map_or((0, 0), |span| (span.last, span.term))
    }

    /// Notes that the entry `index` of `term` is committed.
    pub fn reach(&mut self, index: u64, term: u64) {
        self.learn(TermSpan { term, first: index, last: index, request: None });
    }

    /// Notes a committed entry and the id of its request, which is 0 if it has none.
    pub fn note(&mut self, index: u64, term: u64, request_id: u64) {
        self.learn(TermSpan {
            term,
            first: index,
            last: index,
            request: (request_id != 0).then_some((index, request_id)),
        });
        if index == self.draws_at && request_id != 0 {
            self.name(request_id);
        } else if index >= self.draws_at {
            // After a gap the first request is unknown.
            self.draws_at = if index == self.draws_at { index + 1 } else { 0 };
        }
    }

    fn name(&mut self, id: u64) {
        (self.id, self.draws_at) = (id, 0);
        if self.origin == 0 {
            self.origin = id;
        }
    }

    fn learn(&mut self, new: TermSpan) {
        match self.terms.binary_search_by_key(&new.term, |span| span.term) {
            _ if new.first == 0 || new.term == 0 => {}
            Ok(place) => {
                let span = &mut self.terms[place];
                (span.first, span.last) = (span.first.min(new.first), span.last.max(new.last));
                span.request = span.request.into_iter().chain(new.request).min();
            }
            Err(place) => self.terms.insert(place, new),
        }
        if self.terms.len() > TERMS_MAX {
            self.terms.remove(0);
        }
    }

    /// This lineage without the entries after `index`.
    #[must_use]
    pub fn up_to(&self, index: u64) -> Self {
        let cut = |span: &TermSpan| TermSpan {
            last: span.last.min(index),
            request: span.request.filter(|(at, _)| *at <= index),
            ..*span
        };
        let terms = self.terms.iter().filter(|span| span.first <= index).map(cut).collect();
        Self { terms, ..*self }
    }

    /// This lineage without the length of its last term. It changes only with what is worth saving.
    #[must_use]
    pub fn outline(&self) -> Self {
        self.up_to(self.terms.last().map_or(0, |span| span.request.map_or(span.first, |(at, _)| at)))
    }

    /// Why the two cannot be of one log, if that is certain.
    pub fn conflict(&self, other: &Self) -> Option<String> {
        if self.is_unrelated_to(other) {
            return Some("they began with different bootstraps or restores".to_owned());
        }
        let pairs = self.terms.iter().flat_map(|own| other.terms.iter().map(move |theirs| (own, theirs)));
        let index = pairs
            .filter(|(own, theirs)| own.contradicts(theirs))
            .map(|(own, theirs)| own.first.max(theirs.first))
            .min()?;
        Some(format!("they have committed different entries around index {index}"))
    }

    /// True if the two have certainly begun with different bootstraps or restores.
    pub fn is_unrelated_to(&self, other: &Self) -> bool {
        (differ(self.origin, other.origin) || differ(self.base, other.base) || differ(self.content, other.content))
            && !self.shares_a_request_with(other)
    }

    /// An origin is the id of a request too, and all that a member knows of its log when it has just joined.
    fn shares_a_request_with(&self, other: &Self) -> bool {
        (self.origin != 0 && self.origin == other.origin) || self.common_end(other).is_some()
    }

    /// The index up to which a common request proves that both logs are equal.
    pub fn common_end(&self, other: &Self) -> Option<u64> {
        self.terms.iter().rev().filter(|own| own.request.is_some()).find_map(|own| {
            let theirs = other.terms.iter().find(|theirs| (theirs.term, theirs.request) == (own.term, own.request))?;
            Some(own.last.min(theirs.last))
        })
    }

    /// True if it is proven that this log has every request that `other` knows to be committed.
    pub fn contains(&self, other: &Self) -> bool {
        let (index, term) = other.end();
        // Term 1 has only the entries that a bootstrap writes.
        let has_no_request = term <= 1 || (other.origin == 0 && other.base != 0 && other.draws_at > index);
        let has_end = self.terms.iter().any(|span| span.term == term && span.last >= index);
        self.conflict(other).is_none() && (has_no_request || (self.shares_a_request_with(other) && has_end))
    }

    /// Adds the knowledge of `other`, which must be about the same log.
    pub fn adopt(&mut self, other: &Self) {
        other.terms.iter().for_each(|span| self.learn(*span));
        // The lower origin wins, in case that two members have named an upgraded log at once.
        let is_better = if self.id == 0 { other.id != self.parent } else { other.origin < self.origin };
        if other.id != 0 && is_better {
            let content = if other.content == 0 { self.content } else { other.content };
            *self =
                Self { terms: std::mem::take(&mut self.terms), content, is_in_database: self.is_in_database, ..*other };
        }
    }

    /// Names a log whose first request no member has seen. `others` are the lineages of all other members. Each member
    /// chooses the oldest request that any of them knows, and none can come to know an older one.
    pub fn name_with(&mut self, others: &[Self]) {
        let all = || others.iter().chain([&*self]);
        // `None` is the lowest, so each member must know a request.
        let oldest = all().map(|lineage| lineage.terms.iter().find_map(|span| span.request)).min().flatten();
        if let Some((_, id)) = oldest.filter(|_| {
            all().all(|lineage| lineage.id == 0 && lineage.draws_at == 0 && self.conflict(lineage).is_none())
        }) {
            let base = all().map(|lineage| lineage.base).find(|base| *base != 0).unwrap_or(UPGRADED);
            self.base = base;
            self.name(id);
        }
    }

    /// True if the id is known, and each entry between the first and the last known one has a known term.
    pub fn is_complete(&self) -> bool {
        self.id != 0 && self.terms.is_sorted_by(|a, b| a.last + 1 == b.first)
    }

    /// The text for files and peers; see docs/format.md.
    pub fn encode(&self) -> String {
        let spans = self.terms.iter().map(|span| {
            // Term 1 has no request, and older programs ignore an index without an id.
            let (index, id) = span.request.unwrap_or((if span.term == 1 { self.content } else { 0 }, 0));
            [span.term, span.first, span.last, index, id]
        });
        let groups = [[self.origin, self.base, self.id, self.parent, self.draws_at]].into_iter().chain(spans);
        Vec::from_iter(groups.map(|group| group.map(|number| format!("{number:x}")).join("."))).join(",")
    }

    /// Reads the text of [`Lineage::encode`].
    pub fn decode(text: &str) -> Option<Self> {
        let mut groups = text.split(',').map(|group| {
            let numbers = group.splitn(5, '.').map(|number| u64::from_str_radix(number, 16).ok());
            <[u64; 5]>::try_from(numbers.collect::<Option<Vec<_>>>()?).ok()
        });
        let [origin, base, id, parent, draws_at] = groups.next()??;
        let span = |[term, first, last, index, id]: [u64; 5]| {
            (first <= last && last < 1 << 63).then_some(TermSpan {
                term,
                first,
                last,
                request: (id != 0).then_some((index, id)),
            })
        };
        let groups = groups.take(TERMS_MAX + 1).collect::<Option<Vec<_>>>()?;
        let content = if let Some(&[1, _, _, content, 0]) = groups.first() { content } else { 0 };
        let terms = groups.into_iter().map(span).collect::<Option<Vec<_>>>()?;
        let is_valid = terms.len() <= TERMS_MAX && terms.is_sorted_by(|a, b| a.term < b.term);
        is_valid.then_some(Self { origin, base, content, id, parent, draws_at, terms, is_in_database: false })
    }
}

/// The lineage in an operator's words.
impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.id, self.parent) {
            (0, _) => write!(f, "a lineage without an id")?,
            (id, 0) => write!(f, "lineage {id:x}")?,
            (id, parent) => write!(f, "lineage {id:x} (child of {parent:x})")?,
        }
        write!(f, " up to index {} in term {}", self.end().0, self.end().1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends a term: an empty entry, and `count` requests with ids from `first_id` on.
    fn with_term(lineage: &Lineage, term: u64, first_id: u64, count: u64) -> Lineage {
        let mut longer = lineage.clone();
        for id in [0].into_iter().chain(first_id..first_id + count) {
            longer.note(longer.end().0 + 1, term, id);
        }
        assert_eq!(Lineage::decode(&longer.encode()).as_ref(), Some(&longer));
        longer
    }

    fn newborn(revision: i64) -> Lineage {
        let mut lineage = Lineage::begin(revision, 3, 0);
        lineage.reach(3, 1);
        lineage
    }

    fn assert_conflict(a: &Lineage, b: &Lineage) {
        assert!(a.conflict(b).is_some() && b.conflict(a).is_some() && !a.contains(b) && !b.contains(a), "{a:?} {b:?}");
    }

    #[test]
    fn a_log_contains_each_of_its_beginnings_and_no_more() {
        let log = with_term(&with_term(&newborn(1), 2, 100, 5), 4, 200, 5);
        assert_eq!((log.id(), log.end()), (100, (15, 4)));
        for earlier in (0..15).map(|index| log.up_to(index)).chain([newborn(1)]) {
            assert!(
                log.contains(&earlier) && !earlier.contains(&log) && earlier.conflict(&log).is_none(),
                "{earlier:?}"
            );
        }
    }

    #[test]
    fn another_bootstrap_or_restore_conflicts_however_long_it_is() {
        let real = with_term(&newborn(1), 2, 100, 50);
        assert_conflict(&real, &with_term(&newborn(1), 2, 900, 1));
        assert_conflict(&real, &(2..300).fold(newborn(1), |log, term| with_term(&log, term, term * 1000, 1)));
        assert_conflict(&real, &newborn(40));
    }

    #[test]
    fn a_rolled_back_majority_conflicts_even_if_it_uses_a_term_again() {
        let image = with_term(&newborn(1), 2, 100, 5);
        let real = with_term(&image, 3, 200, 5);
        assert_conflict(&real, &with_term(&image, 3, 300, 50));
        assert_conflict(&real, &with_term(&image, 4, 300, 0));
        assert_conflict(&image, &with_term(&image.up_to(8), 3, 300, 50));
    }

    #[test]
    fn a_forced_start_contains_only_what_its_survivor_had() {
        let old = with_term(&newborn(1), 2, 100, 5);
        let mut survivor = old.up_to(7);
        survivor.branch(7);
        survivor.name_with(&[]);
        let forced = with_term(&survivor, 3, 200, 50);
        assert_eq!((forced.id(), forced.parent()), (200, 100));
        assert!(forced.contains(&old.up_to(7)));
        assert_conflict(&forced, &old);
    }

    #[test]
    fn equal_indexes_and_terms_prove_nothing() {
        let (mut unknown, log) = (Lineage::default(), with_term(&newborn(1), 2, 100, 50));
        unknown.reach(20, 2);
        assert!(log.conflict(&unknown).is_none() && !log.contains(&unknown));
        unknown.note_first_volumes(&[7, 8, 9]);
        assert_conflict(&log, &unknown);
    }

    #[test]
    fn a_joiner_is_related_to_all_members_whatever_they_remember_of_the_bootstrap() {
        let mut with_first_volumes = newborn(1);
        with_first_volumes.note_first_volumes(&[7]);
        let [remembers, has_forgotten] = [with_first_volumes, newborn(1)].map(|log| with_term(&log, 2, 100, 5));
        assert_eq!(remembers.conflict(&has_forgotten.up_to(0)), None);
    }

    #[test]
    fn a_log_knows_the_revision_with_which_it_began() {
        let mut with_first_volumes = newborn(1);
        with_first_volumes.note_first_volumes(&[7]);
        let fitting = |log: &Lineage| [1, 7, 40].map(|revision| log.may_begin_with(revision, 0));
        assert_eq!(fitting(&newborn(40)), [false, false, true]);
        assert_eq!(fitting(&with_first_volumes), [true, false, false]);
        assert_eq!(fitting(&Lineage::default()), [true; 3]);
    }

    #[test]
    fn restores_of_equal_revisions_conflict_unless_their_data_are_equal_or_unknown() {
        let restored = |content| newborn(40).with_content(content);
        let running = with_term(&restored(7), 2, 100, 5);
        assert_conflict(&running, &restored(8));
        assert!(running.contains(&restored(7)) && running.contains(&restored(0)));
        assert_eq!([7, 8, 0].map(|content| running.may_begin_with(40, content)), [true, false, true]);
    }

    #[test]
    fn upgraded_members_choose_the_same_id() {
        let [mut early, mut late] = [50, 60].map(|index| {
            let mut lineage = Lineage::default();
            lineage.note(index, 7, index * 10);
            lineage
        });
        early.name_with(&[late.clone(), Lineage::default()]);
        assert_eq!(early.id(), 0, "the third member may still learn an older request");
        let asked = [early.clone()];
        early.name_with(std::slice::from_ref(&late));
        late.name_with(&asked);
        assert_eq!((early.id(), late.id()), (500, 500));
        assert_conflict(&late, &newborn(1));
    }
}
