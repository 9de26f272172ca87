//! Passes renewals on to the leader, as many in one request as have gathered. One round trip for each would be too slow
//! for a distant follower with many leases.
//!
//! Request and response are etcd's, with one more field. etcd skips it, and renews only the first
//! lease. So a leader gets several at once only after it has responded with that field.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use quorate_runtime::sync::oneshot;
use quorate_runtime::{clock, mark, select, tunable};
use quorate_types::{Error, LeaseId, MemberId};

use super::connections::Turn;
use super::{LeaderClient, LeaseHandler};

/// The path at which the leader renews leases.
const RENEW: &str = "/leases";

/// The most leases in one request.
const AT_ONCE_MAX: usize = 1024;

/// In a list of times to live: there is no such lease; the lease was not renewed, but another try may help.
const NOT_FOUND: i64 = 0;
const TRY_AGAIN: i64 = -1;

/// A `LeaseKeepAliveRequest` for the first lease, and the list of all.
#[derive(Message)]
struct Question {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(sfixed64, repeated, tag = "1000")]
    ids: Vec<i64>,
}

/// A `LeaseKeepAliveResponse`, and the time to live of each lease of the question.
#[derive(Message)]
struct Renewed {
    #[prost(int64, tag = "2")]
    id: i64,
    #[prost(int64, tag = "3")]
    ttl: i64,
    #[prost(sint64, repeated, tag = "1000")]
    ttls: Vec<i64>,
}

/// The renewals that wait for a request to the leader.
#[derive(Default)]
pub struct Renewals {
    waiting: VecDeque<(LeaseId, oneshot::Sender<Result<i64, Error>>)>,
    /// The leader that is known to renew several leases at once.
    takes_many: Option<MemberId>,
}

impl LeaderClient {
    /// Asks the leader to renew a lease, and returns the lease's time to live in seconds. `None` if there was no usable
    /// response: then another try may help.
    pub(super) async fn ask_to_renew(&self, id: LeaseId, limit: Duration) -> Option<Result<i64, Error>> {
        let (reply, mut response) = oneshot::channel();
        lock(&self.renewals).waiting.push_back((id, reply));
        // A caller sends whatever waits, until it has its own response or nothing waits.
        let responded = async {
            // The other renewals of this caller's stream join first.
            self.rt.yield_now().await;
            while !lock(&self.renewals).waiting.is_empty() {
                select! {
                    biased;
                    response = &mut response => return response,
                    turn = self.connections.turn() => Box::pin(self.send_waiting(turn)).await,
                };
            }
            response.await
        };
        clock::timeout(&*self.rt, limit, responded).await.ok()?.ok()
    }

    /// Sends one request. The callers of renewals that get no response see their channel close.
    async fn send_waiting(&self, turn: Turn<'_>) -> Option<()> {
        let leader = self.status.leader();
        let (ids, replies): (Vec<_>, Vec<_>) = {
            let mut renewals = lock(&self.renewals);
            let takes_many = renewals.takes_many == leader;
            let count = if takes_many { tunable!("renewals-in-a-request", AT_ONCE_MAX, 2..=1024) } else { 1 };
            let waiting = std::iter::from_fn(|| renewals.waiting.pop_front());
            waiting.filter(|(_, reply)| !reply.is_closed()).take(count).map(|(id, reply)| (id.0, reply)).unzip()
        };
        let question = Question { id: *ids.first()?, ids };
        let ttls = match self.ask_leader(&turn, leader?, RENEW, question.encode_to_vec().into()).await? {
            Ok(body) => {
                let response = Renewed::decode(body).ok()?;
                lock(&self.renewals).takes_many = leader.filter(|_| !response.ttls.is_empty());
                if response.ttls.is_empty() { vec![response.ttl] } else { response.ttls }
            }
            Err(_not_found) => vec![NOT_FOUND],
        };
        for (reply, ttl) in replies.into_iter().zip(ttls).filter(|(_, ttl)| *ttl != TRY_AGAIN) {
            // The caller may have gone away.
            let _ = reply.send(if ttl == NOT_FOUND { Err(Error::LeaseNotFound) } else { Ok(ttl) });
        }
        Some(())
    }
}

impl LeaseHandler {
    /// See [`Member::renew_for_peer`](crate::Member::renew_for_peer).
    pub async fn renew_for_peer(&self, body: Bytes, limit: Duration) -> Option<Result<Vec<u8>, Error>> {
        let Question { id, ids } = Question::decode(body).ok().filter(|question| question.ids.len() <= AT_ONCE_MAX)?;
        let ttls = if ids.len() <= 1 {
            self.renew_here(LeaseId(id), limit).await.map(|ttl| vec![ttl])
        } else {
            mark!("renewals_passed_on_together");
            // A lease that waits for its revocation must not hold up the response for the others.
            let renew = async |id| match clock::timeout(&*self.rt, limit, self.renew_here(LeaseId(id), limit)).await {
                Ok(Ok(ttl)) => ttl,
                Ok(Err(Error::LeaseNotFound)) => NOT_FOUND,
                Ok(Err(_)) | Err(_) => TRY_AGAIN,
            };
            Ok(join_all(ids.iter().copied().map(renew)).await)
        };
        let wrap = |ttls: Vec<i64>| Renewed { id, ttl: ttls[0], ttls: if ids.is_empty() { Vec::new() } else { ttls } };
        Some(ttls.map(|ttls| wrap(ttls).encode_to_vec()))
    }
}

fn lock(renewals: &Mutex<Renewals>) -> MutexGuard<'_, Renewals> {
    renewals.lock().unwrap_or_else(PoisonError::into_inner)
}
