//! Results of the load generator: a table for people, JSON for programs. `generator` fills them in, and `main`,
//! `compare` and `catch-up` print them.

use std::collections::BTreeMap;

use comfy_table::{CellAlignment, LineStyle, Table, TableStyle, presets};
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::process::Memory;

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
    /// CPU time and memory of the server process; `None` if its pid was not given.
    pub server: Option<ServerUse>,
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

/// Makes a table with one row for each run. Each run comes with the name of its server, which is empty if only one
/// server was measured.
pub fn table<'a>(runs: impl IntoIterator<Item = (&'a str, &'a RunResult)>) -> String {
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
    for (server, run) in runs {
        let name = if server.is_empty() { run.workload.clone() } else { format!("{server} {}", run.workload) };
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
    }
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
