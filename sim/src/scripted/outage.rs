//! The scripted test `outage`: members stop one after the other. Clients must be told so at the right time and in the right
//! words, and health and metrics must show it.

use std::sync::Arc;
use std::time::Duration;

use quorate_http_server::Method;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock;
use quorate_sim_world::disk::Death;
use quorate_types::Error;
use serde_json::{Value, json};

use super::bench::{Bench, until};
use super::proofs;
use super::verdict::{Verdict, demand, patiently, same, took, wait};
use super::wire::{Ask, Door, Tester, base64};

pub async fn run(mut bench: Bench) -> Verdict {
    bench.bootstrap().await?;
    let ranked = bench.by_rank().await?;
    if bench.world.rng("void token").percent(50) {
        Box::pin(use_a_void_token(&bench, ranked[0], ranked[2])).await?;
    }
    if bench.world.rng("out of touch").percent(40) {
        Box::pin(fall_out_of_touch(&mut bench, ranked[0], ranked[2])).await?;
        bench.serves(ranked[2]).await?;
        wait(6000).await;
    }
    Box::pin(stop_the_leader(&mut bench, ranked[0], ranked[1])).await?;
    let last = ranked[1 + bench.rng.below(2) as usize];
    let other = ranked[1] + ranked[2] - last;
    Box::pin(lose_the_quorum(&mut bench, last, other)).await?;
    // The first leader is still down. The prober must warn of that, but may have found it healthy and reports only 30 s later.
    wait(30_000).await;
    bench.start(ranked[0]).await?;
    Box::pin(proofs::run(&mut bench)).await
}

/// Root's password changes while a follower is cut off for a moment. The old token must not change roles through it.
async fn use_a_void_token(bench: &Bench, leader: usize, follower: usize) -> Verdict {
    let (mut informed, mut lagging) = (bench.tester(leader), bench.tester(follower));
    let (root, role) = (json!({"name": "root", "password": "secret"}), json!({"name": "late"}));
    informed.ask(Method::UserAdd, &root).await?;
    informed.ask(Method::UserGrantRole, &json!({"user": "root", "role": "root"})).await?;
    informed.ask(Method::AuthEnable, &json!({})).await?;
    informed.token = Some(informed.call::<pb::AuthenticateResponse>(Method::Authenticate, &root).await?.token);
    lagging.token.clone_from(&informed.token);
    wait(500).await;
    lagging.ask(Method::RoleList, &json!({})).await?;
    bench.cut(follower, bench.initial_hosts());
    informed.ask(Method::UserChangePassword, &root).await?;
    let mut late = lagging.begin(Method::RoleAdd, &role).await?;
    wait(10).await;
    bench.world.net.heal_all();
    same("the response to a void token", late.next().await, Err(Error::InvalidAuthToken.into()))?;
    informed.token = None;
    informed.token = Some(informed.call::<pb::AuthenticateResponse>(Method::Authenticate, &root).await?.token);
    informed.ask(Method::AuthDisable, &json!({})).await?;
    wait(1000).await;
    Ok(())
}

/// A follower that is not heard gets only heartbeats. It must not keep its clients waiting, nor after a restart in a partition.
async fn fall_out_of_touch(bench: &mut Bench, leader: usize, follower: usize) -> Verdict {
    let (key, watch) = (json!({"key": base64("c")}), json!({"create_request": {"key": base64("c")}}));
    let (world, own) = (Arc::clone(&bench.world), follower as u64 + 1);
    let others = || (1..=3).filter(|other| *other != own);
    let mut watcher = bench.tester(follower).begin(Method::Watch, &watch).await?;
    watcher.more().await?;
    others().for_each(|other| world.net.cut(own, other));
    // More appends than a leader sends without a response.
    let tester = bench.tester(leader);
    for _ in 0..300 {
        tester.ask(Method::Put, &json!({"key": base64("b")})).await?;
    }
    tester.ask(Method::Put, &key).await?;
    let ended = clock::within(Duration::from_secs(9), async { while watcher.more().await.is_ok() {} }).await;
    demand(ended.is_some(), "a watch stays open at a follower that is not heard")?;

    others().for_each(|other| world.net.cut(other, own));
    bench.stop(follower).await?;
    bench.launch(follower);
    wait(3000).await;
    // It responds to operators. Even a read of its own state waits until it has caught up.
    let (status, alone) = (bench.status(follower).await?, bench.tester(follower));
    same("the leader and the errors", (status.leader, status.errors), (0, vec![Error::NoLeader.message().to_owned()]))?;
    alone.ask(Method::MemberList, &json!({})).await?;
    let local = json!({"key": base64("c"), "serializable": true});
    alone.with("hasleader", "true").refuses(Method::Range, &local, Error::NoLeader).await?;
    let mut held = alone.begin(Method::Range, &local).await?;
    demand(
        clock::within(Duration::from_secs(8), held.next()).await.is_none(),
        "a member that is not ready serves a read",
    )?;
    let of_go = bench.tester(follower).with("client-api-version", "3.7");
    let put = clock::within(Duration::from_secs(3), of_go.ask(Method::Put, &key)).await;
    let is_sent_on = put.is_some_and(|put| put.is_err_and(|why| why.contains("no connection available")));
    demand(is_sent_on, "a Go client's put waits at a member that has restarted in a partition")?;
    let watching = async { of_go.begin(Method::Watch, &watch).await?.more().await };
    let ended = clock::within(Duration::from_secs(9), watching).await;
    demand(ended.is_some_and(|it| it.is_err()), "a watch waits at a member that has restarted in a partition")?;
    world.net.heal_all();
    patiently(async { while bench.status(follower).await.is_ok_and(|status| status.leader == 0) {} }).await?;
    let is_ready = bench.hosts[follower].machine.member().is_some_and(|member| member.is_ready());
    demand(is_ready, "a status names a leader before the member has caught up")?;
    same("the keys of a read that has waited", held.read::<pb::RangeResponse>().await?.count, 1)
}

/// A request to wait in the queue `q` with a new lease.
async fn to_wait(tester: &Tester) -> Verdict<Value> {
    let lease: pb::LeaseGrantResponse = tester.call(Method::LeaseGrant, &json!({"TTL": 60})).await?;
    Ok(json!({"name": base64("q"), "lease": lease.id}))
}

/// A leader that gets SIGTERM transfers leadership at once, and ends the calls that would wait for ever.
async fn stop_the_leader(bench: &mut Bench, leader: usize, follower: usize) -> Verdict {
    let (tester, id) = (bench.tester(leader).through(Door::draw(&mut bench.rng)), bench.id(leader).await?);
    tester.ask(Method::Lock, &to_wait(&tester).await?).await?;
    let method = *bench.rng.pick(&[Method::Lock, Method::Campaign]);
    let mut calls = vec![tester.begin(method, &to_wait(&tester).await?).await?];
    for (method, request) in [
        (Method::Watch, json!({"create_request": {"key": base64("a")}})),
        (Method::LeaseKeepAlive, json!({"ID": 1})),
        (Method::Observe, json!({"name": base64("q")})),
        (Method::HealthWatch, json!({})),
    ] {
        let mut call = tester.begin(method, &request).await?;
        call.more().await?;
        calls.push(call);
    }
    let mut watcher = tester.send(&Ask::new("GET /v2/keys/a?wait=true")).await?;
    watcher.head().await?;
    wait(200).await;
    let began = clock::now();
    let ends = async move {
        for mut call in calls {
            same("the end of a call", call.next().await, Err(Error::Stopped.into()))?;
        }
        same("the end of a watch of v2 keys", watcher.line().await?, None)
    };
    let (stopped, ended) = quorate_runtime::join!(bench.stop(leader), ends);
    stopped.and(ended)?;
    let tester = bench.tester(follower);
    let queue = json!({"key": base64("q/"), "range_end": base64("q0")});
    same("the keys in the queue", tester.call::<pb::RangeResponse>(Method::Range, &queue).await?.count, 1)?;
    took("the stop of the leader and the next read", began, 100..=900)?;
    let (metrics, own) = (tester.metrics().await?, bench.id(follower).await?);
    metrics.is("etcd_server_leader_changes_seen_total", 2)?;
    metrics.is(&format!(r#"etcd_network_active_peers{{Local="{own:x}",Remote="{id:x}"}}"#), 0)?;
    metrics.has(&[&format!(r#"etcd_network_disconnected_peers_total{{Local="{own:x}",Remote="{id:x}"}}"#)])
}

async fn lose_the_quorum(bench: &mut Bench, last: usize, other: usize) -> Verdict {
    let tester = bench.tester(last);
    let needs_leader = tester.through(*bench.rng.pick(&[Door::Grpc, Door::Json])).with("hasleader", "true");
    let (key, watch) = (json!({"key": base64("a")}), json!({"create_request": {"key": base64("a")}}));
    let mut patient = tester.begin(Method::Watch, &watch).await?;
    let mut streams = [
        needs_leader.begin(Method::Watch, &watch).await?,
        needs_leader.begin(Method::Observe, &json!({"name": base64("q")})).await?,
    ];
    for stream in streams.iter_mut().chain([&mut patient]) {
        stream.more().await?;
    }
    // Streams end at the third look in a row without a leader, so one look must see this leader.
    wait(1000).await;
    bench.end(other, Death::Kill);
    let killed_at = clock::now();
    until("the member has no leader", async || Ok(bench.status(last).await?.leader == 0)).await?;
    let began = clock::now();
    same("the errors", bench.status(last).await?.errors, [Error::NoLeader.message()])?;
    needs_leader.refuses(Method::Put, &key, Error::NoLeader).await?;
    tester.with("hasleader", "false").ask(Method::Range, &json!({"key": base64("a"), "serializable": true})).await?;
    tester.ask(Method::MemberList, &json!({})).await?;
    tester.get("/health?serializable=1").await?.is(503, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n")?;
    same(
        "the status",
        [tester.get("/health?serializable=true").await?.status, tester.get("/livez").await?.status],
        [200; 2],
    )?;
    tester.get("/v2/members/leader").await?.is(503, r#"{"message":"During election"}"#)?;
    let age = tester.get("/v2/keys").await?.header("x-quorate-read-age").parse().unwrap_or(0.0);
    let alone = clock::now().since(killed_at).as_secs_f64();
    let is_right = (alone - 0.05..alone + 0.5).contains(&age);
    demand(is_right, &format!("after {alone} s without a quorum, a read is said to be {age} s old"))?;

    // Without a leader, each request fails after the request timeout of 7 s.
    let asked = clock::now();
    let mut calls = Vec::new();
    for (method, request) in
        [(Method::Put, &key), (Method::Range, &key), (Method::MemberList, &json!({"linearizable": true}))]
    {
        calls.push(tester.begin(method, request).await?);
    }
    let mut pages =
        [tester.send(&Ask::new("GET /readyz")).await?, tester.send(&Ask::new("GET /v2/keys?quorum=true")).await?];
    let limited = tester.with("grpc-timeout", "100m");
    limited.refuses(Method::DeleteRange, &key, Error::ContextDeadlineExceeded).await?;
    for mut stream in streams {
        same("the end of a stream that needs a leader", stream.next().await, Err(Error::NoLeader.into()))?;
        took("the end of that stream", began, 1750..=3100)?;
    }
    same(
        "the end of a stream that needs no leader",
        clock::within(Duration::from_millis(1100), patient.next()).await,
        None,
    )?;
    // As in etcd, a write that was never proposed ends with the error of its context.
    for (mut call, error) in calls.into_iter().zip([Error::ContextDeadlineExceeded, Error::Timeout, Error::Timeout]) {
        same("the response without a leader", call.next().await, Err(error.into()))?;
        took("that response", asked, 7000..=7400)?;
    }
    same("the status", [pages[0].page().await?.status, pages[1].page().await?.status], [503, 500])?;
    let metrics = tester.metrics().await?;
    for series in ["etcd_server_has_leader", "etcd_server_is_leader", "etcd_server_proposals_pending"] {
        metrics.is(series, 0)?;
    }
    metrics.has(&[
        "etcd_server_proposals_failed_total",
        "etcd_server_health_failures",
        r#"etcd_server_healthchecks_total{name="linearizable_read",status="error",type="readyz"}"#,
        r#"grpc_server_handled_total{grpc_code="DeadlineExceeded",grpc_method="DeleteRange",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#,
    ])?;

    // A put that has timed out without a leader must not appear when the quorum is back.
    bench.start(other).await?;
    wait(500).await;
    same("the keys", tester.call::<pb::RangeResponse>(Method::Range, &key).await?.count, 0)?;
    needs_leader.ask(Method::Put, &key).await?;
    same("the events", patient.read::<pb::WatchResponse>().await?.events.len(), 1)
}
