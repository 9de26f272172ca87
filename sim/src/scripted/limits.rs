//! The scripted test `limits`: a client takes all descriptors, stops in the middle of a stream, or takes only messages of
//! the usual size. That may cost only this client.

use bytes::Bytes;
use quorate_http_server::Method;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock;
use quorate_sim_world::disk::Death;
use quorate_types::Error;
use serde_json::json;
use tonic::Code;

use super::bench::{Bench, METRICS_PORT, PEER_PORT};
use super::verdict::{Refusal, Verdict, demand, same, took, wait};
use super::wire::{Ask, Call, Door, Tester, base64, encoded};

/// The memory for large requests, and also for large responses.
const BUDGET_BYTES: usize = 100 << 10;

/// Two messages of this size do not fit into the budget.
const LARGE_BYTES: usize = 60 << 10;

fn put(key: &str, bytes: usize) -> Bytes {
    encoded(&pb::PutRequest { key: key.to_owned().into(), value: vec![b'v'; bytes].into(), ..Default::default() })
}

pub async fn run(mut bench: Bench) -> Verdict {
    if bench.initial_hosts().len() > 1 {
        return take_all_descriptors(bench).await;
    } else if bench.world.rng("limit").below(3) == 0 {
        return fall_behind(bench).await;
    }
    bench.configure(|settings| settings.member.inflight_bytes_max = BUDGET_BYTES);
    bench.bootstrap().await?;
    Box::pin(stop_in_streams(&mut bench)).await
}

/// Idle connections wait at the client port of a member. It must still open files, and serve peers and metrics.
async fn take_all_descriptors(mut bench: Bench) -> Verdict {
    let limit = bench.rng.between(151, 300) as usize;
    bench.configure(|settings| settings.member.wal_segment_bytes = 32 << 10);
    bench.hosts.iter().for_each(|host| bench.world.net.limit_descriptors(host.machine.machine, limit));
    bench.bootstrap().await?;
    let ranked = bench.by_rank().await?;
    let (tester, mut crowd) = (bench.tester(ranked[0]), Vec::new());
    tester.response(Method::Put, put("a", 1)).await?;
    for _ in 0..limit + 10 {
        crowd.push(tester.dial().await?);
    }
    bench.end(ranked[2], Death::Kill);
    for _ in 0..5 {
        tester.response(Method::Put, put("a", 20 << 10)).await?;
    }
    tester.ask(Method::Defragment, &json!({})).await?;
    for port in [PEER_PORT, METRICS_PORT] {
        same("the status", tester.at_port(port).get("/health").await?.status, 200)?;
    }
    bench.start(ranked[2]).await?;
    bench.tester(ranked[2]).response(Method::Put, put("a", 1)).await?;
    let mut waiting = tester.send(&Ask::new("GET /livez")).await?;
    drop(crowd);
    waiting.page().await?.is(200, "ok\n")
}

/// A watcher and a streamed range have more to get than fits into the largest message that clients take.
async fn fall_behind(mut bench: Bench) -> Verdict {
    const KEYS: usize = 5;
    // Current events reach a stream in responses of any size. Here old ones do.
    bench.configure(|host| host.member.watch_limits.response_bytes_max = 16 << 20);
    bench.bootstrap().await?;
    let tester = bench.tester(0);
    for key in 0..KEYS {
        tester.response(Method::Put, put(&format!("k{key}"), 840_000)).await?;
    }
    let (mut keys, mut rows) = (json!({"key": base64("k"), "range_end": base64("l")}), 0);
    let mut range = tester.begin(Method::RangeStream, &keys).await?;
    while rows < KEYS {
        rows += range.read::<pb::RangeStreamResponse>().await?.range_response.unwrap_or_default().kvs.len();
    }
    keys["start_revision"] = json!(1);
    let (mut watch, mut events) = (tester.begin(Method::Watch, &json!({"create_request": keys})).await?, 0);
    while events < KEYS {
        events += watch.read::<pb::WatchResponse>().await?.events.len();
    }
    same("the rows and the events", [rows, events], [KEYS; 2])?;
    Box::pin(outlast_anonymous_access(&tester)).await
}

/// Authentication is switched on between two pieces of a streamed range. Only "user name is empty" makes a client log in.
async fn outlast_anonymous_access(tester: &Tester) -> Verdict {
    let root = json!({"name": "root", "password": "secret"});
    tester.ask(Method::UserAdd, &root).await?;
    tester.ask(Method::UserGrantRole, &json!({"user": "root", "role": "root"})).await?;
    // The member reads one piece ahead, so there must be three.
    for key in 5..10 {
        tester.response(Method::Put, put(&format!("k{key}"), 840_000)).await?;
    }
    let keys = json!({"key": base64("k"), "range_end": base64("l")});
    let mut range = tester.with_window(64 << 10).begin(Method::RangeStream, &keys).await?;
    range.more().await?;
    tester.ask(Method::AuthEnable, &json!({})).await?;
    let end = loop {
        match range.next().await {
            Ok(Some(_piece)) => {}
            end => break end.err(),
        }
    };
    same("the end of the range", end, Some(Error::UserEmpty.into()))?;
    // The clients that follow a test do not log in.
    let pb::AuthenticateResponse { token, .. } = tester.call(Method::Authenticate, &root).await?;
    tester.with("token", &token).ask(Method::AuthDisable, &json!({})).await?;
    Ok(())
}

/// Streams whose clients have stopped may hold the budget for ever, and nothing beyond it.
async fn stop_in_streams(bench: &mut Bench) -> Verdict {
    const EVENTS: usize = 16;
    let (tester, rng) = (bench.tester(0), &mut bench.rng);
    for number in 0..EVENTS {
        // Compression must not make the values small.
        let mut value = vec![0; LARGE_BYTES];
        rng.fill(&mut value);
        let put = pb::PutRequest { key: format!("t{number}").into(), value: value.into(), ..Default::default() };
        tester.response(Method::Put, encoded(&put)).await?;
    }
    let mut keys = json!({"key": base64("t"), "range_end": base64("u")});
    let began = clock::now();
    let mut range = tester.with_window(1000).begin(Method::RangeStream, &keys).await?;
    wait(50).await;
    tester.ask(Method::Range, &json!({"key": base64("t1")})).await?;
    took("a large read beside a streamed range that is not read", began, 2000..=2600)?;
    same("the range that was not read", range.next().await.err().map(|end| end.0), Some(Code::ResourceExhausted))?;

    keys["start_revision"] = json!(1);
    let door = *rng.pick(&[Door::Grpc, Door::Grpc, Door::Gzip, Door::Json, Door::WebSocket]);
    let stopped_watch = async || -> Verdict<Call> {
        let slow = tester.with_window(1000).through(door);
        let mut watch = slow.begin(Method::Watch, &json!({"create_request": keys})).await?;
        watch.more().await?;
        wait(100).await;
        Ok(watch)
    };
    let events_of =
        async |mut watch: Call| watch.read::<pb::WatchResponse>().await.map(|response| response.events.len());
    let alone = stopped_watch().await?;
    wait(12_000).await;
    same("the events of a watch within the budget", events_of(alone).await?, EVENTS)?;
    let (_holder, beyond, resuming) = (stopped_watch().await?, stopped_watch().await?, stopped_watch().await?);
    wait(9000).await;
    same("the events of a watch after a pause", events_of(resuming).await?, EVENTS)?;
    wait(1500).await;
    let end = events_of(beyond).await.err().ok_or("a watch that is not read keeps memory beyond the budget")?;
    let ended = Refusal(Code::Unavailable, "the stream was ended because the client did not read it".to_owned());
    // In plain HTTP the line breaks off.
    demand(end == ended || matches!(door, Door::Json | Door::WebSocket), &format!("a watch ends with {end:?}"))
}
