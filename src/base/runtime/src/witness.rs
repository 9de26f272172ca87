//! Reports of a member's internal state to the simulator, which checks Raft's safety properties (Raft thesis, figure
//! 3.2). The member (`quorate_member`) makes the reports, and the simulator reads them at the end of a run.
//!
//! These properties must hold at every step, not only where a client can see a violation:
//!
//! - All members apply the same entries, and a term has one leader. The first report of a fact counts, and a different
//!   report of another member is a contradiction.
//! - After a crash a member still knows what it has promised to others: its vote in a term, and the entries that it
//!   confirmed.
//! - After the same entry all members have the same state. They report their state at three times: periodically, when
//!   they write it to disk, and when they have read it back.
//!
//! Without the feature `simulation` all functions do nothing.

#[cfg(not(feature = "simulation"))]
mod plain {
    use std::hash::Hash;

    /// Reports that `member` leads in `term`. Does nothing outside the simulator.
    #[inline(always)]
    pub fn leads(_member: u64, _term: u64) {}

    /// Reports an applied entry. Does nothing outside the simulator.
    #[inline(always)]
    pub fn applies(_member: u64, _index: u64, _term: u64, _payload: &impl Hash) {}

    /// Computes a value that only a later report needs. Returns `None` outside the simulator, without computing the
    /// value.
    #[inline(always)]
    pub fn note<T>(_what: impl FnOnce() -> T) -> Option<T> {
        None
    }

    /// Reports a part of the state after an entry or a revision. Does nothing outside the simulator.
    #[inline(always)]
    pub fn holds(_member: u64, _number: u64, _part: &'static str, _state: &impl std::fmt::Debug) {}

    /// Reports the request that made a revision. Does nothing outside the simulator.
    #[inline(always)]
    pub fn makes(_member: u64, _revision: i64, _request: &[u8]) {}

    /// Reports that the revision was raised. Does nothing outside the simulator.
    #[inline(always)]
    pub fn raises(_member: u64, _from: i64, _to: i64) {}

    /// Reports an applied request about v2 keys. Does nothing outside the simulator.
    #[inline(always)]
    pub fn applies_v2(_member: u64, _entry: u64, _index: u64, _request: &[u8]) {}

    /// Reports a vote. Does nothing outside the simulator.
    #[inline(always)]
    pub fn votes(_member: u64, _term: u64, _candidate: u64) {}

    /// Reports that `member` has confirmed all entries up to an index. Does nothing outside the simulator.
    #[inline(always)]
    pub fn confirms(_member: u64, _term: u64, _index: u64) {}

    /// Reports a request for a read index. Does nothing outside the simulator.
    #[inline(always)]
    pub fn asks(_member: u64, _context: u64) {}

    /// Reports what a member has read from its disk at its start. Does nothing outside the simulator.
    #[inline(always)]
    pub fn recovers(_member: u64, _term: u64, _vote: u64, _last_index: u64) {}

    /// Reports that `member` begins to repair its database. Does nothing outside the simulator.
    #[inline(always)]
    pub fn repairs(_member: u64) {}

    /// Ignores all reports of this process. Does nothing outside the simulator.
    #[inline(always)]
    pub fn ignore_all() {}
}

#[cfg(feature = "simulation")]
mod simulated {
    use std::cell::{Cell, RefCell};
    use std::collections::{BTreeMap, BTreeSet};
    use std::fmt::Debug;
    use std::hash::{DefaultHasher, Hash, Hasher};
    use std::rc::Rc;
    use std::sync::OnceLock;

    /// The different reports of one part of the state, each with the member that made it first.
    type StateReports = Vec<(u64, Rc<str>)>;

    #[derive(Default)]
    struct Observations {
        leaders: BTreeMap<u64, u64>,
        entries: BTreeMap<u64, Entry>,
        made: BTreeMap<i64, Vec<u8>>,
        /// For a member and a revision to which it has raised: the revision before, until `take_raise` has it.
        raises: BTreeMap<(u64, i64), Option<i64>>,
        v2_requests: BTreeMap<u64, V2Applied>,
        /// The entries before a restore, after which those of `v2_requests` are counted on.
        restored_entries: u64,
        promises: BTreeMap<u64, Promise>,
        /// The context of each request for a read index, with the member that sent it.
        contexts: BTreeMap<u64, u64>,
        /// Reports of the state, by the entry or revision and the part.
        held: BTreeMap<(u64, &'static str), StateReports>,
        apart: BTreeSet<u64>,
        repairing: BTreeSet<u64>,
        contradictions: Vec<String>,
    }

    /// A part of the state after an entry or a revision, as a member has reported it.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct StateReport {
        /// The entry or the revision.
        pub number: u64,
        /// The name of the part.
        pub part: &'static str,
        /// The first member that reported this state.
        pub member: u64,
        /// The state as text.
        pub state: Rc<str>,
    }

    /// An applied request about v2 keys.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct V2Applied {
        /// The index of the v2 store before it.
        pub index: u64,
        /// The encoded request.
        pub request: Vec<u8>,
    }

    /// What a member has promised to others in its newest term.
    #[derive(Clone, Copy, Default)]
    struct Promise {
        term: u64,
        candidate: Option<u64>,
        confirmed_index: u64,
    }

    impl Observations {
        fn promise(&mut self, member: u64, term: u64) -> &mut Promise {
            let promise = self.promises.entry(member).or_default();
            if promise.term < term {
                *promise = Promise { term, ..Promise::default() };
            }
            promise
        }

        fn contradict(&mut self, member: u64, what: String) {
            if !self.apart.contains(&member) {
                self.contradictions.push(what);
            }
        }
    }

    #[derive(PartialEq, Eq)]
    struct Entry {
        term: u64,
        payload_hash: u64,
    }

    thread_local! {
        // Each simulation has a thread of its own, so these are the reports of one simulation.
        static STATE: RefCell<Observations> = RefCell::default();
        static IS_NOTING: Cell<bool> = const { Cell::new(false) };
    }

    /// Set in a process that is not a simulation. There the reports would fill the memory, because nothing reads them.
    static IGNORED: OnceLock<()> = OnceLock::new();

    /// Ignores all reports of this process.
    pub fn ignore_all() {
        IGNORED.get_or_init(|| ());
    }

    /// Adds a report, unless all reports are ignored.
    fn record(report: impl FnOnce(&mut Observations)) {
        if IGNORED.get().is_none() {
            STATE.with_borrow_mut(report);
        }
    }

    /// Reports that `member` leads in `term`. Election safety: a term has one leader.
    pub fn leads(member: u64, term: u64) {
        record(|state| {
            if state.apart.contains(&member) {
                return;
            }
            let leader = *state.leaders.entry(term).or_insert(member);
            if leader != member {
                state.contradictions.push(format!("{leader:x} and {member:x} both lead in term {term}"));
            }
        });
    }

    /// The leaders of `term` and of all later terms, by term.
    pub fn leaders_since(term: u64) -> BTreeMap<u64, u64> {
        STATE.with_borrow(|state| state.leaders.range(term..).map(|(&term, &leader)| (term, leader)).collect())
    }

    /// Reports an applied entry. State machine safety: no two members apply different entries at the same index.
    pub fn applies(member: u64, index: u64, term: u64, payload: &impl Hash) {
        let mut hasher = DefaultHasher::new();
        payload.hash(&mut hasher);
        let entry = Entry { term, payload_hash: hasher.finish() };
        record(|state| {
            match state.entries.get(&index) {
            _ if state.apart.contains(&member) => {}
            Some(known) if *known != entry => state.contradictions.push(format!(
                "{member:x} applies an entry of term {term} at index {index}, but others applied a different one of term {}",
                known.term
            )),
            Some(_same) => {}
            None => drop(state.entries.insert(index, entry)),
        }
        });
    }

    /// Computes a value that only a later report needs. Returns `None` if reports are ignored.
    pub fn note<T>(what: impl FnOnce() -> T) -> Option<T> {
        let was_noting = IS_NOTING.replace(true);
        let noted = IGNORED.get().is_none().then(what);
        IS_NOTING.set(was_noting);
        noted
    }

    /// True inside [`note`], whose work must take no simulated time.
    pub fn is_noting() -> bool {
        IS_NOTING.get()
    }

    /// Reports a part of the member's state after the entry or revision `number`.
    pub fn holds(member: u64, number: u64, part: &'static str, state: &impl Debug) {
        record(|known| {
            if known.apart.contains(&member) {
                return;
            }
            let state = format!("{state:?}");
            let told = known.held.entry((number, part)).or_default();
            if told.iter().all(|(_, other)| **other != *state) {
                told.push((member, state.into()));
            }
        });
    }

    /// All different states that were reported, for each entry or revision.
    pub fn held() -> Vec<StateReport> {
        STATE.with_borrow(|known| {
            let all = known.held.iter().flat_map(|(&(number, part), told)| {
                told.iter().map(move |(member, state)| StateReport {
                    number,
                    part,
                    member: *member,
                    state: Rc::clone(state),
                })
            });
            all.collect()
        })
    }

    /// Reports that `member` has made `revision` by applying `request`.
    pub fn makes(member: u64, revision: i64, request: &[u8]) {
        record(|state| {
            // A member that was set apart uses the same revisions for other requests, so its reports are ignored.
            if !state.apart.contains(&member) {
                state.made.insert(revision, request.to_vec());
            }
        });
    }

    /// Reports that `member` has raised the revision. After a restart it may report that again.
    pub fn raises(member: u64, from: i64, to: i64) {
        record(|state| _ = state.raises.entry((member, to)).or_insert(Some(from)));
    }

    /// The revisions before and after all that `member` has raised since the last call.
    pub fn take_raise(member: u64) -> Option<(i64, i64)> {
        STATE.with_borrow_mut(|state| {
            let raises = state.raises.range_mut((member, 0)..=(member, i64::MAX));
            raises
                .filter_map(|((_, to), from)| Some((from.take()?, *to)))
                .reduce(|all, next| (all.0.min(next.0), next.1))
        })
    }

    /// The encoded request that made each revision.
    pub fn requests() -> BTreeMap<i64, Vec<u8>> {
        STATE.with_borrow(|state| state.made.clone())
    }

    /// Reports that `member` applies a request about v2 keys. `entry` is the log index of the request, and `index` is
    /// the index of the member's v2 store before the request.
    pub fn applies_v2(member: u64, entry: u64, index: u64, request: &[u8]) {
        record(|state| {
            if !state.apart.contains(&member) {
                let applied = V2Applied { index, request: request.to_vec() };
                let first = state.v2_requests.entry(state.restored_entries + entry).or_insert_with(|| applied.clone());
                if *first != applied {
                    let what = format!("{member:x} applies another v2 request at {entry}, or at another index {index}");
                    state.contradictions.push(what);
                }
            }
        });
    }

    /// All applied requests about v2 keys, by their entries.
    pub fn v2_requests() -> BTreeMap<u64, V2Applied> {
        STATE.with_borrow(|state| state.v2_requests.clone())
    }

    /// Reports that `member` gives its vote, which is on its disk. A member has one vote per term.
    pub fn votes(member: u64, term: u64, candidate: u64) {
        record(|state| {
            let promise = state.promise(member, term);
            if promise.term != term {
                return;
            }
            let given = *promise.candidate.get_or_insert(candidate);
            if given != candidate {
                state
                    .contradict(member, format!("{member:x} votes for {given:x} and for {candidate:x} in term {term}"));
            }
        });
    }

    /// Reports that `member` confirms to the leader of `term` that all entries up to `index` are on its disk.
    pub fn confirms(member: u64, term: u64, index: u64) {
        record(|state| {
            let promise = state.promise(member, term);
            if promise.term == term {
                promise.confirmed_index = promise.confirmed_index.max(index);
            }
        });
    }

    /// Reports that `member` sends a request for a read index with this context. No two requests may have the same
    /// context: an old response would be taken for that of a newer request.
    pub fn asks(member: u64, context: u64) {
        record(|state| {
            if let Some(before) = state.contexts.insert(context, member) {
                state.contradict(
                    member,
                    format!("{member:x} requests a read index with the context {context:x}, which {before:x} has used before"),
                );
            }
        });
    }

    /// Reports that `member` begins to repair its database.
    pub fn repairs(member: u64) {
        record(|state| _ = state.repairing.insert(member));
    }

    /// True if `member` has begun a repair since the last call.
    pub fn take_repair(member: u64) -> bool {
        STATE.with_borrow_mut(|state| state.repairing.remove(&member))
    }

    /// Reports what a starting member has read from its disk: the term, its vote in that term (0 for none), and the
    /// last entry. Within a term, entries that the member has confirmed must still be there. In a later term another
    /// leader may have replaced them.
    pub fn recovers(member: u64, term: u64, vote: u64, last_index: u64) {
        record(|state| {
            let Some(&Promise { term: known, candidate, confirmed_index }) = state.promises.get(&member) else {
                return;
            };
            if term < known {
                state.contradict(
                    member,
                    format!("{member:x} starts in term {term}, but has sent messages in term {known}"),
                );
            } else if term == known && candidate.is_some_and(|candidate| candidate != vote) {
                state.contradict(
                    member,
                    format!("{member:x} starts with a different vote in term {term} than the one that it gave"),
                );
            } else if term == known && last_index < confirmed_index {
                let what =
                    format!("{member:x} starts with entries up to {last_index}, but has confirmed {confirmed_index}");
                state.contradict(member, what);
            }
        });
    }

    /// Ignores all further reports of `member`, because it forms a cluster of its own (`--force-new-cluster` while the
    /// others still run).
    pub fn set_apart(member: u64) {
        STATE.with_borrow_mut(|state| {
            state.apart.insert(member);
        });
    }

    /// Forgets all reports of leaders, entries, promises and states. The simulator calls it when a member continues
    /// alone with its own data, after the quorum was lost.
    pub fn forget() {
        STATE.with_borrow_mut(|state| {
            state.leaders.clear();
            state.entries.clear();
            state.promises.clear();
            state.held.clear();
            state.v2_requests.clear();
            state.contradictions.clear();
        });
    }

    /// Forgets what a forced start may give up: the entries after `index`, and the leaders after `term`. A survivor
    /// that replaces an earlier entry is still contradicted.
    pub fn forget_after(index: u64, term: u64) {
        STATE.with_borrow_mut(|state| {
            state.leaders.retain(|led, _| *led <= term);
            state.entries.retain(|entry, _| *entry <= index);
            state.v2_requests.retain(|entry, _| *entry <= index);
            state.promises.clear();
            state.held.clear();
        });
    }

    /// Forgets what a restore of the state after the entry `index` gives up. The new log has indexes and terms of its own.
    pub fn restore(index: u64) {
        forget_after(index, 0);
        STATE.with_borrow_mut(|state| (state.entries, state.restored_entries) = (BTreeMap::new(), index));
    }

    /// The index of the newest entry that any member has applied.
    pub fn newest_entry() -> u64 {
        STATE.with_borrow(|state| state.entries.last_key_value().map_or(0, |(index, _)| *index))
    }

    /// The newest term in which `member` has promised something, and the last entry that it has confirmed in it.
    pub fn promised(member: u64) -> (u64, u64) {
        STATE.with_borrow(|state| state.promises.get(&member).map_or((0, 0), |of| (of.term, of.confirmed_index)))
    }

    /// Forgets the promises of `member`. The simulator calls it when it rolls the member's volume back.
    pub fn release(member: u64) {
        STATE.with_borrow_mut(|state| state.promises.remove(&member));
    }

    /// The number of contradictions so far.
    pub fn contradiction_count() -> usize {
        STATE.with_borrow(|state| state.contradictions.len())
    }

    /// Forgets everything, and returns the contradictions that were found.
    pub fn take() -> Vec<String> {
        STATE.take().contradictions
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn a_second_leader_or_a_different_entry_is_a_contradiction() {
            leads(1, 5);
            leads(1, 5);
            leads(2, 6);
            applies(1, 9, 5, b"a");
            applies(2, 9, 5, b"a");
            assert_eq!(take(), Vec::<String>::new());
            leads(1, 5);
            assert_eq!((leaders_since(5), leaders_since(6)), (BTreeMap::from([(5, 1)]), BTreeMap::new()));
            leads(2, 5);
            applies(1, 9, 5, b"a");
            applies(2, 9, 5, b"b");
            applies(3, 9, 6, b"a");
            assert_eq!(take().len(), 3);
        }

        #[test]
        fn a_forced_start_may_replace_only_the_entries_that_its_member_had_not_committed() {
            applies(1, 9, 5, b"a");
            applies(1, 10, 5, b"b");
            forget_after(9, 5);
            applies(2, 10, 6, b"c");
            assert_eq!(contradiction_count(), 0);
            applies(2, 9, 6, b"c");
            assert_eq!(take().len(), 1);
        }

        #[test]
        fn a_member_that_forgets_a_promise_is_a_contradiction() {
            votes(1, 5, 2);
            votes(1, 5, 2);
            confirms(1, 5, 9);
            recovers(1, 5, 2, 9);
            recovers(1, 6, 0, 3);
            votes(1, 6, 3);
            assert_eq!(take(), Vec::<String>::new());
            votes(1, 5, 2);
            votes(1, 5, 3);
            confirms(1, 5, 9);
            recovers(1, 4, 2, 9);
            recovers(1, 5, 0, 9);
            recovers(1, 5, 2, 8);
            assert_eq!(take().len(), 4);
        }

        #[test]
        fn two_read_requests_with_one_context_are_a_contradiction() {
            asks(1, 5);
            asks(2, 6);
            assert_eq!(take(), Vec::<String>::new());
            asks(1, 5);
            asks(1, 5);
            asks(2, 5);
            assert_eq!(take().len(), 2);
        }

        #[test]
        fn each_state_is_kept_with_the_member_that_reported_it_first() {
            holds(1, 5, "leases", &[7]);
            holds(2, 5, "leases", &[7]);
            holds(2, 5, "alarms", &[0; 0]);
            holds(3, 5, "leases", &[7, 8]);
            set_apart(4);
            holds(4, 5, "leases", &[9]);
            let told: Vec<_> = held().iter().map(|held| (held.part, held.member, held.state.to_string())).collect();
            let expected = [("alarms", 2, "[]"), ("leases", 1, "[7]"), ("leases", 3, "[7, 8]")];
            assert_eq!(told, expected.map(|(part, member, state)| (part, member, state.to_owned())));
            forget();
            assert_eq!(held(), []);
            take();
        }

        #[test]
        fn requests_of_a_member_that_was_set_apart_do_not_count() {
            makes(1, 2, b"a");
            makes(2, 2, b"a");
            makes(1, 3, b"b");
            set_apart(2);
            makes(2, 3, b"c");
            forget();
            makes(1, 4, b"d");
            let expected = [(2, b"a".to_vec()), (3, b"b".to_vec()), (4, b"d".to_vec())];
            assert_eq!(requests(), BTreeMap::from(expected));
            take();
        }

        #[test]
        fn reports_of_a_member_that_was_set_apart_are_ignored() {
            applies(1, 9, 5, b"a");
            set_apart(2);
            applies(2, 9, 5, b"b");
            leads(2, 5);
            leads(1, 5);
            assert_eq!(take(), Vec::<String>::new());
            applies(1, 9, 5, b"a");
            forget();
            applies(2, 9, 5, b"b");
            assert_eq!(take(), Vec::<String>::new());
        }
    }
}

#[cfg(not(feature = "simulation"))]
pub use plain::{
    applies, applies_v2, asks, confirms, holds, ignore_all, leads, makes, note, raises, recovers, repairs, votes,
};
#[cfg(feature = "simulation")]
pub use simulated::{
    StateReport, V2Applied, applies, applies_v2, asks, confirms, contradiction_count, forget, forget_after, held,
    holds, ignore_all, is_noting, leaders_since, leads, makes, newest_entry, note, promised, raises, recovers, release,
    repairs, requests, restore, set_apart, take, take_raise, take_repair, v2_requests, votes,
};
