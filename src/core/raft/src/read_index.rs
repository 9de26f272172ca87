//! The queue of linearizable reads: each read waits first for the leader, and then for an index to be applied (Raft
//! thesis 6.4).
//!
//! A member may serve a read once two things have happened. The leader has confirmed that it still leads and told its
//! commit index (the *read index*), and the member has applied everything up to that index. The raft loop in
//! `quorate-member` owns the queue and sends the *questions*, which are Raft's `ReadIndex` requests.
//!
//! All reads that wait at one moment share one question to the leader. Reads that come while it is under way wait for
//! the next question. They must not join the question under way: its response may be older than a write that finished
//! before they came.
//!
//! A question can be lost without a notice, if there is no leader or no entry of the term is committed. So the caller asks again, with a new context, after the first commit
//! of a term and after each [`RETRY_AFTER`]. The earlier questions stay valid, because the leader may just be far away. A response serves the reads of its own question and
//! of all earlier ones, which began before it was asked. If another member has become the leader, the reads that wait for a response of the old leader are given up, as in
//! etcd.
//!
//! Each question has a *context*, a number that the response repeats. Nothing else links a response to its question. A
//! response can be so late that it reaches this member after a restart, with a read index from before the restart. So
//! no context is ever used twice; see [`Contexts`].

use std::collections::VecDeque;
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{bug, invariant_in_tests};
use quorate_types::LogIndex;

/// A question without a response is asked again after this time (etcd `server/etcdserver/v3_server.go`).
pub const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The most questions that wait for a response. They cover more than the default timeout of a request.
const QUESTIONS_MAX: usize = 16;

/// Makes contexts, which identify questions. Each start of a member counts up from a random 64-bit number. So no member
/// of the cluster has used such a context before, not even before a restart.
#[derive(Debug)]
pub struct Contexts {
    last: u64,
}

impl Contexts {
    /// Counts from `drawn`, a random number.
    pub fn new(drawn: u64) -> Self {
        Self { last: drawn }
    }

    /// Returns a context that was never used before.
    pub fn next_context(&mut self) -> u64 {
        self.last = self.last.wrapping_add(u64::from(!bug!("read-context-used-again")));
        self.last
    }
}

/// Reads in three stages: waiting for the next question, waiting for the leader's response, and waiting until the read
/// index is applied. `W` is what the caller needs to serve a read.
#[derive(Debug)]
pub struct ReadQueue<W> {
    gathering: Vec<W>,
    /// The oldest first. The first one has reads.
    asked: VecDeque<PendingQuestion<W>>,
    confirmed: VecDeque<(LogIndex, Vec<W>)>,
}

#[derive(Debug)]
struct PendingQuestion<W> {
    context: u64,
    at: MonoTime,
    waiters: Vec<W>,
}

impl<W> Default for ReadQueue<W> {
    fn default() -> Self {
        Self { gathering: Vec::new(), asked: VecDeque::new(), confirmed: VecDeque::new() }
    }
}

impl<W> ReadQueue<W> {
    /// Adds a read, which waits for the next question.
    pub fn push(&mut self, waiter: W) {
        self.gathering.push(waiter);
    }

    /// True if the caller should send a question now: reads wait for one, or the last one has had no response for
    /// [`RETRY_AFTER`].
    pub fn wants_to_ask(&self, now: MonoTime) -> bool {
        match self.asked.back() {
            None => !self.gathering.is_empty(),
            Some(asked) => now >= asked.at + RETRY_AFTER,
        }
    }

    /// Records that the caller asks the leader now, under `context`. All reads that wait for a question join it.
    pub fn ask(&mut self, context: u64, now: MonoTime) {
        invariant_in_tests!(
            self.asked.iter().all(|asked| asked.context != context),
            "a context identifies one question"
        );
        self.asked.push_back(PendingQuestion { context, at: now, waiters: std::mem::take(&mut self.gathering) });
        if self.asked.len() > QUESTIONS_MAX {
            let mut waiters = self.take_asked(1);
            waiters.append(&mut self.asked[0].waiters);
            self.asked[0].waiters = waiters;
        }
        invariant_in_tests!(!self.asked[0].waiters.is_empty(), "the first question has reads");
        invariant_in_tests!(self.asked.len() <= QUESTIONS_MAX, "the questions are bounded");
    }

    /// Gives up the questions that are under way, because they may be lost. Their reads wait for the next question.
    pub fn ask_again(&mut self) {
        let mut waiters = self.give_up_asked();
        waiters.append(&mut self.gathering);
        self.gathering = waiters;
    }

    /// Removes and returns the reads that wait for a response of the old leader, because another member leads now. The
    /// caller reports the failure to their clients.
    pub fn give_up_asked(&mut self) -> Vec<W> {
        self.take_asked(self.asked.len())
    }

    /// Removes the oldest `count` questions, and returns their reads.
    fn take_asked(&mut self, count: usize) -> Vec<W> {
        let lists = self.asked.drain(..count).map(|asked| asked.waiters);
        let joined = lists.reduce(|mut all, mut more| {
            all.append(&mut more);
            all
        });
        joined.unwrap_or_default()
    }

    /// Handles the response to the question `context`: its reads, and those of earlier questions, may be served once
    /// `index` is applied. Returns these reads, or `None` if no read waits for this response.
    pub fn on_confirmed(&mut self, context: u64, index: LogIndex) -> Option<&mut [W]> {
        let waiters = self.take_asked(self.asked.iter().position(|asked| asked.context == context)? + 1);
        invariant_in_tests!(!waiters.is_empty(), "a known question has reads, or follows one that has");
        while self.asked.pop_front_if(|repeated| repeated.waiters.is_empty()).is_some() {}
        // Questions can overtake each other, so a later one may get a lower index. Its reads then wait with the earlier ones.
        self.confirmed.push_back((index, waiters));
        self.confirmed.back_mut().map(|(_, waiters)| waiters.as_mut_slice())
    }

    /// Removes and returns the reads that may be served, now that everything up to `applied` is applied.
    pub fn take_ready(&mut self, applied: LogIndex) -> Vec<W> {
        let mut ready = Vec::new();
        while self.confirmed.front().is_some_and(|(index, _)| *index <= applied) {
            ready.extend(self.confirmed.pop_front().expect("the loop has seen it").1);
        }
        ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0: MonoTime = MonoTime::from_nanos(0);

    #[test]
    fn a_run_uses_no_context_of_the_run_before() {
        let asked = |drawn| {
            let mut contexts = Contexts::new(drawn);
            std::array::from_fn::<_, 3, _>(|_| contexts.next_context())
        };
        assert_eq!(asked(7), [8, 9, 10]);
        assert_eq!(asked(u64::MAX - 1), [u64::MAX, 0, 1]);
    }

    #[test]
    fn reads_that_come_while_a_question_is_under_way_wait_for_the_next() {
        let mut queue = ReadQueue::default();
        queue.push("a");
        queue.push("b");
        assert!(queue.wants_to_ask(T0));
        queue.ask(1, T0);
        queue.push("c");
        assert!(!queue.wants_to_ask(T0));
        assert_eq!(queue.on_confirmed(1, LogIndex(5)), Some(["a", "b"].as_mut_slice()));
        assert!(queue.take_ready(LogIndex(4)).is_empty());
        assert_eq!(queue.take_ready(LogIndex(5)), ["a", "b"]);
        assert!(queue.wants_to_ask(T0));
        queue.ask(2, T0);
        assert!(queue.on_confirmed(2, LogIndex(5)).is_some());
        assert_eq!(queue.take_ready(LogIndex(5)), ["c"]);
    }

    #[test]
    fn a_later_question_may_get_a_lower_index() {
        let mut queue = ReadQueue::default();
        for (context, read) in [(1, "a"), (2, "b")] {
            queue.push(read);
            queue.ask(context, T0);
        }
        assert!(queue.on_confirmed(1, LogIndex(6)).is_some() && queue.on_confirmed(2, LogIndex(5)).is_some());
        assert!(!queue.take_ready(LogIndex(5)).contains(&"a"));
        assert_eq!(queue.take_ready(LogIndex(6)), ["a", "b"]);
    }

    #[test]
    fn a_late_response_serves_only_the_reads_that_began_before_its_question() {
        let mut queue = ReadQueue::default();
        queue.push("a");
        queue.ask(1, T0);
        assert!(!queue.wants_to_ask(T0 + Duration::from_millis(499)));
        let later = T0 + RETRY_AFTER;
        assert!(queue.wants_to_ask(later));
        queue.push("b");
        queue.ask(2, later);
        assert_eq!(queue.on_confirmed(1, LogIndex(9)), Some(["a"].as_mut_slice()));
        assert_eq!(queue.take_ready(LogIndex(9)), ["a"]);
        assert!(queue.on_confirmed(2, LogIndex(9)).is_some());
        assert_eq!(queue.take_ready(LogIndex(9)), ["b"]);
    }

    #[test]
    fn the_response_to_a_repeated_question_serves_the_reads_of_all_lost_ones() {
        let mut queue = ReadQueue::default();
        for context in 1..=20 {
            queue.push(context);
            queue.ask(context, T0);
        }
        assert_eq!(queue.on_confirmed(2, LogIndex(9)), None, "only the last questions are kept");
        assert_eq!(queue.on_confirmed(19, LogIndex(9)).unwrap(), Vec::from_iter(1..=19));
        assert_eq!(queue.on_confirmed(18, LogIndex(8)), None);
    }

    #[test]
    fn a_repeated_question_without_reads_delays_no_new_read() {
        let mut queue = ReadQueue::default();
        queue.push("a");
        queue.ask(1, T0);
        queue.ask(2, T0 + RETRY_AFTER);
        queue.on_confirmed(1, LogIndex(9));
        queue.push("b");
        assert!(queue.wants_to_ask(T0 + RETRY_AFTER));
    }

    #[test]
    fn a_question_is_repeated_at_once_after_the_first_commit_of_a_term() {
        let mut queue = ReadQueue::default();
        queue.push("a");
        queue.ask(1, T0);
        queue.ask_again();
        assert!(queue.wants_to_ask(T0));
    }

    #[test]
    fn a_new_leader_ends_only_the_reads_that_wait_for_the_old_one() {
        let mut queue = ReadQueue::default();
        queue.push("a");
        queue.ask(1, T0);
        queue.push("b");
        assert_eq!(queue.give_up_asked(), ["a"]);
        assert_eq!(queue.on_confirmed(1, LogIndex(5)), None);
        assert!(queue.wants_to_ask(T0));
        queue.ask(2, T0);
        assert_eq!(queue.on_confirmed(2, LogIndex(5)), Some(["b"].as_mut_slice()));
    }
}
