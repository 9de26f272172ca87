//! Samples of all rounds, and their medians. `compare` prints the medians, and `goals` judges them.

use serde::Serialize;

use super::server_kind::ServerKind;
use crate::process::Memory;
use crate::report::RunResult;

/// One workload on one server in one round.
#[derive(Clone, Debug, Serialize)]
pub struct RunSample {
    pub server: ServerKind,
    pub round: usize,
    #[serde(flatten)]
    pub run: RunResult,
}

/// Memory use and restart time of one server in one round.
#[derive(Clone, Debug, Serialize)]
pub struct MemorySample {
    pub server: ServerKind,
    /// Whether the keys are those of the v2 API.
    pub has_v2_keys: bool,
    pub round: usize,
    pub key_count: u64,
    /// The server's peak memory while it was filled or after its restart, whichever is higher.
    #[serde(flatten)]
    pub memory: Memory,
    pub load_per_second: f64,
    pub restart_secs: f64,
}

/// The medians of all rounds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Medians {
    /// One item for each server and workload, in the order of the first round.
    pub runs: Vec<RunMedian>,
    /// One item for each server that stores keys, and for each API (v3, v2) with which it was filled.
    pub memory: Vec<MemoryMedian>,
}

/// Medians of one workload on one server.
#[derive(Clone, Debug, Serialize)]
pub struct RunMedian {
    pub server: ServerKind,
    pub workload: String,
    pub rounds: usize,
    pub per_second: f64,
    pub mean_us: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    pub server_cpu_us_per_op: Option<f64>,
    pub generator_cpu_us_per_op: f64,
    /// The number of refused requests, added up over all rounds.
    pub refused: u64,
}

/// Medians of memory use and restart time of one server.
#[derive(Clone, Debug, Serialize)]
pub struct MemoryMedian {
    pub server: ServerKind,
    pub has_v2_keys: bool,
    pub rounds: usize,
    pub anonymous_peak_bytes: f64,
    pub resident_peak_bytes: f64,
    pub load_per_second: f64,
    pub restart_secs: f64,
}

impl Medians {
    /// Computes the medians of the given samples.
    pub fn of_samples(runs: &[RunSample], memory: &[MemorySample]) -> Medians {
        let mut medians = Medians::default();
        for RunSample { server, run, .. } in runs {
            if medians.of(*server, &run.workload).is_none() {
                let same = |sample: &&RunSample| sample.server == *server && sample.run.workload == run.workload;
                let same: Vec<&RunResult> = runs.iter().filter(same).map(|sample| &sample.run).collect();
                medians.runs.push(RunMedian::of(*server, &same));
            }
        }
        for MemorySample { server, has_v2_keys, .. } in memory {
            if medians.memory_of(*server, *has_v2_keys).is_none() {
                let is_same = |sample: &&MemorySample| (sample.server, sample.has_v2_keys) == (*server, *has_v2_keys);
                medians.memory.push(MemoryMedian::of(&memory.iter().filter(is_same).collect::<Vec<_>>()));
            }
        }
        medians
    }

    /// The medians of `workload` on `server`, if it was measured.
    pub fn of(&self, server: ServerKind, workload: &str) -> Option<&RunMedian> {
        self.runs.iter().find(|run| run.server == server && run.workload == workload)
    }

    /// The medians of memory and restart of `server`, with keys of v3 or v2, if they were measured.
    pub fn memory_of(&self, server: ServerKind, has_v2_keys: bool) -> Option<&MemoryMedian> {
        self.memory.iter().find(|memory| memory.server == server && memory.has_v2_keys == has_v2_keys)
    }
}

impl RunMedian {
    fn of(server: ServerKind, runs: &[&RunResult]) -> RunMedian {
        let over = |figure: &dyn Fn(&RunResult) -> f64| median(runs.iter().map(|run| figure(run)));
        let server_cpu: Option<Vec<f64>> =
            runs.iter().map(|run| run.server.as_ref().map(|server| server.cpu_us_per_op)).collect();
        RunMedian {
            server,
            workload: runs.first().map(|run| run.workload.clone()).unwrap_or_default(),
            rounds: runs.len(),
            per_second: over(&|run| run.per_second),
            mean_us: over(&|run| run.latency.mean_us),
            p50_us: over(&|run| run.latency.p50_us),
            p99_us: over(&|run| run.latency.p99_us),
            p999_us: over(&|run| run.latency.p999_us),
            server_cpu_us_per_op: server_cpu.map(median),
            generator_cpu_us_per_op: over(&|run| run.generator_cpu_us_per_op),
            refused: runs.iter().flat_map(|run| run.refused.values()).sum(),
        }
    }
}

impl MemoryMedian {
    /// The medians of `samples`, of which there is at least one. All have the same server and the same kind of keys.
    fn of(samples: &[&MemorySample]) -> MemoryMedian {
        let over = |figure: &dyn Fn(&MemorySample) -> f64| median(samples.iter().map(|sample| figure(sample)));
        MemoryMedian {
            server: samples[0].server,
            has_v2_keys: samples[0].has_v2_keys,
            rounds: samples.len(),
            anonymous_peak_bytes: over(&|sample| sample.memory.anonymous_peak_bytes as f64),
            resident_peak_bytes: over(&|sample| sample.memory.resident_peak_bytes as f64),
            load_per_second: over(&|sample| sample.load_per_second),
            restart_secs: over(&|sample| sample.restart_secs),
        }
    }
}

/// The middle value. For an even number of values it is the mean of the middle two, for none it is NaN.
fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => f64::NAN,
        odd if odd % 2 == 1 => values[middle],
        _ => (values[middle - 1] + values[middle]) / 2.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_in_the_middle() {
        assert_eq!(median([5.0, 1.0, 100.0]), 5.0);
        assert_eq!(median([4.0, 1.0, 2.0, 100.0]), 3.0);
        assert!(median([]).is_nan());
    }
}
