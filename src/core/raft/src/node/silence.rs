//! Decides how long a leader may be silent, from the gaps that this member has seen between a leader's messages.
//!
//! Time is counted in ticks. A member that was paused makes one tick for the whole pause, so it does not take its own
//! pause for the leader's silence.

/// The least silence, in ticks, after which a leader is doubted. It is also at least half an election timeout.
const LIMIT_TICKS_MIN: usize = 5;
/// A leader may be silent for this many times the longest gap.
const MARGIN: usize = 3;
/// Gaps must have been watched for this many election timeouts before they are trusted.
const WATCHED_TIMEOUTS_MIN: usize = 5;
/// A gap is remembered for between one and two times this many election timeouts: five to ten minutes by default.
const PERIOD_TIMEOUTS: usize = 300;
/// After an election that waiting would have avoided, no leader is doubted for this many election timeouts: a day.
const WARY_TIMEOUTS: usize = 86_400;

/// The recent gaps between the messages of leaders.
#[derive(Debug)]
pub struct Gaps {
    election_ticks: usize,
    /// Ticks since this member first knew of a leader.
    watched_ticks: usize,
    /// The longest gap in the current period, and in the one before.
    longest_ticks: [usize; 2],
    wary_ticks_left: usize,
}

impl Gaps {
    pub fn new(election_ticks: usize) -> Self {
        Self { election_ticks, watched_ticks: 0, longest_ticks: [0; 2], wary_ticks_left: 0 }
    }

    pub fn tick(&mut self) {
        self.watched_ticks += 1;
        self.wary_ticks_left = self.wary_ticks_left.saturating_sub(1);
        if self.watched_ticks.is_multiple_of(PERIOD_TIMEOUTS * self.election_ticks) {
            self.longest_ticks = [0, self.longest_ticks[0]];
        }
    }

    /// Notes a gap that has ended.
    pub fn note(&mut self, ticks: usize) {
        if !self.is_outage(ticks) {
            self.longest_ticks[0] = self.longest_ticks[0].max(ticks);
        }
    }

    /// Notes that a leader which was replaced for its silence has spoken again after `ticks`.
    pub(crate) fn note_replaced(&mut self, ticks: usize) {
        if !self.is_outage(ticks) {
            self.wary_ticks_left = WARY_TIMEOUTS * self.election_ticks;
        }
    }

    /// After such a gap Raft's own timer would have begun an election, too. It says nothing about normal times.
    fn is_outage(&self, ticks: usize) -> bool {
        ticks >= 2 * self.election_ticks
    }

    /// The ticks of silence after which a leader is doubted. `None` if Raft's own timer is early enough.
    pub fn limit_ticks(&self) -> Option<usize> {
        let is_known = self.watched_ticks >= WATCHED_TIMEOUTS_MIN * self.election_ticks && self.wary_ticks_left == 0;
        // The ticks of two members are not in step. So a gap of n ticks may be n - 1 long, and a limit of n may be, too.
        let longest = self.longest_ticks[0].max(self.longest_ticks[1]).saturating_sub(1);
        let limit = (MARGIN * longest + 2).max(LIMIT_TICKS_MIN).max(self.election_ticks / 2);
        (is_known && limit < self.election_ticks).then_some(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(gaps: &mut Gaps, seconds: usize) -> Option<usize> {
        (0..seconds * 10).for_each(|_| gaps.tick());
        gaps.limit_ticks()
    }

    #[test]
    fn the_limit_follows_the_gaps_of_the_last_minutes() {
        let mut gaps = Gaps::new(10);
        assert_eq!(pass(&mut gaps, 4), None, "too little is known");
        for (gap, limit) in [(1, Some(5)), (2, Some(5)), (20, Some(5)), (3, Some(8)), (4, None)] {
            gaps.note(gap);
            assert_eq!(pass(&mut gaps, 1), limit, "after a gap of {gap}");
        }
        assert_eq!(pass(&mut gaps, 300), None);
        assert_eq!(pass(&mut gaps, 300), Some(5));
    }

    #[test]
    fn a_needless_election_is_remembered_for_a_day() {
        let mut gaps = Gaps::new(10);
        gaps.note_replaced(20);
        assert_eq!(pass(&mut gaps, 5), Some(5));
        gaps.note_replaced(7);
        assert_eq!(pass(&mut gaps, 86_399), None);
        assert_eq!(pass(&mut gaps, 1), Some(5));
    }

    #[test]
    fn frequent_heartbeats_do_not_shorten_the_limit_below_half_a_timeout() {
        assert_eq!(pass(&mut Gaps::new(100), 50), Some(50));
        assert_eq!(pass(&mut Gaps::new(5), 50), None);
    }
}
