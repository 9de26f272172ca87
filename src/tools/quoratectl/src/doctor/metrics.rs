//! Reads Prometheus' text format, as far as the metrics of etcd and Quorate use it.

use std::collections::BTreeMap;

/// The samples of one scrape, by the name of their metric.
#[derive(Clone, Debug, Default)]
pub struct Metrics(BTreeMap<String, Vec<Sample>>);

/// One series of a metric.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The text between the braces.
    labels: String,
    /// Its value, which is finite.
    pub value: f64,
}

impl Sample {
    /// The value of a label. It must not contain a comma.
    pub fn label(&self, name: &str) -> Option<&str> {
        let mut pairs = self.labels.split(',');
        pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix("=\"")?.strip_suffix('"'))
    }
}

impl Metrics {
    /// Reads a page. Lines that are no samples are skipped.
    pub fn parse(page: &str) -> Self {
        let mut metrics = Self::default();
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let Some(value) = value.parse().ok().filter(|value: &f64| value.is_finite()) else { continue };
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let labels = labels.trim_end_matches('}').to_owned();
            metrics.0.entry(name.to_owned()).or_default().push(Sample { labels, value });
        }
        metrics
    }

    /// All series of a metric.
    pub fn series(&self, name: &str) -> &[Sample] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// The value of a metric that has one series.
    pub fn value(&self, name: &str) -> Option<f64> {
        Some(self.series(name).first()?.value)
    }

    /// A label of a metric that has one series.
    pub fn label(&self, name: &str, label: &str) -> Option<&str> {
        self.series(name).first()?.label(label)
    }
}
