//! The names and addresses of machines.

use std::net::{IpAddr, Ipv4Addr};

use super::MachineId;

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

/// The port at which members serve clients.
pub const CLIENT_PORT: u16 = 2379;
