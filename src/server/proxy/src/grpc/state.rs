//! The state that the handlers of the gRPC proxy share, and the operator's options.
//!
//! The handlers are its methods.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use prometheus::Registry;
use quorate_runtime::Rt;
use quorate_types::Error;
use tonic::{Code, Status};

use super::cache::Cache;
use super::call::Upstream;
use super::identity::Identities;
use super::leasing::Leasing;
use super::metrics::Metrics;
use super::namespace::Namespace;
use super::renewals::Renewals;
use super::revision::NewestRevision;
use super::watch::FeedHub;
use crate::members::Members;

/// The operator's options.
#[derive(Clone, Debug)]
pub struct ProxyOptions {
    /// The prefix of all keys (`--namespace`).
    pub namespace: String,
    /// The address that clients find in the list of members (`--advertise-client-url`). If it is empty, clients get the
    /// real list of members.
    pub advertised: String,
    /// The name of this machine, for the list of members.
    pub host_name: String,
    /// The key prefix below which proxies register, and the TTL of a registration in seconds (`--resolver-prefix`,
    /// `--resolver-ttl`).
    pub registry: Option<(String, i64)>,
    /// The largest request that is sent to a member (`--max-send-bytes`).
    pub request_bytes_max: usize,
    /// The largest response that is accepted from a member (`--max-recv-bytes`).
    pub response_bytes_max: usize,
    /// Whether serializable reads never return an older state than an earlier read
    /// (`--experimental-serializable-ordering`).
    pub keeps_order: bool,
    /// How often the endpoints are read from the cluster (`--endpoints-auto-sync-interval`).
    pub sync_interval: Option<Duration>,
}

/// A gRPC proxy: the state that its handlers share.
pub struct Proxy {
    pub(super) upstream: Upstream,
    pub(super) namespace: Namespace,
    pub(super) cache: Mutex<Cache>,
    pub(super) revision: Arc<NewestRevision>,
    pub(super) keeps_order: bool,
    pub(super) identities: Identities,
    pub(super) renewals: Renewals,
    pub(super) watches: Arc<FeedHub>,
    /// Set if the proxy may own keys.
    pub(super) leasing: OnceLock<Arc<Leasing>>,
    pub(super) options: ProxyOptions,
    pub(super) metrics: Metrics,
    pub(super) registries: Vec<Registry>,
}

impl Proxy {
    /// A proxy for `members`. `/proxy/metrics` also has the metrics of `registries`.
    ///
    /// # Errors
    /// If two metrics have the same name.
    pub fn new(
        rt: &Rt,
        members: Arc<Members>,
        options: ProxyOptions,
        mut registries: Vec<Registry>,
    ) -> prometheus::Result<Arc<Self>> {
        let own = Registry::new();
        let metrics = Metrics::register(&own)?;
        registries.push(own);
        let namespace = Namespace::new(&options.namespace);
        let (request_bytes_max, response_bytes_max) = (options.request_bytes_max, options.response_bytes_max);
        let upstream = Upstream { rt: rt.clone(), members, request_bytes_max, response_bytes_max };
        let revision = Arc::<NewestRevision>::default();
        let watches = FeedHub::new(upstream.clone(), namespace.clone(), Arc::clone(&revision), metrics.clone());
        Ok(Arc::new(Self {
            upstream,
            namespace,
            cache: Mutex::default(),
            revision,
            keeps_order: options.keeps_order,
            identities: Identities::default(),
            renewals: Renewals::default(),
            watches,
            leasing: OnceLock::new(),
            options,
            metrics,
            registries,
        }))
    }

    /// The newest revision that clients may have seen.
    pub(super) fn newest_revision(&self) -> i64 {
        self.revision.get(self.upstream.rt.mono_now())
    }
}

/// The gRPC status for an error of etcd.
pub fn status(error: Error) -> Status {
    Status::new(Code::from_i32(error.code() as i32), error.message())
}
