//! The rows of `quorate-bench costs`: what each feature costs in CPU time, waiting time and disk, beside etcd.

mod bulk;
mod compaction;
mod heavy;
mod interfaces;
mod kubernetes;
mod nodes;
mod storage;
mod table_row;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};

use crate::disk::DeviceCounts;
use crate::driver::figure::Outcome;
use crate::driver::{self, DriverOptions, Row, ServerKind, ServerSetup, Trial};
use crate::generator::values::Values;

const POD_BYTES: usize = 16_000;
const RANDOM_BYTES: usize = 17_000;

/// With this many large values, a cache of 64 MiB holds a fifth of them.
const LARGE_KEYS: u64 = 20_000;

/// The rows that use TLS.
const NODES_TLS: &str = "nodes-tls";
const SECURE: &str = "secure";

/// The row that needs an etcd with the v2 API.
const V2: &str = "v2";

/// The row that runs Quorate inside this program. etcd's program is a shell around its embedded server.
const EMBEDDED: &str = "embedded";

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
    /// The etcd for the row [`V2`].
    pub etcd_v2: PathBuf,
}

/// The name of a row, its title, its number of members, and its load.
type Entry = (&'static str, &'static str, usize, fn(&mut Trial<'_>, &CostsOptions) -> anyhow::Result<Outcome>);

/// All rows in the order of the table. `--rows` also takes the name of a group.
#[rustfmt::skip]
const GROUPS: [(&str, &[Entry]); 5] = [
    ("cluster", &[
        ("nodes", "three members under Kubernetes nodes", 3, |trial, _| nodes::carried(trial)),
        (NODES_TLS, "three members with TLS under Kubernetes nodes", 3, |trial, _| nodes::carried(trial)),
    ]),
    ("storage", &[
        (PODS, "2,500 pods from kube-apiserver, each changed twice", 1, |trial, options| storage::pods(trial, options)),
        ("random", "20,000 random values of 17 kB", 1, |trial, _| storage::random(trial)),
        ("compactions", "2,500 puts of 8 kB a second, with compactions", 1, |trial, _| storage::compactions(trial)),
        ("quiet", "three members, 20 puts of 2 kB a second", 3, |trial, _| storage::quiet(trial)),
        ("deleted", "half of the data deleted and compacted", 1, |trial, _| storage::deleted(trial)),
    ]),
    ("calls", &[
        ("grpc", "gRPC", 1, |trial, _| interfaces::grpc(trial)),
        ("grpc-three", "gRPC, three members", 3, |trial, _| interfaces::grpc(trial)),
        ("cold-pod", "a pod of 16 kB that is not in the cache", 1, |trial, _| interfaces::cold(trial, &Values::pods(POD_BYTES))),
        ("json", "the JSON gateway", 1, |trial, _| interfaces::json(trial)),
        (SECURE, "TLS and authentication", 1, |trial, _| interfaces::secure(trial)),
        ("users", "adding users and roles", 1, |trial, _| interfaces::users(trial)),
        (V2, "the v2 API", 1, |trial, _| interfaces::v2(trial)),
        ("proxies", "the proxies", 1, |trial, _| interfaces::proxies(trial)),
        (EMBEDDED, "the embedded server", 1, |trial, _| interfaces::embedded(trial)),
        ("tools", "the command line", 1, |trial, _| interfaces::tools(trial)),
    ]),
    ("heavy", &[
        ("bulk", "300,000 random values of 1 kB", 1, |trial, _| bulk::measure(trial, 300_000, &Values::random(1000))),
        ("bulk-small", "200,000 random values of 100 B", 1, |trial, _| bulk::measure(trial, 200_000, &Values::random(100))),
        ("bulk-pods", "20,000 pods of 16 kB", 1, |trial, _| bulk::measure(trial, LARGE_KEYS, &Values::pods(POD_BYTES))),
        ("waits", "worst wait of small calls beside a call on 320 MB", 1, |trial, _| heavy::waits(trial)),
    ]),
    ("large", &[(COMPACTION, "9,375 pods of 16 kB changed, in up to 15 GB", 1, |trial, _| compaction::measure(trial))]),
];

/// The names that `--rows` takes.
pub fn row_names() -> impl Iterator<Item = &'static str> {
    GROUPS.iter().flat_map(|(_, entries)| entries.iter().map(|entry| entry.0)).chain(GROUPS.map(|(group, _)| group))
}

/// Measures the rows and prints the table.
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
    let etcd = if name == V2 { options.etcd_v2.clone() } else { row.setup.etcd.clone() };
    let setup = ServerSetup { members, has_v2: name == V2, is_embedded: name == EMBEDDED, etcd, ..row.setup };
    let is_for = if name == EMBEDDED { |kind| kind != ServerKind::Before } else { row.is_for };
    Row { setup, is_for, has_tls: [NODES_TLS, SECURE].contains(&name), ..row }
}
