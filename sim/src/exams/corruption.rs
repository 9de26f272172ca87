//! The exam `corruption`: members compare their data in one of their three ways. They must accuse no healthy member, and
//! must find one that was given the data of another cluster with the same ids.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::Method;
use quorate_proto::etcdserverpb as pb;
use quorate_types::Error;
use serde_json::json;

use super::bench::Bench;
use super::verdict::{Verdict, same, wait};
use super::wire::base64;
use crate::world::World;
use crate::world::disk::Death;

const INTERVAL: Duration = Duration::from_secs(1);

/// Two intervals, and the time for an alarm.
const CHECKED_MS: u64 = 2300;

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
    bench.hosts[ODD].settings.config.data_dir = "/odd".into();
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
    examiner.refuses(Method::Put, &json!({"key": base64("a")}), Error::Corrupt).await
}

/// Founds a cluster in the directory `name`, writes that name, and kills all members. Returns the last term and index.
async fn make_history(bench: &mut Bench, name: &str) -> Verdict<(u64, u64)> {
    const LAST_INDEX: u64 = 20;
    bench.configure(|settings| settings.config.data_dir = format!("/{name}").into());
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
    wait(300).await;
    bench.founders().for_each(|host| bench.hosts[host].machine.end(Death::Kill));
    Ok((status.raft_term, status.raft_index))
}
