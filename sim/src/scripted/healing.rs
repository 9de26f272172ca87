//! The scripted test `healing`: what members with `--auto-join` must do, and above all what they must refuse.

use quorate_http_server::Method;
use quorate_member::PeerSecret;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::disk::Death;
use quorate_sim_world::mishap::Mishap;
use serde_json::json;

use super::Log;
use super::bench::{Bench, METRICS_PORT, PEER_PORT, until};
use super::verdict::{Verdict, demand, has, has_some, same, wait};
use super::wire::{Ask, base64};
use crate::cluster::REMOVED;
use crate::thresholds::{self, ThresholdOverride};

/// The host that is no initial member.
const SPARE: usize = 3;

/// Longer than a member waits for a majority.
const LONG_MS: u64 = 35_000;

/// The time between two rounds in which compacted values are erased.
const ROUND_MS: u64 = 20_000;

pub async fn run(mut bench: Bench, log: Log<'_>) -> Verdict {
    thresholds::switch_to(&[ThresholdOverride { name: "erase-round", values: vec![Some(ROUND_MS * 1000)] }]);
    bench.configure(|settings| (settings.member.auto_join, settings.member.auto_promote) = (true, true));
    // A majority of the initial members is not enough.
    (0..2).for_each(|host| bench.launch(host));
    wait(6000).await;
    is_waiting(&bench, 0).await?;
    bench.launch(2);
    for host in bench.initial_hosts() {
        bench.serves(host).await?;
    }
    has(log, 3, "bootstrapping the cluster")?;
    bench.tester(0).ask(Method::Put, &json!({"key": base64("kept")})).await?;
    wait(6000).await;
    match bench.part(6) {
        0 => two_volumes_are_lost(&mut bench, log).await,
        1 => names_come_and_go(&mut bench).await,
        2 => a_volume_goes_back(&bench).await,
        3 => a_disk_keeps_failing(&mut bench, log).await,
        4 => a_stranger_gets_nothing(&mut bench, log).await,
        _ => Box::pin(a_secret_is_compacted(&bench)).await,
    }
}

/// The member is alive and not ready, and no gRPC client gets a response.
async fn is_waiting(bench: &Bench, host: usize) -> Verdict {
    let probe = bench.tester(host).at_port(METRICS_PORT);
    probe.get("/livez").await?.is(200, "ok\n")?;
    same("the status of /readyz", probe.get("/readyz").await?.status, 503)?;
    demand(probe.get("/metrics").await?.text().contains("quorate_mending{step=\"joining\"} 1"), "no metric tells it")?;
    demand(bench.status(host).await.is_err(), "a member without data serves a client")
}

async fn members(bench: &Bench) -> Verdict<Vec<pb::Member>> {
    Ok(bench.tester(0).call::<pb::MemberListResponse>(Method::MemberList, &json!({})).await?.members)
}

async fn two_volumes_are_lost(bench: &mut Bench, log: Log<'_>) -> Verdict {
    // The survivor may be unreachable, too.
    if bench.rng.percent(50) {
        bench.end(0, Death::Kill);
    }
    let volumes = [1, 2].map(|host| (host, bench.image(host)));
    (1..3).for_each(|host| bench.disk(host).replace());
    bench.hosts[1].settings.member.force_new_cluster = true;
    bench.refuses_to_start(1, "--force-new-cluster needs the data").await?;
    bench.hosts[1].settings.member.force_new_cluster = false;
    (1..3).for_each(|host| bench.launch(host));
    wait(LONG_MS).await;
    is_waiting(bench, 1).await?;
    is_waiting(bench, 2).await?;
    // They were only late.
    for (host, volume) in volumes {
        bench.end(host, Death::Kill);
        bench.disk(host).put_back(volume);
    }
    has(log, 3, "bootstrapping the cluster")
}

/// A volume goes back at the worst time: only its member and the leader have the last write. With the third member it would
/// be a majority that lacks this write.
async fn a_volume_goes_back(bench: &Bench) -> Verdict {
    let (ranked, last) = (bench.by_rank().await?, json!({"key": base64("last")}));
    let (leader, host, third, id) = (ranked[0], ranked[1], ranked[2], bench.id(ranked[1]).await?);
    bench.strike(host, Mishap::ImageIsTaken)?;
    bench.start(host).await?;
    bench.cut(leader, [third]);
    bench.tester(leader).ask(Method::Put, &last).await?;
    bench.strike(host, Mishap::ImageIsPutBack)?;
    bench.launch(host);
    // It restarts in place as soon as it knows.
    demand(bench.ends(host).await?.contains("for self-healing"), "the member ends for another reason")?;
    bench.launch(host);
    wait(8000).await;
    demand(bench.tester(third).ask(Method::Put, &last).await.is_err(), "a member that has gone back helps to commit")?;
    bench.world.net.heal_all();
    bench.serves(host).await?;
    demand(bench.id(host).await? != id, "a member that has forgotten its promises keeps its id")?;
    let votes = async || Ok(!bench.status(host).await?.is_learner);
    until("the new member votes", votes).await?;
    same("the keys", bench.tester(third).call::<pb::RangeResponse>(Method::Range, &last).await?.count, 1)
}

async fn names_come_and_go(bench: &mut Bench) -> Verdict {
    let before = members(bench).await?;
    let own_name = std::mem::replace(&mut bench.hosts[SPARE].settings.member.name, "m2".to_owned());
    bench.refuses_to_start(SPARE, "has this name").await?;
    // A process that claims the URL of a living member is not the one that responds there.
    let others = bench.hosts[1].settings.member.advertise_peer_urls.clone();
    let own_urls = std::mem::replace(&mut bench.hosts[SPARE].settings.member.advertise_peer_urls, others);
    bench.launch(SPARE);
    wait(6000).await;
    bench.end(SPARE, Death::Kill);
    same("the members", members(bench).await?, before)?;

    let config = &mut bench.hosts[SPARE].settings.member;
    (config.name, config.advertise_peer_urls) = (own_name, own_urls);
    bench.start(SPARE).await?;
    let votes = async || Ok(members(bench).await?.iter().filter(|member| !member.is_learner).count() == 4);
    until("the new member votes", votes).await?;

    // A member that an operator has removed stays out.
    wait(6000).await;
    let id = bench.id(SPARE).await?;
    bench.tester(0).ask(Method::MemberRemove, &json!({"ID": id.to_string()})).await?;
    same("the reason of the stop", bench.ends(SPARE).await?, REMOVED)?;
    bench.refuses_to_start(SPARE, "permanently removed").await?;
    same("the number of members", members(bench).await?.len(), 3)?;
    bench.hosts[SPARE].settings.member.auto_join_instance = "another pod".to_owned();
    bench.start(SPARE).await?;
    let new_id = bench.id(SPARE).await?;
    demand(new_id != id, "a removed id is back")?;
    wait(6000).await;
    bench.tester(0).ask(Method::MemberRemove, &json!({"ID": new_id.to_string()})).await?;
    same("the reason of the stop", bench.ends(SPARE).await?, REMOVED)
}

/// With authentication on, only a process with the members' secret joins, is promoted, or is repaired.
async fn a_stranger_gets_nothing(bench: &mut Bench, log: Log<'_>) -> Verdict {
    let (leader, login) = (bench.by_rank().await?[0], json!({"name": "root", "password": "root"}));
    let mut root = bench.tester(leader);
    root.ask(Method::UserAdd, &login).await?;
    root.ask(Method::UserGrantRole, &json!({"user": "root", "role": "root"})).await?;
    root.ask(Method::AuthEnable, &json!({})).await?;
    root.token = Some(root.call::<pb::AuthenticateResponse>(Method::Authenticate, &login).await?.token);
    let members =
        async || Verdict::Ok(root.call::<pb::MemberListResponse>(Method::MemberList, &json!({})).await?.members);
    let (before, secret) = (members().await?, bench.hosts[SPARE].settings.member.peer_secret.clone());
    let wrong = bench.rng.percent(50).then(|| PeerSecret("another secret".to_owned()));

    bench.hosts[SPARE].settings.member.peer_secret.clone_from(&wrong);
    bench.launch(SPARE);
    wait(8000).await;
    is_waiting(bench, SPARE).await?;
    has_some(log, "needs a peer credential")?;
    same("the members", members().await?, before)?;
    bench.end(SPARE, Death::Kill);

    let config = &mut bench.hosts[SPARE].settings.member;
    (config.peer_secret, config.auto_promote) = (secret.clone(), false);
    bench.start(SPARE).await?;
    let learner = async || Verdict::Ok(members().await?.into_iter().find(|member| member.is_learner));
    let id = learner().await?.ok_or("a process with the secret has not joined")?.id;
    let promotion = Ask::new(&format!("POST /members/promote/{id}")).with("x-quorate-own-promotion", "true");
    same("the status of a promotion", bench.tester(leader).at_port(PEER_PORT).page(&promotion).await?.status, 500)?;

    bench.strike(SPARE, Mishap::DatabaseVanishes)?;
    bench.hosts[SPARE].settings.member.peer_secret = wrong;
    bench.launch(SPARE);
    wait(LONG_MS).await;
    demand(bench.ends(SPARE).await?.contains("needs a peer credential"), "the member ends for another reason")?;
    let config = &mut bench.hosts[SPARE].settings.member;
    (config.peer_secret, config.auto_promote) = (secret, true);
    bench.start(SPARE).await?;
    until("the repaired learner votes", async || Ok(learner().await?.is_none())).await?;
    // The clients that follow a test do not log in.
    root.ask(Method::AuthDisable, &json!({})).await.map(drop)
}

async fn a_disk_keeps_failing(bench: &mut Bench, log: Log<'_>) -> Verdict {
    let id = bench.id(1).await?;
    for _ in 0..3 {
        bench.strike(1, Mishap::DatabaseVanishes)?;
        bench.start(1).await?;
        same("the id", bench.id(1).await?, id)?;
        let kept = json!({"key": base64("kept"), "serializable": true});
        same("the keys", bench.tester(1).call::<pb::RangeResponse>(Method::Range, &kept).await?.count, 1)?;
    }
    let whole = bench.image(1);
    bench.strike(1, Mishap::DatabaseVanishes)?;
    bench.refuses_to_start(1, "quorate.redb is missing").await?;
    bench.disk(1).put_back(whole);
    has_some(log, "repaired or replaced 3 times within a day")
}

/// The database alone soon has each write. Once a value is compacted, it reaches no new member, and leaves the files of a
/// quiet cluster, also those of a member that restarts too often to finish a round.
async fn a_secret_is_compacted(bench: &Bench) -> Verdict {
    const SECRET: &str = "what nobody may read any more";
    let (ranked, key) = (bench.by_rank().await?, base64("secret"));
    let tester = bench.tester(ranked[0]);
    tester.ask(Method::Put, &json!({"key": base64("earlier")})).await?;
    wait(100).await;
    tester.ask(Method::Put, &json!({"key": key, "value": base64(SECRET)})).await?;
    wait(1000).await;
    let machine = &bench.hosts[ranked[0]].machine;
    demand(machine.disk.file_has(&machine.database_path(), SECRET.as_bytes()), "the database is a second behind")?;

    let deleted: pb::DeleteRangeResponse = tester.call(Method::DeleteRange, &json!({"key": key})).await?;
    tester.ask(Method::Compact, &json!({"revision": deleted.header.unwrap_or_default().revision})).await?;
    let has_it = |host: usize| bench.disk(host).has_file_with(SECRET.as_bytes());
    bench.start(3).await?;
    demand(!has_it(3), "a new member has got a compacted value")?;

    for _ in 0..2 {
        bench.stop(ranked[2]).await?;
        bench.start(ranked[2]).await?;
        wait(ROUND_MS / 4).await;
    }
    demand(!has_it(ranked[2]), "a member that restarts often keeps a compacted value")?;
    wait(2 * ROUND_MS).await;
    same("the hosts with a compacted value", Vec::from_iter((0..4).filter(|host| has_it(*host))), [0_usize; 0])
}
