//! Keeps the lease of this proxy's lease keys alive, and watches for other proxies that want to write its keys.
//!
//! The lease and the watch begin and end together. Without the watch, this proxy would miss the requests of other
//! proxies, and they would have to wait until the lease expires.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_client::WatchStream;
use quorate_http_server::Method;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, RangeRequest, RangeResponse, WatchCreateRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;
use quorate_runtime::select;
use tonic::{Code, Status};

use super::{Leasing, REVOKE};
use crate::grpc::call::{Caller, Repeats};
use crate::grpc::state::Proxy;

/// The time to live of the lease in seconds, as in etcd. If a proxy dies, others wait this long before they write its
/// keys.
const TTL_SECS: i64 = 60;

/// How often the proxy checks whether authentication was switched on or off.
const USERS_INTERVAL: Duration = Duration::from_secs(1);

/// The pause before a failed step is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// How long the lease is certain to live, counted from the sending of a grant or renewal. This is less than the TTL,
/// because clocks may run at slightly different rates.
fn certain(ttl_secs: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl_secs).unwrap_or(0)) * 9 / 10
}

/// Holds a lease for as long as the proxy runs and authentication is off.
pub async fn keep(proxy: Arc<Proxy>, leasing: Arc<Leasing>) {
    loop {
        if refuses_strangers(&proxy).await {
            tracing::info!("the members ask for a login, so the proxy owns no keys");
            while refuses_strangers(&proxy).await {
                proxy.upstream.rt.sleep(USERS_INTERVAL).await;
            }
        }
        match run(&proxy, &leasing).await {
            Ok(()) => tracing::info!("the lease of the proxy's keys has ended"),
            Err(error) => tracing::warn!(%error, "cannot keep a lease for the proxy's keys; trying again"),
        }
        end(&proxy, &leasing).await;
        proxy.upstream.rt.sleep(RETRY_PAUSE).await;
    }
}

/// True if the members serve only clients with a login. Then the proxy must not serve clients without a login by
/// itself.
async fn refuses_strangers(proxy: &Proxy) -> bool {
    let range = RangeRequest { key: Bytes::from_static(&[0]), serializable: true, ..RangeRequest::default() };
    let asked = proxy.upstream.ask_for(Method::Range, &Caller::default(), &range, Repeats::Yes).await;
    let refusals = [Code::InvalidArgument, Code::PermissionDenied, Code::Unauthenticated];
    asked.map(|_: RangeResponse| ()).is_err_and(|error| refusals.contains(&error.code()))
}

/// Gives up all keys and revokes the lease, so that other proxies need not wait for it to expire.
pub async fn end(proxy: &Proxy, leasing: &Leasing) {
    let Some(id) = leasing.owned().end() else { return };
    let revoke = LeaseRevokeRequest { id };
    let revoked = proxy.upstream.ask_for(Method::LeaseRevoke, &Caller::default(), &revoke, Repeats::Yes).await;
    if let Err(error) = revoked.map(|_: LeaseRevokeResponse| ()) {
        tracing::debug!(%error, "failed to revoke the lease of the proxy's keys; it will expire");
    }
}

/// Runs until the lease has ended, the watch cannot go on, or authentication is switched on.
async fn run(proxy: &Arc<Proxy>, leasing: &Arc<Leasing>) -> Result<(), Status> {
    let (rt, nobody) = (&proxy.upstream.rt, Caller::default());
    let sent_at = rt.mono_now();
    let grant = LeaseGrantRequest { ttl: TTL_SECS, id: 0 };
    let granted: LeaseGrantResponse = proxy.upstream.ask_for(Method::LeaseGrant, &nobody, &grant, Repeats::No).await?;
    let revision = granted.header.unwrap_or_default().revision;
    leasing.owned().begin(granted.id, sent_at + certain(granted.ttl));
    select! {
        biased;
        ended = renew(proxy, leasing, granted.id, granted.ttl) => ended,
        ended = follow(proxy, leasing, granted.id, revision + 1) => ended,
        () = users(proxy) => Ok(()),
    }
}

/// Returns once authentication is switched on.
async fn users(proxy: &Proxy) {
    while !refuses_strangers(proxy).await {
        proxy.upstream.rt.sleep(USERS_INTERVAL).await;
    }
}

async fn renew(proxy: &Proxy, leasing: &Leasing, id: i64, ttl_secs: i64) -> Result<(), Status> {
    let (rt, nobody) = (&proxy.upstream.rt, Caller::default());
    loop {
        rt.sleep(certain(ttl_secs) / 4).await;
        let sent_at = rt.mono_now();
        let request = LeaseKeepAliveRequest { id };
        let renewed = proxy.upstream.ask_for(Method::LeaseKeepAlive, &nobody, &request, Repeats::Yes).await;
        match renewed {
            Ok(LeaseKeepAliveResponse { ttl, .. }) if ttl <= 0 => return Ok(()),
            Ok(LeaseKeepAliveResponse { ttl, .. }) => leasing.owned().renewed(sent_at + certain(ttl)),
            Err(error) if leasing.owned().lease(rt.mono_now()).is_none() => return Err(error),
            Err(error) => tracing::debug!(%error, "failed to renew the lease of the proxy's keys"),
        }
    }
}

/// Watches all lease keys from `revision` on.
async fn follow(proxy: &Arc<Proxy>, leasing: &Arc<Leasing>, lease: i64, mut revision: i64) -> Result<(), Status> {
    loop {
        let connection = proxy.upstream.connection(&Caller::default()).await?;
        let (mut key, mut range_end) = (Bytes::new(), Bytes::from_static(&[0]));
        leasing.names.wrap(&mut key);
        leasing.names.wrap_end(&mut range_end);
        proxy.namespace.wrap(&mut key);
        proxy.namespace.wrap_end(&mut range_end);
        let create = WatchCreateRequest { key, range_end, start_revision: revision, ..Default::default() };
        let mut watch = WatchStream::with_watch(&connection, true, create).await?;
        // If a member fails or loses its leader, the watch continues at another member.
        while let Ok(Some(response)) = watch.next().await {
            if response.canceled {
                return Err(Status::aborted(format!("the watch was cancelled: {}", response.cancel_reason)));
            }
            for event in response.events {
                let is_put = event.r#type == EventType::Put as i32;
                let Ok(row) = KeyValue::decode(event.kv) else { continue };
                revision = row.mod_revision + 1;
                let Some(key) = proxy.namespace.unwrap(&row.key).and_then(|key| leasing.names.unwrap(&key)) else {
                    continue;
                };
                if !is_put {
                    leasing.owned().forget(&key, row.mod_revision);
                } else if row.value == REVOKE && row.lease == lease {
                    leasing.owned().revoked(key.clone(), row.mod_revision, proxy.upstream.rt.mono_now());
                    proxy.release(leasing, key, row.create_revision);
                }
            }
            leasing.news.notify_waiters();
        }
        proxy.upstream.rt.sleep(RETRY_PAUSE).await;
    }
}
