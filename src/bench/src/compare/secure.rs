//! Measures what a request costs over TLS and with a login. `compare` calls it in each round for quorate and etcd,
//! unless they run as clusters.
//!
//! The server gets a new certificate for the curve P-256. Clients have no certificate, and do not verify the server's:
//! verifying is work for the client, and the measurement is about the server. Sessions are never resumed, as in Go's
//! clients.

use std::fs;
use std::path::PathBuf;

use anyhow::Context as _;
use quorate_proto::etcdserverpb::{AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest};
use rcgen::{CertificateParams, KeyPair};

use super::options::{CompareOptions, ServerSetup, TlsSetup};
use super::runs::{RunPlan, all_accepted, fill_spec, run_all};
use super::server::MeasuredServer;
use super::server_kind::ServerKind;
use crate::generator::grpc::{Channel, DialTarget, Login, Rpc};
use crate::generator::workload::Workload;
use crate::generator::{self, LoadSpec};
use crate::report::RunResult;
use crate::tls;

/// The user as whom all calls are made.
const ROOT: &str = "root";

/// The numbers of clients and connections for the workload `connect`. Each client opens one connection at a time.
const CONNECTING: (usize, usize) = (10, 10);

/// Starts a server with TLS on an empty directory, makes clients log in, fills it with keys, and measures it.
pub fn measure(kind: ServerKind, options: &CompareOptions) -> anyhow::Result<Vec<RunResult>> {
    with_tls(&options.setup, |setup| measure_secured(kind, &CompareOptions { setup: setup.clone(), ..options.clone() }))
}

/// Runs `measure` with a setup whose members use TLS, for clients and between each other.
pub fn with_tls<T: Send>(
    setup: &ServerSetup,
    measure: impl FnOnce(&ServerSetup) -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    let (cert_file, key_file) = write_certificate(setup)?;
    tls::with_trusting_client(|mut clients| {
        clients.hosts = vec![clients.hosts[0].clone(); setup.members];
        measure(&ServerSetup { security: Some(TlsSetup { cert_file, key_file, clients }), ..setup.clone() })
    })
}

fn write_certificate(setup: &ServerSetup) -> anyhow::Result<(PathBuf, PathBuf)> {
    fs::create_dir_all(&setup.dir)?;
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()])?.self_signed(&key)?;
    let (cert_file, key_file) = (setup.dir.join("server.crt"), setup.dir.join("server.key"));
    fs::write(&cert_file, certificate.pem()).with_context(|| format!("cannot write {}", cert_file.display()))?;
    fs::write(&key_file, key.serialize_pem()).with_context(|| format!("cannot write {}", key_file.display()))?;
    Ok((cert_file, key_file))
}

fn measure_secured(kind: ServerKind, options: &CompareOptions) -> anyhow::Result<Vec<RunResult>> {
    let server = MeasuredServer::start_empty(kind, &options.setup)?;
    let login = Login { name: ROOT.to_owned(), password: ROOT.to_owned() };
    let endpoint = options.setup.endpoint(server.addresses[0]);
    let reactor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    reactor.block_on(enable_authentication(endpoint, &login)).context("cannot enable authentication")?;
    let load = LoadSpec { login: Some(login), ..fill_spec(&server, options, options.key_count) };
    all_accepted(&generator::run(&load)?)?;
    let usual = (options.clients, options.connections.min(options.clients));
    let plans: [RunPlan; 3] = [
        ("put-secure", Workload::Put, usual),
        ("get-secure", Workload::Get, usual),
        ("connect-secure", Workload::Connect, CONNECTING),
    ];
    let runs = run_all(&load, options, &plans)?;
    server.stop()?;
    Ok(runs)
}

async fn enable_authentication(endpoint: DialTarget, login: &Login) -> anyhow::Result<()> {
    let mut channel = Channel::connect(endpoint).await?;
    let Login { name, password } = login.clone();
    let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
    channel.call(Rpc::UserAdd, &user).await?;
    channel.call(Rpc::UserGrantRole, &AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    channel.call(Rpc::AuthEnable, &AuthEnableRequest::default()).await?;
    Ok(())
}
