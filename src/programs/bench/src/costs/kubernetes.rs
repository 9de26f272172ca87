//! A real kube-apiserver in front of the server under measurement, and a client that makes pods through it.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use h2::client::SendRequest;
use http::{Method, Request, header};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng as _;
use rcgen::KeyPair;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::generator::pod::{self, DEPLOYMENTS, HEX, Identity, random_text};
use crate::tls::SecureClient;
use crate::{calls, interrupt};

/// With this many environment variables, a pod takes about 16 kB in the store.
const VARIABLES: usize = 78;

/// Pods that are being made or changed at one time.
const IN_FLIGHT: usize = 16;

const START_MAX: Duration = Duration::from_secs(120);
const PODS_MAX: Duration = Duration::from_secs(3600);

const PODS: &str = "/api/v1/namespaces/default/pods";

/// A running kube-apiserver. Dropping it kills the process.
pub struct ApiServer {
    child: Child,
    address: SocketAddr,
    token: String,
    tls: SecureClient,
    output: PathBuf,
}

impl ApiServer {
    /// Starts `program` for the store at `store`, with its keys in `dir` and its log in `output`. Returns when it is
    /// ready. It listens on the port after the store's peer port.
    pub fn start(
        program: &Path,
        store: SocketAddr,
        dir: &Path,
        output: PathBuf,
        tls: SecureClient,
    ) -> anyhow::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, store.port() + 2));
        TcpListener::bind(address).with_context(|| format!("cannot use {address}; choose another --base-port"))?;
        // A key that is never used is this program's only source of secret bytes.
        let token: String = KeyPair::generate()?.public_key_raw().iter().map(|byte| format!("{byte:02x}")).collect();
        let accounts = KeyPair::generate()?;
        let mut command = Command::new(program);
        for (flag, content) in [
            ("token-auth-file", format!("{token},bench,bench,system:masters\n")),
            ("service-account-key-file", accounts.public_key_pem()),
            ("service-account-signing-key-file", accounts.serialize_pem()),
        ] {
            let path = dir.join(flag);
            fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))?;
            command.arg(format!("--{flag}")).arg(path);
        }
        command.args([format!("--etcd-servers=http://{store}"), format!("--secure-port={}", address.port())]);
        command.args([format!("--service-account-issuer=https://{address}"), format!("--cert-dir={}", dir.display())]);
        command.args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"]);
        command.args(["--authorization-mode=RBAC", "--service-cluster-ip-range=10.0.0.0/24"]);
        // No controller makes service accounts, and a compaction must not fall into one server's run only.
        command.args(["--disable-admission-plugins=ServiceAccount", "--etcd-compaction-interval=0"]);
        // The row takes as long as kube-apiserver computes, and much of that is its garbage collector.
        command.env("GOGC", "400");
        let log = File::create(&output).with_context(|| format!("cannot write {}", output.display()))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
        let mut server = Self { child, address, token, tls, output };
        server.wait_until_ready()?;
        Ok(server)
    }

    fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            interrupt::sleep(Duration::from_millis(200))?;
            if let Some(status) = self.child.try_wait()? {
                bail!("kube-apiserver ended while it started ({status}); its output is in {}", self.output.display());
            }
            let asked = calls::block_on(calls::SHORT, async {
                let connection = self.connect().await?;
                self.call(&connection, Method::GET, "/readyz", None).await?;
                self.call(&connection, Method::GET, "/api/v1/namespaces/default", None).await
            });
            if asked.is_ok() || started.elapsed() > START_MAX {
                return asked.with_context(|| {
                    format!("kube-apiserver is not ready; its output is in {}", self.output.display())
                });
            }
        }
    }

    /// Creates the pods with these numbers, and changes each twice, as a network agent and a kubelet would.
    pub fn make_pods(&self, numbers: Range<u64>) -> anyhow::Result<()> {
        calls::block_on(PODS_MAX, async {
            let connection = self.connect().await?;
            let making = stream::iter(numbers).map(|number| self.make_pod(&connection, number));
            making.buffer_unordered(IN_FLIGHT).try_collect().await
        })
    }

    async fn make_pod(&self, connection: &SendRequest<Bytes>, number: u64) -> anyhow::Result<()> {
        let (mut ids, mut digits) = (ChaCha8Rng::seed_from_u64(number), ChaCha8Rng::seed_from_u64(!number));
        let mut pod = pod::pod(
            number % DEPLOYMENTS,
            VARIABLES,
            &mut Identity {
                id: &mut |count| random_text(&mut ids, HEX, count),
                digits: &mut |count| random_text(&mut digits, &HEX[..10], count),
            },
        );
        let status = pod["status"].take();
        let name = pod["metadata"]["name"].as_str().expect("a pod has a name").to_owned();
        let network = json!({"metadata": {"annotations": {
            "network.example/address": status["podIP"], "network.example/sandbox": random_text(&mut ids, HEX, 64),
        }}});
        for (method, path, body) in [
            (Method::POST, format!("{PODS}?fieldManager=kube-controller-manager"), pod),
            (Method::PATCH, format!("{PODS}/{name}?fieldManager=network-agent"), network),
            (Method::PATCH, format!("{PODS}/{name}/status?fieldManager=kubelet"), json!({"status": status})),
        ] {
            self.call(connection, method, &format!("{path}&fieldValidation=Ignore"), Some(body)).await?;
        }
        Ok(())
    }

    async fn connect(&self) -> anyhow::Result<SendRequest<Bytes>> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let stream = self.tls.client.secure(Box::new(stream), self.tls.hosts[0].clone()).await?;
        let (sender, connection) = h2::client::handshake(stream).await?;
        // Every call on the connection gets its error, too.
        tokio::spawn(connection);
        Ok(sender)
    }

    async fn call(
        &self,
        connection: &SendRequest<Bytes>,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> anyhow::Result<()> {
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder()
            .method(&method)
            .uri(format!("https://{}{path}", self.address))
            .header(header::AUTHORIZATION, format!("Bearer {}", self.token))
            .header(header::CONTENT_TYPE, kind)
            // The cheapest response for kube-apiserver.
            .header(header::ACCEPT, "application/vnd.kubernetes.protobuf")
            .body(())?;
        let (response, mut sending) = connection.clone().ready().await?.send_request(request, body.is_none())?;
        if let Some(body) = body {
            sending.send_data(body.to_string().into(), true)?;
        }
        let (head, mut receiving) = response.await?.into_parts();
        let mut response = Vec::new();
        while let Some(data) = receiving.data().await.transpose()? {
            receiving.flow_control().release_capacity(data.len())?;
            response.extend_from_slice(&data);
        }
        ensure!(
            head.status.is_success(),
            "kube-apiserver responds to {method} {path} with {}: {:?}",
            head.status,
            String::from_utf8_lossy(&response[..response.len().min(500)])
        );
        Ok(())
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
