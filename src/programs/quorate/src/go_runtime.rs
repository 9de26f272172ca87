//! Metrics of Go's runtime, with constant values.
//!
//! Quorate has no Go runtime, but dashboards for etcd query these names. The Go metrics for which this process has a
//! real value are in `process`.

use prometheus::core::{Collector, Desc};
use prometheus::proto::{Metric, MetricFamily, MetricType, Quantile, Summary};
use prometheus::{Counter, Gauge, Registry};

/// Gauges with their constant values.
const GAUGES: [(&str, f64); 19] = [
    // Go's defaults.
    ("go_gc_gogc_percent", 100.0),
    ("go_gc_gomemlimit_bytes", i64::MAX as f64),
    ("go_memstats_buck_hash_sys_bytes", 0.0),
    ("go_memstats_gc_sys_bytes", 0.0),
    ("go_memstats_heap_alloc_bytes", 0.0),
    ("go_memstats_heap_idle_bytes", 0.0),
    ("go_memstats_heap_inuse_bytes", 0.0),
    ("go_memstats_heap_objects", 0.0),
    ("go_memstats_heap_released_bytes", 0.0),
    ("go_memstats_heap_sys_bytes", 0.0),
    ("go_memstats_last_gc_time_seconds", 0.0),
    ("go_memstats_mcache_inuse_bytes", 0.0),
    ("go_memstats_mcache_sys_bytes", 0.0),
    ("go_memstats_mspan_inuse_bytes", 0.0),
    ("go_memstats_mspan_sys_bytes", 0.0),
    ("go_memstats_next_gc_bytes", 0.0),
    ("go_memstats_other_sys_bytes", 0.0),
    ("go_memstats_stack_inuse_bytes", 0.0),
    ("go_memstats_stack_sys_bytes", 0.0),
];

/// Counters that stay 0.
const COUNTERS: [&str; 3] = ["go_memstats_alloc_bytes_total", "go_memstats_frees_total", "go_memstats_mallocs_total"];

const HELP: &str = "A metric of Go's runtime, which Quorate does not have.";

/// Registers all metrics of this file.
pub fn register(registry: &Registry) -> prometheus::Result<()> {
    for (name, value) in GAUGES {
        let gauge = Gauge::new(name, HELP)?;
        gauge.set(value);
        registry.register(Box::new(gauge))?;
    }
    for name in COUNTERS {
        registry.register(Box::new(Counter::new(name, HELP)?))?;
    }
    registry.register(Box::new(GcPauses::new()?))
}

/// The summary of garbage collection pauses; always empty.
struct GcPauses(Desc);

impl GcPauses {
    const NAME: &str = "go_gc_duration_seconds";

    fn new() -> prometheus::Result<Self> {
        Desc::new(Self::NAME.to_owned(), HELP.to_owned(), Vec::new(), Default::default()).map(Self)
    }
}

impl Collector for GcPauses {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.0]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let quantile = |quantile| {
            let mut none = Quantile::default();
            none.set_quantile(quantile);
            none
        };
        let mut summary = Summary::default();
        summary.set_quantile([0.0, 0.25, 0.5, 0.75, 1.0].map(quantile).to_vec());
        let mut metric = Metric::default();
        metric.set_summary(summary);
        let mut family = MetricFamily::default();
        family.set_name(Self::NAME.to_owned());
        family.set_help(HELP.to_owned());
        family.set_field_type(MetricType::SUMMARY);
        family.set_metric(vec![metric]);
        vec![family]
    }
}
