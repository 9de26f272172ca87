//! Gives machines their names and addresses, and makes the machines of clients.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use quorate_runtime::Rt;

use crate::world::World;
use crate::world::disk::SimDisk;
use crate::world::net::MachineId;
use crate::world::process::runtime::SimRuntime;
use crate::world::process::tls;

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

/// Returns the address of a member's machine.
pub fn member_ip(machine: MachineId) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, machine as u8))
}

/// Machines with this number or a higher one belong to clients.
const FIRST_CLIENT: MachineId = 100;

/// Returns the number of the machine of client `client`.
pub fn client_machine(client: u64) -> MachineId {
    FIRST_CLIENT + client
}

/// Returns the name of a machine: `m1` for a member's, `c0` for a client's.
pub fn machine_name(machine: MachineId) -> String {
    match machine.checked_sub(FIRST_CLIENT) {
        Some(client) => format!("c{client}"),
        None => format!("m{machine}"),
    }
}

/// Finds the number of a machine by its name.
pub fn machine_number(name: &str) -> Option<MachineId> {
    let (first, number) = name.split_at_checked(1)?;
    let number: MachineId = number.parse().ok().filter(|_| !number.starts_with('+'))?;
    match first {
        "m" if (1..FIRST_CLIENT).contains(&number) => Some(number),
        "c" if number < FIRST_CLIENT => Some(FIRST_CLIENT + number),
        _ => None,
    }
}
