//! Decides whose lines an output takes when room is short, so that the one who fills a log is the one who loses lines.
//!
//! An owner may have at most [`TIMES_ROOM`] times the room that is left. So one owner alone can fill four fifths of a log,
//! and all who have written less go on after it. The same rule shares the memory for lines that wait.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

/// The most bytes of lines that may wait. As many may be on their way to the output.
pub const WAITING_BYTES_MAX: u64 = 8 << 20;

/// What an owner may write of refusals in a minute. They cost a client nothing, and no quota or rate limits them.
pub const REFUSED_BYTES_MAX: u64 = 1 << 20;

const TIMES_ROOM: u64 = 4;

/// An owner may have this much even in a full log, where a rare line tells the most.
const LEAST_BYTES: u64 = 16 << 10;

/// Further owners count as [`Owner::Others`].
const OWNERS_MAX: usize = 4096;

/// Who has caused a line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// A user who has logged in.
    User(Vec<u8>),
    /// A client without a login.
    Address(IpAddr),
    /// An operation of the member itself, or a place in the code that logs.
    Source(String),
    /// Those who are not told apart.
    Others,
}

/// The accounts of one output.
#[derive(Debug, Default)]
pub struct Shares {
    /// The bytes that the output may still take; `None` without a bound.
    room: Option<u64>,
    stored: Tally,
    waiting: Tally,
    refused: Tally,
    dropped: Tally,
}

/// A number for each owner.
#[derive(Debug, Default)]
struct Tally {
    of: HashMap<Owner, u64>,
    sum: u64,
}

impl Tally {
    fn get(&self, owner: &Owner) -> u64 {
        let shared = || self.of.get(&Owner::Others).filter(|_| self.of.len() >= OWNERS_MAX);
        self.of.get(owner).or_else(shared).copied().unwrap_or(0)
    }

    fn add(&mut self, owner: &Owner, number: u64) {
        self.sum += number;
        let is_full = self.of.len() >= OWNERS_MAX;
        match self.of.get_mut(owner) {
            Some(own) => *own += number,
            None => *self.of.entry(if is_full { Owner::Others } else { owner.clone() }).or_default() += number,
        }
    }
}

impl Shares {
    /// Charges `owner` for a line, or counts the line as dropped.
    pub fn take(&mut self, owner: &Owner, bytes: u64, is_refusal: bool) -> bool {
        // A stranger can have many addresses.
        let payer = if is_refusal && matches!(owner, Owner::Address(_)) { &Owner::Others } else { owner };
        let has_memory = fits(self.waiting.get(payer), bytes, WAITING_BYTES_MAX - self.waiting.sum);
        let is_flood = is_refusal && self.refused.get(owner) + bytes > REFUSED_BYTES_MAX;
        if !has_memory || is_flood || !self.store(payer, bytes) {
            self.dropped.add(owner, 1);
            return false;
        }
        self.waiting.add(payer, bytes);
        if is_refusal {
            self.refused.add(owner, bytes);
        }
        true
    }

    /// Charges `owner` for room in the output, if it may have that.
    pub fn store(&mut self, owner: &Owner, bytes: u64) -> bool {
        let Some(room) = self.room else { return true };
        let has = self.stored.get(owner);
        let may = fits(has, bytes, room) || has + bytes <= LEAST_BYTES;
        if may {
            self.stored.add(owner, bytes);
            self.room = Some(room.saturating_sub(bytes));
        }
        may
    }

    /// The lines that have waited are on their way.
    pub fn end_wait(&mut self) {
        self.waiting.of.clear();
        self.waiting.sum = 0;
    }

    /// Begins a new minute for refusals.
    pub fn renew(&mut self) {
        self.refused = Tally::default();
    }

    /// The output has `bytes` and may have `bytes_max`. What was removed from it is credited to all owners in proportion.
    pub fn measure(&mut self, bytes: u64, bytes_max: u64) {
        let (bytes, charged) = (bytes + self.waiting.sum, self.stored.sum);
        self.room = Some(bytes_max.saturating_sub(bytes));
        if bytes < charged {
            let scaled = |own: u64| (u128::from(own) * u128::from(bytes) / u128::from(charged)) as u64;
            self.stored.of.values_mut().for_each(|own| *own = scaled(*own));
            self.stored.of.retain(|_, own| *own > 0);
            self.stored.sum = self.stored.of.values().sum();
        }
    }

    /// Counts lines that were lost after all.
    pub fn lose(&mut self, owner: &Owner, lines: u64) {
        self.dropped.add(owner, lines);
    }

    /// How many lines each owner has lost since the last call.
    pub fn take_dropped(&mut self) -> BTreeMap<Owner, u64> {
        std::mem::take(&mut self.dropped).of.into_iter().collect()
    }
}

fn fits(has: u64, bytes: u64, room: u64) -> bool {
    bytes <= room && has + bytes <= room.saturating_mul(TIMES_ROOM)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn user(name: &str) -> Owner {
        Owner::User(name.into())
    }

    /// The bytes that are taken of `lines` lines of 1 kB.
    fn write(shares: &mut Shares, owner: &Owner, lines: u64, is_refusal: bool) -> u64 {
        let mut take = |_: &u64| {
            shares.end_wait();
            shares.take(owner, 1000, is_refusal)
        };
        1000 * (0..lines).filter(&mut take).count() as u64
    }

    #[test]
    fn who_fills_the_log_loses_lines_until_files_are_removed() {
        let mut shares = Shares::default();
        shares.measure(0, 10 * MB);
        assert_eq!(write(&mut shares, &user("a"), 20_000, false), 8 * MB);
        assert_eq!(write(&mut shares, &user("b"), 1000, false), MB);
        shares.end_wait();
        shares.measure(9 * MB, 10 * MB);
        assert_eq!(write(&mut shares, &user("a"), 1, false), 0);
        assert_eq!(shares.take_dropped(), [(user("a"), 12_001)].into());
        shares.measure(0, 10 * MB);
        assert_eq!(write(&mut shares, &user("a"), 20_000, false), 8 * MB);
    }

    #[test]
    fn a_full_log_takes_a_few_lines_of_each_owner() {
        let mut shares = Shares::default();
        shares.measure(11 * MB, 10 * MB);
        for name in ["a", "b"] {
            assert_eq!(write(&mut shares, &user(name), 100, false), 16_000);
        }
    }

    #[test]
    fn refusals_hide_neither_writes_nor_the_refusals_of_others() {
        let mut shares = Shares::default();
        assert_eq!(write(&mut shares, &user("a"), 2000, true), REFUSED_BYTES_MAX / 1000 * 1000);
        assert!(shares.take(&user("a"), 1000, false) && shares.take(&user("b"), 1000, true));
        shares.renew();
        assert!(shares.take(&user("a"), 1000, true));
    }

    #[test]
    fn strangers_at_many_addresses_have_one_share_and_bounded_accounts() {
        let mut shares = Shares::default();
        shares.measure(0, 10 * MB);
        let stranger = |number: u32| Owner::Address(IpAddr::from(number.to_be_bytes()));
        assert_eq!((0..10_000).map(|number| write(&mut shares, &stranger(number), 5, true)).sum::<u64>(), 8 * MB);
        assert_eq!(write(&mut shares, &user("a"), 1000, false), MB);
        let dropped = shares.take_dropped();
        assert_eq!((dropped.len(), dropped.values().sum()), (OWNERS_MAX + 1, 42_000_u64));
    }
}
