//! Makes the machines of clients.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use quorate_runtime::Rt;
use quorate_sim_world::World;
use quorate_sim_world::disk::SimDisk;
use quorate_sim_world::net::{client_machine, machine_name};
use quorate_sim_world::process::runtime::SimRuntime;

use crate::cluster::tls;

/// Makes a machine for client number `client`. Returns the runtime of its only process, which lives as long as the run.
/// Its connections use TLS if those of members do.
pub fn client_runtime(world: &Arc<World>, client: u64) -> Rt {
    let machine = client_machine(client);
    let name = machine_name(machine);
    let address = IpAddr::V4(Ipv4Addr::new(10, 0, 1, client as u8));
    world.net.add_machine(machine, &name, address);
    let disk = SimDisk::new(machine, world.rng(&format!("disk of {name}")), world.trace.clone());
    let rt: Rt = Arc::new(SimRuntime { secures_all: world.has_tls(), ..SimRuntime::new(world, machine, &name, &disk) });
    if world.has_tls() {
        let is_root = world.has_client_certificates().then(|| world.is_certified_root(machine));
        tls::prepare_client(&rt, is_root).expect("a healthy disk");
    }
    rt
}
