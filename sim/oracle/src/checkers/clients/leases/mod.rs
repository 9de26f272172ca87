//! The checker `leases`: a lease lives as long as its holder renews it, and its keys live as long as the lease. Calls
//! are compared with the replayed history (see [`Replay`]).
//!
//! - *Not too early.* Unless a client asked to revoke the lease, it ends no earlier than its TTL after the start of its
//!   grant, and of each keep-alive that was served. The TTL is shortened by what members' clocks have gained
//!   in that time.
//! - *Not too late.* When all faults are over, a lease that is not renewed ends within its TTL and the recovery limit.
//!   This time starts no earlier than the moment by which there must be a leader, because a new leader restarts the
//!   TTL.
//! - *At once.* All keys of a lease are deleted in one revision. The replay accepts only such a revision as the end of
//!   a lease.
//! - *For good.* A call that begins after the end cannot renew the lease, revoke it, or attach a key to it. A call that
//!   ends before the earliest possible end of the lease is never told that the lease does not exist.
//! - A response names the lease that was asked for, its granted TTL, and only keys that were attached to it.
//!
//! If an id was granted twice, its times are not judged, because the two leases cannot be told apart. TimeToLive and
//! Leases may show an old state, because no quorum confirms them.

mod life;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use life::LeaseLife;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock::SimTime;
use quorate_types::Error;

use crate::checkers::case::Truth;
use crate::checkers::replay::RevisionMaker;
use crate::checkers::{Case, Evidence, judges};
use crate::history::lease::{LeaseCall, LeaseRequest, LeaseResponse, attached_to};
use crate::history::{KvResponse, Operation, Outcome, is_filled, revision_of};

/// Checks that leases end neither too early nor too late, and for good.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    if evidence.leases.is_empty() {
        return Ok(());
    }
    let Ok(truth) = case.truth() else { return Ok(()) };
    let judge = LeaseJudge { lives: life::all(evidence, &truth.replay), evidence, truth };
    evidence.leases.iter().try_for_each(|call| judge.check_call(call))?;
    judge.check_attachments()?;
    evidence.operations.iter().try_for_each(|operation| judge.check_refused_put(operation))?;
    let reads = latest_reads(evidence);
    judge.lives.values().try_for_each(|life| {
        judge.check_not_early(life)?;
        judge.check_not_late(life, &reads)
    })
}

/// For each revision, the last linearizable call whose response names it as the newest revision.
fn latest_reads(evidence: &Evidence) -> BTreeMap<i64, &Operation> {
    let mut latest = BTreeMap::new();
    for operation in evidence.operations.iter().filter(|operation| !operation.request.is_serializable()) {
        if let Some(revision) = operation.response().map(KvResponse::revision)
            && latest.get(&revision).is_none_or(|latest: &&Operation| latest.start < operation.start)
        {
            latest.insert(revision, operation);
        }
    }
    latest
}

struct LeaseJudge<'a> {
    evidence: &'a Evidence,
    truth: &'a Truth<'a>,
    lives: BTreeMap<i64, LeaseLife<'a>>,
}

impl LeaseJudge<'_> {
    fn check_call(&self, call: &LeaseCall) -> Result<(), String> {
        let wrong = |what: &str| Err(format!("{what}: {}", call.describe()));
        let life = call.lease().and_then(|lease| self.lives.get(&lease));
        let response = match &call.outcome {
            Outcome::Served(response) => response,
            Outcome::Refused { message, .. } => {
                let not_found = message == Error::LeaseNotFound.message();
                if not_found && life.is_some_and(|life| !self.may_be_gone(life, call.start, call.end)) {
                    return wrong("a lease is not found though it must be there");
                }
                let exists = message == Error::LeaseExist.message();
                let mut others = life.into_iter().flat_map(|life| &life.grants);
                if exists && !others.any(|other| !std::ptr::eq(*other, call) && other.start <= call.end) {
                    return wrong("a lease exists that no other call has asked for");
                }
                return Ok(());
            }
            Outcome::Unknown => return Ok(()),
        };
        if !header(response).is_some_and(is_filled) {
            return wrong("a header is not filled");
        }
        let granted = life.is_some_and(|life| life.grants.iter().any(|grant| grant.start <= call.end));
        match (&call.request, response) {
            (LeaseRequest::Grant(asked), LeaseResponse::Grant(response)) => {
                let other_id = asked.id != 0 && asked.id != response.id;
                if other_id || response.id == 0 || response.ttl < asked.ttl.max(1) || !response.error.is_empty() {
                    return wrong("another lease than was asked for");
                }
                self.check_granted_once(call)
            }
            (LeaseRequest::KeepAlive(asked), LeaseResponse::KeepAlive(response)) => {
                if asked.id != response.id || response.ttl < 0 {
                    return wrong("a response about another lease, or a negative TTL");
                }
                if response.ttl == 0 {
                    let must_be_there = life.is_some_and(|life| !self.may_be_gone(life, call.start, call.end));
                    return if must_be_there { wrong("a lease is not found though it must be there") } else { Ok(()) };
                }
                self.check_usable(life, granted, call)?;
                match life.and_then(LeaseLife::granted_ttl).filter(|&ttl| ttl != response.ttl) {
                    Some(ttl) => wrong(&format!("renewed for another time than the {ttl} s granted")),
                    None => Ok(()),
                }
            }
            (LeaseRequest::Revoke(_), LeaseResponse::Revoke(response)) => {
                self.check_usable(life, granted, call)?;
                let (lease, revision) = (call.lease().unwrap_or(0), revision_of(response.header.as_ref()));
                let left = self.truth.replay.model.keys_of_lease(lease, revision);
                if left.is_empty() { Ok(()) } else { wrong(&format!("revoked, and it still has the keys {left:?}")) }
            }
            (LeaseRequest::TimeToLive(asked), LeaseResponse::TimeToLive(response)) => {
                // A new leader extends each lease by an election timeout.
                let extension_secs = self.evidence.election_timeout_ms.div_ceil(1000) as i64;
                let ttl_max = (response.granted_ttl + extension_secs).max(-1);
                if asked.id != response.id || !(-1..=ttl_max).contains(&response.ttl) {
                    return wrong("a response about another lease, or a TTL that cannot be");
                }
                if response.ttl == -1 {
                    return Ok(());
                }
                let Some(life) = life.filter(|_| granted) else { return wrong("this lease was never granted") };
                if life.granted_ttl().is_some_and(|ttl| ttl != response.granted_ttl) {
                    return wrong("another TTL than was granted");
                }
                // The history lacks the puts that a declared loss has taken back.
                let may_be_lost = self.evidence.meets_a_loss(call);
                match response.keys.iter().find(|key| !life.attached.contains(&key[..]) && !may_be_lost) {
                    Some(key) => wrong(&format!("{key:?} was never attached to it")),
                    None => Ok(()),
                }
            }
            (LeaseRequest::Leases(_), LeaseResponse::Leases(response)) => {
                let known = |id: &i64| {
                    let life = self.lives.get(id);
                    life.is_some_and(|life| life.grants.iter().any(|grant| grant.start <= call.end))
                };
                // If the server chose the id and the response was lost, the client does not know the id.
                let is_nameless =
                    |grant: &&LeaseCall| grant.may_have_granted() && grant.lease().is_none() && grant.start <= call.end;
                let nameless = self.evidence.leases.iter().filter(is_nameless).count();
                match response.leases.iter().map(|lease| lease.id).filter(|id| !known(id)).nth(nameless) {
                    Some(id) => wrong(&format!("lease {id} was never granted")),
                    None => Ok(()),
                }
            }
            _ => wrong("a response to another call"),
        }
    }

    /// Checks that a call that used the lease successfully did so before its end.
    fn check_usable(&self, life: Option<&LeaseLife>, granted: bool, call: &LeaseCall) -> Result<(), String> {
        let Some(life) = life.filter(|_| granted) else {
            return Err(format!("this lease was never granted: {}", call.describe()));
        };
        match self.surely_gone(life, call.start) {
            Some(why) => Err(format!("a lease lives on after its end, {why}: {}", call.describe())),
            None => Ok(()),
        }
    }

    /// Checks that an id is not granted again while the lease exists.
    fn check_granted_once(&self, call: &LeaseCall) -> Result<(), String> {
        let Some(life) = call.lease().and_then(|lease| self.lives.get(&lease)) else { return Ok(()) };
        let mut before = life.grants.iter().filter(|other| other.response().is_some() && other.end < call.start);
        let in_use = before.find(|other| {
            let ended = self.may_have_expired(life, other.start, call.end);
            !ended && life.revokes.iter().all(|revoke| revoke.start > call.end)
        });
        match in_use {
            Some(other) => {
                Err(format!("a lease is granted twice: {} and while it lives {}", other.describe(), call.describe()))
            }
            None => Ok(()),
        }
    }

    /// True if a TTL that started at `from` or later may be over at `to`.
    fn may_have_expired(&self, life: &LeaseLife, from: SimTime, to: SimTime) -> bool {
        self.evidence.counted(from, to).as_nanos() >= u128::from(life.ttl_ns(0))
    }

    /// False if the lease must have existed all the time between `from` and `to`.
    fn may_be_gone(&self, life: &LeaseLife, from: SimTime, to: SimTime) -> bool {
        let Some(grant) = life.only_grant().filter(|grant| grant.response().is_some() && grant.end < from) else {
            return true;
        };
        let renewals = life.renewals.iter().filter(|renewal| renewal.end < from);
        let refreshed = renewals.map(|renewal| renewal.start).max().map_or(grant.start, |at| at.max(grant.start));
        self.may_have_expired(life, refreshed, to) || life.revokes.iter().any(|revoke| revoke.start <= to)
    }

    /// If the lease had certainly ended before `from`, describes the proof for a report.
    fn surely_gone(&self, life: &LeaseLife, from: SimTime) -> Option<String> {
        life.only_grant()?;
        let revoke = life.revokes.iter().find(|revoke| revoke.response().is_some() && revoke.end < from);
        if let Some(revoke) = revoke {
            return Some(format!("by {}", revoke.describe()));
        }
        let end = life.end.filter(|&revision| self.truth.existence.by(revision) < from)?;
        Some(format!("at revision {end}, which was there at {}", self.truth.existence.by(end)))
    }

    /// Checks that keys are attached only to existing leases.
    fn check_attachments(&self) -> Result<(), String> {
        for (revision, made) in self.truth.replay.from(crate::checkers::replay::FIRST_WRITE) {
            let leases = made.changes.iter().filter_map(|(_, row)| row.as_ref()).map(|row| row.lease);
            for lease in leases.filter(|&lease| lease != 0) {
                let life = self.lives.get(&lease);
                let granted = life.filter(|life| life.grants.iter().any(|grant| grant.start <= made.effective_end()));
                let Some(life) = granted else {
                    return Err(format!("a key is attached to lease {lease} before its grant: {}", made.describe()));
                };
                if life.only_grant().is_some() && life.end.is_some_and(|end| end < revision) {
                    return Err(format!("a key is attached to lease {lease} after its end: {}", made.describe()));
                }
                let began = match made.by {
                    RevisionMaker::Served(operation) => operation.start,
                    _ => SimTime::default(),
                };
                if let Some(why) = self.surely_gone(life, began) {
                    return Err(format!(
                        "a key is attached to lease {lease} after its end, {why}: {}",
                        made.describe()
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks a put that was refused because its lease does not exist.
    fn check_refused_put(&self, operation: &Operation) -> Result<(), String> {
        let Outcome::Refused { message, .. } = &operation.outcome else { return Ok(()) };
        if message != Error::LeaseNotFound.message() {
            return Ok(());
        }
        let there = |lease: &i64| {
            let life = self.lives.get(lease);
            life.is_some_and(|life| !self.may_be_gone(life, operation.start, operation.end))
        };
        if attached_to(&operation.request).iter().all(there) {
            return Err(format!("a lease is not found though it must be there: {}", operation.describe()));
        }
        Ok(())
    }

    fn check_not_early(&self, life: &LeaseLife) -> Result<(), String> {
        let Some(end) = life.end else { return Ok(()) };
        let gone_by = self.truth.existence.by(end);
        if life.revokes.iter().any(|revoke| revoke.start <= gone_by)
            || !judges!("leases: expiries", life.only_grant().is_some())
        {
            return Ok(());
        }
        for refresh in life.renewals.iter().chain(&life.grants) {
            if !self.may_have_expired(life, refresh.start, gone_by) {
                return Err(format!(
                    "lease {} ended early, at revision {end}, which was there at {gone_by}: {}",
                    life.lease,
                    refresh.describe()
                ));
            }
        }
        Ok(())
    }

    fn check_not_late(&self, life: &LeaseLife, reads: &BTreeMap<i64, &Operation>) -> Result<(), String> {
        let Some(grant) = life.only_grant() else { return Ok(()) };
        let limit_ns = self.evidence.recovery_limit_ns;
        // By then there is a leader that counts the time of leases.
        let settled = self.evidence.healed_at.plus_nanos(limit_ns);
        let refreshes = life.renewals.iter().chain([&grant]).map(|call| call.end);
        let perhaps = life.lost_renewals.iter().map(|call| call.end.plus_nanos(limit_ns));
        let refreshed = refreshes.chain(perhaps).fold(settled, SimTime::max);
        let slow = self.evidence.clock_losses.iter().filter(|loss| refreshed <= loss.to);
        let ttl_ns = life.ttl_ns(-(slow.map(|loss| loss.rate_ppm).max().unwrap_or(0) as i64));
        let due = refreshed.plus_nanos(ttl_ns).plus_nanos(limit_ns);
        let mut shown = life.intervals.iter().flat_map(|&(from, to)| reads.range(from..to));
        if let Some((_, read)) = shown.find(|(_, read)| read.start > due) {
            let (lease, read) = (life.lease, read.describe());
            return Err(format!("lease {lease} should have ended by {due}, and its keys are there: {read}"));
        }
        let told = life.times_to_live.iter().find(|(call, ttl)| *ttl > 0 && call.start > due);
        match told {
            Some((call, _)) => {
                Err(format!("lease {} should have ended by {due}, and is there: {}", life.lease, call.describe()))
            }
            None => Ok(()),
        }
    }
}

fn header(response: &LeaseResponse) -> Option<&pb::ResponseHeader> {
    match response {
        LeaseResponse::Grant(response) => response.header.as_ref(),
        LeaseResponse::KeepAlive(response) => response.header.as_ref(),
        LeaseResponse::Revoke(response) => response.header.as_ref(),
        LeaseResponse::TimeToLive(response) => response.header.as_ref(),
        LeaseResponse::Leases(response) => response.header.as_ref(),
    }
}
