//! The rows of `quorate-bench costs`: the disk and the CPU time that data of Kubernetes' size costs, beside etcd.

mod compaction;
mod heavy;
mod kubernetes;
mod nodes;
mod plot;
mod small;
mod storage;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};

pub use self::nodes::STEPS;
use self::small::{FEW_KEYS, MANY_KEYS, cold_get, cpu_time};
use crate::disk::DeviceCounts;
use crate::driver::figure::Outcome;
use crate::driver::{self, DriverOptions, Row, ServerKind, ServerSetup, Trial};
use crate::generator::values::Values;
use crate::generator::workload::Workload::{CompareAndPut, Get, LeaseGrant, Put, Watch};

const POD_BYTES: usize = 16_000;
const RANDOM_BYTES: usize = 17_000;

/// With this many large values, a cache of 64 MiB holds a fifth of them.
const LARGE_KEYS: u64 = 20_000;

/// The rows that are also drawn. The second one uses TLS.
const NODES: &str = "nodes";
const NODES_TLS: &str = "nodes-tls";

/// The row that needs a kube-apiserver.
const PODS: &str = "pods";

/// The row that takes so long that it is Quorate's alone, and runs only if `--rows` names it.
const COMPACTION: &str = "compaction";

/// Options of `quorate-bench costs`.
#[derive(Clone, Debug)]
pub struct CostsOptions {
    pub driver: DriverOptions,
    pub kube_apiserver: Option<PathBuf>,
    /// The names of the rows and groups to measure; empty for the default.
    pub rows: Vec<String>,
    /// The steps of the rows about nodes, in rising order.
    pub nodes: Vec<u64>,
}

/// The name of a row, its title, its number of members, and its load.
type Entry = (&'static str, &'static str, usize, fn(&Trial<'_>, &CostsOptions) -> anyhow::Result<Outcome>);

/// All rows in the order of the table. `--rows` also takes the name of a group.
#[rustfmt::skip]
const GROUPS: [(&str, &[Entry]); 5] = [
    ("cluster", &[
        (NODES, "three members under Kubernetes nodes", 3, |trial, options| nodes::carried(trial, &options.nodes)),
        (NODES_TLS, "three members with TLS under Kubernetes nodes", 3, |trial, options| nodes::carried(trial, &options.nodes)),
    ]),
    ("storage", &[
        (PODS, "2,500 pods from kube-apiserver, each changed twice", 1, storage::pods),
        ("random", "20,000 random values of 17 kB", 1, |trial, _| storage::random(trial)),
        ("compactions", "2,500 puts of 8 kB a second, with compactions", 1, |trial, _| storage::compactions(trial)),
        ("quiet", "three members, 20 puts of 2 kB a second", 3, |trial, _| storage::quiet(trial)),
        ("deleted", "half of the data deleted and compacted", 1, |trial, _| storage::deleted(trial)),
    ]),
    ("calls", &[
        ("put", "put, 256 B", 1, |trial, _| cpu_time(trial, FEW_KEYS, Put, 0.32)),
        ("get", "get, 256 B", 1, |trial, _| cpu_time(trial, FEW_KEYS, Get, 0.32)),
        ("cas", "compare-and-put, 256 B", 1, |trial, _| cpu_time(trial, FEW_KEYS, CompareAndPut, 0.32)),
        ("lease", "lease grant", 1, |trial, _| cpu_time(trial, FEW_KEYS, LeaseGrant, 0.35)),
        ("watch", "watch event, 256 B", 1, |trial, _| cpu_time(trial, FEW_KEYS, Watch { watchers: 100 }, 0.3)),
        ("get-three", "linearizable get, 256 B, three members", 3, |trial, _| cpu_time(trial, FEW_KEYS, Get, 0.35)),
        ("get-many", "get of 100,000 keys", 1, |trial, _| cpu_time(trial, MANY_KEYS, Get, 0.25)),
        ("cas-many", "compare-and-put of 100,000 keys", 1, |trial, _| cpu_time(trial, MANY_KEYS, CompareAndPut, 0.3)),
        ("get-many-three", "get of 100,000 keys, three members", 3, |trial, _| cpu_time(trial, MANY_KEYS, Get, 0.4)),
        ("cold-pod", "get of a pod of 16 kB that is not in the cache", 1, |trial, _| cold_get(trial, &Values::pods(POD_BYTES))),
        ("cold-random", "get of 17 random kB that are not in the cache", 1, |trial, _| {
            cold_get(trial, &Values::random(RANDOM_BYTES))
        }),
    ]),
    ("heavy", &[
        ("list-pods", "list of 20,000 pods of 16 kB", 1, |trial, _| heavy::list(trial, &Values::pods(heavy::VALUE_BYTES))),
        ("list-random", "list of 20,000 random values of 16 kB", 1, |trial, _| {
            heavy::list(trial, &Values::random(heavy::VALUE_BYTES))
        }),
        ("waits", "worst wait of small calls beside a call on 320 MB", 1, |trial, _| heavy::waits(trial)),
    ]),
    ("large", &[(COMPACTION, "9,375 pods of 16 kB changed, in up to 15 GB", 1, |trial, _| compaction::measure(trial))]),
];

/// The names that `--rows` takes.
pub fn row_names() -> impl Iterator<Item = &'static str> {
    GROUPS.iter().flat_map(|(_, entries)| entries.iter().map(|entry| entry.0)).chain(GROUPS.map(|(group, _)| group))
}

/// Measures the rows, draws the plots and prints the table.
pub fn run(options: &CostsOptions) -> anyhow::Result<()> {
    let (dir, mut notes) = (&options.driver.setup.dir, Vec::new());
    let is_named = |name: &str| options.rows.iter().any(|named| named == name);
    let mut rows = Vec::new();
    for (group, entries) in GROUPS {
        let is_wanted = |name| is_named(name) || is_named(group) || options.rows.is_empty() && name != COMPACTION;
        rows.extend(entries.iter().filter(|entry| is_wanted(entry.0)).map(|entry| row(entry, options)));
    }
    if options.kube_apiserver.is_none() && rows.iter().any(|row| row.name == PODS) {
        ensure!(!is_named(PODS), "the row {PODS} needs --kube-apiserver PATH");
        rows.retain(|row| row.name != PODS);
        notes.push(format!("The row `{PODS}` is left out: it needs --kube-apiserver."));
    }
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    if DeviceCounts::after_sync(dir)?.is_none() {
        notes.push(format!("{} has no block device, so writes and flushes are not counted.", dir.display()));
    }
    notes.iter().for_each(|note| eprintln!("{note}"));
    let mut report = driver::measure(&options.driver, &rows)?;
    for name in [NODES, NODES_TLS] {
        let lines: Vec<_> = report.lines.iter().filter(|line| line.row == name).cloned().collect();
        if !lines.is_empty() {
            let path = dir.join(format!("{name}.svg"));
            let written = fs::write(&path, plot::svg(&options.nodes, &report.servers(), &lines));
            written.with_context(|| format!("cannot write {}", path.display()))?;
            notes.push(format!("The plot of `{name}` is {}.", path.display()));
        }
    }
    report.notes.extend(notes);
    report.publish("costs", &options.driver, |report| serde_json::to_string_pretty(report))
}

fn row<'a>(&(name, title, members, measure): &Entry, options: &'a CostsOptions) -> Row<'a> {
    let row = options.driver.row(name, title, move |trial| measure(trial, options));
    if name == COMPACTION {
        let setup = ServerSetup { quota_bytes: compaction::QUOTA_BYTES, ..row.setup };
        // The row makes its rounds itself.
        return Row { setup, is_for: ServerKind::is_quorate, rounds: 1, ..row };
    }
    Row { setup: ServerSetup { members, ..row.setup }, has_tls: name == NODES_TLS, may_be_paced: true, ..row }
}
