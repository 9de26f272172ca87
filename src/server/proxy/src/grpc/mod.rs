//! A proxy for gRPC that takes load off the members (`quorate grpc-proxy start`).
//!
//! The modules that handle calls:
//!
//! - `service` finds the handler of a call. Calls without a handler go to a member unchanged (`call`).
//! - `kv` reads and writes keys, with a `cache` for serializable reads.
//! - `watch` lets the watches of many clients share one watch at a member.
//! - `leasing` lets the proxy own keys, so that it can serve linearizable reads by itself.
//! - `lease` has the Lease service, and `renewals` lets many clients share one renewal.
//! - `cluster` shows the proxies in place of the members, and `registration` makes this proxy known to the others.
//! - `concurrency` has locks and elections, for a proxy with a `namespace`.
//! - `pages` has the pages for health and metrics.
//! - `message_log` logs all messages, if the operator wants that.
//!
//! `endpoint_sync` reads the endpoints from the cluster.
//!
//! The proxy forwards the client's token with each call, so the members know the user and check all permissions. Only
//! calls of the same user share a watch or a renewal (`identity`).

mod cache;
mod call;
mod cluster;
mod concurrency;
mod endpoint_sync;
mod http_response;
mod identity;
mod kv;
mod lease;
mod leasing;
mod message_log;
mod metrics;
mod namespace;
mod pages;
mod registration;
mod renewals;
mod revision;
mod service;
mod state;
mod watch;

use std::sync::Arc;

use prometheus::Registry;
use quorate_runtime::Rt;

use crate::members::Members;
pub use leasing::begin as begin_leasing;
pub use service::{ProxyService, Traffic};
pub use state::{Proxy, ProxyOptions};

/// Starts a proxy for `members`. `/proxy/metrics` also has the metrics of `registries`.
///
/// # Errors
/// If two metrics have the same name.
pub fn start(
    rt: &Rt,
    members: Arc<Members>,
    options: ProxyOptions,
    registries: Vec<Registry>,
) -> prometheus::Result<Arc<Proxy>> {
    let proxy = Proxy::new(rt, members, options, registries)?;
    registration::begin(&proxy);
    endpoint_sync::begin(&proxy);
    Ok(proxy)
}
