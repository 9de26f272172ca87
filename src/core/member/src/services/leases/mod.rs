//! Counts the time of leases, renews them, and revokes those that have ended.
//!
//! The store knows which leases exist. Only the leader counts their time. When it finds that a lease has ended, it puts
//! a revocation into the log.
//!
//! 1. *Counting.* A member begins to count (`count`) when it has applied an entry of the term in which it leads. Every
//!    lease then gets its whole time again, or the time that a checkpoint has left, and an election timeout in
//!    addition. The leader uses its monotonic clock.
//! 2. *Renewing.* A lease's time runs from the moment at which its grant is applied, or from its last renewal (etcd's
//!    `FastLeaseKeepAlive`). Before the leader renews a lease, it asks a quorum whether it still leads. So no later
//!    leader has begun to count before the renewal, and each later leader gives the lease at least the time that its
//!    holder was told.
//! 3. *Ending.* The leader asks a quorum again, and then revokes ended leases by entries of the log (`expiry`). Until
//!    such an entry is applied, the lease exists and cannot be renewed. A renewal in that time waits for the
//!    revocation, and then reports that the lease is gone.
//! 4. *Checkpoints.* Each new leader gives leases their whole time again, unless the old one has transferred leadership
//!    (`hand_over`). So a lease without a holder could live for ever if leaders fail often. To prevent that, the leader
//!    can write the time that each lease has left to the log,
//!    as a checkpoint. Before it renews a lease with a checkpoint, it writes to the log that the lease has its whole
//!    time again.
//! 5. *Only in its own term.* Revocations and checkpoints enter the log only while the leader that decided on them
//!    leads in the same term. Otherwise a later leader might have renewed the lease meanwhile. And they are
//!    dropped if the id has been granted to another lease (`ahead`).
//! 6. *Other members* pass renewals and questions on to the leader's peer port (`forward`).
//!
//! Source: etcd `server/lease/lessor.go`, `server/etcdserver/v3_server.go` (`LeaseRenew`, `LeaseTimeToLive`).

mod connections;
mod count;
mod expiry;
mod forward;
mod hand_over;
mod lessor;
mod renewals;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus::IntCounter;
use quorate_proto::etcdserverpb::LeaseCheckpoint;
use quorate_runtime::clock;
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_runtime::{Rt, bug, mark, pin, select};
use quorate_store::StoreReader;
use quorate_types::{Error, LeaseId, Term};

use crate::calls::linearizer::Linearizer;
use crate::calls::proposer::Proposer;
use crate::config::MemberConfig;
use crate::shared::messages::ApplyCommand;
use crate::status::PublishedStatus;
use crate::status::ahead::LeaseDecision;
use count::{CheckpointNumber, Renewal};
use expiry::propose_checkpoints;

pub use connections::LeaderConnections;
pub use expiry::LeaseRevoker;
pub use forward::{LeaderClient, LeaseRefusal};
pub use hand_over::HAND_OVER_PATH;
pub use lessor::{LeaseChange, Lessor, now};

/// How many leases a listing looks up in the count at once.
const LEASES_PER_LOCK: usize = 1024;

/// The time that a lease has left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// The time for which the lease was granted, in seconds.
    pub granted_secs: i64,
    /// Whole seconds until the lease ends; 0 if it has ended.
    pub left_secs: i64,
    /// The keys that are attached to the lease, in byte order. Empty if they were not asked for.
    pub keys: Vec<Bytes>,
}

/// Renews leases and tells the time that they have left. If this member does not lead, it asks the leader.
/// [`Member`](crate::Member) passes its calls about leases on to this type.
pub struct LeaseHandler {
    pub rt: Rt,
    pub config: Arc<MemberConfig>,
    pub lessor: Arc<Lessor>,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub linearizer: Arc<Linearizer>,
    pub proposer: Arc<Proposer>,
    pub apply_commands: mpsc::UnboundedSender<ApplyCommand>,
    pub leader: LeaderClient,
    /// Counts renewals that this member made as the leader.
    pub renewed: IntCounter,
}

impl LeaseHandler {
    /// Gives a lease its whole time again, and returns that time in seconds. If this member does not lead, it asks the
    /// leader to do so.
    ///
    /// # Errors
    /// See [`Member::renew_lease`](crate::Member::renew_lease).
    pub async fn renew(&self, id: LeaseId) -> Result<i64, Error> {
        let here = || self.renew_here(id, self.config.request_timeout());
        self.leader.at_leader(here, |limit| self.leader.ask_to_renew(id, limit)).await
    }

    /// Tells the time that a lease has left. If this member does not lead, it asks the leader.
    ///
    /// # Errors
    /// See [`Member::lease_time_to_live`](crate::Member::lease_time_to_live).
    pub async fn time_to_live(&self, id: LeaseId, with_keys: bool) -> Result<TimeToLive, Error> {
        let limit = self.config.request_timeout();
        let here = || self.time_to_live_here(id, with_keys, limit);
        let asked = self.leader.at_leader(here, |limit| self.leader.ask_time_to_live(id, with_keys, limit)).await;
        asked.map_err(|error| if error == Error::NotPrimary { Error::LeaderChanged } else { error })
    }

    /// Makes an id that no lease has.
    pub fn new_id(&self) -> LeaseId {
        LeaseId((self.proposer.request_ids.next() & (u64::MAX >> 1)).cast_signed())
    }

    /// All leases that exist, as far as this member knows. If this member counts their time, they are sorted by their
    /// end, the earliest first; otherwise by their ids.
    pub fn ids(&self) -> Vec<LeaseId> {
        let leases = self.reader.view().leases();
        let mut ordered = Vec::with_capacity(leases.len());
        // The apply loop needs the lock after each batch, so it is held only briefly.
        for some in leases.chunks(LEASES_PER_LOCK) {
            let count = self.lessor.lock();
            ordered.extend(some.iter().map(|(id, _)| (count.ends_at(*id), *id)));
        }
        ordered.sort_unstable();
        ordered.into_iter().map(|(_, id)| id).collect()
    }

    /// Renews a lease if this member leads.
    ///
    /// The quorum has `limit` to respond. If a revocation of the lease waits to be applied, this member then has
    /// `limit` to apply what was committed. It has at most [`LeaseRefusal::LIMIT`] if the renewal did not count at once
    /// ([`MemberConfig::renewals_count_at_once`]), for example because the member knows of no such lease.
    ///
    /// # Errors
    /// `NotPrimary` if this member does not lead; otherwise as [`LeaseHandler::renew`].
    pub(crate) async fn renew_here(&self, id: LeaseId, limit: Duration) -> Result<i64, Error> {
        let mut renewed = None;
        let once_confirmed = || {
            // Looked up first: once a revocation is no longer listed, the count has followed it.
            let may_be_revoked = self.status.revocations.may_wait_for(id);
            let Some(ttl_secs) = self.count_renewal(id) else { return Some(limit.min(LeaseRefusal::LIMIT)) };
            renewed = Some(ttl_secs).filter(|_| !may_be_revoked);
            may_be_revoked.then_some(limit)
        };
        self.confirm_lead(limit, once_confirmed).await?;
        if let Some(ttl_secs) = renewed {
            self.renewed.inc();
            return Ok(ttl_secs);
        }
        let deadline = self.rt.mono_now() + self.config.request_timeout();
        let mut news = self.lessor.news.subscribe();
        loop {
            news.mark_unchanged();
            let Some(term) = self.lessor.counts_in(&self.status) else { return Err(Error::NotPrimary) };
            // The count may have ended since the line above.
            let renewal = self.lessor.lock_in(term).ok_or(Error::NotPrimary)?.renew(id, now(&self.rt));
            match renewal {
                Renewal::Unknown => return Err(Error::LeaseNotFound),
                Renewal::Ended => mark!("renewal_waits_for_the_end"),
                Renewal::Checkpointing => {}
                Renewal::Checkpointed(number) => {
                    self.take_checkpoint_back(term, id, number).await?;
                    continue;
                }
                Renewal::Renewed(ttl_secs) => {
                    self.renewed.inc();
                    return Ok(ttl_secs);
                }
            }
            let left = deadline.max(self.rt.mono_now()) - self.rt.mono_now();
            // The lease has ended and waits for its revocation, or a checkpoint of it is being written. `news` tells
            // when that is done, and when this member no longer leads.
            if clock::timeout(&*self.rt, left, news.changed()).await.is_err() {
                return Err(Error::Timeout);
            }
        }
    }

    /// Tells the time that a lease has left, if this member leads.
    ///
    /// # Errors
    /// `NotPrimary` if this member does not lead; otherwise as [`LeaseHandler::time_to_live`].
    pub(crate) async fn time_to_live_here(
        &self,
        id: LeaseId,
        with_keys: bool,
        limit: Duration,
    ) -> Result<TimeToLive, Error> {
        self.confirm_lead(limit, || Some(limit.min(LeaseRefusal::LIMIT))).await?;
        let keys = if with_keys { self.keys_on(id).await? } else { Vec::new() };
        if self.lessor.counts_in(&self.status).is_none() {
            return Err(Error::NotPrimary);
        }
        let left = self.lessor.lock().left(id, now(&self.rt));
        let (granted_secs, left) = left.ok_or(Error::LeaseNotFound)?;
        Ok(TimeToLive { granted_secs, left_secs: i64::try_from(left.as_secs()).unwrap_or(i64::MAX), keys })
    }

    /// Renews a lease before this member has applied everything committed. Called as soon as a quorum has confirmed the
    /// lead, so that the lease of a living holder does not end while this member is behind with applying. Returns
    /// its time to live; `None` if this member knows of no such lease that can be renewed now.
    fn count_renewal(&self, id: LeaseId) -> Option<i64> {
        let term = self.lessor.counts_in(&self.status).filter(|_| self.config.renewals_count_at_once)?;
        let Renewal::Renewed(ttl_secs) = self.lessor.lock_in(term)?.renew(id, now(&self.rt)) else { return None };
        mark!("renewal_counted_before_applied");
        Some(ttl_secs)
    }

    /// Waits until a quorum has confirmed that this member leads, for at most `limit`. Then calls `confirmed`, and
    /// waits for at most the returned time, if there is one, until this member has applied everything that was committed before.
    ///
    /// # Errors
    /// `NotPrimary`, `TimeoutWaitAppliedIndex`, `Stopped`.
    async fn confirm_lead(&self, limit: Duration, confirmed: impl FnOnce() -> Option<Duration>) -> Result<(), Error> {
        let rt = &*self.rt;
        if self.status.leads_in().is_none() {
            return Err(Error::NotPrimary);
        }
        if bug!("lease-renewed-without-quorum") {
            return Ok(());
        }
        let (tell, told) = oneshot::channel();
        let applied = self.linearizer.linearize_confirming(Some(tell));
        pin!(applied);
        let response = select! {
            biased;
            Ok(()) = told => {
                let Some(limit) = confirmed() else { return Ok(()) };
                let response = clock::timeout(rt, limit, applied).await.unwrap_or(Err(Error::Timeout));
                return response.map_err(|error| if error == Error::Timeout { Error::TimeoutWaitAppliedIndex } else { error });
            }
            response = clock::timeout(rt, limit, applied.as_mut()) => response.unwrap_or(Err(Error::Timeout)),
        };
        response.map_err(|error| match error {
            Error::Timeout | Error::LeaderChanged => Error::NotPrimary,
            error => error,
        })
    }

    async fn keys_on(&self, id: LeaseId) -> Result<Vec<Bytes>, Error> {
        let (reply, response) = oneshot::channel();
        self.apply_commands.send(ApplyCommand::LeaseKeys { id, reply }).map_err(|_gone| Error::Stopped)?;
        response.await.map_err(|_gone| Error::Stopped)
    }

    /// Writes to the log that a lease has its whole time again. That must be in the log before the holder hears of its
    /// renewal; otherwise the next leader would give the lease only the time that the checkpoint has left.
    async fn take_checkpoint_back(&self, term: Term, id: LeaseId, number: CheckpointNumber) -> Result<(), Error> {
        mark!("checkpoint_taken_back");
        // The whole time is right for any lease with this id.
        let decision = LeaseDecision { term, applied: self.status.raft().applied, ids: Vec::new() };
        match propose_checkpoints(&self.proposer, decision, vec![LeaseCheckpoint { id: id.0, remaining_ttl: 0 }]).await
        {
            Ok(()) => {
                self.lessor.lock().checkpoint_taken_back(id, number, now(&self.rt));
                Ok(())
            }
            Err(Error::NotLeader) => Err(Error::NotPrimary),
            Err(error) => Err(error),
        }
    }
}
