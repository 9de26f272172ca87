//! Makes and registers a metric in one step, for the other files of `metrics`.

use prometheus::core::Collector;
use prometheus::{Histogram, HistogramOpts, Registry};

/// Registers `made`. Names and help texts are constants, and each name is used once: a refusal is a bug of the caller.
pub fn register<C: Collector + Clone + 'static>(registry: &Registry, made: prometheus::Result<C>) -> C {
    let collector = made.expect("a valid name");
    registry.register(Box::new(collector.clone())).expect("a name used once");
    collector
}

/// Makes and registers a histogram with `count` buckets. The first bucket's upper bound is `first`, and each further
/// bound is twice the previous bound.
pub fn histogram(registry: &Registry, name: &str, help: &str, (first, count): (f64, usize)) -> Histogram {
    let buckets = prometheus::exponential_buckets(first, 2.0, count).expect("valid buckets");
    register(registry, Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets)))
}
