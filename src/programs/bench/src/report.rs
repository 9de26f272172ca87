//! Results of the load generator: a table for people, JSON for programs.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Context as _;
use comfy_table::{CellAlignment, LineStyle, Table, TableStyle, presets};
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::process::Memory;

/// The note for a run in which [`is_generator_the_limit`] holds.
pub const GENERATOR_IS_THE_LIMIT: &str = "the generator is the limit";

/// True if a generator with `threads` threads kept them busy for at least 85 % of the time.
pub fn is_generator_the_limit(per_second: f64, cpu_us_per_op: f64, threads: usize) -> bool {
    per_second * cpu_us_per_op / 1e6 >= 0.85 * threads as f64
}

/// The result of one run of the load generator.
#[derive(Clone, Debug, Serialize)]
pub struct RunResult {
    /// The workload's name.
    pub workload: String,
    /// Highest number of operations in flight.
    pub clients: usize,
    /// Number of HTTP/2 connections.
    pub connections: usize,
    /// Requested operations per second in an open loop; `None` in a closed loop.
    pub rate_hz: Option<f64>,
    /// Length of the measurement in seconds.
    pub elapsed_secs: f64,
    /// Number of operations that succeeded. The workload `load` counts keys.
    pub operations: u64,
    /// Operations per second.
    pub per_second: f64,
    /// Latencies of the operations that succeeded; the workload `load` counts requests. In an open loop, latency begins
    /// when the operation was due.
    pub latency: LatencySummary,
    /// Number of refusals by the server, for each error text.
    pub refused: BTreeMap<String, u64>,
    /// Number of compare-and-puts that found a newer revision and started again.
    pub conflicts: u64,
    /// CPU time of this program per operation, in microseconds.
    pub generator_cpu_us_per_op: f64,
    /// True if the generator's threads were busy nearly all the time, so that the server might do more.
    pub is_generator_the_limit: bool,
    /// CPU time and memory of the server process; `None` if its pid was not given.
    pub server: Option<ServerUse>,
}

impl RunResult {
    /// The server's CPU time per operation, if the server was watched and an operation has succeeded.
    pub fn server_cpu_us_per_op(&self) -> Option<f64> {
        self.server.as_ref().filter(|_| self.operations > 0).map(|server| server.cpu_us_per_op)
    }

    /// The server's highest anonymous memory, or 0 if the server was not watched.
    pub fn server_memory_bytes(&self) -> u64 {
        self.server.as_ref().map_or(0, |server| server.memory.anonymous_peak_bytes)
    }
}

/// Latencies in microseconds.
#[derive(Clone, Debug, Serialize)]
pub struct LatencySummary {
    pub min_us: f64,
    pub mean_us: f64,
    pub p50_us: f64,
    pub p90_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    pub max_us: f64,
}

impl LatencySummary {
    /// Summarizes a histogram of nanoseconds. All values are 0 if it is empty.
    pub fn of(nanos: &Histogram<u64>) -> Self {
        let at = |quantile: f64| nanos.value_at_quantile(quantile) as f64 / 1e3;
        Self {
            min_us: nanos.min() as f64 / 1e3,
            mean_us: nanos.mean() / 1e3,
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: nanos.max() as f64 / 1e3,
        }
    }
}

/// CPU time and memory of the server process during the measurement.
#[derive(Clone, Debug, Serialize)]
pub struct ServerUse {
    /// CPU time per operation, in microseconds.
    pub cpu_us_per_op: f64,
    /// CPU time in seconds.
    pub cpu_secs: f64,
    /// Highest memory.
    #[serde(flatten)]
    pub memory: Memory,
}

/// Makes the table of one run.
pub fn table(run: &RunResult) -> String {
    let mut table = new_table();
    table.set_header([
        "workload",
        "ops/s",
        "p50 µs",
        "p90 µs",
        "p99 µs",
        "p99.9 µs",
        "max µs",
        "refused",
        "server CPU µs/op",
        "generator CPU µs/op",
        "anon peak MiB",
    ]);
    let name = run.workload.clone();
    let name = if run.is_generator_the_limit { format!("{name} ({GENERATOR_IS_THE_LIMIT})") } else { name };
    let latency = &run.latency;
    let server_use = |show: &dyn Fn(&ServerUse) -> String| run.server.as_ref().map(show).unwrap_or_default();
    table.add_row([
        name,
        format!("{:.0}", run.per_second),
        format!("{:.0}", latency.p50_us),
        format!("{:.0}", latency.p90_us),
        format!("{:.0}", latency.p99_us),
        format!("{:.0}", latency.p999_us),
        format!("{:.0}", latency.max_us),
        run.refused.values().sum::<u64>().to_string(),
        server_use(&|server| format!("{:.1}", server.cpu_us_per_op)),
        format!("{:.1}", run.generator_cpu_us_per_op),
        server_use(&|server| format!("{:.0}", mebibytes(server.memory.anonymous_peak_bytes))),
    ]);
    numbers_to_the_right(&mut table);
    table.to_string()
}

/// An empty table in the style of etcdctl's tables.
pub fn new_table() -> Table {
    const FRAME: TableStyle = presets::ASCII_FULL_CONDENSED.header_separator(LineStyle::new('+', '-', '+', '+'));
    let mut table = Table::new();
    table.load_style(FRAME);
    table
}

/// Makes a table in Markdown. The first row is the heading.
pub fn markdown(rows: &[Vec<String>]) -> String {
    let mut lines: Vec<String> = rows.iter().map(|row| format!("| {} |", row.join(" | "))).collect();
    lines.insert(1, format!("|{}", "---|".repeat(rows[0].len())));
    lines.join("\n")
}

/// Formats a figure with three significant digits, or as a whole number with commas if it has more.
pub fn rounded(value: f64) -> String {
    if value < 99.95 {
        return format!("{value:.*}", if value < 9.995 { 2 } else { 1 });
    }
    let mut text = format!("{value:.0}");
    for place in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(place, ',');
    }
    text
}

/// Writes `report` as JSON into the file `path`, and returns the text.
pub fn save_json(path: &Path, report: &impl Serialize) -> anyhow::Result<String> {
    let text = serde_json::to_string_pretty(report)?;
    fs::write(path, format!("{text}\n")).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(text)
}

/// Aligns every column but the first to the right.
pub fn numbers_to_the_right(table: &mut Table) {
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
}

/// Converts bytes to MiB.
pub fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_have_three_digits_or_commas() {
        let texts = [0.254, 12.34, 99.99, 999.0, 1234.0, 123_456.0, 10_000_000.0].map(rounded);
        assert_eq!(texts, ["0.25", "12.3", "100", "999", "1,234", "123,456", "10,000,000"]);
    }
}
