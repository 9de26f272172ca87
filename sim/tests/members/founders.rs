//! The founders of a cluster. Each has a machine of its own, with a peer port on which the test can serve any service.
//! The tests in `hashes` and `membership` start their clusters from them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_member::MemberConfig;
use quorate_runtime::Rt;
use quorate_runtime::net::{Address, ListenOptions, Listener};
use quorate_sim::world::World;
use quorate_sim::world::cluster::client_runtime;

/// A member that is not started yet.
pub struct FounderMachine {
    /// The clock, disk and network of its machine.
    pub rt: Rt,
    /// Its peer port. Nothing is served on it yet.
    pub listener: Box<dyn Listener>,
    /// Its settings. They name all founders.
    pub config: MemberConfig,
}

/// A free port of a machine.
pub fn any_port() -> Address {
    Address::Tcp("0.0.0.0:0".parse().unwrap())
}

/// Founders on the machines 1 to `count`. `change` can change the settings of each.
pub async fn founders(
    world: &Arc<World>,
    count: u64,
    election_timeout: Duration,
    change: impl Fn(&mut MemberConfig),
) -> Vec<FounderMachine> {
    let mut machines = Vec::new();
    for machine in 1..=count {
        let rt = client_runtime(world, machine);
        let listener = rt.listen(any_port(), ListenOptions::default()).await.unwrap();
        let url = format!("http://{}", listener.local_address());
        machines.push((rt, listener, (format!("m{machine}"), vec![url])));
    }
    let all: Vec<_> = machines.iter().map(|(_, _, founder)| founder.clone()).collect();
    let founder = |(rt, listener, (name, urls)): (Rt, Box<dyn Listener>, (String, Vec<String>))| {
        let mut config = MemberConfig::single(&name, Path::new("/data"), &urls[0], "http://127.0.0.1:2379");
        config.initial_cluster.clone_from(&all);
        config.heartbeat_ms = election_timeout.as_millis() as u64 / 10;
        config.election_ms = election_timeout.as_millis() as u64;
        change(&mut config);
        FounderMachine { rt, listener, config }
    };
    machines.into_iter().map(founder).collect()
}
