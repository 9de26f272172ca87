//! The exam `corruption`: members compare their data in one of their three ways. They must accuse no healthy member, and
//! must find one that was given the data of another cluster with the same ids. It is repaired only if that is allowed,
//! and no other member is repaired as long as it is needed for a majority.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::Method;
use quorate_member::AutoRepair;
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::disk::Disk as _;
use quorate_types::Error;
use serde_json::json;

use super::bench::{Bench, until};
use super::verdict::{Verdict, demand, same, wait};
use super::wire::base64;
use crate::world::World;
use crate::world::disk::Death;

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
}

pub async fn sit(world: &Arc<World>) -> Verdict {
    let mut bench = Bench::new(world, 3);
    let check = *bench.dice.pick(&[Check::AtStart, Check::Periodic, Check::AtCompactions]);
    let odd = make_history(&mut bench, "odd").await?;
    bench.configure(|settings| {
        settings.config.initial_corrupt_check = check == Check::AtStart;
        settings.config.corrupt_check_time = (check == Check::Periodic).then_some(INTERVAL);
        settings.config.compact_hash_check_time = (check == Check::AtCompactions).then_some(INTERVAL);
    });
    // After a split vote the logs have different terms, and Raft itself would notice the odd one.
    if make_history(&mut bench, "even").await? != odd {
        return Ok(());
    }
    bench.launch(0);
    bench.start(1).await?;
    bench.serves(0).await?;
    bench.start(ODD).await?;
    let (examiner, id) = (bench.examiner(0), bench.id(ODD).await?);
    let alarms =
        async || examiner.call::<pb::AlarmResponse>(Method::Alarm, &json!({})).await.map(|answer| answer.alarms);
    // A member that starts cannot compare itself with others that have compacted meanwhile.
    if check != Check::AtStart {
        examiner.ask(Method::Compact, &json!({"revision": 2, "physical": true})).await?;
    }
    wait(CHECKED_MS).await;
    same("the alarms of a healthy cluster", alarms().await?, [])?;

    // The odd data is as old as a backup, which only a new leader can bring up to date.
    bench.founders().for_each(|host| bench.hosts[host].machine.end(Death::Kill));
    // Only the database: peers would refuse a whole directory of another history.
    let disk = bench.hosts[ODD].machine.disk();
    let files = disk.begin_process();
    let moved = ["quorate.redb", "db"].iter().try_for_each(|name| {
        files.rename(format!("/odd/member/snap/{name}").as_ref(), format!("/even/member/snap/{name}").as_ref())
    });
    disk.end_process(Death::Exit, crate::world::clock::now());
    moved.map_err(|error| format!("the examiner cannot use the disk: {error}"))?;
    bench.launch(0);
    bench.start(1).await?;
    bench.serves(0).await?;
    let examiner = bench.examiner(0);
    if check == Check::AtStart {
        return bench.refuses_to_start(ODD, "found data inconsistency with peers").await;
    }
    bench.start(ODD).await?;
    if check == Check::AtCompactions {
        examiner.ask(Method::Compact, &json!({"revision": 4, "physical": true})).await?;
    }
    wait(CHECKED_MS).await;
    let raised: pb::AlarmResponse = examiner.call(Method::Alarm, &json!({})).await?;
    same("the alarms", raised.alarms, [pb::AlarmMember { member_id: id, alarm: pb::AlarmType::Corrupt.into() }])?;
    examiner.refuses(Method::Put, &json!({"key": base64("a")}), Error::Corrupt).await?;
    if check == Check::Periodic { no_majority_repairs(&mut bench).await } else { odd_one_is_repaired(&mut bench).await }
}

/// The two others have different data, so the third member gets neither.
async fn no_majority_repairs(bench: &mut Bench) -> Verdict {
    bench.delete_database(1)?;
    bench.launch(1);
    wait(PATIENCE_MS).await;
    let end = bench.ends(1).await.map_err(|_| "a member was repaired although no majority has the same data")?;
    demand(end.contains("quorate.redb is missing"), &format!("the member ends with {end:?}"))
}

async fn odd_one_is_repaired(bench: &mut Bench) -> Verdict {
    bench.configure(|settings| settings.config.auto_repair = AutoRepair::Diverged);
    for host in bench.founders() {
        bench.stop(host).await?;
        bench.start(host).await?;
    }
    demand(bench.ends(ODD).await?.contains("differs from a majority"), "the odd member ends for another reason")?;
    bench.start(ODD).await?;
    let examiner = bench.examiner(ODD);
    let is_calm = async || Ok(examiner.call::<pb::AlarmResponse>(Method::Alarm, &json!({})).await?.alarms.is_empty());
    until("the alarm is taken back", is_calm).await?;
    let read: pb::RangeResponse = examiner.call(Method::Range, &json!({"key": base64("c")})).await?;
    demand(format!("{read:?}").contains("even"), "the repaired member has its old value")
}

/// Founds a cluster in the directory `name`, writes that name, and kills all members. Returns the last term and index.
async fn make_history(bench: &mut Bench, name: &str) -> Verdict<(u64, u64)> {
    const LAST_INDEX: u64 = 20;
    bench.configure(|settings| settings.config.data_dir = format!("/{name}").into());
    // A start compares no request before the WAL's snapshot record, so only the hashes can tell the databases apart.
    bench.configure(|settings| settings.config.snapshot_count = LAST_INDEX);
    bench.found().await?;
    let examiner = bench.examiner(ODD);
    for (key, value) in [("a", "same"), ("b", "same"), ("c", name)] {
        examiner.ask(Method::Put, &json!({"key": base64(key), "value": base64(value)})).await?;
    }
    examiner.ask(Method::Compact, &json!({"revision": 1, "physical": true})).await?;
    let mut status = bench.status(ODD).await?;
    while status.raft_index < LAST_INDEX {
        examiner.ask(Method::Alarm, &json!({})).await?;
        status = bench.status(ODD).await?;
    }
    // Long enough for a flush.
    wait(6000).await;
    bench.founders().for_each(|host| bench.hosts[host].machine.end(Death::Kill));
    Ok((status.raft_term, status.raft_index))
}
