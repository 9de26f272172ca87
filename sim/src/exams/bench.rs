//! The cluster of an exam. Its members are servers of the product, each with all kinds of listeners.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_api::{ApiOptions, Method, Traffic};
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::Rt;
use quorate_runtime::disk::Disk as _;
use quorate_runtime::net::{Address, ListenOptions};
use quorate_runtime::sync::watch;
use quorate_server::{Listening, ServerConfig};
use quorate_types::Url;
use serde_json::json;

use super::verdict::{Verdict, demand, patiently, same, wait};
use super::wire::Examiner;
use crate::world::cluster::{CLIENT_PORT, client_runtime, machine_name, member_ip};
use crate::world::dice::Dice;
use crate::world::disk::Death;
use crate::world::net::SimNet;
use crate::world::service::ServiceMachine;
use crate::world::{World, clock};

pub const PEER_PORT: u16 = 2380;
/// The ports of the listeners that answer only some requests.
pub const METRICS_PORT: u16 = 2381;
pub const GRPC_PORT: u16 = 2382;
pub const HTTP_PORT: u16 = 2383;

/// The name of each host's process. It also chooses the random numbers of the process.
const NAMES: [&str; 4] = ["member m1", "member m2", "member m3", "member m4"];

/// The machines of an exam.
pub struct Bench {
    pub world: Arc<World>,
    pub dice: Dice,
    /// The machine of the examiner.
    pub rt: Rt,
    pub hosts: Vec<Host>,
}

/// A machine for a member, with the settings for its next start.
pub struct Host {
    pub machine: ServiceMachine,
    pub settings: Settings,
    stop: watch::Sender<bool>,
    life: watch::Receiver<Life>,
}

#[derive(Clone)]
pub struct Settings {
    pub config: MemberConfig,
    pub api: ApiOptions,
    pub peer_port: u16,
    /// Counts the connections to [`PEER_PORT`] if the member has moved away from it.
    pub strays: Arc<AtomicU64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Life {
    Starting,
    Serving,
    /// The process has ended for this reason.
    Ended(String),
}

/// The URL of a port of host number `host`.
pub fn url(host: usize, port: u16) -> String {
    format!("http://{}:{port}", member_ip(host as u64 + 1))
}

impl Host {
    /// True if the member has become ready, and has not ended since.
    pub fn is_serving(&self) -> bool {
        *self.life.borrow() == Life::Serving
    }

    /// Sends SIGTERM.
    pub fn ask_to_stop(&self) {
        self.stop.send_replace(true);
    }

    /// Why the process has ended by itself, if it has.
    pub fn last_words(&self) -> Option<String> {
        if let Life::Ended(reason) = &*self.life.borrow() { Some(reason.clone()) } else { None }
    }
}

impl Bench {
    /// Makes machines for `founders` and for one more member. None runs yet.
    pub fn new(world: &Arc<World>, founders: usize) -> Self {
        // Exams measure times, so no packet is late. And requests arrive whole: a server that refuses half a request
        // resets the connection, and the reset may overtake the refusal.
        world.net.tune(|knobs| (knobs.latency.tail_per_million, knobs.partial_percent) = (0, 0));
        let name = |host: usize| machine_name(host as u64 + 1);
        let host = |host: usize| {
            let data_dir = Path::new("/var/lib/member.etcd");
            let config = MemberConfig {
                initial_cluster: (0..founders.max(host + 1))
                    .map(|host| (name(host), vec![url(host, PEER_PORT)]))
                    .collect(),
                wal_segment_bytes: 256 << 10,
                bcrypt_cost: 4,
                ..MemberConfig::single(&name(host), data_dir, &url(host, PEER_PORT), &url(host, CLIENT_PORT))
            };
            Host {
                machine: ServiceMachine::new(world, host as u64 + 1, NAMES[host]),
                settings: Settings { config, api: ApiOptions::default(), peer_port: PEER_PORT, strays: Arc::default() },
                stop: watch::Sender::new(false),
                life: watch::channel(Life::Starting).1,
            }
        };
        let hosts = (0..=founders).map(host).collect();
        Self { world: Arc::clone(world), dice: world.dice("exam"), rt: client_runtime(world, 0), hosts }
    }

    pub fn founders(&self) -> std::ops::Range<usize> {
        0..self.hosts.len() - 1
    }

    /// Changes the settings of all hosts.
    pub fn configure(&mut self, change: impl Fn(&mut Settings)) {
        self.hosts.iter_mut().for_each(|host| change(&mut host.settings));
    }

    /// A new client of the member on `host`.
    pub fn examiner(&self, host: usize) -> Examiner {
        Examiner::new(&self.world, &self.rt, member_ip(host as u64 + 1))
    }

    /// Starts the founders, and waits until each knows all others and the cluster's version.
    pub async fn found(&mut self) -> Verdict {
        self.founders().for_each(|host| self.launch(host));
        for host in self.founders() {
            self.serves(host).await?;
        }
        for host in self.founders() {
            let examiner = self.examiner(host);
            let is_decided = async || {
                let versions = examiner.get("/version").await?.json()?;
                let (own, cluster) = (versions["etcdserver"].as_str(), versions["etcdcluster"].as_str());
                Ok(own.zip(cluster).is_some_and(|(own, cluster)| own.get(..4) == cluster.get(..4)))
            };
            until("the cluster has the version of its members", is_decided).await?;
        }
        wait(50).await;
        Ok(())
    }

    /// Starts the process on `host`.
    pub fn launch(&mut self, host: usize) {
        let Host { machine, settings, stop, life } = &mut self.hosts[host];
        let (settings, net, number) = (settings.clone(), Arc::clone(&self.world.net), machine.machine());
        let (tell, asked);
        (tell, *life) = watch::channel(Life::Starting);
        (*stop, asked) = watch::channel(false);
        machine.start(move |rt| {
            Box::pin(async move {
                let reason = live(rt, &net, number, settings, asked, &tell).await;
                tell.send_replace(Life::Ended(reason.unwrap_or_else(|error| error)));
                std::future::pending().await
            })
        });
    }

    /// Waits until the member on `host` serves clients.
    pub async fn serves(&mut self, host: usize) -> Verdict {
        let life = self.reaches(host, |life| *life != Life::Starting).await?;
        same("the member", life, Life::Serving)
    }

    /// Starts the member on `host`, and waits until it serves clients.
    pub async fn start(&mut self, host: usize) -> Verdict {
        self.launch(host);
        self.serves(host).await
    }

    /// Starts the member on `host`, which must fail with an error that contains `words`.
    pub async fn refuses_to_start(&mut self, host: usize, words: &str) -> Verdict {
        self.launch(host);
        let error = self.ends(host).await?;
        demand(error.contains(words), &format!("the start should fail with {words:?}, and fails with {error:?}"))
    }

    /// Sends SIGTERM to the member on `host`, and waits for its end.
    pub async fn stop(&mut self, host: usize) -> Verdict {
        self.hosts[host].ask_to_stop();
        same("the reason of the stop", self.ends(host).await?, "Asked")
    }

    /// Waits until the process on `host` ends, and returns the reason.
    pub async fn ends(&mut self, host: usize) -> Verdict<String> {
        let life = self.reaches(host, |life| matches!(life, Life::Ended(_))).await?;
        self.hosts[host].machine.end(Death::Exit);
        Ok(if let Life::Ended(reason) = life { reason } else { String::new() })
    }

    async fn reaches(&mut self, host: usize, is_reached: fn(&Life) -> bool) -> Verdict<Life> {
        let life = patiently(self.hosts[host].life.wait_for(is_reached)).await?;
        Ok(life.map_err(|_| "the process has died")?.clone())
    }

    /// Kills the member on `host`, and deletes its database.
    pub fn delete_database(&self, host: usize) -> Verdict {
        let Host { machine, settings, .. } = &self.hosts[host];
        machine.end(Death::Kill);
        let removed = machine.disk().begin_process().remove_file(&settings.config.database_path());
        machine.disk().end_process(Death::Exit, clock::now());
        removed.map_err(|error| format!("the examiner cannot use the disk: {error}"))
    }

    /// The status of the member on `host`.
    pub async fn status(&self, host: usize) -> Verdict<pb::StatusResponse> {
        Ok(self.examiner(host).call(Method::Status, &json!({})).await?)
    }

    /// The id of the member on `host`.
    pub async fn id(&self, host: usize) -> Verdict<u64> {
        Ok(self.status(host).await?.header.unwrap_or_default().member_id)
    }

    /// The founders, first the leader.
    pub async fn by_rank(&self) -> Verdict<Vec<usize>> {
        let leader = self.status(0).await?.leader;
        let mut ranked = Vec::new();
        for host in self.founders() {
            ranked.push((self.id(host).await? != leader, host));
        }
        ranked.sort_unstable();
        Ok(ranked.into_iter().map(|(_, host)| host).collect())
    }
}

/// Waits until `holds`.
pub async fn until(what: &str, holds: impl AsyncFn() -> Verdict<bool>) -> Verdict {
    for _ in 0..100 {
        if holds().await? {
            return Ok(());
        }
        wait(200).await;
    }
    Err(format!("it never came true that {what}"))
}

/// Runs a member until it is `asked` to stop, or stops by itself. Returns the reason.
async fn live(
    rt: Rt,
    net: &SimNet,
    machine: u64,
    Settings { config, api, peer_port, strays }: Settings,
    mut asked: watch::Receiver<bool>,
    life: &watch::Sender<Life>,
) -> Verdict<String> {
    if peer_port != PEER_PORT {
        let old = rt.listen(Address::Tcp(SocketAddr::new(member_ip(machine), PEER_PORT)), ListenOptions::default());
        let mut old = old.await.map_err(|error| error.to_string())?;
        rt.spawn(Box::pin(async move {
            while old.accept().await.is_ok() {
                strays.fetch_add(1, Ordering::Relaxed);
            }
        }));
    }
    let at = |port| Url::http(&member_ip(machine).to_string(), &format!("{port}"));
    let mut config = ServerConfig {
        api,
        listen_metrics: vec![at(METRICS_PORT)],
        ..ServerConfig::new(config, at(peer_port), at(CLIENT_PORT))
    };
    config.listen_clients.extend([(Traffic::Grpc, vec![at(GRPC_PORT)]), (Traffic::Http, vec![at(HTTP_PORT)])]);
    let started = async { Listening::open(&rt, config).await?.start(None, || net.free_descriptors(machine)).await };
    let server = Box::pin(started).await.map_err(|error| error.to_string())?;
    let asked = async { drop(asked.wait_for(|asked| *asked).await) };
    Ok(format!("{:?}", server.serve(asked, || drop(life.send_replace(Life::Serving))).await))
}
