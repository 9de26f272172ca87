//! What `top` shows beside the load: how full the limited prefixes are, and how far the backup is behind. Both are read
//! from the member's metrics, so `top` and the dashboard agree.

use prometheus::Registry;
use prometheus::proto::Metric;
use quorate_types::usage::LimitedPrefix;
use serde::Serialize;

#[derive(Serialize)]
pub struct Standing {
    /// Missing without an archive, and on a member without a leader, which does not know of the newest changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    archive_lag_seconds: Option<f64>,
    limits: Vec<LimitedPrefix>,
}

impl Standing {
    pub fn of(registry: &Registry) -> Self {
        let families = registry.gather();
        let series = |name| families.iter().find(|it| it.name() == name).map_or(&[][..], |it| it.get_metric());
        let value = |metric: &Metric| metric.get_gauge().get_value();
        let has_leader = series("etcd_server_has_leader").iter().any(|metric| value(metric) > 0.0);
        fn prefix(metric: &Metric) -> &str {
            metric.get_label().first().map_or("", |label| label.value())
        }
        let limits = series("quorate_prefix_limit_bytes");
        let limited = |used: &Metric| {
            // The series are sorted by their labels.
            let limit = &limits[limits.binary_search_by_key(&prefix(used), prefix).ok()?];
            Some(LimitedPrefix {
                prefix: prefix(used).to_owned(),
                bytes: value(used) as u64,
                limit_bytes: value(limit) as u64,
            })
        };
        Self {
            archive_lag_seconds: series("quorate_archive_lag_seconds").first().map(value).filter(|_| has_leader),
            limits: series("quorate_prefix_bytes").iter().filter_map(limited).collect(),
        }
    }
}
