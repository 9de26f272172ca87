//! A machine with a discovery server, at which initial members find each other.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_discovery::server::{DiscoveryServer, Limits};
use quorate_runtime::net::{Address, ListenOptions};
use quorate_sim_world::World;
use quorate_sim_world::disk::Death;
use quorate_sim_world::net::{MachineId, member_ip};

use crate::cluster::service::ServiceMachine;

/// The number of the machine. No member has it.
const MACHINE: MachineId = 99;
const PORT: u16 = 8087;

/// The machine of the discovery server. Its disk outlives the processes.
pub struct DiscoveryMachine(ServiceMachine);

impl DiscoveryMachine {
    /// Makes the machine. The server does not run yet.
    pub fn new(world: &Arc<World>) -> Self {
        Self(ServiceMachine::new(world, MACHINE, "discovery server"))
    }

    /// The URL of the server.
    pub fn url() -> String {
        format!("http://{}:{PORT}", member_ip(MACHINE))
    }

    /// The number of the machine in the network.
    pub fn machine(&self) -> MachineId {
        self.0.machine()
    }

    /// Starts the server.
    pub fn start(&self) {
        self.0.start(|rt| {
            Box::pin(async move {
                let limits = Limits { tokens_max: 100, age_max: Duration::from_secs(86_400) };
                let server = DiscoveryServer::open(&rt, Path::new("/var/lib/discovery"), &Self::url(), &limits).await;
                let server = server.unwrap_or_else(|error| panic!("the discovery server does not start: {error}"));
                let address = Address::Tcp(SocketAddr::new(member_ip(MACHINE), PORT));
                let listener = rt.listen(address, ListenOptions::default()).await.expect("the port is free");
                let error = server.serve(listener).await;
                panic!("the discovery server ends: {error}");
            })
        });
    }

    /// Ends the server.
    pub fn end(&self, death: Death) {
        self.0.end(death);
    }
}
