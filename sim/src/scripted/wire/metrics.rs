//! Reads a member's metrics.

use std::collections::BTreeMap;

use crate::scripted::verdict::{Verdict, demand, same};

/// The page `/metrics`: the value of each series. A series is named as on the page, with its labels.
pub struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    /// Reads the page. Series with the value 0 and the buckets of histograms are left out.
    pub fn read(text: &str) -> Verdict<Self> {
        let is_kept = |line: &&str| !line.ends_with(" 0") && !line.starts_with('#') && !line.contains("_bucket{");
        let series = |line: &str| {
            let series = line.rsplit_once(' ').and_then(|(name, value)| Some((name.to_owned(), value.parse().ok()?)));
            series.ok_or_else(|| format!("this is no metric: {line}"))
        };
        text.lines().filter(is_kept).map(series).collect::<Verdict<_>>().map(Self)
    }

    fn get(&self, series: &str) -> f64 {
        self.0.get(series).copied().unwrap_or(0.0)
    }

    /// Fails unless `series` has this value.
    pub fn is(&self, series: &str, wanted: i64) -> Verdict {
        same(series, self.get(series), wanted as f64)
    }

    /// Fails unless each of these series is above 0.
    pub fn has(&self, series: &[&str]) -> Verdict {
        series.iter().try_for_each(|series| demand(self.get(series) > 0.0, &format!("{series} has counted nothing")))
    }
}
