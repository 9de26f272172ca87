//! How a server is started, and the directories and addresses that follow from that.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use anyhow::Context as _;
use rcgen::{CertificateParams, KeyPair};

use super::server_kind::ServerKind;
use crate::generator::grpc::DialTarget;
use crate::tls::{self, SecureClient};

/// The certificate and key of a server, and the TLS client that connects to it.
#[derive(Clone, Debug)]
pub struct TlsSetup {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    pub clients: SecureClient,
}

/// How a server is started.
#[derive(Clone, Debug)]
pub struct ServerSetup {
    pub quorate: PathBuf,
    pub before: PathBuf,
    pub etcd: PathBuf,
    /// The directory for data and logs of all servers.
    pub dir: PathBuf,
    pub base_port: u16,
    /// Number of members of each server.
    pub members: usize,
    /// TLS for the servers; `None` for plain TCP.
    pub security: Option<TlsSetup>,
    /// Whether the keys are those of the v2 API.
    pub has_v2: bool,
    /// Whether Quorate runs as the embedded server, inside this program.
    pub is_embedded: bool,
    pub quota_bytes: u64,
    /// A program with its arguments, such as `nice`, that turns into the server. Empty for none.
    pub wrapper: Vec<String>,
    /// More flags for the servers.
    pub flags: Vec<String>,
}

/// The name of member number `member`.
pub fn member_name(member: usize) -> String {
    format!("bench{member}")
}

/// The peer URL of the member whose client address is `client`.
pub fn peer_url(client: SocketAddr) -> String {
    format!("http://{}:{}", client.ip(), client.port() + 1)
}

impl ServerSetup {
    /// Runs `measure` with members that use TLS, for clients and between each other. They get a new certificate for P-256.
    pub fn with_tls<T: Send>(&self, measure: impl FnOnce(&Self) -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        let key = KeyPair::generate()?;
        let certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()])?.self_signed(&key)?;
        let (cert_file, key_file) = (self.dir.join("server.crt"), self.dir.join("server.key"));
        fs::write(&cert_file, certificate.pem()).with_context(|| format!("cannot write {}", cert_file.display()))?;
        fs::write(&key_file, key.serialize_pem()).with_context(|| format!("cannot write {}", key_file.display()))?;
        tls::with_trusting_client(|mut clients| {
            clients.hosts = vec![clients.hosts[0].clone(); self.members];
            measure(&Self { security: Some(TlsSetup { cert_file, key_file, clients }), ..self.clone() })
        })
    }

    /// The client addresses of the members. Each member's peer port is its client port plus 1.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        (0..self.members as u16).map(|member| (Ipv4Addr::LOCALHOST, self.base_port + 2 * member).into()).collect()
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

    /// The data directory of one member of `server`.
    pub fn member_dir(&self, server: ServerKind, member: usize) -> PathBuf {
        self.data_dir(server).join(member_name(member))
    }

    /// Removes the data directory of `server`, which can hold gigabytes.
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
