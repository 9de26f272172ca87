//! The cluster of a test. The test starts its members by hand, and changes their settings between starts.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_http_server::Method;
use quorate_lifecycle::ServerConfig;
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::Rt;
use quorate_sim_oracle::history::Recorder;
use quorate_sim_world::World;
use quorate_types::Url;
use serde_json::json;

use super::verdict::{Verdict, demand, patiently, same, wait};
use super::wire::Tester;
use crate::faults::Stage;
use crate::preset::{self, Setup};

pub(super) use crate::cluster::PEER_PORT;
use crate::cluster::{Cluster, Depth, Limits, MemberMachine, StopOutcome, client_runtime};
use quorate_sim_world::disk::{Death, SimDisk, VolumeImage};
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::net::{CLIENT_PORT, member_ip};
use quorate_sim_world::rng::Rng;

/// The port of the listener for metrics and probes.
pub const METRICS_PORT: u16 = 2381;

/// The machines of a test.
pub struct Bench {
    pub world: Arc<World>,
    pub cluster: Arc<Cluster>,
    pub rng: Rng,
    /// The checkers take a test's writes from the log. They must be told of leases whose ids are used again.
    pub recorder: Recorder,
    /// The machine of the tester.
    pub rt: Rt,
    pub hosts: Vec<Host>,
}

/// A machine for a member, with the settings for its next start.
pub struct Host {
    pub machine: Arc<MemberMachine>,
    pub settings: ServerConfig,
}

/// The URL of a port of host number `host`.
pub fn url(host: usize, port: u16) -> String {
    format!("http://{}:{port}", member_ip(host as u64 + 1))
}

/// The listener at a port of host number `host`.
fn listen_at(host: usize, port: u16) -> Vec<Url> {
    vec![Url::parse(&url(host, port)).expect("it is valid")]
}

/// The surroundings and settings with which the members of a test begin.
fn limits() -> Limits {
    let usual = MemberConfig::single("m1", Path::new("/"), &url(0, PEER_PORT), &url(0, CLIENT_PORT));
    let peer_secret = crate::cluster::settings::peer_secret();
    let settings = MemberConfig { wal_segment_bytes: 256 << 10, bcrypt_cost: 4, peer_secret, ..usual };
    Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings }
}

/// The plan of a preset whose script starts `members` and one more member by hand.
pub(crate) fn setup(members: usize) -> Setup {
    Setup { spares: 1, starts: false, has_other_writers: true, ..Setup::new(members as u64, limits()) }
}

impl Bench {
    /// Uses the machines of a run whose plan is a [`setup`].
    pub fn on(stage: &Stage) -> Self {
        let (world, cluster, recorder) = (&stage.world, Arc::clone(&stage.cluster), stage.recorder.clone());
        // Tests measure times, so no packet is late. And requests arrive whole: a server that refuses half a request
        // resets the connection, and the reset may overtake the refusal.
        world.net.tune(|knobs| (knobs.latency.tail_per_million, knobs.partial_percent) = (0, 0));
        let host = |(host, machine): (usize, &Arc<MemberMachine>)| {
            let (mut member, at) = (cluster.settings(machine, &[]), |port| listen_at(host, port));
            member
                .initial_cluster
                .extend(machine.is_spare().then(|| (member.name.clone(), vec![url(host, PEER_PORT)])));
            let mut settings = ServerConfig::new(member, at(PEER_PORT).remove(0), at(CLIENT_PORT).remove(0));
            settings.listen_metrics = at(METRICS_PORT);
            Host { machine: Arc::clone(machine), settings }
        };
        let (hosts, rt) =
            (cluster.machines.iter().enumerate().map(host).collect(), client_runtime(world, preset::CLIENT));
        Self { world: Arc::clone(world), cluster, rng: world.rng("exam"), recorder, rt, hosts }
    }

    /// Which of `count` parts the test plays. Its seeds take the parts in turn.
    pub fn part(&self, count: u64) -> u64 {
        self.world.seed / super::ALL.len() as u64 % count
    }

    pub fn initial_hosts(&self) -> std::ops::Range<usize> {
        0..self.hosts.len() - 1
    }

    /// Changes the settings of all hosts.
    pub fn configure(&mut self, change: impl Fn(&mut ServerConfig)) {
        self.hosts.iter_mut().for_each(|host| change(&mut host.settings));
    }

    /// A new client of the member on `host`.
    pub fn tester(&self, host: usize) -> Tester {
        Tester::new(&self.world, &self.rt, member_ip(host as u64 + 1))
    }

    /// Starts the initial members, and waits until each knows all others and the cluster's version.
    pub async fn bootstrap(&self) -> Verdict {
        self.initial_hosts().for_each(|host| self.launch(host));
        for host in self.initial_hosts() {
            self.serves(host).await?;
        }
        for host in self.initial_hosts() {
            let tester = self.tester(host);
            let is_decided = async || {
                let versions = tester.get("/version").await?.json()?;
                let (own, cluster) = (versions["etcdserver"].as_str(), versions["etcdcluster"].as_str());
                Ok(own.zip(cluster).is_some_and(|(own, cluster)| own.get(..4) == cluster.get(..4)))
            };
            until("the cluster has the version of its members", is_decided).await?;
        }
        wait(50).await;
        Ok(())
    }

    /// Starts the process on `host`.
    pub fn launch(&self, host: usize) {
        self.cluster.start_by_hand(&self.hosts[host].machine, self.hosts[host].settings.clone());
    }

    /// Waits until the member on `host` serves clients.
    pub async fn serves(&self, host: usize) -> Verdict {
        self.reaches(host, |machine| machine.server().is_some() || machine.last_words().is_some()).await?;
        same("the end of a starting member", self.hosts[host].machine.last_words(), None)
    }

    /// Starts the member on `host`, and waits until it serves clients.
    pub async fn start(&self, host: usize) -> Verdict {
        self.launch(host);
        self.serves(host).await
    }

    /// Starts the member on `host`, which must fail with an error that contains `words`.
    pub async fn refuses_to_start(&self, host: usize, words: &str) -> Verdict {
        self.launch(host);
        let error = self.ends(host).await?;
        demand(error.contains(words), &format!("the start should fail with {words:?}, and fails with {error:?}"))
    }

    /// Sends SIGTERM to the member on `host`, and waits for its end.
    pub async fn stop(&self, host: usize) -> Verdict {
        let end = self.cluster.stop_within(&self.hosts[host].machine, Duration::from_secs(30)).await;
        same("the stop", end, StopOutcome::Clean)
    }

    /// Waits until the process on `host` ends by itself, and returns its last words.
    pub async fn ends(&self, host: usize) -> Verdict<String> {
        self.reaches(host, |machine| machine.last_words().is_some()).await?;
        self.end(host, Death::Exit);
        Ok(self.hosts[host].machine.last_words().unwrap_or_default())
    }

    async fn reaches(&self, host: usize, is_reached: fn(&MemberMachine) -> bool) -> Verdict {
        patiently(async {
            while !is_reached(&self.hosts[host].machine) {
                wait(2).await;
            }
        })
        .await
    }

    /// Ends the process on `host`, if there is one.
    pub fn end(&self, host: usize, death: Death) {
        self.cluster.kill(&self.hosts[host].machine, death);
    }

    pub fn disk(&self, host: usize) -> &Arc<SimDisk> {
        &self.hosts[host].machine.disk
    }

    /// Kills the member on `host`, and copies its volume.
    pub fn image(&self, host: usize) -> VolumeImage {
        self.end(host, Death::Kill);
        self.disk(host).image()
    }

    /// Lets the files on `host` meet `mishap`.
    pub fn strike(&self, host: usize, mishap: Mishap) -> Verdict {
        demand(self.cluster.strike_files(&self.hosts[host].machine, mishap), "the member lacks files")
    }

    /// Cuts the links between `host` and `others` in both directions.
    pub fn cut(&self, host: usize, others: impl IntoIterator<Item = usize>) {
        for other in others.into_iter().filter(|other| *other != host) {
            self.world.net.cut(host as u64 + 1, other as u64 + 1);
            self.world.net.cut(other as u64 + 1, host as u64 + 1);
        }
    }

    /// The status of the member on `host`.
    pub async fn status(&self, host: usize) -> Verdict<pb::StatusResponse> {
        Ok(self.tester(host).call(Method::Status, &json!({})).await?)
    }

    /// The id of the member on `host`.
    pub async fn id(&self, host: usize) -> Verdict<u64> {
        Ok(self.status(host).await?.header.unwrap_or_default().member_id)
    }

    /// The initial members, first the leader.
    pub async fn by_rank(&self) -> Verdict<Vec<usize>> {
        let leader = self.status(0).await?.leader;
        let mut ranked = Vec::new();
        for host in self.initial_hosts() {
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
