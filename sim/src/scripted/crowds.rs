//! The scripted test `crowds`: clients ask for more than the member has memory or time for. They read slowly, give up and
//! try again, or want many previous values. Their responses must be right, and other clients must not wait for them.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use quorate_http_server::Method;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock;
use quorate_sim_world::clock::by;
use quorate_sim_world::rng::Latency;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::bench::Bench;
use super::verdict::{Verdict, demand, same, took, wait};
use super::wire::{Ask, Call, Door, Tester, base64, decoded, encoded};
use crate::thresholds::{self, ThresholdOverride};

pub async fn run(mut bench: Bench) -> Verdict {
    // A response of 256 KiB takes turns as one of 32 MiB does in production.
    thresholds::switch_to(&[ThresholdOverride { name: "turn-bytes", values: vec![Some(16 << 10)] }]);
    bench.configure(|settings| (settings.member.inflight_bytes_max, settings.member.cache_bytes) = (4 << 20, 64 << 10));
    if bench.part(8) == 7 {
        bench.configure(|settings| settings.member.pending_bytes_max = 1 << 20);
    }
    bench.bootstrap().await?;
    match bench.part(8) {
        0 => read_slowly(&mut bench).await,
        1 => fill_the_budget(&mut bench).await,
        2 => list_together(&mut bench).await,
        3 => read_a_large_directory(&bench).await,
        4 => put_together(&mut bench).await,
        5 => {
            lock_in_a_burst(&bench).await?;
            write_in_a_burst(&mut bench).await
        }
        6 => want_previous_values(&mut bench).await,
        _ => Box::pin(pause_beside_a_writer(&mut bench)).await,
    }
}

fn all_keys() -> Value {
    json!({"key": base64("k"), "range_end": base64("l")})
}

/// Writes so many keys, waits until they are in the database, and returns their rows.
async fn fill(bench: &mut Bench, keys: usize, value_bytes: usize) -> Verdict<Vec<Bytes>> {
    let tester = bench.tester(0);
    for number in 0..keys {
        let mut value = vec![0; value_bytes];
        bench.rng.fill(&mut value);
        let put = pb::PutRequest { key: format!("k{number:03}").into(), value: value.into(), ..Default::default() };
        tester.response(Method::Put, encoded(&put)).await?;
    }
    let rows = tester.call::<pb::RangeResponse>(Method::Range, &all_keys()).await?.kvs;
    wait(6000).await;
    same("the number of rows", rows.len(), keys).map(|()| rows)
}

fn slow_down_reads(bench: &Bench) {
    let read = Latency { base_ns: 1_000_000, spread_ns: 0, tail_per_million: 0, tail_ns: 0 };
    bench.disk(0).tune(|knobs| knobs.read = read);
}

/// Begins so many lists whose clients do not read.
async fn stalled_lists(bench: &Bench, count: usize) -> Verdict<Vec<Call>> {
    let begin = async |_| bench.tester(0).with_window(1000).begin(Method::Range, &all_keys()).await;
    try_join_all((0..count).map(begin)).await
}

/// Each list is as large as the budget. Those that are not read delay no other one, and outlive their rows.
async fn read_slowly(bench: &mut Bench) -> Verdict {
    let (rows, tester) = (fill(bench, 36, 100 << 10).await?, bench.tester(0));
    let mut stalled = stalled_lists(bench, 4).await?;
    wait(50).await;
    let (began, door) = (clock::now(), Door::draw(&mut bench.rng));
    let list: pb::RangeResponse = tester.through(door).call(Method::Range, &all_keys()).await?;
    took("a list beside lists that are not read", began, 0..=800)?;
    demand(list.kvs == rows, "a list has other rows")?;

    let mut delete = all_keys();
    delete["prev_kv"] = json!(true);
    let door = Door::draw(&mut bench.rng);
    let deleted: pb::DeleteRangeResponse = tester.through(door).call(Method::DeleteRange, &delete).await?;
    demand(deleted.prev_kvs == rows, "a deletion has other previous values")?;
    let revision = deleted.header.unwrap_or_default().revision;
    tester.ask(Method::Compact, &json!({"revision": revision, "physical": true})).await?;
    wait(3000).await;
    let late: pb::RangeResponse = stalled[0].read().await?;
    demand(late == list, "a list that is read after a compaction has other rows")
}

/// Overwrites and compacts twice as many bytes as the volume has. No write may be refused.
async fn churn(bench: &mut Bench, volume_bytes: u64) -> Verdict {
    let (tester, mut value) = (bench.tester(0), vec![0; 100 << 10]);
    for _ in 0..2 * volume_bytes / (5 * value.len() as u64) {
        let mut revision = 0;
        for _ in 0..5 {
            bench.rng.fill(&mut value);
            let put = pb::PutRequest { key: "z".into(), value: value.clone().into(), ..Default::default() };
            let response: pb::PutResponse = decoded(tester.response(Method::Put, encoded(&put)).await?)?;
            revision = response.header.unwrap_or_default().revision;
        }
        tester.ask(Method::Compact, &json!({"revision": revision, "physical": true})).await?;
    }
    Ok(())
}

/// Clients pause in each kind of long read while another one writes. The writer loses nothing. The readers get their whole
/// responses later, unless they are too many for the volume.
async fn pause_beside_a_writer(bench: &mut Bench) -> Verdict {
    const VOLUME_BYTES: u64 = 28 << 20;
    bench.disk(0).tune(|knobs| (knobs.capacity_bytes, knobs.log_capacity_bytes) = (Some(VOLUME_BYTES), Some(1 << 40)));
    let (tester, value) = (bench.tester(0), "v".repeat(20_000));
    for number in 0..60 {
        tester.page(&Ask::new(&format!("PUT /v2/keys/d/{number}?value={value}"))).await?;
    }
    let (rows, directory) = (fill(bench, 15, 100 << 10).await?, tester.get("/v2/keys/d").await?);
    let slow = tester.with_window(1000);
    let mut list = slow.begin(Method::Range, &all_keys()).await?;
    let mut text = slow.through(Door::Json).begin(Method::Range, &all_keys()).await?;
    let mut txn = slow.begin(Method::Txn, &json!({"success": [{"request_range": all_keys()}]})).await?;
    let _stream = slow.begin(Method::RangeStream, &all_keys()).await?;
    let mut snapshot = slow.begin(Method::Snapshot, &json!({})).await?;
    let mut v2 = tester.send(&Ask::new("GET /v2/keys/d")).await?;
    wait(500).await;
    churn(bench, VOLUME_BYTES).await?;
    for call in [&mut list, &mut text] {
        demand(call.read::<pb::RangeResponse>().await?.kvs == rows, "a paused list has other rows")?;
    }
    let ranges = txn.read::<pb::TxnResponse>().await?.responses;
    let has_rows = matches!(&ranges[0].response, Some(pb::response_op::Response::ResponseRange(it)) if it.kvs == rows);
    demand(has_rows, "a paused transaction has other rows")?;
    demand(v2.page().await?.body == directory.body, "a paused directory has another text")?;
    let mut file = Vec::new();
    while let Some(message) = snapshot.next().await? {
        file.extend_from_slice(&decoded::<pb::SnapshotResponse>(message)?.blob);
    }
    let (data, digest) = file.split_last_chunk::<32>().ok_or("a paused snapshot is empty")?;
    demand(Sha256::digest(data)[..] == digest[..], "a paused snapshot has another digest")?;

    // The one client that goes on reading outlasts a crowd whose responses do not fit.
    let mut crowd = stalled_lists(bench, 5).await?;
    for _ in 0..15 {
        crowd.push(bench.tester(0).with_window(1000).begin(Method::Snapshot, &json!({})).await?);
    }
    let mut steady = bench.tester(0).with_window(64 << 10).begin(Method::Snapshot, &json!({})).await?;
    wait(500).await;
    let has_ended = Cell::new(false);
    let reading = async {
        while steady.next().await?.is_some() {
            wait(if has_ended.get() { 0 } else { 100 }).await;
        }
        Verdict::Ok(())
    };
    let writing = async { churn(bench, VOLUME_BYTES).await.inspect(|()| has_ended.set(true)) };
    quorate_runtime::try_join!(reading, writing)?;
    bench.disk(0).tune(|knobs| (knobs.capacity_bytes, knobs.log_capacity_bytes) = (None, None));
    Ok(())
}

/// So many clients do not read that lists wait for memory. A get of 100 KiB does not.
async fn fill_the_budget(bench: &mut Bench) -> Verdict {
    fill(bench, 12, 100 << 10).await?;
    let _stalled = stalled_lists(bench, 16).await?;
    wait(1100).await;
    let began = clock::now();
    bench.tester(0).ask(Method::Range, &json!({"key": base64("k001")})).await?;
    took("a get beside lists that wait for memory", began, 0..=200)
}

/// The puts of one connection need several times the budget. Those that wait for memory do not stop those that have it,
/// and another client's put passes them.
async fn put_together(bench: &mut Bench) -> Verdict {
    let (tester, value) = (bench.tester(0), Bytes::from(vec![7; 500 << 10]));
    tester.ask(Method::Status, &json!({})).await?;
    let put = encoded(&pb::PutRequest { key: "k".into(), value, ..Default::default() });
    let served = Cell::new(0);
    let flood =
        (0..40).map(|_| async { tester.response(Method::Put, put.clone()).await.map(|_| served.update(|it| it + 1)) });
    let passing = async {
        while served.get() == 0 {
            wait(1).await;
        }
        bench.tester(0).response(Method::Put, put.clone()).await.map(|_| served.get())
    };
    let (_, before) = quorate_runtime::try_join!(try_join_all(flood), passing)?;
    demand(before < 36, &format!("another client's put has waited for {before} of 40 puts"))
}

/// Hundreds of locks are taken at once while a commit takes 200 ms. They are cheap to apply, so they share their commits.
async fn lock_in_a_burst(bench: &Bench) -> Verdict {
    let (tester, mut usual) = (bench.tester(0), None);
    let sync = Latency { base_ns: 200_000_000, spread_ns: 0, tail_per_million: 0, tail_ns: 0 };
    bench.disk(0).tune(|knobs| usual = Some(std::mem::replace(&mut knobs.sync, sync)));
    let lock = async |number: usize| {
        let [prefix, key, end] = ["/", "/1", "0"].map(|tail| base64(format!("lock/{number}{tail}")));
        let owner = json!({"request_range": {"key": prefix, "range_end": end, "limit": 1, "sort_target": "CREATE"}});
        let compare = json!({"key": key, "target": "CREATE", "create_revision": 0});
        tester.ask(Method::Txn, &json!({"compare": [compare], "success": [{"request_put": {"key": key}}, owner]})).await
    };
    let began = clock::now();
    try_join_all((0..400).map(lock)).await?;
    bench.disk(0).tune(|knobs| knobs.sync = usual.unwrap_or(sync));
    took("a burst of locks", began, 0..=1200)
}

/// Hundreds of slow transactions come at once. Most of them wait in front of the log, so another client's put passes them.
async fn write_in_a_burst(bench: &mut Bench) -> Verdict {
    fill(bench, 130, 2 << 10).await?;
    slow_down_reads(bench);
    let (tester, served) = (bench.tester(0), Cell::new(0));
    let slow = async |number: usize| {
        let [key, end] = [0, 10].map(|more| base64(format!("k{:03}", number % 13 * 10 + more)));
        let compare =
            json!({"key": key, "range_end": end, "target": "VALUE", "result": "NOT_EQUAL", "value": base64("v")});
        let txn = json!({"compare": [compare], "success": [{"request_put": {"key": base64("slow")}}]});
        _ = tester.ask(Method::Txn, &txn).await;
        served.update(|it| it + 1);
    };
    let passing = async {
        wait(100).await;
        bench.tester(0).ask(Method::Put, &json!({"key": base64("a")})).await.map(|()| served.get())
    };
    let before = quorate_runtime::join!(join_all((0..300).map(slow)), passing).1?;
    demand(before < 150, &format!("a put has waited for {before} of 300 transactions"))
}

/// More clients list than the disk can serve.
async fn list_together(bench: &mut Bench) -> Verdict {
    const AT_ONCE: u32 = 4;
    fill(bench, 130, 2 << 10).await?;
    slow_down_reads(bench);
    let list = async |tester: Tester| tester.ask(Method::Range, &all_keys()).await;
    let began = clock::now();
    try_join_all((0..AT_ONCE).map(|_| list(bench.tester(0)))).await?;
    let round = clock::now().since(began);
    let round_ms = round.as_millis();

    // Ten rounds of lists wait. A short list passes those of many clients, and any list passes those of one client.
    let (one, mut short) = (bench.tester(0), all_keys());
    short["limit"] = json!(40);
    one.ask(Method::Status, &json!({})).await?;
    for (what, request, is_one) in [("a short list", short, false), ("the list of another client", all_keys(), true)] {
        let crowd = (0..10 * AT_ONCE).map(|_| list(if is_one { one.clone() } else { bench.tester(0) }));
        let passing = async {
            clock::sleep(3 * round).await;
            let began = clock::now();
            bench.tester(0).ask(Method::Range, &request).await?;
            took(what, began, 0..=4 * round_ms)
        };
        quorate_runtime::try_join!(try_join_all(crowd), passing)?;
    }

    // Clients give up after four rounds, and try again at once. Together they want three times the capacity.
    const ROUNDS: u32 = 20;
    let (served, from) = (Cell::new(0), clock::now().plus(8 * round));
    let (until, states_deadlines) = (from.plus(ROUNDS * round), bench.rng.percent(50));
    let retry = async |number: u32| {
        clock::sleep(round * number / (3 * AT_ONCE) + Duration::from_millis(1)).await;
        let mut impatient = bench.tester(0);
        if states_deadlines {
            impatient = impatient.with("grpc-timeout", &format!("{}m", 4 * round_ms));
        }
        while clock::now() < until {
            let is_served = matches!(by(clock::now().plus(4 * round), list(impatient.clone())).await, Some(Ok(_)));
            served.update(|count| count + u32::from(is_served && (from..until).contains(&clock::now())));
        }
    };
    join_all((0..12 * AT_ONCE).map(retry)).await;
    let (served, capacity) = (served.get(), ROUNDS * AT_ONCE);
    demand(2 * served >= capacity, &format!("{served} lists are served in the time of {capacity}"))
}

/// A directory of the v2 API is sent in pieces, from one state. A read with `quorum` is still built whole.
async fn read_a_large_directory(bench: &Bench) -> Verdict {
    let (tester, value) = (bench.tester(0), "v".repeat(20_000));
    for number in 0..60 {
        let (dir, name) = (number % 4, if number % 7 == 0 { "_hidden" } else { "k" });
        tester.page(&Ask::new(&format!("PUT /v2/keys/d/{dir}/{}/{name}{number}?value={value}", number % 3))).await?;
    }
    tester.page(&Ask::new("PUT /v2/keys/d/1/empty?dir=true")).await?;
    let whole = tester.get("/v2/keys/d?recursive=true&sorted=true&quorum=true").await?;
    let mut slow = tester.send(&Ask::new("GET /v2/keys/d?recursive=true")).await?;
    wait(100).await;
    tester.page(&Ask::new("DELETE /v2/keys/d?recursive=true")).await?;
    let late = slow.page().await?;
    demand(whole.body.len() > 1_000_000 && late.body == whole.body, "a directory in pieces has another text")
}

/// The previous values of a large deletion are on a slow disk. Only their watcher waits for them.
async fn want_previous_values(bench: &mut Bench) -> Verdict {
    let rows = fill(bench, 300, 2 << 10).await?;
    slow_down_reads(bench);
    // The streams of one connection share a hub.
    let (tester, mut keys) = (bench.tester(0), all_keys());
    keys["prev_kv"] = json!(true);
    let mut wanting = tester.begin(Method::Watch, &json!({"create_request": keys})).await?;
    let mut other = tester.begin(Method::Watch, &json!({"create_request": {"key": base64("other")}})).await?;
    quorate_runtime::try_join!(wanting.more(), other.more())?;
    tester.ask(Method::DeleteRange, &all_keys()).await?;
    tester.ask(Method::Put, &json!({"key": base64("other")})).await?;
    let began = clock::now();
    other.more().await?;
    took("an event beside a watcher of many previous values", began, 0..=50)?;
    let events = decoded::<pb::WatchResponse>(wanting.more().await?)?.events;
    demand(events.iter().map(|event| &event.prev_kv).eq(&rows), "a watcher gets other previous values")
}
