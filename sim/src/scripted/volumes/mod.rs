//! Volumes runs: an operator's mishaps strike any number of members while the automation is on. Volumes come late, are
//! lost, swapped, cloned or rolled back, members are forced or restored, and a second cluster runs nearby.
//!
//! Several lineages arise here (`lineages`). `ledger` demands that no step of the product removes the last copy of a write,
//! and that two lineages never serve as one cluster. After a harmless mishap the cluster must heal by itself, and after any
//! other by the commands of docs/data-safety.md. Then it meets all checkers.

mod ledger;
mod lineages;
mod platform;
mod site;

use std::sync::Arc;
use std::time::Duration;

use quorate_member::ids::initial_member_id;
use quorate_runtime::disk::OpenMode;
use quorate_sim_oracle::checkers::Violation;
use quorate_sim_world::mishap;

use self::site::{HEALS_SECS, HOSTS, NEARBY, Site};
use super::bench::{self, Bench, PEER_PORT, until, url};
use super::verdict::{Verdict, demand, wait};
use crate::faults::Stage;
use crate::preset::{Script, Setup};

/// The name under which a volumes run reports a violation.
pub const LAST_COPY: &str = "last_copy";

/// The time after which the operator stops hoping that a cluster heals.
const HOPED_SECS: u64 = 15;

#[derive(Clone, Copy, Debug)]
enum Mishap {
    Late,
    /// All volumes are missing, and one comes back without its WAL.
    LateWithoutWal,
    Lost,
    Swapped,
    RolledBack,
    /// Two members go back by one election, and use its term again while their connections to the third one are open.
    TermUsedTwice,
    DatabasesVanish,
    /// The database of an earlier cluster with the same flags is copied onto a member's.
    OtherDatabase,
    Cloned,
    Forced,
    /// `--force-new-cluster` stays in the settings of a member of a healthy cluster.
    FlagForgotten,
    Restored,
    /// One member is restored from an older backup than the others, at the same revision.
    RestoredApart,
}

/// A volumes run.
pub(crate) fn preset() -> (Setup, Script) {
    let script = async |stage: Arc<Stage>| {
        let mut site = Site::new(Bench::on(&stage));
        let played = match site.joins() && stage.world.rng("platform").percent(30) {
            true => Box::pin(platform::play(&mut site)).await,
            false => Box::pin(play(&mut site)).await,
        };
        let left = if played.is_ok() { Box::pin(site.leave()).await } else { played };
        if let Err(what) = left {
            stage.recorder.give_up_revisions();
            return vec![Violation { checker: LAST_COPY, what }];
        }
        stage.cluster.supervise_all();
        site.lineages.hand_over(&stage.recorder)
    };
    (bench::setup(HOSTS.len()), Box::new(move |stage, _| Box::pin(script(stage))))
}

async fn play(site: &mut Site) -> Verdict {
    use Mishap::*;
    let world = Arc::clone(&site.bench.world);
    HOSTS.into_iter().for_each(|host| site.start(host));
    demand(site.settles(&HOSTS, HEALS_SECS).await?, "the cluster does not form")?;
    while site.bucket.as_ref().is_some_and(|bucket| bucket.restorable().is_empty()) {
        site.pass(1).await?;
    }
    site.root = site.bucket.as_ref().and(site.ledger.held[0].first().copied());
    let (mut backup, mut is_settled) = (site.back_up().await?, true);
    // With `--auto-join`, a member mostly notices this mishap at its start.
    let twice_percent = if site.joins() { 3 } else { 30 };
    for is_last in [false, true] {
        let rng = &mut site.bench.rng;
        let mishap =
            *rng.pick(&[Late, Late, Lost, Swapped, RolledBack, RolledBack, DatabasesVanish, Cloned, Forced, Restored]);
        let mishap = if is_last && world.rng("without a WAL").percent(15) { LateWithoutWal } else { mishap };
        let mishap = if !is_last && world.rng("another database").percent(12) { OtherDatabase } else { mishap };
        let mishap = if !is_last && world.rng("two backups").percent(8) { RestoredApart } else { mishap };
        let mishap = if !is_last && world.rng("a term twice").percent(twice_percent) { TermUsedTwice } else { mishap };
        let mishap = if !is_last && world.rng("a forgotten flag").percent(8) { FlagForgotten } else { mishap };
        let mut hosts = HOSTS;
        hosts.rotate_left(rng.below(3) as usize);
        let (count, overlaps) = (rng.between(1, 3) as usize, rng.percent(30) && !is_last);
        site.has_faults = rng.percent(60);
        world.tell(format!("MISHAP {mishap:?} of the hosts {:?}; --auto-join={}", &hosts[..count], site.joins()));
        let forks_at_once = match mishap {
            Swapped | DatabasesVanish | Cloned | RolledBack | TermUsedTwice | OtherDatabase | FlagForgotten => false,
            Lost if count == HOSTS.len() => false,
            Late | Lost => !site.joins() || count == HOSTS.len() || !is_settled,
            _ => true,
        };
        if forks_at_once {
            site.lineages.may_fork();
        }
        let heals = Box::pin(strike(site, mishap, hosts, count, &backup)).await? && is_settled;
        site.pass(12).await?;
        is_settled = !overlaps;
        if !overlaps && !site.settles(&HOSTS, if heals { HEALS_SECS } else { HOPED_SECS }).await? {
            demand(!heals, &format!("the cluster does not heal after {mishap:?}"))?;
            Box::pin(recover(site, &backup)).await?;
        }
        if !overlaps && !is_last {
            site.lineages.are_one();
            backup = site.back_up().await?;
        }
    }
    Ok(())
}

/// Strikes the first `count` of `hosts`. Returns true if the cluster must heal by itself.
async fn strike(site: &mut Site, mishap: Mishap, hosts: [usize; 3], count: usize, backup: &[u8]) -> Verdict<bool> {
    let (struck, spared) = hosts.split_at(count);
    let (mut volumes, is_one_that_joins) = (Vec::new(), count == 1 && site.joins());
    match mishap {
        Mishap::Late | Mishap::Lost => {
            if matches!(mishap, Mishap::Lost) && spared.is_empty() {
                site.end_lineage();
            }
            for host in struck {
                volumes.push(site.mount(*host, None)?);
                site.start(*host);
            }
            if matches!(mishap, Mishap::Lost) {
                return Ok(is_one_that_joins);
            }
            for (host, volume) in struck.iter().zip(volumes) {
                site.pass(20).await?;
                site.mount(*host, Some(volume))?;
                site.start(*host);
            }
            Ok(site.joins())
        }
        Mishap::LateWithoutWal => {
            for host in hosts {
                volumes.push(site.mount(host, None)?);
                site.start(host);
            }
            site.pass(20).await?;
            site.mount(hosts[0], volumes.into_iter().next())?;
            site.delete_wal(hosts[0]);
            site.start(hosts[0]);
            // The second start must not take the volume for an empty one.
            site.pass(8).await?;
            site.start(hosts[0]);
            Ok(false)
        }
        Mishap::Swapped => {
            for _ in 0..2 {
                let first = site.mount(hosts[0], None)?;
                let second = site.mount(hosts[1], Some(first))?;
                site.mount(hosts[0], Some(second))?;
                hosts[..2].iter().for_each(|host| site.start(*host));
                site.pass(10).await?;
            }
            Ok(true)
        }
        Mishap::RolledBack => {
            for host in struck {
                volumes.push(site.image(*host)?);
                site.start(*host);
            }
            site.pass(12).await?;
            if count == 2 && site.bench.rng.percent(70) {
                site.isolate(spared[0]);
            }
            if spared.is_empty() && !site.lineages.may_differ {
                site.end_lineage()
            } else {
                site.lineages.may_fork()
            }
            for (host, volume) in struck.iter().zip(volumes) {
                site.mount(*host, Some(volume))?;
                site.start(*host);
            }
            // Behind a partition, one member that has gone back and one that lags are a majority.
            Ok(is_one_that_joins && !site.has_faults)
        }
        Mishap::TermUsedTwice => Box::pin(use_a_term_twice(site)).await.map(|()| false),
        Mishap::DatabasesVanish => {
            site.audit()?;
            for host in struck.iter().take(2) {
                site.bench.strike(*host, mishap::Mishap::DatabaseVanishes).ok();
                site.ledger.held[*host].clear();
                site.start(*host);
            }
            Ok(true)
        }
        Mishap::OtherDatabase => {
            site.end_lineage();
            for host in hosts {
                volumes.push(site.mount(host, None)?);
                site.start(host);
            }
            site.pass(12).await?;
            let other = site.database(hosts[0]);
            site.end_lineage();
            for (host, volume) in hosts.into_iter().zip(volumes) {
                site.mount(host, Some(volume))?;
            }
            site.ledger.held[hosts[0]].clear();
            let db = site.bench.hosts[hosts[0]].settings.member.snap_dir().join("db");
            let file = site.shell(hosts[0]).open(&db, OpenMode::ReadWrite).expect("a healthy disk");
            file.set_len(0).and_then(|()| file.write_all_at(&other, 0)).expect("a healthy disk");
            drop(file);
            hosts.into_iter().for_each(|host| site.start(host));
            site.pass(20).await?;
            // As the member's refusal says, the operator removes both names.
            site.bench.strike(hosts[0], mishap::Mishap::DatabaseVanishes).ok();
            site.shell(hosts[0]).remove_file(&db).ok();
            site.ledger.held[hosts[0]].clear();
            site.start(hosts[0]);
            Ok(true)
        }
        Mishap::Cloned => {
            let clone = site.image(hosts[0])?;
            site.start(hosts[0]);
            site.pass(4).await?;
            let (config, original) = (&site.bench.hosts[NEARBY].settings.member, &site.bench.hosts[hosts[0]].machine);
            let initial_member = initial_member_id(&config.advertise_peer_urls, &config.initial_cluster_token);
            site.lineages
                .set_nearby(original.last_member().filter(|_| count > 1).or(Some(initial_member)).map(|id| id.0));
            site.mount(NEARBY, Some(clone).filter(|_| count > 1))?;
            site.bench.hosts[NEARBY].settings.member.force_new_cluster = count == 3;
            if site.bench.world.rng("the original is down").percent(50) {
                site.stop(hosts[0]);
                site.start(NEARBY);
                site.pass(10).await?;
                site.start(hosts[0]);
            }
            site.start(NEARBY);
            Ok(true)
        }
        Mishap::Forced => {
            site.isolate(hosts[0]);
            site.pass(4).await?;
            struck.iter().for_each(|host| force(site, *host));
            Ok(false)
        }
        Mishap::FlagForgotten => {
            site.bench.hosts[hosts[0]].settings.member.force_new_cluster = true;
            site.start(hosts[0]);
            demand(site.settles(&HOSTS, HEALS_SECS).await?, "a forgotten flag parts a member from its cluster")?;
            // After a power failure it is the first one back.
            hosts.into_iter().for_each(|host| site.stop(host));
            site.start(hosts[0]);
            site.pass(20).await?;
            site.bench.hosts[hosts[0]].settings.member.force_new_cluster = false;
            hosts[1..].iter().for_each(|host| site.start(*host));
            Ok(true)
        }
        Mishap::Restored => restore(site, struck, backup, "").await.map(|()| count == HOSTS.len()),
        Mishap::RestoredApart => {
            let newer = site.back_up().await?;
            for (hosts, backup) in [(&hosts[1..], &newer[..]), (&hosts[..1], backup)] {
                // Each write has made one revision.
                let bump = 1_000_000 - ledger::Writes::from_iter(ledger::writes_in(backup)).len();
                restore(site, hosts, backup, &format!(" --mark-compacted --bump-revision {bump}")).await?;
            }
            Ok(false)
        }
    }
}

async fn use_a_term_twice(site: &mut Site) -> Verdict {
    let (ranked, mut images) = (site.bench.by_rank().await?, Vec::new());
    let (spared, struck) = (ranked[0], &ranked[1..]);
    site.has_faults = false;
    for host in struck {
        images.push(site.image(*host)?);
        site.start(*host);
    }
    site.pass_time(Duration::from_millis(300)).await?;
    site.start(spared);
    until("a member leads", async || Ok(site.bench.cluster.leader().is_some())).await?;
    site.pass_time(Duration::from_millis(1)).await?;
    site.lineages.may_fork();
    for (host, image) in struck.iter().zip(images) {
        site.mount(*host, Some(image))?;
        site.start(*host);
    }
    // The partition begins after the handshakes, and ends before a connection times out.
    wait(30).await;
    site.isolate(spared);
    site.pass_time(Duration::from_secs(3)).await?;
    site.bench.world.net.heal_all();
    Ok(())
}

fn force(site: &mut Site, host: usize) {
    site.bench.hosts[host].settings.member.force_new_cluster = true;
    site.start(host);
    site.bench.hosts[host].settings.member.force_new_cluster = false;
}

/// Restores `hosts` with the ids that they had at the beginning.
async fn restore(site: &mut Site, hosts: &[usize], backup: &[u8], flags: &str) -> Verdict {
    let cluster = HOSTS.map(|host| format!("m{}={}", host + 1, url(host, PEER_PORT))).join(",");
    if hosts.len() == HOSTS.len() {
        site.end_lineage();
    }
    for host in hosts {
        site.mount(*host, None)?;
        let (rt, config) = (site.shell(*host), &site.bench.hosts[*host].settings.member);
        rt.open("/backup.db".as_ref(), OpenMode::CreateNew)
            .and_then(|file| file.write_all_at(backup, 0))
            .expect("a healthy disk");
        let command = format!(
            "snapshot restore /backup.db --skip-hash-check --data-dir {} --name {} --initial-cluster {cluster} \
             --initial-advertise-peer-urls {}{flags}",
            config.data_dir.display(),
            config.name,
            url(*host, PEER_PORT)
        );
        quorate_utl::output_on(&rt, &Vec::from_iter(command.split(' '))).await?;
    }
    hosts.iter().for_each(|host| site.start(*host));
    Ok(())
}

/// The operator decides: for the member that has served the most writes, or else for the backup.
async fn recover(site: &mut Site, backup: &[u8]) -> Verdict {
    site.audit()?;
    let chosen = HOSTS.into_iter().max_by_key(|host| site.ledger.held[*host].len()).expect("there are hosts");
    let others = HOSTS.into_iter().filter(|host| *host != chosen);
    site.bench.world.tell(format!("the operator decides for m{}", chosen + 1));
    if site.joins() && !site.ledger.held[chosen].is_empty() {
        others.clone().try_for_each(|host| site.mount(host, None).map(drop))?;
        site.end_lineage();
        force(site, chosen);
        // A member that knows of its removal cannot be forced.
        if site.settles(&[chosen], HOPED_SECS).await? {
            others.for_each(|host| site.start(host));
            return demand(site.settles(&HOSTS, HEALS_SECS).await?, "nobody joins the forced member");
        }
    }
    let seen = site.lineages.highest_revision;
    restore(site, &HOSTS, backup, "").await?;
    demand(site.settles(&HOSTS, HEALS_SECS).await?, "the restored cluster does not serve")?;
    demand(site.lineages.last_revision() > seen, &format!("the restored cluster is not above the revision {seen}"))
}
