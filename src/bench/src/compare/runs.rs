//! Runs of the load generator on one server: filling it with keys, and one workload after the other. `compare` uses
//! them for each of its measurements.

use anyhow::ensure;

use super::options::CompareOptions;
use super::server::MeasuredServer;
use crate::generator::workload::{KeyOrder, KeySpace, Workload};
use crate::generator::{self, Extent, LoadSpec};
use crate::report::RunResult;

/// The name of a measurement, what the clients do, and the numbers of clients and connections.
pub type RunPlan = (&'static str, Workload, (usize, usize));

/// Runs one workload after the other. `load` supplies the endpoints and the key space.
pub fn run_all(load: &LoadSpec, options: &CompareOptions, plans: &[RunPlan]) -> anyhow::Result<Vec<RunResult>> {
    let run = |&(name, workload, (clients, connections)): &RunPlan| {
        let extent = Extent::Time { warm_up: options.warm_up, measure: options.measure };
        let run = generator::run(&LoadSpec { workload, extent, clients, connections, ..load.clone() })?;
        Ok(RunResult { workload: name.to_owned(), ..run })
    };
    plans.iter().map(run).collect()
}

/// A load that puts `count` keys, each once. They are v2 keys if the options say so.
pub fn fill_spec(server: &MeasuredServer, options: &CompareOptions, count: u64) -> LoadSpec {
    LoadSpec {
        endpoints: server.addresses.clone(),
        tls: options.security.as_ref().map(|security| security.clients.clone()),
        login: None,
        workload: if options.has_v2 { Workload::V2Load } else { Workload::Load { batch: 1, order: KeyOrder::Random } },
        keys: KeySpace { prefix: "bench/".to_owned(), count },
        value_bytes: options.value_bytes,
        clients: options.clients,
        connections: options.connections,
        threads: 1,
        rate_hz: None,
        extent: Extent::Operations(count),
        seed: 1,
        server_pids: server.pids(),
        progress: !options.json,
    }
}

/// Fails if the server refused a request while it was filled.
pub fn all_accepted(load: &RunResult) -> anyhow::Result<()> {
    ensure!(load.refused.is_empty(), "the server refused keys: {:?}", load.refused);
    Ok(())
}
