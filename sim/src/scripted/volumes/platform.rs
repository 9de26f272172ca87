//! Volumes runs on a platform such as Kubernetes. The operator changes only the desired state, which reaches each member at
//! another time. The cluster must reach that state, and keep each acknowledged write that the operator has not given up.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_http_server::Method;
use quorate_member::{DesiredSource, DesiredState, MemberConfig, Restore};
use quorate_runtime::disk::OpenMode;
use quorate_runtime::{BoxFuture, Rt};
use quorate_sim_oracle::history::access::ROOT;
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::disk::Death;
use quorate_sim_world::lock;
use serde_json::{Value, json};

use super::site::{HEALS_SECS, HOSTS, PASSWORD, Site, USER};
use crate::scripted::bench::until;
use crate::scripted::verdict::{Verdict, demand};

/// The user whose password changes.
const ROTATED: &str = "ann";

/// What one member is given.
#[derive(Debug, Default)]
struct Projection {
    /// The desired states, each with the time at which it arrives.
    states: Mutex<Vec<(SimTime, Value)>>,
    backup: Mutex<Vec<u8>>,
    /// The password of [`ROTATED`], after the first one.
    rotated: Mutex<Option<&'static str>>,
}

impl DesiredSource for Projection {
    fn read(&self) -> Result<DesiredState, String> {
        let states = lock(&self.states);
        let (_, json) = states.iter().rfind(|(at, _)| *at <= clock::now()).expect("a pod begins with a state");
        let mut state = DesiredState::parse(json.to_string())?;
        state.passwords.extend([USER, ROOT].map(|user| (user.to_owned(), PASSWORD.to_owned())));
        state.passwords.insert(ROTATED.to_owned(), lock(&self.rotated).unwrap_or("first").to_owned());
        Ok(state)
    }

    fn archive(&self) -> String {
        String::new()
    }

    fn restore(&self, rt: &Rt, member: MemberConfig, from: Restore) -> BoxFuture<'static, Result<String, String>> {
        let file = rt.open(from.snapshot.as_deref().expect("a snapshot").as_ref(), OpenMode::OpenOrCreate);
        match file.and_then(|file| file.write_all_at(&lock(&self.backup), 0)) {
            Ok(()) => quorate_utl::restore(rt, member, from),
            Err(error) => Box::pin(std::future::ready(Err(error.to_string()))),
        }
    }
}

struct Platform<'a> {
    site: &'a mut Site,
    state: Value,
    projections: [Arc<Projection>; 3],
}

/// Plays two changes or disasters, and then changes a password.
pub async fn play(site: &mut Site) -> Verdict {
    let projections = HOSTS.map(|_| Arc::<Projection>::default());
    for (host, projection) in site.bench.hosts.iter_mut().zip(&projections) {
        host.settings.member.desired = Some(projection.clone());
        // As in the chart without TLS, root's password is the peer credential.
        host.settings.member.peer_secret = None;
    }
    site.has_logins = site.bench.rng.percent(50);
    let users = site.has_logins.then(|| json!({USER: {"w": "readwrite"}, ROTATED: {}}));
    let mut platform = Platform { site, state: json!({"members": names(3), "users": users}), projections };
    HOSTS.into_iter().for_each(|host| platform.start_pod(host));
    platform.settles(&HOSTS, "the installation").await?;
    platform.site.root = platform.site.ledger.held[0].first().copied();
    for round in 0..2 {
        match platform.site.bench.rng.below(4) {
            0 => Box::pin(platform.shrink_and_grow()).await?,
            1 if platform.site.bench.world.rng("all return").percent(35) => {
                Box::pin(platform.all_return(round)).await?
            }
            1 if platform.site.bench.world.rng("outdated token").percent(35) => {
                Box::pin(platform.outdated_token(round)).await?
            }
            1 => Box::pin(platform.lose_two(round)).await?,
            2 => Box::pin(platform.change_of_mind(round)).await?,
            _ => Box::pin(platform.lose_all(round)).await?,
        }
        platform.site.lineages.are_one();
    }
    if platform.site.has_logins {
        Box::pin(platform.rotate()).await?;
    }
    Ok(())
}

fn names(count: usize) -> Value {
    (1..=count).map(|number| format!("m{number}")).collect()
}

impl Platform<'_> {
    /// Changes a field. The pods of `hosts` get it within 15 seconds.
    fn change(&mut self, field: &str, value: Value, hosts: &[usize]) {
        self.site.bench.world.tell(format!("DESIRED {field} = {value}"));
        self.state[field] = value;
        for host in hosts {
            let at = clock::now().plus(Duration::from_millis(self.site.bench.rng.below(15_000)));
            lock(&self.projections[*host].states).push((at, self.state.clone()));
        }
    }

    fn start_pod(&mut self, host: usize) {
        lock(&self.projections[host].states).push((clock::now(), self.state.clone()));
        self.site.start(host);
    }

    async fn settles(&mut self, hosts: &[usize], after: &str) -> Verdict {
        let acknowledged = self.site.acknowledged.clone();
        demand(
            self.site.settles(hosts, HEALS_SECS).await?,
            &format!("the desired state is not reached after {after}"),
        )?;
        let lost = &acknowledged - &self.site.ledger.held[0];
        demand(lost.is_empty(), &format!("the acknowledged writes {lost:?} are lost after {after}"))
    }

    /// A machine misses two changes of a password. Later the operator goes back to an earlier one.
    async fn rotate(&mut self) -> Verdict {
        let mut hosts = HOSTS;
        hosts.rotate_left(self.site.bench.rng.below(3) as usize);
        let (late, others) = (hosts[0], &hosts[1..]);
        self.site.stop(late);
        self.give_password("second", others, others, "second").await?;
        self.start_pod(late);
        self.site.has_faults = true;
        self.site.pass(10).await?;
        self.settles(&HOSTS, "a start with an old password").await?;
        self.give_password("first", &[late], &HOSTS, "second").await?;
        self.give_password("third", others, &HOSTS, "third").await?;
        self.give_password("first", &hosts[..2], &HOSTS, "third").await?;
        self.give_password("first", &HOSTS, &HOSTS, "first").await
    }

    /// Changes the password in the files of `hosts`. Some seconds later, `valid` must log in at all of `running`.
    async fn give_password(
        &mut self,
        password: &'static str,
        hosts: &[usize],
        running: &[usize],
        valid: &str,
    ) -> Verdict {
        hosts.iter().for_each(|host| *lock(&self.projections[*host].rotated) = Some(password));
        self.site.pass_time(Duration::from_secs(5)).await?;
        let login = json!({"name": ROTATED, "password": valid});
        for host in running {
            let logs_in = async || Ok(self.site.bench.tester(*host).ask(Method::Authenticate, &login).await.is_ok());
            until(&format!("the password is {valid:?} after {hosts:?} were given {password:?}"), logs_in).await?;
        }
        Ok(())
    }

    async fn shrink_and_grow(&mut self) -> Verdict {
        let (kept, others) = HOSTS.split_at(self.site.bench.rng.between(1, 2) as usize);
        self.change("continueFrom", Value::Null, &[]);
        self.change("members", names(kept.len()), kept);
        others.iter().for_each(|host| self.site.terminate(*host));
        self.settles(kept, "shrinking").await?;
        self.change("members", names(3), kept);
        let (is_emptied, removals) = (self.site.bench.rng.percent(60), self.site.removals);
        for host in others {
            if is_emptied {
                self.site.mount(*host, None)?;
            }
            self.start_pod(*host);
        }
        self.site.has_faults = !is_emptied;
        self.site.pass(20).await?;
        self.settles(&HOSTS, "growing").await?;
        demand(!is_emptied || self.site.removals == removals, "a member that is desired was removed")
    }

    async fn lose_two(&mut self, round: u32) -> Verdict {
        let survivor = *self.site.bench.rng.pick(&HOSTS);
        let others = HOSTS.into_iter().filter(|host| *host != survivor);
        for host in others.clone() {
            self.site.stop(host);
            if self.site.bench.rng.percent(25) {
                self.site.mount(host, None)?;
            }
            self.site.ledger.held[host].clear();
        }
        // The survivor applies nothing more until it has begun the next lineage.
        self.site.lineages.may_fork();
        self.site.lineages.are_one();
        self.site.acknowledged.clone_from(&self.site.ledger.held[survivor]);
        self.change(
            "continueFrom",
            json!({"member": format!("m{}", survivor + 1), "token": round.to_string()}),
            &[survivor],
        );
        self.site.has_faults = self.site.bench.rng.percent(50);
        self.site.pass(45).await?;
        self.site.isolate(survivor);
        others.for_each(|host| self.start_pod(host));
        self.site.pass(30).await?;
        self.settles(&HOSTS, "continueFrom").await?;
        // The instruction stays, and must not take a partition for another disaster.
        self.site.isolate(survivor);
        self.site.pass(25).await?;
        self.settles(&HOSTS, "a later partition").await
    }

    /// The operator names a member that is behind, but all three come back with their data. No write may be given up.
    async fn all_return(&mut self, round: u32) -> Verdict {
        self.site.stop(2);
        self.site.pass_time(Duration::from_secs(5)).await?;
        [0, 1].into_iter().for_each(|host| self.site.stop(host));
        self.change("continueFrom", json!({"member": "m3", "token": round.to_string()}), &[]);
        let mut hosts = HOSTS;
        hosts.rotate_left(self.site.bench.rng.below(3) as usize);
        for host in hosts {
            self.start_pod(host);
            self.site.pass(5).await?;
        }
        self.settles(&HOSTS, "the return of all members").await
    }

    /// The others use a token up while its survivor is down. Later that member is cut off, and gets the old file.
    async fn outdated_token(&mut self, round: u32) -> Verdict {
        let wish = json!({"member": "m3", "token": round.to_string()});
        self.site.stop(2);
        self.change("continueFrom", wish.clone(), &[0, 1]);
        self.site.pass_time(Duration::from_secs(25)).await?;
        self.change("continueFrom", Value::Null, &[0, 1]);
        self.start_pod(2);
        self.settles(&HOSTS, "a used token").await?;
        self.site.pass_time(Duration::from_secs(15)).await?;
        self.site.isolate(2);
        self.change("continueFrom", wish, &[2]);
        self.site.pass_time(Duration::from_secs(45)).await?;
        let is_alone = self.site.bench.hosts[2].machine.member().is_some_and(|it| it.view().members().len() == 1);
        demand(!is_alone, "a token that was used up has forced a new cluster")?;
        self.change("continueFrom", Value::Null, &[2]);
        self.settles(&HOSTS, "an outdated token").await
    }

    /// The first member continues, but the others have the cluster after all: they were only cut off, or they return when it has
    /// died. It must not serve beside them, or replace their data.
    async fn change_of_mind(&mut self, round: u32) -> Verdict {
        self.site.lineages.may_fork();
        let (is_cut_off, others) = (self.site.bench.rng.percent(40), [1, 2]);
        self.site.isolate(0);
        others.into_iter().filter(|_| !is_cut_off).for_each(|host| self.site.stop(host));
        self.change("continueFrom", json!({"member": "m1", "token": round.to_string()}), &HOSTS);
        self.site.pass_time(Duration::from_secs(45)).await?;
        if !is_cut_off {
            self.site.stop(0);
            let next =
                self.site.bench.rng.percent(50).then(|| json!({"member": "m2", "token": format!("{round} again")}));
            if next.is_some() {
                [0, 2].into_iter().for_each(|host| self.site.ledger.held[host].clear());
            }
            self.change("continueFrom", json!(next), &[]);
            others.into_iter().for_each(|host| self.start_pod(host));
            self.site.pass_time(Duration::from_secs(30)).await?;
            self.site.bench.world.net.heal_all();
            self.start_pod(0);
        }
        self.site.bench.world.net.heal_all();
        self.site.pass_time(Duration::from_secs(10)).await?;
        self.site.acknowledged.clone_from(&self.site.ledger.held[1]);
        self.site.pass(10).await?;
        self.site.mount(0, None)?;
        self.start_pod(0);
        self.settles(&HOSTS, "a change of mind").await
    }

    async fn lose_all(&mut self, round: u32) -> Verdict {
        let saved = self.site.ledger.held[0].clone();
        *lock(&self.projections[0].backup) = self.site.back_up().await?;
        self.site.acknowledged = saved;
        self.change("restore", json!({"snapshot": format!("/backup-{round}.db"), "flags": ["--skip-hash-check"]}), &[]);
        self.site.end_lineage();
        HOSTS.into_iter().try_for_each(|host| self.site.mount(host, None).map(drop))?;
        HOSTS.into_iter().for_each(|host| self.start_pod(host));
        // The power fails at any call of the restore.
        let disk = Arc::clone(self.site.bench.disk(0));
        disk.light_fuse(self.site.bench.rng.below(700));
        let end = clock::now().plus(Duration::from_secs(4));
        while !disk.is_fuse_blown() && clock::now() < end {
            clock::sleep(Duration::from_millis(1)).await;
        }
        let death = *self.site.bench.rng.pick(&[Death::Kill, Death::PowerFailure]);
        self.site.bench.end(0, death);
        self.site.start(0);
        self.site.has_faults = true;
        self.site.pass(20).await?;
        self.settles(&HOSTS, "the restore").await
    }
}
