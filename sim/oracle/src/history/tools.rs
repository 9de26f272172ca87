//! What the operator's tools were asked to do and what they have said, for the checker `tools`. Their calls are not recorded.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::lock;

use super::Recorder;

/// A [`Claim`] with the time at which the work for it began.
pub type DatedClaim = (SimTime, Claim);

/// Something that a tool does or says.
#[derive(Clone, Debug)]
pub enum Claim {
    /// The tool begins to write.
    Writes(Order),
    /// It has written all keys by this revision.
    Written(Order, i64),
    /// Within these revisions, it has counted the missing, the different and perhaps the extra keys.
    Compared(Order, RangeInclusive<i64>, Vec<usize>),
    /// These revisions have made these changes of a prefix, each with its revision, its key and its value.
    History(Bytes, RangeInclusive<i64>, Vec<(i64, Bytes, Option<Bytes>)>),
    /// The result of a check that needs no history.
    Verdict(Result<(), String>),
}

/// What `undelete` or `import` is to write.
#[derive(Clone, Debug, Default)]
pub struct Order {
    /// The prefix that is written.
    pub prefix: Bytes,
    /// The prefix whose earlier keys are wanted.
    pub source: Bytes,
    /// The revision of these keys.
    pub revision: i64,
    /// In place of that: the last values of the keys that these revisions have deleted.
    pub deletion: Option<RangeInclusive<i64>>,
    /// The keys that are wanted, if not all are.
    pub only: Option<Vec<Bytes>>,
    /// A lease that has ended, and that the tool cannot grant again.
    pub ended_lease: Option<i64>,
    /// The keys of that lease are written without one. Otherwise they are left out.
    pub drops_leases: bool,
    /// Other values are replaced.
    pub overwrites: bool,
    /// Other keys are removed.
    pub removes: bool,
    /// That is also so for keys that a client holds with a lease.
    pub takes_leased: bool,
    /// The revision at which the plan was shown. Later values stay.
    pub seen: i64,
    /// The deletions from then until this revision stay too.
    pub deletions_seen: i64,
    /// The keys are written after this revision.
    pub raised_to: i64,
}

impl Order {
    /// The id that the lease `id` gets. Under another prefix it is a hash, which no release may change.
    pub fn lease_for(&self, id: i64) -> i64 {
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let hash = id.to_be_bytes().iter().chain(&self.prefix[..]).fold(0xcbf2_9ce4_8422_2325, step);
        if id == 0 || self.prefix == self.source { id } else { hash.cast_signed() & i64::MAX }
    }
}

impl Recorder {
    /// Records a claim that rests on what has happened `since`.
    pub fn claim(&self, since: SimTime, claim: Claim) {
        lock(&self.state).claims.push((since, claim));
    }
}
