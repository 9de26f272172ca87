//! Calls of the lease service. The leases outlive the exam; the exam `times` lets leases end.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_serve::Method;
use quorate_types::Error;
use serde_json::json;

use super::Session;
use super::accounts::Identity;
use crate::exams::verdict::{Verdict, demand, same};
use crate::exams::wire::{encoded, message, same_answer};
use crate::history::access::KeyRange;
use crate::history::lease::LeaseRequest;
use crate::preset::CLIENT;

const IDS: [i64; 3] = [-3, 1, 2];

/// The longest time to live that etcd grants.
const TTL_MAX_SECS: i64 = 9_000_000_000;

/// An exam is shorter than this.
const EXAM_SECS_MAX: i64 = 300;

impl Session {
    /// Draws the id of a lease, mostly of one that exists.
    pub(super) fn draw_lease(&mut self) -> i64 {
        let known: Vec<_> = self.leases.keys().copied().collect();
        if known.is_empty() || self.dice.percent(15) { *self.dice.pick(&IDS) } else { *self.dice.pick(&known) }
    }

    /// Checks the right to read the keys of a lease, or to write them.
    pub(super) fn check_attached(&self, who: &Identity, writes: bool, lease: i64) -> Result<(), Error> {
        let keys = self.keys.keys_of_lease(lease, self.keys.revision());
        let mut checked = keys.iter().filter(|_| self.accounts.check_root(who).is_err());
        checked.try_for_each(|key| self.accounts.check_keys(who, writes, &KeyRange::single(key)))
    }

    pub(super) async fn use_leases(&mut self) -> Verdict {
        let who = self.who().and_then(|who| self.accounts.check_login(&who).map(|()| who));
        let id = self.draw_lease();
        match self.dice.below(10) {
            drawn if drawn < 2 || self.leases.is_empty() && drawn < 7 => self.grant(who).await,
            0..4 => self.revoke(who, id).await,
            4..7 => self.time_to_live(who, id).await,
            7..9 => {
                let ttl = self.leases.get(&id).copied().unwrap_or(0);
                let wanted = who.and_then(|who| self.check_attached(&who, true, id)).map_err(Into::into);
                let wanted = wanted.map(|()| encoded(&pb::LeaseKeepAliveResponse { header: self.header(), id, ttl }));
                if wanted.is_ok() && ttl > 0 && self.bench.founders().len() == 1 {
                    self.examiner.ledger.add("etcd_debugging_lease_renewed_total", 1);
                }
                let mut call = self.examiner.begin(Method::LeaseKeepAlive, &json!({"ID": id})).await?;
                same_answer(Method::LeaseKeepAlive, call.more().await, wanted)
            }
            _ => {
                let wanted =
                    who.and_then(|who| self.leases.keys().try_for_each(|id| self.check_attached(&who, false, *id)));
                let answer = self.examiner.call::<pb::LeaseLeasesResponse>(Method::LeaseLeases, &json!({})).await;
                let listed = answer.map(|answer| {
                    let mut ids: Vec<_> = answer.leases.iter().map(|lease| lease.id).collect();
                    ids.sort_unstable();
                    (answer.header, ids)
                });
                let wanted = wanted.map(|()| (self.header(), self.leases.keys().copied().collect::<Vec<_>>()));
                same("the list of leases", listed, wanted.map_err(Into::into))
            }
        }
    }

    async fn grant(&mut self, who: Result<Identity, Error>) -> Verdict {
        let (id, ttl) =
            (*self.dice.pick(&IDS), *self.dice.pick(&[1000, 1000, 2000, 3000, TTL_MAX_SECS, TTL_MAX_SECS + 1]));
        let granted = who.and_then(|_| self.check_alarms(true)).and_then(|()| match ttl {
            ttl if ttl > TTL_MAX_SECS => Err(Error::LeaseTtlTooLarge),
            _ if self.leases.contains_key(&id) => Err(Error::LeaseExist),
            _ => Ok(encoded(&pb::LeaseGrantResponse { header: self.header(), id, ttl, ..Default::default() })),
        });
        if granted.is_ok() {
            self.leases.insert(id, ttl);
            self.keys.grant(id);
            self.bench.recorder.begin(CLIENT, LeaseRequest::Grant(pb::LeaseGrantRequest { id, ttl }));
            self.count_success("LeaseGrant");
            self.examiner.ledger.add("etcd_debugging_lease_granted_total", 1);
            self.examiner.ledger.add("etcd_debugging_lease_ttl_total_sum", ttl as usize);
        }
        let request = message(Method::LeaseGrant, &json!({"ID": id, "TTL": ttl}));
        self.examiner.expect(Method::LeaseGrant, request, granted.map_err(Into::into)).await
    }

    async fn revoke(&mut self, who: Result<Identity, Error>, id: i64) -> Verdict {
        let allowed = who.and_then(|who| self.check_alarms(false).and_then(|()| self.check_attached(&who, true, id)));
        let revoked = allowed.and_then(|()| self.leases.remove(&id).ok_or(Error::LeaseNotFound)).map(|_| {
            self.bench.recorder.begin(CLIENT, LeaseRequest::Revoke(pb::LeaseRevokeRequest { id }));
            let changes = self.keys.revoke(id);
            let deletes = changes.len();
            self.note(changes, 0, deletes);
            self.count_success("LeaseRevoke");
            self.examiner.ledger.add("etcd_debugging_lease_revoked_total", 1);
            encoded(&pb::LeaseRevokeResponse { header: self.header() })
        });
        let request = message(Method::LeaseRevoke, &json!({"ID": id}));
        self.examiner.expect(Method::LeaseRevoke, request, revoked.map_err(Into::into)).await?;
        self.check_events().await
    }

    async fn time_to_live(&mut self, who: Result<Identity, Error>, id: i64) -> Verdict {
        let shows_keys = self.dice.percent(60);
        let request = json!({"ID": id, "keys": shows_keys});
        if let Err(error) = who.and_then(|who| if shows_keys { self.check_attached(&who, false, id) } else { Ok(()) }) {
            return self.examiner.refuses(Method::LeaseTimeToLive, &request, error).await;
        }
        let mut answer: pb::LeaseTimeToLiveResponse = self.examiner.call(Method::LeaseTimeToLive, &request).await?;
        answer.keys.sort();
        let granted_ttl = self.leases.get(&id).copied().unwrap_or(0);
        // A new leader adds an election timeout.
        let left = if granted_ttl > 0 { granted_ttl - EXAM_SECS_MAX..=granted_ttl + 1 } else { -1..=-1 };
        demand(left.contains(&answer.ttl), &format!("the time to live should be in {left:?}: {answer:?}"))?;
        let keys: Vec<Bytes> =
            self.keys.keys_of_lease(id, self.keys.revision()).into_iter().filter(|_| shows_keys).collect();
        let wanted = pb::LeaseTimeToLiveResponse { header: self.header(), id, ttl: answer.ttl, granted_ttl, keys };
        same("the lease", answer, wanted)
    }
}
