//! Options that `compare` and `catch-up` have in common, and the directories and addresses that follow from them. `cli`
//! builds them from the command line.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;

use super::server_kind::ServerKind;
use crate::generator::grpc::DialTarget;
use crate::tls::SecureClient;

/// The certificate and key of a server, and the TLS client that connects to it.
#[derive(Clone, Debug)]
pub struct TlsSetup {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    pub clients: SecureClient,
}

/// The servers to measure, and the load.
#[derive(Clone, Debug)]
pub struct CompareOptions {
    pub quorate: PathBuf,
    pub etcd: PathBuf,
    pub servers: Vec<ServerKind>,
    /// The directory for data and logs of all servers.
    pub dir: PathBuf,
    pub base_port: u16,
    /// Number of members of each server that stores keys.
    pub members: usize,
    pub rounds: usize,
    pub measure: Duration,
    pub warm_up: Duration,
    pub clients: usize,
    pub connections: usize,
    pub key_count: u64,
    pub value_bytes: usize,
    /// Number of keys in a memory round; 0 for no memory rounds.
    pub memory_key_count: u64,
    pub memory_rounds: usize,
    /// TLS for the servers that store keys; `None` for plain TCP.
    pub security: Option<TlsSetup>,
    /// Whether the keys are those of the v2 API.
    pub has_v2: bool,
    /// Whether to measure the v2 API, too.
    pub measures_v2: bool,
    /// Whether a missed goal is an error.
    pub check: bool,
    pub json: bool,
}

impl CompareOptions {
    /// The client addresses of the members of `server`. Each member's peer port is its client port plus 1.
    pub fn addresses(&self, server: ServerKind) -> Vec<SocketAddr> {
        let members = if server.stores() { self.members } else { 1 };
        (0..members as u16).map(|member| (Ipv4Addr::LOCALHOST, self.base_port + 2 * member).into()).collect()
    }

    /// The endpoint with this client address.
    pub fn endpoint(&self, address: SocketAddr) -> DialTarget {
        let tls = self.security.as_ref().map(|security| &security.clients);
        DialTarget { address, tls: tls.map(|tls| (Arc::clone(&tls.client), tls.hosts[0].clone())) }
    }

    /// The directory in which `server` keeps its data.
    pub fn data_dir(&self, server: ServerKind) -> PathBuf {
        self.dir.join(format!("{}.data", server.name()))
    }

    /// Removes the data directory of `server`, which can hold gigabytes. Callers skip this after a failed measurement,
    /// so that the files stay for inspection.
    pub fn remove_data(&self, server: ServerKind) -> anyhow::Result<()> {
        let data_dir = self.data_dir(server);
        match fs::remove_dir_all(&data_dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("cannot remove {}", data_dir.display()))
            }
            _ => Ok(()),
        }
    }
}
