//! Estimates how stale a read of this member's own state can be.
//!
//! Each message of the leader has the commit index at the time of sending. Once this member has applied that index, its
//! state is at most as old as the message. A leader uses the time at which it last heard from a quorum: no other leader
//! can commit an entry until a member of that quorum follows the other leader.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_types::LogIndex;

/// Messages that came within this time count as one.
const RESOLUTION: Duration = Duration::from_millis(5);

/// The most messages that are remembered while entries wait to be applied. A further message only raises the commit
/// index of the newest remembered message. So the age may be too high, but never too low.
const MOMENTS_MAX: usize = 64;

/// The moments at which this member learned what is committed.
#[derive(Debug, Default)]
pub struct ReadAge(Mutex<Moments>);

#[derive(Debug, Default)]
struct Moments {
    /// The newest moment up to which everything committed is applied.
    complete_at: Option<MonoTime>,
    /// Later moments, each with its commit index, oldest first.
    waiting: VecDeque<(MonoTime, LogIndex)>,
}

impl ReadAge {
    /// Notes that everything up to `committed`, and nothing else, is known to be committed at `now`.
    pub fn note(&self, now: MonoTime, committed: LogIndex) {
        let mut moments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = moments.waiting.len() >= MOMENTS_MAX;
        match moments.waiting.back_mut() {
            Some((at, index)) if is_full || now - *at < RESOLUTION => *index = committed.max(*index),
            _ => moments.waiting.push_back((now, committed)),
        }
    }

    /// How old the state after the entry `applied` can be. `None` if this member has not heard from a leader yet, or
    /// has not yet applied up to any commit index that it has heard of.
    pub fn age(&self, now: MonoTime, applied: LogIndex) -> Option<Duration> {
        let mut moments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((at, _)) = moments.waiting.pop_front_if(|(_, committed)| *committed <= applied) {
            moments.complete_at = Some(at);
        }
        moments.complete_at.map(|at| now - at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_is_as_old_as_the_last_message_that_is_applied() {
        let at = |ms: u64| MonoTime::from_nanos(ms * 1_000_000);
        let ms = |ms: u64| Some(Duration::from_millis(ms));
        let age = ReadAge::default();
        assert_eq!(age.age(at(0), LogIndex(9)), None);
        age.note(at(100), LogIndex(5));
        age.note(at(200), LogIndex(7));
        assert_eq!(age.age(at(210), LogIndex(4)), None);
        assert_eq!(age.age(at(210), LogIndex(5)), ms(110));
        assert_eq!(age.age(at(210), LogIndex(6)), ms(110));
        assert_eq!(age.age(at(210), LogIndex(7)), ms(10));
        age.note(at(300), LogIndex(7));
        assert_eq!(age.age(at(350), LogIndex(7)), ms(50));
    }

    #[test]
    fn too_many_messages_only_make_the_age_too_high() {
        let at = |ms: u64| MonoTime::from_nanos(ms * 1_000_000);
        let age = ReadAge::default();
        for number in 1..=1000 {
            age.note(at(number * 10), LogIndex(number));
        }
        assert_eq!(age.0.lock().unwrap().waiting.len(), MOMENTS_MAX);
        assert_eq!(age.age(at(10_000), LogIndex(999)), Some(Duration::from_millis(10_000 - 630)));
        assert_eq!(age.age(at(10_000), LogIndex(1000)), Some(Duration::from_millis(10_000 - 640)));
    }
}
