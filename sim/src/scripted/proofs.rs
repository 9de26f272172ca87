//! The end of the test `outage`: streams stay as in etcd, unless a peer proves that the cluster goes on without their member.

use std::time::Duration;

use quorate_http_server::Method;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3lockpb::LockResponse;
use quorate_sim_world::clock;
use quorate_sim_world::net::CLIENT_PORT;
use serde_json::{Value, json};

use super::bench::Bench;
use super::verdict::{Verdict, demand, same, took, wait};
use super::wire::{Ask, Call, Door, Tester, base64};
use crate::actions::Action;

pub async fn run(bench: &mut Bench) -> Verdict {
    Box::pin(keep_streams_without_a_proof(bench)).await?;
    Box::pin(move_go_clients_with_a_proof(bench)).await?;
    Box::pin(give_an_old_snapshot_only_without_a_proof(bench)).await?;
    Box::pin(keep_a_watch_that_no_peer_could_resume(bench)).await
}

fn of_go(bench: &Bench, host: usize) -> Tester {
    bench.tester(host).with("client-api-version", "3.7")
}

fn key() -> Value {
    json!({"key": base64("proof")})
}

async fn watch(tester: &Tester) -> Verdict<Call> {
    let mut call = tester.begin(Method::Watch, &json!({"create_request": key()})).await?;
    call.more().await?;
    Ok(call)
}

/// Heals all links, and puts the watched key once all members serve.
async fn recover(bench: &Bench, host: usize) -> Verdict {
    bench.world.net.heal_all();
    wait(12_000).await;
    bench.tester(host).ask(Method::Put, &key()).await
}

/// gRPC repeats a call whose stream was refused.
async fn refuses_a_streamed_list(bench: &Bench, host: usize) -> Verdict {
    let began = clock::now();
    let refusal = of_go(bench, host).begin(Method::RangeStream, &key()).await?.next().await;
    demand(format!("{refusal:?}").contains("refused stream"), &format!("RangeStream gets {refusal:?}"))?;
    took("the refusal of RangeStream", began, 100..=300)
}

/// The other members pause, or this one does, or nothing passes between them. Every call that waits must outlast that.
async fn keep_streams_without_a_proof(bench: &mut Bench) -> Verdict {
    let ranked = bench.by_rank().await?;
    let own = *bench.rng.pick(&ranked);
    let (plain, tester) = (bench.tester(own), bench.tester(own).through(Door::draw(&mut bench.rng)));
    let in_queue = async || -> Verdict<Value> {
        let lease: pb::LeaseGrantResponse = plain.call(Method::LeaseGrant, &json!({"TTL": 600})).await?;
        Ok(json!({"name": base64("p"), "lease": lease.id}))
    };
    let (first, second) = (in_queue().await?, in_queue().await?);
    let owner: LockResponse = plain.call(Method::Lock, &first).await?;
    let mut waiter = tester.begin(*bench.rng.pick(&[Method::Lock, Method::Campaign]), &second).await?;
    let mut observer = tester.begin(Method::Observe, &json!({"name": base64("p")})).await?;
    observer.more().await?;
    let renewal = pb::LeaseKeepAliveRequest { id: first["lease"].as_i64().unwrap_or_default() };
    let mut renewals = plain.begin(Method::LeaseKeepAlive, &json!({"ID": renewal.id})).await?;
    renewals.more().await?;
    let watches = [watch(&tester).await?, watch(&of_go(bench, own)).await?];
    let mut v2_watch = plain.send(&Ask::new("GET /v2/keys/proof?wait=true")).await?;
    v2_watch.head().await?;
    wait(500).await;

    let (paused, ms): (Vec<_>, _) = match bench.rng.below(3) {
        0 => (bench.initial_hosts().filter(|host| *host != own).collect(), 20_000),
        1 => (vec![own], 8000),
        _ => (Vec::new(), 20_000),
    };
    let act = |action: fn(u64) -> Action| {
        paused.iter().for_each(|host| _ = action(*host as u64 + 1).perform(&bench.world, &bench.cluster));
    };
    act(Action::Pause);
    bench.cut(own, bench.initial_hosts().filter(|_| paused.is_empty()));
    wait(ms).await;
    if paused != [own] {
        refuses_a_streamed_list(bench, own).await?;
    }
    act(Action::Resume);
    recover(bench, own).await?;

    for mut watch in watches {
        same("the events of a watch", watch.read::<pb::WatchResponse>().await?.events.len(), 1)?;
    }
    renewals.send(super::wire::encoded(&renewal)).await?;
    renewals.more().await?;
    same(
        "the end of a watch of v2 keys",
        clock::within(Duration::from_millis(100), v2_watch.line()).await.is_some(),
        false,
    )?;
    plain.ask(Method::Unlock, &json!({"key": base64(owner.key)})).await?;
    waiter.more().await?;
    Ok(observer.more().await.map(drop)?)
}

/// Only the peer ports are cut, so the others can still say that they go on.
async fn move_go_clients_with_a_proof(bench: &mut Bench) -> Verdict {
    let ranked = bench.by_rank().await?;
    let (own, go) = (ranked[2], of_go(bench, ranked[2]));
    let (mut moved, mut kept) = (watch(&go).await?, watch(&bench.tester(own)).await?);
    // The gRPC proxy watches like this.
    let request = json!({"create_request": {"key": base64("proof"), "progress_notify": true}});
    let mut strict = bench.tester(own).with("hasleader", "true").begin(Method::Watch, &request).await?;
    strict.more().await?;
    let put: pb::PutResponse = bench.tester(own).call(Method::Put, &json!({"key": base64("b")})).await?;
    bench.world.net.spare_port(bench.initial_hosts().map(|host| host as u64 + 1).collect(), CLIENT_PORT);
    bench.cut(own, bench.initial_hosts());
    let began = clock::now();

    let progress: pb::WatchResponse = moved.read().await?;
    took("the end of a Go client's watch", began, 6500..=9000)?;
    let revision = |header: Option<pb::ResponseHeader>| header.map(|header| header.revision);
    same("the revision of its last progress", revision(progress.header), revision(put.header))?;
    let progress: pb::WatchResponse = strict.read().await?;
    same("the last progress of a watch that requires a leader", revision(progress.header), revision(put.header))?;
    let is_sent_on = |end: Verdict| end.is_err_and(|why| why.contains("out of touch"));
    demand(is_sent_on(moved.more().await.map(drop).map_err(Into::into)), "a Go client's watch does not end")?;
    wait(100).await;
    demand(go.ask(Method::Status, &json!({})).await.is_err(), "its connection got no GOAWAY")?;
    let began = clock::now();
    demand(is_sent_on(watch(&of_go(bench, own)).await.map(drop)), "a Go client's new watch is not refused")?;
    took("the refusal of a new watch", began, 100..=300)?;
    refuses_a_streamed_list(bench, own).await?;

    recover(bench, own).await?;
    same("the events of another client's watch", kept.read::<pb::WatchResponse>().await?.events.len(), 1)
}

/// etcdctl cannot say whether it wants a backup, or to rescue the data of a survivor.
async fn give_an_old_snapshot_only_without_a_proof(bench: &mut Bench) -> Verdict {
    let ranked = bench.by_rank().await?;
    let own = *bench.rng.pick(&ranked);
    let save = async |bench: &Bench| -> Verdict {
        Ok(bench.tester(own).begin(Method::Snapshot, &json!({})).await?.more().await.map(drop)?)
    };
    let others = Vec::from_iter(bench.initial_hosts().filter(|host| *host != own));
    let act = |bench: &Bench, action: fn(u64) -> Action| {
        others.iter().for_each(|host| _ = action(*host as u64 + 1).perform(&bench.world, &bench.cluster));
    };
    bench.world.net.spare_port(bench.initial_hosts().map(|host| host as u64 + 1).collect(), CLIENT_PORT);
    bench.cut(own, bench.initial_hosts());
    // Before and after the proof that ends streams.
    for ms in [3000, 8000] {
        wait(ms).await;
        bench.tester(others[0]).ask(Method::Put, &json!({"key": base64("b")})).await?;
        let saved = save(bench).await;
        let is_refused = saved.as_ref().is_err_and(|why| why.contains("save the snapshot from another member"));
        demand(is_refused, &format!("a cut-off member responds to a call for a snapshot with {saved:?}"))?;
    }
    act(bench, Action::Pause);
    wait(3000).await;
    save(bench).await?;
    act(bench, Action::Resume);
    recover(bench, own).await
}

/// The others go on, and compact what the cut-off member lacks. As on etcd, its watcher gets all events after the cut.
async fn keep_a_watch_that_no_peer_could_resume(bench: &mut Bench) -> Verdict {
    let ranked = bench.by_rank().await?;
    let (own, leader) = (ranked[2], bench.tester(ranked[0]));
    let mut kept = watch(&of_go(bench, own)).await?;
    bench.world.net.spare_port(bench.initial_hosts().map(|host| host as u64 + 1).collect(), CLIENT_PORT);
    bench.cut(own, bench.initial_hosts());
    leader.ask(Method::Put, &key()).await?;
    let put: pb::PutResponse = leader.call(Method::Put, &json!({"key": base64("b")})).await?;
    leader.ask(Method::Compact, &json!({"revision": put.header.map_or(0, |header| header.revision)})).await?;
    wait(12_000).await;
    recover(bench, own).await?;
    same("the events of a Go client's watch", kept.read::<pb::WatchResponse>().await?.events.len(), 1)
}
