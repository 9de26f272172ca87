//! Lets clients share the renewals of a lease.
//!
//! Many clients may keep the same lease alive. A renewal also serves the clients of the same user that ask within a
//! second after it began. So a lease is renewed about once a second, however many clients it has.
//!
//! A client counts the TTL from the moment when it gets the response. So a client that gets a reused response is told a
//! TTL that is a second shorter. Responses with short TTLs are not reused.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Shared;
use prost::Message as _;
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use quorate_runtime::BoxFuture;
use quorate_runtime::clock::MonoTime;
use tonic::Status;

use super::call::{Caller, Repeats};
use super::identity::CallerIdentity;
use super::state::Proxy;

/// A renewal is shared for this long after it began.
const SHARED_FOR: Duration = Duration::from_secs(1);

/// A response is reused only if its TTL is at least this many seconds.
const TTL_SHARED_MIN: i64 = 10;

/// Old renewals are removed only when at least this many are stored.
const SWEEP_MIN: usize = 64;

type Renewal = Shared<BoxFuture<'static, Result<LeaseKeepAliveResponse, Status>>>;

/// The renewals of the last second.
#[derive(Default)]
pub struct Renewals(Mutex<RecentRenewals>);

#[derive(Default)]
struct RecentRenewals {
    renewals: BTreeMap<(i64, CallerIdentity), (MonoTime, Renewal)>,
    sweep_at: usize,
}

impl Renewals {
    /// Forgets the renewals of a lease that was revoked.
    pub fn forget(&self, id: i64) {
        self.known().renewals.retain(|(lease, _), _| *lease != id);
    }

    fn known(&self) -> MutexGuard<'_, RecentRenewals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_shared(began_at: MonoTime, renewal: &Renewal, now: MonoTime) -> bool {
    let has_time_left = match renewal.peek() {
        None => true,
        Some(handled) => handled.as_ref().is_ok_and(|response| response.ttl >= TTL_SHARED_MIN),
    };
    has_time_left && now.since(began_at) < SHARED_FOR
}

impl Proxy {
    /// Renews a lease, or takes the response to a recent renewal.
    pub async fn renew(self: Arc<Self>, caller: Caller, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let (renewal, was_served) = self.renewal(caller, id);
        let mut response = renewal.await?;
        response.ttl -= i64::from(was_served);
        Ok(response)
    }

    /// Returns a recent renewal of the lease or a new one, and whether it has its response already.
    fn renewal(self: &Arc<Self>, caller: Caller, id: i64) -> (Renewal, bool) {
        let (key, now) = ((id, self.identities.of(&caller)), self.upstream.rt.mono_now());
        let mut known = self.renewals.known();
        if let Some((began_at, renewal)) = known.renewals.get(&key)
            && is_shared(*began_at, renewal, now)
        {
            return (renewal.clone(), renewal.peek().is_some());
        }
        if known.renewals.len() >= known.sweep_at {
            known.renewals.retain(|_, (began_at, renewal)| is_shared(*began_at, renewal, now));
            known.sweep_at = SWEEP_MIN.max(2 * known.renewals.len());
        }
        let upstream = self.upstream.clone();
        let asking: BoxFuture<'static, _> = Box::pin(async move {
            let request = LeaseKeepAliveRequest { id }.encode_to_vec();
            let response = upstream.ask(Method::LeaseKeepAlive, &caller, request.into(), Repeats::Yes).await?;
            frame::decode(response.slice(PREFIX_BYTES..))
        });
        let renewal = asking.shared();
        known.renewals.insert(key, (now, renewal.clone()));
        (renewal, false)
    }
}
