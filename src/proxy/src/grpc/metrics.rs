//! The metrics of the gRPC proxy, with etcd's names. `kv` and the watch hub update them, and `pages` shows them.

use prometheus::{IntCounter, IntGauge, Registry};

/// The metrics. Clones share them.
#[derive(Clone)]
pub struct Metrics {
    /// Watches of clients that share a member's watch with an earlier one.
    pub watchers_coalescing: IntGauge,
    /// Responses with events that were shared: for each response of a member, all readers but the first.
    pub events_coalescing: IntCounter,
    pub cache_keys: IntGauge,
    pub cache_hits: IntGauge,
    pub cache_misses: IntGauge,
}

impl Metrics {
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
