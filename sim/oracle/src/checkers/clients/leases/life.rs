//! Collects everything that a run tells about each lease: its grants, its renewals, its end, and when it had which
//! keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::checkers::Evidence;
use crate::checkers::replay::{Replay, RevisionMaker};
use crate::history::Outcome;
use crate::history::lease::{LeaseCall, LeaseRequest, LeaseResponse};

/// The calls and revisions that concern one lease id.
#[derive(Default)]
pub(super) struct LeaseLife<'a> {
    pub(super) lease: i64,
    /// Grants that may have happened.
    pub(super) grants: Vec<&'a LeaseCall>,
    /// Keep-alives whose responses say that they renewed the lease.
    pub(super) renewals: Vec<&'a LeaseCall>,
    /// Keep-alives without a response, which may have renewed the lease.
    pub(super) lost_renewals: Vec<&'a LeaseCall>,
    /// Revokes that may have happened.
    pub(super) revokes: Vec<&'a LeaseCall>,
    /// Each served TimeToLive with the remaining time.
    pub(super) times_to_live: Vec<(&'a LeaseCall, i64)>,
    /// The revision that deleted the lease's keys. Set only if nothing but the end of the lease can have made that
    /// revision.
    pub(super) end: Option<i64>,
    /// Every key that was ever attached.
    pub(super) attached: BTreeSet<Bytes>,
    /// The ranges of revisions in which the lease had keys: each with an inclusive start and an exclusive end.
    pub(super) intervals: Vec<(i64, i64)>,
}

impl<'a> LeaseLife<'a> {
    /// The grant, if there was exactly one.
    pub(super) fn only_grant(&self) -> Option<&'a LeaseCall> {
        match self.grants[..] {
            [grant] => Some(grant),
            _ => None,
        }
    }

    /// The granted time in seconds. Unknown if no response tells it, or if there were several grants.
    pub(super) fn granted_ttl(&self) -> Option<i64> {
        match self.only_grant()?.response() {
            Some(LeaseResponse::Grant(response)) => Some(response.ttl),
            _ => None,
        }
    }

    /// How long the TTL really lasts if the clock that counts it runs `rate_ppm` too fast. With several grants the
    /// shortest TTL is used.
    pub(super) fn ttl_ns(&self, rate_ppm: i64) -> u64 {
        let ttl = |grant: &&LeaseCall| match (&grant.request, grant.response()) {
            (_, Some(LeaseResponse::Grant(response))) => response.ttl,
            (LeaseRequest::Grant(asked), _) => asked.ttl,
            _ => 0,
        };
        let seconds = self.grants.iter().map(ttl).min().unwrap_or(0).max(0) as u128;
        let true_ns = seconds * 1_000_000_000 * 1_000_000 / (1_000_000 + rate_ppm) as u128;
        u64::try_from(true_ns).unwrap_or(u64::MAX)
    }
}

/// Every lease that occurs in a call.
pub(super) fn all<'a>(evidence: &'a Evidence, replay: &Replay) -> BTreeMap<i64, LeaseLife<'a>> {
    let mut lives: BTreeMap<i64, LeaseLife> = BTreeMap::new();
    for call in &evidence.leases {
        let Some(lease) = call.lease() else { continue };
        let life = lives.entry(lease).or_insert_with(|| LeaseLife { lease, ..LeaseLife::default() });
        let refused = matches!(call.outcome, Outcome::Refused { .. });
        match (&call.request, call.response()) {
            (LeaseRequest::Grant(_), _) if !refused => life.grants.push(call),
            (LeaseRequest::Revoke(_), _) if !refused => life.revokes.push(call),
            (LeaseRequest::KeepAlive(_), Some(LeaseResponse::KeepAlive(response))) if response.ttl > 0 => {
                life.renewals.push(call);
            }
            (LeaseRequest::KeepAlive(_), None) if !refused => life.lost_renewals.push(call),
            (LeaseRequest::TimeToLive(_), Some(LeaseResponse::TimeToLive(response))) => {
                life.times_to_live.push((call, response.ttl));
            }
            _ => {}
        }
    }
    follow_keys(&mut lives, replay);
    lives
}

/// Follows the keys of each lease from revision to revision.
fn follow_keys(lives: &mut BTreeMap<i64, LeaseLife>, replay: &Replay) {
    let mut holder: BTreeMap<&Bytes, i64> = BTreeMap::new();
    // For each lease the number of its keys, and the revision since which it has any.
    let mut held: BTreeMap<i64, (usize, i64)> = BTreeMap::new();
    for (revision, made) in replay.from(crate::checkers::replay::FIRST_WRITE) {
        if let RevisionMaker::LeaseEnd { lease, certain: true } = made.by
            && let Some(life) = lives.get_mut(&lease)
        {
            life.end = Some(revision);
        }
        let mut emptied = BTreeSet::new();
        for (key, row) in &made.changes {
            if let Some(lease) = holder.remove(key)
                && let Some((count, _)) = held.get_mut(&lease)
            {
                *count -= 1;
                emptied.insert(lease);
            }
            let Some(lease) = row.as_ref().map(|row| row.lease).filter(|&lease| lease != 0) else { continue };
            holder.insert(key, lease);
            held.entry(lease).or_insert((0, revision)).0 += 1;
            if let Some(life) = lives.get_mut(&lease) {
                life.attached.insert(key.clone());
            }
        }
        for lease in emptied.into_iter().filter(|lease| held[lease].0 == 0).collect::<Vec<_>>() {
            let (_, since) = held.remove(&lease).expect("it was there");
            if let Some(life) = lives.get_mut(&lease) {
                life.intervals.push((since, revision));
            }
        }
    }
    for (lease, (_, since)) in held {
        if let Some(life) = lives.get_mut(&lease) {
            life.intervals.push((since, replay.last() + 1));
        }
    }
}
