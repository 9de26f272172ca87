//! A machine with a discovery server, and founders that find each other there. The tests in `sim/tests/discovery.rs`
//! start the server. A member's process (`cluster::process`) calls `find_founders` if its cluster has a discovery URL.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_discovery::server::{DiscoveryServer, Limits};
use quorate_discovery::{Founder, url};
use quorate_member::{MemberConfig, ids};
use quorate_raft::wal;
use quorate_runtime::Rt;
use quorate_runtime::net::{Address, ListenOptions};

use crate::world::World;
use crate::world::cluster::member_ip;
use crate::world::disk::Death;
use crate::world::net::MachineId;
use crate::world::service::ServiceMachine;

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

/// Finds the other founders at `url`, as the program does it before it starts a member, and writes them to `config`.
/// Does nothing if the member already has a log.
pub async fn find_founders(rt: &Rt, url: &str, config: &mut MemberConfig) -> Result<(), String> {
    if wal::exists(rt, &config.wal_path()).map_err(|error| error.to_string())? {
        return Ok(());
    }
    let founder = Founder {
        id: ids::founding_member_id(&config.advertise_peer_urls, url),
        name: config.name.clone(),
        peer_urls: config.advertise_peer_urls.clone(),
    };
    url.clone_into(&mut config.initial_cluster_token);
    config.initial_cluster = url::join(rt, url, "", &founder).await.map_err(|error| error.to_string())?;
    Ok(())
}
