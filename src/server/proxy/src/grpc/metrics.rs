//! The metrics of the gRPC proxy, with etcd's names.

use prometheus::{IntCounter, IntGauge, Registry};

/// The metrics. Clones share them.
#[derive(Clone)]
pub struct Metrics {
    /// The number of client watches that share a watch at a member, not counting the first client watch of each.
    pub watchers_coalescing: IntGauge,
    /// Counts shared responses: each member response with events adds the number of its readers, minus one.
    pub events_coalescing: IntCounter,
    pub cache_keys: IntGauge,
    pub cache_hits: IntGauge,
    pub cache_misses: IntGauge,
}

impl Metrics {
    /// Creates the metrics, and adds them to `registry`.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let gauge = |name: &str, help: &str| -> prometheus::Result<IntGauge> {
            let gauge = IntGauge::new(format!("etcd_grpc_proxy_{name}"), help)?;
            registry.register(Box::new(gauge.clone()))?;
            Ok(gauge)
        };
        let events = IntCounter::new("etcd_grpc_proxy_events_coalescing_total", "Total number of events coalescing")?;
        registry.register(Box::new(events.clone()))?;
        Ok(Self {
            watchers_coalescing: gauge("watchers_coalescing_total", "Total number of current watchers coalescing")?,
            events_coalescing: events,
            cache_keys: gauge("cache_keys_total", "Total number of keys/ranges cached")?,
            cache_hits: gauge("cache_hits_total", "Total number of cache hits")?,
            cache_misses: gauge("cache_misses_total", "Total number of cache misses")?,
        })
    }
}
