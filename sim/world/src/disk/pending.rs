//! Changes that were made in the page cache and are not durable yet. A change becomes durable once a sync that began
//! after it has ended. Files (`file`) and directories (`names`) share these rules.

use crate::clock::SimTime;
use crate::rng::Rng;

/// A change with the duration of its call. It has not begun before `start`, and is complete from `end` on.
#[derive(Clone, Debug)]
pub struct PendingChange<C> {
    /// When the call begins.
    pub start: SimTime,
    /// When it returns.
    pub end: SimTime,
    /// The change itself.
    pub change: C,
}

/// Shortens the calls that are under way at `now`: their remaining time is multiplied by `to / from`.
pub fn speed_up<C>(pending: &mut [PendingChange<C>], now: SimTime, from: u64, to: u64) {
    for item in pending {
        for time in [&mut item.start, &mut item.end] {
            if *time > now {
                let left_ns = u128::from(time.as_nanos() - now.as_nanos()) * u128::from(to) / u128::from(from);
                *time = now.plus_nanos(left_ns as u64);
            }
        }
    }
}

/// Returns for each change whether it is durable at `at`. A change is durable if it was complete when a later sync
/// began, and that sync has ended. So a change that another thread was still making is not covered. Ended syncs count
/// as durable, because they need not be kept.
pub fn durable_by<C>(pending: &[PendingChange<C>], at: SimTime, is_sync: impl Fn(&C) -> bool) -> Vec<bool> {
    // Going backwards, this is the latest start of an ended sync that follows the change.
    let mut covered_until = None;
    let mut durable = vec![false; pending.len()];
    for (index, item) in pending.iter().enumerate().rev() {
        if !is_sync(&item.change) {
            durable[index] = covered_until.is_some_and(|until| item.end <= until);
        } else if item.end <= at {
            durable[index] = true;
            covered_until = covered_until.max(Some(item.start));
        }
    }
    durable
}

/// Removes the changes that are durable at `at` from `pending`, and passes them to `make_durable` in order.
pub fn take_durable<C>(
    pending: &mut Vec<PendingChange<C>>,
    at: SimTime,
    is_sync: impl Fn(&C) -> bool,
    mut make_durable: impl FnMut(C),
) {
    let durable = durable_by(pending, at, &is_sync);
    if !durable.contains(&true) {
        return;
    }
    for (item, durable) in std::mem::take(pending).into_iter().zip(durable) {
        match (durable, is_sync(&item.change)) {
            (true, false) => make_durable(item.change),
            (true, true) => {}
            (false, _) => pending.push(item),
        }
    }
}

/// How a crash treats unsynced changes. One pattern is drawn for a whole file or directory, so that the extremes (all
/// kept, all lost) are frequent, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashPattern {
    /// All changes reached the medium.
    Keep,
    /// No change reached the medium.
    Lose,
    /// Each part is kept, lost or torn independently.
    Mix {
        /// Percentage of the parts that are lost.
        lose: u64,
        /// Percentage of the other parts that are torn.
        tear: u64,
    },
}

impl CrashPattern {
    /// Draws a pattern.
    pub fn draw(rng: &mut Rng) -> Self {
        match rng.below(10) {
            0 => CrashPattern::Keep,
            1 | 2 => CrashPattern::Lose,
            3 => CrashPattern::Mix { lose: 50, tear: 0 },
            _ => CrashPattern::Mix { lose: *rng.pick(&[5, 30, 70]), tear: *rng.pick(&[0, 10, 60]) },
        }
    }
}
