//! The scripted test `corruption`: members compare their data, after a scrub or in one of etcd's three ways. They must accuse
//! no healthy member, and must find one that has other data. It is repaired only if that is allowed, and no other member is
//! repaired as long as it is needed for a majority.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_http_server::Method;
use quorate_member::AutoRepair;
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::disk::{Disk, OpenMode};
use quorate_runtime::{Rt, witness};
use quorate_sim_world::disk::Death;
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::process::runtime::SimRuntime;
use quorate_store::{Store, StoreOptions, import_snapshot, write_lineage};
use quorate_types::Error;
use quorate_types::lineage::Lineage;
use serde_json::json;

use super::bench::{Bench, PEER_PORT, until};
use super::verdict::{Verdict, demand, same, wait};
use super::wire::{Ask, base64};

const INTERVAL: Duration = Duration::from_secs(1);

/// Two intervals, and the time for an alarm.
const CHECKED_MS: u64 = 2300;

/// How long a member waits for a majority.
const PATIENCE_MS: u64 = 30_000;

/// The host of the member with other data.
const ODD: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    AtStart,
    Periodic,
    AtCompactions,
    Scrub,
}

/// The part in which the keys are equal, and the roles differ.
const OF_ROLES: u64 = 7;

pub async fn run(mut bench: Bench) -> Verdict {
    let part = bench.part(8);
    let check = match part {
        0 => Check::AtStart,
        1 => Check::Periodic,
        2..6 => Check::AtCompactions,
        _ => Check::Scrub,
    };
    bench.configure(|settings| settings.member.scrub_interval = None);
    let own_dir = bench.hosts[ODD].settings.member.data_dir.clone();
    let odd = make_lineage(&mut bench, "odd", "/odd".as_ref()).await?;
    same("the contradictions in the first cluster", witness::take(), [""; 0])?;
    bench.configure(|settings| {
        settings.member.initial_corrupt_check = check == Check::AtStart;
        settings.member.corrupt_check_time = (check == Check::Periodic).then_some(INTERVAL);
        settings.member.compact_hash_check_time = (check == Check::AtCompactions).then_some(INTERVAL);
    });
    // After a split vote the logs have different terms, and Raft itself would notice the odd one.
    if make_lineage(&mut bench, "even", &own_dir).await? != odd {
        return Ok(());
    }
    bench.configure(|settings| settings.member.scrub_interval = (check == Check::Scrub).then_some(INTERVAL));
    bench.launch(0);
    bench.start(1).await?;
    bench.serves(0).await?;
    bench.start(ODD).await?;
    let (tester, id) = (bench.tester(0), bench.id(ODD).await?);
    let alarms =
        async || tester.call::<pb::AlarmResponse>(Method::Alarm, &json!({})).await.map(|response| response.alarms);
    // A member that starts cannot compare itself with others that have compacted meanwhile.
    if check != Check::AtStart {
        tester.ask(Method::Compact, &json!({"revision": 2, "physical": true})).await?;
        let (peer, ask) = (tester.at_port(PEER_PORT), Ask::new("GET /members/hashkv"));
        let told = peer.page(&ask.clone().body(r#"{"revision":3}"#)).await?.json()?;
        same(
            "the revisions of a hash",
            [&told["hash_revision"], &told["header"]["revision"]],
            [3, 4].map(|it| json!(it)).each_ref(),
        )?;
        peer.page(&ask.body(r#"{"revision":1}"#)).await?.is(400, "mvcc: required revision has been compacted\n")?;
    }
    wait(CHECKED_MS).await;
    same("the alarms of a healthy cluster", alarms().await?, [])?;

    // The odd data is as old as a backup, which only a new leader can bring up to date.
    bench.initial_hosts().for_each(|host| bench.end(host, Death::Kill));
    // Only the database: peers would refuse a whole directory of another lineage.
    witness::set_apart(id);
    give_odd_data(&bench).await?;
    if check == Check::Scrub {
        return scrub_stops_the_odd_one(&mut bench).await;
    }
    bench.launch(0);
    bench.start(1).await?;
    bench.serves(0).await?;
    let tester = bench.tester(0);
    if check == Check::AtStart {
        bench.refuses_to_start(ODD, "found data inconsistency with peers").await?;
        return cure(&bench).await;
    }
    let (compact, is_even) = (json!({"revision": 4, "physical": true}), part == 3);
    if part == 4 {
        // A member that is away at the first comparison must be compared later.
        tester.ask(Method::Compact, &compact).await?;
        wait(CHECKED_MS).await;
    }
    bench.start(ODD).await?;
    if is_even {
        // Of two members that differ, neither has a majority. Then the alarm names no member.
        bench.stop(1).await?;
    } else if part == 5 {
        // The majority is right, and not the leader.
        bench.tester(bench.by_rank().await?[0]).ask(Method::MoveLeader, &json!({"targetID": id})).await?;
    }
    if check == Check::AtCompactions && part != 4 {
        tester.ask(Method::Compact, &compact).await?;
    }
    wait(CHECKED_MS).await;
    let raised: pb::AlarmResponse = tester.call(Method::Alarm, &json!({})).await?;
    let member_id = if is_even { 0 } else { id };
    same("the alarms", raised.alarms, [pb::AlarmMember { member_id, alarm: pb::AlarmType::Corrupt.into() }])?;
    tester.refuses(Method::Put, &json!({"key": base64("a")}), Error::Corrupt).await?;
    match check {
        Check::Periodic => no_majority_repairs(&bench).await?,
        _ if is_even => bench.start(1).await?,
        _ => return odd_one_is_repaired(&mut bench).await,
    }
    cure(&bench).await?;
    // As in etcd, an odd leader with a single peer accuses that peer.
    for alarm in tester.call::<pb::AlarmResponse>(Method::Alarm, &json!({})).await?.alarms {
        let request = json!({"action": "DEACTIVATE", "memberID": alarm.member_id, "alarm": "CORRUPT"});
        tester.ask(Method::Alarm, &request).await?;
    }
    Ok(())
}

/// Puts the other cluster's database in the place of the odd member's. Its start refuses that, so the file then loses what
/// tells it apart, as if a bug had changed its data.
async fn give_odd_data(bench: &Bench) -> Verdict {
    let (config, options) = (&bench.hosts[ODD].settings.member, StoreOptions::default());
    let (database, snapshot) = (config.database_path(), Path::new("/odd/snapshot"));
    on_names(bench, |files, name| files.remove_file(&config.data_dir.join(name)))?;
    with_shell(bench, |rt| {
        let odd = Store::open(rt, "/odd/member/snap/quorate.redb".as_ref(), options.clone())?;
        let (mut export, file) =
            (odd.reader().view().snapshot_source().export()?, rt.open(snapshot, OpenMode::CreateNew)?);
        while let Some(chunk) = export.next_chunk()? {
            file.write_all_at(&chunk, file.len_bytes()?)?;
        }
        Ok(import_snapshot(rt, snapshot, &database, &options).map(drop)?)
    })?;
    bench.refuses_to_start(ODD, "it names no lineage").await?;
    on_names(bench, |files, name| files.rename(&Path::new("/odd").join(name), &config.data_dir.join(name)))?;
    bench.refuses_to_start(ODD, "they began with different bootstraps").await?;
    with_shell(bench, |rt| Ok(write_lineage(rt, &database, Lineage::default(), &options)?))
}

fn with_shell(bench: &Bench, work: impl FnOnce(&Rt) -> Result<(), Box<dyn std::error::Error>>) -> Verdict {
    let result = work(&(Arc::new(SimRuntime::new(&bench.world, ODD as u64 + 1, "shell", bench.disk(ODD))) as Rt));
    bench.disk(ODD).end_process(Death::Exit, quorate_sim_world::clock::now());
    result.map_err(|error| format!("the test cannot use the disk: {error}"))
}

/// Without any corruption check, the odd member stops, and stays out until it may be repaired. The others go on.
async fn scrub_stops_the_odd_one(bench: &mut Bench) -> Verdict {
    const DIFFERS: &str = "differs from a majority";
    // Only a peer's comparison can tell it then.
    let is_told = bench.rng.percent(50);
    bench.hosts[ODD].settings.member.scrub_interval.take_if(|_| is_told);
    bench.launch(0);
    bench.start(1).await?;
    bench.serves(0).await?;
    bench.stop(1).await?;
    bench.start(ODD).await?;
    // Of two members that differ, neither has a majority.
    wait(2 * CHECKED_MS).await;
    let put = json!({"key": base64("a")});
    bench.tester(ODD).ask(Method::Put, &put).await?;
    bench.start(1).await?;
    demand(bench.ends(ODD).await?.contains(DIFFERS), "the odd member ends for another reason")?;
    bench.refuses_to_start(ODD, DIFFERS).await?;
    until("the others take writes", async || Ok(bench.tester(0).ask(Method::Put, &put).await.is_ok())).await?;
    // It needs no peer to know.
    [0, 1].into_iter().for_each(|host| bench.end(host, Death::Kill));
    bench.refuses_to_start(ODD, DIFFERS).await?;
    bench.launch(0);
    bench.start(1).await?;
    bench.hosts[ODD].settings.member.auto_repair = AutoRepair::Diverged;
    bench.start(ODD).await?;
    wait(2 * CHECKED_MS).await;
    let (tester, key) = (bench.tester(ODD), json!({"key": base64("c")}));
    let keys: pb::RangeResponse = tester.call(Method::Range, &key).await?;
    let roles: pb::AuthRoleListResponse = tester.call(Method::RoleList, &json!({})).await?;
    demand(format!("{keys:?} {roles:?}").contains("even"), "the repaired member has its old data")
}

/// Does `work` with both names of the odd member's database. The member must not run.
fn on_names(bench: &Bench, work: impl Fn(&dyn Disk, &str) -> std::io::Result<()>) -> Verdict {
    let files = bench.disk(ODD).begin_process();
    let result = ["member/snap/quorate.redb", "member/snap/db"].iter().try_for_each(|name| work(&files, name));
    bench.disk(ODD).end_process(Death::Exit, quorate_sim_world::clock::now());
    result.map_err(|error| format!("the test cannot use the disk: {error}"))
}

/// The operator deletes the odd database, and its member gets that of the majority.
async fn cure(bench: &Bench) -> Verdict {
    bench.end(ODD, Death::Kill);
    on_names(bench, |files, name| files.remove_file(&bench.hosts[ODD].settings.member.data_dir.join(name)))?;
    bench.start(ODD).await
}

/// The two others have different data, so the third member gets neither.
async fn no_majority_repairs(bench: &Bench) -> Verdict {
    let whole = bench.image(1);
    bench.strike(1, Mishap::DatabaseVanishes)?;
    bench.launch(1);
    wait(PATIENCE_MS).await;
    let end = bench.ends(1).await.map_err(|_| "a member was repaired although no majority has the same data")?;
    demand(end.contains("quorate.redb is missing"), &format!("the member ends with {end:?}"))?;
    bench.disk(1).put_back(whole);
    bench.start(1).await
}

async fn odd_one_is_repaired(bench: &mut Bench) -> Verdict {
    bench.configure(|settings| settings.member.auto_repair = AutoRepair::Diverged);
    for host in bench.initial_hosts() {
        bench.stop(host).await?;
        bench.start(host).await?;
    }
    demand(bench.ends(ODD).await?.contains("differs from a majority"), "the odd member ends for another reason")?;
    bench.start(ODD).await?;
    let tester = bench.tester(ODD);
    let is_calm = async || Ok(tester.call::<pb::AlarmResponse>(Method::Alarm, &json!({})).await?.alarms.is_empty());
    until("the alarm is taken back", is_calm).await?;
    let read: pb::RangeResponse = tester.call(Method::Range, &json!({"key": base64("c")})).await?;
    demand(format!("{read:?}").contains("even"), "the repaired member has its old value")
}

/// Bootstraps a cluster in `data_dir`, writes `name`, and kills all members. Returns the last term and index.
async fn make_lineage(bench: &mut Bench, name: &str, data_dir: &Path) -> Verdict<(u64, u64)> {
    const LAST_INDEX: u64 = 20;
    bench.configure(|settings| settings.member.data_dir = data_dir.to_owned());
    // A start compares no request before the WAL's snapshot record, so only its lineage tells the database apart.
    bench.configure(|settings| settings.member.snapshot_count = LAST_INDEX);
    bench.bootstrap().await?;
    let (tester, is_of_roles) = (bench.tester(ODD), bench.part(8) == OF_ROLES);
    if is_of_roles {
        tester.ask(Method::RoleAdd, &json!({"name": name})).await?;
    }
    for (key, value) in [("a", "same"), ("b", "same"), ("c", if is_of_roles { "same" } else { name })] {
        tester.ask(Method::Put, &json!({"key": base64(key), "value": base64(value)})).await?;
    }
    tester.ask(Method::Compact, &json!({"revision": 1, "physical": true})).await?;
    let mut status = bench.status(ODD).await?;
    while status.raft_index < LAST_INDEX {
        tester.ask(Method::Alarm, &json!({})).await?;
        status = bench.status(ODD).await?;
    }
    // Long enough for a flush.
    wait(6000).await;
    bench.initial_hosts().for_each(|host| bench.end(host, Death::Kill));
    Ok((status.raft_term, status.raft_index))
}
