//! The machines of a volumes run, with their supervisor, their client, and the small faults that come at any time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_archive::{ArchiveSettings, Location};
use quorate_http_server::Method;
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::Rt;
use quorate_runtime::disk::Disk as _;
use quorate_sim_oracle::history::access::ROOT;
use quorate_sim_world::bucket::SimBucket;
use quorate_sim_world::clock;
use quorate_sim_world::disk::{Death, VolumeImage};
use quorate_sim_world::process::runtime::SimRuntime;
use serde_json::json;

use super::ledger::{self, Ledger, Writes};
use super::lineages::Lineages;
use crate::cluster::archive_tools as tools;
use crate::cluster::{REMOVED, settings};
use crate::scripted::bench::Bench;
use crate::scripted::verdict::{Verdict, demand, wait};
use crate::scripted::wire::{Tester, base64};

/// The hosts of the cluster, and the one of the cluster nearby.
pub const HOSTS: [usize; 3] = [0, 1, 2];
pub const NEARBY: usize = 3;

/// The time in which a cluster must heal.
pub const HEALS_SECS: u64 = 60;

/// The login of the client, if the cluster has users.
pub const USER: &str = "writer";
pub const PASSWORD: &str = "secret";

/// A volume that is not mounted, or an image of one.
#[derive(Clone)]
pub struct Volume(VolumeImage, Writes);

pub struct Site {
    pub bench: Bench,
    pub bucket: Option<Arc<SimBucket>>,
    pub has_faults: bool,
    /// A write that each response of the cluster must have.
    pub root: Option<u64>,
    pub ledger: Ledger,
    pub lineages: Lineages,
    pub has_logins: bool,
    pub acknowledged: Writes,
    /// How often a supervised member has ended because it was removed.
    pub removals: usize,
    is_supervised: [bool; 4],
    writes: u64,
    starts: u64,
}

impl Site {
    pub fn new(mut bench: Bench) -> Self {
        let (joins, snapshot_count) = (bench.rng.percent(75), *bench.rng.pick(&[10, 10_000]));
        bench.configure(|host| {
            let config = &mut host.member;
            (config.auto_join, config.auto_promote, config.wal_segment_bytes) = (joins, joins, 16 << 10);
            (config.snapshot_count, config.snapshot_catchup_entries) = (snapshot_count, snapshot_count / 2);
        });
        bench.hosts[NEARBY].settings.member.initial_cluster.drain(..HOSTS.len());
        let bucket = bench.rng.percent(40).then(|| SimBucket::new(&bench.world)).inspect(|bucket| bucket.heal());
        Self {
            bench,
            bucket,
            has_faults: false,
            root: None,
            ledger: Ledger::default(),
            lineages: Lineages::default(),
            has_logins: false,
            acknowledged: Writes::new(),
            removals: 0,
            is_supervised: [false; 4],
            writes: 0,
            starts: 0,
        }
    }

    pub fn joins(&self) -> bool {
        self.bench.hosts[0].settings.member.auto_join
    }

    /// Starts the member on `host`, again and again.
    pub fn start(&mut self, host: usize) {
        self.stop(host);
        self.starts += 1;
        self.bench.hosts[host].settings.member.archive = self.bucket.as_ref().map(|bucket| ArchiveSettings {
            location: Location::Given(bucket.for_process((host as u64 + 1, self.starts))),
            ..settings::archive(Duration::from_secs(4), Duration::from_secs(6), 1 << 20)
        });
        self.bench.launch(host);
        self.is_supervised[host] = true;
    }

    pub fn stop(&mut self, host: usize) {
        self.bench.end(host, Death::Kill);
        // An operator's shell may have the disk.
        self.bench.disk(host).end_process(Death::Exit, clock::now());
        self.is_supervised[host] = false;
    }

    /// Sends SIGTERM to the member on `host`, and does not start it again.
    pub fn terminate(&mut self, host: usize) {
        let (cluster, machine) = (Arc::clone(&self.bench.cluster), Arc::clone(&self.bench.hosts[host].machine));
        let limit = Duration::from_secs(3600);
        self.bench.world.new_node("kubelet").spawn(async move { cluster.stop_within(&machine, limit).await });
        self.is_supervised[host] = false;
    }

    /// A process for the operator's tools on `host`, in place of its member.
    pub fn shell(&mut self, host: usize) -> Rt {
        self.stop(host);
        Arc::new(SimRuntime::new(&self.bench.world, host as u64 + 1, "shell", self.bench.disk(host)))
    }

    /// Stops the member on `host`, and copies its volume.
    pub fn image(&mut self, host: usize) -> Verdict<Volume> {
        self.stop(host);
        self.audit()?;
        Ok(Volume(self.bench.disk(host).image(), self.ledger.held[host].clone()))
    }

    /// Stops the member on `host`, and gives it `volume`, or an empty one. Returns the one that it had.
    pub fn mount(&mut self, host: usize, volume: Option<Volume>) -> Verdict<Volume> {
        let (old, disk) = (self.image(host)?, self.bench.disk(host));
        disk.replace();
        self.ledger.held[host] = volume.map_or_else(Writes::new, |Volume(image, held)| {
            disk.put_back(image);
            held
        });
        Ok(old)
    }

    /// Deletes the WAL on `host`, whose member is stopped. The writes that only the WAL had are given up.
    pub fn delete_wal(&mut self, host: usize) {
        let (disk, config) = (self.bench.disk(host), &self.bench.hosts[host].settings.member);
        let (names, process) = (disk.names_in(&config.wal_path()).unwrap_or_default(), disk.begin_process());
        for name in names.iter().filter(|name| name.ends_with(".wal")) {
            process.remove_file(&config.wal_path().join(name)).expect("a healthy disk");
        }
        disk.end_process(Death::Exit, clock::now());
        self.ledger.held[host] = &self.ledger.held[host] & &Writes::from_iter(ledger::writes_in(&self.database(host)));
    }

    /// The content of the database on `host`; empty if there is none.
    pub fn database(&self, host: usize) -> Vec<u8> {
        let (disk, config) = (self.bench.disk(host), &self.bench.hosts[host].settings.member);
        let is_there = disk.names_in(&config.snap_dir()).unwrap_or_default().iter().any(|name| name == "quorate.redb");
        if is_there { disk.content_of(&config.database_path()) } else { Vec::new() }
    }

    /// Searches all volumes for the writes. Files that were moved aside do not count.
    pub fn audit(&mut self) -> Verdict {
        self.ledger.check_volumes(std::array::from_fn(|host| {
            let (disk, config) = (self.bench.disk(host), &self.bench.hosts[host].settings.member);
            let mut found = Writes::new();
            for dir in [config.wal_path(), config.snap_dir()] {
                for name in disk
                    .names_in(&dir)
                    .unwrap_or_default()
                    .iter()
                    .filter(|name| name.ends_with(".wal") || name.ends_with(".redb"))
                {
                    found.extend(ledger::writes_in(&disk.content_of(&dir.join(name))));
                }
            }
            found
        }))
    }

    /// Copies the database of a member of a healthy cluster.
    pub async fn back_up(&mut self) -> Verdict<Vec<u8>> {
        self.bench.stop(0).await?;
        let copy = self.database(0);
        self.start(0);
        demand(self.settles(&HOSTS, HEALS_SECS).await?, "a restarted member does not serve").map(|()| copy)
    }

    /// Lets up to `secs_max` seconds pass.
    pub async fn pass(&mut self, secs_max: u64) -> Verdict {
        let time = Duration::from_millis(self.bench.rng.below(secs_max * 1000));
        self.pass_time(time).await
    }

    pub async fn pass_time(&mut self, time: Duration) -> Verdict {
        let end = clock::now().plus(time);
        while clock::now() < end {
            self.round().await?;
        }
        Ok(())
    }

    /// Waits without faults until `hosts` are voters of one cluster that has no others. False if that takes `secs` seconds.
    pub async fn settles(&mut self, hosts: &[usize], secs: u64) -> Verdict<bool> {
        self.has_faults = false;
        self.bench.world.net.heal_all();
        let (end, mut good_rounds) = (clock::now().plus(Duration::from_secs(secs)), 0);
        while good_rounds < 3 && clock::now() < end {
            let known = self.ledger.held[hosts[0]].clone();
            let served = self.round().await?;
            let mut is_good =
                hosts.iter().all(|host| served.contains(host) && self.ledger.held[*host].is_superset(&known));
            if is_good {
                let client = self.client(hosts[0], USER).await.unwrap_or_else(|| self.bench.tester(hosts[0]));
                let listed = client.call::<pb::MemberListResponse>(Method::MemberList, &json!({})).await;
                is_good = listed.is_ok_and(|listed| {
                    listed.members.len() == hosts.len() && listed.members.iter().all(|one| !one.is_learner)
                });
            }
            good_rounds = if is_good { good_rounds + 1 } else { 0 };
        }
        Ok(good_rounds == 3)
    }

    /// Stops all members, before they begin a new lineage together.
    pub fn end_lineage(&mut self) {
        HOSTS.into_iter().for_each(|host| self.stop(host));
        self.lineages.may_fork();
        self.lineages.are_one();
    }

    /// Leaves a cluster that the run can audit and restart: alone, without logins, and with ordinary settings.
    pub async fn leave(&mut self) -> Verdict {
        self.mount(NEARBY, None)?;
        self.lineages.end_nearby();
        self.lineages.are_one();
        for host in HOSTS {
            let was_forced = self.bench.hosts[host].machine.member().is_some_and(|it| it.config().force_new_cluster);
            if self.bench.hosts[host].settings.member.desired.take().is_some() || was_forced {
                self.start(host);
            }
        }
        demand(self.settles(&HOSTS, HEALS_SECS).await?, "the cluster does not serve with ordinary settings")?;
        Box::pin(self.is_backed_up()).await?;
        if self.has_logins {
            self.client(0, ROOT).await.ok_or("root cannot log in")?.ask(Method::AuthDisable, &json!({})).await?;
        }
        Ok(())
    }

    /// Demands that new writes reach the archive, at the latest after the one command that the members name.
    async fn is_backed_up(&mut self) -> Verdict {
        let (Some(bucket), Some(&write)) = (self.bucket.clone(), self.ledger.held[0].last()) else { return Ok(()) };
        let (end, mut has_taken_over) = (clock::now().plus(Duration::from_secs(HEALS_SECS)), false);
        while !bucket.objects().values().any(|object| ledger::writes_in(object).any(|found| found == write)) {
            demand(clock::now() < end, "the cluster serves, and its writes do not reach the archive")?;
            let refused = self.bench.hosts[0].machine.member().filter(tools::needs_takeover);
            if let Some(member) = refused.filter(|_| !has_taken_over) {
                tools::take_over(&self.bench.world, &bucket, &member).await;
                has_taken_over = true;
            }
            self.round().await?;
        }
        Ok(())
    }

    /// Supervises, and writes at each member that is ready. Returns the hosts that have responded.
    async fn round(&mut self) -> Verdict<Vec<usize>> {
        let (mut asked, is_supervised) = (Vec::new(), self.is_supervised);
        for host in (0..=NEARBY).filter(|host| is_supervised[*host]) {
            let last_words = self.bench.hosts[host].machine.last_words();
            self.removals += usize::from(last_words.as_deref() == Some(REMOVED));
            if last_words.is_some() || (self.has_faults && self.bench.rng.percent(2)) {
                self.start(host);
            } else if self.bench.hosts[host].machine.server().is_some() {
                let any_key = json!({"key": base64("w"), "serializable": true});
                let is_open = self.has_logins && self.bench.tester(host).ask(Method::Range, &any_key).await.is_ok();
                demand(!is_open, "a client reads without a login")?;
                self.writes += 1;
                self.ledger.foreign.extend((host == NEARBY).then_some(self.writes));
                asked.push((host, self.writes));
            }
        }
        if self.has_faults && self.bench.rng.percent(5) {
            let host = *self.bench.rng.pick(&HOSTS);
            self.isolate(host);
        } else if self.has_faults && self.bench.rng.percent(15) {
            self.bench.world.net.heal_all();
        }
        let responses = join_all(asked.iter().map(|&(host, write)| Box::pin(self.write(host, write)))).await;
        let mut served = Vec::new();
        for ((host, write), writes) in asked.into_iter().zip(responses) {
            let Some(made) = writes else { continue };
            let writes = Vec::from_iter(made.iter().map(|(write, _)| *write));
            let has_root = host == NEARBY || self.root.is_none_or(|root| writes.contains(&root));
            demand(has_root, "an empty cluster was bootstrapped beside an archive with data")?;
            self.ledger.on_response(host, host == NEARBY, &writes)?;
            self.acknowledged.insert(write);
            self.lineages.on_response(host == NEARBY, made);
            served.push(host);
        }
        self.bucket.iter().try_for_each(|bucket| self.ledger.check_archive(&bucket.objects()))?;
        wait(self.bench.rng.between(200, 1000)).await;
        Ok(served)
    }

    /// Cuts `host` off from the other members.
    pub fn isolate(&self, host: usize) {
        self.bench.cut(host, HOSTS);
    }

    /// A client that has logged in, if that is needed. A write without a login would reach the archive, and no database.
    async fn client(&self, host: usize, user: &str) -> Option<Tester> {
        let (client, login) = (self.bench.tester(host), json!({"name": user, "password": PASSWORD}));
        if !self.has_logins {
            return Some(client);
        }
        let pb::AuthenticateResponse { token, .. } =
            clock::within(Duration::from_millis(500), client.call(Method::Authenticate, &login)).await?.ok()?;
        Some(client.with("token", &token))
    }

    /// Returns all writes that the member has after this one, each with its revision.
    async fn write(&self, host: usize, write: u64) -> Option<Vec<(u64, i64)>> {
        let all =
            json!({"key": base64("w"), "range_end": base64("x"), "sort_target": "CREATE", "sort_order": "ASCEND"});
        let txn = json!({"success": [{"request_put": {"key": base64(ledger::key(write))}}, {"request_range": all}]});
        let response: pb::TxnResponse =
            clock::within(Duration::from_millis(500), self.client(host, USER).await?.call(Method::Txn, &txn))
                .await?
                .ok()?;
        let Some(pb::response_op::Response::ResponseRange(all)) = &response.responses.last()?.response else {
            return None;
        };
        let made = |row: &bytes::Bytes| {
            let revision = <quorate_proto::mvccpb::KeyValue as prost::Message>::decode(&row[..]).ok()?.mod_revision;
            Some((ledger::writes_in(row).next()?, revision))
        };
        Some(all.kvs.iter().filter_map(made).collect())
    }
}
